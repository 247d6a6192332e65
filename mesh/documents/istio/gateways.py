"""Translates Istio's Gateway."""

import msgspec

from mesh.documents.definitions import IstioListener
from mesh.documents.document import NO_EFFECT, Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.gateways import compose_http_route
from mesh.documents.istio.shared_gateways import ServerListener, join_gateway
from mesh.documents.istio.topology import PROXY_CONFIG, read_annotation
from mesh.documents.names import GatewayPlacement, own_gateway_key
from mesh.documents.routing import Route
from mesh.entries.tls import SUITES
from mesh.hosts import ANY
from model.kinds import EntryKind
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayTLSConfiguration,
    ClientValidation,
    FileSystemCertificateConfigEntry,
    ResourceReference,
)
from model.structs.routing import HTTPRedirect, ServiceRouteDestination

_PROTOCOLS = {"HTTP": "http", "HTTP2": "http", "GRPC": "http", "HTTPS": "http", "TLS": "tls"}
_PROTOCOLS |= {"GRPC-WEB": "http", **dict.fromkeys(("TCP", "MONGO", "MYSQL", "REDIS"), "tcp")}
_VERSIONS = {"TLS_AUTO": "", **{f"TLSV1_{minor}": f"TLSv1_{minor}" for minor in range(4)}}
_SUITES = {name: standard for standard, name in SUITES.items()}
_TO_HTTPS = Route((), (), ServiceRouteDestination(redirect=HTTPRedirect(scheme="https", status=301)))
NOT_RUN = "is not run: lictor runs only ingress gateways, if it is installed with gateways, and no egress gateway"
_HARMLESS = ("credentialName", "minProtocolVersion", "maxProtocolVersion", "cipherSuites")
"""The settings of TLS that do not restrict the certificates of clients."""


def translate_gateway(document: Document, draft: Draft) -> None:
    """Translate a Gateway. Outside Kubernetes, `lictor connect envoy -gateway=api` defines where it runs."""
    spec, key = document.spec(), (document.reference.namespace, document.reference.name)
    selector = spec.raw("selector")
    running = draft.names.istio_gateway(*key)
    if draft.names.in_kubernetes and not running:
        document.note("", NOT_RUN, NO_EFFECT)
    name = running or draft.names.resource(*key)
    placement = draft.names.placement(*key) if running else None
    own_name = draft.names.entry("Gateway", *own_gateway_key(key)) if placement is not None else name
    served = _read_servers(draft, spec, name, bool(running), placement)
    entry = APIGatewayConfigEntry(EntryKind.API_GATEWAY, name, client_address=read_annotation(document))
    if placement is not None and name != own_name:
        if entry.client_address is not None and key[0] != placement.namespace:
            reason = f"has no effect: the gateway is shared, so it counts only in the namespace {placement.namespace}"
            document.note(f"annotations[{PROXY_CONFIG}]", reason)
            entry = msgspec.structs.replace(entry, client_address=None)
        served = join_gateway(document, draft, entry, served)
    elif served:
        draft.add(document, msgspec.structs.replace(entry, listeners=[item.listener for item in served]))
    draft.definitions.istio_gateways[key] = [
        IstioListener(item.listener.name, host, frozenset(() if item.redirects else namespaces), item.port)
        for item in served
        for host, namespaces in item.hosts.items()
    ]
    if placement is not None:
        draft.definitions.placements[key] = placement
    draft.definitions.gateway_selectors[name] = selector if isinstance(selector, dict) else {}
    if redirecting := dict.fromkeys((name, item.listener.name) for item in served if item.redirects):
        draft.definitions.redirecting.update(redirecting)
        parents = [ResourceReference(EntryKind.API_GATEWAY, *item) for item in redirecting]
        draft.add(document, *compose_http_route(document, "", f"{own_name}_redirect", parents, (), [_TO_HTTPS]))


def _read_servers(
    draft: Draft, spec: Fields, name: str, is_running: bool, placement: GatewayPlacement | None
) -> list[ServerListener]:
    """Read the listeners of all servers."""
    result: list[ServerListener] = []
    targets = dict(placement.ports if placement is not None else ())
    closed = {(port, host): reason for port, host, reason in (placement.closed if placement is not None else ())}
    for server in spec.objects("servers"):
        server.ignore("name")
        read = _read_server(draft, server, f"{name}-{len(result) + 1}", is_running, placement)
        if read is None:
            server.ignore()
            continue
        template, redirects = read
        port, written = targets.get(template.port, template.port), _read_hosts(server)
        for host in [host for host in written if (port, host) in closed]:
            server.document.note(server.path, f"is closed for {host}, as {closed[port, host]}", NO_EFFECT)
            del written[host]
        is_tcp = template.protocol == "tcp"  # Its hosts only say which VirtualServices may route it.
        for hosts in [written] if is_tcp and written else [{host: written[host]} for host in written]:
            hostname = "" if is_tcp or ANY in hosts else min(hosts)
            listener = msgspec.structs.replace(template, name=f"{port}-{len(result) + 1}", port=port, hostname=hostname)
            result.append(ServerListener(server.path, template.port, hosts, listener, redirects))
    return result


def _read_server(
    draft: Draft, server: Fields, name: str, is_running: bool, placement: GatewayPlacement | None
) -> tuple[APIGatewayListener, bool] | None:
    """Read the listener for a server's hosts, and whether it redirects to HTTPS; None if it has to stay closed.

    `name` is for the entry of a certificate in files.
    """
    number, written = _read_port(server)
    protocol, is_secure = _PROTOCOLS[written], written in ("HTTPS", "TLS")
    tls = server.object("tls") or Fields({}, server.path_of("tls"), server.document)
    has_certificate = "credentialName" in tls or "serverCertificate" in tls
    redirects = tls.flag("httpsRedirect") and protocol == "http" and not (has_certificate or is_secure)
    mode = tls.string("mode", "SIMPLE" if has_certificate else "")
    if redirects or not (mode or is_secure):
        return APIGatewayListener(port=number, protocol=protocol), redirects
    if mode in ("", "PASSTHROUGH"):
        return APIGatewayListener(port=number, protocol="tls"), False
    if obstacle := _find_obstacle(draft, tls, mode, has_secrets=placement is not None):
        tls.document.note(tls.path_of(obstacle[0]), obstacle[1], NO_EFFECT if placement is not None else "")
        tls.ignore()
        if placement is None:
            return None
        return APIGatewayListener(port=number, protocol=protocol, tls=_closed_tls(draft, tls)), False
    settings = APIGatewayTLSConfiguration(
        max_version=_read_version(tls, "maxProtocolVersion"),
        min_version=_read_version(tls, "minProtocolVersion"),
        cipher_suites=[_SUITES.get(suite, suite) for suite in tls.strings("cipherSuites")] or None,
    )
    if placement is None:
        settings = msgspec.structs.replace(settings, certificates=[_read_certificate(draft, tls, name, is_running)])
    else:
        settings = _with_credential(draft, tls, settings, placement, is_mutual=mode == "MUTUAL")
    return APIGatewayListener(port=number, protocol=protocol, tls=settings), False


def _find_obstacle(draft: Draft, tls: Fields, mode: str, has_secrets: bool) -> tuple[str, str] | None:
    """Return the field because of which a server that terminates TLS has to stay closed, and the reason."""
    if mode != "SIMPLE" and not (mode == "MUTUAL" and has_secrets):
        return "mode", f"has no counterpart for {mode[:64]}, so this server is closed"
    if "serverCertificate" in tls and draft.names.in_kubernetes:
        advice = "name a Secret in credentialName"
        return "serverCertificate", f"has no counterpart, as no files are mounted, so this server is closed: {advice}"
    unknown = [name for name in tls.names() if mode == "MUTUAL" and name not in _HARMLESS and tls.peek(name)]
    return (unknown[0], "has no counterpart, and may restrict clients, so this server is closed") if unknown else None


def _closed_tls(draft: Draft, tls: Fields) -> APIGatewayTLSConfiguration:
    """Return the TLS of a listener that accepts no connection, but keeps a wider one from serving its hosts."""
    missing = draft.names.entry("Secret", tls.document.reference.namespace, "-")  # No Secret has this name.
    return APIGatewayTLSConfiguration([ResourceReference(EntryKind.INLINE_CERTIFICATE, missing)])


def _with_credential(
    draft: Draft, tls: Fields, settings: APIGatewayTLSConfiguration, placement: GatewayPlacement, is_mutual: bool
) -> APIGatewayTLSConfiguration:
    """Add what the Secret of a server has. The controller reports what is missing."""
    name = tls.required("credentialName")
    namespace, authorities = placement.credentials.get(name, ("", ""))
    if not namespace or (is_mutual and not authorities):
        return _closed_tls(draft, tls)
    certificate = ResourceReference(EntryKind.INLINE_CERTIFICATE, draft.names.entry("Secret", namespace, name))
    validation = ClientValidation(authorities) if is_mutual else None
    return msgspec.structs.replace(settings, certificates=[certificate], client_validation=validation)


def _read_version(tls: Fields, name: str) -> str:
    version = _VERSIONS.get(tls.string(name, "TLS_AUTO"))
    if version is None:
        raise tls.refuse(name, f"must be one of {', '.join(_VERSIONS)}")
    return version


def _read_port(server: Fields) -> tuple[int, str]:
    port = server.object("port")
    if port is None:
        raise server.refuse("port", "is required")
    protocol = port.required("protocol").upper()
    if protocol not in _PROTOCOLS:
        raise port.refuse("protocol", f"{protocol} has no counterpart")
    port.ignore("name", "targetPort")
    if protocol in ("HTTPS", "TLS") and "tls" not in server:
        raise server.refuse("tls", f"is required for {protocol}")
    return port.integer("number") or 0, protocol


def _read_hosts(server: Fields) -> dict[str, set[str]]:
    """Read the hosts of a server, each with the namespaces whose VirtualServices may route it."""
    hosts: dict[str, set[str]] = {}
    for text in server.strings("hosts"):
        namespace, _, host = text.rpartition("/")
        hosts.setdefault(host, set()).add({"": ANY, ".": server.document.reference.namespace}.get(namespace, namespace))
    return hosts


def _read_certificate(draft: Draft, tls: Fields, name: str, is_running: bool) -> ResourceReference:
    if "serverCertificate" in tls:
        chain, private_key = tls.required("serverCertificate"), tls.required("privateKey")
        kind = EntryKind.FILE_SYSTEM_CERTIFICATE
        draft.add(
            tls.document,
            FileSystemCertificateConfigEntry(kind=kind, name=name, certificate=chain, private_key=private_key),
        )
        return ResourceReference(kind, name)
    key = tls.document.reference.namespace, tls.required("credentialName")
    return ResourceReference(
        EntryKind.INLINE_CERTIFICATE, draft.names.entry("Secret", *key) if is_running else draft.names.resource(*key)
    )
