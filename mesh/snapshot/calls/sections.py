"""Reuses the parts for one called service while their inputs stay the same.

A transparent proxy may call every service, and most changes concern one of them.
"""

from collections.abc import Callable, Hashable, Iterable
from typing import Any, TypeVarTuple

from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft, Section
from mesh.snapshot.parts import FilterChain
from model.budget import charge

Inputs = TypeVarTuple("Inputs")
_MISSING = object()


def add_section(
    draft: Draft, key: Hashable, make: Callable[[Draft, *Inputs], list[FilterChain]], *inputs: *Inputs
) -> tuple[FilterChain, ...]:
    """Add what `make` adds to an empty draft, and return its chains. It may depend only on its arguments."""
    section = draft.earlier.get(key)
    if section is None or section.inputs != inputs or section.results != _find_results(draft, section.dependencies):
        own = draft.begin_section()
        chains = tuple(make(own, *inputs))
        section = Section(
            inputs,
            tuple(own.dependencies),
            _find_results(draft, own.dependencies),
            chains,
            own.clusters,
            own.endpoints,
            own.routes,
            own.peers,
            own.problems,
        )
    charge(10 * len(section.dependencies))
    draft.sections[key] = section
    draft.dependencies.update(section.dependencies)
    draft.missing = draft.missing or any(result is _MISSING for result in section.results)
    for name, cluster in section.clusters.items():
        draft.clusters.setdefault(name, cluster)
    for name, endpoints in section.endpoints.items():
        if not endpoints or name not in draft.endpoints:  # A failover leaves out those that are a last resort.
            draft.endpoints[name] = endpoints
    draft.routes.update(section.routes)
    draft.peers.update(section.peers)
    for problem in section.problems:
        draft.add_problem(problem)
    return section.chains


def _find_results(draft: Draft, dependencies: Iterable[Dependency[Any]]) -> tuple[object, ...]:
    return tuple([draft.results.get(dependency, _MISSING) for dependency in dependencies])
