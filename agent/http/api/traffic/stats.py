"""/v1/traffic: the calls between services, as their proxies have counted them."""

from agent.http.descriptions import DC, Operation, Param, Raw
from agent.http.routing import ApiRequest, ApiResponse, HttpError, route
from eventloop.offload import run_or_offload
from model.errors import PermissionDenied, TrafficStatsDisabled, UnknownMethod
from model.go.durations import SECOND, DurationError, parse_duration
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE
from model.structs.traffic import ChangesReply, TrafficPair, TrafficQuery, TrafficReply, TrafficSeries, TrafficService

MAX_SINCE = 24 * 3600 * SECOND
MAX_SERVICES, MAX_POINTS = 100, 360
_GROUPINGS = ("subset", "source", "destination", "route")
_SINCE = Param("since", "How far to look back: by default 5m, at most 24h.", "duration")
_SERVICE = Param("service", "Only this service; by default, all of the namespace.", many=True)
_STATUSES = {501: "The servers keep no traffic statistics."}
_PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"
_NO_RIGHTS = "the token may read no service that has traffic; `lictor dashboard -prometheus` creates one that may"
_OLD_SERVER = "a server before 0.8 does not know the token's rule for metrics: upgrade the servers"


def parse_since(request: ApiRequest, default_seconds: float) -> int:
    """Return `?since` in nanoseconds. Raises HttpError."""
    try:
        since = parse_duration(request.param("since")) if request.param("since") else round(default_seconds * SECOND)
    except DurationError as error:
        raise HttpError(400, f"Invalid since: {error}") from None
    if not 0 < since <= MAX_SINCE:
        raise HttpError(400, "Invalid since: it must be positive and at most 24h")
    return since


def parse_namespace(request: ApiRequest) -> str:
    """Return the namespace. Raises HttpError for one that cannot exist, which must not get the figures of `default`."""
    named = request.param("ns") or request.headers.get("X-Consul-Namespace", "")
    if not request.namespace and named not in ("", ANY_NAMESPACE, DEFAULT_NAMESPACE):
        raise HttpError(400, "Invalid ns: namespaces are not enabled")
    return request.namespace


def period_headers(request: ApiRequest, reply: TrafficReply | ChangesReply, is_filtered: bool) -> dict[str, str]:
    """Return the headers with the period that a reply covers."""
    period = {"X-Lictor-Traffic-Start": reply.start.rfc3339(), "X-Lictor-Traffic-End": reply.end.rfc3339()}
    return {**period, **request.filtered_headers(is_filtered)}


async def query_traffic(
    request: ApiRequest, method: str, by: str = "", default_since: float = 300, points: int = 0
) -> TrafficReply:
    """Query the servers about the period, the namespace and the services of a request. Raises HttpError, RpcError."""
    services = [name for name in request.params.get("service", ()) if name]
    if len(services) > MAX_SERVICES:
        raise HttpError(400, f"Invalid service: at most {MAX_SERVICES} may be named")
    since = parse_since(request, default_since)
    args = TrafficQuery(request.datacenter, request.token, parse_namespace(request), services, since, by, points)
    try:
        return await request.agent.traffic.query(method, args)
    except UnknownMethod:
        raise HttpError(501, "The servers are too old to keep traffic statistics") from None
    except TrafficStatsDisabled:
        raise HttpError(501, TrafficStatsDisabled.TEXT) from None


async def _respond(request: ApiRequest, reply: TrafficReply, result: object) -> ApiResponse:
    response = await run_or_offload(lambda: request.json(result), reply.cost)
    response.headers = period_headers(request, reply, reply.results_filtered_by_acls)
    return response


def _parse_by(request: ApiRequest, choice: tuple[str, ...]) -> str:
    if (by := request.param("by")) and by not in choice:
        raise HttpError(400, f"Invalid by: it must be {' or '.join(choice)}")
    return by


_BY_PAIR = Param("by", "`pair` merges the subsets and routes of each pair.", choice=("pair",))


@route(
    "GET",
    "/v1/traffic/pairs",
    Operation(query=(DC, _SINCE, _SERVICE, _BY_PAIR), answer=list[TrafficPair], statuses=_STATUSES),
)
async def pairs(request: ApiRequest) -> ApiResponse:
    """The calls from and to services, by caller, subset and route. The period that they cover is in the headers
    `X-Lictor-Traffic-Start` and `X-Lictor-Traffic-End`.
    """
    reply = await query_traffic(request, "Traffic.Pairs", _parse_by(request, _BY_PAIR.choice))
    return await _respond(request, reply, reply.pairs or [])


@route(
    "GET",
    "/v1/traffic/services",
    Operation(query=(DC, _SINCE, _SERVICE), answer=list[TrafficService], statuses=_STATUSES),
)
async def services(request: ApiRequest) -> ApiResponse:
    """The calls to each service and through each gateway, and the proxies that do not report."""
    reply = await query_traffic(request, "Traffic.Services")
    return await _respond(request, reply, reply.services or [])


_SERIES = (
    Param("service", "The services, at most 100.", many=True, required=True),
    Param(
        "by",
        "Splits calls to a service by subset or source, or its own by destination or route.",
        choice=_GROUPINGS,
    ),
    Param("points", "Maximum length of each series: by default 60, at most 360.", "number"),
)


@route(
    "GET",
    "/v1/traffic/series",
    Operation(
        query=(DC, _SINCE, *_SERIES),
        answer={"Start": str, "Step": int, "Series": list[TrafficSeries]},
        statuses=_STATUSES,
    ),
)
async def series(request: ApiRequest) -> ApiResponse:
    """The calls of services over time, in steps of `Step` seconds. A point is null if no proxy has reported."""
    points = request.param("points", "60")
    if not (points.isascii() and points.isdigit() and len(points) < 4 and 0 < int(points) <= MAX_POINTS):
        raise HttpError(400, f"Invalid points: it must be a number from 1 to {MAX_POINTS}")
    if not any(request.params.get("service", ())):
        raise HttpError(400, "Missing service")
    reply = await query_traffic(request, "Traffic.Series", _parse_by(request, _GROUPINGS), points=int(points))
    result = {"Start": reply.start.rfc3339(), "Step": reply.step, "Series": reply.series or []}
    return await _respond(request, reply, result)


@route(
    "GET",
    "/v1/traffic/metrics",
    Operation(query=(DC, _SERVICE), answer=Raw("text/plain", "Prometheus' text format."), statuses=_STATUSES),
)
async def metrics(request: ApiRequest) -> ApiResponse:
    """The totals of all pairs, for Prometheus. A token that would get none of them because of ACLs is refused."""
    _, authz = await request.scope(may_be_any=True)
    if not (authz.reads_metrics or authz.allowed_some_anywhere("service", "read")):
        raise PermissionDenied(_NO_RIGHTS)
    reply = await query_traffic(request, "Traffic.Metrics")
    if reply.results_filtered_by_acls and b"\nlictor_" not in (reply.metrics or b""):
        raise PermissionDenied(_OLD_SERVER if authz.reads_metrics else _NO_RIGHTS)
    return ApiResponse(reply.metrics or b"", 200, _PROMETHEUS, request.filtered_headers(reply.results_filtered_by_acls))
