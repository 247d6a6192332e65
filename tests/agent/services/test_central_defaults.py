"""An agent merges central defaults into its proxies, holds new ones back until they are known, and follows changes."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from agent.services.central_defaults import CentralDefaults
from agent.services.local_state import LocalState
from agent.services.registration_store import RegistrationStore
from model.errors import NoLeader
from model.scoped_ids import ScopedID
from model.structs.catalog import ConnectProxyConfig, MeshGatewayConfig, Node, NodeService
from model.structs.config_rpc import ServiceConfigRequest, ServiceConfigResponse
from tests.support.waiting import until_async


class Cluster:
    """Serves queries for defaults, waking blocking ones when `mode` changes; anything else is an error."""

    def __init__(self) -> None:
        self.mode, self.index, self.failing = "local", 5, 0
        self.changed = asyncio.Event()
        self.asked: list[ServiceConfigRequest] = []

    async def call(self, method: str, args: Any) -> Any:
        assert method == "ConfigEntry.ResolveServiceConfig"
        self.asked.append(args)
        if self.failing:
            self.failing -= 1
            raise NoLeader()
        while args.min_query_index == self.index:
            self.changed.clear()
            await self.changed.wait()
        return ServiceConfigResponse(mesh_gateway=MeshGatewayConfig(mode=self.mode), index=self.index)

    def change(self, mode: str) -> None:
        self.mode, self.index = mode, self.index + 1
        self.changed.set()


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


@pytest.fixture
async def local(cluster: Cluster) -> AsyncIterator[LocalState]:
    state = LocalState(cluster, Node(node="n1"), False)
    central = CentralDefaults(cluster, state, RegistrationStore(None), "dc1")
    yield state
    await central.stop()


def proxy(name: str = "web") -> NodeService:
    config = ConnectProxyConfig(destination_service_name=name)
    return NodeService(kind="connect-proxy", id="p", service="p", proxy=config)


async def test_a_proxy_is_shown_with_its_defaults_and_follows_them(cluster: Cluster, local: LocalState) -> None:
    local.put_service(proxy())
    assert local.services[ScopedID("p")].proxy.mesh_gateway.mode == ""
    await until_async(lambda: local.services[ScopedID("p")].proxy.mesh_gateway.mode == "local")
    cluster.change("remote")
    await until_async(lambda: local.services[ScopedID("p")].proxy.mesh_gateway.mode == "remote")
    assert local.registered[ScopedID("p")] == proxy()


async def test_a_change_right_after_another_one_waits_for_no_timer(cluster: Cluster, local: LocalState) -> None:
    local.put_service(proxy())
    for mode in ("remote", "none", "local"):
        cluster.change(mode)
        for _ in range(20):
            await asyncio.sleep(0)
        assert local.services[ScopedID("p")].proxy.mesh_gateway.mode == mode


async def test_registering_again_refetches_the_defaults(cluster: Cluster, local: LocalState) -> None:
    local.put_service(proxy())
    await until_async(lambda: len(cluster.asked) > 1)
    local.put_service(proxy("db"))
    await until_async(lambda: local.services[ScopedID("p")].proxy.mesh_gateway.mode == "local")
    assert cluster.asked[-1].name == "db"
    local.remove_service(ScopedID("p"))
    asked = len(cluster.asked)
    cluster.change("remote")
    await asyncio.sleep(0.05)
    assert len(cluster.asked) == asked and not local.services


async def test_a_proxy_is_released_unchanged_if_no_defaults_arrive(cluster: Cluster, local: LocalState) -> None:
    cluster.failing = 1
    local.put_service(proxy())
    assert local.is_held(ScopedID("p"))
    await until_async(lambda: not local.is_held(ScopedID("p")))
    await until_async(lambda: local.services[ScopedID("p")].proxy.mesh_gateway.mode == "local")


async def test_an_unchanged_registration_keeps_its_defaults(local: LocalState) -> None:
    local.put_service(proxy())
    await until_async(lambda: local.find_effective(ScopedID("p")))
    effective = local.find_effective(ScopedID("p"))
    local.put_service(proxy())
    assert local.services[ScopedID("p")].proxy.mesh_gateway.mode == "local"
    local.put_service(proxy("db"))
    assert local.find_effective(ScopedID("p")) is effective
    local.remove_service(ScopedID("p"))
    assert local.find_effective(ScopedID("p")) is None


async def test_only_a_reply_ends_the_wait_for_defaults_even_an_empty_one(cluster: Cluster, local: LocalState) -> None:
    cluster.mode, cluster.failing, was_awaiting = "", 1000, []
    local.on_change.append(lambda service_id: was_awaiting.append(local.find_effective(service_id) is None))
    local.put_service(proxy())
    await until_async(lambda: not local.is_held(ScopedID("p")))
    assert was_awaiting == [True]
    cluster.failing = 0
    await until_async(lambda: was_awaiting == [True, False])


async def test_a_refresh_interrupts_the_blocking_query(cluster: Cluster) -> None:
    local = LocalState(cluster, Node(node="n1"), False)
    central = CentralDefaults(cluster, local, RegistrationStore(None), "dc1")
    local.put_service(proxy())
    await until_async(lambda: len(cluster.asked) == 2)
    cluster.mode = "remote"  # As another token may see it, at the same index.
    central.refresh()
    await until_async(lambda: local.services[ScopedID("p")].proxy.mesh_gateway.mode == "remote")
    await central.stop()


async def test_other_services_are_unaffected(cluster: Cluster, local: LocalState) -> None:
    local.put_service(NodeService(id="web", service="web"))
    await asyncio.sleep(0.05)
    assert not cluster.asked and not local.is_held(ScopedID("web"))


async def test_defaults_are_requested_again_once_namespaces_turn_out_to_be_enabled(cluster: Cluster) -> None:
    local = LocalState(cluster, Node(node="n1"), False)
    central = CentralDefaults(cluster, local, RegistrationStore(None), "dc1", lambda: bool(cluster.asked))
    local.put_service(proxy())
    await until_async(lambda: not local.is_held(ScopedID("p")))
    assert [(args.namespace, args.min_query_index) for args in cluster.asked[:2]] == [("", 0), ("default", 0)]
    await central.stop()
