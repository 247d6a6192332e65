"""The Kubernetes Gateway API: its kinds, and routes that are bound to gateways."""

from typing import NamedTuple

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.documents import consul
from mesh.documents.document import DENIES_MORE, Document, Fields
from mesh.documents.draft import Draft, Translator
from mesh.documents.gateway_api import ingress_routes, listeners
from mesh.documents.gateway_api.gateway_rules import RuleReferences, read_gateway_rule
from mesh.documents.gateway_api.listeners import CORE, entry_name, is_granted
from mesh.documents.gateway_api.policies import (
    GATEWAY_POLICY,
    translate_backend_tls_policy,
    translate_route_auth_filter,
)
from mesh.documents.gateway_api.service_routes import (
    LINKERD,
    ServiceParent,
    add_connection_routes,
    add_service_routes,
    read_service_parent,
)
from mesh.documents.gateways import host_fields
from mesh.documents.names import INVALID_KIND, INVALID_TLS, NOT_PERMITTED, WRONG_PROTOCOL, Place, Unresolved
from model.kinds import EntryKind
from model.structs.api_gateway import (
    HTTPRouteConfigEntry,
    HTTPService,
    ResourceReference,
    TCPRouteConfigEntry,
    TCPService,
)
from model.structs.routing import BackendTLS

GROUP = "gateway.networking.k8s.io"
EXTERNAL_PARENTS = {
    "ServiceEntry": "ServiceEntry has no counterpart, so its calls ignore this route: write a VirtualService",
    "EgressNetwork": "EgressNetwork has no counterpart, so its calls ignore this route",
}
"""The kinds of parents that stand for hosts outside the cluster, each with the reason why its routes are refused."""


class _Parents(NamedTuple):
    """The parents of a route."""

    gateways: list[ResourceReference]
    services: list[ServiceParent]


def _read_parents(draft: Draft, spec: Fields) -> _Parents:
    result = _Parents([], [])
    own_namespace = spec.document.reference.namespace
    for reference in spec.objects("parentRefs"):
        kind, name, namespace = (
            reference.string("kind", "Gateway"),
            reference.required("name"),
            reference.string("namespace", own_namespace),
        )
        group = reference.string("group")
        if kind == "Service":
            result.services.append(read_service_parent(draft, reference, group, namespace, name))
        elif kind == "Gateway":
            section = reference.string("sectionName")
            listeners.check_attachment(draft, reference, (namespace, name, section))
            gateway = draft.names.entry(kind, namespace, name)
            result.gateways.append(ResourceReference(kind=EntryKind.API_GATEWAY, name=gateway, section_name=section))
        else:
            raise reference.refuse("kind", EXTERNAL_PARENTS.get(kind, f"{kind} has no counterpart"))
    if not result.gateways and not result.services:
        raise spec.refuse("parentRefs", "is required")
    return result


def _read_backend(draft: Draft, reference: Fields) -> Place | None:
    """Return the service of a gateway's backend reference; None, with a problem, when it is invalid."""
    origin = reference.document.reference
    group, kind = reference.string("group"), reference.string("kind", "Service")
    name, namespace = reference.required("name"), reference.string("namespace", origin.namespace)
    port = reference.integer("port")
    try:
        if (group, kind) != (CORE, "Service"):
            raise Unresolved(INVALID_KIND, f"refers to the kind {kind}, not to a Service")
        if not is_granted(draft, origin, kind, namespace, name):
            raise Unresolved(NOT_PERMITTED, f"refers to namespace {namespace!r}, where no ReferenceGrant allows it")
        return (draft.names.udp_backend if origin.kind == "UDPRoute" else draft.names.backend)(namespace, name, port)
    except Unresolved as error:
        reference.document.note(reference.path, f"{error}, so nothing answers there", error.code)
        return None


def _add_gateway_route(document: Document, draft: Draft, spec: Fields, gateways: list[ResourceReference]) -> None:
    """Add the http-route that applies a route's rules to requests at gateways."""
    is_grpc, own_namespace = document.reference.kind == "GRPCRoute", document.reference.namespace
    ingress_protocol = ingress_routes.read_backend_protocol(document)
    has_tls = ingress_protocol in (ingress_routes.HTTPS, ingress_routes.GRPCS)
    needs_grpc = is_grpc or ingress_protocol in (ingress_routes.GRPC, ingress_routes.GRPCS)
    protocols: dict[tuple[str, str], str] = {}
    """The protocols that services need at named ports."""

    def resolve_backend(reference: Fields) -> HTTPService | None:
        key = reference.peek("namespace") or own_namespace, reference.peek("name")
        is_foreign = key[0] != own_namespace
        backend = _read_backend(draft, reference)
        if backend is None:
            return None
        if has_tls and not backend.outside:
            return _with_tls_in_mesh(draft, reference, backend, needs_grpc)
        # We must not set the protocol of other namespaces' services, and our own keep a configured one.
        is_configured = is_foreign or (not needs_grpc and draft.names.protocol(backend.service, backend.port))
        if backend.protocol == "tcp" and not backend.outside and is_configured:
            # A gateway would reject the whole route, with its other backends.
            text = (
                f"refers to {backend.service!r}, which does not speak HTTP according to its service-defaults, so "
                "nothing answers"
            )
            document.note(reference.path, text, WRONG_PROTOCOL)
            return None
        if backend.outside or not is_foreign:
            protocol = backend.protocol if backend.outside else ""
            protocols[backend.service, backend.port] = "grpc" if needs_grpc else protocol
        service = _with_tls(draft, reference, key, backend, ingress_routes.UNVERIFIED_TLS if has_tls else None)
        if service is not None and ingress_protocol and not backend.outside:
            # A gateway would reject the route while the protocol is TCP, and its requests would go to a wider path.
            return msgspec.structs.replace(service, as_http=True)
        return service

    hosts = spec.strings("hostnames")
    references = RuleReferences(resolve_backend, lambda name: draft.definitions.auth_filters.get((own_namespace, name)))
    rules = [read_gateway_rule(item, is_grpc, references) for item in spec.objects("rules")]
    if ingress_protocol:
        rules = [ingress_routes.name_client(rule) for rule in rules]
    entry = HTTPRouteConfigEntry(
        kind=EntryKind.HTTP_ROUTE,
        name=entry_name(document, draft),
        parents=gateways,
        rules=rules,
        **host_fields(hosts),
    )
    for (service, port), protocol in protocols.items():
        draft.require_protocol(document, [service], protocol, port)
    draft.add(document, entry)


def _with_tls(
    draft: Draft, reference: Fields, key: tuple[str, str], backend: Place, default: BackendTLS | None
) -> HTTPService | None:
    """Return the service of a backend with the TLS of its policy; None, with a problem, if that is invalid."""
    service = HTTPService(backend.service, outside=backend.outside, port=backend.port, tls=default)
    policies = draft.definitions.backend_policies
    policy = policies.get((*key, backend.section)) or policies.get((*key, ""))
    if policy is None:
        return service
    if not backend.outside:
        if not policy.document.problems:
            text = f"has no effect on {key[1]}: it is in the mesh, so gateways call its proxies with mutual TLS"
            policy.document.note("spec.targetRefs", text, WRONG_PROTOCOL)
        return service
    if policy.tls is None:
        text = f"refers to a Service whose {policy.document.reference} is not valid, so nothing answers there"
        reference.document.note(reference.path, text, INVALID_TLS)
        return None
    return msgspec.structs.replace(service, tls=policy.tls)


def _with_tls_in_mesh(draft: Draft, reference: Fields, backend: Place, needs_grpc: bool) -> HTTPService | None:
    """Return the service of a backend that has TLS of its own behind its proxy; None if the proxy would read that."""
    if draft.names.protocol(backend.service, backend.port) in L7_PROTOCOLS:
        text = (
            f"calls {backend.service!r} with TLS, but the port's name, its appProtocol or another route says that it "
            "has none, so nothing answers"
        )
        reference.document.note(reference.path, text, DENIES_MORE)
        return None
    tls = msgspec.structs.replace(ingress_routes.UNVERIFIED_TLS, http2=needs_grpc)
    return HTTPService(backend.service, port=backend.port, tls=tls, as_http=True)


def _translate_http_route(document: Document, draft: Draft) -> None:
    """Translate an HTTPRoute or a GRPCRoute."""
    spec = document.spec()
    parents = _read_parents(draft, spec)
    if parents.gateways:
        unread = spec.copy()
        _add_gateway_route(document, draft, spec, parents.gateways)
        if not parents.services:
            return
        spec = unread
    add_service_routes(document, draft, spec, parents.services)


def _translate_tcp_route(document: Document, draft: Draft) -> None:
    """Translate a TCPRoute, a TLSRoute or a UDPRoute."""
    spec, is_udp = document.spec(), document.reference.kind == "UDPRoute"
    parents = _read_parents(draft, spec)
    if parents.services and (parents.gateways or document.reference.kind != "TCPRoute"):
        raise spec.refuse("parentRefs", "has no counterpart other than gateways, or else Services for a TCPRoute")
    if parents.services:
        add_connection_routes(document, draft, spec, parents.services)
        return
    hosts = spec.strings("hostnames")
    rules = spec.objects("rules")
    if len(rules) > 1:
        raise spec.refuse("rules", "must be a single one, as all would match the same connections")
    services = []
    for reference in (item for rule in rules for item in rule.objects("backendRefs")):
        weight = reference.integer("weight")
        backend = _read_backend(draft, reference)
        if weight == 0:
            continue
        if backend is None:
            services.append(TCPService(weight=weight or 1, refuse=True))
            continue
        services.append(
            TCPService(name=backend.service, weight=weight or 1, outside=backend.outside, port=backend.port)
        )
        is_own = reference.string("namespace", document.reference.namespace) == document.reference.namespace
        if not is_udp and (backend.outside or (backend.port and is_own)):
            draft.require_protocol(document, [backend.service], "tcp", backend.port)
    for rule in rules:
        rule.ignore("name")
    entry = TCPRouteConfigEntry(
        kind=EntryKind.TCP_ROUTE,
        name=entry_name(document, draft),
        parents=parents.gateways,
        services=services or [TCPService(weight=1, refuse=True)],
        server_names=hosts or None,
        protocol="udp" if is_udp else "",
    )
    draft.add(document, entry)


def _ignore_gateway_class(document: Document, draft: Draft) -> None:
    """Ignore a GatewayClass: lictor runs all gateways, whatever their class is called."""
    document.fields.ignore()


def _translate_listener_set(document: Document, draft: Draft) -> None:
    """Refuse a ListenerSet: Kubernetes' controller passes its listeners as those of the Gateway."""
    raise document.refuse("", "has an effect in Kubernetes only: put its listeners into the Gateway")


KINDS: dict[tuple[str, str], Translator] = {
    # Order matters: later kinds need the definitions of earlier ones.
    (CORE, "Secret"): listeners.translate_secret,
    (GROUP, "ReferenceGrant"): listeners.translate_reference_grant,
    (GROUP, "GatewayClass"): _ignore_gateway_class,
    (GROUP, "Gateway"): listeners.translate_gateway,
    (GROUP, "ListenerSet"): _translate_listener_set,
    (GROUP, "BackendTLSPolicy"): translate_backend_tls_policy,
    (consul.GROUP, "GatewayPolicy"): GATEWAY_POLICY,
    (consul.GROUP, "RouteAuthFilter"): translate_route_auth_filter,
    (GROUP, "HTTPRoute"): _translate_http_route,
    (GROUP, "GRPCRoute"): _translate_http_route,
    (LINKERD, "HTTPRoute"): _translate_http_route,
    (GROUP, "TCPRoute"): _translate_tcp_route,
    (GROUP, "TLSRoute"): _translate_tcp_route,
    (GROUP, "UDPRoute"): _translate_tcp_route,
}
