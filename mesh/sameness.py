"""Sameness groups: ordered lists of clusters in which equal names mean the same service. Pure.

Entries are stored with the names of groups, and expanded into lists of peers when they are read, so that proxies
need not know about groups. A group that does not exist has no members.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from mesh.intentions import source_of
from mesh.lookup import Lookup
from model.kinds import EntryKind
from model.structs.catalog import ServiceRef
from model.structs.config_entries import (
    ExportedService,
    ExportedServicesConfigEntry,
    SamenessGroupConfigEntry,
    ServiceConsumer,
    ServiceIntentionsConfigEntry,
)
from model.structs.intentions import SourceIntention

LOCAL = ""
"""Stands for this cluster among the names of peers."""


def find_members(lookup: Lookup, name: str) -> list[str]:
    """Return the peers of a group in order, with `LOCAL` if this cluster is a member."""
    group: SamenessGroupConfigEntry | None = lookup(EntryKind.SAMENESS_GROUP, name)
    if group is None:
        return []
    peers = [member.peer for member in group.members or ()]
    return list(dict.fromkeys([LOCAL, *peers] if group.include_local else peers))


def find_default_group(entries: Iterable[Any]) -> str:
    """Return the name of the group to which services fail over unless their resolver says otherwise; "" for none."""
    groups = (entry for entry in entries if isinstance(entry, SamenessGroupConfigEntry))
    return next((group.name for group in groups if group.default_for_failover), "")


def expand_exports(entry: ExportedServicesConfigEntry | None, lookup: Lookup) -> ExportedServicesConfigEntry | None:
    """Return the exports with the peers of each group in place of the group."""
    if entry is None or not any(item.sameness_group for row in entry.services or () for item in row.consumers or ()):
        return entry

    def expand(service: ExportedService) -> ExportedService:
        consumers = [consumer for consumer in service.consumers or () if not consumer.sameness_group]
        for name in filter(None, (consumer.sameness_group for consumer in service.consumers or ())):
            consumers += [ServiceConsumer(peer=peer) for peer in find_members(lookup, name) if peer != LOCAL]
        return msgspec.structs.replace(service, consumers=consumers)

    return msgspec.structs.replace(entry, services=list(map(expand, entry.services or ())))


def expand_intentions(entry: ServiceIntentionsConfigEntry, lookup: Lookup) -> ServiceIntentionsConfigEntry:
    """Return intentions with one source for each member of a group; these keep the group's name.

    A source that names a cluster itself beats a group. Between groups a denial wins, and otherwise the first.
    """
    of_groups = [source for source in entry.sources or () if source.sameness_group]
    if not of_groups:
        return entry

    def key(source: SourceIntention, peer: str) -> tuple[ServiceRef, str]:
        return source_of(entry, source), peer

    sources = {key(source, source.peer): source for source in entry.sources or () if not source.sameness_group}
    for source in sorted(of_groups, key=lambda source: source.action != "deny"):
        for peer in find_members(lookup, source.sameness_group):
            sources.setdefault(key(source, peer), msgspec.structs.replace(source, peer=peer))
    return msgspec.structs.replace(entry, sources=list(sources.values()))
