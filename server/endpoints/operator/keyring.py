"""Internal.KeyringOperation: the gossip keys of the WAN pool and of the pools of all datacenters."""

import asyncio

import msgspec

from gossip.keyring import KeyringError
from gossip.serf import key_queries
from gossip.serf.key_queries import KeyReport, decode_key
from gossip.wire import GossipError
from model.acl.authorizer import Access
from model.errors import NoPathToDatacenter, RpcError
from model.structs.operator import KeyringRequest, KeyringResponse, KeyringResponses
from server.endpoints.membership.calls import find_servers_with_other_segments
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local

ACCESS: dict[str, Access] = {"list": "read", "install": "write", "use": "write", "remove": "write"}
QUERIES = {
    "list": key_queries.LIST,
    "install": key_queries.INSTALL,
    "use": key_queries.USE,
    "remove": key_queries.REMOVE,
}


@local("Internal.KeyringOperation")
async def keyring(context: Context, args: KeyringRequest) -> KeyringResponses:
    """List the keys or change them: in the WAN pool first, then in each segment, then in the other datacenters.

    Raises RpcError for an unknown operation, and for a change that is to be local only.
    """
    access = ACCESS.get(args.operation)
    if access is None:
        raise RpcError(f"unknown keyring operation {args.operation!r}")
    if args.local_only and args.operation != "list":
        raise RpcError("argument 'LocalOnly' can only be used for list requests")
    authorizer(context, args).require("keyring", access)
    if access == "write" and (others := find_servers_with_other_segments(context)):  # Their clients would be left out.
        raise RpcError(f"the segments of {', '.join(others)} differ from {context.node_name}'s: make them equal first")
    all_datacenters = not args.local_only and not args.forwarded
    responses = []
    if all_datacenters and context.in_wan_pool:
        responses.append(await _query_pool(context, args, wan=True))
    segments = ("", *sorted(context.segments.started))
    responses += await asyncio.gather(*(_query_pool(context, args, False, segment) for segment in segments))
    if all_datacenters:
        other_datacenters = [name for name in context.datacenters() if name != context.datacenter]
        for remote_responses in await asyncio.gather(
            *(_query_datacenter(context, args, name) for name in other_datacenters)
        ):
            responses += remote_responses
    return KeyringResponses(responses=responses)


async def _query_datacenter(context: Context, args: KeyringRequest, datacenter: str) -> list[KeyringResponse]:
    """Return the responses of another datacenter, or an error if it is unreachable."""
    request = msgspec.structs.replace(args, datacenter=datacenter, forwarded=True)
    reason = NoPathToDatacenter.TEXT
    for address in context.route(datacenter):
        try:
            reply: KeyringResponses = await context.forward("Internal.KeyringOperation", request, address)
            return reply.responses or []
        except (RpcError, ConnectionError) as error:
            reason = str(error)
    return [KeyringResponse(datacenter=datacenter, error=reason)]


async def _query_pool(context: Context, args: KeyringRequest, wan: bool, segment: str = "") -> KeyringResponse:
    try:
        key = decode_key(args.key) if args.operation != "list" else b""
        report = await context.keys(QUERIES[args.operation], key, args.relay_factor, wan, segment)
    except (KeyringError, GossipError) as error:
        return KeyringResponse(datacenter=context.datacenter, wan=wan, segment=segment, error=str(error))
    return _to_response(context.datacenter, report, wan, segment)


def _to_response(datacenter: str, report: KeyReport, wan: bool, segment: str) -> KeyringResponse:
    return KeyringResponse(
        datacenter=datacenter,
        wan=wan,
        segment=segment,
        error=report.error,
        keys=report.keys,
        primary_keys=report.primary_keys,
        messages=report.messages,
        num_nodes=report.members,
    )
