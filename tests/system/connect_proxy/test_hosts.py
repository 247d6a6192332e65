"""Sidecars with nothing but defaults, on hosts with addresses of their own: others reach them, their checks pass."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.servers import PORTS, ServerInNamespace
from tests.support.tools import lacking
from tests.system.connect_proxy.echo import answers, echoing


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ServerInNamespace, ServerInNamespace]]:
    """A server and a client agent, each on a host of its own."""
    folder = tmp_path_factory.mktemp("hosts")
    with Network() as network:
        there, here = network.host("there"), network.host("here")
        more = {"connect": {"enabled": True}, "ports": {**PORTS, "grpc": 8502}, "client_addr": "0.0.0.0"}
        server = ServerInNamespace(folder / "there", there, [], expect=1, **more)
        client = ServerInNamespace(folder / "here", here, [there], **{**more, "server": False})
        try:
            server.start()
            server.ready()
            client.start()
            client.ready()
            yield server, client
        finally:
            client.stop()
            server.stop()


@contextlib.contextmanager
def running(agent: ServerInNamespace, *words: str) -> Iterator[None]:
    """Run a command on the agent's host that uses the host's own address, as containers and other users do."""
    command, env = agent.command(*words, CONSUL_HTTP_ADDR=f"{agent.host}:8500")
    with agent.on.inside():
        process = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.terminate()
        process.wait(60)


@pytest.mark.parametrize("data_plane", ["proxy", "envoy"])
def test_a_sidecar_is_reached_from_other_hosts(
    hosts: tuple[ServerInNamespace, ServerInNamespace], data_plane: str
) -> None:
    server, client = hosts
    if data_plane == "envoy" and not Path(sys.executable).with_name("envoy").exists():
        lacking("needs lictor[envoy]")
    name, port, behind = f"api-{data_plane}", *{"proxy": (7003, 7013), "envoy": (7004, 7014)}[data_plane]
    sidecar = {"Name": name, "Port": behind, "Connect": {"SidecarService": {}}}
    server.json("PUT", "/v1/agent/service/register", sidecar)
    with contextlib.ExitStack() as stack:
        with server.on.inside():
            stack.enter_context(echoing(behind))
        stack.enter_context(running(server, "connect", data_plane, f"-sidecar-for={name}"))
        stack.enter_context(running(client, "connect", "proxy", "-service=me", f"-upstream={name}:{port}"))

        def answered() -> bool:
            with client.on.inside():
                return answers(port)

        client.until(answered)
        server.until(lambda: server.json("GET", f"/v1/health/connect/{name}?passing"))


def test_a_proxy_is_described_by_its_flags_and_registers_itself(
    hosts: tuple[ServerInNamespace, ServerInNamespace],
) -> None:
    server, client = hosts
    with contextlib.ExitStack() as stack:
        with server.on.inside():
            stack.enter_context(echoing(7002))
        words = ("-service=db", "-service-addr=127.0.0.1:7002", "-listen=:8443", "-register")
        stack.enter_context(running(server, "connect", "proxy", *words))
        stack.enter_context(running(client, "connect", "proxy", "-service=me", "-upstream=db:127.0.0.2:7005"))
        server.until(lambda: server.json("GET", "/v1/health/connect/db?passing"))

        def answered() -> bool:
            with client.on.inside():
                return answers(7005, "127.0.0.2")

        client.until(answered)
    server.until(lambda: not server.json("GET", "/v1/health/connect/db"))


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ((), "-service or -proxy-id must be specified"),
        (("-service=me", "-listen=:1"), "-service-addr must be specified with -listen"),
        (("-service=me", "-register"), "-register may only be specified with"),
        (("-service=me", "-upstream=db"), "name:addr"),
        (("-service=me", "-upstream=db.table:1"), "its type must be"),
        (("-service=me", "-upstream=db:70000"), "'70000' is not a port"),
        (("-sidecar-for=nobody",), "No sidecar proxy registered for nobody"),
    ],
)
def test_invalid_proxy_flags_are_rejected(
    hosts: tuple[ServerInNamespace, ServerInNamespace], words: tuple[str, ...], reason: str
) -> None:
    refused = hosts[1].cli_there("connect", "proxy", *words)
    assert refused.returncode == 1 and reason in refused.stderr
