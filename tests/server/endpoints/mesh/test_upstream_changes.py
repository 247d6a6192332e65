"""What wakes the queries of transparent proxies, and what their replies share."""

import asyncio
import io
from typing import Any

import msgspec
import pytest

from eventloop import child
from model.store.watches import Watch
from model.structs.catalog_rpc import UpstreamsRequest
from model.structs.operator import AssignVirtualIPsRequest
from server.endpoints.mesh import callees
from server.fsm import Fsm
from server.query.registry import READS, SHARED_LISTS
from tests.mesh.policies.entries import policy, rule
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import delete, entry, put
from tests.server.endpoints.mesh.random_mesh import RandomMesh
from tests.support.namespaces import create_command
from tests.support.sampling import sample_size

UPSTREAMS = "Internal.IntentionUpstreams"


def observe(
    server: Any,
    name: str,
    namespace: str = "",
    method: str = UPSTREAMS,
    accepts_class: bool = False,
    caller_class: Any = None,
) -> tuple[Any, Watch]:
    args = UpstreamsRequest(
        service_name=name, namespace=namespace, token=ROOT, accepts_class=accepts_class, caller_class=caller_class
    )
    return READS[method](server, args, watch := Watch()), watch


def rows(reply: Any) -> Any:
    return msgspec.structs.replace(reply, index=0)


@pytest.mark.parametrize("seed", range(sample_size(4)))
async def test_no_change_is_missed_and_a_restored_server_agrees(seed: int) -> None:
    server, namespaces = await acl_server(default_allow=seed % 3 == 0), ("", "shop", "lab")
    for namespace in namespaces[1:]:
        await server.raft.propose(create_command(namespace))
    mesh, queries = RandomMesh(seed, namespaces), [("web", at, method) for at in namespaces for method in SHARED_LISTS]
    queries += [(name, at, UPSTREAMS, True) for name in ("web", "nameless") for at in namespaces]
    seen = {query: observe(server, *query) for query in queries}
    for index in range(100, 300):
        mesh.change(server.store, index)
        if index % 7 == 0:
            observe(server, "web")
            server.store.journal.rollback()
            server.store.upstream_inputs.cache = None  # No read runs during a real command.
        touched = server.store.journal.commit()
        latest = {query: observe(server, *query) for query in queries}
        for (name, at, *_), (reply, _) in latest.items():
            if reply.caller_class is not None:
                of_class, _ = observe(server, "*", at, caller_class=reply.caller_class)
                assert rows(of_class) == msgspec.structs.replace(
                    rows(observe(server, name, at)[0]), caller_class=reply.caller_class
                )
        if index % 10 == 0:
            live, snapshot = server.fsm, io.BytesIO()
            live.snapshot()(snapshot)
            server.fsm = Fsm()
            server.fsm.restore(io.BytesIO(snapshot.getvalue()))
            for query, (reply, _) in latest.items():
                restored, _ = observe(server, *query)
                assert rows(restored) == rows(reply) and restored.index >= reply.index
            server.fsm = server.fsm if index % 100 == 0 else live
        for query, (reply, watch) in seen.items():
            if rows(latest[query][0]) != rows(reply):
                assert latest[query][0].index == index and not touched.isdisjoint(watch.topics), (index, query)
        seen = latest


async def add_pod(server: FakeServer, pod: str, *services: str, **labels: str) -> None:
    """Register a Pod whose first service is its main one."""
    meta = {"pod-uid": pod, "k8s-namespace": "default", "app": services[0], "pod-template-hash": pod, **labels}
    for name in services:
        proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": name, "LocalServicePort": 80}}
        proxy |= {"TaggedAddresses": {"virtual": {"Address": "10.96.0.1"}}}
        proxy |= {"Meta": meta | ({"k8s-main-service": "true"} if name == services[0] else {})}
        for service in ({"Service": name, "Meta": meta}, {"Service": f"{name}-proxy", **proxy}):
            body = {"Node": pod, "Address": "10.0.0.1", "Service": {"Port": 80, **service}}
            await server.call_wire("Catalog.Register", {"Datacenter": "dc1", **body})


async def wakes(server: FakeServer, change: Any) -> bool:
    reply, watch = observe(server, "web")
    server.store.watches.records.append(touched := set[Any]())
    await change
    has_fired = not touched.isdisjoint(watch.topics)
    assert has_fired <= (observe(server, "web")[0].index > reply.index)
    return has_fired


async def test_replicas_wake_no_query_unless_a_policy_tells_them_apart() -> None:
    server = FakeServer()
    await add_pod(server, "first", "db", "db-metrics", version="1")
    await put(server, **policy("db", "allow", rule(), Selector={"Labels": {"app": "db"}}))
    before, _ = observe(server, "web")
    assert not await wakes(server, add_pod(server, "second", "db", "db-metrics", version="2"))
    assert not await wakes(server, server.call("Catalog.Deregister", node="first"))
    assert observe(server, "web")[0] == before
    assert await wakes(server, put(server, **policy("new", "deny", rule(), Selector={"Labels": {"version": "3"}})))
    assert await wakes(server, add_pod(server, "third", "db", "db-metrics", version="3"))


async def test_a_further_service_follows_its_pods_and_its_own_intentions() -> None:
    def allow(name: str, source: str) -> Any:
        return put(server, Kind="service-intentions", Name=name, Sources=[{"Name": source, "Action": "allow"}])

    async def names_after(change: Any) -> list[str]:
        assert await wakes(server, change)
        return [service.name for service in observe(server, "web")[0].services]

    server = FakeServer()
    await put(server, Kind="service-intentions", Name="*", Sources=[{"Name": "*", "Action": "deny"}])
    for pod, name, app in (("a", "db", "db"), ("b", "metrics", "db"), ("c", "other", "other")):
        await add_pod(server, pod, name, app=app)
    assert await names_after(allow("db", "web")) == ["db"]
    assert await names_after(add_pod(server, "both", "db", "metrics")) == ["db", "metrics"]
    assert await names_after(server.call("Catalog.Deregister", node="both")) == ["db"]
    await add_pod(server, "both", "db", "metrics")
    assert await names_after(allow("metrics", "other")) == ["db"]


async def test_forbidden_addresses_follow_protocols() -> None:
    server = FakeServer()
    await add_pod(server, "db", "db")
    await put(server, **policy("closed", "deny", rule()))
    changes: list[tuple[dict[str, Any], list[str] | None]] = [
        ({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}, ["10.96.0.1"]),
        ({"Kind": "service-defaults", "Name": "raw", "Protocol": "tcp"}, ["10.96.0.1"]),
        ({"Kind": "service-resolver", "Name": "db", "Redirect": {"Service": "raw"}}, None),
        ({"Kind": "service-defaults", "Name": "raw", "Protocol": "grpc"}, ["10.96.0.1"]),
    ]
    for raw, forbidden in changes:
        assert await wakes(server, put(server, **raw))
        assert observe(server, "web")[0].forbidden == forbidden


async def test_only_the_targets_of_routes_wake_a_query() -> None:
    def split(weight: int, other: str) -> Any:
        splits = [{"Weight": weight}, {"Weight": 100 - weight, "Service": other}]
        return put(server, Kind="service-splitter", Name="db", Splits=splits)

    server = FakeServer()
    server.store.virtual_ips.assign(1, "db")
    await server.call(
        "Internal.AssignManualServiceVIPs", AssignVirtualIPsRequest(service="db", manual_vips=["10.2.0.1"])
    )
    assert not await wakes(server, put(server, Kind="proxy-defaults", Name="global", Config={"protocol": "http"}))
    assert not await wakes(server, put(server, Kind="service-defaults", Name="db", Protocol="http"))
    assert await wakes(server, split(10, "db-v2"))
    assert not await wakes(server, split(20, "db-v2"))


async def test_routes_wake_a_query_only_for_the_targets_of_a_service_without_instances() -> None:
    def fail_over(name: str, target: str, **more: Any) -> Any:
        return put(server, Kind="service-resolver", Name=name, Failover={"*": {"Service": target}}, **more)

    server = FakeServer()
    await add_pod(server, "db", "db")
    assert not await wakes(server, fail_over("db", "backup"))
    assert not await wakes(server, put(server, Kind="service-resolver", Name="old", ConnectTimeout="1s"))
    assert await wakes(server, fail_over("old", "backup"))
    assert await wakes(server, fail_over("old", "db"))
    assert not await wakes(server, fail_over("old", "db", ConnectTimeout="2s"))
    assert await wakes(server, delete(server, "service-resolver", "old"))


async def test_a_caller_is_listed_like_any_service_and_equal_lists_are_one_object() -> None:
    server = FakeServer()
    for name in ("web", "db"):
        await add_pod(server, name, name)
    lists = [observe(server, name)[0].services for name in ("web", "db", "unregistered")]
    assert [service.name for service in lists[0]] == ["db", "web"] and lists[0] is lists[1] is lists[2]


async def test_a_query_blocks_until_its_own_result_changes() -> None:
    def deny(*sources: str) -> Any:
        return put(
            server, Kind="service-intentions", Name="db", Sources=[{"Name": x, "Action": "deny"} for x in sources]
        )

    server = FakeServer()
    await add_pod(server, "db", "db")
    index = observe(server, "web")[0].index
    query = asyncio.create_task(server.call(UPSTREAMS, service_name="web", min_query_index=index))
    for change in (asyncio.sleep(0), deny("api"), deny("api", "web")):
        for _ in range(50):
            await asyncio.sleep(0)
        await change
    assert (await asyncio.wait_for(query, 30)).services == []


async def test_a_large_mesh_is_computed_once_and_without_forking(monkeypatch: pytest.MonkeyPatch) -> None:
    server, names = FakeServer(), [f"service-{number}" for number in range(300)]
    for name, caller in zip(names, reversed(names), strict=True):
        await add_pod(server, name, name)
        only_one = rule({"source.principal": f"cluster.local/ns/default/sa/{caller}"})
        raw = policy(name, "allow", only_one, Selector={"Labels": {"app": name}})
        server.store.config_entries.put(server.raft.index, entry(**raw))
    decisions, summarize = [], callees.summarize
    monkeypatch.setattr(callees, "summarize", lambda *args: decisions.append(args) or summarize(*args))
    monkeypatch.delattr(child, "answer")
    for new in ("new", "newer"):
        await add_pod(server, new, new)
        for name, callee in zip(names, reversed(names), strict=True):
            reply = await server.call(UPSTREAMS, service_name=name)
            assert [service.name for service in reply.services[-2:]] == [new, callee]
    assert len(decisions) == 2 * len(names) + 1
