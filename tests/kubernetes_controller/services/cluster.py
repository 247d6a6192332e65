"""A Kubernetes cluster in memory, with the parts of the controller that register its Pods."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any, cast

import msgspec

from kubernetes_controller.annotation_names import PREFIX, STATUS
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import (
    SERVICE_NAME,
    EndpointSlice,
    Metadata,
    Namespace,
    Pod,
    Service,
    ServiceAccount,
)
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.namespaces import Mirroring, NamespaceMap
from kubernetes_controller.pods.account_policies import AccountPolicies
from kubernetes_controller.pods.annotations import Defaults
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.tokens import PodTokens
from kubernetes_controller.services.external import Options
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.pods import Informers
from kubernetes_controller.services.sync import ServiceSync
from kubernetes_controller.services.unproxied_pods import UnproxiedPods
from tests.kubernetes_controller.pods.fakes import ApiServer
from tests.support.waiting import until_async


class Cluster:
    """Objects are named `namespace/name`. Their namespaces, accounts and endpoint slices follow by themselves."""

    def __init__(self, servers: Any, method: str = "", mirroring: Mirroring = Mirroring(), sync: bool = False) -> None:
        api = cast(Any, ApiServer("unheard"))
        self.namespaces = Informer(api, "", Namespace)
        self.informers = Informers(
            *(Informer[Any](api, "", kind) for kind in (Service, EndpointSlice, Pod, ServiceAccount))
        )
        for informer in msgspec.structs.astuple(self.informers):
            informer.synced.set()
        self.events: list[tuple[str, str]] = []
        self._settings = servers, method, mirroring, Options(sync=sync)
        self._unready: set[str] = set()
        self._version = 0

    @contextlib.asynccontextmanager
    async def controller(self, replaces: bool = False) -> AsyncIterator[None]:
        """Run a new controller."""
        servers, method, mirroring, options = self._settings
        events, informers = cast(Any, self), self.informers
        self.keeper = NamespaceKeeper(servers, NamespaceMap(mirroring), self.namespaces, events, "here", bool(method))
        identities = ServiceOwners(servers, method, self.namespaces, "lictor")
        tokens = PodTokens(servers, identities, informers.pods)
        self.policies = AccountPolicies(servers, method, informers.accounts, tokens, self.keeper.is_in_use)
        self.mesh_services = MeshServices(lambda: None)
        self.unproxied = UnproxiedPods(self.mesh_services)
        parts = identities, self.policies, self.keeper, self.mesh_services
        unproxied = self.unproxied if replaces else None
        self.sync = ServiceSync(informers, servers, events, options, Defaults(), *parts, unproxied=unproxied)
        await self.keeper.refresh()
        await identities.refresh()
        tasks = [asyncio.create_task(part.run()) for part in (self.keeper, self.sync)]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(result, asyncio.CancelledError) for result in results), results

    async def settle(self) -> None:
        """Wait until the controller has tried all changes so far."""
        queues = self.keeper._queue, self.sync._queue, self.sync.pods.queue
        await until_async(lambda: self.mesh_services.synced.is_set() and all(queue.is_idle for queue in queues))

    async def warn(self, kind: str, version: str, about: Metadata, reason: str, text: str) -> None:
        self.events.append(("/".join(about.key), text))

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
