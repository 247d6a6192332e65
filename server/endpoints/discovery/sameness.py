"""Finds the instances of a service in the first member of a sameness group that has healthy ones."""

from collections.abc import Callable

import msgspec

from mesh.sameness import find_default_group, find_members
from model.errors import RpcError, SamenessGroupNotFound
from model.go.text import go_quote
from model.kinds import CRITICAL, PASSING, EntryKind
from model.namespaces import spelled
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import DEFAULT_GROUP, IndexedCheckServiceNodes, ServiceSpecificRequest
from model.structs.queries import PreparedQuery, QueryFailoverOptions, QueryFailoverTarget
from server.query.reads import Refusal
from server.query.selection import Selection
from server.state.store import Store


def lacks_groups_and_namespaces(store: Store) -> bool:
    """Return whether the cluster uses neither; it then refuses a reference to a group in the words of Consul."""
    return not store.namespaces.enabled and not store.config_entries.list_kind(EntryKind.SAMENESS_GROUP)[0]


def require_members(store: Store, group: str, watch: Watch | None = None) -> list[str]:
    """Return the members of a group in order. Raises SamenessGroupNotFound."""
    members = find_members(store.config_entries.lookup(watch), group)
    if not members:
        raise SamenessGroupNotFound(go_quote(group[:80]))
    return members


def default_group_index(store: Store, watch: Watch | None) -> int:
    """Return when the group to which services fail over by default was written; 0 if there is none."""
    groups = store.config_entries.rows_of_kind(EntryKind.SAMENESS_GROUP, watch)
    return max((group.modify_index for group in groups if group.default_for_failover), default=0)


def expand_query(store: Store, query: PreparedQuery, datacenter: str) -> PreparedQuery:
    """Return a query for the first member of its group, which fails over to the others. Raises RpcError."""
    service = query.service
    if not service.sameness_group:
        return query
    first, *others = require_members(store, service.sameness_group)
    namespace = spelled(service.namespace)
    targets = [QueryFailoverTarget("" if peer else datacenter, peer, namespace) for peer in others]
    service = msgspec.structs.replace(service, peer=first, failover=QueryFailoverOptions(targets=targets))
    return msgspec.structs.replace(query, service=service)


def find_in_group(
    store: Store,
    args: ServiceSpecificRequest,
    watch: Watch | None,
    select: Callable[[ServiceSpecificRequest], Selection | Refusal],
) -> IndexedCheckServiceNodes | Refusal:
    """Return the instances of the first member with a healthy one, or else of the first that has any.

    `select` reads those of one cluster. Raises RpcError.
    """
    if args.peer_name:
        raise RpcError("cannot specify both a peer and a sameness group")
    group = args.sameness_group
    if group == DEFAULT_GROUP:
        group = find_default_group(store.config_entries.list_kind(EntryKind.SAMENESS_GROUP, watch)[0])
    members = require_members(store, group, watch) if group else []
    index, hidden = store.config_entries.index_in(), False
    nodes: list[CheckServiceNode] = []
    for peer in members:
        selection = select(msgspec.structs.replace(args, peer_name=peer, sameness_group=""))
        if isinstance(selection, Refusal):
            return selection
        reply = selection.build_reply(store)
        assert isinstance(reply, IndexedCheckServiceNodes)
        index, hidden = max(index, reply.index), hidden or reply.results_filtered_by_acls
        if any(_is_healthy(row, args.only_passing) for row in reply.nodes or ()):
            nodes = reply.nodes or []
            break
        nodes = nodes or reply.nodes or []
    return IndexedCheckServiceNodes(nodes=nodes, index=index, results_filtered_by_acls=hidden)


def _is_healthy(row: CheckServiceNode, only_passing: bool) -> bool:
    return all(check.status == PASSING if only_passing else check.status != CRITICAL for check in row.checks or ())
