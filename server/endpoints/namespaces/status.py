"""Namespace.Status: whether namespaces are enabled."""

from model.store.watches import Watch
from model.structs.namespace import NamespaceQuery, NamespaceStatus
from server.query.context import Context
from server.query.registry import read


@read("Namespace.Status")
def status(context: Context, args: NamespaceQuery, watch: Watch | None) -> NamespaceStatus:
    """Return whether namespaces are enabled. It needs no token: the servers' gossip tags say the same."""
    namespaces = context.fsm.store.namespaces
    return NamespaceStatus(enabled=namespaces.enabled, index=namespaces.get("", watch)[1])
