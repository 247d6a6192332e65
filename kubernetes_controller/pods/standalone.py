"""Which Pods are in the mesh, and which Services select them. Pure."""

from collections.abc import Iterator

from kubernetes_controller.annotation_names import STATUS
from kubernetes_controller.client import objects

_Words = tuple[str, ...]


def is_in_mesh(pod: objects.Pod) -> bool:
    """Return whether a Pod has a proxy and has not terminated."""
    return pod.metadata.annotations.get(STATUS) == "injected" and pod.status.phase not in ("Succeeded", "Failed")


class Selectors:
    """An index of Services by their selectors."""

    def __init__(self) -> None:
        self._by_namespace: dict[str, dict[_Words, dict[_Words, set[str]]]] = {}
        """Service names by selector keys (a namespace has few combinations of them), then by selector values."""

    def update(self, before: objects.Service | None, after: objects.Service | None) -> None:
        """Update the index after a Service changed."""
        if before is not None and before.spec.selector:
            (namespace, name), (keys, values) = before.metadata.key, _split(before.spec.selector)
            by_keys = self._by_namespace.get(namespace, {})
            by_values = by_keys.get(keys, {})
            by_values.get(values, set()).discard(name)
            if not by_values.get(values):
                by_values.pop(values, None)
            if not by_values:
                by_keys.pop(keys, None)
            if not by_keys:
                self._by_namespace.pop(namespace, None)
        if after is not None and after.spec.selector:
            (namespace, name), (keys, values) = after.metadata.key, _split(after.spec.selector)
            self._by_namespace.setdefault(namespace, {}).setdefault(keys, {}).setdefault(values, set()).add(name)

    def selecting(self, pod: objects.Pod) -> Iterator[str]:
        """Yield the names of the Services that select a Pod. Their slices may not list it yet."""
        labels = pod.metadata.labels
        for keys, by_values in self._by_namespace.get(pod.metadata.namespace, {}).items():
            if all(key in labels for key in keys):
                yield from by_values.get(tuple(labels[key] for key in keys), ())


def _split(selector: dict[str, str]) -> tuple[_Words, _Words]:
    keys = tuple(sorted(selector))
    return keys, tuple(selector[key] for key in keys)
