"""The results of watches in the form of Consul's Go client, because handlers may rely on its order of fields."""

from typing import Any

Row = dict[str, Any]

_INDEXES = ("CreateIndex", "ModifyIndex")
_PAIR = ("Key", *_INDEXES, "LockIndex", "Flags", "Value", "Session")
_NODE = ("ID", "Node", "Address", "Datacenter", "TaggedAddresses", "Meta", *_INDEXES)
_SERVICE = (
    *("Kind", "ID", "Service", "Tags", "Meta", "Port", "Address", "SocketPath", "TaggedAddresses", "Weights"),
    *("EnableTagOverride", *_INDEXES, "Proxy", "Connect"),
)
_PROXY = (
    *("DestinationServiceName", "DestinationServiceID", "LocalServiceAddress", "LocalServicePort", "Mode"),
    *("TransparentProxy", "Config", "Upstreams", "MeshGateway"),
)
_CHECK = (
    *("Node", "CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "ServiceName", "ServiceTags", "Type"),
    *("ExposedPort", "Definition"),
)
_CHECK_DEFINITION_DEFAULTS: dict[str, Any] = {
    **dict.fromkeys(("Interval", "Timeout", "DeregisterCriticalServiceAfter"), "0s"),
    "HTTP": "",
    "Header": None,
    "Method": "",
    "Body": "",
    "TLSServerName": "",
    "TLSSkipVerify": False,
    "TCP": "",
    "TCPUseTLS": False,
    "UDP": "",
    "GRPC": "",
    "OSService": "",
    "GRPCUseTLS": False,
}


def _arrange(row: Row, order: tuple[str, ...]) -> Row:
    """Return a row with these fields first, its maps sorted, and both parts of its locality."""
    arranged = {name: row[name] for name in order if name in row} | row
    for name in ("Meta", "TaggedAddresses"):
        if row.get(name):
            arranged[name] = sort_map(row[name])
    if row.get("Locality") is not None:
        arranged["Locality"] = {"Region": "", "Zone": ""} | row["Locality"]
    return arranged


def _omit_if_empty(row: Row, name: str) -> Row:
    return {key: value for key, value in row.items() if key != name or value}


def sort_map(result: Row) -> Row:
    """Return a map in the order of its keys."""
    return {key: result[key] for key in sorted(result)}


def convert_pairs(rows: list[Row] | None) -> list[Row] | None:
    """Convert the keys below a prefix."""
    return [_arrange({"Session": ""} | row, _PAIR) for row in rows or []] or None


def convert_first_pair(rows: list[Row] | None) -> Row | None:
    """Convert a single key."""
    return pairs[0] if (pairs := convert_pairs(rows)) else None


def convert_nodes(rows: list[Row] | None) -> list[Row]:
    """Convert the nodes of the catalog."""
    return [_arrange(row, _NODE) for row in rows or []]


def convert_checks(rows: list[Row] | None) -> list[Row]:
    """Convert health checks."""
    return [_convert_check(row) for row in rows or []]


def _convert_check(row: Row) -> Row:
    check = {key: value for key, value in row.items() if key not in ("Interval", "Timeout")}
    return _arrange(check | {"Definition": _CHECK_DEFINITION_DEFAULTS | (row.get("Definition") or {})}, _CHECK)


def convert_instances(rows: list[Row] | None) -> list[Row]:
    """Convert the instances of a service, with their nodes and checks."""
    return [_convert_instance(row) for row in rows or []]


def _convert_instance(row: Row) -> Row:
    service = _arrange({"Port": 0} | _omit_if_empty(row["Service"], "PeerName"), _SERVICE)
    if service.get("Proxy"):
        service["Proxy"] = _arrange(_omit_if_empty(service["Proxy"], "Mode"), _PROXY)
    return {"Node": _arrange(row["Node"], _NODE), "Service": service, "Checks": convert_checks(row["Checks"])}
