"""`connect envoy`: starts Envoy as the proxy of a service or as a gateway, or prints its bootstrap configuration."""

import ipaddress
import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any, NoReturn

from agent.cli.client import create_client
from agent.cli.commands.connect.envoy_hot_restart import restart_options
from agent.cli.commands.connect.gateway import GATEWAYS, find_gateway, register_gateway
from agent.cli.commands.connect.proxy import find_sidecar
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.proxies.envoy_binary import advise_installation, find_envoy
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh import naming, telemetry_socket
from mesh.envoy.bootstrap.config import Address, Bootstrap, BootstrapError, bind_address, compose_bootstrap
from mesh.envoy.versions import MIN_RELEASE, Release, format_release
from mesh.proxy_code import KEY_HOLDING_KINDS
from model.anonymous_file import open_anonymous_file
from model.go.errors import go_text
from model.namespaces import DEFAULT_NAMESPACE, stored

_LOG_OPTIONS = ("-l", "--log-level", "--component-log-level")
_HOT_RESTART_OPTIONS = (
    "--disable-hot-restart",
    "--restart-epoch",
    "--drain-time-s",
    "--parent-shutdown-time-s",
    "--base-id",
    "--use-dynamic-base-id",
)
"""Envoy options with which the user controls hot restart."""


def run(flags: Flags) -> int:
    """Replace this process with Envoy, or print its bootstrap configuration."""
    problem = _check_flags(flags)
    if problem:
        return fail(problem)
    binary = ""
    if not flags["bootstrap"]:
        binary = find_binary(flags["envoy-binary"])
        if not flags["ignore-envoy-compatibility"]:
            check_version(binary)
    try:
        settings = _collect_settings(flags)._replace(for_others=flags["bootstrap"])
        bootstrap = json.dumps(compose_bootstrap(settings), indent=2)
    except BootstrapError as error:
        raise CommandError(f"failed to generate the bootstrap configuration: {error}") from None
    if flags["bootstrap"]:
        print(bootstrap)
        return 0
    words = list(flags.arguments)
    if not any(word.split("=")[0] in _HOT_RESTART_OPTIONS for word in words):
        words += restart_options(naming.service_label(settings.proxy_id, settings.namespace), settings.admin)
    if not any(word.partition("=")[0] in _LOG_OPTIONS for word in words):
        words += ["-l", "warning"]  # By default, Envoy logs everything it was compiled with.
        print(
            f"Starting Envoy for {settings.service}. Only its warnings are shown; `-- -l info` shows more.", flush=True
        )
    return exec_envoy(binary, bootstrap, words)


def _check_flags(flags: Flags) -> str:
    """Return an error in the combination of flags; "" if there is none."""
    kind = _gateway_kind(flags)
    if flags["bootstrap"] and flags.arguments:
        return "arguments after the flags are for Envoy, which -bootstrap does not start"
    if kind and kind not in GATEWAYS:
        return f"Gateway must be one of: {', '.join(GATEWAYS)}"
    if flags["mesh-gateway"] and flags["gateway"]:
        return "The mesh-gateway flag is deprecated and cannot be used alongside the gateway flag"
    if flags["register"] and not kind:
        return "Auto-Registration can only be used for gateways"
    if flags["expose-servers"] and (kind != "mesh" or not flags["register"]):
        return "'-expose-servers' can only be used for mesh gateways, together with '-register'"
    if flags["host"] and (kind or flags["sidecar-for"] or flags["proxy-id"]):
        return "'-host' runs all sidecars of this host and cannot be combined with -sidecar-for, -proxy-id or -gateway"
    if flags["host"] and flags["namespace"]:
        return "'-host' runs the sidecars of all namespaces that its token may write, and takes no -namespace"
    if flags["node-name"] and not flags["proxy-id"]:
        return "'-node-name' requires '-proxy-id'"
    tls = [
        flags[name]
        for name in ("prometheus-ca-file", "prometheus-ca-path", "prometheus-cert-file", "prometheus-key-file")
    ]
    if any(tls) and not ((tls[0] or tls[1]) and tls[2] and tls[3]):
        return (
            "Must provide a CA (-prometheus-ca-file or -prometheus-ca-path), -prometheus-cert-file, and "
            "-prometheus-key-file to enable TLS for prometheus metrics"
        )
    return ""


def _gateway_kind(flags: Flags) -> str:
    return "mesh" if flags["mesh-gateway"] else str(flags["gateway"])


def _collect_settings(flags: Flags) -> Bootstrap:
    """Collect all settings of the bootstrap configuration. Raises CommandError, ApiError, BootstrapError."""
    admin = bind_address("-admin-bind", flags["admin-bind"].replace("localhost:", "127.0.0.1:"))
    ready = None
    if flags["envoy-ready-bind-address"] and flags["envoy-ready-bind-port"]:
        ready = bind_address(
            "-envoy-ready-bind-address", f"{flags['envoy-ready-bind-address']}:{flags['envoy-ready-bind-port']}"
        )
    api, kind = create_client(flags), _gateway_kind(flags)
    if flags["host"]:
        return _collect_host_settings(flags, api, admin, ready)
    proxy_id = flags["proxy-id"] or os.environ.get("CONNECT_PROXY_ID", "")
    sidecar_for = flags["sidecar-for"] or os.environ.get("CONNECT_SIDECAR_FOR", "")
    source = registered = ""
    if kind and flags["register"]:
        source = flags["service"] or GATEWAYS[kind]
        registered = proxy_id or source
        address = register_gateway(api, flags, kind, registered)
        if kind == "ingress" and ready is None:
            ready = address
    if not proxy_id and sidecar_for:
        proxy_id = find_sidecar(api, sidecar_for)
    elif registered:
        proxy_id = registered
    elif kind and not proxy_id:
        proxy_id = find_gateway(api, GATEWAYS[kind])
    if not proxy_id:
        raise CommandError("No proxy ID specified. One of -proxy-id, -sidecar-for, or -gateway is required")
    service = _fetch_proxy(api, proxy_id, flags["node-name"])
    proxy = service.get("Proxy") or {}
    agent, authorities = _find_agent_address(flags, api)
    files = tuple(
        flags[name]
        for name in ("prometheus-ca-file", "prometheus-ca-path", "prometheus-cert-file", "prometheus-key-file")
    )
    return Bootstrap(
        proxy_id=service.get("ID") or proxy_id,
        service=proxy.get("DestinationServiceName") or service.get("Service") or proxy_id,
        datacenter=service.get("Datacenter") or api.get("/v1/agent/self")["Config"]["Datacenter"],
        agent=agent,
        admin=admin,
        settings={} if flags["no-central-config"] else proxy.get("Config") or {},
        token=api.token,
        source=source,
        node=flags["node-name"],
        holds_keys=service.get("Kind") in KEY_HOLDING_KINDS,
        agent_ca=authorities,
        admin_log=flags["admin-access-log-path"],
        access_logs=proxy.get("AccessLogs") or {},
        ready=ready,
        old_tags=not flags["omit-deprecated-tags"],
        metrics_backend=flags["prometheus-backend-port"],
        metrics_path=flags["prometheus-scrape-path"],
        metrics_tls=files if any(files) else None,
        namespace=stored(service.get("Namespace") or ""),
    )


def _collect_host_settings(flags: Flags, api: ApiClient, admin: Address, ready: Address | None) -> Bootstrap:
    """Collect the settings of an Envoy for all sidecars, with the defaults of all proxies."""
    api = api.within("")  # The token decides which namespaces it serves.
    agent_info = api.get("/v1/agent/self")
    agent, authorities = _find_agent_address(flags, api)
    defaults: dict[str, Any] = {}
    if not flags["no-central-config"]:
        defaults = api.find("/v1/config/proxy-defaults/global") or {}
    if (defaults.get("Config") or {}).get(telemetry_socket.SETTING):
        print(f"{telemetry_socket.SETTING} has no effect with -host", file=sys.stderr)
    return Bootstrap(
        proxy_id=f"host-{agent_info['Config']['NodeName']}",
        service="host",
        datacenter=agent_info["Config"]["Datacenter"],
        agent=agent,
        admin=admin,
        settings=defaults.get("Config") or {},
        token=api.token,
        whole_host=True,
        agent_ca=authorities,
        admin_log=flags["admin-access-log-path"],
        access_logs=defaults.get("AccessLogs") or {},
        ready=ready,
        old_tags=not flags["omit-deprecated-tags"],
        hosts_namespaces=_has_namespaces(api),
    )


def _has_namespaces(api: ApiClient) -> bool:
    """Return whether the agent has namespaces; until then it refuses the parameter."""
    return api.request("GET", "/v1/agent/services", {"ns": DEFAULT_NAMESPACE}).status == 200


def _fetch_proxy(api: ApiClient, proxy_id: str, node: str) -> dict[str, Any]:
    """Fetch a proxy's registration from the agent, or from the catalog if a node is given."""
    if node:
        response = api.get(f"/v1/catalog/node-services/{node}", **{"merge-central-config": True}) or {}
        for service in response.get("Services") or ():
            if service["ID"] == proxy_id:
                return dict(service)
        raise CommandError(
            f"failed to fetch proxy config from catalog for node {node!r}: no service with the ID {proxy_id!r}"
        )
    try:
        return dict(api.get(f"/v1/agent/service/{proxy_id}"))
    except ApiError as error:
        raise CommandError(f"failed fetch proxy config from local agent: {error}") from None


def _find_agent_address(flags: Flags, api: ApiClient) -> tuple[Address, str | None]:
    """Return the agent's gRPC address for Envoy, and the CAs to trust (None without TLS).

    A service's token may lack permission to query the agent; the default port is then used, as in Consul.
    """
    text = flags["grpc-addr"] or os.environ.get("CONSUL_GRPC_ADDR", "")
    if not text:
        try:
            ports = (api.get("/v1/agent/self").get("xDS") or {}).get("Ports") or {}
        except ApiError as error:
            if error.status != 403:
                raise
            print(
                "This token may not read the agent's gRPC port: using 8502; set -grpc-addr to override it",
                file=sys.stderr,
            )
            ports = {"Plaintext": 8502}
        secure = ports.get("TLS", -1) > 0
        port = ports["TLS"] if secure else ports.get("Plaintext", -1)
        if port <= 0:
            raise CommandError("the agent's gRPC port is disabled: set ports.grpc (usually 8502) in its configuration")
        text = f"{'https' if secure else 'http'}://127.0.0.1:{port}"
    if text.startswith("unix://"):
        return Address(text.removeprefix("unix://"), 0), None
    scheme, separator, remainder = text.partition("://")
    host, _, port_text = (remainder if separator else text).rpartition(":")
    if not host or not port_text.isdigit():
        raise CommandError(f"Invalid Consul Address: {text!r} must be host:port")
    authorities = _read_authorities(flags) if separator and scheme == "https" else None
    return Address(_resolve_host(host.strip("[]")), int(port_text)), authorities


def _resolve_host(host: str) -> str:
    """Resolve a host name; Envoy accepts only addresses here."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        pass
    try:
        infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        raise CommandError(f"Failed to resolve agent address: lookup {host}: no such host") from None
    return str(min(infos, key=lambda info: info[0])[4][0])


def _read_authorities(flags: Flags) -> str:
    file = flags["grpc-ca-file"] or os.environ.get("CONSUL_GRPC_CACERT", "")
    directory = flags["grpc-ca-path"] or os.environ.get("CONSUL_GRPC_CAPATH", "")
    files = [Path(file)] if file else sorted(Path(directory).iterdir()) if directory else []
    try:
        return "".join(path.read_text() for path in files)
    except (OSError, ValueError) as error:
        raise CommandError(f"Error loading CA File: {go_text(error)}") from None


# Envoy itself


def find_binary(configured: str) -> str:
    """Return the path of Envoy. Raises CommandError when there is none."""
    binary = configured or find_envoy()
    if not binary:
        raise CommandError(
            f"Couldn't find envoy binary. Install it: {advise_installation()}\nOr specify one with -envoy-binary"
        )
    return binary


def check_version(binary: str, minimum: Release = MIN_RELEASE) -> None:
    """Raise CommandError if Envoy is too old."""
    try:
        output = subprocess.run([binary, "--version"], capture_output=True, text=True, timeout=30, check=False).stdout
    except (OSError, subprocess.SubprocessError) as error:
        text = go_text(error) if isinstance(error, OSError) else "it is not responding"
        raise CommandError(f"Couldn't run envoy binary {binary}: {text}") from None
    match = re.search(r"/(\d+)\.(\d+)\.\d+", output)
    if match is None:
        raise CommandError(
            f"{binary} --version does not look like Envoy's; -ignore-envoy-compatibility skips this check"
        )
    if (int(match[1]), int(match[2])) < minimum:
        raise CommandError(
            f"Envoy version {match[0].strip('/')} is not supported: lictor needs {format_release(minimum)} or newer. "
            "-ignore-envoy-compatibility skips this check"
        )


def exec_envoy(binary: str, bootstrap: str, arguments: list[str]) -> NoReturn:
    """Replace this process with Envoy. Its configuration is in anonymous memory, since it may contain a token."""
    try:
        with open_anonymous_file() as file:
            file.write(bootstrap.encode())
            file.flush()
            os.set_inheritable(file.fileno(), True)
            os.execvp(binary, [binary, "--config-path", f"/dev/fd/{file.fileno()}", *arguments])
    except OSError as error:
        raise CommandError(f"Couldn't run envoy binary {binary}: {go_text(error)}") from None
