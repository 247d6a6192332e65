"""A Service's selector changes from running Pods to other running Pods."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from kubernetes_controller.services.joins import WARM_UP
from kubernetes_controller.services.memberships import DRAIN, JOIN_TIMEOUT, OVERLAP
from tests.kubernetes_controller.harness import run_in_virtual_time
from tests.kubernetes_controller.services.cluster import Cluster
from tests.kubernetes_controller.services.proxy_servers import ProxyServers


@contextlib.asynccontextmanager
async def switching(servers: ProxyServers, successors: int = 2) -> AsyncIterator[Cluster]:
    """Switch `web` from the Pod `blue` to `green0`, `green1` … All of them stay instances of `all`."""
    cluster = Cluster(servers)
    cluster.add_pod("shop/blue", app="web", color="blue")
    for number in range(successors):
        cluster.add_pod(f"shop/green{number}", app="web", color="green")
    cluster.add_service("shop/all", app="web")
    cluster.add_service("shop/web", color="blue")
    async with cluster.controller():
        await cluster.settle()
        await asyncio.sleep(5)
        assert servers.list_ready("web") == {"blue"} and not servers.queries
        cluster.add_service("shop/web", color="green")
        yield cluster
        assert not servers.empty
        servers.queries.clear()
        await asyncio.sleep(10)
        assert not servers.queries


def test_calls_move_to_each_pod_when_its_proxy_has_acknowledged() -> None:
    async def run() -> None:
        servers = ProxyServers()
        servers.stuck = {"green0", "green1"}
        async with switching(servers):
            await asyncio.sleep(20)
            assert servers.list_ready("web") == {"blue"}
            servers.stuck.remove("green1")
            await asyncio.sleep(OVERLAP + 1)
            assert servers.list_ready("web") == {"blue", "green1"}
            servers.stuck.clear()
            await asyncio.sleep(OVERLAP + 1)
            assert servers.list_ready("web") == {"green0", "green1"}
            assert [bool(query["min-index"]) for query in servers.queries].count(False) == 1

    run_in_virtual_time(run())


def test_pods_with_the_account_of_the_service_and_no_other_service_take_turns_too() -> None:
    async def run() -> None:
        servers = ProxyServers()
        cluster, servers.stuck = Cluster(servers), {"green"}
        for color in ("blue", "green"):
            cluster.add_pod(f"shop/{color}", "web", color=color)
        cluster.add_service("shop/web", color="blue")
        async with cluster.controller():
            await cluster.settle()
            cluster.add_service("shop/web", color="green")
            await asyncio.sleep(20)
            assert servers.list_ready("web") == {"blue"}
            servers.stuck.clear()
            await asyncio.sleep(OVERLAP + 1)
            assert servers.list_ready("web") == {"green"} and not servers.empty

    run_in_virtual_time(run())


@pytest.mark.parametrize("is_begun", [True, False])
def test_a_new_leader_completes_the_switch(is_begun: bool) -> None:
    async def run() -> None:
        servers = ProxyServers()
        cluster, servers.stuck = Cluster(servers), {"green"}
        for color in ("blue", "green"):
            cluster.add_pod(f"shop/{color}", app="web", color=color)
        cluster.add_service("shop/all", app="web")
        cluster.add_service("shop/web", "10.96.0.1", color="blue")
        async with cluster.controller():
            await cluster.settle()
            cluster.add_service("shop/web", "10.96.0.1", color="green" if is_begun else "blue")
            await asyncio.sleep(1)
        cluster.add_service("shop/web", "10.96.0.1", color="green")
        async with cluster.controller():
            await asyncio.sleep(20)
            assert servers.list_ready("web") == {"blue"}
            servers.stuck.clear()
            await asyncio.sleep(OVERLAP + 1)
            assert servers.list_ready("web") == {"green"} and not servers.empty
            await asyncio.sleep(DRAIN)
            assert "blue-web" not in servers.registrations
        servers.queries.clear()
        index = servers.index
        async with cluster.controller():
            await asyncio.sleep(20)
        assert (servers.index, servers.queries) == (index, []), "without a change, a new leader writes nothing"

    run_in_virtual_time(run())


def test_an_index_from_before_the_registration_confirms_nothing() -> None:
    async def run() -> None:
        servers = ProxyServers()
        servers.stuck = {"green0"}
        async with switching(servers) as cluster:
            cluster.add_pod("shop/late", app="web")
            await asyncio.sleep(10)
            earlier, servers.queries = servers.queries[-1]["min-index"], []
            cluster.add_pod("shop/late", app="web", color="green")
            while "late" not in servers.list_ready("web"):
                await asyncio.sleep(0.01)
            assert servers.queries[-1]["min-index"] > earlier
            servers.stuck.clear()
            await asyncio.sleep(OVERLAP + 1)

    run_in_virtual_time(run())


@pytest.mark.parametrize("status", [200, 500])
def test_the_selector_takes_effect_after_a_timeout_without_an_acknowledgement(status: int) -> None:
    async def run() -> None:
        servers = ProxyServers()
        servers.stuck, servers.status = {"green0", "green1"}, status
        async with switching(servers):
            await asyncio.sleep(JOIN_TIMEOUT - 1)
            assert servers.list_ready("web") == {"blue"}
            await asyncio.sleep(2 * OVERLAP + 2)
            assert servers.list_ready("web") == {"green0", "green1"}

    run_in_virtual_time(run())


@pytest.mark.parametrize(("status", "state"), [(404, ""), (501, ""), (200, "unknown")])
def test_older_servers_get_a_fixed_delay(status: int, state: str) -> None:
    async def run() -> None:
        servers = ProxyServers()
        servers.status, servers.state = status, state
        async with switching(servers):
            await asyncio.sleep(WARM_UP - 0.1)
            assert servers.list_ready("web") == {"blue"}
            await asyncio.sleep(0.6)
            assert servers.list_ready("web") == {"blue", "green0", "green1"}
            await asyncio.sleep(1)
            assert servers.list_ready("web") == {"green0", "green1"}

    run_in_virtual_time(run())


def test_hundreds_of_pods_share_a_few_requests() -> None:
    async def run() -> None:
        servers = ProxyServers()
        async with switching(servers, 200):
            await asyncio.sleep(OVERLAP + 1)
            assert len(servers.list_ready("web") - {"blue"}) == 200
            assert 0 < len(servers.queries) <= 4 and {query["service"] for query in servers.queries} == {"web"}

    run_in_virtual_time(run())


def test_a_deleted_successor_is_no_longer_awaited() -> None:
    async def run() -> None:
        servers = ProxyServers()
        servers.stuck = {"green0"}
        async with switching(servers) as cluster:
            await asyncio.sleep(10)
            cluster.delete(cluster.informers.pods, "shop/green0")
            await asyncio.sleep(OVERLAP + 1)
            assert servers.list_ready("web") == {"green1"}

    run_in_virtual_time(run())
