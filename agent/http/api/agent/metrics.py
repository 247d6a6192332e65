"""/v1/agent/metrics: the metrics of this process."""

from typing import Any

from agent.http.descriptions import Operation, Param, Raw
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, route

PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"
PROMETHEUS_OFF = "Prometheus is not enabled since its retention time is not positive"


@route(
    "GET",
    "/v1/agent/metrics",
    Operation(
        query=(Param("format", "prometheus: use Prometheus's text format."),),
        answer=dict[str, Any],
        also=("text/plain",),
    ),
)
async def metrics(request: ApiRequest) -> Any:
    """The last complete interval of ten seconds as JSON, or everything in Prometheus' format if enabled."""
    await request.require("agent", "read", request.agent.config.node_name)
    telemetry = request.agent.telemetry
    if request.param("format") != "prometheus":
        return telemetry.json()
    text = await telemetry.prometheus()
    if text is None:
        return ApiResponse(b"", 200, "", {"X-Consul-Reason": PROMETHEUS_OFF})
    return ApiResponse(text, 200, PROMETHEUS)


@route(
    "GET",
    "/v1/agent/metrics/stream",
    Operation(answer=Raw("application/json", "One JSON object per interval and line, as an endless stream.")),
)
async def stream(request: ApiRequest) -> ApiResponse:
    """Stream every interval as it ends."""
    await request.require("agent", "read", request.agent.config.node_name)
    telemetry = request.agent.telemetry
    if not telemetry.can_stream():
        raise HttpError(429, "too many clients are already streaming metrics")
    response = ApiResponse(b"", 200, JSON)
    response.stream = telemetry.stream
    return response
