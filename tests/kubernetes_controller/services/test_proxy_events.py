"""Running Pods whose proxies stay outdated get an event with the reason."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from http_client.api.protocol import ApiError
from http_client.api.proxy_statuses import Row
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.services.proxy_events import CHECK_INTERVAL, WARNING_DELAY, ProxyEvents
from tests.kubernetes_controller.harness import create_context, run_in_virtual_time, running
from tests.kubernetes_controller.services.proxy_servers import proxy_row

GONE = {"State": "disconnected", "Reason": "it is connected to no server"}


class World:
    """Mirrored namespaces with Pods, the rows that the servers list, and the recorded events by Pod."""

    def __init__(self, *rows: Row) -> None:
        self.rows, self.status = list(rows), 200
        self.queries: list[dict[str, Any]] = []
        self.events: dict[str, str] = {}
        self.context = create_context(cluster=self, events=self)
        keeper = SimpleNamespace(is_enabled=lambda: True, map=SimpleNamespace(targets=lambda name: [name]))
        ProxyEvents(self.context, cast(Any, keeper))

    def add_pod(self, path: str, phase: str = "Running", node: str = "n", **metadata: str) -> None:
        namespace, name = path.split("/")
        about = {"namespace": namespace, "name": name, "uid": path, "resourceVersion": phase, **metadata}
        pod = msgspec.convert({"metadata": about, "spec": {"nodeName": node}, "status": {"phase": phase}}, Pod)
        self.context.informers.pods._store(pod.metadata.key, pod)

    async def get(self, path: str, **query: Any) -> Any:
        self.queries.append(query)
        if self.status == 501:
            raise ApiError("the status of proxies needs lictor 0.9 on all servers", 501)
        return {"Proxies": self.rows} if self.status == 200 else None

    async def warn(self, kind: str, version: str, about: Metadata, reason: str, text: str, is_lasting: bool) -> None:
        assert (kind, reason, is_lasting) == ("Pod", "ProxyOutdated", True)
        self.events[about.uid] = text

    def run(self, seconds: float) -> None:
        async def run() -> None:
            async with running(self.context.reconciler):
                await asyncio.sleep(seconds)

        run_in_virtual_time(run())


def sidecar(pod: str, **fields: Any) -> Row:
    return proxy_row(f"{pod}-web-sidecar-proxy", "web", **{"Namespace": "shop", **GONE, **fields})


def test_each_kind_of_proxy_is_reported_on_its_own_pod() -> None:
    world = World(
        sidecar("web-0", State="rejecting", Reason="Envoy rejects a Listener"),
        proxy_row("api-0-api", "api", Namespace="shop", Kind="", **GONE),
        proxy_row("edge-0", "edge", Namespace="default", Kind="mesh-gateway", **GONE),
        sidecar("web-1", Node="host"),
        sidecar("web-2", State="unknown"),
    )
    for path in ("shop/web-0", "shop/api-0", "lictor/edge-0", "shop/web-1", "shop/web-2", "test/web-0", "shop/edge-0"):
        world.add_pod(path)
    world.run(WARNING_DELAY + 1)
    assert world.events == {
        "shop/web-0": "its proxy is rejecting: `lictor connect status` says why",
        "shop/api-0": "its gRPC program is disconnected: it is connected to no server",
        "lictor/edge-0": "its proxy is disconnected: it is connected to no server",
    }
    assert world.queries == [{"ns": "*", "outdated": True}] * int(WARNING_DELAY / CHECK_INTERVAL + 1)


def test_an_effect_on_calls_is_reported_at_once() -> None:
    world = World(sidecar("a", AdmitsDenied=True, IsDiverted=True), sidecar("b", ClosedPorts=[20000]), sidecar("c"))
    for name in "abc":
        world.add_pod(f"shop/{name}")
    world.run(1)
    assert world.events == {
        "shop/a": "its proxy is disconnected: admits a denied call; callers avoid it; it is connected to no server",
        "shop/b": "its proxy is disconnected: closed port 20000; it is connected to no server",
    }


def test_pods_that_start_terminate_or_recover_get_no_event() -> None:
    world = World(*map(sidecar, ("starting", "terminating", "ended", "recovering")))
    world.add_pod("shop/starting", "Pending")
    world.add_pod("shop/terminating", deletionTimestamp="now")
    world.add_pod("shop/ended", "Succeeded")
    world.add_pod("shop/recovering")

    async def run() -> None:
        async with running(world.context.reconciler):
            await asyncio.sleep(WARNING_DELAY - 1)
            recovering = world.rows.pop()
            await asyncio.sleep(CHECK_INTERVAL)
            world.rows.append(recovering)
            world.add_pod("shop/starting")
            await asyncio.sleep(WARNING_DELAY)
            assert not world.events
            await asyncio.sleep(CHECK_INTERVAL)
            assert world.events.keys() == {"shop/starting", "shop/recovering"}

    run_in_virtual_time(run())


@pytest.mark.parametrize("status", [404, 501])
def test_older_servers_cause_no_warnings(status: int, caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    world.status = status
    world.run(WARNING_DELAY)
    assert world.queries and not world.events and not caplog.records
