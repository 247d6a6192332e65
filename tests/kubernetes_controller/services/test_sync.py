"""The catalog follows Kubernetes, despite rejected writes and outages."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.client.api import KubernetesApi
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import (
    Conditions,
    Endpoint,
    EndpointSlice,
    Metadata,
    Pod,
    PodSpec,
    PodStatus,
    Reference,
    Service,
    ServiceSpec,
)
from kubernetes_controller.client.work_queue import WorkQueue
from kubernetes_controller.pods.annotations import STATUS, Defaults
from kubernetes_controller.services import sync
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.registrations import Options
from kubernetes_controller.services.sync import Informers, ServiceSync
from tests.kubernetes_controller.pods.fakes import ApiServer, free, made
from tests.support.waiting import until_async

NAMES = "kubernetes.io/service-name"


def meshed() -> MeshServices:
    return MeshServices(lambda: None)


class Catalog:
    """What the cluster has, by node and ID."""

    def __init__(self) -> None:
        self.away = False
        self.reading, self.answering = asyncio.Event(), asyncio.Event()
        self.answering.set()
        self.refused = ""
        self.rows: dict[tuple[str, str], dict[str, Any]] = {}
        self.tokens: dict[str, str] = {}
        """Each token's login metadata, by ID, in order of creation."""
        self.identities: dict[str, str] = {}
        """The service of each token that is not for `web`, by token ID."""

    async def put(self, path: str, body: dict[str, Any]) -> None:
        """Register or deregister."""
        if self.away:
            raise ApiError("nobody answers")
        if "/acl/" in path:
            return
        if path.endswith("/deregister"):
            found = {key for key in self.rows if key[0] == body["Node"] and body.get("ServiceID", key[1]) == key[1]}
            for key in found:
                del self.rows[key]
        elif self.refused and body["Service"]["ID"].startswith(self.refused):
            raise ApiError("there is something wrong with it", 500)
        else:
            self.rows[body["Node"], body["Service"]["ID"]] = body["Check"]

    async def get(self, path: str, **query: str) -> Any:
        """Nodes, the services of one, its checks, or tokens."""
        if "/node-services/" in path:
            return {"Services": [service for node, service in self.rows if path.endswith(node)]}
        if path == "/v1/acl/tokens":
            return [
                {
                    "AccessorID": name,
                    "Description": f"token created via login: {about}",
                    "CreateIndex": index,
                    "ServiceIdentities": [{"ServiceName": self.identities.get(name, "web")}],
                }
                for index, (name, about) in enumerate(self.tokens.items())
            ]
        if path == "/v1/catalog/nodes":
            synthetic = query["node-meta"].startswith("synthetic-node")
            return [{"Node": node} for node in {node for node, _ in self.rows if (node != "k8s-sync") == synthetic}]
        found = [check for (node, _), check in self.rows.items() if path.endswith(node)]
        self.reading.set()
        await self.answering.wait()
        return found

    async def call(self, method: str, path: str) -> None:
        """Delete a token."""
        assert method == "DELETE"
        del self.tokens[path.removeprefix("/v1/acl/token/")]

    @property
    def pods(self) -> set[str]:
        """Those whose proxy is there."""
        return {name.removesuffix("-web-sidecar-proxy") for _, name in self.rows if name.endswith("-proxy")}


class Cluster:
    """A Service whose Pods change."""

    def __init__(self) -> None:
        api = cast(KubernetesApi, ApiServer("unheard"))
        self.sources = Informers(Informer(api, "", Service), Informer(api, "", EndpointSlice), Informer(api, "", Pod))
        for one in (self.sources.services, self.sources.slices, self.sources.pods):
            one.synced.set()
        self.sources.services._store(("shop", "web"), Service(Metadata("web", "shop")))
        self._version = 0

    def run(self, *names: str, ready: bool = True) -> None:
        """Have these Pods and no others."""
        self._version += 1
        about = Metadata("web-1", "shop", resource_version=str(self._version), labels={NAMES: "web"})
        for name in names:
            pod = Metadata(name, "shop", uid=name, annotations={STATUS: "injected"})
            self.sources.pods._store(pod.key, Pod(pod, PodSpec(name, "web"), PodStatus("Running", "10.0.0.1")))
        state = Conditions(ready)
        endpoints = [Endpoint(["10.1.0.1"], state, target_ref=Reference("Pod", "shop", name)) for name in names]
        self.sources.slices._store(about.key, EndpointSlice(about, endpoints))


@pytest.mark.parametrize("trouble", ["refused", "away"])
def test_pods_that_are_gone_leave_the_catalog_whatever_happens(trouble: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync, "COMPARE_INTERVAL", 0.05)

    async def run() -> None:
        catalog, cluster = Catalog(), Cluster()
        # Foreign registrations stay: consul-k8s' gateways, or the Pods of another cluster, even on a node of the same
        # name.
        others = {("b-virtual", "gateway"): "", ("k8s-sync", "db-1"): f"{sync.NOTE_PREFIX} there 0123"}
        for (node, name), notes in others.items():
            catalog.rows[node, name] = {"Type": "kubernetes-readiness", "ServiceID": name, "Notes": notes}
        # An earlier controller left this, and its Pod is gone.
        left = {"Type": "kubernetes-readiness", "ServiceID": "x-web", "Notes": "lictor 0123456789abcdef"}
        catalog.rows["x-virtual", "x-web"] = left
        work = ServiceSync(
            cluster.sources,
            cast(AsyncApiClient, catalog),
            cast(EventRecorder, None),
            Options(),
            Defaults(),
            free(),
            "here",
            meshed(),
        )
        cluster.run("a", "b")
        task = asyncio.ensure_future(work.run())
        await until_async(lambda: catalog.pods == {"a", "b"})
        del catalog.rows["a-virtual", "a-web-sidecar-proxy"]  # Removed externally.
        await until_async(lambda: catalog.pods == {"a", "b"})
        if trouble == "refused":
            catalog.refused = "c-web-sidecar"
            cluster.run("b", "c", "d")
            await until_async(lambda: catalog.pods == {"b", "d"})
        else:
            catalog.away = True
            cluster.run("b", "c")
            await until_async(lambda: bool(cast(WorkQueue[Any], work._queue)._backoffs))
            catalog.away = False
            await until_async(lambda: catalog.pods == {"b", "c"})
        cluster.run()
        await until_async(lambda: catalog.rows.keys() == others.keys())
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(run())


def test_changes_during_a_catalog_read_are_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        ServiceSync, "_compare", lambda self: asyncio.Event().wait()
    )  # The comparison would repair it after a minute.

    async def run() -> None:
        catalog, cluster = Catalog(), Cluster()
        api = cast(AsyncApiClient, catalog)
        work = ServiceSync(
            cluster.sources, api, cast(EventRecorder, None), Options(), Defaults(), free(), "here", meshed()
        )

        def status() -> str:
            return str(catalog.rows["a-virtual", "a-web"]["Status"])

        cluster.run("a")
        task = asyncio.ensure_future(work.run())
        await until_async(lambda: catalog.pods == {"a"})
        catalog.answering.clear()
        catalog.reading.clear()
        reading = asyncio.ensure_future(work._read_catalog())
        await catalog.reading.wait()
        cluster.run("a", ready=False)
        await until_async(lambda: status() == "critical")
        catalog.answering.set()
        await reading
        cluster.run("a")
        await until_async(lambda: status() == "passing")
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(run())


def test_tokens_that_no_proxy_uses_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync, "COMPARE_INTERVAL", 0.05)

    async def run() -> None:
        catalog, cluster = Catalog(), Cluster()
        cluster.run("a", "b")
        logins = {"first": "a", "gone": "c", "beside": "a1", "again": "a", "other": "b", "once more": "a"}
        catalog.tokens = {
            name: f'{{"pod":"shop/{pod[0]}","pod-uid":"{pod[0]}","proxy":"{pod[1:] or 0}"}}'
            for name, pod in logins.items()
        }
        catalog.tokens["somebody's"] = '{"pod":"web-1"}'
        catalog.tokens["unheard"] = '{"pod":"shop/unheard","pod-uid":"new"}'
        # A login can claim to be for any Pod.
        catalog.tokens["evil"] = catalog.tokens["once more"]
        catalog.identities["evil"] = "evil"
        api, names = cast(AsyncApiClient, catalog), made(cast(Any, catalog), "shop", method="pods")
        work = ServiceSync(
            cluster.sources, api, cast(EventRecorder, None), Options(), Defaults(), names, "here", meshed()
        )
        task = asyncio.ensure_future(work.run())
        await until_async(
            lambda: catalog.tokens.keys() == {"beside", "other", "once more", "somebody's", "evil", "unheard"}
        )
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(run())


class Told:
    """An event recorder that only collects events."""

    def __init__(self) -> None:
        self.said: list[tuple[str, str, str]] = []

    async def warn(self, kind: str, version: str, about: Metadata, reason: str, text: str) -> None:
        """An event."""
        self.said.append((about.namespace, about.name, text))


def test_a_canary_pod_gets_no_warning_while_only_its_own_slice_lists_it() -> None:
    """Of the Services that select a Pod, one has it in its slice before the other."""

    async def run() -> None:
        catalog, cluster, told = Catalog(), Cluster(), Told()
        identities = made(cast(Any, catalog), "shop")
        api, events = cast(AsyncApiClient, catalog), cast(EventRecorder, told)
        work = ServiceSync(cluster.sources, api, events, Options(), Defaults(), identities, "here", meshed())
        labels = {"app": "greeter", "version": "v1"}
        for name, selector in (("greeter", {"app": "greeter"}), ("greeter-v1", labels)):
            cluster.sources.services._store(
                ("shop", name), Service(Metadata(name, "shop"), ServiceSpec(selector=selector))
            )
        for account in ("greeter", "stranger"):
            about = Metadata(f"{account}-0", "shop", uid=account, annotations={STATUS: "injected"}, labels=labels)
            cluster.sources.pods._store(about.key, Pod(about, PodSpec("n", account), PodStatus("Running", "10.0.0.1")))
        endpoints = [
            Endpoint(["10.1.0.1"], target_ref=Reference("Pod", "shop", name)) for name in ("greeter-0", "stranger-0")
        ]
        about = Metadata("greeter-v1-1", "shop", labels={NAMES: "greeter-v1"})
        cluster.sources.slices._store(about.key, EndpointSlice(about, endpoints))
        task = asyncio.ensure_future(work.run())
        await until_async(lambda: bool(told.said))
        assert [name for _, name, _ in told.said] == ["stranger-0"]
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(run())


def test_a_pod_is_warned_when_another_namespaces_pod_has_its_place() -> None:
    async def run() -> None:
        catalog, cluster, told = Catalog(), Cluster(), Told()
        said = told.said
        api, events = cast(AsyncApiClient, catalog), cast(EventRecorder, told)
        work = ServiceSync(cluster.sources, api, events, Options(), Defaults(), free(), "here", meshed())
        cluster.run("web-0")
        task = asyncio.ensure_future(work.run())
        await until_async(lambda: catalog.pods == {"web-0"})
        about = Metadata("web", "staging", resource_version="1", labels={NAMES: "web"})
        pod = Metadata("web-0", "staging", uid="other", annotations={STATUS: "injected"})
        cluster.sources.services._store(about.key, Service(about))
        cluster.sources.pods._store(pod.key, Pod(pod, PodSpec("web-0", "web"), PodStatus("Running", "10.0.0.1")))
        endpoint = Endpoint(["10.1.0.2"], Conditions(True), target_ref=Reference("Pod", "staging", "web-0"))
        cluster.sources.slices._store(about.key, EndpointSlice(about, [endpoint]))
        await until_async(lambda: bool(said))
        text = "a Pod of the namespace 'shop' on its node is also called 'web-0-web'"
        assert said[0] == ("staging", "web-0", text)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(run())


def test_a_pod_without_a_service_is_in_the_mesh_under_its_accounts_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync, "COMPARE_INTERVAL", 0.05)

    async def run() -> None:
        catalog, cluster = Catalog(), Cluster()
        api = cast(AsyncApiClient, catalog)
        work = ServiceSync(
            cluster.sources, api, cast(EventRecorder, None), Options(), Defaults(), free(), "here", meshed()
        )

        def change(phase: str, name: str = "migrate-x") -> None:
            about = Metadata(name, "shop", name, phase, annotations={STATUS: "injected"}, labels={"job": "migrate"})
            status = PodStatus(phase, "10.0.0.1", "10.1.0.9")
            cluster.sources.pods._store(about.key, Pod(about, PodSpec("n", "migrate"), status))

        change("Pending", "early")
        task = asyncio.ensure_future(work.run())
        there = {("n-virtual", f"early-migrate{proxy}") for proxy in ("", "-sidecar-proxy")}
        await until_async(lambda: catalog.rows.keys() == there)
        change("Succeeded", "early")
        await until_async(lambda: not catalog.rows)
        change("Running")
        await until_async(lambda: [row["Status"] for row in catalog.rows.values()] == ["passing"] * 2)
        cluster.sources.services._store(("shop", "migrate"), Service(Metadata("migrate", "shop")))
        about = Metadata("migrate-1", "shop", labels={NAMES: "migrate"})
        endpoint = Endpoint(["10.1.0.9"], target_ref=Reference("Pod", "shop", "migrate-x"))
        cluster.sources.slices._store(about.key, EndpointSlice(about, [endpoint]))
        await until_async(lambda: set(work._owners.values()) == {("shop", "migrate")} and len(catalog.rows) == 2)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(run())
