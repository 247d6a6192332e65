"""Prometheus' alerting rules, for the targets of `lictor dashboard -prometheus`."""

import re
from typing import Any, NamedTuple

from agent.diagnostics.checkup import LOW_DISK, MIN_DISK
from model.scrapes import AGENT_JOB, TRAFFIC_JOB

_ON_LEADER = "and on (dc, instance) consul_server_isLeader == 1"
"""Followers report some gauges too, and a former leader keeps the others until the end of the metrics interval."""
_BY_REPORTER = "sum by (dc, server, reporter, destination, destination_namespace)"
_ERRORS, _REQUESTS, _CONNECTIONS = (
    f"rate(lictor_traffic_{name}_total[5m])" for name in ("errors", "requests", "connections")
)


class Alert(NamedTuple):
    """A rule. It fires when `query` has had a result for the time `pending`; `$name` in the texts is a label."""

    name: str
    query: str
    pending: str
    summary: str
    advice: str
    severity: str = "critical"


ALERTS = (
    Alert(
        "LictorNoLeader",
        f'count by (dc) (up{{job="{AGENT_JOB}"}}) unless on (dc) consul_server_isLeader == 1',
        "1m",
        "No server of $dc reports that it is the leader",
        "Without a leader, all writes fail. Start the servers that are down, and run `lictor check` on one.",
    ),
    Alert(
        "LictorNoFailureTolerance",
        f"consul_autopilot_failure_tolerance == 0 and consul_raft_peers > 1 {_ON_LEADER}",
        "5m",
        "$dc loses its leader if one more server fails",
        "`lictor operator autopilot state` shows the servers. Start or add one, so that at least three are healthy.",
        "warning",
    ),
    Alert(
        "LictorDiskFull",
        f"consul_host_disk_available < clamp(consul_host_disk_size / 10, {MIN_DISK}, {LOW_DISK})",
        "5m",
        "The disk of the data directory on $instance is nearly full",
        "Free some space: an agent with a full disk refuses writes.",
    ),
    Alert(
        "LictorOverloaded",
        "max by (dc, instance, resource, source) (consul_overload_seconds) > 60",
        "1m",
        "$instance is overloaded by $source, and short of the resource $resource",
        "Other callers go first. `lictor top` there shows the calls, and `lictor limit` limits them.",
        "warning",
    ),
    Alert(
        "LictorBackupOld",
        f"consul_backup_age > 2 * consul_backup_interval + 300 {_ON_LEADER}",
        "5m",
        "The last two scheduled backups of $dc are missing",
        "Run `lictor check` on $instance.",
        "warning",
    ),
    Alert(
        "LictorCertificateExpiring",
        f'consul_expiry_remaining{{kind=~"agent-.*"}} < consul_expiry_notice '
        f'or (consul_expiry_remaining{{kind!~"agent-.*|mesh-ca"}} < consul_expiry_notice {_ON_LEADER})',
        "5m",
        "On $instance, $subject expires soon",
        "`lictor check` there says when, and what to do.",
        "warning",
    ),
    Alert(
        "LictorMeshCAExpiring",
        f'consul_expiry_remaining{{kind="mesh-ca"}} < consul_expiry_notice {_ON_LEADER}',
        "5m",
        "In $dc, $subject expires soon",
        "All calls in the mesh fail then. `lictor check` says when, and what to do.",
        "warning",
    ),
    Alert(
        "LictorPeeringDown",
        f"consul_peering_disconnected == 1 {_ON_LEADER}",
        "10m",
        "$dc is not connected to its peer $peer_name",
        "The peer's services and denials are out of date. `lictor peering read -name=$peer_name` shows why.",
        "warning",
    ),
    Alert(
        "LictorTrustBundleStale",
        f"consul_mesh_trust_domain_staleness > 0 {_ON_LEADER}",
        "5m",
        "$dc has no current bundle for the trust domain $domain",
        "Its callers fail once it changes its keys. `lictor connect ca trust-domains` shows why.",
        "warning",
    ),
    Alert(
        "LictorProxyAdmitsDenied",
        f"consul_mesh_proxies_admitting_denied > 0 {_ON_LEADER}",
        "1m",
        "A proxy in $dc cannot be updated, and its rules admit a call that is denied",
        "`lictor connect status -outdated` shows which, and why. Reconnect it, or stop it.",
    ),
    Alert(
        "LictorProxyOutdated",
        f'consul_mesh_proxies{{state=~"behind|rejecting|disconnected"}} > 0 {_ON_LEADER}',
        "10m",
        "Some proxies in $dc are $state",
        "They miss changes, and close their ports at a denial. `lictor connect status -outdated` says why.",
        "warning",
    ),
    Alert(
        "LictorFirstCallsFail",
        'increase(envoy_tcp_downstream_cx_no_route{envoy_tcp_prefix="first_call"}[10m]) > 0 or '
        'increase(envoy_cluster_upstream_cx_connect_attempts_exceeded{envoy_cluster_name="first_call"}[10m]) > 0',
        "1m",
        "A proxy of $consul_source_service could not load a service that was dialed for the first time",
        "It has reached no agent, or lacks CPU time. `lictor connect status` shows it. Declare the upstream.",
        "warning",
    ),
    Alert(
        "LictorServiceFailing",
        f"max by (dc, destination, destination_namespace) "
        f"({_BY_REPORTER} ({_ERRORS}) / {_BY_REPORTER} ({_REQUESTS} > 0 or {_CONNECTIONS} > 0)) > 0.05",
        "5m",
        "More than 5% of the calls to $destination fail",
        "`lictor stat $destination` shows whose, and `lictor explain` why.",
    ),
    Alert(
        "LictorServiceCritical",
        f"max by (dc, namespace, service, node) (consul_catalog_checks_critical > 0 {_ON_LEADER})",
        "5m",
        "A health check of $service on $node is critical",
        "`lictor services list` on that host shows the reason.",
        "warning",
    ),
    Alert(
        "LictorNodeFailed",
        f"max by (dc, node) (consul_catalog_node_failed > 0 {_ON_LEADER})",
        "5m",
        "The host $node has failed",
        "Its services get no calls. Start its agent, or if it is gone for good, run `lictor force-leave $node`.",
        "warning",
    ),
    Alert(
        "LictorAgentDown",
        f'up{{job="{AGENT_JOB}"}} == 0',
        "5m",
        "The agent $instance cannot be scraped",
        "Prometheus' page /targets shows why. The agent needs ports.metrics. If it was removed from the cluster, "
        "renew this job with `lictor dashboard -prometheus`.",
        "warning",
    ),
    Alert(
        "LictorMetricsMissing",
        f'absent(up{{job="{AGENT_JOB}"}}) or max by (dc) (up{{job="{TRAFFIC_JOB}"}}) == 0',
        "5m",
        "Prometheus finds no agents of lictor, or gets no traffic statistics",
        "Other alerts cannot fire. Prometheus' log and its page /targets show why.",
    ),
)


def compose_rules() -> dict[str, Any]:
    """Return the content of a rule file."""
    rules = [
        {
            "alert": alert.name,
            "expr": alert.query,
            "for": alert.pending,
            "labels": {"severity": alert.severity},
            "annotations": {"summary": _to_template(alert.summary), "description": _to_template(alert.advice)},
        }
        for alert in ALERTS
    ]
    return {"groups": [{"name": "lictor", "rules": rules}]}


def _to_template(text: str) -> str:
    return re.sub(r"\$(\w+)", r"{{ $labels.\1 }}", text)
