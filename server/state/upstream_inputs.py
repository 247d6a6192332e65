"""What the upstreams of transparent proxies depend on, with topics and indexes that only its changes move.

Nothing here is in snapshots. Of an instance only its *profile* counts, which the replicas of a service share.
"""

from collections import Counter
from collections.abc import Collection, Hashable
from typing import Any, NamedTuple

from mesh.chains import declared_protocol
from mesh.entries.references import chained_services
from mesh.entries.virtual_services import external_services, find_targets, is_helper
from mesh.policies.index import depends_on_ports, named_identities, selected_keys
from mesh.policies.rules import named_ports, port_numbers
from mesh.policies.selection import EDGE_KINDS, PERMISSIVE
from mesh.services.central_defaults import TRANSPARENT
from mesh.services.labels import DEFAULTS, KUBERNETES_NAMESPACE, MAIN_SERVICE, POD_UID, SYNTHETIC, metadata_key
from mesh.services.native import is_grpc_program
from mesh.services.unproxied_pods import is_unproxied
from mesh.snapshot.endpoints import CLUSTER
from model.budget import charge
from model.kinds import CONNECT_PROXY, ROUTING_KINDS, WAKE_TIMEOUT, EntryKind
from model.names import EntryKey, ServiceName
from model.namespaces import ANY_NAMESPACE, Stored
from model.store import topics
from model.store.tables import Indexes, Journal
from model.store.watches import Watch
from model.structs.catalog import BY_NAMESPACE, NodeService, ServiceRef
from model.structs.workload_policy import WorkloadPolicyConfigEntry as Policy
from server.state.catalog import Catalog
from server.state.config_entries import ConfigEntries

# The parts that change separately.
SERVICES, DESTINATIONS, PROTOCOLS, PLAIN_PROXIES = "services", "destinations", "protocols", "plain-proxies"
POLICIES, INTENTIONS = "policies", "intentions"
DEFAULTS_KEY = metadata_key(DEFAULTS)
_OWN_KEYS = (KUBERNETES_NAMESPACE, SYNTHETIC, WAKE_TIMEOUT, DEFAULTS_KEY)
_PORTS = ""
"""Among the metadata keys that policies depend on, it stands for the ports."""
_MANY_INSTANCES = 1000
"""The profiles of a larger service are counted when a snapshot is loaded: its first query would hold the event loop."""
_NO_PORTS = (0,), frozenset[tuple[str, int]]()


class Profile(NamedTuple):
    """What matters of an instance or of a sidecar, whose `name` is that of its service."""

    name: str
    namespace: Stored
    kind: str = ""
    meta: frozenset[tuple[str, str]] = frozenset()
    ports: tuple[int, ...] = (0,)
    named_ports: frozenset[tuple[str, int]] = frozenset()
    is_unproxied: bool = False
    address: str | None = None
    """The cluster address of a sidecar."""
    accepts_plain: bool = False
    """Whether its service also accepts plain connections there."""
    protocol: str = ""

    @property
    def enforces(self) -> bool:
        """Whether it is a sidecar, or a gRPC program that takes the place of one: no other instance has a protocol."""
        return self.kind == CONNECT_PROXY or bool(self.protocol)


class UpstreamInputs:
    """Follows the catalog, the manual addresses and the configuration entries."""

    def __init__(self, journal: Journal, catalog: Catalog, entries: ConfigEntries) -> None:
        self._journal, self._catalog, self._entries = journal, catalog, entries
        self._indexes = Indexes(journal)
        self._floor = 0
        """The lowest index: after a restore, older ones are unknown."""
        self.versions = Counter[str]()
        """By part, a number that grows with each change."""
        self.cache: Any = None
        """What reads have derived from these versions."""
        add_index = entries.rows.add_index
        self.by_identity = add_index(lambda row: named_identities(row) if isinstance(row, Policy) else ())
        self._by_key = add_index(_keys_of)
        self._keys = set(_OWN_KEYS)
        self._profiles: dict[tuple[Stored, ServiceName], dict[Profile, int]] = {}
        """With their numbers of instances; counted when they are first needed."""
        self._pods: dict[str, dict[tuple[ServiceRef, bool], int]] = {}
        """By UID, the services of a Pod's proxies, and whether each is the main one."""
        self.main_services: dict[ServiceRef, dict[ServiceRef, int]] = {}
        """For each further service of some Pods, their main services."""
        catalog.hooks.on_instance_change = self._instance_changed
        catalog.virtual_ips.on_manual_change = lambda index, namespace: self._mark(index, SERVICES, namespace)
        entries.on_replace = self._entry_changed

    def rebuild(self, index: int) -> None:
        """Catch up with the tables after a snapshot, whose highest index this is, was loaded."""
        self._floor = index
        self._use_keys({*_OWN_KEYS, *self._by_key.keys})
        for tables in (self._catalog, *self._catalog.others.values()):
            for row in tables.instances:
                self._count_in_pod(index, row.service, 1)
            for name in tables.known_names():
                if len(tables.service_keys(name)) + len(tables.connect_keys(name)) > _MANY_INSTANCES:
                    self.profiles(tables.namespace, name)

    def track(self, part: str, namespaces: Collection[Stored], watch: Watch | None) -> int:
        """Track a part in some namespaces, or for "*" in all, and return the index to wait from."""
        if watch is not None:
            watch.track(*[topics.upstream_inputs(part, namespace) for namespace in namespaces])
        return max(self._floor, self._indexes.get(*[f"{part}:{namespace}" for namespace in namespaces]))

    def _mark(self, index: int, part: str, namespace: Stored = ANY_NAMESPACE) -> None:
        self.versions[part] += 1
        self._indexes.set(index, f"{part}:{namespace}", f"{part}:{ANY_NAMESPACE}")
        self._journal.touch(topics.upstream_inputs(part, namespace), topics.upstream_inputs(part, ANY_NAMESPACE))

    # Instances

    def profiles(self, namespace: Stored, name: ServiceName) -> dict[Profile, int]:
        """Return the profiles of a service in all spellings, with their numbers of instances; not a copy."""
        key = namespace, name
        if (counts := self._profiles.get(key)) is None:
            tables = self._catalog.within(namespace)
            keys = {*tables.service_keys(name), *tables.connect_keys(name)}
            charge(3 * len(keys))
            found = (self._profile(row.service) for row in map(tables.instances.get, keys) if row is not None)
            counts = dict(Counter(item for item in found if item and ServiceName(item.name) == name))
            if counts:
                self._profiles[key] = counts
        return counts

    def _profile(self, service: NodeService) -> Profile | None:
        kind, name, meta, keys = service.kind, service.service, service.meta, self._keys
        rest: tuple[Any, ...] = is_unproxied(service), None, False, ""
        if kind == CONNECT_PROXY:
            proxy = service.proxy
            name = proxy.destination_service_name
            if address := (service.tagged_addresses or {}).get(CLUSTER):
                accepts_plain = proxy.mode != TRANSPARENT or proxy.mutual_tls_mode == PERMISSIVE
                rest = False, address.address, accepts_plain, str((proxy.config or {}).get("protocol") or "").lower()
        elif service.connect.native and is_grpc_program(service):
            address = (service.tagged_addresses or {}).get(CLUSTER)
            rest = False, address.address if address else None, False, "grpc"
        elif kind and kind not in EDGE_KINDS:
            return None
        labels = frozenset([(key, meta[key]) for key in meta.keys() & keys] if meta else ())
        ports = (port_numbers(service), frozenset(named_ports(service).items())) if _PORTS in keys else _NO_PORTS
        return tuple.__new__(Profile, (name, service.namespace, kind, labels, *ports, *rest))

    def _instance_changed(self, index: int, old: NodeService | None, new: NodeService | None) -> None:
        before, after = self._profile(old) if old else None, self._profile(new) if new else None
        for service, profile, step in (new, after, 1), (old, before, -1):
            if profile is not None and before != after:
                key = profile.namespace, ServiceName(profile.name)
                if key not in self._profiles:
                    self.profiles(*key)
                self._journal.undo.append((self._profiles.pop, key, None))
                if _count(self._profiles, key, profile, step):
                    self._mark(index, SERVICES, profile.namespace)
                    if profile.accepts_plain:
                        self._mark(index, PLAIN_PROXIES)
            if service is not None and service.kind:
                self._count_in_pod(index, service, step)

    def _count_in_pod(self, index: int, proxy: NodeService, step: int) -> None:
        if proxy.kind != CONNECT_PROXY or not proxy.meta or not (uid := proxy.meta.get(POD_UID)):
            return
        before, member = self._pairs(uid), (proxy.destination, MAIN_SERVICE in proxy.meta)
        _count(self._pods, uid, member, step)
        self._journal.undo.append((_count, self._pods, uid, member, -step))
        for pair in before ^ self._pairs(uid):
            change = -1 if pair in before else 1
            self._journal.undo.append((_count, self.main_services, *pair, -change))
            if _count(self.main_services, *pair, change):
                self._mark(index, SERVICES, pair[0].namespace)

    def _pairs(self, uid: str) -> set[tuple[ServiceRef, ServiceRef]]:
        """Return the further services of a Pod, each with the main one."""
        members = self._pods.get(uid, ())
        if len(members) < 2:
            return set()
        main = min((service for service, is_main in members if is_main), key=BY_NAMESPACE, default=None)
        return {(service, main) for service, _ in members if main is not None and service != main}

    # Entries

    def _use_keys(self, keys: set[str]) -> None:
        self._keys, self._profiles = keys, {}

    def _entry_changed(self, index: int, key: EntryKey, old: Any) -> None:
        new, namespace = self._entries.rows.get(key), key.namespace
        service = ServiceRef(key.name, namespace)
        if key.kind == EntryKind.WORKLOAD_POLICY:
            if (keys := {*_OWN_KEYS, *self._by_key.keys}) != self._keys:
                self._journal.undo.append((self._use_keys, self._keys))
                self._use_keys(keys)
            self._mark(index, POLICIES, namespace)
            self._mark(index, SERVICES, namespace)
            self._mark(index, DESTINATIONS, namespace)
        elif key.kind in (EntryKind.SERVICE_INTENTIONS, EntryKind.SAMENESS_GROUP):
            self.versions[INTENTIONS] += 1
            if not (old and new) and service in self.main_services:
                self._mark(index, SERVICES, namespace)
        elif key.kind in ROUTING_KINDS:
            is_redirected = getattr(old, "redirect", None) != getattr(new, "redirect", None)
            if is_redirected:
                self._mark(index, PROTOCOLS)
            has_new_targets = (chained_services(old) ^ chained_services(new)) - {service}
            if (is_redirected or has_new_targets) and self._catalog.virtual_ips.manual_ips(service.name, namespace):
                self._mark(index, SERVICES, namespace)
            elif (find_targets([old]), is_helper(old)) != (find_targets([new]), is_helper(new)):
                self._mark_if_virtual(index, service)
        elif key.kind == EntryKind.TERMINATING_GATEWAY:
            for host in filter(self._has_targets, external_services(old) ^ external_services(new)):
                self._mark_if_virtual(index, host)
        elif key.kind == EntryKind.SERVICE_DEFAULTS:
            if not (old and new) or (old.protocol, declared_protocol(old)) != (new.protocol, declared_protocol(new)):
                self._mark(index, PROTOCOLS)
            if bool(old and old.destination) != bool(new and new.destination):
                self._mark(index, DESTINATIONS, namespace)
                if self._has_targets(service):
                    self._mark_if_virtual(index, service)
        elif key.kind == EntryKind.PROXY_DEFAULTS:
            self._mark(index, PROTOCOLS)

    def _has_targets(self, service: ServiceRef) -> bool:
        keys = (EntryKey(kind, service.name, service.namespace) for kind in ROUTING_KINDS)
        return bool(find_targets(map(self._entries.rows.get, keys)))

    def _mark_if_virtual(self, index: int, service: ServiceRef) -> None:
        """Mark a change that matters only while a service has no instances; their coming and going is marked anyway."""
        if not self._catalog.within(service.namespace).has_instances("", service.name):
            self._mark(index, SERVICES, service.namespace)


def _keys_of(entry: Any) -> Collection[str]:
    if not isinstance(entry, Policy):
        return ()
    return selected_keys(entry) | ({_PORTS} if depends_on_ports(entry) else set())


def _count(groups: dict[Any, dict[Any, int]], key: Hashable, member: Hashable, step: int) -> bool:
    """Add 1 or -1 to the count of a group's member; return whether it has come or gone. Nothing empty is kept."""
    group = groups.setdefault(key, {})
    if count := group.pop(member, 0) + step:
        group[member] = count
    elif not group:
        del groups[key]
    return count == (step > 0)
