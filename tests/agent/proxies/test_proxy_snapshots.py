"""Proxy snapshots track the cluster: real endpoints serve a state that changes during the test."""

import asyncio
import gc
import threading
import weakref
from typing import Any

import pytest

from agent.proxies import composer, snapshot_handle
from agent.proxies import snapshots as module
from agent.proxies.snapshot_sources import HostSidecarsSource
from eventloop import fairness
from eventloop.offload import BudgetExceeded
from mesh.snapshot.dependencies import ImportedServices
from mesh.snapshot.parts import Endpoint, Snapshot
from model.acl.authorizer import ALLOW_ALL
from model.commands import CommandType, encode_command
from model.errors import NamespaceNotFound, NoLeader, RpcError, classify
from model.scoped_ids import ScopedID, service_key
from model.structs.catalog import ConnectProxyConfig, NodeService
from model.structs.catalog_rpc import RegisterRequest
from rpc.long_poll import LongPoll, SubscribingCaller
from tests.agent.cluster.views.pair import connected
from tests.agent.proxies.agent import Agent
from tests.mesh.snapshot.world import TAIL
from tests.support.waiting import until_async


@pytest.fixture
def quick_expiry(monkeypatch):
    monkeypatch.setattr(module, "DEREGISTERED_TTL", 0)


@pytest.mark.usefixtures("quick_expiry")
async def test_a_snapshot_follows_the_cluster() -> None:
    agent = Agent()
    await agent.put("web", "10.0.0.2")
    await agent.put("client", "10.0.0.1", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60) and kept.snapshot is not None
        assert kept.snapshot.endpoints == {f"web.{TAIL}": (Endpoint("10.0.0.2", 21000),)}
        before = kept.snapshot
        await agent.put("web", "10.0.0.3")
        await until_async(lambda: kept.snapshot.endpoints[f"web.{TAIL}"] == (Endpoint("10.0.0.3", 21000),))  # type: ignore[union-attr]
        assert kept.snapshot.clusters == before.clusters
        await agent.put("client", "10.0.0.1", Upstreams=[])
        await until_async(lambda: not kept.snapshot.endpoints)  # type: ignore[union-attr]
        agent.deregister("client-sidecar-proxy")
        await agent.write(Kind="service-intentions", Name="client", Sources=[{"Name": "web", "Action": "deny"}])
        await until_async(lambda: kept.snapshot.listeners[0].chains[0].proxy.authorization.rules)
    await until_async(lambda: not agent.snapshots._composer.followed)
    agent.snapshots.close()


async def test_a_proxy_keeps_its_last_snapshot_until_its_central_defaults_are_known() -> None:
    agent, proxy_id = Agent(), ScopedID("web-sidecar-proxy")
    await agent.put("web", "10.0.0.1", LocalServicePort=81)
    with agent.snapshots.track(proxy_id) as handle:
        assert await handle.wait(0, 60)
        version = handle.version
        agent.awaiting_defaults.add(proxy_id)
        await agent.put("web", "10.0.0.1", LocalServicePort=82)
        await agent.snapshots._composer.task
        assert handle.version == version
        agent.awaiting_defaults.clear()
        agent.on_change[0](proxy_id)
        assert await handle.wait(version, 60)
    agent.snapshots.close()


async def test_a_sidecar_of_a_deleted_namespace_does_not_hold_up_the_envoy_of_its_host() -> None:
    agent = Agent()
    await agent.create_namespaces("gone")
    await agent.put("web", "10.0.0.1")
    with agent.snapshots.track(ScopedID("web-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
    agent.broken["ConnectCA.Sign"] = NamespaceNotFound.of("gone")
    await agent.put("gone/web", "10.0.0.2")
    changed = asyncio.Event()
    source = HostSidecarsSource(agent.snapshots, agent, changed.set)
    assert source.snapshots(ALLOW_ALL) is None
    await asyncio.wait_for(changed.wait(), 60)
    assert list(source.snapshots(ALLOW_ALL) or ()) == ["web-sidecar-proxy"]
    source.close()
    agent.snapshots.close()


@pytest.mark.usefixtures("quick_expiry")
async def test_thousands_of_watches_of_one_proxy_are_cancelled_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    agent, ended = Agent(), list[str]()
    upstreams = [{"DestinationName": f"far-{number}", "LocalBindPort": 9000 + number} for number in range(20)]
    await agent.put("client", "10.0.0.1", Upstreams=upstreams)
    close = LongPoll.close
    monkeypatch.setattr(LongPoll, "close", lambda one: (ended.append(one.what), close(one)))
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
    followed = len(agent.snapshots._composer.followed)
    monkeypatch.setattr(fairness, "BATCH_SIZE", 3)
    agent.deregister("client-sidecar-proxy")
    most = 0
    async with asyncio.timeout(60):
        while len(ended) < followed:
            before = len(ended)
            await asyncio.sleep(0)
            most = max(most, len(ended) - before)
    assert followed > 20 and most <= 3
    agent.snapshots.close()


@pytest.mark.usefixtures("quick_expiry")
async def test_ended_watches_leave_no_garbage() -> None:
    """Sidecars come and go all day, each with hundreds of answers."""
    agent = Agent()
    await agent.put("web", "10.0.0.2")
    await agent.put("client", "10.0.0.1", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
    long_polls = [weakref.ref(shared.source) for shared in agent.snapshots._composer.followed.values()]
    gc.collect()
    gc.disable()
    try:
        agent.deregister("client-sidecar-proxy")
        async with asyncio.timeout(60):
            while any(one() is not None for one in long_polls):
                await asyncio.sleep(0.01)
    finally:
        gc.enable()
    assert len(long_polls) > 3
    agent.snapshots.close()


async def test_proxies_keep_their_snapshots_when_the_agent_leaves() -> None:
    agent = Agent()
    await agent.put("client", "10.0.0.1")
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
    agent.snapshots.freeze()
    del agent.services[ScopedID("client-sidecar-proxy")]
    agent.on_change[0](ScopedID("client-sidecar-proxy"))
    await asyncio.sleep(0.05)
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as again:
        assert again.snapshot is not None and again.snapshot is kept.snapshot
    agent.snapshots.close()


async def test_endpoints_come_from_a_view_without_a_blocking_query() -> None:
    class ClientAgent(Agent, SubscribingCaller):
        def subscribe(self, *args: Any) -> Any:
            return pair.client.subscribe(*args)

    agent = ClientAgent()
    await agent.put("web", "10.0.0.2")
    await agent.put("client", "10.0.0.1", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    async with connected(agent.server) as pair:
        with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
            assert await kept.wait(0, 60)
            for address in ("10.0.0.3", "10.0.0.4"):
                await agent.put("web", address)
                expected = {f"web.{TAIL}": (Endpoint(address, 21000),)}
                await until_async(lambda expected=expected: kept.snapshot.endpoints == expected)
        assert (agent.calls.count("Health.ServiceNodes"), pair.calls) == (1, [])
        agent.snapshots.close()


async def test_proxies_share_what_they_need() -> None:
    agent = Agent()
    await agent.put("web", "10.0.0.2")
    names = [f"client-{number}" for number in range(5)]
    for name in names:
        await agent.put(name, "10.0.0.1", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    for name in names:
        with agent.snapshots.track(ScopedID(f"{name}-sidecar-proxy")) as kept:
            assert await kept.wait(0, 60)
    followed = [
        dependency for dependency, _ in agent.snapshots._composer.followed if dependency.method == "Health.ServiceNodes"
    ]
    assert len(followed) == 1
    agent.snapshots.close()


async def test_a_peers_exports_are_not_refetched_on_every_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ImportedServices, "min_interval", 600.0)
    agent = Agent()
    await agent.put("client", "10.0.0.1", Mode="transparent")
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
        for name in ("a", "b", "c"):
            served = ConnectProxyConfig(destination_service_name=name)
            service = NodeService(id=name, service=f"{name}-proxy", kind="connect-proxy", port=1, proxy=served)
            row = RegisterRequest(node="n", address="203.0.113.1", service=service, peer_name="east")
            await agent.server.raft.propose(encode_command(CommandType.REGISTER, row))
            await asyncio.sleep(0.1)
    assert agent.calls.count("Internal.PeeredUpstreams") == 1
    agent.snapshots.close()


async def test_nothing_is_lost_while_servers_are_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(composer, "REPLY_TIMEOUT", 0.05)
    agent = Agent()
    await agent.put("client", "10.0.0.1", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    agent.broken["DiscoveryChain.Get"] = NoLeader()
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert not await kept.wait(0, 0.5), "a proxy that runs already would lose its upstream"
        agent.broken["DiscoveryChain.Get"] = RpcError('discovery chain "web" uses inconsistent protocols')
        assert await kept.wait(0, 60) and kept.snapshot is not None
        assert "inconsistent protocols" in kept.snapshot.problems[0]
        del agent.broken["DiscoveryChain.Get"]
        await until_async(lambda: not kept.snapshot.problems)  # type: ignore[union-attr]
    agent.snapshots.close()


async def test_a_missing_prepared_query_is_not_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(composer, "REPLY_TIMEOUT", 3600)
    agent = Agent()
    upstream = {"DestinationType": "prepared_query", "DestinationName": "missing", "LocalBindPort": 80}
    await agent.put("client", "10.0.0.1", Upstreams=[upstream])
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60) and kept.snapshot is not None
        assert "Query not found" in kept.snapshot.problems[0]
    agent.snapshots.close()


async def test_the_event_loop_goes_on_while_a_gateway_is_composed(monkeypatch: pytest.MonkeyPatch) -> None:
    agent, goes_on, made = Agent(), threading.Event(), list[Snapshot]()

    def compose(*args: Any) -> Any:
        assert goes_on.wait(60), "nobody is served meanwhile"
        return real(*args)

    real = snapshot_handle.compose
    monkeypatch.setattr(snapshot_handle, "compose", compose)
    gateway = await agent.register("edge", "10.0.0.1", Service="edge", Kind="mesh-gateway", Port=443)
    agent.services[service_key(gateway)] = gateway
    with agent.snapshots.track(service_key(gateway)) as kept:
        kept.thread_callbacks += [lambda snapshot: 1 // 0, made.append]
        asyncio.get_running_loop().call_later(0.01, goes_on.set)
        assert await kept.wait(0, 120)
        assert made[-1] is kept.snapshot, "what has to be made of it is made by the thread, too"
    agent.snapshots.close()


async def test_a_sidecar_that_takes_long_is_composed_by_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    agent, real, broken_off = Agent(), snapshot_handle.compose, list[None]()

    def compose(*args: Any) -> Any:
        if threading.current_thread() is threading.main_thread():
            broken_off.append(None)
            raise BudgetExceeded
        return real(*args)

    monkeypatch.setattr(snapshot_handle, "compose", compose)
    await agent.put("web", "10.0.0.2")
    await agent.put("client", "10.0.0.1", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60) and kept.snapshot is not None
    assert len(broken_off) == 1, "it takes as long each time"
    agent.snapshots.close()


async def test_not_every_reply_triggers_a_composition(monkeypatch: pytest.MonkeyPatch) -> None:
    agent, real, composed = Agent(), snapshot_handle.compose, list[None]()
    monkeypatch.setattr(snapshot_handle, "compose", lambda *args: composed.append(None) or real(*args))
    monkeypatch.setattr(composer, "DEBOUNCE", 60.0)
    monkeypatch.setattr(fairness, "TIME_SLICE", 0.0)  # Answers come one after the other.
    upstreams = [{"DestinationName": f"web{number}", "LocalBindPort": 9000 + number} for number in range(40)]
    await agent.put("client", "10.0.0.1", Upstreams=upstreams)
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
    assert len(composed) < 10
    agent.snapshots.close()


async def test_unused_snapshots_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SNAPSHOT_TTL", 0.05)
    agent = Agent()
    await agent.put("client", "10.0.0.1")
    with agent.snapshots.track(ScopedID("client-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
    await until_async(lambda: not agent.snapshots._composer.followed)
    assert agent.snapshots.is_registered(ScopedID("client-sidecar-proxy")) and not agent.snapshots.is_registered(
        ScopedID("client")
    )


async def test_servers_of_the_first_release_have_no_peers_and_keep_no_proxy_waiting() -> None:
    agent = Agent()
    for method in ("Peering.TrustBundles", "Peering.List", "Internal.PeeredUpstreams"):
        agent.broken[method] = classify(f"rpc error making call: rpc: can't find service {method}")
    await agent.put("web", "10.0.0.2")
    with agent.snapshots.track(ScopedID("web-sidecar-proxy"), reads_http=False) as kept:
        assert await kept.wait(0, 60) and kept.snapshot is not None
        assert kept.snapshot.problems == ()
    agent.snapshots.close()


async def test_a_denial_overtakes_an_upstream_that_gets_no_reply():
    agent = Agent()
    await agent.write(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "allow"}])
    await agent.put("web", "10.0.0.2")
    with agent.snapshots.track(ScopedID("web-sidecar-proxy")) as kept:
        assert await kept.wait(0, 60)
        agent.broken["DiscoveryChain.Get"] = NoLeader()
        await agent.put("web", "10.0.0.2", Upstreams=[{"DestinationName": "db", "LocalBindPort": 80}])
        await until_async(lambda: kept.waiting_since)
        await agent.write(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "deny"}])
        await until_async(lambda: kept.snapshot.listeners[0].chains[0].proxy.authorization.rules[0].action == "deny")
        assert len(kept.snapshot.listeners) == 1 and agent.snapshots.is_busy(kept)
    agent.snapshots.close()


@pytest.mark.parametrize("is_running", [False, True])
async def test_the_sidecars_of_a_running_envoy_do_not_wait_for_one_without_a_snapshot(monkeypatch, is_running):
    monkeypatch.setattr("agent.proxies.snapshot_sources.START_TIMEOUT", -1.0)
    agent = Agent()
    agent.awaiting_defaults.add(ScopedID("db-sidecar-proxy"))
    await agent.put("web", "10.0.0.2")
    await agent.put("db", "10.0.0.3")
    changed = asyncio.Event()
    source = HostSidecarsSource(agent.snapshots, agent, changed.set, is_running)
    await changed.wait()
    assert list(source.snapshots(ALLOW_ALL) or ()) == (["web-sidecar-proxy"] if is_running else [])
    assert source.undecided == ["db-sidecar-proxy"]
    source.close()
    agent.snapshots.close()
