"""A plugin of a Kubernetes namespace stays out of shared Envoys, and refuses calls if it cannot run."""

from typing import Any

from mesh.proxy_code import is_marked
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster


async def policies(path: str, spec: str) -> list[Any]:
    cluster = SimulatedCluster(is_mirrored=True)
    cluster.add_service("shop/web")
    cluster.add_pod("shop/web")
    cluster.apply("WasmPlugin", path, spec)
    await cluster.sync()
    return [entry for key, entry in cluster.servers.entries.items() if key.kind == "workload-policy"]


async def test_only_the_root_namespace_has_privileged_code() -> None:
    (own,) = await policies("shop/filter", "{url: 'file:///a.wasm'}")
    (root,) = await policies("istio-system/filter", "{url: 'file:///a.wasm'}")
    assert (own.namespace, is_marked(own.meta), is_marked(root.meta)) == ("shop", True, False)


async def test_a_plugin_that_cannot_run_refuses_its_calls_unless_it_fails_open() -> None:
    (policy,) = await policies("shop/filter", "{url: 'ftp://a.example/b', match: [{mode: SERVER}]}")
    assert [item.arguments for item in policy.envoy_extensions] == [{"Match": [{"Listener": "inbound"}]}]
    assert not await policies("shop/filter", "{url: 'ftp://a.example/b', failStrategy: FAIL_OPEN}")
