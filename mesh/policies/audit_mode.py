"""Keeps an intention in audit mode from changing a decision, which it would by replacing an enforced one."""

from collections.abc import Sequence

import msgspec

from mesh.intentions import (
    PLAIN_CALLERS,
    WILDCARD,
    covering_sides,
    destination_of,
    intentions_of,
    source_of,
    source_side,
    without_audited,
)
from mesh.lookup import Lookup
from mesh.policies.authorization import Authorization, Policy, PolicyMatch
from mesh.policies.calls import CallFacts
from mesh.policies.formulas import Formula
from mesh.policies.rules import rules_of
from mesh.policies.selection import Policies, may_select
from mesh.sameness import expand_intentions
from model.errors import RpcError
from model.kinds import EntryKind
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry as Entry
from model.structs.intentions import Intention, SourceIntention

_BySource = dict[tuple[ServiceRef, str], Intention]
"""The enforced intentions of an entry, by their source and peer."""
_ALLOW_NONE, _ALLOW_ALL = Policy("", "allow"), Policy("", "allow", (PolicyMatch(),))
"""Beside allow policies, intentions with exact names count for more."""


def check_audited(entry: Entry, lookup: Lookup, policies: Policies, default_allow: bool) -> None:
    """Raise RpcError if intentions in audit mode replace stored ones without which a call may be decided otherwise."""
    old = lookup(EntryKind.SERVICE_INTENTIONS, entry.name, entry.namespace)
    if old is None or not (replaced := _find_replaced(old, entry)):
        return
    destination = destination_of(entry)
    sides = (side for side in dict.fromkeys(covering_sides(destination)) if side != destination)
    wider = (lookup(EntryKind.SERVICE_INTENTIONS, side.name, side.namespace) for side in sides)
    kept = msgspec.structs.replace(entry, sources=[*replaced, *(entry.sources or ())], jwt=old.jwt)
    before, after, *shared = (_index(item, lookup) for item in (kept, entry, *filter(None, wider)))
    policies = [item for item in policies if entry.name == WILDCARD or may_select(item, entry.name, entry.namespace)]
    defaults = {default_allow, *(item.default_action == "allow" for item in policies if item.default_action)}
    has_policies = any(item.authorization and item.authorization.action == "allow" for item in policies)

    restrictions = ((), (_ALLOW_NONE,), (_ALLOW_ALL,)) if has_policies else ((),)

    def effect(intention: Intention | None, default: bool) -> list[Formula]:
        rules = rules_of([intention]) if intention else ()
        cases = (Authorization("", "", rules, default, policies=item) for item in restrictions)
        call = CallFacts(source_side(intention), peer=intention.source_peer) if intention else CallFacts()
        return [call.decide(case, is_http).is_denied for case in cases for is_http in (False, True)]

    callers = [key for index in (before, *shared) for key in index]
    for caller, peer in (*callers, (ServiceRef(PLAIN_CALLERS, entry.namespace), "")):
        first, second = (_find_deciding((index, *shared), caller, peer) for index in (before, after))
        possible = (True,) if caller.name == PLAIN_CALLERS else defaults
        if first is not second and any(effect(first, default) != effect(second, default) for default in possible):
            raise RpcError(
                f'Audit: this would replace an enforced intention, without which calls from "{caller}" to '
                f'"{destination}" may be denied or allowed otherwise than now. Audit an intention with a more exact '
                "source or destination, or delete the enforced one first"
            )


def _find_replaced(old: Entry, new: Entry) -> list[SourceIntention]:
    """Return the enforced sources whose callers or whose ID a source in audit mode takes."""

    def keys(source: SourceIntention) -> set[object]:
        return {(source_of(new, source), source.peer, source.sameness_group), *filter(None, [source.legacy_id])}

    audited = {key for source in new.sources or () if source.audit for key in keys(source)}
    return [source for source in without_audited(old).sources or () if keys(source) & audited]


def _index(entry: Entry, lookup: Lookup) -> _BySource:
    intentions = intentions_of([expand_intentions(without_audited(entry), lookup)])
    return {(source_side(intention), intention.source_peer): intention for intention in intentions}


def _find_deciding(indexes: Sequence[_BySource], caller: ServiceRef, peer: str) -> Intention | None:
    keys = [(side, peer) for side in covering_sides(caller)]
    return next((index[key] for index in indexes for key in keys if key in index), None)
