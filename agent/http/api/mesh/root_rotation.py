"""/v1/connect/ca: replaces the mesh's root, revokes the earlier ones, and exports the keys."""

from typing import Any

import msgspec

from agent.http.descriptions import ASK, READ, WRITE, Operation
from agent.http.routing import ApiRequest, HttpError, route
from model.errors import InvalidRevocationWait, RootNotGenerated
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CARoot
from model.structs.trust import RevocationStatus, RootRotationRequest


@route("PUT", "/v1/connect/ca/rotate", Operation(query=WRITE, body=RootRotationRequest, answer=CARoot))
async def rotate(request: ApiRequest) -> Any:
    """Replace the root with a new one. `Revoke` then revokes the earlier ones, as `/v1/connect/ca/revocation` does."""
    return await _call(request, "ConnectCA.Rotate")


@route("PUT", "/v1/connect/ca/revocation", Operation(query=WRITE, body=RootRotationRequest, answer=RevocationStatus))
async def revoke(request: ApiRequest) -> Any:
    """Remove all roots but the active one once the proxies have new certificates, or after `Wait`, by default 5m."""
    return await _call(request, "ConnectCA.Revoke")


async def _call(request: ApiRequest, method: str) -> Any:
    args = await request.body(RootRotationRequest, style="agent", may_be_empty=True)
    try:
        return await request.call(method, msgspec.structs.replace(args, datacenter=request.datacenter))
    except (InvalidRevocationWait, RootNotGenerated) as error:
        raise HttpError(400, error.text) from None


@route("GET", "/v1/connect/ca/revocation", Operation(query=ASK, answer=RevocationStatus))
async def revocation(request: ApiRequest) -> Any:
    """How far the latest revocation has come."""
    return await request.call("ConnectCA.RevocationStatus", DCSpecificRequest(datacenter=request.datacenter))


@route("GET", "/v1/connect/ca/export", Operation(query=READ, answer=str))
async def export(request: ApiRequest) -> Any:
    """The mesh's trust domain, roots and private keys, for `connect.initial_trust_file`; empty while it has no root."""
    reply = await request.call("ConnectCA.ExportTrust", DCSpecificRequest(**request.query_options()))
    return request.json(reply.text, reply)
