"""/v1/operator: Raft's configuration, autopilot, and usage counts."""

import asyncio
from typing import Any

import msgspec

from agent.http.api.operator.autopilot_state import format_health, format_state
from agent.http.descriptions import ASK, CAS, DC, READ, Operation, Param
from agent.http.numbers import parse_unsigned
from agent.http.reads import ReadPlan, read_route
from agent.http.routing import JSON, SMALL_BODY, TEXT, ApiRequest, ApiResponse, HttpError, meta_fields, route
from model.codec.wire import Wire
from model.go.json import JsonError, encode_json, from_json, parse_json, to_json
from model.structs.base import Meta
from model.structs.catalog_rpc import DatacentersRequest, DCSpecificRequest
from model.structs.operator import (
    DEFAULT_AUTOPILOT,
    AutopilotConfig,
    AutopilotSetConfigRequest,
    FeatureGate,
    FeatureGateQuery,
    FeatureGateSetRequest,
    FeatureGateSetResponse,
    OperatorUsageRequest,
    RaftRecoverRequest,
    RaftRecoverResponse,
    RaftRemovePeerRequest,
    RaftServer,
    TakeOverRequest,
    TakeOverResponse,
    TransferLeaderRequest,
    TransferLeaderResponse,
    Usage,
)

POLICY_INDEX = Param("cas", "Only if `PolicyIndex` is still this; 0 means unconditionally.", "number")
GLOBAL = Param("global", "Count in all datacenters.", "flag")
_UNHEALTHY = 429
"""The status that signals an unhealthy server to a load balancer or script."""


@route(
    "GET", "/v1/operator/raft/configuration", Operation(query=ASK, answer={"Servers": list[RaftServer], "Index": int})
)
async def raft_configuration(request: ApiRequest) -> Any:
    """The servers that take part in Raft."""
    reply = await request.call("Operator.RaftGetConfiguration", DCSpecificRequest(**request.query_options()))
    return {"Servers": reply.servers or [], "Index": reply.index}


@route("GET", "/v1/operator/segment", Operation(query=(DC,), answer=list[str]))
async def list_segments(request: ApiRequest) -> Any:
    """The names of the network segments; that of the default one is empty."""
    names = await request.call("Operator.SegmentList", DCSpecificRequest(datacenter=request.datacenter))
    return request.json(names, Meta(index=1, known_leader=True), consistency=False)  # The Go client reads these.


@route(
    "DELETE",
    "/v1/operator/raft/peer",
    Operation(
        query=(DC, Param("id", "The server's ID."), Param("address", "The server's address, instead of its ID."))
    ),
)
async def raft_peer(request: ApiRequest) -> ApiResponse:
    """Remove a server from Raft."""
    by_address, by_id = request.has("address"), request.has("id")
    if by_address and by_id:
        raise HttpError(400, "Must specify only one of ?id or ?address")
    if not by_address and not by_id:
        raise HttpError(400, "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove")
    args = RaftRemovePeerRequest(
        address=request.param("address"),
        id=request.param("id"),
        datacenter=request.datacenter,
        token=request.token,
    )
    await request.call("Operator.RaftRemovePeerByID" if by_id else "Operator.RaftRemovePeerByAddress", args)
    return ApiResponse()


@route(
    "POST",
    "/v1/operator/raft/transfer-leader",
    Operation(query=(DC, Param("id", "ID of the new leader.")), answer=TransferLeaderResponse),
)
async def transfer_leader(request: ApiRequest) -> Any:
    """Transfer leadership to another server: `?id`, or the one with the most complete log."""
    args = TransferLeaderRequest(id=request.param("id"), datacenter=request.datacenter, token=request.token)
    return await request.call("Operator.TransferLeader", args)


@route("GET PUT", "/v1/operator/raft/recover", Operation(query=(DC,), answer=RaftRecoverResponse))
async def raft_recover(request: ApiRequest) -> Any:
    """The state of the voting servers while there is no leader; PUT lets the best survivor continue alone."""
    args = RaftRecoverRequest(confirm=request.method == "PUT", datacenter=request.datacenter, token=request.token)
    return await request.call("Operator.RaftRecover", args)


@route("GET PUT", "/v1/operator/takeover", Operation(query=(DC,), answer=TakeOverResponse))
async def take_over(request: ApiRequest) -> Any:
    """What prevents lictor's servers from taking over from a Consul leader; PUT lets them take over."""
    args = TakeOverRequest(confirm=request.method == "PUT", datacenter=request.datacenter, token=request.token)
    return await request.call("Operator.TakeOver", args)


@route("GET", "/v1/operator/usage", Operation(query=(*READ, GLOBAL), answer=dict[str, Any]))
async def usage(request: ApiRequest) -> ApiResponse:
    """The number of nodes, services and instances, in this datacenter or in all; in total and by namespace."""
    options = {**request.query_options(), "datacenter": request.agent.config.datacenter, "namespace": ""}
    reply: Usage = await request.call("Operator.Usage", OperatorUsageRequest(**options))
    totals = dict(reply.usage or {})
    if request.has("global"):
        options.pop("min_query_index", None)
        datacenters = await request.call("Catalog.ListDatacenters", DatacentersRequest())
        others = [OperatorUsageRequest(**{**options, "datacenter": name}) for name in datacenters if name not in totals]
        for other in await asyncio.gather(*(request.call("Operator.Usage", args) for args in others)):
            totals |= other.usage or {}
    return request.json({"Usage": to_json(dict(sorted(totals.items()))), **meta_fields(reply, request)}, reply)


@route("GET", "/v1/operator/autopilot/configuration", Operation(query=ASK, answer=AutopilotConfig))
async def autopilot(request: ApiRequest) -> Any:
    """Autopilot's settings."""
    return await request.call("Operator.AutopilotGetConfiguration", DCSpecificRequest(**request.query_options()))


@route("PUT", "/v1/operator/autopilot/configuration", Operation(query=(DC, CAS), body=AutopilotConfig, answer=bool))
async def set_autopilot(request: ApiRequest) -> bool:
    """Change autopilot's settings; omitted ones get their defaults."""
    try:
        config = parse_autopilot(await request.raw_body(SMALL_BODY))
    except JsonError as error:
        raise HttpError(400, f"Error parsing autopilot config: {error}") from None
    args = AutopilotSetConfigRequest(config=config, datacenter=request.datacenter, token=request.token)
    if request.has("cas"):
        index = parse_unsigned(request.param("cas"), 400, "Error parsing cas value: ")
        args = msgspec.structs.replace(args, config=msgspec.structs.replace(config, modify_index=index), cas=True)
    return bool(await request.call("Operator.AutopilotSetConfiguration", args))


@read_route("/v1/operator/features", Operation(query=READ, answer=list[FeatureGate]))
def feature_gates(request: ApiRequest) -> ReadPlan:
    """The datacenter's feature gates."""
    args = FeatureGateQuery(**request.query_options())
    return ReadPlan("Operator.FeatureGates", args, lambda reply: request.json(reply.features or [], reply))


@read_route("/v1/operator/feature/", Operation("{name}", READ, answer=FeatureGate), prefix=True)
def feature_gate(request: ApiRequest) -> ReadPlan:
    """One feature gate."""
    args = FeatureGateQuery(name=_gate_name(request), **request.query_options())
    return ReadPlan("Operator.FeatureGates", args, lambda reply: request.json(reply.features[0], reply))


@route(
    "PUT",
    "/v1/operator/feature/",
    Operation("{name}", (DC, POLICY_INDEX), {"Enabled": bool}, FeatureGateSetResponse),
    prefix=True,
)
async def set_feature_gate(request: ApiRequest) -> Any:
    """Enable or disable a feature; `Applied` is false if the policy had changed."""
    body = await request.body(_FeatureGateState, "Body decoding failed: ")
    if body.enabled is None:
        raise HttpError(400, "Enabled is required: true or false")
    index = parse_unsigned(request.param("cas"), 400, "error parsing cas value: ") if request.param("cas") else 0
    args = FeatureGateSetRequest(
        name=_gate_name(request), enabled=body.enabled, policy_index=index, datacenter=request.datacenter
    )
    return await request.call("Operator.FeatureGateSet", args)


class _FeatureGateState(Wire, frozen=True):
    enabled: bool | None = None


def _gate_name(request: ApiRequest) -> str:
    request.require_rest("the name of a feature gate")
    return request.rest


def parse_autopilot(raw: bytes) -> AutopilotConfig:
    """Parse autopilot's settings from JSON (camel or snake case) over the defaults. Raises JsonError."""
    body = parse_json(raw)
    if body is None:
        return DEFAULT_AUTOPILOT
    if isinstance(body, dict):
        for key, value in body.items():
            name, kind = _UNSIGNED.get(key.lower().replace("_", ""), ("", ""))
            if name and isinstance(value, int) and not isinstance(value, bool) and not 0 <= value < 1 << 64:
                field = f"Go struct field AutopilotConfiguration.{name} of type {kind}"
                raise JsonError(f"json: cannot unmarshal number {value} into {field}")
        body = to_json(DEFAULT_AUTOPILOT) | {key: value for key, value in body.items() if value not in (None, "")}
    return from_json(AutopilotConfig, body, style="agent")


_UNSIGNED = {"maxtrailinglogs": ("MaxTrailingLogs", "uint64"), "minquorum": ("MinQuorum", "uint")}


@route(
    "GET",
    "/v1/operator/autopilot/health",
    Operation(query=ASK, answer=dict[str, Any], statuses={429: "A server is unhealthy."}),
)
async def autopilot_health(request: ApiRequest) -> ApiResponse:
    """The health of each server; status 429 if one is unhealthy."""
    reply = await request.call("Operator.ServerHealth", DCSpecificRequest(**request.query_options()))
    status = 200 if reply.healthy else _UNHEALTHY
    # If a server is unhealthy, Consul begins the response before it sets the content type.
    return ApiResponse(encode_json(format_health(reply), request.pretty), status, JSON if reply.healthy else TEXT)


@route("GET", "/v1/operator/autopilot/state", Operation(query=ASK, answer=dict[str, Any]))
async def autopilot_state(request: ApiRequest) -> Any:
    """Autopilot's complete state."""
    return format_state(await request.call("Operator.AutopilotState", DCSpecificRequest(**request.query_options())))
