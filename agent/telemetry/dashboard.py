"""A Grafana dashboard of the mesh and its servers, generated from a table of panels.

It uses the traffic series and the agents' metrics; only its last row needs those of the Envoys themselves. A test
compares every query in a real Prometheus with a cluster whose true figures it knows.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from agent.telemetry.formats import prometheus_name

_WIDTH, _HEIGHT = 8, 8
"""The size of a panel, on a grid of 24 columns."""
_SOURCE = {"type": "prometheus", "uid": "${datasource}"}
CALLED_SERVICE, CALLING_SERVICE, PROXY_SERVICE = "consul_destination_service", "consul_source_service", "local_cluster"
"""Labels: the called service, the calling one, and the one whose proxy reports the metric."""
_CALL = f"{{{{{CALLING_SERVICE}}}}} → {{{{{CALLED_SERVICE}}}}}"
_DESTINATION = "{{destination}}"
_PAIR = "dc, source, source_namespace, source_peer, source_datacenter, destination, destination_namespace"

Query = tuple[str, str]
"""A PromQL query, and the legend of its lines."""


class Panel(NamedTuple):
    """A graph. Units are those of Grafana."""

    title: str
    queries: tuple[Query, ...]
    unit: str = "short"
    description: str = ""


def _rate(metric: str, *conditions: str) -> str:
    return f"rate({metric}{{{','.join(conditions)}}}[$__rate_interval])"


def _matcher(label: str) -> str:
    return f'{label}=~"$service"'


_OF_SERVICES = f'{_matcher(CALLED_SERVICE)},{CALLED_SERVICE}!=""'
"""Selects the clusters of called services, and not those of a proxy's own program or agent."""


def _call_rate(metric: str, legend: str = "%s", *conditions: str) -> Query:
    """Return the rate of a counter of calls, per called service."""
    rate = _rate(f"envoy_cluster_{metric}", _OF_SERVICES, *conditions)
    return f"sum by ({CALLED_SERVICE}) ({rate})", legend.replace("%s", f"{{{{{CALLED_SERVICE}}}}}")


def _traffic_rate(metric: str, by: str = "destination") -> str:
    """Return the rate of a traffic counter. Both ends count a call, so each pair has the larger of their figures."""
    rate = _rate(f"lictor_traffic_{metric}_total", _matcher("destination"))
    return f"sum by ({by}) (max by ({_PAIR}) (sum by ({_PAIR}, server, reporter) ({rate})))"


def _failed_share() -> Query:
    requests, connections = _traffic_rate("requests"), _traffic_rate("connections")
    return f"{_traffic_rate('errors')} / ({requests} > 0 or {connections} > 0)", _DESTINATION


def _latency(share: float) -> Query:
    """Return a quantile as the callers see it, or the called proxies where the callers see only connections."""
    source, destination = (
        _rate("lictor_traffic_latency_seconds_bucket", _matcher("destination"), f'reporter="{reporter}"')
        for reporter in ("source", "destination")
    )
    buckets = f"sum by (le, destination) ({source} or on ({_PAIR}) {destination})"
    return f"histogram_quantile({share}, {buckets})", f"{_DESTINATION} p{share * 100:g}"


def _proxy_metric(metric: str, legend: str = "%s", aggregation: str = "sum") -> Query:
    """Return a metric of the proxies themselves, per service."""
    return f"{aggregation} by ({PROXY_SERVICE}) (envoy_{metric}{{{_matcher(PROXY_SERVICE)}}})", legend.replace(
        "%s", f"{{{{{PROXY_SERVICE}}}}}"
    )


def _agent_gauge(name: str, legend: str, aggregation: str = "max", *matchers: str) -> Query:
    """Return a gauge of agents. Its name contains the host's, unless `disable_hostname` is set."""
    prefix, _, suffix = prometheus_name(f"consul.{name}").partition("_")
    selector = ",".join((f'__name__=~"{prefix}_(.+_)?{suffix}"', *matchers))
    return f"{aggregation} ({{{selector}}})", legend


def _leader_gauge(name: str, legend: str, *matchers: str) -> Query:
    """Return each leader's total of a gauge over all namespaces; a follower's values may be outdated."""
    gauge, _ = _agent_gauge(name, legend, "max by (dc, instance, namespace)", *matchers)  # A gauge may have two names.
    is_leader, _ = _agent_gauge("server.isLeader", legend, "max by (dc, instance)")
    return f"max by (dc) (sum by (dc, instance) ({gauge}) and {is_leader} == 1)", f"{legend} {{{{dc}}}}"


def _resident_memory() -> Query:
    """Return the memory of the agents' processes; other programs have a series of the same name."""
    is_agent, _ = _agent_gauge("runtime.sys_bytes", "", "max by (job, instance)")
    return f"max by (instance) (process_resident_memory_bytes and on (job, instance) {is_agent})", "{{instance}}"


def _mean_duration(name: str, by: str, legend: str) -> Query:
    """Return the mean of agents' timings in milliseconds."""
    metric = prometheus_name(f"consul.{name}")
    return f"sum by ({by}) ({_rate(f'{metric}_sum')}) / (sum by ({by}) ({_rate(f'{metric}_count')}) > 0)", legend


_EJECTED = "envoy_cluster_outlier_detection_ejections_active"
_BY_CALLER = f"sum by ({CALLING_SERVICE}, {CALLED_SERVICE})"
ROWS: dict[str, tuple[Panel, ...]] = {
    "Calls": (
        Panel("Requests", ((_traffic_rate("requests"), _DESTINATION),), "reqps"),
        Panel(
            "Failed calls",
            (_failed_share(),),
            "percentunit",
            "For a service with the protocol tcp, only failed connections: its failed requests cannot be seen.",
        ),
        Panel("Latency", (_latency(0.5), _latency(0.95), _latency(0.99)), "s"),
        Panel(
            "Calls between services",
            ((_traffic_rate("requests", "source, destination"), f"{{{{source}}}} → {_DESTINATION}"),),
            "reqps",
        ),
        Panel("Denied calls", ((_traffic_rate("denied"), _DESTINATION),), "ops"),
        Panel("New TCP connections", ((_traffic_rate("connections"), _DESTINATION),), "ops"),
        Panel(
            "TCP traffic",
            (
                (_traffic_rate("sent_bytes"), f"to {_DESTINATION}"),
                (_traffic_rate("received_bytes"), f"from {_DESTINATION}"),
            ),
            "Bps",
        ),
        Panel(
            "Proxies that do not report",
            (
                (
                    f"max by (service, namespace) (lictor_traffic_missing_proxies{{{_matcher('service')}}})",
                    "{{service}}",
                ),
            ),
            description="Their calls may be missing in the other panels.",
        ),
    ),
    "Servers": (
        Panel(
            "Leaders",
            (_agent_gauge("server.isLeader", "{{dc}}", "sum by (dc)"),),
            description="One in every datacenter.",
        ),
        Panel("Failure tolerance", (_leader_gauge("autopilot.failure_tolerance", "servers that may fail"),)),
        Panel("Members", (_leader_gauge("members.servers", "servers"), _leader_gauge("members.clients", "clients"))),
        Panel(
            "State",
            (
                _leader_gauge("state.nodes", "nodes"),
                _leader_gauge("state.services", "services"),
                _leader_gauge("state.service_instances", "instances"),
                _leader_gauge("state.kv_entries", "keys"),
            ),
        ),
        Panel("Writes", ((f"sum ({_rate(prometheus_name('consul.raft.apply'))})", "writes"),), "ops"),
        Panel("Time to commit a write", (_mean_duration("raft.commitTime", "instance", "{{instance}}"),), "ms"),
        Panel(
            "HTTP requests",
            (_mean_duration("api.http", "method, path", "{{method}} {{path}}"),),
            "ms",
            "Their mean duration.",
        ),
        Panel("Blocking queries", (_agent_gauge("rpc.queries_blocking", "{{instance}}", "sum by (instance)"),)),
        Panel("Memory of agents", (_resident_memory(),), "bytes", "What their main processes have in RAM."),
        Panel("Time until the mesh's root expires", (_agent_gauge("mesh.active-root-ca.expiry", "root", "min"),), "s"),
        Panel("Free disk", (_agent_gauge("host.disk.available", "{{instance}}", "min by (instance)"),), "bytes"),
    ),
    "Envoys": (
        Panel(
            "Retries and overflows",
            (
                _call_rate("upstream_rq_retry", "%s retries"),
                _call_rate("upstream_rq_pending_overflow", "%s refused by limits"),
            ),
            "reqps",
        ),
        Panel("Connections", ((f"{_BY_CALLER} (envoy_cluster_upstream_cx_active{{{_OF_SERVICES}}})", _CALL),)),
        Panel(
            "Ejected instances",
            ((f"max by ({CALLED_SERVICE}) ({_EJECTED}{{{_OF_SERVICES}}})", f"{{{{{CALLED_SERVICE}}}}}"),),
            description="Instances that are temporarily ejected because calls to them failed.",
        ),
        Panel("Proxies", (_proxy_metric("server_live"),)),
        Panel("Memory", (_proxy_metric("server_memory_physical_size"),), "bytes"),
        Panel(
            "Connected to an agent",
            (_proxy_metric("control_plane_connected_state", aggregation="min"),),
            description="At 0, a proxy keeps its configuration, and gets no updates.",
        ),
        Panel(
            "Refused configuration",
            (
                _proxy_metric("cluster_manager_cds_update_rejected", "%s clusters"),
                _proxy_metric("listener_manager_lds_update_rejected", "%s listeners"),
                _leader_gauge("mesh.proxies", "proxies that reject now", 'state="rejecting"'),
            ),
            description="Rejections since the Envoys have started, and the proxies that reject anything now.",
        ),
        Panel(
            "Days until certificates expire",
            (_proxy_metric("server_days_until_first_cert_expiring", aggregation="min"),),
            "d",
        ),
    ),
}


def compose_dashboard() -> dict[str, Any]:
    """Return the dashboard as JSON for Grafana's import."""
    return {
        "title": "lictor",
        "uid": "lictor",
        "tags": ["lictor", "consul", "envoy"],
        "schemaVersion": 39,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": _compose_variables()},
        "panels": list(_compose_panels()),
    }


def _compose_variables() -> list[dict[str, Any]]:
    """Return the dashboard's variables: the Prometheus data source, and the services."""
    source = {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"}
    names = "label_values(lictor_traffic_errors_total, destination)"
    service = {
        "name": "service",
        "label": "Service",
        "type": "query",
        "datasource": _SOURCE,
        "query": {"query": names, "refId": "service"},
        "definition": names,
        "refresh": 2,
        "sort": 1,
        "multi": True,
        "includeAll": True,
        "allValue": ".*",
        "current": {"text": ["All"], "value": ["$__all"]},
    }
    return [source, service]


def _compose_panels() -> Iterator[dict[str, Any]]:
    number = top = 0
    for title, panels in ROWS.items():
        number += 1
        yield {
            "id": number,
            "type": "row",
            "title": title,
            "collapsed": False,
            "panels": [],
            "gridPos": _grid_position(top, 0, 24, 1),
        }
        top += 1
        for position, panel in enumerate(panels):
            number += 1
            line, column = divmod(position, 24 // _WIDTH)
            yield _compose_panel(number, panel, _grid_position(top + line * _HEIGHT, column * _WIDTH, _WIDTH, _HEIGHT))
        top += -(-len(panels) // (24 // _WIDTH)) * _HEIGHT


def _grid_position(top: int, left: int, width: int, height: int) -> dict[str, int]:
    return {"x": left, "y": top, "w": width, "h": height}


def _compose_panel(number: int, panel: Panel, grid_position: dict[str, int]) -> dict[str, Any]:
    return {
        "id": number,
        "type": "timeseries",
        "title": panel.title,
        "description": panel.description,
        "datasource": _SOURCE,
        "gridPos": grid_position,
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "options": {
            "legend": {"showLegend": True, "displayMode": "list"},
            "tooltip": {"mode": "multi", "sort": "desc"},
        },
        "targets": [
            {"refId": chr(ord("A") + position), "datasource": _SOURCE, "expr": query, "legendFormat": legend}
            for position, (query, legend) in enumerate(panel.queries)
        ],
    }
