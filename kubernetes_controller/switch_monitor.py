"""Reports on Pods and namespaces whose switches or settings for another mesh have no effect."""

from collections.abc import Iterator

from kubernetes_controller.annotation_names import INJECT, STATUS
from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Metadata, Namespace, Pod
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.other_meshes.switches import OFF, find_switches
from kubernetes_controller.other_meshes.takeover import Replacement, decide, translate_settings
from mesh.services.labels import DEFAULTS

NO_PROXY = "NoProxy"


def describe_pod(pod: Pod, namespace: Metadata, replacement: Replacement) -> Iterator[tuple[str, str]]:
    """Yield the reasons and texts of a Pod's events."""
    if STATUS in pod.metadata.annotations:
        if DEFAULTS in pod.metadata.labels:
            yield from (
                ("IgnoredAnnotation", text) for text in translate_settings(pod, namespace, replacement.meshes)[1]
            )
        return
    decision = decide(pod, namespace, replacement)
    if decision.reason:
        yield NO_PROXY, decision.reason
    elif decision.injects and decision.switch is not None:
        yield NO_PROXY, f"{decision.switch} takes effect when the Pod is replaced: use `kubectl rollout restart`"


class SwitchMonitor:
    """Records these events."""

    def __init__(self, context: ControllerContext) -> None:
        self._context = context
        self._pods, self._namespaces = context.informers.pods, context.informers.namespaces
        self._queue = context.reconciler.add("checking the switches of", self._report)
        self._queue.watch(self._pods, self._pod_changed)
        self._queue.watch(self._namespaces, self._namespace_changed)

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        if before is None and after is not None and any(self._describe(after)):
            self._queue.add(after.metadata.key)

    def _namespace_changed(self, before: Namespace | None, after: Namespace | None) -> None:
        if after is not None and find_switches(Metadata(), after.metadata):
            self._queue.add(after.metadata.key)

    def _describe(self, pod: Pod) -> Iterator[tuple[str, str]]:
        namespace = self._namespaces.get(("", pod.metadata.namespace))
        if namespace is not None and pod.status.phase not in ("Succeeded", "Failed"):
            yield from describe_pod(pod, namespace.metadata, self._context.injection.replacement)

    async def _report(self, key: Key) -> None:
        if (pod := self._pods.get(key)) is not None:
            for reason, text in list(self._describe(pod)):
                await self._context.events.warn("Pod", "v1", pod.metadata, reason, text)
        elif (namespace := self._namespaces.get(key)) is not None:
            self._queue.add_all(item.metadata.key for item in self._pods if item.metadata.namespace == key[1])
            for switch in find_switches(Metadata(), namespace.metadata):
                is_honoured = switch.mesh in self._context.injection.replaces or INJECT in namespace.metadata.labels
                if switch.mode != OFF and not is_honoured:
                    text = f"lictor ignores {switch.text} unless it is installed with -replace={switch.mesh}"
                    await self._context.events.warn("Namespace", "v1", namespace.metadata, NO_PROXY, text)
