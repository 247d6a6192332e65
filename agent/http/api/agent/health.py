"""/v1/agent/health: the aggregated health of a local service, as a status code."""

from functools import partial
from typing import Any

from agent.http.api.agent.lookups import find_requested_service, is_within
from agent.http.api.agent.presentation import shown_service
from agent.http.descriptions import Operation, Param
from agent.http.routing import JSON, TEXT, ApiRequest, ApiResponse, HttpError, route
from model.acl.authorizer import Authorizer
from model.go.json import encode_json, to_json
from model.kinds import CRITICAL, MAINTENANCE, NODE_MAINTENANCE, PASSING, SERVICE_MAINTENANCE, WARNING, HealthStatus
from model.namespaces import ANY_NAMESPACE, Stored
from model.scoped_ids import THE_NODE, ScopedID, service_key
from model.structs.catalog import HealthCheck, NodeService

TEXT_FORMAT = Param("format", "text: return only the status, as plain text.", choice=("text",))
HEALTH_STATUSES = {
    404: "There is no such service.",
    429: "A check is in the warning state.",
    503: "A check is critical, or the service is in maintenance mode.",
}

_STATUS_CODES = {PASSING: 200, WARNING: 429, CRITICAL: 503, MAINTENANCE: 503}


def _aggregate_status(request: ApiRequest, service_id: ScopedID) -> tuple[str, list[HealthCheck]]:
    local = request.agent.local
    checks = [*local.checks_of(THE_NODE), *local.checks_of(service_id)]
    status = PASSING
    for check in checks:
        if check.check_id == NODE_MAINTENANCE or check.check_id.startswith(SERVICE_MAINTENANCE):
            return MAINTENANCE, checks
        if check.status not in (PASSING, WARNING):  # A file may give a check any initial status.
            status = CRITICAL
        elif status == PASSING:
            status = check.status
    return status, checks


def _check_row(check: HealthCheck) -> dict[str, Any]:
    """Return a check as /v1/agent/health shows it: in the form of the API's own client, with an empty definition."""
    body: dict[str, Any] = to_json(check)
    body.pop("Interval")
    body.pop("Timeout")
    body["Type"] = ""
    body["ServiceTags"] = body["ServiceTags"] or None
    times = dict.fromkeys(("Interval", "Timeout", "DeregisterCriticalServiceAfter"), "0s")
    strings = dict.fromkeys(("HTTP", "Method", "Body", "TLSServerName", "TCP", "UDP", "GRPC", "OSService"), "")
    unset = dict.fromkeys(("TLSSkipVerify", "TCPUseTLS", "GRPCUseTLS"), False)
    body["Definition"] = {**times, **strings, "Header": None, **unset}
    return body


def _compose_health(request: ApiRequest, service_row: NodeService) -> tuple[str, dict[str, Any]]:
    status, checks = _aggregate_status(request, service_key(service_row))
    body = {
        "AggregatedStatus": status,
        "Service": shown_service(service_row, request.agent.config.datacenter),
        "Checks": [_check_row(check) for check in checks],
    }
    return status, body


def _respond(request: ApiRequest, status_code: int, reason: str, body: Any) -> ApiResponse:
    """Return the reason as text if the request asks for that, and otherwise the body."""
    headers = {"X-Consul-Reason": reason} if reason.isascii() and reason.isprintable() else {}
    if request.param("format") == "text" or request.headers.get("Accept", "").startswith("text/plain"):
        return ApiResponse(reason.encode("utf-8", "replace"), status_code, TEXT, headers)
    return ApiResponse(encode_json(body, request.pretty), status_code, JSON, headers)


@route(
    "GET",
    "/v1/agent/health/service/id/",
    Operation("{id}", (TEXT_FORMAT,), answer=dict[str, Any], also=("text/plain",), statuses=HEALTH_STATUSES),
    prefix=True,
)
async def health_by_id(request: ApiRequest) -> ApiResponse:
    """The health of one service, as a status code."""
    if not request.rest:
        raise HttpError(500, "Missing serviceID")
    _, service_row = await find_requested_service(request)
    if service_row is None:
        missing_body = {"AggregatedStatus": CRITICAL, "Service": None, "Checks": None}
        return _respond(request, 404, f"ServiceId {request.rest} not found", missing_body)
    (await request.authorizer()).within(service_row.namespace).require("service", "read", service_row.service)
    status, body = _compose_health(request, service_row)
    return _respond(request, _STATUS_CODES[status], status, body)


@route(
    "GET",
    "/v1/agent/health/service/name/",
    Operation("{name}", (TEXT_FORMAT,), answer=list[dict[str, Any]], also=("text/plain",), statuses=HEALTH_STATUSES),
    prefix=True,
)
async def health_by_name(request: ApiRequest) -> Any:
    """The worst health among a service's local instances, as a status code."""
    if not request.rest:
        raise HttpError(500, "Missing service Name")
    namespace, authz = await request.scope(may_be_any=True)
    if namespace != ANY_NAMESPACE:
        authz.require("service", "read", request.rest)
    return partial(_health_by_name, request, namespace, authz)


def _health_by_name(request: ApiRequest, namespace: Stored, authz: Authorizer) -> ApiResponse:
    rows = [
        row
        for key, row in sorted(request.agent.local.services.items())
        if row.service == request.rest
        and is_within(key, namespace)
        and authz.within(key.namespace).service_read(row.service)
    ]
    if not rows:
        return _respond(request, 404, f"ServiceName {request.rest} Not Found", [])
    results = [_compose_health(request, row) for row in rows]
    order = tuple(reversed(HealthStatus))
    worst = next(status for status in order if any(item == status for item, _ in results))
    return _respond(request, _STATUS_CODES[worst], worst, [body for _, body in results])
