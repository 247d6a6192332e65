"""Services and checks as the agent's API shows them, and the messages that its endpoints share."""

from typing import Any, TypeVar

from agent.http.routing import HttpError
from model.filter import BAD_FILTER, FilterError, compile_filter, is_expression
from model.go.json import to_json
from model.kinds import PROXY_KINDS
from model.namespaces import namespace_fields
from model.scoped_ids import ScopedID
from model.structs.catalog import HealthCheck, NodeService

K = TypeVar("K")


def unknown(what: str, identifier: ScopedID) -> str:
    return f'Unknown {what} ID "{identifier}". Ensure that the {what} ID is passed, not the {what} name.'


def shown_service(service: NodeService, datacenter: str) -> dict[str, Any]:
    """Return a service as the agent's API shows it."""
    body: dict[str, Any] = {"Kind": service.kind} if service.kind else {}
    body |= {
        "ID": service.id,
        "Service": service.service,
        "Tags": service.tags or [],
        "Meta": service.meta or {},
        "Port": service.port,
        "Address": service.address,
    }
    if service.ports:
        body["Ports"] = to_json(service.ports)
    tagged_addresses = dict(service.tagged_addresses or {})
    if tagged_addresses:
        body["TaggedAddresses"] = to_json(tagged_addresses)
    if service.socket_path:
        body["SocketPath"] = service.socket_path
    body["Weights"] = to_json(service.weights)
    body["EnableTagOverride"] = service.enable_tag_override
    if service.kind in PROXY_KINDS:
        body["Proxy"] = _proxy_row(service)
    connect = to_json(service.connect)
    if connect:
        body["Connect"] = connect
    body |= namespace_fields(service.namespace)
    body["Datacenter"] = datacenter
    if service.locality is not None:
        body["Locality"] = {"Region": service.locality.region, "Zone": service.locality.zone}
    return body


def _proxy_row(service: NodeService) -> dict[str, Any]:
    proxy: dict[str, Any] = to_json(service.proxy)
    if not proxy["Mode"]:
        del proxy["Mode"]
    proxy.pop("EnvoyExtensions", None)
    for upstream in proxy.get("Upstreams", ()):
        upstream.pop("CentrallyConfigured", None)
        for name in ("Datacenter", "DestinationType"):
            if not upstream[name]:
                del upstream[name]
    for path in proxy["Expose"].get("Paths", ()):
        path.setdefault("ParsedFromCheck", False)
    return proxy


def filter_rows(expression: str, cls: Any, rows: dict[K, Any], shown: dict[K, Any]) -> dict[K, Any]:
    """Return the shown rows whose structs match a filter expression."""
    try:
        passes = compile_filter(expression, cls)
    except FilterError as error:
        # For checks, Consul validates the selectors only at the first row, so the error lacks the prefix.
        omits_prefix = cls is HealthCheck and is_expression(expression)
        raise HttpError(500, str(error) if omits_prefix else f"{BAD_FILTER}{error}") from None
    return {key: value for key, value in shown.items() if passes(rows[key])}
