"""What all parts of the controller share."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from http_client.api.client import AsyncApiClient
from kubernetes_controller.client.api import KubernetesApi
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import (
    EndpointSlice,
    LimitRange,
    Metadata,
    Namespace,
    Pod,
    Service,
    ServiceAccount,
    WebhookConfiguration,
)
from kubernetes_controller.client.reconciler import KubernetesReconciler, Work
from kubernetes_controller.other_meshes.switches import running_meshes
from kubernetes_controller.pods.injection import Injection
from kubernetes_controller.settings import ControllerSettings

INJECTORS = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
_UNKNOWN_PATH_PAUSE = 5.0


class Informers:
    """The informers that every replica runs."""

    def __init__(self, api: KubernetesApi) -> None:
        self.namespaces = Informer(api, "/api/v1/namespaces", Namespace)
        self.accounts = Informer(api, "/api/v1/serviceaccounts", ServiceAccount)
        self.services = Informer(api, "/api/v1/services", Service)
        self.slices = Informer(api, "/apis/discovery.k8s.io/v1/endpointslices", EndpointSlice)
        self.pods = Informer(api, "/api/v1/pods", Pod)
        self.limit_ranges = Informer(api, "/api/v1/limitranges", LimitRange)
        self.injectors = Informer(api, INJECTORS, WebhookConfiguration)
        """Runs only if another mesh is replaced."""


class ControllerContext(NamedTuple):
    """The clients and settings of a part, and the reconciler that runs it: the replica's, or that of one term."""

    api: KubernetesApi
    cluster: AsyncApiClient
    informers: Informers
    events: EventRecorder
    settings: ControllerSettings
    cluster_id: str
    """Identifies this Kubernetes cluster among others that use the same servers."""
    reconciler: KubernetesReconciler

    @property
    def home(self) -> str:
        """The Kubernetes namespace in which the controller runs."""
        return self.api.access.namespace

    @property
    def injection(self) -> Injection:
        """The settings of the injection, with the other meshes that still inject proxies at this moment."""
        running = running_meshes(item.metadata.name for item in self.informers.injectors)
        return msgspec.structs.replace(self.settings.injection, running=running)

    def get_namespace(self, name: str) -> Metadata:
        """Return the metadata of a namespace; only its name if it is not known."""
        namespace = self.informers.namespaces.get(("", name))
        return namespace.metadata if namespace is not None else Metadata(name)

    def watch_query(
        self, path: str, apply: Callable[[Any], Awaitable[None]], wait: str, after: Sequence[Work] = (), **params: str
    ) -> None:
        """Add work that gets the result of a blocking query: at the start, after each change, and after `wait`."""
        applied = 0

        async def work() -> None:
            nonlocal applied
            known, applied = applied, 0  # The attempt after a failure must not wait for a change.
            result, index = await self.cluster.blocking_get(path, known, wait, **params)
            await apply(result)
            if result is None:  # Servers that lack the path respond at once.
                await asyncio.sleep(_UNKNOWN_PATH_PAUSE)
            applied = index

        self.reconciler.add_singleton(f"following {path}", work, after=after, resync=0)
