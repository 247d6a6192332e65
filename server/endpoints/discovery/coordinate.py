"""Coordinate: network coordinates of nodes."""

from model.errors import RpcError
from model.store.row_keys import coordinate_key
from model.store.watches import Watch
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest, NodeSpecificRequest
from model.structs.coordinate import (
    Coordinate,
    CoordinateUpdateRequest,
    DatacenterMap,
    IndexedCoordinates,
)
from server.endpoints.discovery.catalog_rights import stored_node_name
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.registry import local, read, write
from server.state.small_tables import is_valid

DIMENSIONS = 8
MAX_QUEUED = 5 * 128
"""Updates that are queued for the next batch; further ones are dropped, as the next report comes soon."""


@write("Coordinate.Update")
async def update(context: Context, args: CoordinateUpdateRequest) -> Empty:
    """Queue a node's coordinate for the next batch."""
    authz = authorizer(context, args)
    authz.require("node", "write", stored_node_name(context.fsm.store, args.node))
    row = Coordinate(node=args.node, segment=args.segment, coord=args.coord)
    if args.coord is None or len(args.coord.vec or ()) != DIMENSIONS:
        raise RpcError("incompatible coordinate")
    if not is_valid(row):
        raise RpcError("invalid coordinate")
    if not context.fsm.store.catalog.has_node(args.node):
        return Empty()  # It would not be written, and must not displace others in the batch.
    queued = context.coordinate_updates
    key = coordinate_key(args.node, args.segment)
    if key in queued or len(queued) < MAX_QUEUED:
        queued[key] = row
    return Empty()


@local("Coordinate.ListDatacenters")
async def list_datacenters(context: Context, args: Empty) -> list[DatacenterMap]:
    """Return the coordinates of the servers of each datacenter."""
    rows: dict[str, list[Coordinate]] = {}
    for datacenter, name, coordinate in sorted(context.wan_coordinates(), key=lambda server: server[:2]):
        rows.setdefault(datacenter, []).append(Coordinate(node=name, coord=coordinate))
    return [
        DatacenterMap(datacenter=datacenter, area_id="wan", coordinates=coordinates)
        for datacenter, coordinates in rows.items()
    ]


def _visible(rows: list[Coordinate], index: int, authz: Authorizer) -> IndexedCoordinates:
    seen = rows if authz.allows_all else [row for row in rows if authz.node_read(row.node)]
    return IndexedCoordinates(coordinates=seen, index=index, results_filtered_by_acls=len(seen) < len(rows))


@read("Coordinate.ListNodes")
def list_nodes(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedCoordinates:
    """Return the coordinates of all nodes."""
    store, authz = context.fsm.store, authorizer(context, args)
    rows, index = store.coordinates.list_all(watch)
    return _visible(rows, index, authz)


@read("Coordinate.Node")
def node(context: Context, args: NodeSpecificRequest, watch: Watch | None) -> IndexedCoordinates:
    """Return the coordinates of one node."""
    store, authz = context.fsm.store, authorizer(context, args)
    authz.require("node", "read", args.node)
    rows, index = store.coordinates.list_of_node(args.node, watch)
    return _visible(rows, index, authz)
