"""Composes the documents of the Gateway API that serve the hosts of an IngressClass."""

import enum
import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from kubernetes_controller.gateways.ingress.paths import Match, PathTarget
from kubernetes_controller.gateways.objects import GROUP, Key
from mesh.documents.gateway_api.ingress_routes import BACKEND_PROTOCOL, EXCEPT, HTTP, NAME_MARK
from mesh.documents.submissions import MAX_DOCUMENT
from mesh.hosts import ANY, most_specific_listener

_HTTP = "http"
_MAX_RULE_BYTES = MAX_DOCUMENT // 2
"""The size of all rules of one route. The rest of a document is for the results of its look-ups."""
_TO_HTTPS = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "statusCode": 308}}


class _Purpose(enum.Enum):
    """What the rules of one HTTPRoute are for. The values are part of the routes' names."""

    PATHS = "False"
    """The paths of an Ingress; if some of them need HTTPS, only those."""
    REDIRECTS = "True"
    PLAIN_PATHS = "False plain"
    """The paths that need no HTTPS, beside others that do."""
    CLOSURES = "False closed"
    """They close requests beside the Ingress's paths. Servers before 0.9 may refuse such a route, and must still serve
    the others."""


def _document(kind: str, key: Key, spec: Mapping[str, Any], **metadata: Any) -> dict[str, Any]:
    about = {"namespace": key[0], "name": key[1], **metadata}
    return {"apiVersion": f"{GROUP}/v1", "kind": kind, "metadata": about, "spec": spec}


def _listener_name(host: str) -> str:
    return f"https-{host.replace(ANY, '_')}"


def compose_gateway(
    key: Key, ports: Sequence[int], certificates: Mapping[str, Key], annotations: Mapping[str, str]
) -> Iterator[dict[str, Any]]:
    """Yield the Gateway, whose `ports` are for HTTP and HTTPS, and the grants for its certificates."""
    common = {"allowedRoutes": {"namespaces": {"from": "All"}}}
    listeners = [{"name": _HTTP, "port": ports[0], "protocol": "HTTP", **common}]
    for host, (namespace, name) in sorted(certificates.items()):
        own = {"name": _listener_name(host), "port": ports[1], "hostname": "" if host == ANY else host}
        tls = {"certificateRefs": [{"namespace": namespace, "name": name}]}
        listeners.append({**own, "protocol": "HTTPS", "tls": tls, **common})
    yield _document("Gateway", key, {"listeners": listeners}, annotations=annotations)
    source = {"group": GROUP, "kind": "Gateway", "namespace": key[0]}
    for namespace, name in sorted(set(certificates.values())):
        spec = {"from": [source], "to": [{"group": "", "kind": "Secret", "name": name}]}
        yield _document("ReferenceGrant", (namespace, f"{'/'.join(key)}/{name}"), spec)


def compose_routes(
    gateway: Key, hosts: Mapping[str, Mapping[Match, PathTarget]], certificates: Mapping[str, Key]
) -> Iterator[tuple[Key, dict[str, Any]]]:
    """Yield the HTTPRoutes, each with its Ingress."""
    secured: dict[str, set[str]] = {host: {most_specific_listener(host, certificates)} - {""} for host in hosts}
    for name in certificates:  # A listener without paths of its own has those of a wider host.
        secured[most_specific_listener(name, hosts)].add(name)
    for host, paths in hosts.items():
        sections = sorted(map(_listener_name, secured[host]))
        if host.startswith("*."):  # It stands for one label. Deeper names are served like hosts that have no rule.
            labels = rf"([^.]*\.){{{host.count('.')}}}"
            yield from _compose_host(gateway, host, f"{labels}[^.]*", paths, sections)
            yield from _compose_host(gateway, host, rf"{labels}.*\..*", hosts[ANY], sections)
        else:
            yield from _compose_host(gateway, host, "", paths, sections)


def _compose_host(
    gateway: Key, host: str, pattern: str, paths: Mapping[Match, PathTarget], secured: Sequence[str]
) -> Iterator[tuple[Key, dict[str, Any]]]:
    """Yield routes for the requests to a host whose authority matches a `pattern`; `secured` are its TLS listeners."""
    headers = [{"type": "RegularExpression", "name": ":authority", "value": pattern}] if pattern else []
    routes: dict[tuple[Key, _Purpose], list[dict[str, Any]]] = {}
    redirecting = {target.ingress for target in paths.values() if target.needs_https}
    protocols = {target.ingress: target.protocol for target in paths.values() if target.backend}
    for (kind, value), target in paths.items():
        exceptions = [
            {"type": EXCEPT, "name": ":path", "value": f"{re.escape(prefix)}([/?].*)?"} for prefix in target.exceptions
        ]
        rule = {"matches": [{"path": {"type": kind, "value": value}, "headers": [*headers, *exceptions]}]}
        backends = [{"name": target.backend[0], "port": target.backend[1]}] if target.backend else []
        served = {**rule, "backendRefs": backends, "timeouts": {"request": "0s"}}
        purpose = _Purpose.PATHS
        if target.is_remainder:
            purpose = _Purpose.CLOSURES
        elif target.ingress in redirecting and not target.needs_https:
            purpose = _Purpose.PLAIN_PATHS
        routes.setdefault((target.ingress, purpose), []).append(served)
        if target.needs_https:
            routes.setdefault((target.ingress, _Purpose.REDIRECTS), []).append({**rule, "filters": [_TO_HTTPS]})
    for (ingress, purpose), rules in routes.items():
        sections = [_HTTP, *secured]
        if purpose == _Purpose.REDIRECTS:
            sections = [_HTTP]
        elif purpose == _Purpose.PATHS and ingress in redirecting:
            sections = list(secured)
        if not sections:
            continue
        parents = [{"namespace": gateway[0], "name": gateway[1], "sectionName": name} for name in sections]
        annotations = {BACKEND_PROTOCOL: protocols.get(ingress, HTTP)}
        for number, part in enumerate(_divide(rules)):
            spec = {"parentRefs": parents, "hostnames": [] if host == ANY else [host], "rules": part}
            identity = f"{host} {pattern} {purpose.value}" + (f" {number}" if number else "")
            name = f"{ingress[1]}{NAME_MARK}{hashlib.sha256(identity.encode()).hexdigest()[:12]}"
            yield ingress, _document("HTTPRoute", (ingress[0], name), spec, annotations=annotations)


def _divide(rules: Sequence[dict[str, Any]]) -> list[list[dict[str, Any]]]:
    """Return the rules in parts that each fit into a document."""
    parts: list[list[dict[str, Any]]] = []
    room = 0
    for rule in rules:
        size = len(msgspec.json.encode(rule))
        if size > room:
            parts.append([])
            room = _MAX_RULE_BYTES
        parts[-1].append(rule)
        room -= size
    return parts
