"""What an Envoy, or a client posing as one, receives from the agent's gRPC port."""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
from collections import defaultdict
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from agent.proxies import xds_stream as module
from agent.proxies.access_logs import AccessLogStream
from agent.proxies.snapshot_handle import ProxySnapshotHandle
from agent.proxies.snapshot_sources import HostSidecarsSource
from agent.proxies.translator import Translator
from agent.proxies.xds_server import XdsServer
from agent.proxies.xds_stream import DeltaXdsStream
from eventloop import fairness
from mesh.signatures import Signer
from model.acl.authorizer import ALLOW_ALL
from model.metrics import METRICS, Metrics
from model.scoped_ids import ScopedID
from rpc.grpc.status import CallError, Code
from tests.mesh.snapshot.world import World
from tests.support.process import Agent, free_ports
from tests.support.waiting import until_async

METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
LISTENER = "type.googleapis.com/envoy.config.listener.v3.Listener"
CLUSTER = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
ROOT = "b1950ac4-59f7-4a2b-8be4-1d3f2a60e4c1"
RULES = 'service "%s" { policy = "write" } service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """An agent with ACLs and a service `web` that has a sidecar."""
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    made = Agent(tmp_path_factory.mktemp("envoys"), ["-dev"], {"acl": acl, "ports": {"grpc": free_ports(1)[0]}})
    made.start()
    try:
        made.until(lambda: made.json("GET", f"/v1/catalog/nodes?token={ROOT}"))
        made.json("PUT", f"/v1/agent/service/register?token={ROOT}", sidecar("web"))
        yield made
    finally:
        made.stop()


def fake_monitor(snapshots=None):
    return SimpleNamespace(snapshots=snapshots, on_new_key=[], signer=Signer())


def sidecar(name: str) -> dict[str, Any]:
    return {"Name": name, "Port": 80, "Connect": {"SidecarService": {}}, "Token": ROOT}


def token_for(agent: Agent, service: str) -> tuple[str, str]:
    """The accessor and secret of a new token that may write one service."""
    policy = agent.json(
        "PUT", f"/v1/acl/policy?token={ROOT}", {"Name": f"p{free_ports(1)[0]}", "Rules": RULES % service}
    )
    made = agent.json("PUT", f"/v1/acl/token?token={ROOT}", {"Policies": [{"ID": policy["ID"]}]})
    return made["AccessorID"], made["SecretID"]


class Caller:
    """An open stream to the agent."""

    def __init__(self, agent: Agent, token: str, proxy: str, minor: int = 0, node: str = "", **metadata: str) -> None:
        from envoy.service.discovery.v3 import discovery_pb2

        self._messages = discovery_pb2
        self._channel = grpc.aio.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}")
        method = self._channel.stream_stream(
            METHOD, lambda m: m.SerializeToString(), discovery_pb2.DeltaDiscoveryResponse.FromString
        )
        self.call: Any = method(metadata=[("x-consul-token", token)])
        self._proxy = proxy
        self._minor = minor
        self._metadata = metadata | ({"node_name": node} if node else {})

    async def ask(self, kind: str) -> Any:
        request = self._messages.DeltaDiscoveryRequest(type_url=kind)
        request.node.id = self._proxy
        request.node.metadata.update(self._metadata)
        if self._minor:
            request.node.user_agent_build_version.version.major_number = 1
            request.node.user_agent_build_version.version.minor_number = self._minor
        await self.call.write(request)
        async with asyncio.timeout(60):
            try:
                return await self.call.read()
            except grpc.aio.AioRpcError:
                return None

    async def acknowledge(self, response: Any) -> None:
        await self.call.write(
            self._messages.DeltaDiscoveryRequest(type_url=response.type_url, response_nonce=response.nonce)
        )

    async def end(self) -> tuple[grpc.StatusCode, str]:
        """How the call ended."""
        async with asyncio.timeout(60):
            return await self.call.code(), await self.call.details()

    async def close(self) -> None:
        self.call.cancel()
        await self._channel.close()


async def test_a_token_with_service_write_gets_its_clusters(agent: Agent) -> None:
    caller = Caller(agent, token_for(agent, "web")[1], "web-sidecar-proxy")
    answer = await caller.ask(CLUSTER)
    assert [one.name for one in answer.resources] == ["local_app"]
    await caller.close()


@pytest.mark.parametrize("token", ["", "other", "11111111-2222-3333-4444-555555555555"])
async def test_other_tokens_get_nothing(agent: Agent, token: str) -> None:
    caller = Caller(agent, token_for(agent, "api")[1] if token == "other" else token, "web-sidecar-proxy")
    assert await caller.ask(CLUSTER) is None
    code, text = await caller.end()
    unknown = token.startswith("1111")
    assert code is (grpc.StatusCode.UNAUTHENTICATED if unknown else grpc.StatusCode.PERMISSION_DENIED)
    assert ("ACL not found" if unknown else "Permission denied") in text
    await until_async(
        lambda: re.search(f"refused an Envoy: proxy=web-sidecar-proxy .*{text[:13]}", agent.log.read_text())
    )
    await caller.close()


async def test_a_stream_ends_when_its_token_is_deleted(agent: Agent) -> None:
    accessor, secret = token_for(agent, "web")
    caller = Caller(agent, secret, "web-sidecar-proxy")
    assert (await caller.ask(CLUSTER)).resources
    agent.json("DELETE", f"/v1/acl/token/{accessor}?token={ROOT}")
    code, _ = await caller.end()
    assert code in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)
    await caller.close()


async def test_an_envoy_may_connect_before_its_proxy_is_registered(agent: Agent) -> None:
    caller = Caller(agent, ROOT, "late-sidecar-proxy")
    asked = asyncio.create_task(caller.ask(CLUSTER))
    await asyncio.sleep(0.5)
    assert not asked.done()
    agent.json("PUT", f"/v1/agent/service/register?token={ROOT}", sidecar("late"))
    assert [one.name for one in (await asked).resources] == ["local_app"]
    await caller.close()


async def test_extensions_can_be_limited_to_envoy_versions(agent: Agent) -> None:
    where = {"ResourceType": "cluster", "TrafficDirection": "inbound"}
    patch = {"ResourceFilter": where, "Op": "add", "Path": "/alt_stat_name", "Value": "patched"}
    extension = {"Name": "builtin/property-override", "EnvoyVersion": ">= 1.40", "Arguments": {"Patches": [patch]}}
    selector = {"Services": ["picky"]}
    entry = {"Kind": "workload-policy", "Name": "picky", "Selector": selector, "EnvoyExtensions": [extension]}
    agent.json("PUT", f"/v1/config?token={ROOT}", entry)
    agent.json("PUT", f"/v1/agent/service/register?token={ROOT}", sidecar("picky"))
    for minor, patched in ((39, False), (41, True)):
        caller = Caller(agent, ROOT, "picky-sidecar-proxy", minor)
        (cluster,) = (await caller.ask(CLUSTER)).resources
        assert (b"patched" in cluster.resource.value) is patched
        await caller.close()


async def test_an_envoy_older_than_the_minimum_is_refused(agent: Agent) -> None:
    caller = Caller(agent, ROOT, "web-sidecar-proxy", 22)
    assert await caller.ask(CLUSTER) is None
    expected = "Envoy 1.22.0 is too old: lictor needs Envoy 1.23 or newer"
    assert await caller.end() == (grpc.StatusCode.INVALID_ARGUMENT, expected)
    await caller.close()


async def test_features_an_envoy_is_too_old_for_are_reported_on_its_proxy(agent: Agent) -> None:
    extension = {"Name": "lictor/tracing", "Arguments": {"OpenTelemetry": "127.0.0.1:1"}}
    entry = {"Kind": "service-defaults", "Name": "traced", "Protocol": "http", "EnvoyExtensions": [extension]}
    agent.json("PUT", f"/v1/config?token={ROOT}", entry)
    agent.json("PUT", f"/v1/agent/service/register?token={ROOT}", sidecar("traced"))
    caller = Caller(agent, ROOT, "traced-sidecar-proxy", 26)
    assert (await caller.ask(CLUSTER)).resources
    state = agent.json("GET", f"/v1/agent/connect/proxy-status/traced-sidecar-proxy?token={ROOT}")
    assert "tracing with OpenTelemetry needs Envoy 1.28" in state["Problems"][0]
    await caller.close()


async def test_a_malformed_request_is_an_invalid_argument(agent: Agent) -> None:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}") as channel:
        call = channel.stream_stream(METHOD)(metadata=[("x-consul-token", ROOT)], timeout=60)
        await call.write(b"\xff\xff")
        assert (await call.code(), await call.details()) == (
            grpc.StatusCode.INVALID_ARGUMENT,
            "not a DeltaDiscoveryRequest",
        )


async def test_a_caller_without_a_name_gets_an_error(agent: Agent) -> None:
    caller = Caller(agent, ROOT, "")
    assert await caller.ask(CLUSTER) is None
    assert await caller.end() == (grpc.StatusCode.INVALID_ARGUMENT, "node.id: must be the ID of a proxy service")
    await caller.close()


def in_catalog(agent: Agent, port: int, token: str = ROOT, node: str = "worker-virtual", **more: Any) -> None:
    """Put the service `pod` and its proxy on a node without an agent into the catalog."""
    proxy = {
        "Kind": "connect-proxy",
        "ID": "pod-proxy",
        "Service": "pod-sidecar-proxy",
        "Address": "10.1.2.3",
        "Port": 20000,
        "Proxy": {
            "DestinationServiceName": "pod",
            "LocalServiceAddress": "127.0.0.1",
            "LocalServicePort": port,
            **more,
        },
    }
    for service in ({"ID": "pod", "Service": "pod", "Port": port}, proxy):
        body = {"Node": node, "Address": "10.1.2.1", "Service": service}
        agent.json("PUT", f"/v1/catalog/register?token={token}", body)


async def test_an_agentless_proxy_is_served_from_the_catalog(agent: Agent) -> None:
    in_catalog(agent, 8080)
    caller = Caller(agent, token_for(agent, "pod")[1], "pod-proxy", node="worker-virtual")
    first = await caller.ask(CLUSTER)
    assert [one.name for one in first.resources] == ["local_app"]
    in_catalog(agent, 9090)
    async with asyncio.timeout(60):
        changed = await caller.call.read()
    assert b"local_app" in changed.resources[0].resource.value
    assert changed.resources[0].resource.value != first.resources[0].resource.value
    await caller.close()


async def test_prometheus_finds_an_agentless_proxy_at_its_registered_address(agent: Agent) -> None:
    in_catalog(agent, 8080)
    caller = Caller(agent, token_for(agent, "pod")[1], "pod-proxy", node="worker-virtual", lictor_metrics="20200/m")
    await caller.ask(CLUSTER)
    (group,) = agent.json("GET", f"/v1/agent/metrics/targets?of=pods&token={ROOT}")
    assert (group["targets"], group["labels"]["__metrics_path__"]) == (["10.1.2.3:20200"], "/m")
    await caller.close()


async def test_the_node_of_an_envoy_decides_between_proxies_with_one_id(agent: Agent) -> None:
    """An outdated name of the agent's own node, as in an old bootstrap file, still leads to the agent's proxy."""
    proxy = {"DestinationServiceName": "web", "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9191}]}
    service = {"Kind": "connect-proxy", "Service": "web-sidecar-proxy", "Port": 20000, "Proxy": proxy}
    agent.json("PUT", f"/v1/catalog/register?token={ROOT}", {"Node": "twin", "Address": "10.1.2.1", "Service": service})
    own = agent.json("GET", f"/v1/agent/self?token={ROOT}")["Config"]["NodeName"]
    for node, has_upstream in (("twin", True), (own, False), ("renamed", False)):
        caller = Caller(agent, ROOT, "web-sidecar-proxy", node=node)
        names = [one.name for one in (await caller.ask(CLUSTER)).resources]
        assert any(name.startswith("db.") for name in names) is has_upstream, node
        await caller.close()


async def test_a_dataplane_gets_names_to_resolve_only_when_enabled(agent: Agent) -> None:
    upstreams = [{"DestinationName": "web", "LocalBindPort": 9191}]
    in_catalog(agent, 8080, node="worker-names", Mode="transparent", Upstreams=upstreams)
    caller = Caller(agent, token_for(agent, "pod")[1], "pod-proxy", node="worker-names")
    first = await caller.ask(LISTENER)
    await caller.acknowledge(first)
    assert first.resources and "virtual_dns" not in {one.name for one in first.resources}
    agent.json("PUT", f"/v1/operator/feature/localized-dns?token={ROOT}", {"Enabled": True})
    names: dict[str, bytes] = {}
    async with asyncio.timeout(60):
        while "virtual_dns" not in names:
            response = await caller.call.read()
            await caller.acknowledge(response)
            names = {one.name: one.resource.value for one in response.resources}
    assert b"web.virtual.default.ns.default.ap.dc1.dc.consul" in names["virtual_dns"]
    await caller.close()
    agent.json("PUT", f"/v1/operator/feature/localized-dns?token={ROOT}", {"Enabled": False})


async def test_a_server_needs_no_token_for_the_proxies_of_other_nodes(agent: Agent) -> None:
    """The proxies' own tokens are used: consul-dataplane starts before the servers have been given a token."""
    in_catalog(agent, 8080, node="worker-early")
    agent.json("PUT", f"/v1/agent/token/agent?token={ROOT}", {"Token": "11111111-2222-3333-4444-555555555555"})
    try:
        caller = Caller(agent, token_for(agent, "pod")[1], "pod-proxy", node="worker-early")
        assert [one.name for one in (await caller.ask(CLUSTER)).resources] == ["local_app"]
        await caller.close()
    finally:
        agent.json("PUT", f"/v1/agent/token/agent?token={ROOT}", {"Token": ROOT})


async def test_other_callers_cannot_get_an_agentless_proxys_configuration(agent: Agent) -> None:
    in_catalog(agent, 8080)
    caller = Caller(agent, token_for(agent, "web")[1], "pod-proxy", node="worker-virtual")
    assert await caller.ask(CLUSTER) is None
    code, text = await caller.end()
    assert code is grpc.StatusCode.PERMISSION_DENIED and "Permission denied" in text
    await caller.close()


def test_requests_are_not_read_from_a_host_without_an_envoy() -> None:
    xds_server: Any = SimpleNamespace(streams=[SimpleNamespace(proxy_id="web", host="10.0.0.1")])
    call: Any = SimpleNamespace(client="10.0.0.2:4711")
    with pytest.raises(CallError) as refused:
        AccessLogStream(xds_server, call).on_message(b"\xff")
    assert refused.value.code is Code.PERMISSION_DENIED


async def test_many_proxies_in_one_envoy_are_translated_one_after_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")
    monkeypatch.setattr(module, "TIME_SLICE", 0.0)  # One per loop iteration.
    world, kept = World(), {ScopedID(name): ProxySnapshotHandle() for name in "abc"}
    for key, one in kept.items():
        one.update(await world.compose(await world.sidecar(key.id)))
    registered: Any = SimpleNamespace(services=dict.fromkeys(kept, SimpleNamespace(kind="connect-proxy")), on_change=[])
    snapshots: Any = SimpleNamespace(track=lambda name: contextlib.nullcontext(kept[name]))
    call: Any = SimpleNamespace(client="10.0.0.1:4711", token="")
    nobody: Any = None
    stream = XdsServer(fake_monitor(snapshots), nobody, nobody, registered).open_stream(call)
    stream._translator, stream._authorizer = Translator(lambda: None, is_shared=True), ALLOW_ALL
    stream._source = HostSidecarsSource(snapshots, registered, nobody)
    stream.history = pytest.importorskip("mesh.envoy.retention.history").ChainHistory(stream.delta, Signer())
    turns = 0
    while not stream.snapshots and turns < 10:
        turns += 1
        stream.serve()
    assert turns == 5 and set(stream.snapshots) == set("abc")


async def test_rejected_resources_are_retried_however_busy_the_stream_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "ACK_TIMEOUT", 0.2)
    nobody: Any = None
    call: Any = SimpleNamespace(client="10.0.0.1:4711", token="")
    stream: Any = XdsServer(fake_monitor(), nobody, nobody, nobody).open_stream(call)
    tries: list[None] = []
    stream.delta = SimpleNamespace(
        is_waiting=True,
        has_waiting_denial=False,
        has_rejections=True,
        responses=list,
        handle_idle=list,
        retry=lambda: tries.append(None),
    )
    stream._authorizer, stream._source = ALLOW_ALL, SimpleNamespace(snapshots=lambda _: {}, version=0)
    async with asyncio.timeout(60):
        while len(tries) < 2:
            stream.serve()  # Something changes all the time.
            await asyncio.sleep(0.01)
    stream._source = None
    stream.on_close()


async def test_a_busy_envoy_is_not_mistaken_for_a_waiting_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would lose its new clusters, and get them again, for ever."""
    monkeypatch.setattr(module, "ACK_TIMEOUT", 0.01)
    monkeypatch.setattr(module, "FINAL_ACK_TIMEOUT", 0.01)
    nobody: Any = None
    asked: list[Any] = []
    call: Any = SimpleNamespace(client="10.0.0.1:4711", token="", call_when_read=asked.append, is_receiving=True)
    stream: Any = XdsServer(fake_monitor(), nobody, nobody, nobody).open_stream(call)
    settled = asyncio.Event()
    stream.delta = SimpleNamespace(
        is_waiting=True, has_waiting_denial=False, has_rejections=False, responses=list, handle_idle=settled.set
    )
    stream._authorizer, stream._source = ALLOW_ALL, SimpleNamespace(snapshots=lambda _: {}, version=0)
    stream.serve()
    async with asyncio.timeout(60):
        while not asked:
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.05)
        assert not settled.is_set()
        asked[0]()  # Now it has read what it was sent.
        await asyncio.sleep(0.05)
        assert not settled.is_set(), "a long request is on its way"
        call.is_receiving = False
        await settled.wait()
    stream._source = None
    stream.on_close()


async def test_the_first_streams_are_opened_over_several_loop_iterations(monkeypatch: pytest.MonkeyPatch) -> None:
    """All of them were waiting for Envoy support to load."""
    now, opened, loaded = [1.0], [0], asyncio.Event()
    monkeypatch.setattr(fairness, "time", SimpleNamespace(thread_time=lambda: now[0]))

    async def load(_: object) -> None:
        await loaded.wait()

    async def authorizer(_: str) -> object:
        return ALLOW_ALL

    async def choose(*_: object) -> SimpleNamespace:
        now[0] += fairness.TIME_SLICE * 0.4
        opened[0] += 1
        return SimpleNamespace(close=lambda: None, version=0)

    version = SimpleNamespace(major_number=0, minor_number=0, patch=0)
    metadata = SimpleNamespace(fields=defaultdict(lambda: SimpleNamespace(string_value="")))
    node = SimpleNamespace(id="web", metadata=metadata, user_agent_build_version=SimpleNamespace(version=version))
    monkeypatch.setattr(asyncio, "to_thread", load)
    monkeypatch.setattr(module, "Translator", lambda *_, is_shared, admin: None)
    monkeypatch.setattr(DeltaXdsStream, "_choose_source", choose)
    monkeypatch.setattr(DeltaXdsStream, "_decode", lambda *_: SimpleNamespace(node=node))
    monkeypatch.setattr(DeltaXdsStream, "_handle_request", lambda *_: None)
    xds_server: Any = SimpleNamespace(tokens=SimpleNamespace(authorizer=authorizer), monitor=fake_monitor())
    call: Any = SimpleNamespace(token="", client="127.0.0.1:1")
    streams = [DeltaXdsStream(xds_server, call) for _ in range(100)]
    for stream in streams:
        stream.on_message(b"")
    await asyncio.sleep(0)
    loaded.set()
    most = 0
    async with asyncio.timeout(60):
        while opened[0] < len(streams):
            before = opened[0]
            await asyncio.sleep(0)
            most = max(most, opened[0] - before)
    assert most <= 4


def test_server_with_more_streams_than_its_share_sheds_some_and_takes_no_more() -> None:
    class Finished:
        def __init__(self) -> None:
            self.codes: list[Code] = []

        def finish(self, code: Code = Code.OK, text: str = "") -> None:
            self.codes.append(code)

    share = [math.inf]
    xds_server: Any = XdsServer(fake_monitor(), None, None, None, lambda: share[0])  # type: ignore[arg-type]
    calls = [Finished() for _ in range(100)]
    for call in calls:
        xds_server.add_remote(DeltaXdsStream(xds_server, call))  # type: ignore[arg-type]
    share[0] = 60.0
    metrics, drained = Metrics(), METRICS.counter("xds.server.streamDrained")
    metrics.on_roll(xds_server.update_gauges)
    xds_server.streams.update(xds_server.remote_streams)
    assert metrics.poll_gauges() == [("xds.server.streams", (("version", "v3"),), 100)]
    drained.close()
    xds_server.shed()
    assert drained.count == 4 and ("xds.server.idealStreamsMax", (), 60) in metrics.poll_gauges()
    assert [call.codes for call in calls].count([Code.RESOURCE_EXHAUSTED]) == 4
    with pytest.raises(CallError):
        xds_server.add_remote(DeltaXdsStream(xds_server, Finished()))  # type: ignore[arg-type]
    share[0] = 200.0
    xds_server.shed()
    xds_server.add_remote(DeltaXdsStream(xds_server, Finished()))  # type: ignore[arg-type]


async def test_an_envoy_gets_the_proxy_of_the_namespace_in_its_metadata(agent: Agent) -> None:
    async def clusters(token: str, proxy: str = "web-sidecar-proxy", **metadata: Any) -> list[str] | grpc.StatusCode:
        caller = Caller(agent, token, proxy, **metadata)
        response = await caller.ask(CLUSTER)
        result = sorted(item.name[:13] for item in response.resources) if response else (await caller.end())[0]
        await caller.close()
        return result

    token = token_for(agent, "web")[1]
    assert await clusters(token, namespace="prod") == ["local_app"], "ignored until namespaces are enabled"
    agent.json("PUT", f"/v1/namespace?token={ROOT}", {"Name": "prod"})
    proxy = {"DestinationServiceName": "web", "Upstreams": [{"DestinationName": "cache", "LocalBindPort": 1}]}
    service = {"ID": "web-sidecar-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy, "Namespace": "prod"}
    agent.json("PUT", f"/v1/agent/service/register?token={ROOT}", {**service, "Name": "proxy"})
    remote = {"Node": "far", "Address": "127.0.0.1", "Service": {**service, "ID": "far-proxy", "Service": "proxy"}}
    agent.json("PUT", f"/v1/catalog/register?token={ROOT}", remote)
    assert await clusters(ROOT, namespace="prod") == ["cache.prod.dc", "local_app"]
    assert await clusters(ROOT, "far-proxy", node="far", namespace="prod") == ["cache.prod.dc", "local_app"]
    assert await clusters(token, namespace="default") == ["local_app"]
    assert await clusters(token, namespace="prod") == grpc.StatusCode.PERMISSION_DENIED
    assert await clusters(token, "far-proxy", node="far", namespace="prod") == grpc.StatusCode.PERMISSION_DENIED
    assert await clusters(token, "no-such-proxy", namespace="prod") == grpc.StatusCode.PERMISSION_DENIED
    assert await clusters(ROOT, namespace="*") == grpc.StatusCode.INVALID_ARGUMENT
    assert await clusters(ROOT, partition="other") == grpc.StatusCode.INVALID_ARGUMENT
