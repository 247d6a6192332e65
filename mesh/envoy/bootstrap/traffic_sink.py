"""The part of the bootstrap configuration by which Envoy sends its counts of traffic to its agent.

It is an OpenTelemetry sink that drops all other statistics, and sends only what has changed since the last flush.
"""

from collections.abc import Mapping
from typing import Any

from mesh.envoy.versions import Release
from mesh.naming import AGENT_CLUSTER
from mesh.traffic.latency import BOUNDS

RELEASE: Release = (1, 40)
"""The first release whose access logs can count with a limit on their series."""
SETTING = "traffic_stats"
METHOD = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export"
KEY = "lictor_traffic_key"
"""The key in `node.metadata` of a secret. Reports with it in `KEY_HEADER` are those of this Envoy."""
KEY_HEADER = "x-lictor-traffic-key"
PREFIX = "lictor_traffic"
SENT, RECEIVED = ".upstream_cx_tx_bytes_total", ".upstream_cx_rx_bytes_total"
"""Envoy's own counters of a cluster, which also grow while a connection is open."""
LIVE = "server.live"
OVERFLOW = "server.stats_overflow."
HIDING_SCRIPT = """
function envoy_on_request(request)
  local path = request:headers():get(":path")
  if path:find("filter", 1, true) then return end
  request:headers():replace(":path", path .. (path:find("?", 1, true) and "&" or "?") .. "invert_filter&filter=PREFIX")
end
""".replace("PREFIX", PREFIX)
"""Keeps the counts from the listener for Prometheus, where each histogram would be a hundred series."""
_TYPE = "type.googleapis.com/envoy.extensions."
_SINK = f"{_TYPE}stat_sinks.open_telemetry.v3.SinkConfig"


def is_wanted(settings: Mapping[str, Any], release: Release | None) -> bool:
    """Return whether a proxy with these settings counts traffic. If its release is unknown, they have to say so."""
    setting = str(settings.get(SETTING, "")).lower()
    return setting == "true" if release is None else setting != "false" and release >= RELEASE


def add_sink(document: dict[str, Any], key: str) -> None:
    """Add the sink to a bootstrap configuration."""
    name = {"name": "name", "typed_config": {"@type": f"{_TYPE}matching.common_inputs.stats.v3.StatFullNameMatchInput"}}
    # Envoy sends no empty report, so its gauge of liveness shows that an idle proxy is running.
    kept = [{"prefix": f"{PREFIX}."}, {"suffix": SENT}, {"suffix": RECEIVED}, {"prefix": OVERFLOW}]
    kept.append({"exact": LIVE})
    is_kept = {
        "or_matcher": {"predicate": [{"single_predicate": {"input": name, "value_match": item}} for item in kept]}
    }
    drop = {"action": {"name": "drop", "typed_config": {"@type": f"{_SINK}.DropAction"}}}
    config = {
        "@type": _SINK,
        "grpc_service": {
            "envoy_grpc": {"cluster_name": AGENT_CLUSTER},
            "initial_metadata": [{"key": KEY_HEADER, "value": key}],
            "timeout": "30s",
        },
        "report_counters_as_deltas": True,
        "report_histograms_as_deltas": True,
        "use_tag_extracted_name": False,
        "max_data_points_per_request": 250,  # About 500 kB, which servers can pass on to each other.
        "custom_metric_conversions": {
            "matcher_list": {"matchers": [{"predicate": {"not_matcher": is_kept}, "on_match": drop}]}
        },
    }
    document["node"]["metadata"][KEY] = key
    document.setdefault("stats_sinks", []).append({"name": "envoy.stat_sinks.open_telemetry", "typed_config": config})
    if "stats_flush_interval" not in document:  # It has to be a multiple of that.
        document["stats_eviction_interval"] = "600s"  # Otherwise, the series of past Pods would reach the limit.
    stats = document["stats_config"]
    field = "histogramBucketSettings" if "histogramBucketSettings" in stats else "histogram_bucket_settings"
    # Envoy counts a bin of its own histograms towards a bucket if the bin's lower bound is not above the bucket's.
    buckets = {"match": {"prefix": f"{PREFIX}."}, "buckets": [bound - 0.5 for bound in BOUNDS]}
    stats[field] = [buckets, *stats.get(field, ())]
