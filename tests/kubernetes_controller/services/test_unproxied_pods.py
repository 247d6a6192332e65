"""Which Pods without a proxy the catalog has, with real servers."""

from pathlib import Path
from typing import Any

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import Agents, ApiConfig, parse_address
from kubernetes_controller.namespaces import Mirroring
from kubernetes_controller.services.unproxied_pods import Needs
from mesh.services.unproxied_pods import REGISTRY
from tests.kubernetes_controller.services.cluster import Cluster
from tests.support.process import denying


async def test_pods_without_a_proxy_are_registered_only_while_sidecars_need_them(tmp_path: Path) -> None:
    with denying(tmp_path, {"tokens": {"initial_management": "root", "default": "root"}}) as agent:
        agent.until(lambda: agent.json("PUT", "/v1/kv/ready", "1"))
        address = parse_address(f"http://127.0.0.1:{agent.ports['http']}")
        client = AsyncApiClient(ApiConfig(Agents([address]), token="root"))
        cluster = Cluster(client, mirroring=Mirroring(is_enabled=True))

        async def registered() -> set[str]:
            await cluster.settle()
            node: Any = await client.get("/v1/catalog/node-services/k8s-sync")
            rows = (node or {}).get("Services") or ()
            return {row["Address"] if row["Service"] == REGISTRY else row["Meta"]["version"] for row in rows}

        cluster.add_service("default/web", "10.96.0.5", app="web")
        cluster.add_pod("default/old", has_proxy=False, app="web", version="old")
        async with cluster.controller(replaces=True):
            assert not await registered()
            await cluster.sync.require(Needs(frozenset({("default", "web")})))
            assert await registered() == {"old"}
            cluster.sync.set_needs(Needs(has_registry=True))
            assert await registered() == {"10.96.0.5"}
            (listed,) = await client.get(f"/v1/catalog/service/{REGISTRY}")
            assert listed["ServiceMeta"]["k8s-service-ports"] == "80"
            cluster.add_pod("default/new", is_ready=False, app="web", version="new")
            assert await registered() == {"old", "10.96.0.5"}
            cluster.add_pod("default/new", app="web", version="new")
            assert await registered() == {"old"}
            for pod in ("old", "new"):
                cluster.delete(cluster.informers.pods, f"default/{pod}")
                assert not await registered()
            cluster.add_pod("default/newer", is_ready=False, app="web", version="newer")
            assert not await registered(), "a Service that is scaled from zero is not called in plain text"
        await client.close()
