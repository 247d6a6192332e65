"""Cluster: the generation of this datacenter, and the promotion of a restored copy."""

import asyncio
import base64
import contextlib
import logging

from gossip.driver import JoinError
from gossip.keyring import KeyringError
from gossip.serf import key_queries
from model.commands import CommandType
from model.errors import RpcError
from model.generations import FIRST, create_generation
from model.structs.base import Empty
from model.structs.cluster import FormerCluster, PromoteRequest, PromoteResponse, StoredGeneration
from model.structs.operator import SystemMetadataRequest
from rpc.dial import OtherGeneration
from server.endpoints.acl.invitations import require_offer
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import write
from server.query.writes import confirm_leadership, propose, serialize_writes
from server.state.generation import digest_secret, read_generation, to_entry, to_generation

log = logging.getLogger("lictor.cluster")

PROBE_TIMEOUT = 3.0
JOIN_TIMEOUT = 8.0
TAGS_DELAY = 1.0
"""Seconds within which the other servers should have announced the promotion, too."""


async def record_generation(context: Context) -> None:
    """Write the generation with which `cluster init -restore` has started this leader. Raises RaftError."""
    own = context.generations.own
    if own is not None and own.number > max(FIRST, read_generation(context.fsm.store).number):
        await _store(context, StoredGeneration(own.number, own.is_copy))


async def _store(context: Context, row: StoredGeneration) -> None:
    await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=to_entry(row)))


@write("Cluster.Promote")
async def promote(context: Context, args: PromoteRequest) -> PromoteResponse:
    """Declare the original of this copy lost, so that its hosts, datacenters and peers may change over."""
    authorizer(context, args).require("acl", "write")
    require_offer(context)
    await confirm_leadership(context)
    row = read_generation(context.fsm.store)
    if not row.is_copy and not args.renew:
        return PromoteResponse()
    former = row.former or FormerCluster()
    if not args.force and (running := await _find_running(context, former)):
        raise RpcError(
            f"the original is still running at {', '.join(running)}. Nothing was changed. If this is no rehearsal, "
            "stop those servers, or use -force"
        )
    has_former_key = await _return_to_former_key(context, former)
    await _store_promotion(context, args)
    log.info("this cluster was promoted")
    await asyncio.sleep(TAGS_DELAY)
    await _contact_former_members(context, former)
    return PromoteResponse(is_changed=True, has_former_key=has_former_key)


@serialize_writes
async def _store_promotion(context: Context, args: PromoteRequest) -> None:
    row = read_generation(context.fsm.store)
    generation = create_generation(row.number, is_copy=False) if args.renew else to_generation(row)
    await _store(context, StoredGeneration(generation.number))


async def _find_running(context: Context, former: FormerCluster) -> list[str]:
    """Return the addresses at which servers of the original still respond."""

    async def responds(address: str) -> bool:
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                await context.forward("Status.Ping", Empty(), address)
        except OtherGeneration:
            return True
        except (OSError, RpcError):
            return False
        return True

    own = {member.address for member in context.server_members() if member.status == "alive"}
    addresses = sorted(set(former.servers or ()) - own)
    responses = await asyncio.gather(*map(responds, addresses))
    return [address for address, has_responded in zip(addresses, responses, strict=True) if has_responded]


async def _return_to_former_key(context: Context, former: FormerCluster) -> bool:
    """Give all members the original's gossip key, unless an operator has chosen another meanwhile. Raises RpcError."""
    if not former.gossip_key:
        return False
    wanted, primary = base64.b64decode(former.gossip_key), context.gossip_keys()[0]
    if primary != wanted and digest_secret(primary.hex()) != former.temporary_key_digest:
        return False
    await _query_keys(context, key_queries.INSTALL, wanted)
    await _query_keys(context, key_queries.USE, wanted)
    # After an attempt that failed, only other members may still have the copy's key.
    listed = {text for report in await _query_keys(context, key_queries.LIST, b"") for text in report.keys}
    for text in sorted(listed):
        with contextlib.suppress(KeyringError):
            if digest_secret((key := key_queries.decode_key(text)).hex()) == former.temporary_key_digest:
                await _query_keys(context, key_queries.REMOVE, key)
    return True


async def _query_keys(context: Context, operation: str, key: bytes) -> list[key_queries.KeyReport]:
    """Return the reports of all pools. Raises RpcError unless each member has succeeded."""
    queries = [context.keys(operation, key, 0, False, segment) for segment in ("", *context.segments.started)]
    if context.in_wan_pool:
        queries.append(context.keys(operation, key, 0, True))
    reports = await asyncio.gather(*queries)
    if error := next((report.error for report in reports if report.error), ""):
        raise RpcError(f"cannot change to the original's gossip key: {error}. Run the command again")
    return reports


async def _contact_former_members(context: Context, former: FormerCluster) -> None:
    """Join the hosts and datacenters that have survived: they do not know the new servers' addresses."""
    joins = [context.join_wan(former.wan_servers)] if former.wan_servers else []
    for segment, addresses in (former.clients or {}).items():
        if not segment:
            joins.append(context.join(addresses))
        elif segment in context.segments.started:
            joins.append(context.segments.started[segment].join(addresses))
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(JOIN_TIMEOUT):
            for result in await asyncio.gather(*joins, return_exceptions=True):
                if isinstance(result, JoinError):
                    log.info("cannot reach members of the original: error=%s", "; ".join(result.reasons))
                elif isinstance(result, BaseException):
                    raise result
