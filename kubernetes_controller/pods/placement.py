"""Where lictor's own Pods run, unless the installation says otherwise. Pure."""

from collections.abc import Mapping
from typing import Any

LINUX = {"kubernetes.io/os": "linux"}
"""The node selector of all of them."""


def anti_affinity(labels: Mapping[str, str], is_required: bool) -> dict[str, Any]:
    """Return the affinity that puts the Pods with some labels on different nodes."""
    term = {"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"}
    if is_required:
        return {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    preferred = [{"weight": 100, "podAffinityTerm": term}]
    return {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}}


def spread_over_zones(labels: Mapping[str, str]) -> list[dict[str, Any]]:
    """Return the constraints that put the Pods with some labels into different zones, where the cluster has room."""
    return [
        {
            "maxSkew": 1,
            "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": labels},
        }
    ]
