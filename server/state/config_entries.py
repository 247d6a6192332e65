"""Configuration entries by kind, name and namespace.

The leader checks that an entry is consistent with the others, before the log (`server.endpoints.mesh.entry_changes`).
"""

import heapq
from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from hashlib import blake2b
from typing import Any, TypeVar

import msgspec

from mesh.entries.intentions import apply_change, skip_check
from mesh.entries.references import chained_services
from mesh.intentions import WILDCARD, source_of
from mesh.lookup import Lookup, WithoutNamespaces, bind_lookup
from mesh.policies.index import invited_namespaces
from model.budget import charge
from model.codec.wire import pack_builtins, to_wire
from model.commands import Command, CommandType, Record
from model.errors import RpcError
from model.kinds import CASE_INSENSITIVE_KINDS, ROUTING_KINDS, EntryKind
from model.names import EntryKey, ServiceName
from model.namespaces import ANY_NAMESPACE, Stored, spelled, stored
from model.store import topics
from model.store.row_keys import kind_in_namespace, name_in_namespace
from model.store.tables import NAMESPACE_EXTINCTION, Indexes, Journal, Table, namespace_prefix
from model.store.watches import Watch
from model.structs.api_gateway import BoundAPIGatewayConfigEntry
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntry, ConfigEntryRequest, kind_of
from model.structs.free_form import has_same_booleans
from model.structs.intentions import IntentionMutation, IntentionRequest
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.compat import earlier_rules
from server.compat.releases import Release
from server.state.namespaces import Namespaces

INDEX = "config-entries"
"""The index of the entries in `default`, and of the intentions for all namespaces."""
_INDEX_OF_OTHERS = namespace_prefix(ANY_NAMESPACE) + INDEX
_INVITING_INDEX = "workload-policies"
EVERY_DESTINATION = EntryKey(EntryKind.SERVICE_INTENTIONS, WILDCARD, ANY_NAMESPACE)
"""The intentions to all services of all namespaces: the only entry that is not in one namespace."""
MANY_INTENTIONS = 100
"""From this many intentions of one service, changes are prepared in a thread: with 1,000 it takes 40 ms."""

Value = TypeVar("Value", bound=Hashable)


def entry_name(entry: ConfigEntry) -> str:
    """Return the name of an entry; `mesh` has one fixed name."""
    return getattr(entry, "name", "") or "mesh"


def content_hash(entry: ConfigEntry) -> int:
    """Return a 64-bit hash of an entry's content, never 0; the same on every server."""
    content = msgspec.structs.replace(entry, create_index=0, modify_index=0)
    if not isinstance(content, BoundAPIGatewayConfigEntry):  # Has none of its own.
        content = msgspec.structs.replace(content, hash=0)
    return int.from_bytes(blake2b(pack_builtins(to_wire(content)), digest_size=8).digest()) or 1


def with_hash(entry: ConfigEntry) -> ConfigEntry:
    """Return an entry with its hash, which one from an older snapshot lacks."""
    if isinstance(entry, BoundAPIGatewayConfigEntry) or entry.hash:
        return entry
    return msgspec.structs.replace(entry, hash=content_hash(entry))


def entry_key(entry: ConfigEntry) -> EntryKey:
    """Return the key under which an entry is stored."""
    return EntryKey(kind_of(entry), entry_name(entry), entry.namespace)


def _folded(key: EntryKey) -> EntryKey:
    return key._replace(name=key.name.lower())


def _indexes_of(namespace: Stored) -> tuple[str, ...]:
    """Return the names of the indexes that a change of an entry in a namespace sets."""
    return (INDEX,) if namespace in ("", ANY_NAMESPACE) else (namespace_prefix(namespace) + INDEX, _INDEX_OF_OTHERS)


def _chained_services(entry: Any) -> set[ServiceRef]:
    """Return the services that an entry may lead to: until namespaces are enabled, those that it names are ignored."""
    services = chained_services(entry)
    return services if entry.namespace else services | {ServiceRef(service.name) for service in services}


def _served_namespaces(entry: Any) -> Sequence[Stored]:
    """Return the namespace of a bound API gateway, and those of its services; none for other entries."""
    if not isinstance(entry, BoundAPIGatewayConfigEntry):
        return ()
    return entry.namespace, *map(stored, entry.services_by_namespace or ())


def _source_namespaces(entry: Any) -> set[Stored]:
    """Return the namespaces of the sources of intentions; none for other entries."""
    if not isinstance(entry, ServiceIntentionsConfigEntry):
        return set()
    return {source_of(entry, source).namespace for source in entry.sources or ()}


def _is_mesh_wide(entry: Any) -> bool:
    return isinstance(entry, WorkloadPolicyConfigEntry) and entry.selector.all_namespaces


def _invited_namespaces(entry: Any) -> Collection[str]:
    return invited_namespaces(entry) if isinstance(entry, WorkloadPolicyConfigEntry) else ()


def _source_index(namespace: Stored) -> str:
    """Return the name of the index of the intentions from a namespace to those other than `default`."""
    return f"{namespace_prefix(spelled(namespace))}intentions-from"


def _index_intentions(
    values_of: Callable[[ServiceIntentionsConfigEntry], Iterable[Value]],
) -> Callable[[Any], Iterable[Value]]:
    """Return the function of an index that only has `service-intentions` entries."""
    return lambda entry: values_of(entry) if isinstance(entry, ServiceIntentionsConfigEntry) else ()


class ConfigEntries:
    """All configuration entries. `release` returns the release whose rules apply to entries without `judged_at`."""

    def __init__(
        self, journal: Journal, indexes: Indexes, namespaces: Namespaces, release: Callable[[], Release]
    ) -> None:
        self._journal = journal
        self._indexes = indexes
        self._namespaces = namespaces
        self._release = release
        self._prepared_change: tuple[IntentionRequest, ConfigEntryRequest | None] | None = None
        """A change of an intention, and the resulting change of its entry."""
        self._prepared_hash: tuple[Any, int] | None = None
        """An entry and its hash."""
        self.on_change: list[Callable[[int, EntryKey], None]] = []
        """Called with the index and the key of an entry that was written or removed."""
        self.on_replace: Callable[[int, EntryKey, Any], None] = lambda index, key, old: None
        """Like `on_change`, with the earlier entry or None."""
        self.is_unchanged: Callable[[Any, Any], bool] = has_same_booleans
        """Decides about an entry and an equal one that is written in its place."""
        self.rows: Table[EntryKey, Any] = Table(journal, entry_key)
        self._by_kind = self.rows.add_index(lambda row: (kind_of(row),))
        self._by_namespace = self.rows.add_index(lambda row: (row.namespace,))
        self._by_kind_and_namespace = self.rows.add_index(lambda row: (kind_in_namespace(kind_of(row), row.namespace),))
        self._by_folded_key = self.rows.add_index(lambda row: (_folded(entry_key(row)),))
        self._by_destination = self.rows.add_index(
            _index_intentions(lambda row: (name_in_namespace(ServiceRef(row.name, row.namespace)),))
        )
        self._by_source = self.rows.add_index(
            _index_intentions(lambda row: {source_of(row, source) for source in row.sources or ()})
        )
        self._by_chained_service = self.rows.add_index(_chained_services)
        self._by_served_namespace = self.rows.add_index(_served_namespaces)
        self._mesh_wide = self.rows.add_index(lambda row: (True,) if _is_mesh_wide(row) else ())
        self._by_invited_namespace = self.rows.add_index(_invited_namespaces)
        self._by_intention_id = self.rows.add_index(
            _index_intentions(lambda row: {source.legacy_id for source in row.sources or ()} - {""})
        )
        self._by_is_large = self.rows.add_index(
            _index_intentions(lambda row: (len(row.sources or ()) >= MANY_INTENTIONS,))
        )

    def commands(self) -> list[Command]:
        """The commands that write and delete entries, and single intentions in them."""
        return [
            Command(
                CommandType.CONFIG_ENTRY,
                ConfigEntryRequest,
                self.apply,
                lambda request: self._prepare_hash(request.entry),
            ),
            Command(
                CommandType.INTENTION,
                IntentionRequest,
                self.change_intention,
                self._prepare_change,
                self._has_large_entry,
            ),
        ]

    def records(self) -> list[Record]:
        """The entries by kind and name."""
        return [
            Record(
                CommandType.CONFIG_ENTRY,
                ConfigEntryRequest,
                self.rows.snapshot,
                self._load,
                lambda row: to_wire(ConfigEntryRequest(entry=row)),
            )
        ]

    def _load(self, request: ConfigEntryRequest) -> None:
        entry: Any = request.entry
        self.rows.put(entry)
        self._indexes.raise_to(entry.modify_index, *_indexes_of(entry.namespace), *self._source_indexes(entry))

    def _source_indexes(self, entry: Any) -> list[str]:
        """Return the indexes that a change of intentions sets for their sources. All heed that of `default` anyway."""
        namespaces = sorted(_source_namespaces(entry)) if entry.namespace else ()
        return [_source_index(name) for name in namespaces if self._has_source_index(name)]

    def _has_source_index(self, namespace: Stored) -> bool:
        return namespace == ANY_NAMESPACE or self._namespaces.is_writable(namespace)

    def get(self, kind: str, name: str, watch: Watch | None = None, namespace: Stored = "") -> tuple[Any, int]:
        """Return the entry or None, and the index to wait from."""
        key = EntryKey(kind, name, namespace)
        if watch is not None:
            watch.track(topics.entry(key))
        entry = self.rows.get(key)
        return entry, entry.modify_index if entry else self._own_index(namespace)

    def find_spelling(self, key: EntryKey, watch: Watch | None = None) -> str:
        """Return a name as the only entry that has it in any case spells it, or else unchanged.

        Releases before 0.9 stored each spelling as an entry of its own; if there are several, only exact names count.
        """
        if watch is not None:
            watch.track(topics.entry(_folded(key)))
        entries = self.list_spellings(key)
        return entry_name(entries[0]) if len(entries) == 1 else key.name

    def list_spellings(self, key: EntryKey) -> list[ConfigEntry]:
        """Return the entries that have a name in any case; none for the kinds that need the exact name."""
        return self._by_folded_key.find(_folded(key)) if key.kind in CASE_INSENSITIVE_KINDS else []

    def lookup(self, watch: Watch | None = None, visited: set[Stored] | None = None) -> Lookup:
        """Return a function that finds entries; it tracks its reads on the watch.

        It adds the namespaces in which it looks to `visited`, for `index_in`.
        """

        def find(key: EntryKey) -> Any:
            if watch is not None:
                watch.track(topics.entry(key))
            if visited is not None:
                visited.add(key.namespace)
            return self.rows.get(key)

        lookup = bind_lookup(self.rows.get if watch is None and visited is None else find)
        return lookup if self._namespaces.enabled else WithoutNamespaces(lookup)

    @property
    def index(self) -> int:
        """The index of the last change to any entry of any namespace."""
        return self._indexes.get(INDEX, _INDEX_OF_OTHERS)

    def index_in(self, *namespaces: Stored) -> int:
        """Return the index of the last change in some namespaces, or in `default`, whose entries may apply to all."""
        if ANY_NAMESPACE in namespaces:
            return self.index
        return max(map(self._own_index, {"", *namespaces}))

    def _own_index(self, namespace: Stored) -> int:
        if namespace in ("", ANY_NAMESPACE):
            return self._indexes.get(INDEX)
        name = namespace_prefix(namespace) + INDEX
        return self._indexes.get(name) or self._indexes.get(NAMESPACE_EXTINCTION)

    def rows_of_kind(self, kind: str, watch: Watch | None) -> list[Any]:
        """Return the entries of a kind that only `default` has, for a reply that does not take the entries' index."""
        if watch is not None:
            watch.track(topics.entries_of_kind(kind))
        return self._by_kind.find(kind)

    def count_kind(self, kind: str) -> int:
        """Return the number of a kind's entries in all namespaces."""
        return self._by_kind.count(kind)

    def list_kind(self, kind: str = "", watch: Watch | None = None, namespace: Stored = "") -> tuple[list[Any], int]:
        """Return the entries of a kind, or of all kinds, in a namespace or in all, and the index to wait from."""
        if watch is not None:
            watch.track(*topics.tracked_in(namespace, topics.entries_of_kind(kind) if kind else topics.ENTRIES))
        if namespace == ANY_NAMESPACE:
            return self._by_kind.find(kind) if kind else self.rows.rows(), self.index
        if not kind:
            return self._by_namespace.find(namespace), self._own_index(namespace)
        return self._by_kind_and_namespace.find(kind_in_namespace(kind, namespace)), self._own_index(namespace)

    def gateways_into(self, namespace: Stored, watch: Watch | None) -> tuple[list[BoundAPIGatewayConfigEntry], int]:
        """Return the bound API gateways in a namespace or with routes into it, and the index to wait from."""
        if watch is not None:
            watch.track(topics.within(namespace, topics.entries_of_kind(EntryKind.BOUND_API_GATEWAY)))
        return self._by_served_namespace.find(namespace), self._own_index(namespace)

    def intentions_to(
        self, names: Iterable[str], watch: Watch | None = None, namespace: Stored = ""
    ) -> list[ServiceIntentionsConfigEntry]:
        """Return the entries with the intentions to some services of a namespace, ignoring case, and to the wildcards.

        The index to wait from is `index_in(namespace)`.
        """
        services = [*(ServiceRef(name, namespace) for name in (WILDCARD, *names)), ServiceRef(WILDCARD, ANY_NAMESPACE)]
        destinations = dict.fromkeys(map(name_in_namespace, services))
        if watch is not None:
            for name, within in destinations:
                watch.track(topics.within(within, topics.intentions_to(name)))
        return [entry for destination in destinations for entry in self._by_destination.find(destination)]

    def intentions_from(self, sources: Iterable[ServiceRef]) -> list[ServiceIntentionsConfigEntry]:
        """Return the entries that have one of some sources; a wildcard stands only for itself."""
        keys = {key for source in sources for key in self._by_source.keys.get(source, ())}
        charge(len(keys))
        entries: list[Any] = list(map(self.rows.get, sorted(keys)))
        return entries

    def track_intentions_from(self, namespace: Stored, watch: Watch | None) -> int:
        """Track the intentions from a namespace and from `*/*`, and return the index to wait from."""
        namespaces = dict.fromkeys((namespace, ANY_NAMESPACE))
        if watch is not None:
            watch.track(*map(topics.intentions_from, namespaces))
        if not self._has_source_index(namespace):
            return self.index
        row = self._namespaces.rows.get(namespace)  # Intentions from it may be older than it.
        return max(self._indexes.get(INDEX, *map(_source_index, namespaces)), row.create_index if row else 0)

    def policies_in(self, namespace: Stored, watch: Watch | None) -> list[WorkloadPolicyConfigEntry]:
        """Return the workload policies of a namespace, and those for all. The index is `index_in(namespace)`."""
        own, _ = self.list_kind(EntryKind.WORKLOAD_POLICY, watch, namespace)
        if namespace in ("", ANY_NAMESPACE):
            return own
        if watch is not None:
            watch.track(topics.MESH_WIDE_POLICIES)
        return [*own, *self._mesh_wide.find(True)]

    def policies_inviting(
        self, keys: Collection[str], watch: Watch | None
    ) -> tuple[Iterable[WorkloadPolicyConfigEntry], int]:
        """Return the workload policies that may open something to a caller (`caller_keys`), and their index."""
        if watch is not None:
            watch.track(*map(topics.policies_inviting, keys))
        entries = (entry for key in keys for entry in self._by_invited_namespace.find(key))
        return entries, self._indexes.get(_INVITING_INDEX)

    def leading_to(self, service: ServiceRef) -> list[Any]:
        """Return the routers, splitters, resolvers and ingress gateways that may lead to a service, directly or not."""
        keys: set[EntryKey] = set()
        reached, queue = {service}, {service}
        while queue:
            found = {key for target in queue for key in self._by_chained_service.keys.get(target, ())}
            queue = {ServiceRef(key.name, key.namespace) for key in found if key.kind in ROUTING_KINDS} - reached
            keys |= found
            reached |= queue
        return list(map(self.rows.get, keys))

    def intentions_with_id(self, identifier: str) -> list[ServiceIntentionsConfigEntry]:
        """Return the entries that have an intention with this ID."""
        return self._by_intention_id.find(identifier)

    def changed_by(self, change: IntentionMutation) -> list[ServiceIntentionsConfigEntry]:
        """Return the entries that a change of an intention can affect, by name."""
        destination = change.destination
        entries = (
            *self.intentions_with_id(change.id),
            self.rows.get(EntryKey(EntryKind.SERVICE_INTENTIONS, destination.name, destination.namespace)),
        )
        return sorted(filter(None, entries), key=entry_key)

    def apply(self, index: int, request: ConfigEntryRequest) -> bool:
        """Apply a command; return whether it took effect (a cas that does not match does not).

        Raises RpcError for one that no leader has checked, if the release that wrote it would refuse it.
        """
        entry: Any = request.entry
        key = entry_key(entry)
        old = self.rows.get(key)
        if request.op.endswith("-cas") and entry.modify_index != (old.modify_index if old else 0):
            return False
        if request.op in ("upsert", "upsert-cas"):
            if key != EVERY_DESTINATION:
                self._namespaces.require_writable(key.namespace)
            if not request.judged_at:
                self._check_by_earlier_rules(key, entry, request.datacenter)
            self.put(index, entry)
        elif request.op in ("delete", "delete-cas"):
            if old is not None and not request.judged_at:
                self._check_by_earlier_rules(key, None, request.datacenter)
            self.delete(index, key)
        else:
            raise RpcError(f"invalid config entry operation type: {request.op}")
        return True

    def change_intention(self, index: int, request: IntentionRequest) -> None:
        """Create, update, upsert or delete one intention. Raises RpcError as `apply` does."""
        if request.op == "delete-all":
            return  # Consul's leader clears the table that held intentions before 1.9.
        prepared, self._prepared_change = self._prepared_change, None
        change = prepared[1] if prepared is not None and prepared[0] is request else self._updated_entry(request)
        if change is not None:
            self.apply(index, change)

    def _updated_entry(self, request: IntentionRequest) -> ConfigEntryRequest | None:
        """Return the entry change that results from a change of an intention; None for none. Raises RpcError."""
        if request.mutation is None:
            raise RpcError("intentions are written as changes of service-intentions entries")
        check = skip_check if request.judged_at else earlier_rules.check_intention
        entry = apply_change(self.changed_by(request.mutation), request.op, request.mutation, check)
        if entry is None:
            return None
        return ConfigEntryRequest("upsert" if entry.sources else "delete", request.datacenter, entry, request.judged_at)

    def _check_by_earlier_rules(self, key: EntryKey, entry: Any, datacenter: str) -> None:
        if not key.namespace:  # Those releases had no other.
            entries = self._by_namespace.find("")
            earlier_rules.check_change(self._release(), self.lookup(), entries, key.kind, key.name, entry, datacenter)

    def _has_large_entry(self) -> bool:
        return True in self._by_is_large

    def _prepare_change(self, request: IntentionRequest) -> None:
        """Prepare `change_intention` in a thread, while nothing else is written."""
        change = self._updated_entry(request)
        self._prepared_change = request, change
        if change is not None:
            self._prepare_hash(change.entry)

    def _prepare_hash(self, entry: Any) -> None:
        """Hash an entry in a thread, before it is written."""
        if entry is not None and not isinstance(entry, BoundAPIGatewayConfigEntry):
            self._prepared_hash = entry, content_hash(entry)

    def put(self, index: int, entry: Any) -> None:
        """Write an entry; an existing one with the same content changes nothing and wakes no watch."""
        key = entry_key(entry)
        old = self.rows.get(key)
        created = old.create_index if old else index
        if old is not None:
            # Servers that got the old entry from a Consul snapshot have a different hash for it.
            hash_field = {} if isinstance(entry, BoundAPIGatewayConfigEntry) else {"hash": old.hash}
            indexes = {"create_index": old.create_index, "modify_index": old.modify_index}
            if old == msgspec.structs.replace(entry, **indexes, **hash_field) and self.is_unchanged(old, entry):
                return
        if not isinstance(entry, BoundAPIGatewayConfigEntry):  # Has none.
            prepared, self._prepared_hash = self._prepared_hash, None
            number = prepared[1] if prepared is not None and prepared[0] is entry else content_hash(entry)
            entry = msgspec.structs.replace(entry, hash=number)
        self.rows.put(row := msgspec.structs.replace(entry, create_index=created, modify_index=index))
        self._journal.note_replacement(old, row)
        self._mark_changed(index, key, old, entry)

    def delete(self, index: int, key: EntryKey) -> None:
        """Remove an entry, if it exists."""
        if (old := self.rows.delete(key)) is not None:
            self._journal.note_replacement(old, None)
            self._mark_changed(index, key, old)

    def purge(self, index: int, namespace: Stored, limit: int) -> int:
        """Remove at most `limit` entries of a namespace, the same on every server; return how many."""
        keys = heapq.nsmallest(limit, self._by_namespace.keys.get(namespace, ()))
        for key in keys:
            self.delete(index, key)
        return len(keys)

    def _mark_changed(self, index: int, key: EntryKey, *versions: Any) -> None:
        self.on_replace(index, key, versions[0])
        served = {namespace for entry in versions for namespace in _served_namespaces(entry)}
        for namespace in sorted({key.namespace, *(name for name in served if self._namespaces.is_writable(name))}):
            self._indexes.set(index, *_indexes_of(namespace))
        for namespace in served:
            self._journal.touch(topics.within(namespace, topics.entries_of_kind(key.kind)))
        lists = topics.touched_in(key.namespace, topics.ENTRIES, topics.entries_of_kind(key.kind))
        self._journal.touch(*lists, topics.entry(key), topics.entry(_folded(key)))
        if key.kind == EntryKind.SERVICE_INTENTIONS:
            self._journal.touch(topics.within(key.namespace, topics.intentions_to(ServiceName(key.name))))
            for entry in filter(None, versions):
                self._indexes.set(index, *self._source_indexes(entry))
                self._journal.touch(*map(topics.intentions_from, _source_namespaces(entry)))
        if any(map(_is_mesh_wide, versions)):
            self._journal.touch(topics.MESH_WIDE_POLICIES)
        if invited := {name for entry in versions for name in _invited_namespaces(entry)}:
            self._indexes.set(index, _INVITING_INDEX)
            self._journal.touch(*map(topics.policies_inviting, invited))
        for hook in self.on_change:
            hook(index, key)
