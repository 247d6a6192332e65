"""What configuration entries refer to, possibly in other namespaces.

The sources of intentions and the exported services are not included: they grant access, and lead no traffic anywhere.
"""

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from model.errors import NamespacesDisabled, RpcError
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, check_name, partition_problem, stored
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    HTTPRouteConfigEntry,
    ResourceReference,
    TCPRouteConfigEntry,
)
from model.structs.catalog import ServiceRef, referred_service
from model.structs.config_entries import IngressGatewayConfigEntry, ServiceConfigEntry, TerminatingGatewayConfigEntry
from model.structs.routing import (
    HTTPMirror,
    ServiceResolverConfigEntry,
    ServiceRouterConfigEntry,
    ServiceSplitterConfigEntry,
)

WILDCARD = "*"
_MIRROR = "mirror"


class Conflict(RpcError):
    """A contradiction between entries. Its text may tell of the `involved` services and gateways, and of no others."""

    def __init__(self, text: str, involved: Iterable[ServiceRef] = ()) -> None:
        super().__init__(text)
        self.involved = frozenset(involved)


class Reference(NamedTuple):
    """A reference in the `field` of an entry, with its namespace as written.

    `kind` is that of the entry that it refers to; "" for a service, or "mirror" for one that only gets copies.
    """

    field: str
    name: str
    namespace: str
    partition: str = ""
    kind: str = ""

    def target(self, entry: Any) -> ServiceRef:
        """Return what the reference means in its entry."""
        return referred_service(self, entry.namespace)


def find_references(entry: Any) -> Iterator[Reference]:
    """Yield the references of an entry."""
    if isinstance(entry, ServiceRouterConfigEntry):
        for number, route in enumerate(entry.routes or ()):
            if (to := route.destination) is not None:
                field = f"Routes[{number}].Destination"
                yield Reference(field, to.service or entry.name, to.namespace, to.partition)
                yield from _mirrors(field, to.mirrors)
    elif isinstance(entry, ServiceSplitterConfigEntry):
        for number, split in enumerate(entry.splits or ()):
            yield Reference(f"Splits[{number}]", split.service or entry.name, split.namespace, split.partition)
    elif isinstance(entry, ServiceResolverConfigEntry):
        yield from _of_resolver(entry)
    elif isinstance(entry, IngressGatewayConfigEntry):
        for number, listener in enumerate(entry.listeners or ()):
            yield from _services(f"Listeners[{number}].Services", listener.services)
    elif isinstance(entry, TerminatingGatewayConfigEntry):
        yield from _services("Services", entry.services)
    elif isinstance(entry, APIGatewayConfigEntry):
        for number, port in enumerate(entry.listeners or ()):
            yield from _entries(f"Listeners[{number}].TLS.Certificates", port.tls.certificates)
        if (own := entry.client_certificate) is not None:
            yield Reference("ClientCertificate", own.name, own.namespace, kind=EntryKind.INLINE_CERTIFICATE)
    elif isinstance(entry, HTTPRouteConfigEntry | TCPRouteConfigEntry):
        yield from _of_route(entry)


def _of_resolver(entry: ServiceResolverConfigEntry) -> Iterator[Reference]:
    if (redirect := entry.redirect) is not None:
        yield Reference("Redirect", redirect.service or entry.name, redirect.namespace, redirect.partition)
    for number, route in enumerate(entry.tcp_routes or ()):
        for position, split in enumerate(route.splits or ()):
            field = f"TCPRoutes[{number}].Splits[{position}]"
            yield Reference(field, split.service or entry.name, split.namespace, split.partition)
    for subset, failover in (entry.failover or {}).items():
        field = f'Failover["{subset}"]'
        yield Reference(field, failover.service or entry.name, failover.namespace)
        for number, to in enumerate(failover.targets or ()):
            yield Reference(f"{field}.Targets[{number}]", to.service or entry.name, to.namespace, to.partition)


def _of_route(entry: HTTPRouteConfigEntry | TCPRouteConfigEntry) -> Iterator[Reference]:
    yield from _entries("Parents", entry.parents, EntryKind.API_GATEWAY)
    if isinstance(entry, TCPRouteConfigEntry):
        yield from _services("Services", entry.services)
        return
    for number, rule in enumerate(entry.rules or ()):
        yield from _services(f"Rules[{number}].Services", rule.services)
        yield from _mirrors(f"Rules[{number}].Filters", rule.filters.mirrors)


def _services(field: str, services: Iterable[Any] | None, kind: str = "") -> Iterator[Reference]:
    for number, service in enumerate(services or ()):
        yield Reference(f"{field}[{number}]", service.name, service.namespace, kind=kind)


def _mirrors(field: str, mirrors: Iterable[HTTPMirror] | None) -> Iterator[Reference]:
    return _services(f"{field}.Mirrors", mirrors, _MIRROR)


def _entries(
    field: str, entries: Iterable[ResourceReference] | None, kind: str = EntryKind.INLINE_CERTIFICATE
) -> Iterator[Reference]:
    return _services(field, entries, kind)


def refers_to_entry(reference: Reference) -> bool:
    """Return whether a reference is to a gateway or a certificate, and not to a service."""
    return reference.kind not in ("", _MIRROR)


def chained_services(entry: Any) -> set[ServiceRef]:
    """Return the services whose chains or protocols must fit a router, splitter, resolver or ingress gateway."""
    if not isinstance(entry, _CHAINING):
        return set()
    return {reference.target(entry) for reference in find_references(entry) if not reference.kind}


_CHAINING = (
    ServiceRouterConfigEntry,
    ServiceSplitterConfigEntry,
    ServiceResolverConfigEntry,
    IngressGatewayConfigEntry,
)


def find_ignored_references(entry: Any) -> list[Reference]:
    """Return the references to other namespaces that an entry may have, to no effect, until they are enabled."""
    if not isinstance(entry, ServiceRouterConfigEntry | ServiceSplitterConfigEntry):
        return []
    return [item for item in find_references(entry) if not item.kind and stored(item.namespace)]


def check_references(entry: Any, has_namespaces: bool) -> None:
    """Raise RpcError for a namespace or a partition that an entry cannot refer to. A namespace need not exist yet."""
    references = [*find_references(entry), *_overrides(entry)]
    if not has_namespaces:
        if not isinstance(entry, ServiceResolverConfigEntry):  # That has Consul's own refusals.
            ignored = set(find_ignored_references(entry))
            for reference in references:
                if stored(reference.namespace) and reference not in ignored:
                    raise NamespacesDisabled(f"{reference.field} names one")
        return
    has_wildcards = isinstance(entry, IngressGatewayConfigEntry | TerminatingGatewayConfigEntry)
    for reference in references:
        if problem := partition_problem(reference.partition):
            raise RpcError(f"{reference.field}.Partition: {problem}")
        if reference.namespace == ANY_NAMESPACE and not (has_wildcards and reference.name == WILDCARD):
            raise RpcError(f'{reference.field}.Namespace: "*" is only for the Name "*" in the Services of a gateway')
        try:
            check_name(reference.namespace, may_be_any=True)
        except RpcError as error:
            raise error.prefixed(f"{reference.field}.Namespace: ") from None


def _overrides(entry: Any) -> Iterator[Reference]:
    """Yield the upstreams that a service has settings for; those have no effect on the upstreams themselves."""
    if isinstance(entry, ServiceConfigEntry) and entry.upstream_config is not None:
        yield from _services("UpstreamConfig.Overrides", entry.upstream_config.overrides)
