"""Merges the intentions of documents with manual ones.

No document overrides a manual intention: a manual denial takes precedence over what documents allow.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple, TypeVar

import msgspec

from mesh.documents.document import Document
from mesh.intentions import WILDCARD, without_audited
from mesh.naming import service_label, split_label
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, qualified, spelled, stored
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import KINDS_BY_TYPE, ConfigEntry
from model.structs.intentions import (
    SourceIntention,
    is_lockout,
)

AnyEntry = TypeVar("AnyEntry", bound=ConfigEntry)


class Origin(NamedTuple):
    """Where the callers of an intention are. Rules name only those `HERE`: in the destination's namespace."""

    peer: str = ""
    sameness_group: str = ""
    namespace: str = ""

    def denial(self, name: str) -> SourceIntention:
        """Return the intention that denies one of these callers."""
        return SourceIntention(
            name=name, action="deny", peer=self.peer, sameness_group=self.sameness_group, namespace=self.namespace
        )


HERE, ANYWHERE = Origin(), Origin(namespace=ANY_NAMESPACE)


def origin_of(source: SourceIntention) -> Origin:
    """Return where the callers of an intention are; see `namespaces.with_relative_sources`."""
    return Origin(source.peer, source.sameness_group, source.namespace)


def wildcard_of(service: str) -> str:
    """Return the label for all services in the namespace of a service."""
    return service_label(WILDCARD, split_label(service)[1])


class Baseline(NamedTuple):
    """The state without any document.

    It has the manual entries by kind and name, and the default for calls without an intention.
    """

    entries: Mapping[EntryKey, ConfigEntry] = {}
    default_allow: bool = True
    unusable: Mapping[str, str] = {}
    """Why conditions on requests cannot be stored for some services, by their names."""
    for_all_namespaces: Sequence[SourceIntention] = ()
    """The intentions whose destination is `*/*`."""
    has_namespaces: bool = False

    def find(self, kind: type[AnyEntry], name: str) -> AnyEntry | None:
        """Return a manual entry."""
        entry = self.entries.get(EntryKey(KINDS_BY_TYPE[kind], name))
        return entry if isinstance(entry, kind) else None

    def list_sources(self, service: str) -> Sequence[SourceIntention]:
        """Return the manual intentions for a service that are enforced."""
        entry = self.find(ServiceIntentionsConfigEntry, service)
        return (without_audited(entry).sources if entry is not None else None) or ()

    def sources_of(self, service: str, origin: Origin = HERE) -> dict[str, SourceIntention]:
        """Return the manual intentions for a service's callers of one origin."""
        return {source.name: source for source in self.list_sources(service) if origin_of(source) == origin}

    def _list_widest(self, service: str) -> list[SourceIntention]:
        """Return the intentions whose destination is `*/*`, with sources that are relative to a service."""
        own = split_label(service)[1]
        return [
            source
            if source.peer
            else msgspec.structs.replace(
                source, namespace="" if stored(source.namespace) == own else spelled(source.namespace)
            )
            for source in self.for_all_namespaces
            if not source.audit
        ]

    def inherited_by(self, service: str, with_own: bool) -> dict[str, SourceIntention]:
        """Return the intentions for many destinations that decide about the callers `HERE`, by name.

        `with_own` includes the service's intention from `*/*`, which comes before them.
        """
        wildcard = wildcard_of(service)
        common = [self.sources_of(wildcard, origin) for origin in (HERE, ANYWHERE)] if service != wildcard else []
        widest = [
            {source.name: source for source in self._list_widest(service) if origin_of(source) == origin}
            for origin in (HERE, ANYWHERE)
        ]
        result = self.sources_of(service, ANYWHERE) if with_own else {}
        for sources in (*common, *widest):
            if WILDCARD not in result:
                result = sources | result
        return result

    def inherited_elsewhere(self, service: str) -> list[SourceIntention]:
        """Return the intentions for many destinations that decide about a service's callers in other namespaces."""
        decided = {(source.name, origin_of(source)) for source in self.list_sources(service)}
        result = []
        for sources in (self.list_sources(wildcard_of(service)), self._list_widest(service)):
            inherited = [
                SourceIntention(name=source.name, namespace=source.namespace, action=source.action)
                for source in sources
                if (origin := origin_of(source)).namespace
                and not (origin.peer or origin.sameness_group)
                and decided.isdisjoint([(source.name, origin), (WILDCARD, origin), (WILDCARD, ANYWHERE)])
            ]
            decided.update((source.name, origin_of(source)) for source in inherited)
            result += inherited
        return result


class Caller(NamedTuple):
    """A service of this cluster, of a peer, or of a sameness group."""

    name: str
    origin: Origin = HERE

    def __str__(self) -> str:
        peer, group, namespace = self.origin
        place = f" of the peer {peer}" if peer else f" of the sameness group {group}" if group else ""
        return qualified(self.name, namespace) + place


class MergedIntentions(NamedTuple):
    """The intentions of a service.

    `held` are callers that documents allow something but manual intentions deny entirely. `kept` are callers that
    manual intentions allow something but documents do not. `overruled` are callers whose manual intentions make the
    documents ineffective.
    """

    entry: ServiceIntentionsConfigEntry
    held: tuple[Caller, ...] = ()
    kept: tuple[Caller, ...] = ()
    overruled: tuple[str, ...] = ()


def add_audited(
    sources: Iterable[SourceIntention], *entries: ServiceIntentionsConfigEntry | None
) -> list[SourceIntention]:
    """Add the entries' intentions in audit mode, which take no part in merging, for callers that have no other."""
    result = list(sources)
    named = {(source.name, origin_of(source)) for source in result}
    for source in (source for entry in filter(None, entries) for source in entry.sources or () if source.audit):
        if (key := (source.name, origin_of(source))) not in named:
            named.add(key)
            result.append(source)
    return result


def compose_entry(service: str, sources: Sequence[SourceIntention]) -> ServiceIntentionsConfigEntry:
    """Compose the entry with the intentions of a service."""
    return ServiceIntentionsConfigEntry(kind=EntryKind.SERVICE_INTENTIONS, name=service, sources=list(sources))


def denies_all(source: SourceIntention | None) -> bool:
    """Return whether there is an intention, and it denies its callers entirely."""
    return source is not None and source.action == "deny" and not source.permissions


def keep_denials(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry | None:
    """Return an entry with only its denials; None if there are none, and the same object if nothing changes."""
    denials = [source for source in entry.sources or () if denies_all(source)]
    if len(denials) == len(entry.sources or ()):
        return entry
    return msgspec.structs.replace(entry, sources=denials) if denials else None


def without_requests(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Return an entry in which the callers that need permissions or a token are denied."""
    sources = [
        msgspec.structs.replace(source, action="deny", permissions=None) if source.permissions or entry.jwt else source
        for source in entry.sources or ()
    ]
    return msgspec.structs.replace(entry, sources=sources, jwt=None)


def merge_native_intentions(entry: ServiceIntentionsConfigEntry, baseline: Baseline) -> MergedIntentions:
    """Merge a document's native intentions with the manual ones, separately for each origin of callers."""
    present = baseline.find(ServiceIntentionsConfigEntry, entry.name)
    rows = [*(entry.sources or ()), *((present.sources if present is not None else None) or ())]
    merged = [_merge_native(entry, baseline, origin) for origin in sorted({HERE, *map(origin_of, rows)})]
    sources = add_audited((source for item in merged for source in item.entry.sources or ()), entry, present)
    return MergedIntentions(
        msgspec.structs.replace(entry, sources=sources),
        tuple(caller for item in merged for caller in item.held),
        tuple(caller for item in merged for caller in item.kept),
        tuple(name for item in merged for name in item.overruled),
    )


def _merge_native(entry: ServiceIntentionsConfigEntry, baseline: Baseline, origin: Origin) -> MergedIntentions:
    documented = {source.name: source for source in without_audited(entry).sources or () if origin_of(source) == origin}
    return merge_manual(
        entry.name,
        documented,
        baseline.sources_of(entry.name, origin),
        frozenset(),
        documented.keys() - {WILDCARD},
        lambda source: documented[source.name] if denies_all(documented.get(source.name)) else source,
        origin,
    )


def merge_manual(
    service: str,
    documented: Mapping[str, SourceIntention],
    manual: Mapping[str, SourceIntention],
    denied: AbstractSet[str],
    names: AbstractSet[str],
    restrict: Callable[[SourceIntention], SourceIntention],
    origin: Origin = HERE,
) -> MergedIntentions:
    """Merge the intentions of documents with manual ones.

    Manual denials stay, and so does what manual intentions allow, except where documents deny it (`restrict`), or name
    the caller themselves.
    """
    denied_names = denied | {name for name, source in manual.items() if denies_all(source)}
    if WILDCARD in denied_names:
        denied_names |= documented.keys() - manual.keys()
    denials = {name: manual.get(name) or origin.denial(name) for name in denied_names}
    sources = {**documented, **denials}
    held = [
        Caller(name, origin) for name, source in documented.items() if name in denied_names and not denies_all(source)
    ]
    manually_allowed: list[Caller] = []
    overruled: list[str] = []
    for name, source in manual.items():
        if name in denied_names or (name in names and not source.permissions):
            continue
        sources[name] = restrict(source)
        others = documented.get(name) or documented.get(WILDCARD)
        if others is None or denies_all(sources[name]) or _are_equivalent(sources[name], others):
            continue
        if name == WILDCARD or name in names:
            overruled.append(str(Caller(name, origin)))
        else:
            manually_allowed.append(Caller(name, origin))
    return MergedIntentions(
        compose_entry(service, [*sources.values()]), tuple(held), tuple(manually_allowed), tuple(overruled)
    )


def _are_equivalent(first: SourceIntention, second: SourceIntention) -> bool:
    return (first.action, first.permissions or None) == (second.action, second.permissions or None)


def report_other_intentions(
    document: Document, service: str, merged: MergedIntentions, origin: Document | None = None
) -> None:
    """Report the callers whose manual intentions, or those of the document `origin`, differ from the rules."""
    reasons = [(item, f"does not let {item} call {service}, which an intention denies") for item in merged.held]
    reasons += [
        (item, f"does not keep {item} from calling {service}, which an intention allows") for item in merged.kept
    ]
    lockouts = {Caller(item.name, origin_of(item)) for item in merged.entry.sources or () if is_lockout(item)}
    for caller, reason in reasons:
        author = f"in {origin.reference}" if origin else describe_manual(caller, service, caller in lockouts)
        document.note("", f"{reason} {author}")


def describe_manual(caller: Caller, service: str, is_locked_out: bool) -> str:
    """Return the end of a message about a manual intention: its origin, and for a local caller how to delete it."""
    if is_locked_out:
        return f"since a deletion locked it out: lictor intention delete -unlock '{caller}' '{service}'"
    is_remote = caller.origin.peer or caller.origin.sameness_group
    return "that was made by hand" + ("" if is_remote else f": lictor intention delete '{caller}' '{service}'")
