"""/v1/peering, /v1/exported-services, /v1/imported-services: the peers of this cluster, and what they share with it."""

from typing import Any

import msgspec

from agent.http.descriptions import READ, ROWS, WRITE, Operation
from agent.http.reads import ReadPlan, read_route
from agent.http.routing import ApiRequest, ApiResponse, HttpError, route
from model.errors import SecretExchangeFailed, WrongPeeringSecret
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.peering import (
    ImportedService,
    IndexedPeerings,
    Peering,
    PeeringDeleteRequest,
    PeeringEstablishRequest,
    PeeringQuery,
    PeeringTokenRequest,
    PeeringTokenResponse,
    ResolvedExportedService,
)

DECODING = "Body decoding failed: "
UNREACHABLE = {503: "None of the peer's servers can be reached."}


@route("GET", "/v1/peerings", Operation(query=READ, answer=list[Peering]))
async def peerings(request: ApiRequest) -> ApiResponse:
    """All peers."""

    def respond(reply: IndexedPeerings) -> ApiResponse:
        return request.json(reply.peerings or [], reply, consistency=False)

    return await request.answer("Peering.List", PeeringQuery(**request.query_options()), respond)


@route("POST", "/v1/peering/token", Operation(query=WRITE, body=PeeringTokenRequest, answer=PeeringTokenResponse))
async def token(request: ApiRequest) -> Any:
    """Generate a token with which another cluster can connect to this one."""
    body = await request.body(PeeringTokenRequest, DECODING)
    if not body.peer_name:
        raise HttpError(400, "PeerName is required in the payload when generating a new peering token.")
    return await request.call("Peering.GenerateToken", _with_datacenter(body, request))


@route(
    "POST",
    "/v1/peering/establish",
    Operation(query=WRITE, body=PeeringEstablishRequest, answer=dict[str, Any], statuses=UNREACHABLE),
)
async def establish(request: ApiRequest) -> ApiResponse:
    """Connect to another cluster with its token."""
    body = await request.body(PeeringEstablishRequest, DECODING)
    if not body.peer_name:
        raise HttpError(400, "PeerName is required in the payload when establishing a peering.")
    if not body.peering_token:
        raise HttpError(400, "PeeringToken is required in the payload when establishing a peering.")
    try:
        await request.call("Peering.Establish", _with_datacenter(body, request))
    except WrongPeeringSecret as error:
        raise HttpError(403, error.text) from None
    except SecretExchangeFailed as error:
        raise HttpError(503, error.text) from None
    return request.json({})


@route(
    "GET",
    "/v1/peering/",
    Operation("{name}", READ, answer=Peering, statuses={404: "There is no such peer."}),
    prefix=True,
)
async def read(request: ApiRequest) -> ApiResponse:
    """One peer."""
    name = _peer_name(request)

    def respond(reply: IndexedPeerings) -> ApiResponse:
        if not reply.peerings:
            raise HttpError(404, f'Peering not found for "{name}"')
        return request.json(reply.peerings[0], reply, consistency=False)

    return await request.answer("Peering.Read", PeeringQuery(name=name, **request.query_options()), respond)


@route("DELETE", "/v1/peering/", Operation("{name}", WRITE), prefix=True)
async def delete(request: ApiRequest) -> ApiResponse:
    """End a peering."""
    await request.call("Peering.Delete", PeeringDeleteRequest(name=_peer_name(request), datacenter=request.datacenter))
    return ApiResponse()


@read_route("/v1/exported-services", Operation(query=ROWS, answer=list[ResolvedExportedService]))
def exported_services(request: ApiRequest) -> ReadPlan:
    """The services that this cluster exports, with their consumers; wildcards are resolved."""
    return _list_services(request, "Internal.ExportedServices")


@read_route("/v1/imported-services", Operation(query=ROWS, answer=list[ImportedService]))
def imported_services(request: ApiRequest) -> ReadPlan:
    """The services that peers export to this cluster."""
    return _list_services(request, "Internal.ImportedServices")


def _list_services(request: ApiRequest, method: str) -> ReadPlan:
    args = DCSpecificRequest(**request.query_options())
    return ReadPlan(method, args, lambda reply: request.json(reply.services or [], reply))


def _peer_name(request: ApiRequest) -> str:
    if not request.rest:
        raise HttpError(400, "Must specify a name to fetch.")
    return request.rest


def _with_datacenter(wanted: Any, request: ApiRequest) -> Any:
    return msgspec.structs.replace(wanted, datacenter=request.datacenter)
