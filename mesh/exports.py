"""The services that are exported to peers, and how peers connect, from the configuration entries. Pure."""

from collections.abc import Iterable

from model.kinds import EntryKind
from model.structs.config_entries import ExportedServicesConfigEntry, MeshConfigEntry

EXPORTS = (EntryKind.EXPORTED_SERVICES, "default")
"""Kind and name of the entry."""
WILDCARD = "*"
NEVER_EXPORTED = frozenset(("consul",))
"""Services that a wildcard does not cover."""


def uses_mesh_gateways(mesh: MeshConfigEntry | None) -> bool:
    """Return whether the servers of peers connect to ours through mesh gateways."""
    return mesh is not None and mesh.peering is not None and mesh.peering.peer_through_mesh_gateways


def consuming_peers(entry: ExportedServicesConfigEntry | None, service: str) -> set[str]:
    """Return the peers that may use a service."""
    return {
        consumer.peer
        for exported in (entry.services if entry is not None else None) or ()
        if exported.name == service or (exported.name == WILDCARD and service not in NEVER_EXPORTED)
        for consumer in exported.consumers or ()
        if consumer.peer
    }


def list_exported_services(entry: ExportedServicesConfigEntry | None, peer: str, services: Iterable[str]) -> list[str]:
    """Return the services that a peer may use, by name; `services` are those for which a wildcard stands."""
    names: set[str] = set()
    for service in (entry.services if entry is not None else None) or ():
        if any(consumer.peer == peer for consumer in service.consumers or ()):
            names.update(
                (name for name in services if name not in NEVER_EXPORTED)
                if service.name == WILDCARD
                else (service.name,)
            )
    return sorted(names)
