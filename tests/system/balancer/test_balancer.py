"""A real balancer between a real agent and the kernel."""

import errno
import re
import selectors
import signal
import socket
import struct
import subprocess
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from agent.balancer import bpf
from agent.balancer.kernel import Kernel
from agent.balancer.tables import ENDPOINT, IPV4, MAPPED_PREFIX, VALUE_SIZE, Backend, Table
from benchmarks.balancer import measure
from tests.agent.balancer.shares import compose_table
from tests.support.netns import ports_of_its_own
from tests.support.process import Agent, denying, dev_agent
from tests.support.waiting import until
from tests.system.balancer.host import Host, own_host

WEB, WEB_MAPPED, WEB_IPV6 = "240.0.0.1", "::ffff:240.0.0.1", "fd6c:6963:746f::f000:1"
"""The first address that servers assign."""
REFUSED, UNTOUCHED = "ECONNREFUSED", "ENETUNREACH"
FIRST, SECOND = "127.0.0.1:8001", "127.0.0.1:8002"
ENTRY = {"Kind": "service-defaults", "Name": "web", "Meta": {"balance-ports": "80, 90=admin"}}
SIDECAR = {"Kind": "connect-proxy", "Service": "proxy", "Port": 1, "Proxy": {"DestinationServiceName": "web"}}


class Caller:
    """Listens at all addresses of the network, and finds out where its own connections arrive."""

    def __init__(self, host: Host, stack: ExitStack) -> None:
        self._host = host
        self._listeners = [
            stack.enter_context(socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True))
            for port in (8001, 8002)
        ]

    def call(self, address: str = WEB, port: int = 80) -> str:
        """Return the instance that was reached, or the name of the error."""
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            if error := client.connect_ex((address, port)):
                return errno.errorcode[error]
            assert client.getpeername()[:2] == (address, port)
            with selectors.PollSelector() as selector:
                for listener in self._listeners:
                    selector.register(listener, selectors.EVENT_READ, listener)
                with selector.select(60)[0][0].data.accept()[0] as accepted:
                    return "{}:{}".format(*accepted.getsockname()).removeprefix("::ffff:")

    def count(self, address: str = WEB, port: int = 80, calls: int = 60) -> Counter[str]:
        with self._host.inside():
            return Counter(self.call(address, port) for _ in range(calls))

    def expect(self, *results: str, address: str = WEB, port: int = 80, log: str = "") -> None:
        logs = self._host.log.read_text
        until(lambda: log in logs() and set(self.count(address, port)) == set(results), what=str(results), logs=logs)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with own_host(tmp_path) as host:
        yield host


@pytest.fixture
def caller(host: Host) -> Iterator[Caller]:
    with ExitStack() as stack:
        yield Caller(host, stack)


def register(agent: Agent, node: str, status: str = "passing", query: str = "", **service: Any) -> None:
    body = {"Node": node, "Address": "127.0.0.1", "Service": {"Service": "web", **service}}
    agent.json("PUT", f"/v1/catalog/register{query}", body | {"Check": {"Name": "alive", "Status": status}})


def backend(address: str, port: int, weight: int = 1) -> Backend:
    return Backend(MAPPED_PREFIX + socket.inet_aton(address), b"", port, weight)


def test_the_kernel_picks_by_family_and_weight_and_leaves_the_rest_alone(host: Host, caller: Caller) -> None:
    ipv6 = Backend(b"", socket.inet_pton(socket.AF_INET6, "::1"), 8002, 1)
    light, heavy, dead = backend("127.0.0.1", 8001), backend("127.0.0.1", 8002, 4), backend("127.0.0.1", 1)
    with ExitStack() as stack:
        kernel = Kernel(host.pins, [host.cgroup], stack)
        kernel.attach()
        kernel.update({WEB: compose_table({80: [light, heavy], 81: [light, ipv6], 82: [ipv6], 83: [dead]})})
    for address in (WEB, WEB_MAPPED, WEB_IPV6):
        counts = caller.count(address, calls=2000)
        assert set(counts) == {FIRST, SECOND} and 270 < counts[FIRST] < 530  # Seven standard deviations.
    assert caller.call() == UNTOUCHED
    with host.inside():
        reached = [[caller.call(address, port) for address in (WEB, WEB_MAPPED, WEB_IPV6)] for port in (81, 82, 84)]
        assert reached == [[FIRST, FIRST, "::1:8002"], [REFUSED, "::1:8002", "::1:8002"], [REFUSED] * 3]
        assert caller.call("240.0.0.2") == caller.call("fd6c:6963:746f::1:f000:1") == UNTOUCHED
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            assert udp.connect_ex((WEB, 80)) == errno.ENETUNREACH
        with ports_of_its_own():
            assert caller.call() == UNTOUCHED
        with socket.socket() as reused:
            assert reused.connect_ex((WEB, 83)) == errno.ECONNREFUSED
            reused.connect(("127.0.0.1", 8001))
            assert reused.getpeername() == ("127.0.0.1", 8001)


def test_no_connection_fails_while_thousands_of_instances_are_replaced(host: Host, caller: Caller) -> None:
    many = [f"127.1.{number // 250}.{number % 250 + 1}" for number in range(5000)]
    tables = [compose_table({80: [backend(address, 8001) for address in many[:count]]}) for count in (1, 5000)]
    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        kernel = Kernel(host.pins, [host.cgroup], stack)
        kernel.attach()
        kernel.update({WEB: tables[1]})
        reached = caller.count(calls=3000)
        updates = thread.submit(lambda: [kernel.update({WEB: table}) for table in tables * 10])
        while not updates.done():
            reached += caller.count(calls=500)
        updates.result()
    assert len(reached) > 2000 and set(reached) <= {f"{address}:8001" for address in many}


def test_no_connection_fails_or_is_misled_while_a_table_changes(host: Host, caller: Caller, monkeypatch) -> None:
    many = [backend(f"127.1.0.{number}", 8001 + number % 2, 1 + number % 3) for number in range(1, 201)]
    names = [f"{socket.inet_ntoa(item.ipv4[-4:])}:{item.port}" for item in many]
    table, written, put_rows = compose_table({80: many}), [], bpf.put_rows
    monkeypatch.setattr(bpf, "put_rows", lambda target, rows: written.append(len(rows)) or put_rows(target, rows))

    def change(added: list[Backend], removed: list[Backend]) -> None:
        table.update(80, added, removed)
        kernel.update({WEB: table})

    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        kernel = Kernel(host.pins, [host.cgroup], stack)
        kernel.attach()
        change([], [])
        updates, reached = thread.submit(lambda: [change([], [item]) for item in many[:20]]), Counter[str]()
        while not updates.done():
            reached += caller.count(calls=200)
        updates.result()
        assert set(reached) <= set(names) and max(written[2:]) <= 5
        assert set(caller.count(calls=2000)) <= set(names[20:])
        for removed, expected in ((many[22:], names[20:22]), (many[20:22], [REFUSED])):
            change([], removed)
            assert set(caller.count(calls=200)) == set(expected)
        change(many, [])
        assert len(set(caller.count(calls=1000)) & set(names)) > 150


def test_a_table_that_release_0_7_left_pinned_is_still_read(host: Host, caller: Caller) -> None:
    table, endpoint = Table(), ENDPOINT.pack(backend("127.0.0.1", 8001).ipv4, 8001)
    table.rows[struct.pack("<I", IPV4) + b"\0\x50\0\0"] = struct.pack("<II", 3, 1).ljust(VALUE_SIZE, b"\0")
    table.rows[struct.pack("<II", 0, 3)] = bytes(4) + endpoint + endpoint
    with ExitStack() as stack:
        kernel = Kernel(host.pins, [host.cgroup], stack)
        kernel.attach()
        kernel.update({WEB: table})
    assert set(caller.count()) == {FIRST}


def test_balancing_follows_health_and_survives_restarts(host: Host, caller: Caller, tmp_path: Path) -> None:
    agent = Agent(tmp_path, [], {"server": True, "bootstrap_expect": 1, "data_dir": str(tmp_path / "data")})
    pins, port = f"-pin-dir={host.pins}", agent.ports["http"]
    agent.start()
    try:
        agent.until(lambda: agent.json("PUT", "/v1/config", ENTRY))
        with host.balancer(port):
            caller.expect(REFUSED)
            register(agent, "a", Ports=[{"Name": "a", "Port": 8001, "Default": True}, {"Name": "admin", "Port": 8002}])
            register(agent, "b", Port=8002)
            caller.expect(FIRST, SECOND)
            caller.expect(SECOND, port=90, log="left out 1")
            assert "stop it first" in agent.cli("services", "balance", "-undo", pins).stderr
            agent.json("PUT", "/v1/config", ENTRY | {"Name": "old"})
            caller.expect(REFUSED, address="240.0.0.2")
        assert "no balancer is running" in agent.cli("check", pins).stdout
        agent.json("DELETE", "/v1/config/service-defaults/old")
        agent.stop(signal.SIGKILL)
        with host.balancer(port):
            results = Counter[str]()
            until(lambda: results.update(caller.count()) or "cannot read" in host.log.read_text())
            agent.start()
            until(lambda: results.update(caller.count()) or "balancing: service=web" in host.log.read_text())
            assert set(results) == {FIRST, SECOND}
            caller.expect(UNTOUCHED, address="240.0.0.2")
            register(agent, "b", "critical", Port=8002)
            caller.expect(FIRST)
            host.cgroup.rmdir()
            host.cgroup.mkdir()
            caller.expect(FIRST)
        (other := host.cgroup / "other").mkdir()
        with host.balancer(port, cgroup=other):
            caller.expect(UNTOUCHED)
        with host.balancer(port):
            caller.expect(FIRST)
        assert agent.cli("services", "balance", "-undo", pins).returncode == 0
        assert set(caller.count()) == {UNTOUCHED} and not host.pins.exists()
    finally:
        agent.stop()


def test_no_connection_leads_around_the_mesh(host: Host, caller: Caller, tmp_path: Path) -> None:
    with dev_agent(tmp_path) as agent, host.balancer(agent.ports["http"], "-max-services=2"):
        agent.json("PUT", "/v1/config", ENTRY)
        register(agent, "a", Port=8001)
        caller.expect(FIRST)
        register(agent, "b", "critical", **SIDECAR)
        caller.expect(REFUSED, log="it is in the mesh")
        agent.json("PUT", "/v1/catalog/deregister", {"Node": "b"})
        caller.expect(FIRST)
        policy = {"Kind": "workload-policy", "Name": "p", "Selector": {"Services": ["web"]}, "DefaultAction": "deny"}
        agent.json("PUT", "/v1/config", policy)
        caller.expect(REFUSED, log="it has the workload policy")
        agent.json("PUT", "/v1/connect/intentions/exact?source=shop&destination=web", {"Action": "deny", "Audit": True})
        agent.json("DELETE", "/v1/config/workload-policy/p")
        caller.expect(FIRST)
        agent.json("PUT", "/v1/connect/intentions/exact?source=shop&destination=web", {"Action": "deny"})
        caller.expect(REFUSED, log="it has intentions")
        agent.json("DELETE", "/v1/config/service-intentions/web")
        caller.expect(FIRST)

        agent.json("PUT", "/v1/namespace", {"Name": "team"})
        agent.json("PUT", "/v1/config?ns=team", ENTRY)
        register(agent, "c", query="?ns=team", Port=8002)
        caller.expect(SECOND, address="240.0.0.2", log="service=team/web")
        for namespace, address, before in (("team", "240.0.0.2", SECOND), ("default", "240.0.0.1", FIRST)):
            agent.json("PUT", f"/v1/config?ns={namespace}", policy)
            caller.expect(REFUSED, address=address)
            agent.json("DELETE", f"/v1/config/workload-policy/p?ns={namespace}")
            caller.expect(before, address=address)
        agent.json("PUT", "/v1/config", ENTRY | {"Name": "another"})
        caller.expect(FIRST, log="beyond -max-services: first=another")

        agent.json("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Mode": "transparent"})
        shop = {"Name": "shop", "Port": 1, "Connect": {"SidecarService": {}}}
        agent.json("PUT", "/v1/agent/service/register?ns=team", shop)
        caller.expect(UNTOUCHED, log="has a transparent proxy")
        agent.json("PUT", "/v1/agent/service/deregister/shop?ns=team")
        caller.expect(FIRST)


def test_connections_are_refused_when_acls_may_hide_a_sidecar(host: Host, caller: Caller, tmp_path: Path) -> None:
    with denying(tmp_path, {"tokens": {"initial_management": "root"}}) as agent:
        port, root = agent.ports["http"], "?token=root"
        agent.until(lambda: agent.json("PUT", f"/v1/config{root}", ENTRY))
        register(agent, "a", query=root, Port=8001)
        agent.json("PUT", f"/v1/acl/policy{root}", {"Name": "hide", "Rules": 'node "b" { policy = "deny" }'})
        grants = {"TemplatedPolicies": [{"TemplateName": "builtin/dns"}], "Policies": [{"Name": "hide"}]}
        token = agent.json("PUT", f"/v1/acl/token{root}", grants)["SecretID"]
        with host.balancer(port, f"-token={token}"):
            caller.expect(FIRST)
            register(agent, "b", query=root, **SIDECAR)
            caller.expect(REFUSED, log="ACLs hide results")
            agent.json("PUT", f"/v1/catalog/deregister{root}", {"Node": "b"})
            caller.expect(FIRST)
            assert token not in host.log.read_text()
        with host.balancer(port):
            caller.expect(REFUSED, log="set CONSUL_HTTP_TOKEN")


def test_an_agent_that_cannot_look_the_token_up_interrupts_nothing(host: Host, caller: Caller, tmp_path: Path) -> None:
    with denying(tmp_path, {"tokens": {"initial_management": "root"}}) as server:
        server.until(lambda: server.json("PUT", "/v1/config?token=root", ENTRY))
        register(server, "a", query="?token=root", Port=8001)
        with host.balancer(server.ports["http"], "-token=root"):
            caller.expect(FIRST)
            server.stop(signal.SIGKILL)
            settings = {"acl": {"enabled": True, "default_policy": "deny"}, "service": {"name": "shop"}}
            alone = Agent(tmp_path / "alone", [f"-data-dir={tmp_path}/data"], settings | {"ports": server.ports})
            alone.start()
            try:
                answered = re.compile(r"path=/v1/agent/services error=(Unexpected|ACLs)")
                until(lambda: answered.search(host.log.read_text()), logs=host.log.read_text)
                assert set(caller.count(calls=1000)) == {FIRST} and "refusing" not in host.log.read_text()
            finally:
                alone.stop(signal.SIGKILL)


def test_what_cannot_work_gets_one_sentence(host: Host, tmp_path: Path) -> None:
    balance = [*Agent.program, "services", "balance"]
    cgroup, pins, unprivileged = f"-cgroup={host.cgroup}", f"-pin-dir={host.pins}", ["setpriv", "--bounding-set"]
    for command, sentence in (
        ([*unprivileged, "-bpf,-sys_admin", *balance, cgroup, pins], "needs root, or CAP_BPF"),
        ([*unprivileged, "-net_admin,-sys_admin", *Agent.program, "check", "-balancer", pins], "and CAP_NET_ADMIN"),
        ([*balance, f"-cgroup={tmp_path}", pins], "is not a directory of cgroup v2"),
        ([*balance, cgroup, f"-pin-dir={tmp_path}"], "is not in a BPF file system"),
        ([*balance, cgroup, f"-pin-dir={host.pins.parent}"], "writable by no other"),
    ):
        result = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
        assert result.returncode == 1 and sentence in (result.stdout + result.stderr).splitlines()[0]
    assert not host.pins.exists()


def test_the_benchmark_measures_both_goals(host: Host) -> None:
    assert {figure.unit for figure in measure(host, servers=1, sizes=(3,), failures=1, rounds=1)} == {"µs", "ms"}
