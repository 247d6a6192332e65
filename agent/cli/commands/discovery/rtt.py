"""`rtt`: estimates the round-trip time to a node from network coordinates."""

from typing import Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail, print_json
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.json import JsonError, from_json
from model.structs.coordinate import CoordinateVector, estimate_round_trip


def rtt(flags: Flags) -> int:
    """Estimate the round-trip time between two nodes, or between this agent's node and another."""
    names = list(flags.arguments)
    if not 1 <= len(names) <= 2:
        return fail(f"One or two node names must be specified (got {len(names)})")
    api = create_client(flags)
    find = _fetch_wan_coordinates if flags["wan"] else _fetch_lan_coordinates
    if len(names) == 1:
        config = api.get("/v1/agent/self")["Config"]
        own_name = str(config["NodeName"])
        names.append(f"{own_name}.{config['Datacenter']}" if flags["wan"] else own_name)
    a, b = find(api, names[0]), find(api, names[1])
    common = sorted(set(a) & set(b))
    if not common:
        return fail(f"Could not find a common network segment of {names[0]!r} and {names[1]!r}")
    pool = "WAN" if flags["wan"] else "LAN"
    milliseconds = estimate_round_trip(a[common[0]], b[common[0]]) * 1000
    if flags["format"] == "json":
        return print_json({"Nodes": names, "Milliseconds": round(milliseconds, 3), "Pool": pool})
    print(f"Estimated {names[0]} <-> {names[1]} rtt: {milliseconds:.3f} ms (using {pool} coordinates)")
    return 0


def _parse_coordinates(rows: list[dict[str, Any]], key: str) -> dict[str, CoordinateVector]:
    """Return the coordinates of one node by segment (or WAN area). Raises CommandError."""
    try:
        return {row[key]: from_json(CoordinateVector, row["Coord"]) for row in rows}
    except (KeyError, JsonError) as error:
        raise CommandError(f"Error decoding coordinates: {error}") from None


def _fetch_lan_coordinates(api: ApiClient, name: str) -> dict[str, CoordinateVector]:
    try:
        rows = [row for row in api.get("/v1/coordinate/nodes") or () if row["Node"].lower() == name.lower()]
    except ApiError as error:
        raise CommandError(f"Error getting coordinates: {error}") from None
    if not rows:
        raise CommandError(f'Could not find a coordinate for node "{name}"')
    return _parse_coordinates(rows, "Segment")


def _fetch_wan_coordinates(api: ApiClient, name: str) -> dict[str, CoordinateVector]:
    node, dot, datacenter = name.rpartition(".")
    if not dot:
        raise CommandError(f"{name!r} must be in the form <node>.<datacenter> with -wan")
    rows = []
    for group in api.get("/v1/coordinate/datacenters") or ():
        if group["Datacenter"] == datacenter:
            matches = [row for row in group["Coordinates"] or () if row["Node"].lower() in (node.lower(), name.lower())]
            rows += [{**row, "Area": group["AreaID"]} for row in matches]
    if not rows:
        raise CommandError(f"Could not find a coordinate for node {node!r} in datacenter {datacenter!r}")
    return _parse_coordinates(rows, "Area")
