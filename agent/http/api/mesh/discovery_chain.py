"""/v1/discovery-chain: what a service's name resolves to in the mesh."""

from typing import Any

import msgspec

from agent.http.descriptions import CACHED, READ, Operation, Param
from agent.http.routing import SMALL_BODY, ApiRequest, ApiResponse, HttpError, route
from model.codec.wire import ReadableDuration
from model.go.json import JsonError, parse_json
from model.go.weak_decode import WeakError, decode_ignoring_unknown
from model.namespaces import DEFAULT_PARTITION, queried
from model.structs.catalog import MeshGatewayConfig
from model.structs.discovery_chain import CompiledDiscoveryChain, DiscoveryChainRequest, DiscoveryChainResponse

OVERRIDES = {
    "OverrideProtocol": str,
    "OverrideConnectTimeout": ReadableDuration,
    "OverrideMeshGateway": MeshGatewayConfig,
}

_OVERRIDE_KEYS = frozenset(("overrideprotocol", "overrideconnecttimeout", "overridemeshgateway"))


@route(
    "GET POST",
    "/v1/discovery-chain/",
    Operation(
        "{service}",
        (
            *READ,
            CACHED,
            Param("compile-dc", "Datacenter to compile the chain for."),
            Param("port", "Named port to compile the chain for, instead of the default one."),
        ),
        OVERRIDES,
        {"Chain": CompiledDiscoveryChain},
    ),
    prefix=True,
)
async def read(request: ApiRequest) -> ApiResponse:
    """The compiled discovery chain; a POST can override settings for its caller."""
    request.require_rest("chain name")
    overrides = await _parse_overrides(request) if request.method == "POST" else {}
    args = DiscoveryChainRequest(
        name=request.rest,
        evaluate_in_datacenter=request.param("compile-dc"),
        evaluate_in_namespace=queried(),
        evaluate_in_partition=DEFAULT_PARTITION,
        port=request.param("port"),
        **overrides,
        **request.query_options(),
    )
    return await request.answer("DiscoveryChain.Get", args, lambda reply: _compose_chain(request, reply), cached=True)


def _compose_chain(request: ApiRequest, reply: DiscoveryChainResponse) -> ApiResponse:
    chain = reply.chain
    if chain is not None and chain.auto_virtual_ips and not chain.manual_virtual_ips:
        chain = msgspec.structs.replace(chain, manual_virtual_ips=[])  # RPC omits the empty list.
    return request.json({"Chain": chain}, reply)


async def _parse_overrides(request: ApiRequest) -> dict[str, Any]:
    try:
        raw = parse_json(await request.raw_body(SMALL_BODY)) or {}
        if not isinstance(raw, dict):
            raise WeakError("the body is not an object")
        overrides = {key: value for key, value in raw.items() if key.lower().replace("_", "") in _OVERRIDE_KEYS}
        args = decode_ignoring_unknown(DiscoveryChainRequest, overrides)
    except (JsonError, WeakError) as error:
        raise HttpError(400, f"Request decoding failed: {error}") from None
    if args.override_mesh_gateway.mode not in ("", "none", "local", "remote"):
        raise HttpError(400, f'Invalid mesh gateway mode "{args.override_mesh_gateway.mode}"')
    return {
        "override_protocol": args.override_protocol,
        "override_connect_timeout": args.override_connect_timeout,
        "override_mesh_gateway": args.override_mesh_gateway,
    }
