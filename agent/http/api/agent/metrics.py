"""/v1/agent/metrics: the metrics of this process."""

from collections.abc import Iterator
from typing import Any

from agent.config.settings import Telemetry
from agent.http.descriptions import Operation, Param, Raw
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, route
from agent.proxies.monitoring.envoy_metrics import collect_metrics
from agent.telemetry.formats import MetricNames
from gossip.attached_members import has_gossip
from gossip.consul import SERVER_ROLE
from gossip.interface import Member, Status
from model.go.errors import format_address
from model.scrapes import (
    AGENT_JOB,
    AGENT_PATH,
    ENVOY_JOB,
    ENVOYS_PATH,
    METRICS_PORT_TAG,
    TRAFFIC_JOB,
    TRAFFIC_PATH,
    read_metrics_port,
)

PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"
PROMETHEUS_OFF = "Prometheus is not enabled since its retention time is not positive"
_SCRAPER_TYPES = ("application/openmetrics-text", "text/plain;version=0.0.4", "text/plain;version=0.4.0")
"""The values of `Accept` that select Prometheus' format; the last is Consul's spelling of the second."""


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
    if not _wants_prometheus(request):
        return telemetry.json()
    if telemetry.settings.prometheus_retention > 0:
        return ApiResponse(await telemetry.prometheus(telemetry.naming), 200, PROMETHEUS)
    if "X-Prometheus-Scrape-Timeout-Seconds" in request.headers:  # Consul's empty 200 would count as a healthy target.
        raise HttpError(501, f"{PROMETHEUS_OFF}: set telemetry.prometheus_retention_time, or scrape ports.metrics")
    return ApiResponse(b"", 200, "", {"X-Consul-Reason": PROMETHEUS_OFF})


def _wants_prometheus(request: ApiRequest) -> bool:
    media_types = request.headers.get("Accept", "").lower().replace(" ", "").split(",")
    return request.param("format") == "prometheus" or any(item.startswith(_SCRAPER_TYPES) for item in media_types)


@route("GET", "/v1/agent/metrics/prometheus", Operation(answer=Raw("text/plain", "Prometheus' text format.")))
async def prometheus(request: ApiRequest) -> ApiResponse:
    """All metrics under the names that lictor's alerts use, whatever the settings in `telemetry` are."""
    if not (authz := await request.authorizer()).reads_metrics:
        authz.require("agent", "read", request.agent.config.node_name)
    return ApiResponse(await request.agent.telemetry.prometheus(MetricNames(Telemetry(), "")), 200, PROMETHEUS)


@route("GET", "/v1/agent/metrics/envoys", Operation(answer=Raw("text/plain", "Prometheus' text format.")))
async def envoys(request: ApiRequest) -> ApiResponse:
    """The metrics of the Envoys on this agent's host, each with the label `proxy`."""
    if not (authz := await request.authorizer()).reads_metrics:
        authz.require("agent", "read", request.agent.config.node_name)
    local = [stream.addresses for stream in request.agent.xds_server.streams if stream.addresses and not stream.node]
    return ApiResponse(await collect_metrics(local), 200, PROMETHEUS)


_OF = Param("of", "envoys: each agent's Envoys. pods: the Envoys without an agent that this server configures.")


@route("GET", "/v1/agent/metrics/targets", Operation(query=(_OF,), answer=list[dict[str, Any]]))
async def targets(request: ApiRequest) -> Any:
    """The metrics ports of all agents, and one server's for the traffic, for Prometheus' `http_sd_configs`."""
    if not (authz := await request.authorizer()).reads_metrics:
        authz.require_every("node", "read")
    if (subject := request.param("of")) == "pods":
        if not authz.reads_metrics:
            authz.require("operator", "read")
        return list(_list_pod_targets(request))
    if subject not in ("", "envoys"):
        raise HttpError(400, "of must be envoys or pods")
    config, pool = request.agent.config, await request.agent.delegate.lan_members()
    job, path = (ENVOY_JOB, ENVOYS_PATH) if subject else (AGENT_JOB, AGENT_PATH)

    def describe(member: Member, job: str, path: str) -> dict[str, Any]:
        # An agent without the port is listed too, so that it is seen to be missing, unless it is meant to open none.
        address = format_address(member.address, read_metrics_port(member.tags))
        labels = {"job": job, "dc": config.datacenter, "instance": member.name, "__metrics_path__": path}
        return {"targets": [address], "labels": labels}

    def list_targets() -> list[dict[str, Any]]:
        groups = [
            describe(item, job, path)
            for item in pool
            if item.status in (Status.ALIVE, Status.FAILED) and (has_gossip(item) or METRICS_PORT_TAG in item.tags)
        ]
        servers = [item for item in pool if item.status is Status.ALIVE and item.tags.get("role") == SERVER_ROLE]
        if servers and config.traffic_stats.enabled and not subject:  # Each server has all counts.
            first = min(servers, key=lambda item: (METRICS_PORT_TAG not in item.tags, item.name))
            groups.append(describe(first, TRAFFIC_JOB, TRAFFIC_PATH))
        return groups

    return list_targets


def _list_pod_targets(request: ApiRequest) -> Iterator[dict[str, Any]]:
    for node, envoy in request.agent.xds_server.list_remote_envoys():
        if (listener := envoy.find_listener()) is not None:
            labels = {"job": ENVOY_JOB, "dc": request.agent.config.datacenter, "instance": node}
            labels |= {"proxy": envoy.label, "__metrics_path__": listener[1]}
            yield {"targets": [listener[0]], "labels": labels}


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
