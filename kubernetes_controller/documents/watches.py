"""The documents of all kinds that concern the mesh: a watch for each kind that is defined, and their statuses."""

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from msgspec.structs import force_setattr

from eventloop.tasks import Tasks
from kubernetes_controller.client.api import KubernetesApi, try_merge
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Resource, timestamp
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.documents import linkerd_defaults
from kubernetes_controller.documents.definitions import Definition
from mesh.documents.consul import GROUP
from mesh.documents.istio import mesh_config
from mesh.documents.names import ISTIO_ROOT

log = logging.getLogger("lictor.kubernetes")

MIGRATE = f"{GROUP}/migrate-entry"
FINALIZER = f"finalizers.{GROUP}"
"""The finalizer that consul-k8s leaves on documents, which would block their deletion."""
CONFIG_MAPS = "/api/v1/configmaps"


class MeshConfigMap(Resource, frozen=True):
    """A ConfigMap, whose `spec` is the part of its data with a mesh's settings; that is empty for any other."""

    data: Mapping[str, str] = {}

    def __post_init__(self) -> None:
        namespace, name = self.metadata.key
        is_istio = namespace == ISTIO_ROOT and mesh_config.is_config_map_name(name)
        key = mesh_config.KEY if is_istio else linkerd_defaults.KEY * (self.metadata.key == linkerd_defaults.CONFIG_MAP)
        force_setattr(self, "kind", "ConfigMap")
        force_setattr(self, "api_version", "v1")
        settings = {key: self.data[key]} if key in self.data else {}
        if namespace == ISTIO_ROOT and not settings and mesh_config.CLASS_DEFAULTS in self.metadata.labels:
            settings = {mesh_config.CLASS_DEFAULTS: self.metadata.labels[mesh_config.CLASS_DEFAULTS]}
        force_setattr(self, "spec", settings)
        force_setattr(self, "data", {})


def _is_document(resource: Resource | None) -> bool:
    return resource is not None and (bool(resource.spec) or not isinstance(resource, MeshConfigMap))


class Documents(Signal[Resource | None, Resource | None]):
    """A local copy of all documents. It emits changes like an informer, and no document when a kind is removed."""

    def __init__(self, api: KubernetesApi, reads_revisions: bool = False) -> None:
        """With `reads_revisions` it may list all ConfigMaps, and so finds those of Istio's revisions."""
        super().__init__()
        self._api = api
        self._istio_settings = "" if reads_revisions else mesh_config.CONFIG_MAP
        self._definitions = Informer(api, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", Definition)
        self._kinds: dict[str, Informer[Resource]] = {}
        """By the path of their collection."""
        self._watches: dict[str, asyncio.Task[None]] = {}
        self._tasks = Tasks(log)

    def __iter__(self) -> Iterator[tuple[str, Resource]]:
        """Yield each document with the path of its kind."""
        return ((path, item) for path, kind in list(self._kinds.items()) for item in kind if _is_document(item))

    def of_kind(self, path: str) -> Iterator[Resource]:
        """Return the documents of the kind at a path."""
        return iter(self._kinds.get(path, ()))

    @property
    def is_synced(self) -> bool:
        """Whether the local copy is complete, so that a missing document does not exist."""
        return self._definitions.synced.is_set() and all(kind.synced.is_set() for kind in self._kinds.values())

    async def wait_until_synced(self) -> None:
        """Wait until all documents are known."""
        await self._definitions.synced.wait()
        while unsynced := [informer for informer in self._kinds.values() if not informer.synced.is_set()]:
            await unsynced[0].synced.wait()

    def list_present(self) -> Iterable[tuple[None, Resource]]:
        return ((None, item) for _, item in self)

    def annotations(self, definition: str) -> dict[str, str]:
        """Return the annotations of the definition with this name."""
        found = self._definitions.get(("", definition))
        return found.metadata.annotations if found is not None else {}

    async def run(self) -> None:
        """Watch until cancelled."""
        async with self._tasks, self._definitions.subscribe(self._definition_changed):
            await self._tasks.keep("watching the definitions of documents", self._definitions.run)

    def _definition_changed(self, before: Definition | None, after: Definition | None) -> None:
        old = before.path if before is not None and before.is_watched else ""
        new = after.path if after is not None and after.is_watched else ""
        if old and old != new:
            self._kinds.pop(old).synced.set()  # Release the waiters: it will never sync.
            self._watches.pop(old).cancel()
            self.emit(None, None)
        if new and new not in self._kinds:
            informer = self._kinds[new] = Informer(self._api, new, Resource)
            if after is not None and not after.has_effect:
                informer.synced.set()  # Nothing has to wait for them.
            self._watches[new] = self._tasks.keep(f"watching {new}", lambda: self._watch(informer))
        if after is not None and after.spec.group.endswith(".istio.io"):
            self._watch_settings(ISTIO_ROOT, self._istio_settings)
        elif after is not None and after.spec.group == "policy.linkerd.io":
            self._watch_settings(*linkerd_defaults.CONFIG_MAP)

    def _watch_settings(self, namespace: str, name: str) -> None:
        selector = f"metadata.namespace={namespace}" + (f",metadata.name={name}" if name else "")
        if (path := f"{CONFIG_MAPS}?{selector}") not in self._kinds:
            settings: Informer[Resource] = Informer(self._api, CONFIG_MAPS, MeshConfigMap, fieldSelector=selector)
            self._kinds[path] = settings
            self._tasks.keep(f"watching the settings in {namespace}", lambda: self._watch(settings))

    async def _watch(self, informer: Informer[Resource]) -> None:
        def notify(before: Resource | None, after: Resource | None) -> None:
            if _is_document(before) or _is_document(after):
                self.emit(before, after)

        async with informer.subscribe(notify):
            await informer.run()

    async def update_status(self, path: str, resource: Resource, status: dict[str, Any]) -> bool:
        """Merge fields into the status of a document of the kind at `path`; returns whether that succeeded."""
        body: dict[str, Any] = {"status": status}
        if not resource.api_version.startswith(f"{GROUP}/"):  # Another controller may have added a condition since.
            body["metadata"] = {"resourceVersion": resource.metadata.resource_version}
        return await try_merge(self._api, f"{document_path(path, resource)}/status", body)

    async def annotate(self, path: str, resource: Resource, name: str, value: str | None) -> None:
        """Set an annotation of a document of the kind at `path`, or remove it."""
        await try_merge(self._api, document_path(path, resource), {"metadata": {"annotations": {name: value}}})

    async def release(self, path: str, resource: Resource) -> None:
        """Remove consul-k8s' finalizer from a deleted document, if nothing else blocks the deletion."""
        if FINALIZER in resource.metadata.finalizers:
            finalizers = [name for name in resource.metadata.finalizers if name != FINALIZER]
            await try_merge(self._api, document_path(path, resource), {"metadata": {"finalizers": finalizers}})


def document_path(path: str, resource: Resource) -> str:
    """Return the path of a document of the kind at `path`."""
    base, _, plural = path.rpartition("/")
    namespace, name = resource.metadata.key
    return f"{base}/namespaces/{namespace}/{plural}/{name}" if namespace else f"{path}/{name}"


def may_take_over(resource: Resource) -> bool:
    """Return whether a document asks to take over what another source has written."""
    return resource.metadata.annotations.get(MIGRATE, "").lower() == "true"


def was_refused(resource: Resource) -> bool:
    """Return whether a document's status says that it did not take effect."""
    conditions = resource.status.get("conditions")
    return isinstance(conditions, list) and any(
        isinstance(item, dict) and (item.get("type"), item.get("status")) == ("Synced", "False") for item in conditions
    )


def synced_status(
    resource: Resource, refused: bool, text: str, observed: int = -1, reason: str = "Refused"
) -> dict[str, Any] | None:
    """Return a document's new status, or None if it is unchanged for this generation or was already `observed`.

    `refused` means that the document did not take effect, for the given `reason`.
    """
    new_condition = {
        "type": "Synced",
        "status": "False" if refused else "True",
        "reason": reason if refused else "Synced",
    }
    if text:
        new_condition["message"] = text[:1000]
    conditions = resource.status.get("conditions")  # The status may hold anything: others write it too.
    previous: dict[str, Any] = {}
    others = []  # A patch replaces the whole list.
    for condition in conditions if isinstance(conditions, list) else ():
        if isinstance(condition, dict) and condition.get("type") == "Synced":
            previous = condition
        elif isinstance(condition, dict) and isinstance(condition.get("type"), str):
            others.append(condition)
    previous_condition = {
        key: value for key, value in previous.items() if key not in ("lastTransitionTime", "observedGeneration")
    }
    generation = resource.metadata.generation
    if previous_condition == new_condition and generation in (previous.get("observedGeneration"), observed):
        return None
    now = timestamp()
    since = previous.get("lastTransitionTime") if previous.get("status") == new_condition["status"] else None
    times = {"lastTransitionTime": since if isinstance(since, str) else now, "observedGeneration": generation}
    status: dict[str, Any] = {"conditions": [{**new_condition, **times}, *others]}
    return {**status, "lastSyncedTime": now} if not refused and ".istio.io/" not in resource.api_version else status
