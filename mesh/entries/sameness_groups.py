"""Validates sameness groups, and the references to them from other entries.

Source: the texts of `GroupReference.refusal` as recorded from Consul 1.16.
"""

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from mesh.entries.references import Conflict
from mesh.lookup import Lookup
from mesh.sameness import find_default_group
from model.errors import RpcError
from model.go.text import go_quote
from model.kinds import EntryKind
from model.namespaces import is_valid_name, partition_problem
from model.structs.catalog import ServiceRef
from model.structs.config_entries import (
    ExportedServicesConfigEntry,
    SamenessGroupConfigEntry,
    ServiceIntentionsConfigEntry,
)
from model.structs.config_rpc import kind_of
from model.structs.routing import ServiceResolverConfigEntry

MAX_MEMBERS = 64
"""Each member may add a cluster for every upstream of every proxy."""
ENTERPRISE_ONLY = "sameness-groups are an enterprise-only feature"
_LABEL = "must have at most 63 lower-case letters, digits and inner hyphens"


def normalize_group(entry: SamenessGroupConfigEntry) -> SamenessGroupConfigEntry:
    """Return the stored form of a sameness-group. Raises RpcError."""
    if not is_valid_name(entry.name):  # It is a label in DNS names.
        raise RpcError(f"Name: {go_quote(entry.name[:80])} {_LABEL}")
    if not 0 < len(entry.members or ()) <= MAX_MEMBERS:
        raise RpcError(f"Members: a sameness group must have from 1 to {MAX_MEMBERS} members")
    peers = set()
    for number, member in enumerate(entry.members or ()):
        field = f"Members[{number}]"
        if bool(member.peer) == bool(member.partition):
            raise RpcError(f"{field}: must define exactly one of Peer or Partition")
        if problem := partition_problem(member.partition):
            raise RpcError(f"{field}.Partition: {problem}")
        if member.peer and not is_valid_name(member.peer):
            raise RpcError(f"{field}.Peer: {go_quote(member.peer[:80])} {_LABEL}")
        if member.peer in peers:
            raise RpcError(f'{field}: "{member.peer or member.partition}" is a member more than once')
        peers.add(member.peer)
    return msgspec.structs.replace(entry, kind=EntryKind.SAMENESS_GROUP)


class GroupReference(NamedTuple):
    """The place at which an entry names a group. `refusal` follows `field` in the error of Consul, which has none."""

    group: str
    field: str
    refusal: str


def find_group_references(entry: Any) -> Iterator[GroupReference]:
    """Yield the references of an entry to groups."""
    if isinstance(entry, ServiceResolverConfigEntry):
        refusal = ": Setting SamenessGroup requires Consul Enterprise"
        if entry.redirect is not None and entry.redirect.sameness_group:
            yield GroupReference(entry.redirect.sameness_group, "Redirect", refusal)
        for subset, failover in (entry.failover or {}).items():
            if failover.sameness_group:
                yield GroupReference(failover.sameness_group, f'Bad Failover["{subset}"]', refusal)
    elif isinstance(entry, ServiceIntentionsConfigEntry):
        refusal = ".SamenessGroup: Sameness groups are a Consul Enterprise feature. "
        for number, source in enumerate(entry.sources or ()):
            if source.sameness_group:
                yield GroupReference(source.sameness_group, f"Sources[{number}]", refusal)
    elif isinstance(entry, ExportedServicesConfigEntry):
        for number, service in enumerate(entry.services or ()):
            for position, consumer in enumerate(service.consumers or ()):
                if consumer.sameness_group:
                    field = f"Services[{number}].Consumers[{position}]"
                    yield GroupReference(consumer.sameness_group, field, f": {ENTERPRISE_ONLY}")


def check_group_links(lookup: Lookup, entries: Iterable[Any], kind: str, name: str, entry: Any) -> None:
    """Raise RpcError if a change would leave a reference to a missing group, or two groups as the default.

    An `entry` of None removes the existing one. `entries` are those of all namespaces.
    """
    for reference in find_group_references(entry):
        if lookup(EntryKind.SAMENESS_GROUP, reference.group) is None:
            raise RpcError(f"{reference.field}: sameness group {go_quote(reference.group[:80])} does not exist")
    if kind != EntryKind.SAMENESS_GROUP:
        return
    if entry is None:
        for other in entries:
            if any(reference.group == name for reference in find_group_references(other)):
                where = f' in the namespace "{other.namespace}"' if other.namespace else ""
                text = f'cannot delete sameness group "{name}": {kind_of(other)}/{other.name}{where} refers to it'
                raise Conflict(text, [ServiceRef(other.name, other.namespace)])
    elif entry.default_for_failover and (default := find_default_group(entries)) not in ("", name):
        raise RpcError(f'DefaultForFailover: sameness group "{default}" is the default already')
