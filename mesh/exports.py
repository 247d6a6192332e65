"""The services that are exported to peers, and how peers connect, from the configuration entries. Pure."""

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter

import msgspec

from model.feature_gates import SHARED_EXPORTS
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, DEFAULT_PARTITION, Stored, is_valid_name, spelled, stored
from model.structs.catalog import PeeredDecisions, PeeringServiceMeta, ServiceRef
from model.structs.config_entries import ExportedServicesConfigEntry, MeshConfigEntry, ServiceConsumer

EXPORTS = (EntryKind.EXPORTED_SERVICES, "default")
"""Kind and name of the entry."""
ONLY_IN_PRIMARY = (
    "exported-services writes must not target secondary datacenters: the entry belongs to the primary one. "
    f"Write it there, or enable the feature gate {SHARED_EXPORTS}"
)
WILDCARD = "*"
NEVER_EXPORTED = frozenset((ServiceRef("consul"),))
"""Services that no entry exports, by name or by a wildcard."""

Exports = dict[ServiceRef, frozenset[ServiceConsumer]]
"""The consumers of each exported service."""


def uses_mesh_gateways(mesh: MeshConfigEntry | None) -> bool:
    """Return whether the servers of peers connect to ours through mesh gateways."""
    return mesh is not None and mesh.peering is not None and mesh.peering.peer_through_mesh_gateways


def without_namespaces(entry: ExportedServicesConfigEntry | None) -> ExportedServicesConfigEntry | None:
    """Return the entry as it applies until namespaces are enabled: like Consul, lictor ignores those in it."""
    if entry is None or not any(service.namespace for service in entry.services or ()):
        return entry
    services = [msgspec.structs.replace(service, namespace="") for service in entry.services or ()]
    return msgspec.structs.replace(entry, services=services)


def consuming_peers(entry: ExportedServicesConfigEntry | None, service: ServiceRef) -> set[str]:
    """Return the peers that may call a service: those of the most specific lines that cover it."""
    if entry is None or service in NEVER_EXPORTED:
        return set()
    covering = [line for line in entry.services or () if line.name in (service.name, WILDCARD)]
    for name, namespace in (
        (service.name, service.namespace),
        (WILDCARD, service.namespace),
        (WILDCARD, ANY_NAMESPACE),
    ):
        lines = [line for line in covering if line.name == name and stored(line.namespace) == namespace]
        if lines:
            return {consumer.peer for line in lines for consumer in line.consumers or () if consumer.peer}
    return set()


def resolve_exports(
    entry: ExportedServicesConfigEntry | None, find_services: Callable[[Stored], Iterable[ServiceRef]], peer: str = ""
) -> Exports:
    """Return the services that an entry exports, by namespace and name; with a `peer`, only the exports to it.

    A peer discovers all of these, but can call only those for which it is among the `consuming_peers`.
    `find_services` returns those for which a wildcard stands in a namespace, or in all for "*".
    """
    exports: Exports = {}
    for exported in (entry.services if entry is not None else None) or ():
        namespace, consumers = stored(exported.namespace), frozenset(exported.consumers or ())
        if peer and ServiceConsumer(peer=peer) not in consumers:
            continue
        services = find_services(namespace) if exported.name == WILDCARD else [ServiceRef(exported.name, namespace)]
        for service in services:
            if service not in NEVER_EXPORTED:
                exports[service] = exports[service] | consumers if service in exports else consumers
    return {service: exports[service] for service in sorted(exports, key=attrgetter("namespace", "name"))}


def exported_to(exports: Exports, peer: str) -> list[ServiceRef]:
    """Return the services that a peer may use."""
    consumer = ServiceConsumer(peer=peer)
    return [service for service, consumers in exports.items() if consumer in consumers]


def find_decisions(meta: PeeringServiceMeta, namespace: Stored) -> PeeredDecisions | None:
    """Return what a peer has decided about our callers in a namespace; None if it does not report that."""
    if not namespace:
        return meta.decisions
    by_namespace = {decisions.source_namespace: decisions for decisions in meta.namespace_decisions or ()}
    return by_namespace.get(namespace) or by_namespace.get(ANY_NAMESPACE)


def allowed_callers(decisions: PeeredDecisions) -> tuple[str, ...] | None:
    """Return the services that may call, even if only for some requests; None if all may, unless denied."""
    callers = [*(decisions.allowed or ()), *(decisions.by_request or ())]
    return None if WILDCARD in callers else tuple(sorted(callers))


def allowed_callers_by_namespace(meta: PeeringServiceMeta) -> tuple[tuple[str, tuple[str, ...] | None], ...]:
    """Return `allowed_callers` for each namespace that a peer reports on; "*" stands for the rest but `default`."""
    of_default = tuple(meta.callers.names or ()) if meta.callers is not None else None
    return ("", of_default), *(
        (item.source_namespace, allowed_callers(item)) for item in meta.namespace_decisions or ()
    )


def stream_name(service: ServiceRef, has_namespaces: bool) -> str:
    """Return the name of a service on a stream; `has_namespaces` says whether both peers have them.

    It is PARTITION/NAMESPACE/NAME, as in Consul Enterprise, where the name alone would not do.
    """
    if service.namespace or (has_namespaces and "/" in service.name):
        return f"{DEFAULT_PARTITION}/{spelled(service.namespace)}/{service.name}"
    return service.name


def parse_stream_name(name: str) -> Iterator[ServiceRef]:
    """Yield the services that a name on a stream can mean: a peer without namespaces may have slashes in a name."""
    yield ServiceRef(name)
    parts = name.split("/", 2)
    if len(parts) == 3 and is_valid_name(parts[0]) and is_valid_name(parts[1]):
        yield ServiceRef(parts[2], stored(parts[1]))
