"""`connect envoy`: starts Envoy as the proxy of a service or as a gateway, or prints its bootstrap configuration."""

import json
import os
import re
import secrets
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import Any, NoReturn

from agent.cli.client import create_client
from agent.cli.commands import COMMANDS
from agent.cli.commands.connect.envoy_admin import (
    choose_port,
    format_admin,
    is_listening,
    list_envoys,
    parse_admin_bind,
    reserve_address,
)
from agent.cli.commands.connect.envoy_grpc import GrpcPort, check_grpc_port, find_grpc_port
from agent.cli.commands.connect.envoy_hot_restart import (
    drain_options,
    is_running,
    next_epoch,
    parent_command,
    restart_options,
)
from agent.cli.commands.connect.envoy_unit import UNIT_FLAGS, enable_unit
from agent.cli.commands.connect.gateway import (
    GATEWAYS,
    choose_ready_address,
    find_gateway,
    register_gateway,
    to_ready_address,
)
from agent.cli.commands.connect.proxy import fetch_proxy, find_sidecar
from agent.cli.commands.connect.service_token import TokenUse, find_token_source, is_stored_token, obtain_service_token
from agent.cli.commands.connect.token_renewal import find_renewal, flush_options, serve_renewal, with_renewal
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, default_values
from agent.cli.output import fail
from agent.proxies.envoy_binary import advise_installation, find_envoy
from http_client.api.blocking import ApiClient
from mesh import naming, telemetry_socket
from mesh.envoy.bootstrap import traffic_sink
from mesh.envoy.bootstrap.config import (
    DEFAULT_ADMIN,
    TEMPLATE_SETTING,
    Address,
    Bootstrap,
    BootstrapError,
    bind_address,
    compose_bootstrap,
)
from mesh.envoy.versions import CLOSE_DELAY, MIN_RELEASE, Release, format_release
from mesh.proxy_code import KEY_HOLDING_KINDS
from model.go.errors import go_text
from model.kinds import ServiceKind
from model.namespaces import DEFAULT_NAMESPACE, spelled, stored
from model.operating_system import open_anonymous_file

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
    """Replace this process with Envoy, print its bootstrap configuration, or leave it to systemd."""
    problem = _check_flags(flags)
    if problem:
        return fail(problem)
    if (renewal := find_renewal()) is not None:
        return serve_renewal(renewal, find_token_source(flags, renewal.use) or str)
    try:
        if flags["systemd"]:
            return _run_as_unit(flags)
        if not flags["bootstrap"]:
            _run_envoy(flags)
        settings = with_traffic_key(_collect_settings(flags)._replace(for_others=True, release=_read_release(flags)))
        print(json.dumps(compose_bootstrap(settings), indent=2))
        if sys.stderr.isatty():  # Consul writes nothing there, and scripts may rely on that.
            options = " ".join(drain_options(()))
            print(f"Start Envoy with `{options}`, or denied connections stay open for ten minutes", file=sys.stderr)
        return 0
    except BootstrapError as error:
        raise CommandError(f"failed to generate the bootstrap configuration: {error}") from None


def _read_release(flags: Flags) -> Release | None:
    """Return the release in `-envoy-version`. Those that scripts for Consul pass there are older, and ignored."""
    match = re.match(r"v?(\d{1,3})\.(\d{1,3})\b", flags["envoy-version"])
    if match is None:
        if flags["envoy-version"]:
            print("Warning: -envoy-version is ignored, since it is no version such as 1.40.2", file=sys.stderr)
        return None
    release = int(match[1]), int(match[2])
    return release if release >= CLOSE_DELAY else None


def _run_as_unit(flags: Flags) -> int:
    if flags["admin-bind"]:
        parse_admin_bind(flags["admin-bind"])
    api = create_client(flags)
    sidecar = fetch_proxy(api, find_sidecar(api, flags["sidecar-for"]), "")
    _check_permission(api, sidecar)
    check_grpc_port(flags, find_grpc_port(flags, api))
    return enable_unit(flags, api, sidecar)


def _run_envoy(flags: Flags) -> NoReturn:
    binary = find_binary(flags["envoy-binary"])
    release = _read_release(flags) if flags["ignore-envoy-compatibility"] else check_version(binary)
    settings = with_traffic_key(_collect_settings(flags)._replace(release=release))
    if not settings.settings.get(TEMPLATE_SETTING):  # A template may reach the agent in another way.
        check_grpc_port(flags, GrpcPort(settings.agent, settings.agent_ca))
    words = list(flags.arguments)
    label = naming.service_label(settings.proxy_id, settings.namespace)
    if not flags["admin-bind"]:
        settings = settings._replace(admin=_choose_admin(settings, label, words))
    elif not settings.admin.port:
        settings = settings._replace(admin=choose_port(settings.admin))
    is_obtained = is_stored_token(flags, create_client(flags))
    use = TokenUse("" if settings.whole_host else settings.service, settings.namespace, is_obtained)
    if find_token_source(flags, use) is not None:
        settings = with_renewal(settings, ["connect", "envoy", *flags.words], use)
    bootstrap = json.dumps(compose_bootstrap(settings), indent=2)
    _warn_of_shared_ports(settings)
    if not _has_option(words, _HOT_RESTART_OPTIONS):
        words += restart_options(label, settings.admin)
    words += drain_options(words) + flush_options(settings, words)
    if not _has_option(words, _LOG_OPTIONS):
        words += ["-l", "warning"]  # By default, Envoy logs everything it was compiled with.
        print(f"Starting Envoy for {settings.service}. Only its warnings are shown; `-- -l info` shows more.")
    if not flags["admin-bind"] and settings.admin != DEFAULT_ADMIN:
        print(f"Envoy's admin interface is at {format_admin(settings.admin)}.", file=sys.stderr)
    sys.stdout.flush()
    exec_envoy(binary, bootstrap, words, parent_command(words))


def _warn_of_shared_ports(settings: Bootstrap) -> None:
    """Warn of a setting's address at which another Envoy listens: the kernel would let the two share its requests."""
    for key in ("envoy_prometheus_bind_addr", "envoy_stats_bind_addr", "envoy_ready_bind_addr"):
        text = str(settings.settings.get(key) or "")
        if text and is_listening(bind_address(key, text)) and not is_listening(settings.admin):  # Or it takes over.
            print(
                f"Warning: another process listens at {text}, which {key} names. If that is an Envoy, each request "
                f"goes to one of the two: give each proxy of this host a port of its own, in its Proxy.Config.",
                file=sys.stderr,
            )


def with_traffic_key(settings: Bootstrap) -> Bootstrap:
    """Return the settings with a new key for reports of traffic, if this Envoy is to send any."""
    is_wanted = traffic_sink.is_wanted(settings.settings, settings.release)
    return settings._replace(traffic_key=secrets.token_hex(16)) if is_wanted else settings


def _has_option(words: list[str], options: tuple[str, ...]) -> bool:
    """Return whether Envoy gets one of the options; it also takes `-l debug` as one word."""
    return any(re.split("[= ]", word)[0] in options for word in words)


def _choose_admin(settings: Bootstrap, label: str, words: list[str]) -> Address:
    """Return the admin address of the proxy's running Envoy, to take over from it, or else a free one."""
    for address, node in list_envoys().items():
        if (node.get("id"), node["metadata"].get("namespace")) != (settings.proxy_id, spelled(settings.namespace)):
            continue
        is_users_restart = _has_option(words, ("--restart-epoch",))
        if is_users_restart or (not _has_option(words, _HOT_RESTART_OPTIONS) and next_epoch(label, address)):
            return address
        raise CommandError(
            f"An Envoy for {settings.service} is already running, with its admin interface at {format_admin(address)}. "
            "Taking over needs the same user, and hot restart in both: stop it first, or set -admin-bind to run another"
        )
    if is_running(label):
        print(
            f"Warning: an Envoy for {settings.service} is running that cannot be taken over, as after a replacement "
            "that failed. The two will share their ports: stop the old one.",
            file=sys.stderr,
        )
    return reserve_address()


def _check_flags(flags: Flags) -> str:
    """Return an error in the combination of flags; "" if there is none."""
    kind = _gateway_kind(flags)
    if flags["systemd"]:
        return _check_unit_flags(flags)
    if flags["bootstrap"] and flags.arguments and "--" not in flags.words:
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
    if flags["node-name"] and not _read_proxy_id(flags):
        return "'-node-name' requires '-proxy-id'"
    tls = _read_metrics_tls(flags)
    if tls and not ((tls[0] or tls[1]) and tls[2] and tls[3]):
        return (
            "Must provide a CA (-prometheus-ca-file or -prometheus-ca-path), -prometheus-cert-file, and "
            "-prometheus-key-file to enable TLS for prometheus metrics"
        )
    return ""


def _check_unit_flags(flags: Flags) -> str:
    command = COMMANDS["connect envoy"]
    defaults = default_values(command.flags + command.shared)
    others = [f"-{name}" for name, value in defaults.items() if name not in UNIT_FLAGS and flags[name] != value]
    if others := others + flags.arguments:
        return f"-systemd cannot pass {others[0]} to the unit: add it to ExecStart with `systemctl edit`"
    return "" if flags["sidecar-for"] else "-systemd requires -sidecar-for"


def _read_proxy_id(flags: Flags) -> str:
    return str(flags["proxy-id"] or os.environ.get("CONNECT_PROXY_ID", ""))


def _read_metrics_tls(flags: Flags) -> tuple[str, str, str, str] | None:
    files = tuple(flags[f"prometheus-{name}"] for name in ("ca-file", "ca-path", "cert-file", "key-file"))
    return files if any(files) else None


def _read_backend_port(flags: Flags) -> int:
    """Return the value of -prometheus-backend-port; 0 if it is empty. Raises BootstrapError."""
    return bind_address("-prometheus-backend-port", f"127.0.0.1:{flags['prometheus-backend-port'] or 0}", 0).port


def _read_settings(flags: Flags, proxy: dict[str, Any]) -> dict[str, Any]:
    """Return the settings of a proxy or of `proxy-defaults`, with their keys in lower case."""
    settings = {} if flags["no-central-config"] else proxy.get("Config") or {}
    return {key.lower(): settings[key] for key in sorted(settings)}  # Of two spellings, the lower-case one wins.


def _gateway_kind(flags: Flags) -> str:
    return "mesh" if flags["mesh-gateway"] else str(flags["gateway"])


def _collect_settings(flags: Flags) -> Bootstrap:
    """Collect all settings of the bootstrap configuration. Raises CommandError, ApiError, BootstrapError."""
    admin = parse_admin_bind(flags["admin-bind"]) if flags["admin-bind"] else DEFAULT_ADMIN
    ready = None
    if flags["envoy-ready-bind-address"] and flags["envoy-ready-bind-port"]:
        ready = bind_address(
            "-envoy-ready-bind-address", f"{flags['envoy-ready-bind-address']}:{flags['envoy-ready-bind-port']}"
        )
    api, kind = create_client(flags), _gateway_kind(flags)
    if flags["host"]:
        return _collect_host_settings(flags, api, admin, ready)
    proxy_id = _read_proxy_id(flags)
    sidecar_for = flags["sidecar-for"] or os.environ.get("CONNECT_SIDECAR_FOR", "")
    source = registered = ""
    if kind and flags["register"]:
        source = flags["service"] or GATEWAYS[kind]
        registered = proxy_id or source
        address = register_gateway(api, flags, kind, registered)
        if kind == "ingress" and ready is None:
            ready = to_ready_address(address)
    if not proxy_id and sidecar_for:
        proxy_id = find_sidecar(api, sidecar_for)
    elif registered:
        proxy_id = registered
    elif kind and not proxy_id:
        proxy_id = find_gateway(api, GATEWAYS[kind])
    if not proxy_id:
        raise CommandError("No proxy ID specified. One of -proxy-id, -sidecar-for, or -gateway is required")
    service = fetch_proxy(api, proxy_id, flags["node-name"])
    proxy = service.get("Proxy") or {}
    settings = _read_settings(flags, proxy)
    is_ingress = service["Kind"] == ServiceKind.INGRESS_GATEWAY if flags["node-name"] else kind == "ingress"
    if is_ingress and ready is None and not settings.get("envoy_ready_bind_addr"):
        ready = choose_ready_address(api, flags, service)
    if not flags["bootstrap"] and not flags["node-name"]:
        _check_permission(api, service)
    elif not api.token and api.request("GET", "/v1/acl/token/self").status == 403:
        print("No ACL token was provided to Envoy, but ACLs are enabled: set -token-file", file=sys.stderr)
    agent, authorities = find_grpc_port(flags, api)
    return Bootstrap(
        proxy_id=service.get("ID") or proxy_id,
        service=proxy.get("DestinationServiceName") or service.get("Service") or proxy_id,
        datacenter=service.get("Datacenter") or api.get("/v1/agent/self")["Config"]["Datacenter"],
        agent=agent,
        admin=admin,
        settings=settings,
        token=_choose_token(flags, api, service),
        sidecar_for=proxy.get("DestinationServiceID") or "",
        source=source,
        node=flags["node-name"],
        is_api_gateway=service.get("Kind") == ServiceKind.API_GATEWAY,
        holds_keys=service.get("Kind") in KEY_HOLDING_KINDS,
        agent_ca=authorities,
        admin_log=flags["admin-access-log-path"] or os.devnull,
        access_logs=proxy.get("AccessLogs") or {},
        ready=ready,
        old_tags=not flags["omit-deprecated-tags"],
        metrics_backend=_read_backend_port(flags),
        metrics_path=flags["prometheus-scrape-path"],
        metrics_tls=_read_metrics_tls(flags),
        namespace=stored(service.get("Namespace") or ""),
    )


def _collect_host_settings(flags: Flags, api: ApiClient, admin: Address, ready: Address | None) -> Bootstrap:
    """Collect the settings of an Envoy for all sidecars, with the defaults of all proxies."""
    api = api.within("")  # The token decides which namespaces it serves.
    agent_info = api.get("/v1/agent/self")
    agent, authorities = find_grpc_port(flags, api)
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
        settings=_read_settings(flags, defaults),
        token=_choose_token(flags, api, {}),
        whole_host=True,
        agent_ca=authorities,
        admin_log=flags["admin-access-log-path"] or os.devnull,
        access_logs=defaults.get("AccessLogs") or {},
        ready=ready,
        old_tags=not flags["omit-deprecated-tags"],
        metrics_backend=_read_backend_port(flags),
        metrics_path=flags["prometheus-scrape-path"],
        metrics_tls=_read_metrics_tls(flags),
        hosts_namespaces=_has_namespaces(api),
    )


def _has_namespaces(api: ApiClient) -> bool:
    """Return whether the agent has namespaces; until then it refuses the parameter."""
    return api.request("GET", "/v1/agent/services", {"ns": DEFAULT_NAMESPACE}).status == 200


def _check_permission(api: ApiClient, service: dict[str, Any]) -> None:
    """Raise CommandError if the agent would refuse to configure a proxy for this token."""
    if api.request("GET", f"/v1/agent/connect/proxy-status/{service['ID']}").status == 403:
        name = (service.get("Proxy") or {}).get("DestinationServiceName") or service["Service"]
        raise CommandError(
            f'This token may not run the proxy of {name}: it lacks service:write on "{name}". '
            f"Use one from `lictor acl token create -service-identity={name}`"
        )


def _choose_token(flags: Flags, api: ApiClient, service: dict[str, Any]) -> str:
    """Return Envoy's token: the one in flags or environment, but never one that is only stored for the operator."""
    if not is_stored_token(flags, api):
        return api.token
    if name := (service.get("Proxy") or {}).get("DestinationServiceName"):
        return obtain_service_token(api, name, service.get("Namespace") or "")
    raise CommandError(
        "Envoy's admin interface shows its token to all users of this host, so it does not get your stored one. "
        "Create a token for it with `lictor acl token create`, and pass it with -token-file"
    )


# Envoy itself


def find_binary(configured: str) -> str:
    """Return the path of Envoy. Raises CommandError when there is none."""
    binary = configured or find_envoy()
    if not binary:
        raise CommandError(
            f"Couldn't find envoy binary. Install it: {advise_installation()}\nOr specify one with -envoy-binary"
        )
    return binary


def check_version(binary: str, minimum: Release = MIN_RELEASE) -> Release:
    """Return Envoy's release. Raises CommandError if it is too old."""
    try:
        output = subprocess.run([binary, "--version"], capture_output=True, text=True, timeout=30, check=False).stdout
    except (OSError, subprocess.SubprocessError) as error:
        text = go_text(error) if isinstance(error, OSError) else "it is not responding"
        raise CommandError(f"Couldn't run envoy binary {binary}: {text}") from None
    match = re.search(r"/(\d+)\.(\d+)\.\d+", output) or re.search(r"(\d+)\.(\d+)\.\d+", output)
    if match is None:
        raise CommandError(
            f"{binary} --version does not look like Envoy's; -ignore-envoy-compatibility skips this check"
        )
    release = int(match[1]), int(match[2])
    if release < minimum:
        raise CommandError(
            f"Envoy version {match[0].strip('/')} is not supported: lictor needs {format_release(minimum)} or newer. "
            "-ignore-envoy-compatibility skips this check"
        )
    return release


def exec_envoy(binary: str, bootstrap: str, arguments: list[str], parent: Sequence[str] = ()) -> NoReturn:
    """Replace this process with Envoy, or with the `parent` command that runs it.

    Its configuration is in anonymous memory, since it may contain a token.
    """
    try:
        with open_anonymous_file(bootstrap.encode()) as file:
            os.set_inheritable(file.fileno(), True)
            words = [*parent, binary, "--config-path", f"/dev/fd/{file.fileno()}", *arguments]
            # Python ignores the first two, and a script's background job the third. Programs would inherit that.
            for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT):
                signal.signal(number, signal.SIG_DFL)
            os.execvp(words[0], words)
    except OSError as error:
        raise CommandError(f"Couldn't run envoy binary {binary}: {go_text(error)}") from None
