"""Composes the documents of the Gateway API that serve the hosts of an IngressClass."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kubernetes_controller.gateways.ingress.hosts import Match, PathTarget
from kubernetes_controller.gateways.objects import GROUP, Key
from mesh.hosts import ANY, most_specific_listener

_HTTP = "http"
_FORGEABLE = ["X-Real-IP", "X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Scheme", "Forwarded"]
"""Other controllers overwrite these headers, so backends may trust them."""
_SANITIZE = {"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": _FORGEABLE}}
_TO_HTTPS = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "statusCode": 308}}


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
    rules: dict[tuple[Key, bool], list[dict[str, Any]]] = {}
    redirecting = {target.ingress for target in paths.values() if target.needs_https}
    for (kind, value), target in paths.items():
        rule = {"matches": [{"path": {"type": kind, "value": value}, "headers": headers}]}
        backends = [{"name": target.backend[0], "port": target.backend[1]}] if target.backend else []
        served = {**rule, "backendRefs": backends, "filters": [_SANITIZE], "timeouts": {"request": "0s"}}
        rules.setdefault((target.ingress, False), []).append(served)
        if target.needs_https:
            rules.setdefault((target.ingress, True), []).append({**rule, "filters": [_TO_HTTPS]})
    for (ingress, redirects), listed in rules.items():
        sections = [_HTTP] if redirects else secured if ingress in redirecting else [_HTTP, *secured]
        parents = [{"namespace": gateway[0], "name": gateway[1], "sectionName": name} for name in sections]
        spec = {"parentRefs": parents, "hostnames": [] if host == ANY else [host], "rules": listed}
        digest = hashlib.sha256(f"{host} {pattern} {redirects}".encode()).hexdigest()[:12]
        if parents:  # No name in Kubernetes has an underscore.
            yield ingress, _document("HTTPRoute", (ingress[0], f"{ingress[1]}_ingress-{digest}"), spec)
