"""Finds the policies that select Pods without a proxy, for which they have no effect. Pure."""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from kubernetes_controller.annotation_names import STATUS
from kubernetes_controller.client.objects import Metadata, Pod, Resource
from kubernetes_controller.other_meshes.switches import ISTIO, LINKERD, OFF, USUAL_SWITCH, find_switches
from kubernetes_controller.other_meshes.takeover import Replacement, other_proxy
from mesh.documents.names import ISTIO_ROOT

_Labels = frozenset[tuple[str, str]]
_SELECTORS = {"security.istio.io": (ISTIO, "selector"), "policy.linkerd.io": (LINKERD, "podSelector")}
"""The mesh of each group of policies, and the field with which they select Pods."""


class Coverage:
    """The labels of running Pods that have no proxy of any mesh."""

    def __init__(self, replacement: Replacement) -> None:
        self._replacement = replacement
        self._labels: dict[str, Counter[_Labels]] = {}
        """By namespace."""
        self._with_proxy = 0
        self._described: set[str] = set()
        """The namespaces that have had policies."""

    def update(self, before: Pod | None, after: Pod | None) -> bool:
        """Update the counts after a Pod changed; returns whether the result of `describe` may have changed."""
        old, new, has_changed = _classify(before), _classify(after), False
        for item, step in ((old, -1), (new, 1)) if old != new else ():
            if item is None:
                continue
            namespace, labels = item
            if labels is None:
                count = self._with_proxy = self._with_proxy + step
            else:
                counts = self._labels.setdefault(namespace, Counter())
                count = counts[labels] = counts[labels] + step
                if not count:
                    del counts[labels]
                if not counts:
                    del self._labels[namespace]
            if count == max(step, 0) and not self._described.isdisjoint((namespace, ISTIO_ROOT)):
                has_changed = True
        return has_changed

    def describe(self, policy: Resource) -> Iterator[str]:
        """Yield a remark if a policy selects such Pods."""
        mesh, field = _SELECTORS.get(policy.api_version.partition("/")[0], ("", ""))
        spec, namespace = policy.spec, policy.metadata.namespace
        if not mesh or "targetRef" in spec or "targetRefs" in spec or (mesh == LINKERD and field not in spec):
            return
        self._described.add(namespace)
        selector = spec.get(field)
        wanted = selector.get("matchLabels") if isinstance(selector, dict) else None
        wanted = wanted if isinstance(wanted, dict) else {}
        is_for_all = mesh == ISTIO and namespace == ISTIO_ROOT
        if is_for_all and not wanted:
            places = [] if self._with_proxy else ["any namespace"]
        else:
            places = [name for name in (self._labels if is_for_all else (namespace,)) if self._has_pods(name, wanted)]
        if places:
            flag = "" if mesh in self._replacement.meshes else f"install lictor with -replace={mesh}, "
            hint = f"{flag}give the namespace {USUAL_SWITCH[mesh]}, and restart them"
            yield f"has no effect on Pods in {min(places)} that have no proxy: {hint}"

    def _has_pods(self, namespace: str, wanted: Mapping[str, Any]) -> bool:
        pairs = {(key, str(value)) for key, value in wanted.items()}
        return any(pairs <= labels for labels in self._labels.get(namespace, ()))


def _classify(pod: Pod | None) -> tuple[str, _Labels | None] | None:
    """Return a Pod's namespace and, unless it has a proxy, its labels; None if it does not count."""
    if pod is None or pod.status.phase in ("Succeeded", "Failed") or pod.spec.host_network:
        return None
    has_proxy = STATUS in pod.metadata.annotations or other_proxy(pod)
    if not has_proxy and any(switch.mode == OFF for switch in find_switches(pod.metadata, Metadata())):
        return None  # It has opted out.
    return pod.metadata.namespace, None if has_proxy else frozenset(pod.metadata.labels.items())
