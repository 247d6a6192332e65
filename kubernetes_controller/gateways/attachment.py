"""Attaches routes to the listeners of Gateways, and finds the problems of both. Pure.

The results are the conditions that the Gateway API defines, in its terminology.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from kubernetes_controller.client.objects import Metadata, Resource
from kubernetes_controller.gateways import objects
from kubernetes_controller.gateways.references import (
    NO_AUTHORITY,
    ProblemOf,
    ReferenceGrants,
    StatusCondition,
    resolve_authorities,
    resolve_certificate,
)
from mesh.documents.gateway_api.kinds import EXTERNAL_PARENTS
from mesh.documents.gateway_api.listeners import client_validation_problem
from mesh.documents.gateway_api.service_routes import LINKERD
from mesh.documents.names import INVALID_KIND, NOT_PERMITTED
from mesh.hosts import ANY, common_hosts

KINDS = {
    "HTTP": ("HTTPRoute", "GRPCRoute"),
    "HTTPS": ("HTTPRoute", "GRPCRoute"),
    "TCP": ("TCPRoute",),
    "TLS": ("TLSRoute",),
    "UDP": ("UDPRoute",),
}
"""The route kinds that a listener of each protocol supports."""
RESERVED_PORTS = (19000, 21000)
"""Ports that the gateway's Envoy uses itself."""

GATEWAY, LISTENER_SET = "Gateway", "ListenerSet"
LabelsOf = Callable[[str], Mapping[str, str]]
"""Returns the labels of a namespace."""


class AttachedListener(NamedTuple):
    """A listener with its conditions and the routes that are attached to it. `certificates` are the valid ones.

    `source` is the document that defines it: the Gateway, or a ListenerSet. `authorities` are the valid ConfigMaps by
    which it validates clients.
    """

    spec: objects.ListenerSpec
    source: Resource
    kinds: tuple[str, ...]
    conditions: tuple[StatusCondition, ...]
    certificates: tuple[objects.Key, ...]
    routes: list[tuple[str, objects.Key]]
    authorities: tuple[objects.Key, ...] = ()

    @property
    def name(self) -> str:
        """Its name among all listeners of the Gateway. No name in a document has a slash."""
        if self.source.kind == GATEWAY:
            return self.spec.name
        return "/".join((*self.source.metadata.key, self.spec.name))

    @property
    def is_accepted(self) -> bool:
        """Whether routes can be bound to it."""
        return self.conditions[0].holds

    @property
    def is_working(self) -> bool:
        """Whether it accepts connections."""
        return all(condition.holds for condition in self.conditions if condition.type in ("Accepted", "ResolvedRefs"))

    @property
    def transport(self) -> str:
        """The protocol of its port in a Service."""
        return "UDP" if self.spec.protocol == "UDP" else "TCP"


class AttachedListenerSet(NamedTuple):
    """A ListenerSet of one of our Gateways."""

    document: Resource
    accepted: StatusCondition


class AttachedGateway(NamedTuple):
    """A Gateway with its listeners, including those of its ListenerSets.

    It presents the `client_certificate` to Services, unless that has a `certificate_problem`.
    """

    document: Resource
    spec: objects.GatewaySpec
    listeners: tuple[AttachedListener, ...]
    accepted: StatusCondition
    listener_sets: tuple[AttachedListenerSet, ...] = ()
    client_certificate: objects.Key | None = None
    certificate_problem: StatusCondition | None = None

    @property
    def key(self) -> objects.Key:
        """Namespace and name."""
        return self.document.metadata.key

    def listeners_of(self, source: Resource) -> list[AttachedListener]:
        """Return the listeners defined by `source`: the Gateway itself, or one of its ListenerSets."""
        wanted = source.kind, source.metadata.key
        return [item for item in self.listeners if (item.source.kind, item.source.metadata.key) == wanted]


class ParentAttachment(NamedTuple):
    """The result for one parent of a route; `listeners` are those of `gateway` that the route is attached to."""

    parent: objects.ParentReference
    accepted: StatusCondition
    place: objects.Key
    listeners: tuple[str, ...]
    gateway: objects.Key = ("", "")


def parse_gateway(
    document: Resource,
    grants: ReferenceGrants,
    certificate_problem: ProblemOf,
    listener_sets: Iterable[tuple[Resource, objects.ListenerSetSpec]] = (),
    labels_of: LabelsOf = lambda namespace: {},
    authority_problem: ProblemOf = lambda key: "",
) -> AttachedGateway:
    """Parse a Gateway, without any routes yet. Raises msgspec.ValidationError for an invalid one.

    `listener_sets` are those that name it as their parent, the oldest first.
    """
    spec = msgspec.convert(document.spec, objects.GatewaySpec)
    by_port: dict[tuple[int, bool], tuple[str, ...]] = {}
    hosts = set[tuple[tuple[int, bool], str]]()
    listeners = []
    allowed, own_namespace = spec.allowed_listeners.namespaces, document.metadata.namespace
    sets = [
        (source, source_spec, allowed.include(source.metadata.namespace, own_namespace, labels_of))
        for source, source_spec in listener_sets
    ]
    candidates = [(document, listener) for listener in spec.listeners]
    candidates += [(source, listener) for source, item, is_allowed in sets if is_allowed for listener in item.listeners]
    for source, listener in candidates:
        protocols = ("HTTPS", "TLS") if listener.protocol in ("HTTPS", "TLS") else (listener.protocol,)
        conflict, port = "", (listener.port, listener.protocol == "UDP")
        if listener.protocol in KINDS:  # Others are not served, so they conflict with none.
            if by_port.setdefault(port, protocols) != protocols:
                conflict = "ProtocolConflict"
            elif (port, listener.hostname) in hosts:
                conflict = "HostnameConflict"
            hosts.add((port, listener.hostname))
        kinds, kind_problem = _allowed_kinds(listener)
        certificates, certificate_condition = _certificates(listener, source, grants, certificate_problem)
        resolved = kind_problem or certificate_condition or StatusCondition("ResolvedRefs", True, "ResolvedRefs")
        conditions = (
            _listener_accepted_condition(listener, conflict),
            resolved,
            StatusCondition("Conflicted", bool(conflict), conflict or "NoConflicts"),
        )
        attached = AttachedListener(listener, source, kinds, conditions, certificates, [])
        if listener.protocol == "HTTPS" and (validation := spec.tls.frontend.validation_at(listener.port)) is not None:
            attached = _with_clients(attached, validation, document, grants, authority_problem)
        listeners.append(attached)
    accepted = _gateway_accepted_condition(spec, [item for item in listeners if item.source is document])
    attached_sets = []
    for source, _, is_allowed in sets:
        set_accepted = StatusCondition(
            "Accepted", False, "NotAllowed", "the Gateway does not accept ListenerSets from this namespace"
        )
        if is_allowed:
            set_accepted = _listeners_condition([item for item in listeners if item.source is source], is_set=True)
        attached_sets.append(AttachedListenerSet(source, set_accepted))
    own_certificate = _client_certificate(spec, document, grants, certificate_problem)
    return AttachedGateway(document, spec, tuple(listeners), accepted, tuple(attached_sets), *own_certificate)


def _listener_accepted_condition(listener: objects.ListenerSpec, conflict: str) -> StatusCondition:
    if listener.protocol not in KINDS:
        return StatusCondition(
            "Accepted", False, "UnsupportedProtocol", f"{listener.protocol} is not one of {', '.join(KINDS)}"
        )
    if conflict:
        conflicting_part = "another protocol" if conflict == "ProtocolConflict" else "the same host"
        return StatusCondition("Accepted", False, conflict, f"another listener of this port has {conflicting_part}")
    if listener.port in RESERVED_PORTS:
        return StatusCondition("Accepted", False, "PortUnavailable", "the gateway itself uses this port")
    if listener.protocol == "HTTPS" and not listener.terminates_tls:
        return StatusCondition("Accepted", False, "UnsupportedValue", "HTTP routes need a listener that terminates TLS")
    if listener.tls and (problem := client_validation_problem(listener.tls.frontend_validation, listener.tls.options)):
        return StatusCondition("Accepted", False, "UnsupportedValue", problem)
    if listener.tls is not None and listener.tls.options:
        return StatusCondition("Accepted", True, "Accepted", "tls.options have no effect")
    return StatusCondition("Accepted", True, "Accepted")


def _allowed_kinds(listener: objects.ListenerSpec) -> tuple[tuple[str, ...], StatusCondition | None]:
    """Return the route kinds that a listener accepts, and a condition if it also requests unsupported ones."""
    possible = KINDS.get(listener.protocol, ())
    requested = listener.allowed_routes.kinds
    if not requested:
        return possible, None
    invalid = [kind for kind in requested if kind.group != objects.GROUP or kind.kind not in possible]
    kinds = tuple(kind.kind for kind in requested if kind not in invalid)
    if not invalid:
        return kinds, None
    return kinds, StatusCondition(
        "ResolvedRefs", False, "InvalidRouteKinds", f"{_kind_names(invalid)} cannot be bound here"
    )


def _kind_names(kinds: Iterable[objects.RouteKind]) -> str:
    return ", ".join(route_kind.kind for route_kind in kinds)


def _certificates(
    listener: objects.ListenerSpec, source: Resource, grants: ReferenceGrants, problem_of: ProblemOf
) -> tuple[tuple[objects.Key, ...], StatusCondition | None]:
    """Return the valid certificates of a listener, and a condition if some are not valid."""
    valid: list[objects.Key] = []
    problem: StatusCondition | None = None
    for reference in listener.tls.certificate_refs if listener.tls is not None and listener.terminates_tls else ():
        key, invalid = resolve_certificate(reference, source, grants, problem_of)
        problem = invalid or problem
        if invalid is None:
            valid.append(key)
    if listener.terminates_tls and not valid and problem is None:
        problem = StatusCondition("ResolvedRefs", False, "InvalidCertificateRef", "the certificate does not exist")
    return tuple(valid), problem


def _with_clients(
    attached: AttachedListener,
    validation: objects.ClientValidation,
    gateway: Resource,
    grants: ReferenceGrants,
    problem_of: ProblemOf,
) -> AttachedListener:
    """Return a listener that validates its clients; without any valid CA it is not accepted."""
    authorities, problem = resolve_authorities(validation.ca_certificate_refs, gateway, grants, problem_of)
    accepted, resolved, conflicted = attached.conditions
    if problem is not None:
        reason = "InvalidCACertificateKind" if problem.reason == INVALID_KIND else problem.reason
        resolved = problem._replace(reason=reason) if resolved.holds else resolved
    if accepted.holds and not authorities:
        accepted = NO_AUTHORITY
    return attached._replace(conditions=(accepted, resolved, conflicted), authorities=authorities)


def _client_certificate(
    spec: objects.GatewaySpec, document: Resource, grants: ReferenceGrants, problem_of: ProblemOf
) -> tuple[objects.Key | None, StatusCondition | None]:
    """Return the certificate that a Gateway presents to Services, or else the problem of its reference."""
    reference = spec.tls.backend.client_certificate_ref
    if reference is None:
        return None, None
    key, problem = resolve_certificate(reference, document, grants, problem_of)
    if problem is not None and problem.reason != NOT_PERMITTED:
        problem = problem._replace(reason="InvalidClientCertificateRef")
    return None if problem else key, problem


def _gateway_accepted_condition(spec: objects.GatewaySpec, listeners: Iterable[AttachedListener]) -> StatusCondition:
    if unsupported := [item.type for item in spec.addresses if item.type != "IPAddress"]:
        text = f"only an IPAddress can be requested, not a {unsupported[0]}"
        return StatusCondition("Accepted", False, "UnsupportedAddress", text)
    if spec.infrastructure.parameters_ref is not None:
        return StatusCondition("Accepted", False, "InvalidParameters", "separate parameter objects are not supported")
    return _listeners_condition(listeners)


def _listeners_condition(listeners: Iterable[AttachedListener], is_set: bool = False) -> StatusCondition:
    """Return whether a document with these listeners is accepted: at least one must be valid.

    In a ListenerSet, a listener without its certificate is invalid.
    """
    valid = {item.spec.name: item.is_working if is_set else item.is_accepted for item in listeners}
    rejected = [name for name, is_valid in valid.items() if not is_valid]
    if not rejected:
        return StatusCondition("Accepted", True, "Accepted")
    text = f"not valid: {', '.join(rejected)}"
    return StatusCondition("Accepted", any(valid.values()), "ListenersNotValid", text)


def attach(
    route: Resource,
    gateways: Mapping[objects.Key, AttachedGateway],
    labels_of: LabelsOf,
    is_service: Callable[[objects.Key], bool],
) -> Iterator[ParentAttachment]:
    """Attach a route to its parents among the Gateways and Services, and yield the results; parents of other
    controllers are left out.

    Raises msgspec.ValidationError for an invalid route.
    """
    spec = msgspec.convert(route.spec, objects.RouteSpec)
    metadata = route.metadata
    sets = {item.document.metadata.key: (owner, item) for owner in gateways.values() for item in owner.listener_sets}
    for parent in spec.parent_refs:
        key = parent.namespace or metadata.namespace, parent.name
        if parent.kind == "Service" and parent.group in ("", "core"):  # Linkerd has its own name for that group.
            accepted_parent = StatusCondition("Accepted", True, "Accepted")
            missing_parent = StatusCondition("Accepted", False, "NoMatchingParent", "the Service does not exist")
            yield ParentAttachment(parent, accepted_parent if is_service(key) else missing_parent, key, ())
            continue
        if (parent.group, parent.kind) == (LINKERD, "Server"):  # The message has what its translation finds.
            yield ParentAttachment(parent, StatusCondition("Accepted", True, "Accepted"), key, ())
            continue
        if reason := EXTERNAL_PARENTS.get(parent.kind):
            yield ParentAttachment(parent, StatusCondition("Accepted", False, "UnsupportedValue", reason), key, ())
            continue
        gateway, source = gateways.get(key), None
        if parent.kind == LISTENER_SET and key in sets:
            gateway, listener_set = sets[key]
            source = listener_set.document
        if gateway is None or parent.group != objects.GROUP or parent.kind != (source or gateway.document).kind:
            continue
        listeners = [
            listener
            for listener in gateway.listeners_of(source or gateway.document)
            if parent.section_name in ("", listener.spec.name)
        ]
        listeners = [listener for listener in listeners if parent.port in (0, listener.spec.port)]
        accepted = StatusCondition("Accepted", True, "Accepted")
        if not listeners:
            accepted = StatusCondition("Accepted", False, "NoMatchingParent", f"the {parent.kind} has no such listener")
        elif not (listeners := [item for item in listeners if _accepts(item, route.kind, metadata, labels_of)]):
            accepted = StatusCondition(
                "Accepted", False, "NotAllowedByListeners", "no listener accepts this kind of route from this namespace"
            )
        elif not (listeners := [listener for listener in listeners if _has_common_host(listener, spec)]):
            accepted = StatusCondition(
                "Accepted", False, "NoMatchingListenerHostname", "no listener has a matching host name"
            )
        for listener in listeners:
            if (route.kind, metadata.key) not in listener.routes:
                listener.routes.append((route.kind, metadata.key))
        yield ParentAttachment(parent, accepted, key, tuple(item.name for item in listeners), gateway.key)


def _accepts(listener: AttachedListener, kind: str, route: Metadata, labels_of: LabelsOf) -> bool:
    own_namespace = listener.source.metadata.namespace
    is_allowed = listener.spec.allowed_routes.namespaces.include(route.namespace, own_namespace, labels_of)
    return is_allowed and listener.is_accepted and kind in listener.kinds


def _has_common_host(listener: AttachedListener, route: objects.RouteSpec) -> bool:
    return listener.spec.protocol in ("TCP", "UDP") or bool(
        common_hosts(listener.spec.hostname or ANY, route.hostnames)
    )
