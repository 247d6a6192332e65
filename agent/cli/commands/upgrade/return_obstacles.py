"""Finds what a datacenter has used that the previous release lacks. Pure."""

from collections.abc import Iterator

from agent.cli.commands.migrate.findings import MUST, Finding
from model.compat.log_formats import CURRENT_FORMAT, USED_PREFIX
from model.errors import RpcError
from model.feature_gates import FEATURES, GATES_OF_THIS_RELEASE, SHARED_EXPORTS
from model.generations import PROMOTE
from model.structs.queries import PreparedQuery
from server.state.feature_gates import is_enabled
from server.state.generation import read_generation
from server.state.peering_deletions import list_deletions
from server.state.query_templates import check_expressions
from server.state.revocations import ROOTS_KEY, read_revocation
from server.state.store import Store

_WAIT = "Wait until `lictor check` no longer reports it."
_FIRST_WITH_ROWS = "0.9"
"""Its predecessor ignores the rows about features that were used, so only what is still stored counts."""


def find_obstacles(store: Store) -> Iterator[Finding]:
    """Yield all that the previous release would drop or ignore."""
    for row in store.metadata.rows.with_prefix(f"{USED_PREFIX}{CURRENT_FORMAT}/"):
        if row.value != _FIRST_WITH_ROWS:
            text = "have been written, so the previous release refuses the data"
            yield Finding(MUST, row.key.rpartition("/")[2], text, "Return with a snapshot from before the upgrade.")
    for query in store.queries.rows:
        if _has_expressions(query):
            text = "has a template with operators or literals, which the previous release would drop"
            yield Finding(MUST, f"query {query.name or query.id}", text, "Delete it, or write it without them.")
    for name in GATES_OF_THIS_RELEASE:
        if name != SHARED_EXPORTS and is_enabled(store, name):  # That one keeps what the previous release does.
            text = f"is enabled, and would be ignored: {FEATURES[name].description}"
            yield Finding(MUST, f"feature gate {name}", text, "Disable it, and check that your calls are still right.")
    if read_generation(store).is_copy:
        text = "is a copy, which the previous release does not keep from its original"
        yield Finding(MUST, "this cluster", text, f"If the original is lost, run `{PROMOTE}`.")
    if not read_revocation(store, ROOTS_KEY).is_confirmed:
        yield Finding(MUST, "the revocation of roots", "would not be completed", _WAIT)
    for deletion in list_deletions(store).values():
        yield Finding(MUST, f"peer {deletion.name}", "would not be told of its deletion", _WAIT)
    for peering in store.peerings.rows:
        if peering.manual_server_addresses:
            text = "would be dialled at its servers' own addresses, not at the external ones"
            yield Finding(MUST, f"peer {peering.name}", text, "Establish the peering again after the return.")


def _has_expressions(query: PreparedQuery) -> bool:
    try:
        return check_expressions(query)
    except RpcError:
        return False  # Only an earlier release can have stored it.
