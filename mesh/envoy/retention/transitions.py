"""The next state of a listener after its translation has changed. Envoys in equal states share the work."""

from collections.abc import Container, Hashable, Iterator, Mapping, Set
from typing import NamedTuple
from weakref import WeakValueDictionary, ref

import msgspec

from mesh.envoy.retention.admissions import Admission, ListenerLayout, RouteAccess, find_allowed
from mesh.envoy.retention.guards import list_http_guards
from mesh.envoy.retention.state import ListenerState, RetiredChain, split_chains
from mesh.policies.authorization import Authorization
from mesh.policies.token_keys import TokenKey


class Transition(msgspec.Struct, frozen=True, weakref=True):
    """A new state, the epoch of chains from now on, and the names of the current chains that have come and gone."""

    state: ListenerState
    epoch: int
    added: Set[str] = frozenset()
    removed: Set[str] = frozenset()
    changes_tables: bool = False
    """Whether route tables admit other requests, which they do even if Envoy rejects the listener."""


_KNOWN = WeakValueDictionary[Hashable, Transition]()


def change_listener(state: ListenerState | None, epoch: int, layout: ListenerLayout, body: bytes) -> Transition:
    """Return the transition to a translation, which is the same object while anything holds it."""
    key = state and ref(state), epoch, layout, body  # A strong reference would keep all earlier states.
    if (transition := _KNOWN.get(key)) is None:
        transition = _KNOWN[key] = _change(state, epoch, layout, body)
    return transition


def _change(previous: ListenerState | None, epoch: int, layout: ListenerLayout, body: bytes) -> Transition:
    if previous is None:
        previous, allowed, has_revoked = ListenerState(layout, b""), dict[str, Admission](), False
    elif (previous.body, previous.layout) == (body, layout):  # Let go of the copy that a version has brought.
        return Transition(msgspec.structs.replace(previous, layout=layout, body=body), epoch)
    else:
        allowed, has_revoked = find_allowed(list_chains(previous), layout)
    before, current, epoch = dict(previous.layout.chains).keys(), dict(layout.chains).keys(), epoch + has_revoked
    retired = _retire(previous, allowed, current) if layout.settings == previous.layout.settings else []
    state = _with_epochs(ListenerState(layout, body, retired=tuple(retired)), allowed, previous, epoch)
    changes_tables = bool(list_changed_tables(previous.layout, layout))
    return Transition(state, epoch, current - before, before - current, changes_tables)


def move_listener(state: ListenerState, epoch: int, successor: str, layout: ListenerLayout) -> Transition:
    """Return the transition of a listener that stays for a while, beside a successor with this layout."""
    allowed, has_revoked = find_allowed(list_chains(state), layout)
    retired = tuple(msgspec.structs.replace(chain, is_temporary=True) for chain in _retire(state, allowed, frozenset()))
    moved = ListenerState(
        msgspec.structs.replace(state.layout, chains=()), state.body, state.epochs, retired, successor
    )
    return Transition(moved, epoch + has_revoked, removed=dict(state.layout.chains).keys())


def keep_handed_over(state: ListenerState, name: str) -> ListenerState | None:
    """Return the state of a callee's listener that has gone, if some of its Pods were passing to another service.

    The successor of their chain is in another listener, which Envoy may never load. The Pods' proxies decide how long
    these connections are allowed.
    """
    allowed = {chain: admission for chain, admission in list_chains(state) if admission.is_for_handover}
    if not (allowed and state.body):
        return None
    retired = tuple(_retire(state, allowed, frozenset()))
    return ListenerState(msgspec.structs.replace(state.layout, chains=()), state.body, (), retired, name)


def renew_chains(accepted: ListenerState, rejected: ListenerState, epoch: int) -> ListenerState | None:
    """Return an earlier state again, if with today's routes it admits no more than a rejected one.

    Its chains get a new epoch, unless the rejected state has kept them. Their open connections then end, and the
    callers that are still allowed can go on.
    """
    if not accepted.body or accepted.successor:
        return None
    tables, kept, chains = _describe_tables(rejected.layout), dict(list_chains(rejected)), []
    for chain, admission in accepted.layout.chains:
        if (table := tables.get(admission.route_table)) is not None:
            if _may_bypass_paths(admission, rejected.layout):
                return None
            admission = msgspec.structs.replace(
                admission,
                authorization=table.authorization if admission.applies_rules else None,
                routes=table.routes,
                destinations=table.destinations,
                token_keys=table.token_keys,
                guards=tuple(guard for guard in admission.guards if guard in table.guards),
            )
        elif admission.is_http and admission.authorization is not None:  # Its table no longer gets new rules.
            if chain not in kept:
                return None
            admission = kept[chain]
        chains.append((chain, admission))
    had_retired = {chain.name for chain in accepted.retired}
    retired = tuple(chain for chain in rejected.retired if chain.name in had_retired)
    layout = msgspec.structs.replace(accepted.layout, chains=tuple(chains))
    state = ListenerState(layout, accepted.body, retired=retired)
    _, has_revoked = find_allowed(list_chains(state), rejected.layout)
    return None if has_revoked else _with_epochs(state, kept, rejected, epoch)


def _may_bypass_paths(earlier: Admission, layout: ListenerLayout) -> bool:
    """Return whether the rules about paths in a layout expect another normalization than an earlier chain has."""
    return any(
        later.authorization is not None
        and later.authorization.matches_paths
        and later.normalization != earlier.normalization
        for _, later in layout.chains
        if later.route_table == earlier.route_table
    )


class _TableRules(NamedTuple):
    """The fields of an `Admission` that a route table decides. It disables the guards that no current chain has."""

    authorization: Authorization | None
    routes: tuple[RouteAccess, ...]
    destinations: tuple[str, ...]
    guards: frozenset[str]
    token_keys: tuple[TokenKey, ...]
    """These arrive in a filter of their own."""


def _describe_tables(layout: ListenerLayout) -> dict[str, _TableRules]:
    tables: dict[str, _TableRules] = {}
    for _, item in layout.chains:
        if item.route_table:
            guards = tables[item.route_table].guards if item.route_table in tables else frozenset()
            rules = _TableRules(
                item.authorization, item.routes, item.destinations, guards.union(item.guards), item.token_keys
            )
            tables[item.route_table] = rules
    return tables


def list_changed_tables(earlier: ListenerLayout, later: ListenerLayout) -> list[str]:
    """Return the route tables of both layouts that admit other requests in each."""
    before, after = _describe_tables(earlier), _describe_tables(later)
    return [table for table in before.keys() & after.keys() if before[table] != after[table]]


def _with_epochs(state: ListenerState, kept: Container[str], source: ListenerState, epoch: int) -> ListenerState:
    """Give the `kept` chains the epochs that they have in `source`, and all others a new one."""
    earlier = dict(source.epochs)
    epochs = (
        (chain, earlier.get(chain, 0) if chain in kept else epoch)
        for chain, admission in list_chains(state)
        if not admission.is_delegated
    )
    return msgspec.structs.replace(state, epochs=tuple(item for item in epochs if item[1]))


def list_chains(state: ListenerState) -> Iterator[tuple[str, Admission]]:
    """Yield the current chains, and then the retired ones."""
    yield from state.layout.chains
    yield from ((chain.name, chain.admission) for chain in state.retired)


def _retire(state: ListenerState, allowed: Mapping[str, Admission], current: Set[str]) -> list[RetiredChain]:
    """Return the chains of a listener that are still `allowed`, but no longer current."""
    names = allowed.keys() - current if state.layout.can_retire else set()
    contents = {chain.name: (chain.encoded, chain.http_guards) for chain in state.retired}
    if missing := names - contents.keys():
        chains = ((name, bytes(encoded)) for name, encoded in split_chains(state.body) if name in missing)
        contents |= {name: (encoded, list_http_guards(encoded)) for name, encoded in chains}
    retired = []
    for name, own in list_chains(state):
        if name in names and name in contents:
            successor, (encoded, guards) = allowed[name], contents[name]
            # A chain for TCP contains its rules. One for HTTP shares the routes, and so the rules, of its successor.
            # One without rules follows its successor through later changes.
            has_no_rules = own.is_delegated and successor.is_delegated
            admission = successor if own.is_http == successor.is_http and (own.is_http or has_no_rules) else own
            if admission.excepted_ports is None and admission.purposes == successor.purposes:  # It is from 0.8.
                admission = msgspec.structs.replace(admission, excepted_ports=successor.excepted_ports)
            retired.append(RetiredChain(name, admission, encoded, own.is_http != successor.is_http, guards))
    return retired
