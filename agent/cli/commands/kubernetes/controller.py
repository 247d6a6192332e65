"""`kubernetes`: prints manifests, injects proxies offline, and runs the controller."""

import logging
import sys
from pathlib import Path
from typing import Any

import msgspec

from agent.cli.client import list_servers
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail, write_bytes
from agent.cli.output_files import write_files
from eventloop.tasks import run_until_signal
from http_client.api.protocol import ApiConfig
from mesh import naming
from model.go.errors import go_text
from model.namespaces import stored
from rpc.contexts import trusting_context


def manifests(flags: Flags) -> int:
    """Print the manifests of an installation."""
    from kubernetes_controller.manifests import manifests
    from kubernetes_controller.manifests.values import InvalidValue, Values

    limit_arguments(flags)
    settings = {name.replace("-", "_"): value for name, value in flags.values.items()}
    for name in [name for name, value in settings.items() if isinstance(value, list)]:
        settings[f"{name}{'es' if name.endswith('s') else 's'}"] = tuple(settings.pop(name))
    try:
        print(manifests(Values(**settings)), end="")
    except InvalidValue as error:
        return fail(f"Error: {error}")
    return 0


def chart(flags: Flags) -> int:
    """Write the installation as a Helm chart."""
    from agent.config.version import VERSION
    from kubernetes_controller.manifests.chart import compose_chart

    if len(flags.arguments) != 1:
        return fail("Expected one argument: the directory for the chart")
    directory = Path(flags.arguments[0])
    try:
        files = {directory / name: text.encode() for name, text in compose_chart(VERSION).items()}
        write_files(files, make_directories=True)
    except OSError as error:
        raise CommandError(f"Error writing {directory}: {go_text(error)}") from None
    print(f"Wrote the chart lictor {VERSION} to {directory}")
    return 0


def _create_injection(flags: Flags, ca: str) -> Any:
    from kubernetes_controller.manifests.values import PROXIES, PULL_POLICIES
    from kubernetes_controller.other_meshes.switches import MESHES
    from kubernetes_controller.pods.annotations import Defaults
    from kubernetes_controller.pods.injection import Injection
    from kubernetes_controller.pods.resources import parse_resources

    values = flags.values
    if flags["proxies"] not in PROXIES:
        raise CommandError(f"-proxies: must be one of {', '.join(PROXIES)}, not {flags['proxies']!r}")
    if flags["image-pull-policy"] not in ("", *PULL_POLICIES):
        raise CommandError(f"-image-pull-policy: must be one of {', '.join(PULL_POLICIES)}")
    if unknown := [mesh for mesh in flags["replace"] if mesh not in MESHES]:
        raise CommandError(f"-replace: must be {' or '.join(MESHES)}, not {unknown[0]!r}")
    try:
        resources = parse_resources(flags["proxy-resource"])
    except ValueError as error:
        raise CommandError(f"-proxy-resource: {error}") from None
    defaults = Defaults(
        inject=values.get("inject-all", True),
        proxies=flags["proxies"],
        transparent=bool(flags["transparent"]),
        metrics=values.get("metrics", False),
    )
    return Injection(
        image=flags["image"],
        pull_policy=flags["image-pull-policy"],
        pull_secrets=tuple(flags["image-pull-secret"]),
        servers=flags["servers"],
        http_port=flags["http-port"],
        grpc_port=flags["grpc-port"],
        datacenter=flags["datacenter"],
        ca=ca,
        auth_method=flags["auth-method"],
        defaults=defaults,
        resources=resources,
        node_redirect=flags["node-redirect"],
        replaces=tuple(flags["replace"]),
    )


def _read_file(path: str) -> str:
    """Read a file. Raises CommandError."""
    try:
        return Path(path).read_text()
    except (OSError, ValueError) as error:
        raise CommandError(f"Error reading {path}: {go_text(error)}") from None


def inject(flags: Flags) -> int:
    """Print documents with injected proxies, as the webhook would return them."""
    import yaml

    from kubernetes_controller.pods.offline_injection import InjectError, inject_documents

    limit_arguments(flags)
    if not flags["f"]:
        return fail("-f is required: a file with documents, or - for standard input")
    if not flags["servers"]:
        return fail("-servers is required: the address at which Pods reach the servers")
    injection = _create_injection(flags, _read_file(flags["ca-file"]) if flags["ca-file"] else "")
    try:
        texts = [sys.stdin.read() if name == "-" else _read_file(name) for name in flags["f"]]
    except UnicodeDecodeError:
        return fail("Error: the standard input is not UTF-8")
    try:
        documents, notes = inject_documents(texts, injection)
    except InjectError as error:
        return fail(f"Error: {error}")
    for note in notes:
        print(note, file=sys.stderr)
    text = yaml.safe_dump_all(documents, sort_keys=False, explicit_start=True, allow_unicode=True, width=120)
    write_bytes(text.encode())  # An escape sequence would change a value of plain YAML.
    return 0


def controller(flags: Flags) -> int:
    """Run the controller until SIGTERM."""
    import uvloop

    from agent.telemetry.logs import configure_logging
    from http_client.request import Tls
    from kubernetes_controller.client.kubeconfig import AccessError, find_access
    from kubernetes_controller.manifests.values import mirroring_problem
    from kubernetes_controller.namespaces import Mirroring
    from kubernetes_controller.pods.access_control import load_reviewer
    from kubernetes_controller.settings import ControllerSettings, GatewayPods, Options

    limit_arguments(flags)
    prefix, destination = flags["mirror-prefix"], flags["destination-namespace"]
    if problem := mirroring_problem(prefix, destination):
        return fail(f"Error: {problem}")
    try:
        gateway_pods = msgspec.json.decode(flags["gateway-pods"] or "{}", type=GatewayPods)
    except msgspec.DecodeError as error:
        return fail(f"Error: -gateway-pods: {error}")
    configure_logging(flags["log-level"], flags["log-json"])
    ca = _read_file(flags["ca-file"]) if flags["ca-file"] else ""
    token = _read_file(flags["token-file"]).strip() if flags["token-file"] else ""
    try:
        access = find_access(flags["kubeconfig"])
        token_reviewer = (
            load_reviewer(Path(flags["token-review"]), flags["api-url"] or access.url)
            if flags["token-review"]
            else None
        )
    except (AccessError, OSError) as error:
        return fail(f"Error: {error}")
    if flags["namespace"]:
        access = access._replace(namespace=flags["namespace"])
    settings = ControllerSettings(
        injection=_create_injection(flags, ca),
        options=Options(sync=flags["sync"], tag=flags["sync-tag"], prefix=flags["sync-prefix"]),
        auto_transparency=flags["transparent"] is None,
        mirroring=Mirroring(bool(flags["mirror-namespaces"]), prefix, stored(destination)),
        auto_mirroring=flags["mirror-namespaces"] is None and not stored(destination),
        listen=("", flags["port"]),
        reviewer=token_reviewer,
        account_identities=flags["account-identities"],
        show_in=flags["show-in"],
        gateways=flags["gateways"],
        gateway_pods=gateway_pods,
        own_servers=flags["own-servers"],
        open_metrics=flags["server-metrics"],
        peering=flags["peering"],
    )
    config = ApiConfig(
        list_servers(flags["servers"].split(","), flags["http-port"], is_secure=bool(ca)),
        token,
        load_tls=lambda: Tls(trusting_context(pem=ca), naming.servers_name(flags["datacenter"])),
    )
    uvloop.run(run_until_signal(_run_controller(access, config, settings)))
    logging.getLogger("lictor.kubernetes").info("stopped")
    return 0


async def _run_controller(access: Any, config: ApiConfig, settings: Any) -> None:
    from http_client.api.client import AsyncApiClient
    from kubernetes_controller.client.api import KubernetesApi
    from kubernetes_controller.controller import SERVER_TIMEOUT, run_controller

    await run_controller(KubernetesApi(access), AsyncApiClient(config, SERVER_TIMEOUT), settings)
