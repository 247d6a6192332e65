"""The types of watches: the query of each, and the conversion of its results."""

from collections.abc import Callable, Mapping
from typing import Any, Literal, NamedTuple

from model.go.booleans import BOOLEANS, TRUE


class InvalidWatch(ValueError):
    """The parameters do not describe a watch; the text is the reason."""


class WatchQuery(NamedTuple):
    """The query of a watch, and the conversion of results."""

    path: str
    params: dict[str, Any]
    convert: Callable[[Any], Any]
    blocks_on: Literal["index", "event", "hash"] = "index"
    """The index of events is a fingerprint of the newest one, so it goes up and down."""


# Results, in the format of Consul's own clients.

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


def _convert_check(row: dict[str, Any]) -> dict[str, Any]:
    converted = {key: value for key, value in row.items() if key not in ("Interval", "Timeout")}
    return {**converted, "Definition": {**_CHECK_DEFINITION_DEFAULTS, **(row.get("Definition") or {})}}


def _convert_instance(row: dict[str, Any]) -> dict[str, Any]:
    service = dict(row["Service"])
    if not service.get("PeerName"):
        service.pop("PeerName", None)
    if service.get("Proxy"):
        service["Proxy"] = {key: value for key, value in service["Proxy"].items() if key != "Mode" or value}
    return {"Node": row["Node"], "Service": service, "Checks": [_convert_check(check) for check in row["Checks"]]}


def _keep_unchanged(result: Any) -> Any:
    return result


def _convert_pair(row: dict[str, Any]) -> dict[str, Any]:
    order = ("Key", "CreateIndex", "ModifyIndex", "LockIndex", "Flags", "Value")  # Scripts cut fields by position.
    return {**{name: row[name] for name in order if name in row}, "Session": "", **row}


def _convert_first_pair(result: Any) -> Any:
    return _convert_pair(result[0]) if result else None


def _convert_pairs(result: Any) -> Any:
    return [_convert_pair(row) for row in result] if result else None


def _convert_checks(result: Any) -> Any:
    return [_convert_check(row) for row in result or []]


def _convert_instances(result: Any) -> Any:
    return [_convert_instance(row) for row in result or []]


# Queries

WatchParameters = Mapping[str, Any]
"""The parameters of a watch (none of them empty)."""


def _require_parameter(parameters: WatchParameters, name: str, description: str) -> str:
    if name not in parameters:
        raise InvalidWatch(f"Must specify a single {description} to watch")
    return str(parameters[name])


def _read_boolean(parameters: WatchParameters, name: str) -> bool:
    text = parameters.get(name, "false")
    if text not in BOOLEANS:
        raise InvalidWatch(f'invalid {name} value "{text}": it must be true or false')
    return text in TRUE


def _key_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery(f"/v1/kv/{_require_parameter(parameters, 'key', 'key').lstrip('/')}", {}, _convert_first_pair)


def _keyprefix_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery(
        f"/v1/kv/{_require_parameter(parameters, 'prefix', 'prefix').lstrip('/')}", {"recurse": True}, _convert_pairs
    )


def _services_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery("/v1/catalog/services", {}, _keep_unchanged)


def _nodes_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery("/v1/catalog/nodes", {}, _keep_unchanged)


def _service_query(parameters: WatchParameters) -> WatchQuery:
    name = _require_parameter(parameters, "service", "service")
    passing = _read_boolean(parameters, "passingonly")
    return WatchQuery(
        f"/v1/health/service/{name}", {"tag": parameters.get("tag", []), "passing": passing}, _convert_instances
    )


def _checks_query(parameters: WatchParameters) -> WatchQuery:
    if "service" in parameters and "state" in parameters:
        raise InvalidWatch("Cannot specify service and state")
    if "service" in parameters:
        return WatchQuery(f"/v1/health/checks/{parameters['service']}", {}, _convert_checks)
    return WatchQuery(f"/v1/health/state/{parameters.get('state', 'any')}", {}, _convert_checks)


def _events_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery("/v1/event/list", {"name": parameters.get("name")}, _keep_unchanged, "event")


def _agent_service_query(parameters: WatchParameters) -> WatchQuery:
    service_id = _require_parameter(parameters, "service_id", "service_id")
    return WatchQuery(f"/v1/agent/service/{service_id}", {}, _keep_unchanged, "hash")


TYPES: dict[str, tuple[Callable[[WatchParameters], WatchQuery], tuple[str, ...]]] = {
    "key": (_key_query, ("key", "stale")),
    "keyprefix": (_keyprefix_query, ("prefix", "stale")),
    "services": (_services_query, ("filter", "stale")),
    "nodes": (_nodes_query, ("filter", "stale")),
    "service": (_service_query, ("service", "tag", "passingonly", "filter", "stale")),
    "checks": (_checks_query, ("service", "state", "filter", "stale")),
    "event": (_events_query, ("name",)),
    "agent_service": (_agent_service_query, ("service_id",)),
}
"""The types of watches: the function that creates the query, and the valid parameters."""


def create_query(kind: str, parameters: WatchParameters) -> WatchQuery:
    """Return the query of a watch. Raises InvalidWatch."""
    if not kind:
        raise InvalidWatch("Watch type must be specified")
    if kind not in TYPES:
        raise InvalidWatch(f"Unsupported watch type: {kind}")
    create, names = TYPES[kind]
    invalid = sorted(set(parameters) - set(names))
    if invalid:
        raise InvalidWatch(f"Invalid parameters: [{' '.join(invalid)}]")
    query = create(parameters)
    if "filter" in parameters:
        query.params["filter"] = parameters["filter"]
    if _read_boolean(parameters, "stale"):
        query.params["stale"] = True
    return query
