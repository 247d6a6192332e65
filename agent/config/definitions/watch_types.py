"""The types of watches: the parameters and the query of each."""

from collections.abc import Callable, Mapping
from typing import Any, Literal, NamedTuple

from agent.config.definitions import watch_results
from model.go.booleans import BOOLEANS, TRUE
from model.go.paths import clean_path


class InvalidWatch(ValueError):
    """The parameters do not describe a watch; the text is the reason."""


class WatchQuery(NamedTuple):
    """The query of a watch, and the conversion of results."""

    path: str
    params: dict[str, Any]
    convert: Callable[[Any], Any]
    blocks_on: Literal["index", "event", "hash"] = "index"
    """The index of events is a fingerprint of the newest one, so it goes up and down."""


def _keep_unchanged(result: Any) -> Any:
    return result


WatchParameters = Mapping[str, Any]
"""The parameters of a watch (none of them empty)."""


def _require_parameter(parameters: WatchParameters, name: str) -> str:
    if name not in parameters:
        raise InvalidWatch(f"Must specify a single {name} to watch")
    return str(parameters[name])


def _read_boolean(parameters: WatchParameters, name: str) -> bool:
    text = parameters.get(name, "false")
    if text not in BOOLEANS:
        raise InvalidWatch(f'invalid {name} value "{text}": it must be true or false')
    return text in TRUE


def _key_path(parameters: WatchParameters, name: str) -> str:
    return "/v1/kv" + clean_path(f"/{_require_parameter(parameters, name)}")


def _key_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery(_key_path(parameters, "key"), {}, watch_results.convert_first_pair)


def _keyprefix_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery(_key_path(parameters, "prefix"), {"recurse": True}, watch_results.convert_pairs)


def _services_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery("/v1/catalog/services", {}, watch_results.sort_map)


def _nodes_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery("/v1/catalog/nodes", {}, watch_results.convert_nodes)


def _service_query(parameters: WatchParameters) -> WatchQuery:
    name = _require_parameter(parameters, "service")
    passing = _read_boolean(parameters, "passingonly")
    return WatchQuery(
        f"/v1/health/service/{name}",
        {"tag": parameters.get("tag", []), "passing": passing},
        watch_results.convert_instances,
    )


def _checks_query(parameters: WatchParameters) -> WatchQuery:
    if "service" in parameters and "state" in parameters:
        raise InvalidWatch("Cannot specify service and state")
    if "service" in parameters:
        return WatchQuery(f"/v1/health/checks/{parameters['service']}", {}, watch_results.convert_checks)
    return WatchQuery(f"/v1/health/state/{parameters.get('state', 'any')}", {}, watch_results.convert_checks)


def _events_query(parameters: WatchParameters) -> WatchQuery:
    return WatchQuery("/v1/event/list", {"name": parameters.get("name")}, _keep_unchanged, "event")


def _agent_service_query(parameters: WatchParameters) -> WatchQuery:
    service_id = _require_parameter(parameters, "service_id")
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
