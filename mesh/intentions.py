"""Intentions: their precedence, and the decision for a source and a destination.

An exact name beats `*`, and the destination's side weighs more than the source's. The first intention that matches
decides; without one the default does.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Generic, NamedTuple, Protocol, TypeVar

import msgspec

from mesh.snapshot.requests import JwtRequirement, Permission, RequestMatch, Rule, header_match
from model.kinds import EntryKind
from model.names import ServiceName
from model.namespaces import DEFAULT_NAMESPACE
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import Intention, IntentionJWTRequirement, IntentionPermission, SourceIntention

WILDCARD = "*"
PLAIN_CALLERS = "plain.callers"
"""The source name that matches only callers without TLS."""


def precedence(source: str, destination: str) -> int:
    """Return the precedence of an intention: from 9 for two exact names down to 5 for two wildcards."""
    if destination != WILDCARD:
        return 9 if source != WILDCARD else 8
    return 6 if source != WILDCARD else 5


def as_intention(entry: ServiceIntentionsConfigEntry, source: SourceIntention) -> Intention:
    """Return one source of an entry as an intention of its own."""
    intention = Intention(
        id=source.legacy_id,
        description=source.description,
        source_ns=DEFAULT_NAMESPACE,
        source_name=source.name,
        source_peer=source.peer,
        destination_ns=DEFAULT_NAMESPACE,
        destination_name=entry.name,
        source_type=source.type or "consul",
        action=source.action,
        permissions=source.permissions,
        jwt=entry.jwt,
        meta=(source.legacy_meta if source.legacy_id else entry.meta) or None,
        precedence=precedence(source.name, entry.name),
        created_at=source.legacy_create_time or Intention().created_at,
        updated_at=source.legacy_update_time or Intention().updated_at,
        create_index=entry.create_index,
        modify_index=entry.modify_index,
    )
    return msgspec.structs.replace(intention, hash=_legacy_hash(intention)) if source.legacy_id else intention


def _legacy_hash(intention: Intention) -> bytes:
    """Return the hash of an intention with an ID, as Consul computes it."""
    parts = [intention.id, intention.description, intention.source_ns, intention.source_name]
    parts += [intention.destination_ns, intention.destination_name, intention.source_type, intention.action]
    meta = "".join(key + value for key, value in sorted((intention.meta or {}).items()))
    text = [part.encode("utf-8", "surrogateescape") for part in ("".join(parts), meta)]
    content = text[0] + intention.precedence.to_bytes(8, "little") + text[1]
    return hashlib.blake2b(content, digest_size=32).digest()


def intentions_of(entries: Iterable[ServiceIntentionsConfigEntry]) -> list[Intention]:
    """Return all intentions by precedence."""
    intentions = [as_intention(entry, source) for entry in entries for source in entry.sources or ()]
    return sorted(intentions, key=sort_key)


def sort_key(intention: Intention) -> tuple[int, str, str, str]:
    """Return a key that sorts intentions: higher precedence first, then by names, those about peers last."""
    return -intention.precedence, intention.source_peer, intention.source_name, intention.destination_name


def for_destination(intentions: Iterable[Intention], name: str) -> list[Intention]:
    """Return the intentions that apply to calls to `name`, in order.

    Service names are case-insensitive: an intention for `web` also applies to a service that is registered as `Web`,
    unless there is one for that exact name. It is returned under that name, which is what proxies of every version look
    for.
    """
    destination = ServiceName(name)
    matches = [
        intention
        for intention in intentions
        if intention.destination_name == WILDCARD or ServiceName(intention.destination_name) == destination
    ]
    if any(intention.destination_name == name for intention in matches):
        return [intention for intention in matches if intention.destination_name in (name, WILDCARD)]
    return [
        intention
        if intention.destination_name == WILDCARD
        else msgspec.structs.replace(intention, destination_name=name)
        for intention in matches
    ]


def for_source(intentions: Iterable[Intention], name: str) -> list[Intention]:
    """Return the intentions that apply to calls from `name`, in order."""
    return [intention for intention in intentions if intention.source_name in (name, WILDCARD)]


class IntentionLike(Protocol):
    """An `Intention`, or a `Rule` of a proxy's snapshot."""

    @property
    def source_name(self) -> str: ...
    @property
    def source_peer(self) -> str: ...
    @property
    def destination_name(self) -> str: ...
    @property
    def action(self) -> str: ...
    @property
    def permissions(self) -> Sequence[object] | None: ...


J = TypeVar("J", bound=IntentionLike)


class Decision(NamedTuple, Generic[J]):
    """Whether a connection may be opened, and the deciding intention; None when the default applies."""

    allowed: bool
    by: J | None


def decide(ordered: Iterable[J], source: str, destination: str, default_allow: bool, peer: str = "") -> Decision[J]:
    """Decide whether `source`, a service of this cluster or of a peer, may open a connection to `destination`.

    The first of the `ordered` intentions that matches both decides. One with permissions applies to HTTP requests, so
    it does not allow a connection as such.
    """
    for intention in ordered:
        if (
            intention.source_peer == peer
            and intention.source_name in (source, WILDCARD)
            and intention.destination_name in (destination, WILDCARD)
        ):
            return Decision(intention.action == "allow" and not intention.permissions, intention)
    return Decision(default_allow, None)


def plain_intention(ordered: Iterable[J], destination: str) -> J | None:
    """Return the intention that applies to callers without TLS; without one they are allowed."""
    return decide(ordered, PLAIN_CALLERS, destination, default_allow=True).by


def rules_of(ordered: Iterable[Intention]) -> tuple[Rule, ...]:
    """Return intentions as rules for the proxy of their destination."""
    return tuple(
        Rule(
            source_name=intention.source_name,
            destination_name=intention.destination_name,
            source_peer=intention.source_peer,
            action=intention.action,
            permissions=tuple(_permission(permission) for permission in intention.permissions or ()),
            jwt=jwt_requirements(intention.jwt),
        )
        for intention in ordered
    )


def jwt_requirements(requirement: IntentionJWTRequirement | None) -> tuple[JwtRequirement, ...]:
    """Return the accepted tokens, one of which a request must have."""
    providers = (requirement.providers if requirement is not None else None) or ()
    return tuple(
        JwtRequirement(
            provider.name, tuple((tuple(claim.path or ()), claim.value) for claim in provider.verify_claims or ())
        )
        for provider in providers
    )


def _permission(permission: IntentionPermission) -> Permission:
    http = permission.http
    if http is None:
        return Permission(permission.action, jwt=jwt_requirements(permission.jwt))
    return Permission(
        permission.action,
        RequestMatch(
            path_exact=http.path_exact,
            path_prefix=http.path_prefix,
            path_regex=http.path_regex,
            methods=tuple(http.methods or ()),
            headers=tuple(
                msgspec.structs.replace(header_match(header), contains=header.contains, ignores_case=header.ignore_case)
                for header in http.header or ()
            ),
        ),
        jwt_requirements(permission.jwt),
    )


def with_source(entry: ServiceIntentionsConfigEntry, source: SourceIntention) -> ServiceIntentionsConfigEntry:
    """Return the entry with a source added, or replaced under its name."""
    sources = list(entry.sources or ())
    for position, other in enumerate(sources):
        if (other.name, other.peer) == (source.name, source.peer):
            sources[position] = source
            break
    else:
        sources.append(source)
    return normalize_intentions(msgspec.structs.replace(entry, sources=sources))


def normalize_intentions(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Return the entry with types and precedences filled in, and its sources sorted by precedence."""
    sources = [
        msgspec.structs.replace(source, type=source.type or "consul", precedence=precedence(source.name, entry.name))
        for source in entry.sources or ()
    ]
    sources.sort(key=lambda source: -source.precedence)
    return msgspec.structs.replace(entry, kind=EntryKind.SERVICE_INTENTIONS, sources=sources)
