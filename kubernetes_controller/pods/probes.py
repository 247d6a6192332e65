"""Leads the kubelet's probes and hooks past a transparent proxy, with the results that they have without one. Pure.

Each gets a port of its own, at which nothing else can be done. The proxy makes the requests, and the kernel answers
TCP probes, since the proxy would accept every connection.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from mesh.services.validation import HTTP_PROBE, HTTPS_PROBE

FIRST_PROBE_PORT = 20300
_MAX_PROBES = 700
"""The ports up to that of the proxy's own readiness."""
_TCP_PROBE = re.compile(r"-tcp-probe=([0-9]{1,5}):([0-9]{1,5})")
_OPEN_PORT = re.compile(r"-exclude-inbound-port=([0-9]{1,5})")
_GRPC = {"Path": "/grpc.health.v1.Health/Check", "Protocol": "http2"}


class Probes(NamedTuple):
    """The paths that the proxy exposes, and the program's port for each port of a TCP probe."""

    exposed: list[dict[str, Any]]
    tcp_ports: dict[int, int]


def redirect_probes(containers: Iterable[dict[str, Any]], open_ports: Collection[int]) -> Probes:
    """Change the containers' probes and hooks, except those for other hosts, and at ports that bypass the proxy."""
    probes = Probes([], {})
    for container in containers:
        ports = {item.get("name"): item.get("containerPort") for item in container.get("ports") or ()}
        for _, _, kind, action in _list_actions(container):
            port = ports.get(action.get("port"), action.get("port"))
            if action.get("host") or not isinstance(port, int) or not 0 < port < 1 << 16 or port in open_ports:
                continue
            action["port"] = listener = FIRST_PROBE_PORT + len(probes.exposed) + len(probes.tcp_ports)
            if kind == "tcpSocket":
                probes.tcp_ports[listener] = port
                continue
            path = _GRPC
            if kind == "httpGet":
                is_https = action.get("scheme") == "HTTPS"
                path = {"Path": _encode_path(action), "Protocol": HTTPS_PROBE if is_https else HTTP_PROBE}
                if is_https:
                    action["scheme"] = "HTTP"
            probes.exposed.append({"ListenerPort": listener, "LocalPathPort": port, **path})
    return probes


def restore_probes(
    containers: Iterable[dict[str, Any]], exposed: Iterable[Mapping[str, Any]], arguments: Sequence[str]
) -> list[str]:
    """Undo `redirect_probes`, given the arguments of the injected containers.

    What is not `exposed` cannot be restored. Those probes and hooks are removed, and their names are returned.
    """
    paths = {path["ListenerPort"]: path for path in exposed}
    words = " ".join(arguments)
    tcp_ports = {int(port): int(target) for port, target in _TCP_PROBE.findall(words)}
    redirected = {int(port) for port in _OPEN_PORT.findall(words) if 0 <= int(port) - FIRST_PROBE_PORT < _MAX_PROBES}
    lost = []
    for container in containers:
        for holder, name, _, action in list(_list_actions(container)):
            port = action.get("port")
            if port in tcp_ports:
                action["port"] = tcp_ports[port]
            elif port in paths:
                action["port"] = paths[port]["LocalPathPort"]
                if paths[port].get("Protocol") == HTTPS_PROBE:
                    action["scheme"] = "HTTPS"
            elif port in redirected:
                del holder[name]
                lost.append(f"{name} of {container.get('name')}")
    return lost


def _list_actions(container: dict[str, Any]) -> Iterator[tuple[dict[str, Any], str, str, dict[str, Any]]]:
    """Yield each probe and hook: the object that has it, its name there, and the kind and settings of its action."""
    for name in ("livenessProbe", "readinessProbe", "startupProbe"):
        probe = container.get(name) or {}
        yield from (
            (container, name, kind, probe[kind]) for kind in ("httpGet", "grpc", "tcpSocket") if probe.get(kind)
        )
    lifecycle = container.get("lifecycle") or {}
    for name in ("postStart", "preStop"):
        if action := (lifecycle.get(name) or {}).get("httpGet"):
            yield lifecycle, name, "httpGet", action


def _encode_path(action: dict[str, Any]) -> str:
    """Return the path as the kubelet sends it, without the query."""
    path = str(action.get("path") or "")
    try:
        path = urlsplit(path).path
    except ValueError:
        pass  # The kubelet also takes all of it for the path.
    return quote(path if path.startswith("/") else f"/{path}", safe="/%!$&'()*+,;=:@[]")
