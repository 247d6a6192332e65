"""Failover of prepared queries: to other namespaces or datacenters, or to services that peers export."""

import logging
from collections.abc import Callable, Sequence

import msgspec

from model.errors import NoPathToDatacenter, RpcError
from model.namespaces import Stored, stored
from model.structs.catalog import CheckServiceNode
from model.structs.queries import (
    PreparedQuery,
    PreparedQueryExecuteRemoteRequest,
    PreparedQueryExecuteRequest,
    PreparedQueryExecuteResponse,
    QueryFailoverOptions,
    QueryFailoverTarget,
)
from server.query.context import Context
from server.query.datacenters import without_local_token

log = logging.getLogger("lictor.server")


def failover_targets(failover: QueryFailoverOptions, datacenters: Sequence[str]) -> list[QueryFailoverTarget]:
    """Return the failover targets in order. `datacenters` are all known ones, nearest first, with the local one.

    Unknown datacenters are left out, and so is the local one unless the target names a namespace.
    """
    if failover.targets:
        candidates = list(failover.targets)
    else:
        other_datacenters = list(datacenters[1:])
        names = other_datacenters[: failover.nearest_n] + list(failover.datacenters or ())
        candidates = [QueryFailoverTarget(datacenter=name) for name in dict.fromkeys(names)]
    known_datacenters = set(datacenters[1:])
    return [
        target for target in candidates if _is_local(target, datacenters[0]) or target.datacenter in known_datacenters
    ]


def _is_local(target: QueryFailoverTarget, datacenter: str) -> bool:
    """Return whether this datacenter's state has the instances of a target."""
    return bool(target.peer or (target.namespace and target.datacenter in ("", datacenter)))


async def execute_failover(
    context: Context,
    args: PreparedQueryExecuteRequest,
    query: PreparedQuery,
    result: PreparedQueryExecuteResponse,
    find_here: Callable[[str, Stored], list[CheckServiceNode]],
) -> PreparedQueryExecuteResponse:
    """Return the result of the first target with instances; or of the last target if none has any.

    `find_here(peer, namespace)` returns the instances that were imported from a peer, or for "" the local ones.
    """
    local = context.datacenter
    datacenters = [local, *(name for name in context.datacenters() if name != local)]
    for number, target in enumerate(failover_targets(query.service.failover, datacenters), 1):
        namespace = stored(target.namespace or query.service.namespace)
        if _is_local(target, local):
            nodes, datacenter = find_here(target.peer, namespace), "" if target.peer else local
            result = msgspec.structs.replace(
                result, nodes=nodes, datacenter=datacenter, peer_name=target.peer, failovers=number, namespace=namespace
            )
            if nodes:
                break
            continue
        service = msgspec.structs.replace(query.service, peer="", namespace=namespace)
        request = PreparedQueryExecuteRemoteRequest(
            connect=args.connect,
            datacenter=target.datacenter,
            limit=args.limit,
            query=msgspec.structs.replace(query, service=service),
            token=args.token,
            allow_stale=args.allow_stale,
            require_consistent=args.require_consistent,
        )
        result = msgspec.structs.replace(result, failovers=number)
        try:
            reply = await _execute_remote(context, without_local_token(context, request))
            if reply.namespace != namespace:  # An older server has ignored the field.
                raise RpcError("its servers do not support namespaces")
        except RpcError as error:
            log.warning(
                "Failed querying for service in datacenter: service=%s datacenter=%s error=%s",
                *(query.service.service, target.datacenter, error),
            )
            continue
        result = msgspec.structs.replace(
            result,
            nodes=reply.nodes,
            dns=reply.dns,
            datacenter=reply.datacenter or target.datacenter,
            peer_name="",
            results_filtered_by_acls=reply.results_filtered_by_acls,
            namespace=namespace,
        )
        if reply.nodes:
            break
    return result


async def _execute_remote(context: Context, request: PreparedQueryExecuteRemoteRequest) -> PreparedQueryExecuteResponse:
    failure: RpcError = NoPathToDatacenter()
    for address in context.route(request.datacenter):
        try:
            reply: PreparedQueryExecuteResponse = await context.forward("PreparedQuery.ExecuteRemote", request, address)
            return reply
        except ConnectionError as error:
            failure = RpcError(str(error))
    raise failure
