"""The catalog follows Kubernetes, despite rejected writes and outages."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import force_setattr

from http_client.api.protocol import ApiError
from kubernetes_controller.client.objects import SERVICE_NAME
from kubernetes_controller.namespaces import Mirroring
from kubernetes_controller.services import sync
from kubernetes_controller.services.catalog import NOTE_PREFIX
from kubernetes_controller.services.pods import STAND_IN_TIMEOUT
from kubernetes_controller.services.unproxied_pods import Needs
from tests.kubernetes_controller.harness import (
    run_in_virtual_time,
)
from tests.kubernetes_controller.services.cluster import Cluster
from tests.support.waiting import until_async


class Catalog:
    """Fake servers without namespaces, which have the checks of registrations by node and ID, and tokens."""

    def __init__(self) -> None:
        self.away = False
        self.reading, self.answering = asyncio.Event(), asyncio.Event()
        self.answering.set()
        self.refused = ""
        self.registering = asyncio.Event()
        self.registering.set()
        self.rows: dict[tuple[str, str], dict[str, Any]] = {}
        self.services: dict[str, dict[str, Any]] = {}
        self.rules: list[dict[str, Any]] = []
        self.tokens: dict[str, str] = {}
        """Each token's login metadata, by ID, in order of creation."""
        self.rights: dict[str, dict[str, Any]] = {}
        """The rights of each token that is not for `web`, by token ID."""

    async def put(self, path: str, body: dict[str, Any]) -> Any:
        """Register or deregister."""
        await self.registering.wait()
        if self.away:
            raise ApiError("nobody answers")
        if path.startswith("/v1/namespace"):
            raise ApiError("older agents are running", 400)
        if path == "/v1/acl/binding-rule":
            self.rules.append(body)
        if "/acl/" in path:
            return {"ID": "1", "ModifyIndex": 1}
        if path.endswith("/deregister"):
            found = {key for key in self.rows if key[0] == body["Node"] and body.get("ServiceID", key[1]) == key[1]}
            for key in found:
                del self.rows[key]
        elif self.refused and body["Service"]["ID"].startswith(self.refused):
            raise ApiError("there is something wrong with it", 500)
        else:
            self.rows[body["Node"], body["Service"]["ID"]] = body["Check"]
            self.services[body["Service"]["ID"]] = body["Service"]
        return None

    async def get(self, path: str, **query: str) -> Any:
        """Nodes, the services of one, its checks, or tokens."""
        if "/node-services/" in path:
            names = (name for node, name in self.rows if path.endswith(node))
            return {"Services": [self.services.get(name, {"ID": name}) for name in names]}
        if path == "/v1/acl/binding-rules":
            return self.rules
        if path == "/v1/acl/tokens":
            return [
                {"AccessorID": name, "Description": f"token created via login: {about}", "CreateIndex": index}
                | self.rights.get(name, {"ServiceIdentities": [{"ServiceName": "web"}]})
                for index, (name, about) in enumerate(self.tokens.items())
            ]
        if path == "/v1/catalog/nodes":
            synthetic = query["node-meta"].startswith("synthetic-node")
            return [{"Node": node} for node in {node for node, _ in self.rows if (node != "k8s-sync") == synthetic}]
        if "/health/" not in path:
            return None
        found = [check for (node, _), check in self.rows.items() if path.endswith(node)]
        self.reading.set()
        await self.answering.wait()
        return found

    async def blocking_get(self, path: str, index: int, wait: str) -> None:
        await asyncio.Event().wait()

    async def call(self, method: str, path: str) -> None:
        """Delete a token."""
        assert method == "DELETE"
        del self.tokens[path.removeprefix("/v1/acl/token/")]

    @property
    def pods(self) -> set[str]:
        """Those whose proxy is there."""
        return {name.removesuffix("-web-sidecar-proxy") for _, name in self.rows if name.endswith("-proxy")}

    @property
    def instances(self) -> dict[str, str]:
        """The status of each, by ID."""
        return {name: check["Status"] for (_, name), check in self.rows.items() if not name.endswith("-proxy")}


def run_pods(cluster: Cluster, *names: str, is_ready: bool = True) -> None:
    """Have these Pods of the Service `web`, each on its own node, and no others."""
    cluster.add_service("shop/web", app="web")
    for pod in cluster.informers.pods:
        if pod.metadata.name not in names:
            cluster.delete(cluster.informers.pods, f"shop/{pod.metadata.name}")
    for name in names:
        cluster.add_pod(f"shop/{name}", node=name, is_ready=is_ready, app="web")


@pytest.mark.parametrize("trouble", ["refused", "away"])
async def test_pods_that_are_gone_leave_the_catalog_whatever_happens(
    trouble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sync, "COMPARE_INTERVAL", 0.05)
    cluster = Cluster(catalog := Catalog())
    # Foreign registrations stay: consul-k8s' gateways, or the Pods of another cluster, even on a node of the same name.
    others = {("b-virtual", "gateway"): "", ("k8s-sync", "db-1"): f"{NOTE_PREFIX} there 0123"}
    for (node, name), notes in others.items():
        catalog.rows[node, name] = {
            "Type": "kubernetes-readiness",
            "ServiceID": name,
            "Status": "passing",
            "Notes": notes,
        }
    # An earlier controller left this, and its Pod is gone.
    left = {
        "Type": "kubernetes-readiness",
        "ServiceID": "x-web",
        "Status": "passing",
        "Notes": "lictor 0123456789abcdef",
    }
    catalog.rows["x-virtual", "x-web"] = left
    run_pods(cluster, "a", "b")
    async with cluster.controller():
        await until_async(lambda: catalog.pods == {"a", "b"})
        del catalog.rows["a-virtual", "a-web-sidecar-proxy"]  # Removed externally.
        await until_async(lambda: catalog.pods == {"a", "b"})
        if trouble == "refused":
            catalog.refused = "c-web-sidecar"
            run_pods(cluster, "b", "c", "d")
            await until_async(lambda: catalog.pods == {"b", "d"})
        else:
            catalog.away = True
            run_pods(cluster, "b", "c")
            await until_async(lambda: cluster.sync.pods.queue.error(("shop", "c")))
            catalog.away = False
            await until_async(lambda: catalog.pods == {"b", "c"})
        run_pods(cluster)
        await until_async(lambda: catalog.rows.keys() == others.keys())


async def test_changes_during_a_catalog_read_are_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync.ServiceSync, "_compare", lambda self: asyncio.Event().wait())  # It would repair that.
    cluster = Cluster(catalog := Catalog())
    run_pods(cluster, "a")
    async with cluster.controller():
        await until_async(lambda: catalog.pods == {"a"})
        catalog.answering.clear()
        catalog.reading.clear()
        reading = asyncio.ensure_future(cluster.sync.pods.catalog.read())
        await catalog.reading.wait()
        run_pods(cluster, "a", is_ready=False)
        await until_async(lambda: catalog.instances == {"a-web": "critical"})
        catalog.answering.set()
        await reading
        run_pods(cluster, "a")
        await until_async(lambda: catalog.instances == {"a-web": "passing"})


async def test_tokens_that_no_proxy_uses_are_deleted() -> None:
    cluster = Cluster(catalog := Catalog(), "pods")
    run_pods(cluster, "a", "b")
    logins = {"first": "a", "gone": "c", "beside": "a1", "again": "a", "other": "b", "once more": "a"}
    catalog.tokens = {
        name: f'{{"pod":"shop/{pod[0]}","pod-uid":"shop-{pod[0]}","proxy":"{pod[1:] or 0}"}}'
        for name, pod in logins.items()
    }
    catalog.tokens["somebody's"] = '{"pod":"web-1"}'
    catalog.tokens["unheard"] = '{"pod":"shop/unheard","pod-uid":"new"}'
    # A login can claim to be for any Pod.
    catalog.tokens |= dict.fromkeys(("evil", "own policy", "evil policy"), catalog.tokens["once more"])
    catalog.rights = {
        "evil": {"ServiceIdentities": [{"ServiceName": "evil"}]},
        **{name: {"Policies": [{"ID": name, "Name": "pods-account-1"}]} for name in ("own policy", "evil policy")},
    }
    async with cluster.controller():
        kept = {"beside", "other", "once more", "somebody's", "unheard", *catalog.rights}
        await until_async(lambda: catalog.tokens.keys() == kept)


async def test_a_pod_is_warned_when_another_namespaces_pod_has_its_place() -> None:
    cluster = Cluster(catalog := Catalog())
    run_pods(cluster, "web-0")
    cluster.add_service("staging/web", app="web")
    cluster.add_pod("staging/web-0", phase="Pending", node="web-0", app="web")
    async with cluster.controller():
        await until_async(lambda: cluster.events)
        text = "it cannot be the service 'web': the Pod shop/web-0 on its node has the same ID"
        assert cluster.events == [("staging/web-0", text)]
        cluster.delete(cluster.informers.pods, "shop/web-0")
        await until_async(lambda: catalog.pods and catalog.services["web-0-web"]["Meta"]["k8s-namespace"] == "staging")


async def test_a_pod_without_a_service_is_in_the_mesh_under_its_accounts_name() -> None:
    cluster = Cluster(catalog := Catalog(), "pods")
    cluster.add_pod("shop/job", phase="Pending")
    async with cluster.controller():
        await until_async(lambda: catalog.instances == {"job-default": "critical"})
        cluster.add_pod("shop/job", phase="Succeeded")
        await until_async(lambda: not catalog.rows)
        cluster.add_pod("team/job")
        await until_async(lambda: catalog.instances == {"job-default-team": "passing"})
        cluster.add_service("shop/web", app="web")
        cluster.add_pod("shop/migrate", "web")
        await until_async(lambda: "migrate-web" in catalog.instances)
        assert catalog.instances["migrate-web"] == "critical", "the Service does not select it"
        assert not cluster.events


async def test_a_new_pod_is_not_written_before_its_service_lists_it() -> None:
    cluster = Cluster(catalog := Catalog())
    run_pods(cluster, "a")
    cluster.informers.slices._store(("shop", "web"), None)
    async with cluster.controller():
        await cluster.settle()
        assert not catalog.rows
        run_pods(cluster, "a")
        await until_async(lambda: catalog.instances == {"a-web": "passing"})


async def test_a_foreign_name_stops_a_new_pod_but_not_a_running_one() -> None:
    cluster = Cluster(catalog := Catalog(), "pods")
    run_pods(cluster, "a")
    cluster.add_service("team/web", app="web")
    cluster.add_service("team/api", app="web")
    cluster.add_pod("team/new", phase="Pending", app="web")
    cluster.add_pod("team/old", app="web")
    async with cluster.controller():
        await until_async(lambda: catalog.instances.keys() == {"a-web", "old-api"} and len(cluster.events) >= 2)
        text = "it cannot be the service 'web': that is a service of the namespace 'shop'"
        assert set(cluster.events) == {("team/new", text), ("team/old", text)}
        assert [cluster.sync.pods.registration_obstacle(pod) for pod in cluster.informers.pods] == ["", text, ""]


async def test_hand_written_endpoints_lead_only_to_pods_of_their_namespace() -> None:
    cluster = Cluster(catalog := Catalog())
    cluster.add_pod("shop/a")
    (pod,) = cluster.informers.pods
    endpoints = [
        {"addresses": [pod.status.pod_ip]},
        {"addresses": ["10.9.9.9"], "targetRef": {"kind": "Pod", "namespace": "shop", "name": "a"}},
    ]
    for path, listed in (("shop/manual", endpoints[:1]), ("evil/stolen", endpoints)):
        cluster.add_service(path, "10.96.0.1")
        labels = {SERVICE_NAME: path.split("/")[1]}
        cluster.store(cluster.informers.slices, path, {"labels": labels}, endpoints=listed, ports=[{"port": 9000}])
    async with cluster.controller():
        await until_async(lambda: catalog.instances == {"a-manual": "passing"})
        assert catalog.services["a-manual"]["Port"] == 9000


async def test_a_synced_service_cannot_take_another_namespaces_name() -> None:
    cluster = Cluster(catalog := Catalog(), "pods", sync=True)
    run_pods(cluster, "a")
    async with cluster.controller():
        await until_async(lambda: catalog.pods)
        cluster.store(cluster.informers.services, "evil/web", spec={"externalIPs": ["10.9.9.9"]})
        await until_async(lambda: cluster.events)
        assert "a service of the namespace 'shop'" in cluster.events[0][1] and catalog.instances.keys() == {"a-web"}


async def test_a_pod_says_why_its_namespace_cannot_be_created() -> None:
    cluster = Cluster(catalog := Catalog(), mirroring=Mirroring(True))
    run_pods(cluster, "a")
    async with cluster.controller():
        await until_async(lambda: cluster.events)
        assert "cannot be created: older agents are running" in cluster.events[0][1] and not catalog.rows
        assert "-mirror-namespaces=false" in cluster.events[0][1]


def needs_port(label: str) -> Needs:
    return Needs(ports={("shop", "web"): frozenset({label})})


def add_backend(cluster: Cluster) -> None:
    """Add a Service outside the mesh, with the ports 80 and 81."""
    ports = [{"name": f"p{port}", "port": port} for port in (80, 81)]
    cluster.store(cluster.informers.services, "shop/web", spec={"ports": ports})
    about, endpoints = {"labels": {SERVICE_NAME: "web"}}, [{"addresses": ["10.1.0.1"]}]
    cluster.store(cluster.informers.slices, "shop/web", about, endpoints=endpoints, ports=ports)


def test_routes_wait_until_their_backends_are_in_the_catalog() -> None:
    async def story() -> None:
        cluster = Cluster(catalog := Catalog())
        add_backend(cluster)
        async with cluster.controller(gateways=True):
            await cluster.settle()
            catalog.registering.clear()
            cluster.sync.set_needs(needs_port("80"))
            await asyncio.sleep(1)
            asyncio.get_running_loop().call_later(1, catalog.registering.set)
            await cluster.sync.require(needs_port("81"))  # The write in progress does not have the new port.
            assert catalog.instances.keys() == {"web.shop.80-10.1.0.1", "web.shop.81-10.1.0.1"}
            cluster.sync.set_needs(needs_port("81"))
            await cluster.settle()
            assert catalog.instances.keys() == {"web.shop.81-10.1.0.1"}
            catalog.refused, before = "web.shop.80", asyncio.get_running_loop().time()
            await cluster.sync.require(needs_port("80"))
            assert asyncio.get_running_loop().time() - before == pytest.approx(sync.REGISTRATION_TIMEOUT)

    run_in_virtual_time(story())


@pytest.mark.parametrize("unknown", ["pods", "services", "slices", "accounts", "routes", "stand-ins"])
def test_nothing_is_removed_as_stale_while_something_is_unknown(unknown: str) -> None:
    async def story() -> None:
        cluster = Cluster(catalog := Catalog())
        catalog.rows["x-virtual", "x-web"] = {
            "ServiceID": "x-web",
            "Status": "passing",
            "Notes": f"{NOTE_PREFIX} here 0123",
        }
        listed = getattr(cluster.informers, unknown, cluster.informers.injectors).synced
        listed.clear()
        if unknown == "stand-ins":
            cluster.add_parts = lambda context: None
        async with cluster.controller(gateways=unknown == "routes"):
            await asyncio.sleep(STAND_IN_TIMEOUT - 1 if unknown == "stand-ins" else 3600)
            assert catalog.rows
            listed.set()
            cluster.sync.set_needs(Needs())
            await asyncio.sleep(2)
            assert not catalog.rows

    run_in_virtual_time(story())


async def test_the_oldest_pod_gets_a_name_that_several_claim_at_the_start() -> None:
    cluster = Cluster(catalog := Catalog(), "pods")
    for namespace, created in (("a", "2"), ("b", "1"), ("c", "3")):
        cluster.add_pod(f"{namespace}/{namespace}", "web")
        force_setattr(cluster.informers.pods.get((namespace, namespace)).metadata, "creation_timestamp", created)
    async with cluster.controller():
        await cluster.settle()
    assert catalog.instances.keys() == {"a-web-a", "b-web", "c-web-c"}


def test_a_leader_stops_at_any_moment_of_its_start() -> None:
    async def story(iterations: int) -> None:
        cluster = Cluster(Catalog())
        run_pods(cluster, "a")
        cluster.add_parts = lambda context: None
        async with cluster.controller():
            await asyncio.sleep(1)
            cluster.sync.pods.mark_stand_ins_known()
            for _ in range(iterations):
                await asyncio.sleep(0)
        assert (len(asyncio.all_tasks()), asyncio.get_running_loop().time()) == (1, 1)

    for iterations in range(20):
        run_in_virtual_time(story(iterations))
