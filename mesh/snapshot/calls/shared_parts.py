"""What transparent proxies have in common: the parts for the calls that are redirected to them.

Those are most of a snapshot, and the same for most proxies. So a proxy does not compose them, but depends on
`SharedCalls`, which has all that they may be made of. See `docs/decisions/shared-calls.md`.
"""

import functools
from collections.abc import Hashable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar, cast

import msgspec

from mesh.requests import Part
from mesh.snapshot.calls.allowed_upstreams import AllowedUpstreams
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.parts import Cluster, Endpoint, FilterChain, Listener, NameServer, RouteTable, Snapshot, TrustBundle
from model.structs.catalog import ServiceRef, Upstream
from model.structs.workload_policy import PolicyEgress

T = TypeVar("T")


def intern(value: T) -> T:
    """Return the same object for equal values of recent calls, which then compare at once."""
    return cast(T, _find_first(cast(Hashable, value)))


@functools.lru_cache(64)
def _find_first(value: Hashable) -> Hashable:
    return value


class Hashed(Generic[T]):
    """A value with lists or dictionaries, as part of a key. It must not change."""

    __slots__ = ("_text", "value")

    def __init__(self, value: T) -> None:
        self.value, self._text = value, repr(value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Hashed) and self._text == other._text

    def __hash__(self) -> int:
        return hash(self._text)


class CallerProfile(Part, frozen=True):
    """The fields of a `Registration` that the parts for every called service depend on."""

    datacenter: str
    trust_domain: str
    reads_http: bool
    consul_version: str
    has_ipv6: bool
    recursors: tuple[Endpoint, ...] | None
    listener_port: int
    meta_keys: tuple[str, ...]
    config: Hashed[dict[str, Any]]


class Summary(NamedTuple):
    """All that a proxy's own composition reads of the shared one.

    With `questions` there are no parts yet: they depend on these, which each proxy has to answer for itself.
    """

    questions: frozenset[Dependency[Any]] = frozenset()
    peers: Mapping[str, TrustBundle] = {}
    problems: tuple[str, ...] = ()
    clusters: Mapping[str, str] = {}
    """The name of the first cluster of each service, by its label."""
    by_node: tuple[Cluster, ...] = ()
    """The clusters whose endpoints each proxy chooses itself."""
    lacks_class: bool = False
    """Whether there are no parts because the servers do not say what the class of callers may call."""


class CalledService(Part, frozen=True):
    """The chains for one service, and the names of all that they lead to. `name` is unique, also among peers."""

    name: str
    chains: tuple[FilterChain, ...]
    clusters: tuple[str, ...]
    routes: tuple[str, ...]


class Outline(msgspec.Struct, frozen=True, eq=False, weakref=True):
    """The shared parts without their endpoints. It stays the same object while only those change."""

    listeners: tuple[Listener, ...] = ()
    routes: Mapping[str, RouteTable] = {}
    clusters: Mapping[str, Cluster] = {}
    name_servers: tuple[NameServer, ...] = ()
    services: tuple[CalledService, ...] = ()
    """Which of those parts belong to which service."""
    declared: tuple[CalledService, ...] = ()
    """The services that an upstream or an `Egress` names."""
    general_clusters: tuple[str, ...] = ()
    general_routes: tuple[str, ...] = ()
    """The names of the parts for all other destinations."""


class Calls(msgspec.Struct, frozen=True, eq=False):
    """The result of a shared composition. Each field stays the same object while it does not change."""

    summary: Summary = Summary()
    outline: Outline = Outline()
    endpoints: dict[str, tuple[Endpoint, ...]] = {}


class SharedCalls(Dependency[Calls], frozen=True):
    """The parts for redirected calls. The agent composes them, once for all proxies with an equal dependency.

    `upstreams` are those of the registration that may have virtual addresses, `destinations` the allowed services for
    addresses outside the mesh, and `answers` those to earlier `Summary.questions`.

    If `allowed` has only a class, which is in `namespace`, they are the parts for whatever that class may call, and
    their summary lacks the `clusters`. A proxy then needs no new composition when services come and go.
    """

    profile: CallerProfile
    upstreams: Hashed[list[Upstream]]
    egress: Hashed[PolicyEgress]
    allowed: AllowedUpstreams = AllowedUpstreams()
    destinations: tuple[ServiceRef, ...] = ()
    answers: frozenset[tuple[Dependency[Any], Any]] = frozenset()

    def __str__(self) -> str:
        if self.allowed.caller_class is not None:
            return "the calls of a class"
        return f"the calls to {len(self.allowed.services)} services"


class TransparentSnapshot(Snapshot, frozen=True):
    """A snapshot whose other fields have only the proxy's own parts, which hide shared ones of the same name."""

    calls: Calls = Calls()

    def find_cluster(self, name: str) -> Cluster | None:
        return super().find_cluster(name) or self.calls.outline.clusters.get(name)

    def own_part(self) -> Snapshot:
        return Snapshot(*msgspec.structs.astuple(self)[:-1])

    def whole(self) -> Snapshot:
        outline = self.calls.outline
        return msgspec.structs.replace(
            self.own_part(),
            listeners=(*self.listeners, *outline.listeners),
            routes=_overlay(self.routes, outline.routes),
            clusters=_overlay(self.clusters, outline.clusters),
            endpoints=self.calls.endpoints | self.endpoints,
            name_servers=(*self.name_servers, *outline.name_servers),
        )


def _overlay(own: tuple[Any, ...], shared: Mapping[str, T]) -> tuple[T, ...]:
    hidden = {item.name for item in own}
    return (*own, *(item for name, item in shared.items() if name not in hidden))
