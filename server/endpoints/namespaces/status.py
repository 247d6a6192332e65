"""Namespace.Status: whether namespaces are enabled, and whether one of them still exists."""

from model.store.watches import Watch
from model.structs.namespace import NamespaceQuery, NamespaceStatus
from server.query.context import Context
from server.query.registry import read


@read("Namespace.Status")
def status(context: Context, args: NamespaceQuery, watch: Watch | None) -> NamespaceStatus:
    """Return whether namespaces are enabled, and the ID of the one that is named.

    It needs no token: the servers' gossip tags say the former, and the tokens of a deleted namespace are gone.
    """
    namespaces = context.fsm.store.namespaces
    row, index = namespaces.get(args.name, watch)
    identifier = row.id if row is not None and row.deleted_at is None else ""
    return NamespaceStatus(enabled=namespaces.enabled, id=identifier, index=index)
