"""Finds the listeners of a proxy that admit a call which today's rules deny. Needs no protobuf."""

from collections.abc import Mapping

from msgspec.structs import replace

from mesh.envoy.retention.admissions import Admission, ListenerLayout, describe_admissions, find_allowed, withdraws_keys
from mesh.snapshot.parts import Snapshot
from mesh.snapshot.revocations import list_revocations

ListenerRules = Mapping[str, ListenerLayout]
"""The listeners of one proxy that decide on access, by name."""
_OPAQUE = "opaque"


def describe_opaque(version: str) -> ListenerLayout:
    """Return the layout of a listener whose rules cannot be read. Only an equal version admits the same."""
    return ListenerLayout("", _OPAQUE, 0, ((version, Admission((version,))),), False, False)


def is_opaque(layout: ListenerLayout) -> bool:
    """Return whether a layout is from `describe_opaque`."""
    return layout.role == _OPAQUE


def describe_rules(snapshot: Snapshot) -> ListenerRules:
    """Return the rules for callers of a data plane that takes a snapshot as it is."""
    tables, rules = {table.name: table for table in snapshot.routes}, {}
    for listener in snapshot.listeners:
        if listener.direction == "inbound":
            admissions = describe_admissions(listener, tables, {}, list_revocations(snapshot.trust))
            chains = tuple((" ".join(admission.purposes), admission) for admission in admissions)
            rules[listener.name] = ListenerLayout("", "inbound", listener.port, chains, False, False)
    return rules


def list_excessive(held: ListenerRules, wanted: ListenerRules, is_gateway: bool) -> list[str]:
    """Return the `held` listeners that admit more than the `wanted` ones. One may have moved to another port.

    A sidecar's outbound listeners count only if they are among the wanted ones, which need not be complete in those.
    """
    excessive = []
    for name, layout in held.items():
        successors = [other for other in wanted.values() if other.role == layout.role]
        if not successors and not is_gateway and layout.role.startswith("outbound"):
            continue
        successors = [other for other in successors if other.port == layout.port] or successors
        if layout.chains and all(_admits_more(layout, successor) for successor in successors):
            excessive.append(name)
    return excessive


def adopt_revocations(held: ListenerRules, wanted: ListenerRules) -> ListenerRules:
    """Return the `held` rules as if they had the revocations of the `wanted` ones."""
    admissions = (admission for layout in wanted.values() for _, admission in layout.chains)
    counts = {peer: count for admission in admissions for peer, count in admission.revocations if count}
    if not counts:
        return held

    def adopt(admission: Admission) -> Admission:
        revocations = tuple((peer, counts.get(peer, count)) for peer, count in admission.revocations)
        return replace(admission, revocations=revocations)

    return {
        name: replace(layout, chains=tuple((chain, adopt(admission)) for chain, admission in layout.chains))
        for name, layout in held.items()
    }


def _admits_more(held: ListenerLayout, wanted: ListenerLayout) -> bool:
    _, has_revoked = find_allowed(held.chains, wanted)
    return has_revoked or withdraws_keys(held, wanted)
