"""Undoes what a Pod has copied from an earlier injection, so that it gets a whole one. Pure.

A template that was made from a running Pod has the marks of an injection, but mostly no proxy. `kubectl debug
--copy-to` keeps the containers, but drops the marks. So a Pod counts as injected only if it has both.
"""

import copy
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from kubernetes_controller.annotation_names import (
    EXPOSED,
    GRPC_STATUS,
    INJECT,
    LOOPBACK_STATUS,
    MANAGED_BY,
    OPEN_PORTS,
    STATUS,
    TRANSPARENT_STATUS,
)
from kubernetes_controller.pods.container_names import (
    JOIN,
    REDIRECTION,
    SIDECAR,
    VOLUMES,
    WAIT_FOR_REDIRECTION,
    is_injected,
)
from kubernetes_controller.pods.probes import restore_probes
from kubernetes_controller.pods.transparency import BY_DEFAULT

_MARKS = (STATUS, TRANSPARENT_STATUS, LOOPBACK_STATUS, GRPC_STATUS, OPEN_PORTS, EXPOSED, BY_DEFAULT, MANAGED_BY)
_PROXIES_OF_CONSUL = ("consul-dataplane", "envoy-sidecar")
"""consul-k8s writes the same marks."""


def undo_copied_injection(pod: Mapping[str, Any]) -> tuple[dict[str, Any] | None, list[str]]:
    """Return a Pod without the parts of an injection, None if it has all or none of them; and warnings."""
    annotations = (pod.get("metadata") or {}).get("annotations") or {}
    containers = list(_list_containers(pod.get("spec") or {}))
    ours = [item for item in containers if _is_ours(item)]
    names = {item["name"] for item in ours}
    has_proxy = not names.isdisjoint((SIDECAR, JOIN))
    lacks_redirection = TRANSPARENT_STATUS in annotations and names.isdisjoint((REDIRECTION, WAIT_FOR_REDIRECTION))
    if STATUS in annotations:
        is_consuls = any(str(item.get("name")).startswith(_PROXIES_OF_CONSUL) for item in containers)
        if is_consuls or (has_proxy and not lacks_redirection):
            return None, []
    elif not ours:
        return None, []
    result = copy.deepcopy(dict(pod))
    metadata, spec = result.setdefault("metadata", {}), result.setdefault("spec", {})
    for field in ("annotations", "labels"):
        metadata[field] = {key: value for key, value in (metadata.get(field) or {}).items() if key not in _MARKS}
    if has_proxy:
        metadata["annotations"].setdefault(INJECT, "true")
    for field in spec.keys() & {"initContainers", "containers"}:
        spec[field] = [item for item in spec[field] or () if not _is_ours(item)]
    for holder, field in ((spec, "volumes"), *((item, "volumeMounts") for item in _list_containers(spec))):
        if holder.get(field):
            holder[field] = [item for item in holder[field] if item.get("name") not in VOLUMES]
    arguments = [str(word) for item in ours for word in item.get("args") or ()]
    exposed = msgspec.json.decode(annotations.get(EXPOSED, "[]"), type=list[dict[str, Any]])
    lost = restore_probes(_list_containers(spec), exposed, arguments)
    return result, [f"lictor: {name} is left out: it is a copy of one that led to an earlier proxy" for name in lost]


def _list_containers(spec: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    yield from spec.get("initContainers") or ()
    yield from spec.get("containers") or ()


def _is_ours(container: Mapping[str, Any]) -> bool:
    return is_injected(container) and container.get("command") == ["lictor"]
