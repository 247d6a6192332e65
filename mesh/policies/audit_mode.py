"""Keeps an intention in audit mode from changing a decision, which it would by replacing an enforced one."""

from collections.abc import Sequence

import msgspec

from mesh.intentions import (
    EVERY_SERVICE,
    PLAIN_CALLERS,
    WILDCARD,
    destination_of,
    intentions_of,
    source_of,
    source_side,
    without_audited,
)
from mesh.lookup import Lookup
from mesh.policies.calls import intention_result
from mesh.policies.selection import Policies, may_select
from mesh.sameness import expand_intentions
from model.errors import RpcError
from model.kinds import EntryKind
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry as Entry
from model.structs.intentions import Intention, SourceIntention

_BySource = dict[tuple[ServiceRef, str], Intention]
"""The enforced intentions of an entry, by their source and peer."""


def check_audited(entry: Entry, lookup: Lookup, policies: Policies, default_allow: bool) -> None:
    """Raise RpcError if intentions in audit mode replace stored ones without which a call may be decided otherwise."""
    old = lookup(EntryKind.SERVICE_INTENTIONS, entry.name, entry.namespace)
    if old is None or not (replaced := _find_replaced(old, entry)):
        return
    destination = destination_of(entry)
    wider = (lookup(EntryKind.SERVICE_INTENTIONS, side.name, side.namespace) for side in _covering(destination)[1:])
    kept = msgspec.structs.replace(entry, sources=[*replaced, *(entry.sources or ())], jwt=old.jwt)
    before, after, *shared = (_index(item, lookup) for item in (kept, entry, *filter(None, wider)))
    policies = [item for item in policies if entry.name == WILDCARD or may_select(item, entry.name, entry.namespace)]
    defaults = {default_allow, *(item.default_action == "allow" for item in policies if item.default_action)}
    has_policies = any(item.authorization and item.authorization.action == "allow" for item in policies)

    def effect(intention: Intention | None, default: bool) -> object:
        if intention is not None and (intention.permissions or intention.jwt):
            return intention.action, intention.permissions, intention.jwt
        result = intention_result(intention, default)
        return result if has_policies else result.is_allowed  # Beside allow policies, exact names count for more.

    callers = [key for index in (before, *shared) for key in index]
    for caller, peer in (*callers, (ServiceRef(PLAIN_CALLERS, entry.namespace), "")):
        first, second = (_find_deciding((index, *shared), caller, peer) for index in (before, after))
        possible = (True,) if caller.name == PLAIN_CALLERS else defaults
        if any(effect(first, default) != effect(second, default) for default in possible):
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


def _covering(side: ServiceRef) -> list[ServiceRef]:
    """Return one side of an intention, and then the wildcards that cover it."""
    return list(dict.fromkeys((side, ServiceRef(WILDCARD, side.namespace), EVERY_SERVICE)))


def _index(entry: Entry, lookup: Lookup) -> _BySource:
    intentions = intentions_of([expand_intentions(without_audited(entry), lookup)])
    return {(source_side(intention), intention.source_peer): intention for intention in intentions}


def _find_deciding(indexes: Sequence[_BySource], caller: ServiceRef, peer: str) -> Intention | None:
    return next((index[side, peer] for index in indexes for side in _covering(caller) if (side, peer) in index), None)
