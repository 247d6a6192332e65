"""No kind of request leaves cyclic garbage on a leader, a follower or a client agent.

An agent never collects what has survived a few collections (`eventloop.memory`), so such garbage could stay for ever.
A failure names the objects of each cycle; a frame is named by its function and line.
"""

import asyncio
import contextlib
import itertools
import signal
import socket
import struct
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from dnslib import EDNS0, DNSRecord

from mesh.identity.agent_ca import CertificateSpec
from model.errors import RpcError
from model.methods import METHODS
from model.structs.base import Query
from rpc.pool import Pool
from tests.server.endpoints.grpc.channel import rpc_port_channel
from tests.support.certificates import Authority
from tests.support.netns import call_in_process, ports_of_its_own
from tests.support.tools import script_command
from tests.system.http.bodies import BODIES
from tests.system.memory.garbage_agent import GARBAGE
from tests.system.namespaces import walk
from tests.system.namespaces.teams import ROOT, Cluster, Connection, shared_cluster

pytestmark = pytest.mark.timeout(600)

UNKNOWN = "00000000-0000-0000-0000-00000000dead"
STREAMS = ("/monitor", "/stream", "/tap/", "/follow", "/changes")
DISRUPTIVE = ("/v1/agent/leave", "/v1/agent/force-leave", "/v1/agent/token", "/v1/operator/", "/v1/acl/logout")
"""Routes that only tokens without the right call."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("garbage")
    files = Authority(folder / "certificates").files("server", CertificateSpec("server"))
    tls = {"internal_rpc": {**files, "verify_outgoing": True}}
    program = script_command(Path(__file__).with_name("garbage_agent.py"))
    with ports_of_its_own(), shared_cluster(folder, 139, program, tls=tls, recursors=["127.0.0.1:1"]) as made:
        yield made


def find_cycles(cluster: Cluster) -> list[str]:
    """Return the cycles that occur twice: every request is repeated, and a single one is from a race in the timing."""
    found: Counter[str] = Counter()
    for connection in cluster.agents:
        connection.close()
        found.update(connection.agent.json("DELETE", GARBAGE))
    return [f"{count} × {cycle}" for cycle, count in found.items() if count > 1]


@pytest.fixture(autouse=True)
def _leaves_no_cycles(cluster):
    yield
    if cycles := find_cycles(cluster):
        pytest.fail("\n".join(cycles), pytrace=False)


def list_targets(cluster: Cluster, wanted: str) -> Iterator[tuple[str, str]]:
    """Yield the paths of the routes with a method, each with a target that is about a team's rows."""
    team = cluster.teams["prod"]
    for method, path in walk.list_operations(cluster):
        if method == wanted and path != GARBAGE:
            for target, query in itertools.product(walk.fill_path(path, team), walk.query_of(path, "prod")):
                yield path, f"{target}?ns=prod&{query}"


def connect(connection: Connection, port: str) -> socket.socket:
    agent = connection.agent
    host = agent.host if port in ("server", "serf_lan") else "127.0.0.1"
    return socket.create_connection((host, agent.ports[port]), 30)


def begin_request(connection: Connection, target: str) -> socket.socket:
    opened = connect(connection, "http")
    opened.sendall(f"GET {target} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {ROOT}\r\n\r\n".encode())
    return opened


def reset(opened: socket.socket) -> None:
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    opened.close()


def test_a_deliberate_cycle_is_found(cluster):
    for connection in cluster.agents:
        connection.agent.json("PUT", GARBAGE)
    assert find_cycles(cluster) == ["3 × list"]


def test_reads(cluster):
    stranger = cluster.teams["staging"].secret
    options = ("", "", "cached", "cached", "stale", "consistent", "filter=a==", "dc=nowhere", "peer=nobody")
    for (path, target), agent in itertools.product(list_targets(cluster, "GET"), cluster.agents):
        is_slow = any(word in path for word in (*STREAMS, "/snapshot", "/host", "/openapi", "/keyring"))
        for option in ("",) if is_slow else options:
            agent.send("GET", f"{target}&{option}")
        for token, option in itertools.product((stranger, UNKNOWN), ("", "cached")):
            agent.send("GET", f"{target}&{option}", token)


def test_blocking_reads_that_time_out_are_woken_or_are_abandoned(cluster):
    for (path, target), agent in itertools.product(list_targets(cluster, "GET"), cluster.agents):
        if any(word in path for word in (*STREAMS, "/snapshot", "/host", "/openapi", "/keyring")):
            continue
        with begin_request(agent, target) as opened:
            index = opened.recv(4096).lower().partition(b"x-consul-index: ")[2].partition(b"\r")[0].decode()
        if not index:
            continue
        options = ("wait=1m", "wait=1m&stale", "wait=1m&cached", "wait=1m&consistent")
        waiting = [begin_request(agent, f"{target}&index={index}&{option}") for option in options * 2]
        agent.send("GET", f"{target}&index={index}&wait=10ms")
        for opened in waiting[:4]:
            reset(opened)
        check = {"CheckID": "web-up", "ServiceID": "web", "Status": "passing", "Output": target}
        cluster.leader.json(
            "PUT", "/v1/catalog/register?ns=prod", {"Node": "n1", "Address": "10.0.0.1", "Check": check}
        )
        cluster.leader.json("PUT", "/v1/kv/k?ns=prod", target.encode())
        for opened in waiting[4:]:
            opened.close()


async def test_rpc_methods(cluster):
    team, pool = cluster.teams["prod"], Pool()
    csr = walk.signing_request(cluster, "prod")
    servers = [f"{server.agent.host}:{server.agent.ports['server']}" for server in cluster.agents[:2]]

    async def call(server: str, name: str, seconds: float, /, **values: object) -> object:
        with contextlib.suppress(RpcError, TimeoutError):
            async with asyncio.timeout(seconds):
                return await pool.call(server, name, walk.build(METHODS[name].args, values))
        return None

    try:
        for (name, method), server in itertools.product(METHODS.items(), servers):
            is_read = issubclass(method.args, Query) and method.service != "Operator" and "Keyring" not in name
            tokens = (ROOT,) if is_read or "Sign" in name else ()
            for token in (*tokens, cluster.teams["staging"].secret if name != "ACL.Logout" else "", UNKNOWN):
                op = walk.OPERATIONS.get(method.service, ("",))[0]
                values = {**walk.values_of(name, team, csr), "member": "kv", "op": op, "verb": op}
                values[f"{method.args.__name__}.token"] = token
                index = getattr(await call(server, name, 30, **values), "index", 0)
                if index and token == ROOT:
                    await call(server, name, 30, **values, min_query_index=index, max_query_time=1_000_000)
                    await call(server, name, 0.01, **values, min_query_index=index)
    finally:
        await pool.close()


def test_grpc_methods_and_xds_streams(cluster):
    csr, targets = walk.signing_request(cluster, "prod"), []
    for connection, token in itertools.product(cluster.agents, (ROOT, UNKNOWN)):
        agent = connection.agent
        server = cluster.leader.agent if connection is cluster.client else agent
        requests = walk.grpc_requests("prod", csr, token, f"a{agent.host[-1]}")
        targets.append((agent.ports["grpc"], (server.ports["server"], server.host), requests, token))
    call_in_process(call_agents, targets)


def call_agents(targets):
    with asyncio.Runner() as runner:
        for target in targets:
            runner.run(call_grpc_methods(*target))


async def call_grpc_methods(port, server, requests, token):
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as public, rpc_port_channel(*server) as internal:
        for method, request in (*requests.items(), *dict.fromkeys(requests, b"\xff").items(), ("/no/Such", b"")):
            channel = internal if method.startswith((walk.SUBSCRIBE, walk.PEERING)) else public
            call = channel.stream_stream(method)(metadata=(("x-consul-token", token),), timeout=0.2)
            with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
                await call.write(request)
                if "Delta" not in method:
                    await call.done_writing()
                await call.read()
            call.cancel()
        answer = await walk.first_answer(public, walk.XDS, requests[walk.XDS], token, "prod")
        assert ("Cluster" in answer) == (token == ROOT), answer


def test_dns(cluster):
    names = ("web.service", "v1.web.service", "web.connect", "web.virtual", "n1.node", "in-prod.query", "none.query")
    names += ("none.service", "web.service.nowhere", "0a000001.addr", "zzzzzzzz.addr", "")
    names = (*(f"{name}.consul".lstrip(".") for name in names), "1.0.0.10.in-addr.arpa", "example.com")
    for connection, name, kind in itertools.product(cluster.agents, names, ("A", "SRV", "NS")):
        question = DNSRecord.question(name, kind)
        question.add_ar(EDNS0(udp_len=1232))
        for tcp in (False, False, False, True):
            question.send("127.0.0.1", connection.agent.ports["dns"], tcp=tcp, timeout=30)
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.sendto(question.pack()[:-3], ("127.0.0.1", connection.agent.ports["dns"]))


def test_connections_that_are_closed_or_reset_at_any_point(cluster):
    http = b"PUT /v1/kv/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nabc"
    http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
    chunked = b"PUT /v1/kv/x HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
    beginnings = (b"", http[:9], http, chunked, chunked + b"0\r\n\r\n", b"GET /v1/agent/self HTTP/1.0\r\n\r\n")
    beginnings += (http2, b"\x16\3\1\0\1x", *(bytes((first, 0, 1)) * 9 for first in range(12)))
    ports = ("http", "dns", "grpc", "serf_lan", "server")
    for connection, port, data, end in itertools.product(
        cluster.agents, ports, beginnings, (reset, socket.socket.close)
    ):
        if port != "server" or connection is not cluster.client:
            opened = connect(connection, port)
            opened.sendall(data)
            connection.json("GET", "/v1/status/leader")
            end(opened)


def test_checks_that_pass_and_fail(cluster):
    for agent in cluster.agents:
        ports = agent.agent.ports
        for port in (ports["http"], ports["grpc"], 1):
            for kind in ("HTTP", "TCP", "UDP", "GRPC", "H2PING"):
                target = f"http://127.0.0.1:{port}/v1/status/leader" if kind == "HTTP" else f"127.0.0.1:{port}"
                check = {"Name": f"probe-{kind}-{port}", kind: target, "Interval": "1s"}
                check["Timeout"] = "200ms" if kind == "UDP" else "10s"
                agent.json("PUT", "/v1/agent/check/register", check)
        agent.json("PUT", "/v1/agent/check/register", {"Name": "probe-alias", "AliasNode": "n1"})
    for agent in cluster.agents:

        def list_probes(agent: Connection = agent) -> dict[str, str]:
            checks = agent.json("GET", "/v1/agent/checks")
            return {name: check["Output"] for name, check in checks.items() if name.startswith("probe")}

        agent.agent.until(lambda: all(list_probes().values()))
        for name in list_probes():
            agent.json("PUT", f"/v1/agent/check/deregister/{name}")


def test_writes(cluster):
    team = cluster.teams["prod"]
    for agent in reversed(cluster.agents):
        for method, target, body in BODIES:
            agent.send(method, target, UNKNOWN if target.startswith(DISRUPTIVE) else ROOT, body)
    for method in ("PUT", "POST", "DELETE"):
        for (path, target), agent in itertools.product(list_targets(cluster, method), reversed(cluster.agents)):
            tokens = (UNKNOWN,) if path.startswith(DISRUPTIVE) else (UNKNOWN, cluster.teams["staging"].secret, ROOT)
            bodies = (None,) if method == "DELETE" else (*walk.bodies_of(path, team), b"{", b'{"Name": 1}', b"[]")
            for token, body in itertools.product(tokens, bodies):
                agent.send(method, target, token, body)


def test_a_restore_and_a_reload(cluster):
    for agent in cluster.agents:
        status, archive = agent.agent.request("GET", f"/v1/snapshot?token={ROOT}")
        assert status == 200
        waiting = [begin_request(other, "/v1/health/service/web?index=1000000&wait=1m") for other in cluster.agents]
        assert agent.send("PUT", "/v1/snapshot", body=archive[:-99])[0] != 200
        assert agent.send("PUT", "/v1/snapshot", body=archive)[0] == 200
        agent.json("PUT", "/v1/agent/reload")
        for opened in waiting:
            opened.close()


def test_a_change_of_the_leader_and_a_lost_server(cluster):
    def follow_and_write() -> bool:
        for agent in cluster.leader, cluster.client:
            for option in ("cached", "stale", "index=1"):
                agent.send("GET", f"/v1/health/service/web?{option}")
        return cluster.client.send("PUT", "/v1/kv/k", body=b"x")[0] == 200

    for _ in range(2):
        cluster.client.agent.until(lambda: cluster.client.send("POST", "/v1/operator/raft/transfer-leader")[0] == 200)
        cluster.client.agent.until(follow_and_write)
    assert "\n".join(find_cycles(cluster)) == ""
    cluster.follower.agent.stop(signal.SIGKILL)
    follow_and_write()
    cluster.follower.agent.start()
    cluster.follower.agent.ready()
    cluster.client.agent.until(follow_and_write)
