"""/v1/agent: this agent itself, its host, its members, and operations on it."""

import asyncio
import contextlib
from typing import Any

from agent.cluster.attachment.driver import Attachment
from agent.cluster.join import has_servers
from agent.config.version import CONSUL_VERSION
from agent.http.api.agent.host import host_info
from agent.http.api.agent.presentation import filter_rows
from agent.http.api.agent.self_description import BUILD_DATE, AgentMember, describe, shown_member
from agent.http.descriptions import FILTER, Operation, Param
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, route
from eventloop.fairness import checkpoint
from eventloop.offload import run_or_offload
from gossip.attached_members import from_row
from gossip.driver import JoinError
from model.budget import charge
from model.errors import UnknownMethod
from model.go.booleans import FALSE
from model.go.json import encode_json
from model.membership import ALL_SEGMENTS, LeaveRequest, MemberList, MembersRequest
from model.structs.cluster import PromoteRequest

WAN = Param("wan", "1 or true: the WAN pool, of the servers of all datacenters.")
SEGMENT = Param("segment", "A network segment, or `_all`. Default: the agent's own.")
_MEMBER_COST = 5
RELOAD_SYNC_TIMEOUT = 2.0
"""Seconds for which a reload waits until its services and checks are in the catalog."""


@route("GET", "/v1/agent/self", Operation(answer=dict[str, Any]))
async def describe_self(request: ApiRequest) -> Any:
    """This agent's identity and configuration."""
    await request.require("agent", "read", request.agent.config.node_name)
    return describe(request.agent)


@route("GET", "/v1/agent/version", Operation(answer=dict[str, str]))
async def version(request: ApiRequest) -> Any:
    """The version of Consul that this agent is compatible with."""
    return {"SHA": "", "BuildDate": BUILD_DATE, "HumanVersion": CONSUL_VERSION, "FIPS": ""}


@route("GET", "/v1/agent/host", Operation(answer=dict[str, Any]))
async def host(request: ApiRequest) -> Any:
    """Information about the host."""
    await request.require("operator", "read")
    return host_info()


@route(
    "GET",
    "/v1/agent/members",
    Operation(query=(WAN, SEGMENT, FILTER), answer=list[AgentMember]),
)
async def members(request: ApiRequest) -> Any:
    """The members of a gossip pool. Servers also list the agents without gossip, which in turn ask a server."""
    delegate, segment, is_filtered = request.agent.delegate, request.param("segment"), False
    if _is_wan(request):
        if segment not in ("", ALL_SEGMENTS):
            raise HttpError(400, "Cannot provide a segment with wan=true")
        pool = delegate.wan_members()
    elif isinstance(delegate.gossip, Attachment) and delegate.gossip.server:
        reply: MemberList = await request.call("Membership.List", MembersRequest(segment))
        pool, is_filtered = [], reply.is_filtered
        for row in reply.members or ():
            pool.append(from_row(row))
            await checkpoint()
    else:
        pool = await delegate.lan_members(segment)
    authz = await request.authorizer()

    def respond() -> ApiResponse:
        charge(_MEMBER_COST * len(pool))
        visible = {member.name: shown_member(member) for member in pool if authz.node_read(member.name)}
        headers = request.filtered_headers(is_filtered or len(visible) < len(pool))
        if request.param("filter"):
            visible = filter_rows(request.param("filter"), AgentMember, visible, visible)
        return ApiResponse(encode_json(list(visible.values()), request.pretty), 200, JSON, headers)

    return await run_or_offload(respond)


def _is_wan(request: ApiRequest) -> bool:
    """Return whether the request is about the WAN pool; the parameter without a value does not count."""
    return request.param("wan") not in ("", *FALSE)


@route("PUT", "/v1/agent/join/", Operation("{address}", (WAN,)), prefix=True)
async def join(request: ApiRequest) -> ApiResponse:
    """Join the pool at an address. With `wan`, a restored copy is promoted first."""
    await request.require("agent", "write", request.agent.config.node_name)
    delegate = request.agent.delegate
    if _is_wan(request) and request.agent.config.gossip.by_gateways:
        raise HttpError(500, "WAN join is disabled when wan federation via mesh gateways is enabled")
    if _is_wan(request) and request.agent.config.server and request.agent.security.generations.is_copy:
        await request.call("Cluster.Promote", PromoteRequest(datacenter=request.agent.config.datacenter))
    try:
        await (delegate.join_wan if _is_wan(request) else delegate.join)([request.rest])
    except JoinError as error:
        raise HttpError(500, str(error)) from None
    if not _is_wan(request):
        request.agent.note_join()
    return ApiResponse()


@route(
    "PUT",
    "/v1/agent/force-leave/",
    Operation("{node}", (Param("prune", "Remove the member at once.", "flag"), WAN)),
    prefix=True,
)
async def force_leave(request: ApiRequest) -> ApiResponse:
    """Mark a failed member as left."""
    await request.require("operator", "write")
    delegate = request.agent.delegate
    wan = request.has("wan")
    pool = delegate.wan_members() if wan else [delegate.gossip.local]
    done = delegate.force_leave(request.rest, request.has("prune"), wan=wan)
    done = done or any(member.name == request.rest for member in pool)  # A live member is left unchanged.
    if not done and not wan and has_servers(delegate.gossip.servers()):  # It may be in another segment, or in none.
        with contextlib.suppress(UnknownMethod):
            done = await request.call("Membership.ForceLeave", LeaveRequest(request.rest, prune=request.has("prune")))
    if not done:
        shown_name = "" if wan else request.rest  # As in recordings of Consul: a WAN member's name is omitted.
        raise HttpError(500, f"agent: No node found with name '{shown_name}'")
    await delegate.save_members()  # After a crash, this agent would otherwise join the member again.
    return ApiResponse()


@route("PUT", "/v1/agent/leave", Operation())
async def leave(request: ApiRequest) -> ApiResponse:
    """Leave the cluster and stop."""
    await request.require_own_host("agent")
    await request.agent.leave()
    request.agent.request_stop()
    return ApiResponse()


@route("PUT", "/v1/agent/reload", Operation())
async def reload(request: ApiRequest) -> ApiResponse:
    """Reload the configuration."""
    await request.require_own_host("agent")
    problem = await request.agent.reload()
    if problem:
        raise HttpError(500, problem)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(RELOAD_SYNC_TIMEOUT):
            await request.agent.local.wait_for_sync()
    return ApiResponse()
