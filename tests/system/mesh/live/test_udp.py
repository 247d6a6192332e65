"""UDP through two Envoys on hosts of their own: with dig and dnsmasq, with logger, and with plain sockets."""

from __future__ import annotations

import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pytest

from tests.mesh.envoy.apps import HOST
from tests.support.tools import need_program
from tests.support.waiting import until
from tests.system.mesh.live.hosts import Hosts, MeshHost, running_hosts

DNS, SYSLOG, GAME, VOICE, FEW, AT_PEER = range(5000, 5006)
MAX_SESSIONS = 5


class Echo:
    """A service that stores what it receives, and echoes it prefixed with its name."""

    def __init__(self, host: MeshHost, name: str, port: int) -> None:
        self.received: list[tuple[bytes, int]] = []
        """The datagrams, and the ports that they came from."""
        self._name = name
        with host.host.inside():
            self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((HOST, port))
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        with self._socket, suppress(OSError):
            while (message := self._socket.recvfrom(65535))[1] is not None:
                self.received.append((message[0], message[1][1]))
                self._socket.sendto(f"{self._name}:".encode() + message[0], message[1])

    def stop(self) -> None:
        """Close the port."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._thread.join()


@pytest.fixture(scope="module")
def services() -> Iterator[dict[str, Echo]]:
    started: dict[str, Echo] = {}
    yield started
    for service in started.values():
        service.stop()


@pytest.fixture(scope="module")
def hosts(services: dict[str, Echo], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    """One Envoy is the sidecar of all services on b. `game` fails over to `spare` on c, and runs at the peer, too."""
    with running_hosts(tmp_path_factory.mktemp("udp")) as hosts:
        a, b, c, east = hosts
        for name in ("dns", "syslog", "game", "spare"):
            a.write("service-defaults", name, Protocol="udp")
        a.write("service-defaults", "few", Protocol="udp", MaxInboundConnections=MAX_SESSIONS)
        a.write("service-defaults", "chat", Protocol="http", Ports=[{"Name": "voice", "Protocol": "udp"}])
        a.write("service-resolver", "game", Failover={"*": {"Service": "spare"}})
        east.write("service-defaults", "game", Protocol="udp")
        east.write("exported-services", "default", Services=[{"Name": "game", "Consumers": [{"Peer": "west"}]}])
        upstreams: list[dict[str, Any]] = [
            {"DestinationName": "dns", "LocalBindPort": DNS},
            {"DestinationName": "syslog", "LocalBindPort": SYSLOG, "Config": {"limits": {"max_connections": 10}}},
            {"DestinationName": "game", "LocalBindPort": GAME},
            {"DestinationName": "chat", "DestinationPort": "voice", "LocalBindPort": VOICE},
            {"DestinationName": "few", "LocalBindPort": FEW, "Config": {"udp_idle_timeout_ms": 2000}},
            {"DestinationName": "game", "DestinationPeer": "east", "LocalBindPort": AT_PEER},
        ]
        a.register("shop", proxy={"Upstreams": upstreams})
        records = ("--host-record=db.example,192.0.2.7", f"--txt-record=long.example,{','.join(['x' * 200] * 8)}")
        options = ("--no-daemon", "--no-resolv", "--no-hosts", "--conf-file=/dev/null", "--pid-file=")
        b.run("dns", need_program("dnsmasq"), *options, *records, f"--port={b.register('dns')}")
        for host, name in ((b, "syslog"), (b, "few"), (c, "spare")):
            services[name] = Echo(host, name, host.register(name))
        services["game"] = Echo(b, "game", b.register("game", Check={"TTL": "1h", "Status": "passing"}))
        services["east"] = Echo(east, "east", east.register("game"))
        b.register("chat", Port=0, Ports=[{"Name": "http", "Port": 80, "Default": True}, {"Name": "voice", "Port": 81}])
        services["voice"] = Echo(b, "voice", 81)
        b.start_host_envoy()
        for host, name in ((a, "shop"), (c, "spare"), (east, "game")):
            host.start_envoy(name)
        for port, name in ((VOICE, "voice"), (AT_PEER, "east"), (SYSLOG, "syslog")):
            with sender(hosts, port) as client:
                wait_for(hosts, client, name)

        def reaches_game() -> bool:
            with sender(hosts, GAME) as client:  # A session from before its sidecar listened stays with `spare`.
                return ask(client) == "game"

        until(reaches_game, logs=hosts.logs)
        yield hosts


@contextmanager
def sender(hosts: Hosts, port: int) -> Iterator[socket.socket]:
    """Return a socket of the caller, which is one session."""
    with hosts.a.host.inside():
        client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with client:
        client.connect((HOST, port))
        yield client


def ask(client: socket.socket, seconds: float = 0.3) -> str:
    """Return the name of the service that replies to a datagram; "" if none does in time."""
    client.settimeout(seconds)
    with suppress(OSError):
        client.send(b"?")
        return client.recv(100).partition(b":")[0].decode()
    return ""


def wait_for(hosts: Hosts, client: socket.socket, name: str) -> None:
    until(lambda: ask(client) == name, logs=hosts.logs)


def run(hosts: Hosts, program: str, *words: str) -> str:
    with hosts.a.host.inside():
        return subprocess.run([need_program(program), *words], capture_output=True, text=True, check=False).stdout


def explain(hosts: Hosts, service: str) -> tuple[str, str]:
    """Return whether calls work, and why."""
    explanation = hosts.a.agent.json("GET", f"/v1/internal/ui/explain?source=shop&destination={service}")
    return explanation["Works"], " ".join(finding["Text"] for finding in explanation["Findings"])


def test_dig_gets_answers_and_long_ones_by_tcp(hosts: Hosts) -> None:
    server = (f"@{HOST}", "-p", str(DNS))
    until(lambda: run(hosts, "dig", *server, "+short", "+notcp", "db.example") == "192.0.2.7\n", logs=hosts.logs)
    long = run(hosts, "dig", *server, "long.example", "TXT")
    assert "Truncated, retrying in TCP mode" in long and long.count("x" * 200) == 8
    until(lambda: explain(hosts, "dns")[0] == "yes", logs=hosts.logs)


def test_logger_needs_no_reply(hosts: Hosts, services: dict[str, Echo]) -> None:
    run(hosts, "logger", "--udp", "--server", HOST, "--port", str(SYSLOG), "--tag", "shop", "the shelf is empty")
    until(lambda: services["syslog"].received[-1][0].endswith(b"the shelf is empty"), logs=hosts.logs)


def test_datagrams_keep_their_size_and_their_source_port(hosts: Hosts, services: dict[str, Echo]) -> None:
    with sender(hosts, VOICE) as client:
        client.settimeout(60)
        for size in (8994, 0, 1, 1232, 1473):
            client.send(b"v" * size)
            assert client.recv(65535) == b"voice:" + b"v" * size
    assert len({port for data, port in services["voice"].received if data != b"?"}) == 1


def test_an_intention_ends_open_sessions(hosts: Hosts, services: dict[str, Echo]) -> None:
    with sender(hosts, VOICE) as client:
        wait_for(hosts, client, "voice")
        hosts.a.write("service-intentions", "chat", Sources=[{"Name": "shop", "Action": "deny"}])

        def is_denied() -> bool:
            count = len(services["voice"].received)
            with sender(hosts, VOICE) as another:
                return (ask(client, 1), ask(another), len(services["voice"].received)) == ("", "", count)

        until(is_denied, logs=hosts.logs)
        hosts.a.agent.json("DELETE", "/v1/config/service-intentions/chat")
        wait_for(hosts, client, "voice")


def test_both_proxies_bound_their_sessions(hosts: Hosts) -> None:
    with ExitStack() as stack:
        for port, limit in ((SYSLOG, 10), (FEW, MAX_SESSIONS)):
            clients = [stack.enter_context(sender(hosts, port)) for _ in range(limit + 3)]
            wait_for(hosts, clients[0], "few" if port == FEW else "syslog")
            assert sum(bool(ask(client, 0.1)) for client in clients) <= limit
        wait_for(hosts, clients[-1], "few")  # The others have become idle.
    assert sum(hosts.a.stats("shop", "udp.*syslog.*downstream_sess_active").values()) <= 10
    assert sum(hosts.b.stats("host", "few.*rq_blocked").values())


def test_a_session_fails_over_from_a_dead_program(hosts: Hosts, services: dict[str, Echo]) -> None:
    with sender(hosts, GAME) as client:
        wait_for(hosts, client, "game")
        until(lambda: explain(hosts, "game")[0] == "yes", logs=hosts.logs)
        services["game"].stop()
        works, reason = explain(hosts, "game")
        assert works == "no" and "Nothing is listening on UDP port" in reason
        hosts.b.agent.json("PUT", "/v1/agent/check/fail/service:game")
        wait_for(hosts, client, "spare")
