"""FederationState: the mesh gateways of each datacenter."""

import msgspec

from model.commands import CommandType
from model.errors import RpcError
from model.go.time import GoTime
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import DatacenterIndexedCheckServiceNodes, DCSpecificRequest
from model.structs.config_rpc import (
    FederationStateQuery,
    FederationStateRequest,
    FederationStateResponse,
    IndexedFederationStates,
)
from server.endpoints.discovery.health import filter_visible
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose


@write("FederationState.Apply")
async def apply(context: Context, args: FederationStateRequest) -> bool:
    """Write or delete the state of a datacenter; the primary one does that for all."""
    authorizer(context, args).require("operator", "write")
    if args.state is None or not args.state.datacenter:
        raise RpcError("missing federation state datacenter")
    now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
    state = msgspec.structs.replace(args.state, updated_at=now, primary_modify_index=0)
    request = FederationStateRequest(op=args.op or "upsert", datacenter=context.datacenter, state=state)
    return bool(await propose(context, CommandType.FEDERATION_STATE, request))


@read("FederationState.Get")
def get(context: Context, args: FederationStateQuery, watch: Watch | None) -> FederationStateResponse:
    """Return the state of one datacenter."""
    authorizer(context, args).require("operator", "read")
    rows, index = context.fsm.store.federation_states.list_all(watch)
    state = next((row for row in rows if row.datacenter == args.target_datacenter), None)
    return FederationStateResponse(state=state, index=state.modify_index if state is not None else index)


@read("FederationState.List")
def list_states(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedFederationStates:
    """Return the states of all datacenters."""
    authorizer(context, args).require("operator", "read")
    rows, index = context.fsm.store.federation_states.list_all(watch)
    return IndexedFederationStates(states=rows, index=index)


@read("FederationState.ListMeshGateways")
def list_gateways(context: Context, args: DCSpecificRequest, watch: Watch | None) -> DatacenterIndexedCheckServiceNodes:
    """Return the mesh gateways by datacenter that the token may read."""
    authz = authorizer(context, args)
    rows, index = context.fsm.store.federation_states.list_all(watch)
    seen = {row.datacenter: filter_visible(row.mesh_gateways or [], authz) for row in rows}
    hidden = any(len(seen[row.datacenter]) < len(row.mesh_gateways or ()) for row in rows)
    visible_gateways: dict[str, list[CheckServiceNode] | None] = {
        name: gateways for name, gateways in seen.items() if gateways
    }
    return DatacenterIndexedCheckServiceNodes(
        datacenter_nodes=visible_gateways, index=index, results_filtered_by_acls=hidden
    )
