"""Composes the documents of the Gateway API that serve the hosts of an IngressClass."""

import hashlib
import itertools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kubernetes_controller.gateways.ingress.paths import Match, PathTarget
from kubernetes_controller.gateways.objects import GROUP, Key
from mesh.documents.gateway_api.ingress_routes import BACKEND_PROTOCOL, EXCEPT, HTTP, NAME_MARK
from mesh.hosts import ANY, most_specific_listener

_HTTP = "http"
_FORGEABLE = [
    *("X-Real-IP", "X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Scheme", "Forwarded", "X-Scheme", "Proxy"),
    *("X-Original-Forwarded-For", "X-Original-Forwarded-Host"),
]
"""Other controllers overwrite these headers, so backends may trust them. `name_client` sets the first one again."""
_MOST_TRUSTED = ["X-Real-IP", *(f"X-Forwarded-{name}" for name in ("For", "Host", "Port", "Proto", "Client-Cert"))]
_TO_HTTPS = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "statusCode": 308}}


class _RouteKey(NamedTuple):
    """What the rules of one HTTPRoute have in common."""

    ingress: Key
    redirects: bool = False
    is_closure: bool = False
    """Whether the rules close requests beside the Ingress's paths, with and without TLS. Servers before 0.9 may refuse
    such a route, and must still serve the others."""


def _list_underscore_forms(header: str) -> list[str]:
    """Return the other names that CGI, WSGI and PHP take for a header's."""
    choices = [("-", "_") if character == "-" else (character,) for character in header]
    return ["".join(form) for form in itertools.product(*choices) if "_" in form]


_REMOVED = [*_FORGEABLE, *(form for header in _MOST_TRUSTED for form in _list_underscore_forms(header))]
_SANITIZE = {"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": _REMOVED}}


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
    routes: dict[_RouteKey, list[dict[str, Any]]] = {}
    redirecting = {target.ingress for target in paths.values() if target.needs_https}
    protocols = {target.ingress: target.protocol for target in paths.values() if target.backend}
    for (kind, value), target in paths.items():
        exceptions = [
            {"type": EXCEPT, "name": ":path", "value": f"{re.escape(prefix)}([/?].*)?"} for prefix in target.exceptions
        ]
        rule = {"matches": [{"path": {"type": kind, "value": value}, "headers": [*headers, *exceptions]}]}
        backends = [{"name": target.backend[0], "port": target.backend[1]}] if target.backend else []
        served = {**rule, "backendRefs": backends, "filters": [_SANITIZE], "timeouts": {"request": "0s"}}
        is_closure = target.is_remainder or (target.ingress in redirecting and not target.needs_https)
        key = _RouteKey(target.ingress, is_closure=is_closure)
        routes.setdefault(key, []).append(served)
        if target.needs_https:
            routes.setdefault(key._replace(redirects=True), []).append({**rule, "filters": [_TO_HTTPS]})
    for key, rules in routes.items():
        sections = [_HTTP, *secured]
        if key.redirects:
            sections = [_HTTP]
        elif key.ingress in redirecting and not key.is_closure:
            sections = list(secured)
        parents = [{"namespace": gateway[0], "name": gateway[1], "sectionName": name} for name in sections]
        spec = {"parentRefs": parents, "hostnames": [] if host == ANY else [host], "rules": rules}
        purpose = f"{host} {pattern} {key.redirects}" + (" closed" if key.is_closure else "")
        name = f"{key.ingress[1]}{NAME_MARK}{hashlib.sha256(purpose.encode()).hexdigest()[:12]}"
        if parents:
            annotations = {BACKEND_PROTOCOL: protocols.get(key.ingress, HTTP)}
            yield key.ingress, _document("HTTPRoute", (key.ingress[0], name), spec, annotations=annotations)
