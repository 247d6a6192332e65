"""What the queries of all transparent proxies have in common, computed once for each change.

Services are numbered, and a set of them is a *mask*: an integer with a bit for each. A caller matters to policies only
by the identities in them that it matches, and to intentions only by their kinds, so callers share most decisions.
Everything is built in steps that a query can continue; see `model.budget.filling_cache`.
"""

import re
from collections.abc import Collection, Iterable, Iterator, KeysView, Mapping, Sequence
from functools import lru_cache, partial, reduce
from itertools import compress, product
from operator import or_
from typing import Any, NamedTuple, TypeVar

from mesh.chains import L7_PROTOCOLS, protocol_of
from mesh.entries.references import chained_services
from mesh.entries.virtual_services import external_services, find_targets, is_helper
from mesh.intentions import WILDCARD, destination_side
from mesh.lookup import Lookup, referred_namespace
from mesh.policies.calls import CallFacts
from mesh.policies.decision import Atom, HasValue, is_identity
from mesh.policies.formulas import Formula
from mesh.policies.identities import name_patterns
from mesh.policies.index import PolicyIndex, admits_plain_callers
from mesh.policies.rules import compile_policies
from mesh.policies.selection import ANY_POD, EDGE_KINDS, Workload, allows_by_default, default_action
from mesh.policies.summaries import simplify_policies, summarize
from mesh.services.labels import KUBERNETES_NAMESPACE, SYNTHETIC
from model.budget import charge, filling_cache
from model.kinds import ROUTING_KINDS, WAKE_TIMEOUT, EntryKind
from model.names import SERVERS_SERVICE, ServiceName
from model.namespaces import ANY_NAMESPACE, Stored, spelled
from model.structs.catalog import ServiceRef
from model.structs.intentions import Intention
from model.structs.workload_policy import WorkloadPolicyConfigEntry as Entry
from server.endpoints.mesh.intentions import intentions_with_sources
from server.state.config_entries import entry_key
from server.state.store import Store
from server.state.upstream_inputs import INTENTIONS, POLICIES, PROTOCOLS, SERVICES, Profile

T = TypeVar("T")
Identities = frozenset[tuple[str, str]]
"""Some of the `named_identities` of policies."""

_MAX_REMEMBERED = 20_000
_MAX_LISTS = 1024
_DIGITS = bytes.maketrans(b"01", b"\0\1")


def pick(items: Sequence[T], mask: int) -> Iterator[T]:
    """Yield the items whose bits are set."""
    return compress(items, f"{mask:b}"[::-1].encode().translate(_DIGITS))


def union(masks: Iterable[int]) -> int:
    """Return the mask with the bits of all."""
    return reduce(or_, masks, 0)


def _remember(results: dict[Any, T], key: object, result: T, limit: int = _MAX_REMEMBERED) -> T:
    if len(results) >= limit:
        results.clear()
    results[key] = result
    return result


def _kind_of(intention: Intention | None) -> tuple[int, str, bool]:
    """Return all that `summarize` sees of an intention; a higher kind takes precedence."""
    return (intention.precedence, intention.action, bool(intention.permissions)) if intention else (0, "", False)


def _evaluate(identities: Identities, atom: Atom) -> Formula:
    """Return whether an atom holds for any caller that matches exactly these identities."""
    if isinstance(atom, HasValue) and is_identity(atom):
        return any((atom.attribute, value) in identities for value in atom.values)
    return CallFacts().evaluate(atom)


class _SelectedPolicies:
    """The policies that select some profiles, and their decisions so far."""

    def __init__(self, entries: list[Entry], profile: Profile, default_allow: bool) -> None:
        self._entries = entries  # Their IDs are part of this object's key.
        self.keys = set(map(entry_key, entries))
        self.has_authorization = default_action(entries) == "deny" or any(item.authorization for item in entries)
        self.is_permissive = any(map(admits_plain_callers, entries))
        self._default_allow = allows_by_default(entries, default_allow)
        self._policies, self._ports = compile_policies(entries, dict(profile.named_ports)), profile.ports
        self._decisions: dict[object, bool] = {}

    def allows_some_calls(self, intention: Intention | None, matched: Mapping[tuple[str, str], KeysView[Any]]) -> bool:
        """Decide about a caller, given the identities that it has `matched`, and the entries that name each."""
        identities = frozenset([item for item, keys in matched.items() if not keys.isdisjoint(self.keys)])
        key = _kind_of(intention), identities
        if (is_allowed := self._decisions.get(key)) is None:
            with filling_cache(30 * (1 + len(self._policies)) * len(self._ports)):
                facts = partial(_evaluate, identities)
                by_port = (simplify_policies(self._policies, facts, port) for port in self._ports)
                results = (summarize(intention, self._default_allow, tuple(dict.fromkeys(item))) for item in by_port)
                is_allowed = _remember(self._decisions, key, any(item is not False for item in results))
        return is_allowed


class AllPolicies:
    """One version of the workload policies. The decisions of those that have not changed are taken over."""

    def __init__(self, store: Store, default_allow: bool, earlier: "AllPolicies | None") -> None:
        self.version, self._default_allow = (store.upstream_inputs.versions[POLICIES], default_allow), default_allow
        entries = store.config_entries.policies_in(ANY_NAMESPACE, None)
        self.namespaces = {name for entry in entries for name in (entry.namespace, ANY_NAMESPACE)}
        self.has_mesh_wide = any(entry.selector.all_namespaces for entry in entries)
        self._index = PolicyIndex(entries)
        self._earlier = earlier._selections if earlier is not None else {}
        self._selections: dict[object, _SelectedPolicies] = {}
        self._by_profile: dict[tuple[Profile, bool], _SelectedPolicies] = {}
        self._inviting: dict[frozenset[str], set[Stored]] = {}
        self._matches: dict[object, tuple[Identities, ...]] = {}
        self.by_identity = store.upstream_inputs.by_identity.keys
        self._by_literals: dict[tuple[str, str] | None, list[tuple[str, str]]] = {}
        charge(len(self.by_identity) + len(entries))
        for identity in self.by_identity:
            self._by_literals.setdefault(_literals(*identity), []).append(identity)

    def select(self, profile: Profile, is_mesh_wide: bool = False) -> _SelectedPolicies:
        """Return the policies of a profile; with `is_mesh_wide` only those that apply to all namespaces."""
        question = profile, is_mesh_wide
        if (selected := self._by_profile.get(question)) is None:
            charge(20)
            workload = Workload(profile.name, profile.namespace, dict(profile.meta), profile.kind in EDGE_KINDS)
            entries = self._index.select(workload)
            entries = [item for item in entries if item.selector.all_namespaces] if is_mesh_wide else entries
            key = (self._default_allow, profile.ports, profile.named_ports, *map(id, entries))
            selected = self._selections.get(key) or self._earlier.get(key)
            selected = _remember(
                self._selections, key, selected or _SelectedPolicies(entries, profile, self._default_allow)
            )
            _remember(self._by_profile, question, selected)
        return selected

    def inviting_namespaces(self, keys: frozenset[str], entries: Iterable[Entry]) -> set[Stored]:
        """Return the namespaces that the `policies_inviting` the callers with some keys select."""
        if (names := self._inviting.get(keys)) is None:
            names = {ANY_NAMESPACE if entry.selector.all_namespaces else entry.namespace for entry in entries}
            _remember(self._inviting, keys, names)
        return names

    def match(self, call: CallFacts) -> tuple[Identities, ...]:
        """Return the identities that a caller matches, in groups from the most widely shared to its own."""
        if not self.by_identity:
            return ()
        if (groups := self._matches.get(call[:2])) is None:
            assert call.source is not None
            account = (call.account or "").partition("/")
            namespaces = dict.fromkeys(("", re.escape(spelled(call.source.namespace)), re.escape(account[0])))
            names = dict.fromkeys(("", re.escape(call.source.name), re.escape(account[2])))
            pairs = ((outer, inner) for inner, outer in product(names, namespaces))
            candidates = (self._by_literals.get(pair, ()) for pair in pairs)
            matched = (
                frozenset(item for item in group if call.evaluate(HasValue(item[0], (), (item[1],))) is True)
                for group in candidates
                if group
            )
            groups = _remember(self._matches, call[:2], tuple(filter(None, matched)))
        return groups


@lru_cache(_MAX_REMEMBERED)
def _literals(attribute: str, value: str) -> tuple[str, str] | None:
    """Return the only namespace and name that an identity matches, escaped, or "" for many; None if it matches none."""
    patterns = name_patterns(attribute, value)
    return patterns and ("" if "[^/]" in patterns[0] else patterns[0], "" if "[^/]" in patterns[1] else patterns[1])


class SourceIntentions:
    """The enforced intentions with one source of this cluster, which may be a wildcard."""

    def __init__(self, intentions: Iterable[Intention] = ()) -> None:
        self.by_destination = {destination_side(item): item for item in intentions if not item.source_peer}
        self.opened = {side.namespace for side, item in self.by_destination.items() if item.action != "deny"}
        self.opened.discard(ANY_NAMESPACE)


_NO_INTENTIONS = SourceIntentions()


class _ClusterAddress(NamedTuple):
    """That of a sidecar; its `place` is its namespace and that of its Pod."""

    address: str
    place: tuple[Stored, str | None]
    is_from_controller: bool
    accepts_plain: bool
    has_authorization: bool
    speaks_http: bool


def _index_virtual(store: Store) -> dict[tuple[Stored, ServiceName], set[str]]:
    """Return the spellings of the virtual services. The routes of hosts outside the catalog make none."""
    entries, spellings = store.config_entries, dict[tuple[Stored, ServiceName], set[str]]()
    gateways, _ = entries.list_kind(EntryKind.TERMINATING_GATEWAY, None, ANY_NAMESPACE)
    routing = [entry for kind in ROUTING_KINDS for entry in entries.list_kind(kind, None, ANY_NAMESPACE)[0]]
    charge(len(gateways) + len(routing))
    external = {service for gateway in gateways for service in external_services(gateway)}
    for entry in routing:
        name, namespace = entry.name, entry.namespace
        if not store.catalog.within(namespace).has_instances("", name) and find_targets([entry]):
            defaults, _ = entries.get(EntryKind.SERVICE_DEFAULTS, name, None, namespace)
            if ServiceRef(name, namespace) not in external and not (defaults and defaults.destination):
                spellings.setdefault((namespace, ServiceName(name)), set()).add(name)
    return spellings


class Callees:
    """The services, or the destinations outside the mesh, by namespace and name. Lists have an item for each bit."""

    def __init__(self, store: Store, part: str, policies: AllPolicies, version: object) -> None:
        self.policies, self.version = policies, version
        self.services: list[ServiceRef] = []
        self.by_name: dict[ServiceRef, int] = {}
        self.in_namespace: dict[Stored, int] = {ANY_NAMESPACE: 0}
        self.plain = self.routed = self.redirected = self.stand_ins = 0
        """Those with plain instances, with manual addresses, with a redirect too, and the targets' extra bits."""
        self.virtual = self.remote = self.undialed = 0
        """The virtual services, the stand-ins for their remote targets, and those that only routes lead through."""
        self.self_enforcing = 0
        """A Pod with a replaced mesh's defaults calls these whatever their rules, as it did there."""
        self.mains = self.with_routes = self.exposed = self.sharing_addresses = 0
        """Those with `further` services, with `routes`, with plain connections, and with another's address."""
        self.guarded: dict[object, int] = {}
        """Those with an authorization and a cluster address, by its place."""
        self.further: list[int] = []
        self.routes: list[tuple[int, int]] = []
        """Its own bit, and the mask of the services that its routes name."""
        self.addresses: list[Sequence[_ClusterAddress]] = []
        self.addresses_from_outside: list[Sequence[_ClusterAddress]] = []
        """For callers that do not track the service's namespace, so that its own policies must not count."""
        self._by_address: dict[str, int] = {}
        self._by_policies: dict[frozenset[_SelectedPolicies], int] = {}
        self._by_entry: dict[object, list[frozenset[_SelectedPolicies]]] = {}
        self._targets: dict[int, tuple[set[ServiceRef], int]] = {}
        """By position, the local targets of its routes, and the mask of the remote ones."""
        self._allowed: dict[object, int] = {}
        self._covered: dict[SourceIntentions, dict[tuple[int, str, bool], tuple[Intention, int]]] = {}
        self._lists: dict[int, list[ServiceRef]] = {}
        self._has_instances = part == SERVICES
        self._manual = set(store.virtual_ips.services_with_manual_ips() if self._has_instances else ())
        named: Collection[ServiceRef] = self._manual
        if not self._has_instances:
            defaults, _ = store.config_entries.list_kind(EntryKind.SERVICE_DEFAULTS, None, ANY_NAMESPACE)
            named = [ServiceRef(entry.name, entry.namespace) for entry in defaults if entry.destination is not None]
        self._named: dict[tuple[Stored, ServiceName], list[str]] = {}
        for service in named:
            self._named.setdefault((service.namespace, ServiceName(service.name)), []).append(service.name)
        self._virtual_names = _index_virtual(store) if self._has_instances else {}
        tables = (store.catalog, *store.catalog.others.values()) if self._has_instances else ()
        registered = ((item.namespace, name) for item in tables for name in item.known_names())
        self._pending = sorted({*self._named, *self._virtual_names, *registered}, reverse=True)
        charge(len(self._pending))

    def complete(self, store: Store) -> None:
        """Add the services that are still missing. Raises BudgetExceeded."""
        lookup = store.config_entries.lookup()
        while self._pending:
            with filling_cache(25):
                namespace, folded = key = self._pending[-1]
                profiles = store.upstream_inputs.profiles(namespace, folded) if self._has_instances else {}
                virtual = () if key in self._named else self._virtual_names.get(key, ())
                names = sorted({*self._named.get(key, ()), *virtual, *(item.name for item in profiles)})
                for name in names:
                    service, own = ServiceRef(name, namespace), [item for item in profiles if item.name == name]
                    if self.by_name.get(service, 0) & ~self.stand_ins:  # The step may have been interrupted.
                        continue
                    if name in virtual:
                        self._add_virtual(store, lookup, service, own, shares_address=len(names) > 1)
                    else:
                        self._add_service(store, lookup, service, own)
                if len(self._pending) == 1:
                    self._link(store, lookup)
                self._pending.pop()

    def _select(self, service: ServiceRef, profiles: Iterable[Profile]) -> frozenset[_SelectedPolicies]:
        """Return the policies of a service's sidecars, or else of its instances.

        Of a Kubernetes Service without Pods, these are the policies for all Pods.
        """
        own = [item for item in profiles if item.name == service.name]
        meta = frozenset([(KUBERNETES_NAMESPACE, ANY_POD)] if service in self._manual else ())
        sidecars = [item for item in own if item.enforces]
        chosen = sidecars or own or [Profile(service.name, service.namespace, meta=meta)]
        return frozenset(map(self.policies.select, chosen))

    def _select_target(self, store: Store, target: ServiceRef) -> frozenset[_SelectedPolicies]:
        return self._select(target, store.upstream_inputs.profiles(target.namespace, ServiceName(target.name)))

    def _add_virtual(
        self, store: Store, lookup: Lookup, service: ServiceRef, profiles: list[Profile], shares_address: bool
    ) -> None:
        """Add a virtual service, which may have sidecars left. All spellings of a name have the same address."""
        entries = [lookup(kind, service.name, service.namespace) for kind in ROUTING_KINDS]
        local, stand_ins = set[ServiceRef](), []
        for named, is_remote in find_targets(entries):
            target = named if store.namespaces.enabled else ServiceRef(named.name)
            if is_remote:
                stand_ins.append((target, self._select_target(store, target)))
            else:
                local.add(target)
        position = len(self.services)
        self._add_service(store, lookup, service, profiles)  # The last that may exceed the budget.
        remote = union(self._append(*item) for item in stand_ins)
        self._targets[position] = local, remote
        self.stand_ins |= remote
        self.remote |= remote
        self.virtual |= 1 << position
        self.undialed |= remote | (shares_address or any(map(is_helper, entries))) << position

    def _add_service(self, store: Store, lookup: Lookup, service: ServiceRef, profiles: list[Profile]) -> None:
        # What may exceed the budget comes before any change.
        selected, sidecars = self._select(service, profiles), [item for item in profiles if item.enforces]
        addresses = [self._describe_address(lookup, item, False) for item in sidecars if item.address is not None]
        plain_ones = [self._describe_address(lookup, item, True) for item in sidecars if item.accepts_plain]
        is_routed = service in self._manual
        entries = [lookup(kind, service.name, service.namespace) for kind in ROUTING_KINDS] if is_routed else []
        targets = {target for entry in entries if entry for target in chained_services(entry)} - {service}
        stand_ins = []
        if redirect := next((item for entry in entries if (item := getattr(entry, "redirect", None))), None):
            namespace = referred_namespace(lookup, redirect.namespace, service.namespace)
            target = ServiceRef(redirect.service or service.name, namespace)
            inside = self._select_target(store, target)
            outside = frozenset([self.policies.select(Profile(target.name, namespace), is_mesh_wide=True)])
            stand_ins = [(target, inside), (target, outside)]

        if targets:
            self._targets[len(self.services)] = targets, 0
        bit = self._append(service, selected, addresses, plain_ones)
        for item in stand_ins:  # The next two bits are the target, for callers that track its namespace and for others.
            self.stand_ins |= self._append(*item)
            self.redirected |= bit
        self.routed |= bit * is_routed
        has_instances = bool(sidecars) or any(not item.kind for item in profiles)
        if has_instances and (service.namespace or service.name != SERVERS_SERVICE):
            self.plain |= bit
        keys = {key for item in sidecars for key, _ in item.meta}
        # Proxies refuse and count what is denied; without any, nothing enforces rules. But a denied call must neither
        # reach the remaining Pods of a service that is moving into the mesh, nor wake one that sleeps.
        is_unproxied = any(item.is_unproxied for item in profiles)
        if not sidecars if is_unproxied else SYNTHETIC in keys and WAKE_TIMEOUT not in keys:
            self.self_enforcing |= bit
        for address in addresses:
            self.exposed |= bit * address.accepts_plain
            if address.has_authorization:
                self.guarded[address.place] = self.guarded.get(address.place, 0) | bit
            if (owners := self._by_address.setdefault(address.address, bit)) != bit:
                self.sharing_addresses |= owners | bit

    def _append(
        self,
        service: ServiceRef,
        selected: frozenset[_SelectedPolicies],
        addresses: Sequence[_ClusterAddress] = (),
        addresses_from_outside: Sequence[_ClusterAddress] = (),
    ) -> int:
        bit = 1 << len(self.services)
        self.services.append(service)
        self.addresses.append(addresses)
        self.addresses_from_outside.append(addresses_from_outside)
        self.by_name[service] = self.by_name.get(service, 0) | bit
        for namespace in (service.namespace, ANY_NAMESPACE):
            self.in_namespace[namespace] = self.in_namespace.get(namespace, 0) | bit
        if selected not in self._by_policies:
            for key in {key for item in selected for key in item.keys}:
                self._by_entry.setdefault(key, []).append(selected)
        self._by_policies[selected] = self._by_policies.get(selected, 0) | bit
        return bit

    def _describe_address(self, lookup: Lookup, sidecar: Profile, is_mesh_wide: bool) -> _ClusterAddress:
        selected, meta = self.policies.select(sidecar, is_mesh_wide), dict(sidecar.meta)
        is_guarded = selected.has_authorization
        protocol = is_guarded and (sidecar.protocol or protocol_of(lookup, sidecar.name, namespace=sidecar.namespace))
        return _ClusterAddress(
            sidecar.address or "",
            (sidecar.namespace, meta.get(KUBERNETES_NAMESPACE)),
            SYNTHETIC in meta,
            sidecar.accepts_plain or selected.is_permissive,
            is_guarded,
            protocol in L7_PROTOCOLS,
        )

    def _link(self, store: Store, lookup: Lookup) -> None:
        """Resolve the references between services, now that each has its bit."""
        bits = {service: mask & ~self.stand_ins for service, mask in self.by_name.items()}
        self.further, self.routes = [0] * len(self.services), [(0, 0)] * len(self.services)
        for position, (targets, remote) in self._targets.items():
            self.routes[position] = 1 << position, remote | union(bits.get(target, 0) for target in targets)
            self.with_routes |= 1 << position
        for service, mains in store.upstream_inputs.main_services.items() if self._has_instances else ():
            if lookup(EntryKind.SERVICE_INTENTIONS, service.name, service.namespace) is None:
                for bit in filter(None, map(bits.get, mains)):
                    self.further[bit.bit_length() - 1] |= bits.get(service, 0)
                    self.mains |= bit

    def decide(self, call: CallFacts, sources: Iterable[SourceIntentions]) -> tuple[int, int]:
        """Return the services to which some calls of a caller are allowed, and those that its intentions name."""
        groups, allowed, named, undecided = self.policies.match(call), 0, 0, self.in_namespace[ANY_NAMESPACE]
        by_kind = {kind: item for source in sources for kind, item in self._cover(source).items()}
        for _, (intention, mask) in sorted(by_kind.items(), reverse=True):
            if mask := mask & undecided:
                allowed |= mask & self._find_allowed(intention, groups)
                named |= mask * (intention.destination_name != WILDCARD)
                undecided ^= mask
        return allowed | (undecided and undecided & self._find_allowed(None, groups)), named

    def _cover(self, source: SourceIntentions) -> dict[tuple[int, str, bool], tuple[Intention, int]]:
        """Return for each kind of a source's intentions one of them, and the services that these are about."""
        if (by_kind := self._covered.get(source)) is None:
            by_kind = {}
            for side, intention in source.by_destination.items():
                mask = self.in_namespace.get(side.namespace, 0) if side.name == WILDCARD else self.by_name.get(side, 0)
                kind = _kind_of(intention)
                by_kind[kind] = intention, mask | by_kind[kind][1] if kind in by_kind else mask
            _remember(self._covered, source, by_kind)
        return by_kind

    def _find_allowed(self, intention: Intention | None, groups: tuple[Identities, ...]) -> int:
        """Return what is allowed if an intention were the first for all services.

        Only the policies that name the last group can make a difference to callers that match just the others.
        """
        key = _kind_of(intention), groups
        if (mask := self._allowed.get(key)) is None:
            identities = {item: self.policies.by_identity[item].keys() for group in groups for item in group}
            mask, affected = 0, set(() if groups else self._by_policies)
            if groups:
                mask = self._find_allowed(intention, groups[:-1])
                affected.update(*(self._by_entry.get(entry, ()) for item in groups[-1] for entry in identities[item]))
            for selections in affected:
                is_allowed = any(item.allows_some_calls(intention, identities) for item in selections)
                mask = mask | self._by_policies[selections] if is_allowed else mask & ~self._by_policies[selections]
            with filling_cache(2 * len(affected)):
                _remember(self._allowed, key, mask)
        return mask

    def list_services(self, mask: int) -> list[ServiceRef]:
        """Return the services of a mask; the caller must not change the list."""
        return self._lists.get(mask) or _remember(self._lists, mask, list(pick(self.services, mask)), _MAX_LISTS)


class CalleeCache:
    """The results for one store. Its methods raise BudgetExceeded."""

    def __init__(self) -> None:
        self._policies: AllPolicies | None = None
        self._callees: dict[str, Callees] = {}
        self._sources: dict[ServiceRef, tuple[int, list[Any], SourceIntentions]] = {}
        """Each with the version at which it was last checked, and the entries that it was made from."""

    def policies(self, store: Store, default_allow: bool) -> AllPolicies:
        """Return the current workload policies."""
        version = store.upstream_inputs.versions[POLICIES], default_allow
        if self._policies is None or self._policies.version != version:
            with filling_cache(0):
                self._policies = AllPolicies(store, default_allow, self._policies)
        return self._policies

    def callees(self, store: Store, part: str, default_allow: bool) -> Callees:
        """Return the current services or destinations."""
        versions, policies = store.upstream_inputs.versions, self.policies(store, default_allow)
        version = versions[part], part == SERVICES and versions[PROTOCOLS], default_allow, store.namespaces.enabled
        if (callees := self._callees.get(part)) is None or callees.version != version:
            with filling_cache(0):
                callees = self._callees[part] = Callees(store, part, policies, version)
        callees.complete(store)
        return callees

    def intentions(self, store: Store, source: ServiceRef) -> SourceIntentions:
        """Return the current intentions with a source."""
        version, entries = store.upstream_inputs.versions[INTENTIONS], store.config_entries
        checked, old_rows, intentions = self._sources.get(source) or (-1, [], _NO_INTENTIONS)
        if checked != version:
            with filling_cache(10):
                rows = entries.intentions_from((source,))
                if rows and (rows := rows + entries.rows_of_kind(EntryKind.SAMENESS_GROUP, None)) != old_rows:
                    intentions = SourceIntentions(intentions_with_sources(store, (source,), None))
                intentions = intentions if rows else _NO_INTENTIONS
                _remember(self._sources, source, (version, rows, intentions))
        return intentions
