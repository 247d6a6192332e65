"""`check`: diagnoses the agent, its host and its cluster, and suggests fixes."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.stored_token import read_stored_token
from agent.cli.style import paint, paint_status
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.errors import AuditUnavailable

if TYPE_CHECKING:
    from agent.diagnostics.preinstall import KubernetesFacts

SYMBOLS = {"ok": "✓", "warning": "!", "fault": "✗"}
TIMEOUT = 30.0
"""Timeout for the agent's response, in seconds; its probes take a few seconds."""
DATA_DIR = "/var/lib"
"""The file system on which packages keep an agent's data."""
CONNECT_TIMEOUT = 3.0


def check(flags: Flags) -> int:
    """Print one line for each subject; returns 1 if any fault was found."""
    if flags["format"] not in ("pretty", "json"):
        return fail(f"Unknown format: {flags['format']}\n\nAvailable formats are: json, pretty")
    if not flags["pre"] and (flags.arguments or flags["kubernetes"]):
        return fail("Addresses and -kubernetes are for checks before an installation: add -pre")
    if flags["balancer"] and flags["pre"]:
        return fail("-balancer cannot be combined with -pre")
    if flags["balancer"]:
        findings = _check_balancer(flags["pin-dir"])
    elif flags["kubernetes"]:
        findings = _check_kubernetes(flags["kubeconfig"])
    elif flags["pre"]:
        findings = _check_host(flags.arguments)
    else:
        findings = _check_agent(flags)
        if os.access(flags["pin-dir"], os.R_OK):
            findings += _check_balancer(flags["pin-dir"])
    is_healthy = all(finding["Result"] != "fault" for finding in findings)
    if flags["format"] == "json":
        print(json.dumps({"Healthy": is_healthy, "Findings": findings}, indent=4, ensure_ascii=False))
    else:
        _print_findings(findings)
    return 0 if is_healthy else 1


def _print_findings(findings: list[dict[str, str]]) -> None:
    width = max(len(finding["Subject"]) for finding in findings)
    for finding in findings:
        label = paint_status(finding["Result"], f"{SYMBOLS[finding['Result']]} {finding['Subject']:<{width}}")
        print(f"{label}  {printable(finding['Text'])}")
        if finding["Advice"]:
            print(f"  {'':<{width}}  {paint('→', 'cyan')} {printable(finding['Advice'])}")
    counts = [(sum(finding["Result"] == result for finding in findings), result) for result in ("fault", "warning")]
    summary = ", ".join(f"{count} {result}{'s' * (count != 1)}" for count, result in counts if count)
    print(f"\n{paint(summary or 'No problems found.', 'bold')}")


def _check_agent(flags: Flags) -> list[dict[str, str]]:
    """Query the agent. Being unreachable or cut off is a finding, too; raises ApiError for other errors."""
    api = create_client(flags, timeout=TIMEOUT)
    params = {"snapshot-service": flags["snapshot-service"]}
    try:
        findings: list[dict[str, str]] = api.call("GET", "/v1/internal/ui/check", params)["Findings"]
    except ApiError as error:
        if isinstance(cause := error.cause, AuditUnavailable):  # An audit failure blocks this request, too.
            from agent.diagnostics.checkup import diagnose_audit_failure

            reason = cause.own_text.removeprefix(cause.TEXT).removesuffix(")")
            return [diagnose_audit_failure(f"all requests are refused{reason}").document()]
        if error.status == 403:
            return _explain_refusal(api, error)
        if error.status:
            raise
        reason, _, advice = str(error).partition("\n")
        text = f"no agent is responding at {api.config.agents.first}: {reason.rpartition(': ')[2]}"
        return [{"Result": "fault", "Subject": "agent", "Text": text, "Advice": advice.partition(". ")[2]}]
    return findings


def _explain_refusal(api: ApiClient, refusal: ApiError) -> list[dict[str, str]]:
    """Return the findings about an agent that is cut off, and so refuses valid tokens. Raises ApiError if it is not."""
    from agent.diagnostics.findings import Finding, Result
    from agent.diagnostics.membership import JoinFacts, diagnose_joining

    reason = _find_unavailability(api)
    if not reason:
        advice = "Set CONSUL_HTTP_TOKEN or -token-file to a token with agent:read, node:read and service:read."
        if "ACL not found" in str(refusal) and (stored := read_stored_token()) and stored.secret == api.token:
            advice = "The stored token was deleted. If this host was removed, `lictor cluster start` says what to do."
        raise ApiError(f"{refusal}\n{advice}", refusal.status)
    joining = JoinFacts(reason)
    is_explained = joining.has_key_mismatch or joining.has_other_generation
    advice = "Without servers, the agent cannot look tokens up. Use its acl.tokens.agent_recovery, or read its log."
    return _to_documents(
        [
            *(diagnose_joining(joining, is_alone=True, has_leader=False) if is_explained else ()),
            Finding(Result.FAULT, "leader", f"no leader can be reached: {reason}"),
            Finding(Result.FAULT, "access", f"the agent was not checked: {refusal}", advice),
        ]
    )


def _find_unavailability(api: ApiClient) -> str:
    """Return why the agent reaches no leader, or "" if it does. This needs no permissions."""
    try:
        if not api.get("/v1/status/leader"):
            api.get("/v1/catalog/nodes")  # Fails with the reason.
    except ApiError as error:
        text, _, reason = str(error).partition("\n")
        return "" if error.status == 403 else reason or text
    return ""


def _to_documents(findings: Iterable[Any]) -> list[dict[str, str]]:
    return [finding.document() for finding in findings]


def _check_balancer(pin_dir: str) -> list[dict[str, str]]:
    from agent.cli.commands.discovery.balance import diagnose_balancer

    return [diagnose_balancer(pin_dir).document()]


def _check_host(others: list[str]) -> list[dict[str, str]]:
    """Check this host, and its connectivity to other hosts that run or will run agents."""
    import shutil

    from agent.config.addresses import find_advertise_address
    from agent.config.settings import ConfigError, Ports
    from agent.diagnostics.preinstall import HostFacts, diagnose_host

    address = address_problem = ""
    try:
        address = find_advertise_address("0.0.0.0")
    except ConfigError as error:
        address_problem = str(error).partition(". ")[0]
    ports = Ports()
    names = ("server", "serf_lan", "serf_wan", "http", "dns", "grpc", "grpc_tls")
    taken_ports = {name: port for name in names if (port := getattr(ports, name)) > 0 and not _is_free(port)}
    failures = {host: _find_connection_error(host, ports.serf_lan) for host in others}
    facts = HostFacts(
        name=socket.gethostname(),
        address=address,
        address_problem=address_problem,
        taken_ports=taken_ports,
        free_disk=shutil.disk_usage(DATA_DIR).free,
        disk=DATA_DIR,
        free_memory=_measure_memory(),
        unreachable={host: reason for host, reason in failures.items() if reason},
        reachable=[host for host, reason in failures.items() if not reason],
    )
    return _to_documents(diagnose_host(facts))


def _is_free(port: int) -> bool:
    """Return whether a port can be opened on this host, for TCP and UDP."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(kind == socket.SOCK_STREAM))
            try:
                probe.bind(("0.0.0.0", port))
            except OSError:
                return False
    return True


def _find_connection_error(host: str, port: int) -> str:
    """Return why a host is unreachable. A refused connection counts as reachable: no agent runs there yet."""
    from model.go.errors import go_text

    try:
        with socket.create_connection((host, port), CONNECT_TIMEOUT):
            return ""
    except ConnectionRefusedError:
        return ""
    except TimeoutError:
        return f"port {port} is not responding; a firewall may be dropping the packets"
    except (OSError, UnicodeError) as error:
        return go_text(error) if isinstance(error, OSError) else "this is not a host name"


def _measure_memory() -> int | None:
    """Return the available memory in bytes; None if the system does not report it."""
    try:
        with open("/proc/meminfo", encoding="ascii") as file:
            return next((int(line.split()[1]) << 10 for line in file if line.startswith("MemAvailable:")), None)
    except OSError:
        return None


def _check_kubernetes(kubeconfig: str) -> list[dict[str, str]]:
    """Check the cluster that `kubectl` points to. Raises CommandError if it cannot be queried."""
    import asyncio

    from agent.diagnostics.preinstall import diagnose_kubernetes
    from kubernetes_controller.client.api import KubernetesError
    from kubernetes_controller.client.kubeconfig import AccessError

    try:
        facts = asyncio.run(_inspect_kubernetes(kubeconfig))
    except (AccessError, KubernetesError) as error:
        raise CommandError(f"Error querying Kubernetes: {error}") from None
    return _to_documents(diagnose_kubernetes(facts))


async def _inspect_kubernetes(kubeconfig: str) -> KubernetesFacts:
    import yaml

    from agent.diagnostics.preinstall import KubernetesFacts
    from kubernetes_controller.client.api import KubernetesApi
    from kubernetes_controller.client.kubeconfig import find_access
    from kubernetes_controller.manifests import manifests
    from kubernetes_controller.manifests.chart import MIN_KUBERNETES
    from kubernetes_controller.manifests.values import Values
    from kubernetes_controller.preinstall import inspect_cluster

    documents = [document for document in yaml.safe_load_all(manifests(Values())) if document]
    api = KubernetesApi(find_access(kubeconfig))
    try:
        report = await inspect_cluster(api, documents)
    finally:
        await api.close()
    return KubernetesFacts(report.version, MIN_KUBERNETES, report.ready_nodes, report.forbidden)
