"""Finds the documents whose routes the servers have not bound to their gateways. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from mesh.documents.document import Problem, Reference
from model.names import EntryKey

Routes = Mapping[EntryKey, Sequence[Reference]]
"""The documents of each http-route and tcp-route."""


def list_unbound(routes: Routes, entries: Mapping[EntryKey, Any], known: Sequence[Problem]) -> Iterator[Problem]:
    """Yield a problem for each such document, unless a `known` one says why."""
    refused = {problem.document for problem in known if problem.refused}
    remarked = {problem.document for problem in known}
    for key in sorted(routes.keys() & entries.keys()):
        failed = [item for item in entries[key].status.conditions or () if item.status == "False"]
        unbound = [item for item in failed if item.type == "Bound"]
        if unbound:
            cause = next((item for item in failed if item.type == "Accepted"), unbound[0])
            explained = remarked if cause.reason == "GatewayNotFound" else refused
            reason = f"has no effect at {unbound[0].resource.name}: {cause.message}"
            yield from (Problem(item, "", reason, refused=True) for item in routes[key] if item not in explained)


def awaits_binding(routes: Routes, entries: Mapping[EntryKey, Any]) -> bool:
    """Return whether the servers have yet to bind a route; they do so shortly after it is written."""
    return any(not entries[key].status.conditions for key in routes.keys() & entries.keys())
