"""The names on which agents, the ACLs and Prometheus' configuration agree."""

from collections.abc import Mapping

METRICS_PORT = 8504
"""The usual value of `ports.metrics`."""
METRICS_PORT_TAG = "metrics_port"
"""The gossip tag of an agent that has `ports.metrics`."""
METRICS_AGENT = "lictor/metrics"
"""An `agent` rule with exactly this name lets a token read all metrics; a prefix does not.

It is not a resource of its own, because Consul and older agents reject a policy with one that they do not know.
"""
AGENT_PATH, TRAFFIC_PATH, TARGETS_PATH = "/metrics", "/traffic", "/targets"
ENVOYS_PATH, HOST_TARGETS_PATH, POD_TARGETS_PATH = "/envoys", "/targets/envoys", "/targets/pods"
"""The paths of the metrics port."""
AGENT_JOB, TRAFFIC_JOB, ENVOY_JOB = "lictor", "lictor-traffic", "lictor-envoys"
"""The values of the label `job`."""


def read_metrics_port(tags: Mapping[str, str]) -> int:
    """Return the port in a member's gossip tags, or else the usual one."""
    text = tags.get(METRICS_PORT_TAG, "")
    return int(text) if text.isdecimal() and len(text) <= 5 else METRICS_PORT
