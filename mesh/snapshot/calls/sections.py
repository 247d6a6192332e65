"""Reuses what was composed for one called service while its inputs stay the same, also for other callers.

A transparent proxy may call every service, and most changes concern one of them.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Generic, TypeVar, TypeVarTuple
from weakref import WeakValueDictionary

import msgspec

from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft, find_results
from mesh.snapshot.parts import Cluster, Endpoint, RouteTable, TrustBundle

T = TypeVar("T")
Inputs = TypeVarTuple("Inputs")


class Section(msgspec.Struct, Generic[T], frozen=True, eq=False, weakref=True):
    """The `value` that a function has returned, what it has added to an empty draft, and all that it has read."""

    inputs: object
    dependencies: frozenset[Dependency[Any]]
    results: tuple[object, ...]
    is_missing: bool
    value: T
    clusters: Mapping[str, Cluster]
    endpoints: Mapping[str, tuple[Endpoint, ...]]
    routes: Mapping[str, RouteTable]
    peers: Mapping[str, TrustBundle]
    problems: Sequence[str]

    def has_same_outline(self, other: "Section[T]") -> bool:
        """Return whether another section differs at most in its value, and in the endpoints that its clusters have."""
        return self._outline() == other._outline()

    def _outline(self) -> tuple[object, ...]:
        parts = self.clusters, self.endpoints.keys(), self.routes, self.peers, self.problems
        return self.dependencies, self.is_missing, *parts


_LATEST = WeakValueDictionary[Hashable, Section[Any]]()
"""The last complete section of each key, while any composition holds it."""


def compose_section(
    draft: Draft, key: Hashable, earlier: Section[T] | None, make: Callable[[Draft, *Inputs], T], *inputs: *Inputs
) -> Section[T]:
    """Return the section that `make` composes; it may depend only on its arguments.

    Drafts with the same `key` must have the same registration.
    """
    for known in (earlier, _LATEST.get(key)):
        if (
            known is not None
            and known.inputs == inputs
            and known.results == find_results(draft.results, known.dependencies)
        ):
            return known
    own = Draft(draft.registration, draft.results, is_shared=True)
    value = make(own, *inputs)
    dependencies = frozenset(own.dependencies)
    section = Section(
        inputs,
        dependencies,
        find_results(draft.results, dependencies),
        own.missing,
        value,
        own.clusters,
        own.endpoints,
        own.routes,
        own.peers,
        own.problems,
    )
    if not own.missing:
        _LATEST[key] = section
    return section
