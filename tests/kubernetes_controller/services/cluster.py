"""A Kubernetes cluster in memory, with the parts of the controller that register its Pods."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any, cast

import msgspec

from kubernetes_controller.annotation_names import PREFIX, STATUS
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import (
    SERVICE_NAME,
    Metadata,
)
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.namespaces import Mirroring
from kubernetes_controller.settings import Options
from tests.kubernetes_controller.harness import create_catalog_parts, create_context, running, synced_informers
from tests.kubernetes_controller.pods.fakes import ApiServer
from tests.support.waiting import until_async


class Cluster:
    """Objects are named `namespace/name`. Their namespaces, accounts and endpoint slices follow by themselves."""

    def __init__(self, servers: Any, method: str = "", mirroring: Mirroring = Mirroring(), sync: bool = False) -> None:
        self.informers = synced_informers(ApiServer("unheard"))
        self.namespaces = self.informers.namespaces
        self.events: list[tuple[str, str]] = []
        self._settings = servers, method, mirroring, Options(sync=sync)
        self._unready: set[str] = set()
        self._version = 0

    @contextlib.asynccontextmanager
    async def controller(self, replaces: bool = False, gateways: bool = False) -> AsyncIterator[None]:
        """Run a new controller."""
        servers, method, mirroring, options = self._settings
        settings = {"method": method, "replaces": ("istio",) * replaces, "mirroring": mirroring, "options": options}
        context = create_context(self, servers, self, self.informers, gateways=gateways, **settings)
        self.keeper, identities, self.sync = create_catalog_parts(context)
        self.policies, self.mesh_services = self.sync.pods.policies, self.sync.mesh_services
        self.add_parts(context)
        await self.keeper.refresh()
        await identities.refresh()
        async with running(context.reconciler):
            yield

    def add_parts(self, context: ControllerContext) -> None:
        """Add what a new controller has beside the sync."""
        self.sync.pods.mark_stand_ins_known()

    async def settle(self) -> None:
        """Wait until the controller has tried all changes so far."""
        queues = self.keeper._queue, self.sync._queue, self.sync.pods.queue
        await until_async(lambda: self.sync.synced.is_set() and all(queue.idle.is_set() for queue in queues))

    async def warn(self, kind: str, version: str, about: Metadata, reason: str, text: str) -> None:
        if (event := ("/".join(about.key), text)) not in self.events:  # As `EventRecorder` does.
            self.events.append(event)

    def store(self, informer: Informer[Any], path: str, metadata: dict[str, Any] | None = None, **fields: Any) -> None:
        """Add or replace an object."""
        self._version += 1
        namespace, name = path.split("/")
        old = informer.get((namespace, name))
        created = old.metadata.creation_timestamp if old else f"{self._version:09}"
        about = {"namespace": namespace, "name": name, "uid": f"{namespace}-{name}", "creationTimestamp": created}
        about |= {"resourceVersion": str(self._version), **(metadata or {})}
        if namespace and self.namespaces.get(("", namespace)) is None:
            self.label(namespace)
        informer._store((namespace, name), msgspec.convert({"metadata": about, **fields}, informer._kind))

    def label(self, namespace: str, labels: dict[str, str] | None = None) -> None:
        """Set the labels of a namespace."""
        self.store(self.namespaces, f"/{namespace}", {"labels": labels or {}})

    def add_service(self, path: str, cluster_ip: str = "", **selector: str) -> None:
        """Add or replace a Service."""
        spec = {"selector": selector, "clusterIP": cluster_ip, "ports": [{"port": 80, "targetPort": 8080}]}
        self.store(self.informers.services, path, spec=spec)
        self._update_slices()

    def add_pod(
        self,
        path: str,
        account: str = "default",
        phase: str = "Running",
        node: str = "n",
        is_ready: bool = True,
        annotations: dict[str, str] | None = None,
        has_proxy: bool = True,
        **labels: str,
    ) -> None:
        """Add or replace a Pod; `annotations` are those of consul-k8s."""
        self.store(self.informers.accounts, f"{path.split('/')[0]}/{account}")
        notes = {STATUS: "injected" * has_proxy, **{PREFIX + key: value for key, value in (annotations or {}).items()}}
        old = self.informers.pods.get(cast(Any, tuple(path.split("/"))))
        status = {
            "phase": phase,
            "hostIP": "10.0.0.1",
            "podIP": old.status.pod_ip if old else f"10.1.0.{self._version}",
        }
        spec = {"nodeName": node, "serviceAccountName": account}
        self.store(self.informers.pods, path, {"labels": labels, "annotations": notes}, spec=spec, status=status)
        (self._unready.discard if is_ready else self._unready.add)(path)
        self._update_slices()

    def delete(self, informer: Informer[Any], path: str) -> None:
        """Delete an object."""
        informer._store(cast(Any, tuple(path.split("/"))), None)
        self._update_slices()

    def _update_slices(self) -> None:
        for service in (service for service in self.informers.services if service.spec.selector):
            namespace, name = service.metadata.key
            endpoints = [
                {
                    "addresses": [pod.status.pod_ip],
                    "conditions": {"ready": "/".join(pod.metadata.key) not in self._unready},
                    "targetRef": {"kind": "Pod", "namespace": namespace, "name": pod.metadata.name},
                }
                for pod in self.informers.pods
                if pod.metadata.namespace == namespace and service.spec.selector.items() <= pod.metadata.labels.items()
            ]
            about, ports = {"labels": {SERVICE_NAME: name}}, [{"port": 8080}]
            self.store(self.informers.slices, f"{namespace}/{name}", about, endpoints=endpoints, ports=ports)
