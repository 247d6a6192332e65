"""`connect redirect-traffic`: redirects a host's connections to its transparent proxy."""

import contextlib
import json
import os
import pwd
import re
import shlex
import shutil
import socket
import subprocess
import sys
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.connect.proxy import fetch_proxy
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.redirection import (
    LIST_SOCKETS,
    OUTBOUND_PORT,
    REMOVE_TABLE,
    START_TRACKING,
    Redirection,
    compose_consul_removal,
    compose_legacy_removal,
    compose_script,
    parse_probe,
)
from model.kinds import CONNECT_PROXY

_LISTENER_SETTINGS = ("envoy_prometheus_bind_addr", "envoy_stats_bind_addr")


def redirect_traffic(flags: Flags) -> int:
    """Install or remove the rules."""
    if flags["undo"]:
        _apply_rules(REMOVE_TABLE, flags["netns"])
        print("Connections are no longer redirected")
        return 0
    if not flags["proxy-uid"]:
        return fail("-proxy-uid is required")
    if bool(flags["proxy-id"]) == bool(flags["proxy-inbound-port"]):
        return fail("One of -proxy-id and -proxy-inbound-port is required, and only one")
    try:
        redirection = _collect_settings(flags)
        text = compose_script(redirection)
    except ValueError as error:
        return fail(f"Error: {error}")
    if flags["dry-run"]:
        print(text, end="")
        return 0
    _run_command(["nft", "-f", "-"], flags["netns"], START_TRACKING)  # If nft refuses, the next call says why.
    sockets = _run_command([*LIST_SOCKETS], flags["netns"]).stdout
    _apply_rules(compose_script(redirection, sockets), flags["netns"])
    print("    Successfully applied traffic redirection rules")
    return 0


def _collect_settings(flags: Flags) -> Redirection:
    """Collect the settings of the rules. Raises ValueError, CommandError, ApiError."""
    inbound, outbound = flags["proxy-inbound-port"], flags["proxy-outbound-port"]
    open_ports = _parse_ports(flags["exclude-inbound-port"])
    if flags["proxy-id"]:
        from mesh.snapshot.settings import Settings  # It would double the time of this command in every Pod.

        api = create_client(flags)
        proxy = fetch_proxy(api, flags["proxy-id"], flags["node-name"])
        if proxy.get("Kind") != CONNECT_PROXY:
            raise CommandError(f"{flags['proxy-id']} is not the proxy of a service")
        settings: dict[str, Any] = proxy["Proxy"].get("Config") or {}
        inbound = Settings(settings, "proxy", _warn).count("bind_port", 65535) or proxy["Port"]
        if not inbound:
            _warn("the proxy has no port, so incoming connections cannot reach it")
        if outbound in (0, OUTBOUND_PORT):
            outbound = proxy["Proxy"].get("TransparentProxy", {}).get("OutboundListenerPort", 0)
        exposed = (proxy["Proxy"].get("Expose") or {}).get("Paths") or ()
        open_ports |= {int(path["ListenerPort"]) for path in exposed}
        open_ports |= {
            _parse_port(str(settings[key]).rpartition(":")[2]) for key in _LISTENER_SETTINGS if settings.get(key)
        }
        if not flags["node-name"]:
            open_ports |= _find_check_ports(api, proxy["Proxy"]["DestinationServiceName"]) | _find_agent_ports(api)
    # Keep the SSH connection of this session usable.
    open_ports |= {int(text) for text in os.environ.get("SSH_CONNECTION", "").split()[3:4] if text.isdigit()}
    dns_address, dns_port = _read_dns_server(flags)
    return Redirection(
        proxy_user=_resolve_user(flags["proxy-uid"]),
        inbound_port=inbound,
        outbound_port=outbound or OUTBOUND_PORT,
        skip_inbound_ports=frozenset(open_ports),
        skip_outbound_ports=frozenset(_parse_ports(flags["exclude-outbound-port"])),
        skip_networks=frozenset(part for text in flags["exclude-outbound-cidr"] for part in text.split(",")),
        skip_users=frozenset(_resolve_user(text) for text in flags["exclude-uid"]),
        dns_address=dns_address,
        dns_port=dns_port,
        tcp_probes=frozenset(map(parse_probe, flags["tcp-probe"])),
    )


def _warn(problem: str) -> None:
    print(f"Warning: {problem}", file=sys.stderr)


def _read_dns_server(flags: Flags) -> tuple[str, int]:
    """Return the address and port for DNS queries; as in iptables, the first may be `IP:PORT`. Raises ValueError."""
    address, port = flags["consul-dns-ip"], flags["consul-dns-port"]
    if address.count(":") == 1 and not port:
        address, text = address.split(":")
        port = _parse_port(text)
    return address, port or 53


def _find_check_ports(api: ApiClient, service: str) -> set[int]:
    """Return the ports at which a service's checks are exposed."""
    checks = api.get("/v1/agent/checks").values()
    return {check["ExposedPort"] for check in checks if check["ExposedPort"] and check["ServiceName"] == service}


def _find_agent_ports(api: ApiClient) -> set[int]:
    """Return the ports at which other agents reach this one."""
    try:
        member = api.get("/v1/agent/self")["Member"]
    except ApiError as error:
        if error.status != 403:
            raise
        _warn("without agent:read, the agent's ports need -exclude-inbound-port")
        return set()
    tags = member.get("Tags") or {}
    port_texts = {str(member.get("Port", "")), tags.get("port", ""), tags.get("wan_join_port", "")}
    return {int(text) for text in port_texts if text.isdigit() and int(text)}


def _parse_ports(texts: list[str]) -> set[int]:
    """Parse ports as iptables does: `22`, `ssh`, `8000:8100`, `:1023` or `1024:`. Raises ValueError."""
    ports: set[int] = set()
    for text in texts:
        first, colon, last = text.partition(":")
        low, high = map(_parse_port, (first.lstrip("0") or "1", last or "65535") if colon else (text, text))
        if low > high:
            raise ValueError(f"{text!r} is not a range of ports")
        ports.update(range(low, high + 1))
    return ports


def _parse_port(text: str) -> int:
    with contextlib.suppress(OSError):
        return socket.getservbyname(text, "tcp")
    if not text.isdigit() or not 0 < int(text) < 65536:
        raise ValueError(f"{text!r} is not a port")
    return int(text)


def _resolve_user(text: str) -> str:
    """Return a numeric user ID, or a range of them. Raises ValueError."""
    if re.fullmatch(r"[0-9]+(-[0-9]+)?", text):
        return text
    try:
        return str(pwd.getpwnam(text).pw_uid)
    except KeyError:
        raise ValueError(f"unknown user {text!r}; to create it: useradd --system {shlex.quote(text)}") from None


def _apply_rules(text: str, namespace: str) -> None:
    """Install rules, and remove the rules of Consul's command in the same transaction. Raises CommandError."""
    result = _run_command(["nft", "-f", "-"], namespace, _compose_consul_removal(namespace) + text)
    if result.returncode:
        raise CommandError(f"nft refused the rules (it needs root): {result.stderr.strip()}")
    # nftables cannot remove legacy iptables rules. They are removed after the new ones are active, to avoid a gap.
    if shutil.which("iptables-legacy-save"):
        removal = compose_legacy_removal(_run_command(["iptables-legacy-save", "-t", "nat"], namespace).stdout)
        if removal:
            result = _run_command(["iptables-legacy-restore", "--noflush"], namespace, removal)
            if result.returncode:
                raise CommandError(
                    f"The rules are active, but Consul's rules could not be removed: {result.stderr.strip()}"
                )


def _compose_consul_removal(namespace: str) -> str:
    """Return commands that remove Consul's rules; "" when there are none."""
    script_text = ""
    for family in ("ip", "ip6"):
        result = _run_command(["nft", "-j", "list", "table", family, "nat"], namespace)
        if result.returncode == 0:  # Otherwise the table does not exist.
            script_text += compose_consul_removal(json.loads(result.stdout)["nftables"])
    return script_text


def _run_command(words: list[str], namespace: str, text: str = "") -> subprocess.CompletedProcess[str]:
    """Run a program, optionally in another network namespace. Raises CommandError if it is missing, or hangs."""
    words = [*(["nsenter", f"--net={namespace}"] if namespace else []), *words]
    try:
        return subprocess.run(words, input=text, capture_output=True, text=True, timeout=30, check=False)
    except FileNotFoundError as error:
        raise CommandError(f"{error.filename} is not installed; the package is called nftables") from None
    except subprocess.TimeoutExpired:
        raise CommandError(f"{' '.join(words)} did not finish") from None
