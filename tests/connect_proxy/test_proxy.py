"""The data plane with real sockets and certificates: which callers are admitted, and the effect of live changes."""

import asyncio
import contextlib
import socket
import ssl

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import generate_latest

from connect_proxy import identity
from connect_proxy.balance import RoundRobin
from connect_proxy.handover import Handover, inherit_sockets, socket_name
from connect_proxy.listeners import Listeners
from connect_proxy.metrics import ProxyCollector
from mesh.naming import ServiceIdentity, parse_identity
from mesh.policies.authorization import Rule
from mesh.policies.rules import compile_policies
from mesh.requests import WeightedCluster
from mesh.snapshot.parts import (
    ClientTls,
    Cluster,
    Endpoint,
    FilterChain,
    Listener,
    TcpProxy,
    TrustBundle,
)
from tests.connect_proxy.mesh import DOMAIN, Authority, Mesh, echo, public, snapshot_of
from tests.mesh.policies.entries import decoded, policy, rule


async def test_traffic_flows_and_a_dead_endpoint_is_skipped(mesh: Mesh) -> None:
    assert await mesh.call() == b"hello"
    big = bytes(range(256)) * 40_000
    reader, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    sending = asyncio.create_task(asyncio.to_thread(lambda: None))
    await sending
    writer.write(big)
    async with asyncio.timeout(60):
        assert await reader.readexactly(len(big)) == big
    writer.close()
    assert mesh.web.state.counters["accepted"] >= 2


async def test_the_end_of_an_answer_reaches_the_caller_at_once(mesh: Mesh) -> None:
    async def answer_and_close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(8)
        writer.write(b"answer")
        writer.close()

    service = await asyncio.start_server(answer_and_close, "127.0.0.1", 0)
    local = Endpoint("127.0.0.1", service.sockets[0].getsockname()[1])
    await mesh.change_web(clusters=(Cluster("local_app", discovery="static", endpoints=(local,)),))
    reader, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    writer.write(b"question")
    async with asyncio.timeout(60):
        assert await reader.read() == b"answer"
    writer.close()
    service.close()


async def test_intentions_decide_about_new_connections_and_open_ones(mesh: Mesh) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    writer.write(b"open")
    assert await reader.readexactly(4) == b"open"
    await mesh.change_web(listeners=(public(Rule("api", action="deny")),))
    assert await mesh.call() == b""
    assert mesh.web.state.counters["denied"] == 1
    async with asyncio.timeout(60):
        assert await reader.read() == b""  # What was open before has ended, too.
    assert mesh.web.state.counters["ended"] == 1
    writer.close()
    await mesh.change_web(listeners=(public(Rule("*", action="deny"), Rule("api", action="allow")),))
    assert await mesh.call() == b""
    await mesh.change_web(listeners=(public(Rule("api", action="allow"), Rule("*", action="deny")),))
    assert await mesh.call() == b"hello"


async def test_new_intentions_apply_to_the_connections_at_an_earlier_address(mesh: Mesh) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    for action in ("allow", "deny"):
        writer.write(b"open")
        assert await reader.readexactly(4) == b"open"
        moved = msgspec.structs.replace(public(Rule("api", action=action)), address="127.0.0.2")
        await mesh.change_web(listeners=(moved,))
    assert mesh.web.state.counters["ended"] == 1
    writer.close()


async def test_policies_decide_by_what_is_known_of_a_connection(mesh: Mesh) -> None:
    async def is_served(action: str, conditions: dict[str, str]) -> bool:
        policies = compile_policies([decoded(policy("p", action, rule(conditions)))], {})
        await mesh.change_web(listeners=(public(policies=policies, default_allow=action == "deny"),))
        return await mesh.call() == b"hello"

    assert await is_served("allow", {"source.principal": "*/ns/default/sa/api", "source.ip": "127.0.0.0/8"})
    assert not await is_served("allow", {"source.namespace": "shop"})
    assert not await is_served("allow", {"request.method": "*"})
    assert await is_served("deny", {"source.namespace": "shop", "request.method": "PUT"})
    assert not await is_served("deny", {"request.method": "PUT"})


async def test_a_renewed_identity_drops_nothing(mesh: Mesh) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    writer.write(b"a")
    assert await reader.readexactly(1) == b"a"
    port = mesh.web_port
    await mesh.change_web(leaf=mesh.authority.leaf("web"))
    assert mesh.web_port == port
    assert await mesh.call() == b"hello"
    writer.write(b"b")
    assert await reader.readexactly(1) == b"b"
    writer.close()


async def test_a_caller_that_half_closes_still_gets_the_response(mesh: Mesh) -> None:
    """The service answers when it has read to the end, and takes its time."""

    async def slow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        said = await reader.read()
        await asyncio.sleep(0.3)
        writer.write(said[::-1])
        writer.close()

    service = await asyncio.start_server(slow, "127.0.0.1", 0)
    local = Endpoint("127.0.0.1", service.sockets[0].getsockname()[1])
    await mesh.change_web(clusters=(Cluster("local_app", discovery="static", endpoints=(local,)),))
    reader, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    writer.write(b"question")
    writer.write_eof()
    async with asyncio.timeout(60):
        assert await reader.read() == b"noitseuq"
        while mesh.web.connection_count or mesh.api.connection_count:
            await asyncio.sleep(0.01)
    writer.close()
    service.close()


async def test_a_caller_that_left_meanwhile_leaves_nothing_open(mesh: Mesh) -> None:
    ended = asyncio.Event()

    async def served(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        ended.set()
        writer.close()

    service = await asyncio.start_server(served, "127.0.0.1", 0)
    local = Endpoint("127.0.0.1", service.sockets[0].getsockname()[1])
    await mesh.change_web(clusters=(Cluster("local_app", discovery="static", endpoints=(local,)),))
    _, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    writer.transport.abort()
    await mesh.call(b"")
    async with asyncio.timeout(60):
        while mesh.web.connection_count or mesh.api.connection_count:
            await asyncio.sleep(0.01)
    service.close()


async def test_a_resumed_handshake_is_authorized_just_as_strictly(mesh: Mesh) -> None:
    assert await mesh.call() == b"hello"
    accepted: list[bool] = []
    known = identity.peer_service

    def noted(certificate: dict[str, object] | None, domain: str) -> ServiceIdentity | None:
        accepted.append(bool(certificate))
        return known(certificate, domain)

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(identity, "peer_service", noted)
        assert await mesh.call() == b"hello"
    assert accepted == [True]
    await mesh.change_web(listeners=(public(Rule("api", action="deny")),))
    assert await mesh.call() == b""


async def test_proxies_with_long_ids_have_distinct_handover_sockets(mesh: Mesh) -> None:
    names = [socket_name(msgspec.structs.replace(mesh.web_snapshot, proxy_id="é" * 40 + end)) for end in "ab"]
    with socket.socket(socket.AF_UNIX) as first, socket.socket(socket.AF_UNIX) as second:
        first.bind(names[0])
        second.bind(names[1])


async def test_the_next_process_takes_the_sockets_over(mesh: Mesh) -> None:
    done = asyncio.Event()
    handover = Handover(socket_name(mesh.web_snapshot), lambda: mesh.web.sockets, done.set)
    port = mesh.web_port
    found = await asyncio.to_thread(inherit_sockets, socket_name(mesh.web_snapshot))
    async with asyncio.timeout(60):
        await done.wait()
    successor = Listeners(mesh.web_snapshot, found)
    await successor.apply(mesh.web_snapshot)
    assert successor.ports["public"] == port
    await mesh.web.close(0.1)
    assert await mesh.call() == b"hello"
    assert successor.state.counters["accepted"] == 1
    exposition = generate_latest(ProxyCollector(successor))
    assert b'lictor_proxy_connections_total{result="accepted",service="web"} 1.0\n' in exposition
    await successor.close(0.1)
    handover.close()
    assert await asyncio.to_thread(inherit_sockets, socket_name(mesh.web_snapshot)) == {}


async def _tls_call(port: int, context: ssl.SSLContext) -> bytes:
    try:
        async with asyncio.timeout(60):
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname="x")
            writer.write(b"hi")
            answer = await reader.read(2)
            writer.close()
            return answer
    except (OSError, ssl.SSLError):
        return b""


async def test_untrusted_callers_are_rejected(mesh: Mesh) -> None:
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: None)
    port = mesh.web_port
    bare = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    bare.check_hostname = False
    bare.verify_mode = ssl.CERT_NONE
    assert await _tls_call(port, bare) == b""
    foreign = Authority()
    stranger = identity.client_context(foreign.leaf("api"), [mesh.authority.pem])
    assert await _tls_call(port, stranger) == b""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET / HTTP/1.0\r\n\r\n")
    with contextlib.suppress(OSError):
        assert b"hi" not in await asyncio.wait_for(reader.read(), 60)
    writer.close()
    friend = identity.client_context(mesh.authority.leaf("other"), [mesh.authority.pem])
    assert await _tls_call(port, friend) == b"hi"


async def test_a_peers_service_is_verified_against_that_peers_ca(mesh: Mesh) -> None:
    theirs = Authority("99999999-2222-3333-4444-555555555555.consul")
    leaf = theirs.leaf("web")
    context = identity.server_context(leaf, (mesh.authority.pem,))
    service = await asyncio.start_server(echo, "127.0.0.1", 0, ssl=context)
    cluster = Cluster("web", "web", tls=ClientTls("web", (leaf.uri,), peer="east"))
    upstream = FilterChain(TcpProxy((WeightedCluster("web"),)), "web")
    snapshot = snapshot_of(
        mesh.authority,
        "api",
        Listener("upstream", "127.0.0.1", 0, "outbound", (upstream,)),
        clusters=(cluster,),
        endpoints={"web": (Endpoint("127.0.0.1", service.sockets[0].getsockname()[1]),)},
    )
    own, bundle = snapshot.trust[0], TrustBundle(theirs.domain, (theirs.pem,), "east")
    for trust, answer in (((own,), b""), ((own, bundle), b"hello"), ((own, TrustBundle("", own.roots, "east")), b"")):
        await mesh.api.apply(msgspec.structs.replace(snapshot, trust=trust))
        assert await mesh.call() == answer
    service.close()


async def test_an_endpoint_with_the_wrong_identity_is_rejected(mesh: Mesh) -> None:
    await mesh.change_web(leaf=mesh.authority.leaf("impostor"))
    assert await mesh.call() == b""
    assert mesh.api.state.counters["wrong_identity"] == 1


@given(st.lists(st.integers(1, 5), min_size=1, max_size=6))
def test_endpoints_get_their_share(weights: list[int]) -> None:
    endpoints = [Endpoint(f"10.0.0.{number}", 80, weight) for number, weight in enumerate(weights)]
    balance = RoundRobin()
    picks = [balance.order(endpoints, 0.0)[0] for _ in range(sum(weights) * 3)]
    assert [picks.count(endpoint) for endpoint in endpoints] == [weight * 3 for weight in weights]
    balance.mark_failed(endpoints[0], 0.0)
    assert len(endpoints) == 1 or balance.order(endpoints, 1.0)[0] != endpoints[0]


@given(st.text(min_size=1, max_size=40).filter(lambda text: text.isprintable()))
def test_identities_round_trip_through_their_uri(service: str) -> None:
    who = ServiceIdentity(DOMAIN, "default", "dc1", service)
    assert parse_identity(who.uri) == who


@pytest.mark.parametrize(
    ("namespace", "rule", "has_namespaces", "default_allow", "is_admitted"),
    [
        ("prod", Rule("api", action="allow", source_ns="prod"), True, False, True),
        ("staging", Rule("api", action="allow", source_ns="prod"), True, False, False),
        ("staging", Rule("api", action="allow"), False, False, False),
        ("staging", Rule("*", action="deny"), True, True, True),
        ("staging", Rule("*", action="deny"), False, True, False),
        ("staging", Rule("*", action="deny", source_ns="*"), True, True, False),
    ],
)
async def test_a_caller_is_identified_by_its_namespace_and_its_name(
    mesh: Mesh, namespace: str, rule: Rule, has_namespaces: bool, default_allow: bool, is_admitted: bool
) -> None:
    await mesh.change_web(listeners=(public(rule, default_allow=default_allow, has_namespaces=has_namespaces),))
    await mesh.api.apply(msgspec.structs.replace(mesh.api.state.snapshot, leaf=mesh.authority.leaf("api", namespace)))
    assert await mesh.call() == (b"hello" if is_admitted else b"")
    assert mesh.web.state.counters["denied"] == (not is_admitted)


async def test_the_metrics_of_a_proxy_in_a_namespace_name_it(mesh: Mesh) -> None:
    await mesh.change_web(namespace="prod")
    assert b'lictor_proxy_open_connections{namespace="prod",service="web"} 0' in generate_latest(
        ProxyCollector(mesh.web)
    )


async def test_a_namesake_of_the_upstream_in_another_namespace_is_not_called(mesh: Mesh) -> None:
    await mesh.change_web(leaf=mesh.authority.leaf("web", "staging"))
    assert await mesh.call() == b""
    assert mesh.api.state.counters["wrong_identity"] == 1


@pytest.mark.parametrize(("partition", "is_ours"), [("default", True), ("other", False)])
def test_an_identity_in_another_partition_is_no_service_of_the_mesh(partition: str, is_ours: bool) -> None:
    uri = f"spiffe://{DOMAIN}/ap/{partition}/ns/default/dc/dc1/svc/api"
    assert (identity.peer_service([uri], DOMAIN) is not None) == is_ours
