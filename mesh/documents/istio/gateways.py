"""Translates Istio's Gateway."""

import msgspec

from mesh.documents.definitions import IstioListener
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.gateways import compose_http_route
from mesh.documents.istio.topology import read_annotation
from mesh.documents.routing import Route
from mesh.entries.tls import SUITES
from mesh.gateways.hosts import ANY
from model.kinds import EntryKind
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayTLSConfiguration,
    FileSystemCertificateConfigEntry,
    ResourceReference,
)
from model.structs.routing import HTTPRedirect, ServiceRouteDestination

_PROTOCOLS = {"HTTP": "http", "HTTP2": "http", "GRPC": "http", "HTTPS": "http", "TLS": "tls"}
_PROTOCOLS |= {"GRPC-WEB": "http", **dict.fromkeys(("TCP", "MONGO", "MYSQL", "REDIS"), "tcp")}
_VERSIONS = {"TLS_AUTO": "", **{f"TLSV1_{minor}": f"TLSv1_{minor}" for minor in range(4)}}
_SUITES = {name: standard for standard, name in SUITES.items()}
_TO_HTTPS = Route((), (), ServiceRouteDestination(redirect=HTTPRedirect(scheme="https", status=301)))
NOT_RUN = "is not run: that needs lictor to be installed with gateways, and the selector istio: ingressgateway"


def translate_gateway(document: Document, draft: Draft) -> None:
    """Translate a Gateway. Outside Kubernetes, `lictor connect envoy -gateway=api` defines where it runs."""
    spec, key = document.spec(), (document.reference.namespace, document.reference.name)
    selector = spec.raw("selector")
    running = draft.names.istio_gateway(*key)
    if draft.names.in_kubernetes and not running:
        document.note("", NOT_RUN)
    name = running or draft.names.resource(*key)
    listeners: list[APIGatewayListener] = []
    routed, redirecting = list[IstioListener](), list[ResourceReference]()
    for server in spec.objects("servers"):
        server.ignore("name")
        read = _read_server(draft, server, f"{name}-{len(listeners) + 1}", bool(running))
        if read is None:
            server.ignore()
            continue
        template, redirects = read
        for number, (host, namespaces) in enumerate(_read_hosts(server).items()):
            is_tcp = template.protocol == "tcp"  # Its hosts only say which VirtualServices may route it.
            if not (is_tcp and number):
                hostname, own_name = "" if host == ANY or is_tcp else host, f"{template.port}-{len(listeners) + 1}"
                listeners.append(msgspec.structs.replace(template, name=own_name, hostname=hostname))
            if redirects:
                redirecting.append(ResourceReference(EntryKind.API_GATEWAY, name, listeners[-1].name))
            routed.append(IstioListener(listeners[-1].name, host, frozenset(() if redirects else namespaces)))
    draft.definitions.istio_gateways[key] = routed
    draft.definitions.gateway_selectors[name] = selector if isinstance(selector, dict) else {}
    entry = APIGatewayConfigEntry(EntryKind.API_GATEWAY, name, listeners, client_address=read_annotation(document))
    if listeners:
        draft.add(document, entry)
    if redirecting:
        draft.add(document, *compose_http_route(document, "", f"{name}_redirect", redirecting, (), [_TO_HTTPS]))


def _read_server(draft: Draft, server: Fields, name: str, is_running: bool) -> tuple[APIGatewayListener, bool] | None:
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
    if mode != "SIMPLE":
        tls.document.note(tls.path_of("mode"), f"has no counterpart for {mode[:64]}, so this server is closed")
        return None
    if "serverCertificate" in tls and draft.names.in_kubernetes:
        reason = (
            "has no counterpart, as no files are mounted, so this server is closed: name a Secret in credentialName"
        )
        tls.document.note(tls.path_of("serverCertificate"), reason)
        return None
    settings = APIGatewayTLSConfiguration(
        certificates=[_read_certificate(draft, tls, name, is_running)],
        max_version=_read_version(tls, "maxProtocolVersion"),
        min_version=_read_version(tls, "minProtocolVersion"),
        cipher_suites=[_SUITES.get(suite, suite) for suite in tls.strings("cipherSuites")] or None,
    )
    return APIGatewayListener(port=number, protocol=protocol, tls=settings), False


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
