"""Whose reports of traffic a server believes, and who may read them."""

import time

import msgspec

from mesh.traffic.reports import SLOT, Detail, Pair, Party, ProxyName, ProxyReport, Row, encode
from model.commands import CommandType
from model.go.durations import SECOND
from model.structs.namespace import Namespace, NamespaceRequest
from server.query.writes import propose
from server.traffic import TrafficKeeper
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal


async def start():
    server = await acl_server()
    server.traffic = TrafficKeeper(server, 1 << 20)
    server.spawn = lambda *_: None
    server.traffic._has_probed.set()
    return server


async def secret(server, access, *services):
    rules = "\n".join(f'service "{name}" {{ policy = "{access}" }}' for name in services)
    return (await server.token((await server.policy("-".join((access, *services)), rules)).name)).secret_id


async def report(server, service, token, *calls, skew=0):
    rows = [Row(Pair(Party(a), Party(b)), Detail(is_inbound), [1] + [0] * 7) for a, b, is_inbound in calls]
    proxies = encode([ProxyReport(ProxyName("n1", service, service, ""), token, msgspec.Raw(encode(rows)))])
    now = time.time() + skew
    await server.call("Traffic.Report", id=str(now), slot=int(now // SLOT), now=now, proxies=proxies)


async def query(server, method, token=ROOT, **fields):
    list(server.traffic.store.settle(int(time.time() // SLOT) + 1))
    return await server.call(f"Traffic.{method}", since=300 * SECOND, token=token, **fields)


async def pairs(server, token=ROOT):
    return [(pair.source, pair.destination) for pair in (await query(server, "Pairs", token)).pairs]


async def test_a_proxy_is_believed_only_about_its_own_end():
    server = await start()
    token = await secret(server, "write", "web")
    own = ("web", "api", False), ("shop", "web", True)
    await report(server, "web", token, *own, ("web", "db", True), ("shop", "db", False))
    await report(server, "db", token, ("web", "db", True))
    await report(server, "db", "deadbeef-0000-4000-8000-000000000001", ("web", "db", True))
    assert await pairs(server) == [("shop", "web"), ("web", "api")]


async def test_an_agent_with_a_wrong_clock_reports_into_the_present():
    server = await start()
    await report(server, "web", ROOT, ("web", "api", False), skew=-7200)
    await report(server, "web", ROOT, ("web", "db", False), skew=7200)
    assert await pairs(server) == [("web", "api"), ("web", "db")]


async def test_a_token_sees_only_services_that_it_may_read():
    server = await start()
    await report(server, "api", ROOT, ("web", "api", True), ("veiled", "api", True), ("api", "veiled", False))
    token = await secret(server, "read", "web", "api")
    assert await pairs(server, token) == [("web", "api")]
    services = await query(server, "Services", token)
    assert [(row.service, row.requests) for row in services.services] == [("api", 2)]
    assert services.results_filtered_by_acls
    for by in ("", "source", "destination", "subset", "route"):
        assert "veiled" not in repr(await query(server, "Series", token, services=["api", "veiled"], by=by))
    assert "veiled" in repr(await query(server, "Series", services=["api"], by="source"))
    metrics = (await query(server, "Metrics", token)).metrics
    assert b'source="web"' in metrics and b"veiled" not in metrics


async def test_names_stay_text_for_prometheus():
    server = await start()
    await report(server, "api", ROOT, ('a"} 1\nb\\', "api", True))
    assert rb'source="a\"} 1\nb\\"' in (await query(server, "Metrics")).metrics


async def test_invalid_reports_and_disabled_statistics_are_errors():
    server = await start()
    assert "invalid report of traffic" in await refusal(server.call("Traffic.Report", proxies=b"\x91\x01"))
    server.traffic = None
    assert "traffic_stats.enabled" in await refusal(server.call("Traffic.Pairs", token=ROOT))


async def test_a_namespace_that_is_created_again_has_no_earlier_traffic():
    server, shop, slot = await start(), Namespace(name="shop"), int(time.time() // SLOT)
    callers = Party("own", "shop"), Party("remote", "shop", datacenter="dc2"), Party("peered", "shop", "west")
    rows = encode([Row(Pair(caller, Party("db")), Detail(True), [1] + [0] * 7) for caller in callers])
    proxies = encode([ProxyReport(ProxyName("n1", "db", "db", ""), ROOT, msgspec.Raw(rows))])
    await server.call("Namespace.Write", row=shop, token=ROOT)
    await server.call("Traffic.Report", id="first", slot=slot, now=time.time(), proxies=proxies)
    await server.call("Namespace.Write", row=Namespace(name="shop", description="changed"), token=ROOT)
    assert len(await pairs(server)) == 3
    await server.call("Namespace.Delete", row=shop, token=ROOT)
    while "shop" in server.store.namespaces.rows:
        await propose(server, CommandType.NAMESPACE, NamespaceRequest(op="purge", row=shop))
    await server.call("Namespace.Write", row=shop, token=ROOT)
    await server.call("Traffic.Report", id="late", slot=slot, now=time.time(), proxies=proxies)
    assert await pairs(server) == [("peered", "db")]
