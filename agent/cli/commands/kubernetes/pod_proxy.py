"""`kubernetes proxy`: starts a Pod's Envoy. Kept small, since it runs in every Pod until Envoy replaces it."""

import functools
import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from agent.cli.commands.connect.envoy import check_version, exec_envoy, find_binary, with_traffic_key
from agent.cli.commands.connect.envoy_hot_restart import drain_options
from agent.cli.commands.connect.token_renewal import find_renewal, flush_options, serve_renewal, with_renewal
from agent.cli.commands.kubernetes.pod_login import PodIdentity, PodLogin, ServerPool, namespace_of, pod_key_of
from agent.cli.commands.kubernetes.pod_wait import READY_PORT
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail
from eventloop.backoff import Backoff, exponential
from http_client.api.protocol import ApiError
from mesh.envoy.bootstrap.config import SHORT_TAGS_SETTING, Address, Bootstrap, BootstrapError, compose_bootstrap
from mesh.envoy.versions import Release
from model.go.errors import go_text
from model.kinds import ServiceKind

ADMIN_PORT = 19000
RETRY_INTERVAL = 0.5
"""Initial seconds between attempts; grows to the maximum below."""
MAX_RETRY_INTERVAL = 5.0


def run(flags: Flags) -> int:
    """Log in as the Pod's service account, wait until the Pod is in the catalog, then exec its Envoy."""
    pod = current_pod()
    if not flags["servers"]:
        return fail("-servers must be set: this command is meant for Pods with an injected proxy")
    binary = "" if flags["grpc-dir"] else find_binary(flags["envoy-binary"])
    authority = read_file(flags["ca-file"]) if flags["ca-file"] else os.environ.get("CONSUL_CACERT_PEM", "")
    with tempfile.TemporaryDirectory() as temporary_directory:
        ca_file = ""
        if authority:
            ca_file = str(Path(temporary_directory, "ca.pem"))
            Path(ca_file).write_text(authority)
        servers = ServerPool(flags, ca_file)
        credential = functools.partial(read_file, flags["bearer-token-file"])
        login = PodLogin(
            servers, pod, flags["auth-method"], credential, flags["service"], flags["number"], bool(flags["grpc-dir"])
        )
        if (renewal := find_renewal()) is not None:
            return serve_renewal(renewal, login.renew)
        proxy = _wait_for_registration(login)
        if flags["grpc-dir"]:
            from agent.cli.commands.kubernetes.pod_program import serve_program

            return serve_program(flags, pod, proxy, servers.names, authority, login, READY_PORT)
    settings = proxy["Proxy"].get("Config") or {}
    settings.setdefault(SHORT_TAGS_SETTING, flags["short-stats-tags"])
    if flags["metrics-port"]:
        settings.setdefault("envoy_prometheus_bind_addr", f"0.0.0.0:{flags['metrics-port']}")
    metrics_port, slash, metrics_path = flags["service-metrics"].partition("/")
    if flags["service-metrics"] and not (metrics_port.isdigit() and 0 < int(metrics_port) < 65536 and slash):
        return fail("-service-metrics must be a port with a path, such as 8080/metrics")
    server_addresses = tuple(Address(host, flags["grpc-port"]) for host in servers.names)
    try:
        options = Bootstrap(
            proxy_id=proxy["ID"],
            service=proxy["Proxy"].get("DestinationServiceName") or proxy["Service"],
            datacenter=flags["datacenter"],
            agent=server_addresses[0],
            more_agents=server_addresses[1:],
            admin=Address("127.0.0.1", ADMIN_PORT + flags["number"]),
            settings=settings,
            token=login.token,
            node=pod.node,
            namespace=namespace_of(proxy),
            pod=pod_key_of(proxy),
            is_api_gateway=proxy.get("Kind") == ServiceKind.API_GATEWAY,
            access_logs=proxy["Proxy"].get("AccessLogs") or {},
            agent_ca=authority or None,
            metrics_path=flags["metrics-path"],
            service_metrics=Address("127.0.0.1", int(metrics_port)) if metrics_port else None,
            service_metrics_path=f"/{metrics_path}",
            ready=Address("::" if ":" in proxy.get("Address", "") else "0.0.0.0", READY_PORT + flags["number"]),
            release=_find_release(binary),
        )
        options = with_renewal(options, ["kubernetes", "proxy", *flags.words])
        bootstrap = compose_bootstrap(with_traffic_key(options))
    except BootstrapError as error:
        return fail(f"Error: the proxy's settings are invalid: {error}")
    words = [*flags.arguments, *drain_options(flags.arguments), *flush_options(options, flags.arguments)]
    if "--disable-hot-restart" not in words:  # The replacement runs in another Pod.
        words.append("--disable-hot-restart")
    return exec_envoy(binary, json.dumps(bootstrap), words)


def _find_release(binary: str) -> Release | None:
    try:
        return check_version(binary)
    except CommandError:
        return None  # Envoy or the server says what is wrong.


def current_pod() -> PodIdentity:
    """Return the Pod of this process. Raises CommandError."""
    pod = {name: os.environ.get(name, "") for name in ("POD_NAMESPACE", "POD_NAME", "POD_UID", "NODE_NAME")}
    missing = [name for name, value in pod.items() if not value]
    if missing:
        raise CommandError(f"{', '.join(missing)} must be set: this command is meant for Pods with an injected proxy")
    return PodIdentity(pod["POD_NAMESPACE"], pod["POD_NAME"], pod["POD_UID"], f"{pod['NODE_NAME']}-virtual")


def read_file(file: str) -> str:
    """Read a file of one of the Pod's volumes. Raises CommandError, as the kubelet may still be writing it."""
    try:
        return Path(file).read_text().strip()
    except OSError as error:
        raise CommandError(f"Error reading {file}: {go_text(error)}") from None


def _wait_for_registration(login: PodLogin) -> dict[str, Any]:
    """Return the Pod's proxy, once it is in the catalog."""
    last_message, backoff = "", Backoff(RETRY_INTERVAL, MAX_RETRY_INTERVAL, growth=exponential(1.5))
    while True:
        waits_for = login.pending_step
        try:
            if registration := login.attempt():
                return registration
            text = f"waiting until {login.pending_step}"
        except (ApiError, CommandError) as error:
            text = f"waiting until {waits_for}: {error}"
        if text != last_message:
            last_message = text
            print(text, file=sys.stderr, flush=True)
        time.sleep(backoff.next_delay())
