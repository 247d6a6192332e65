"""Proxies on a host whose tokens are refused, and whose connections to the agent fall silent."""

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support.mesh import Mesh, ask
from tests.support.process import Agent, denying, free_ports
from tests.support.waiting import until
from tests.system.connect_proxy.echo import answers, echoing

ROOT = "10000000-0000-4000-8000-000000000001"


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Agent]:
    acl = {"tokens": {"initial_management": ROOT, "agent": ROOT}}
    performance = {"grpc_keepalive_interval": "2s", "grpc_keepalive_timeout": "10s"}
    with denying(tmp_path / "agent", acl, ports={"grpc": free_ports(1)[0]}, performance=performance) as agent:
        agent.until(lambda: call(agent, "GET", "acl/token/self"))
        yield agent


def call(agent: Agent, method: str, path: str, body: Any = None) -> Any:
    return agent.json(method, f"/v1/{path}{'&' if '?' in path else '?'}token={ROOT}", body)


def decide(agent: Agent, action: str) -> None:
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": action}]}
    call(agent, "PUT", "config", entry)


def list_tokens(agent: Agent) -> list[dict[str, Any]]:
    return list(call(agent, "GET", "acl/tokens?servicename=db"))


def provide_token(agent: Agent, folder: Path, monkeypatch: pytest.MonkeyPatch, source: str) -> list[str]:
    """Store the operator's token, or write a new one of `db` to a file; returns the flags for it."""
    if source == "stored":
        monkeypatch.setenv("XDG_CONFIG_HOME", str(folder))
        (folder / "lictor").mkdir(exist_ok=True)
        (folder / "lictor/token").write_text(ROOT)
        (folder / "lictor/address").write_text(f"http://127.0.0.1:{agent.ports['http']}")
        return []
    token = call(agent, "PUT", "acl/token", {"ServiceIdentities": [{"ServiceName": "db"}]})
    (folder / "token").write_text(token["SecretID"])
    return [f"-token-file={folder}/token"]


@contextlib.contextmanager
def calling_db(agent: Agent) -> Iterator[int]:
    """Run `db` without its sidecar, and that of `web`; yields the port at which `web` calls `db`."""
    behind, upstream, first, second = free_ports(4)
    sidecar = {"Port": second, "Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": upstream}]}}
    for name, port, own in (("db", behind, {"Port": first}), ("web", 1, sidecar)):
        call(agent, "PUT", "agent/service/register", {"Name": name, "Port": port, "Connect": {"SidecarService": own}})
    decide(agent, "allow")
    with echoing(behind), agent.running("connect", "proxy", "-sidecar-for=web", f"-token={ROOT}"):
        yield upstream


@pytest.mark.parametrize("source", ["stored", "file"])
def test_envoy_gets_a_new_token_and_keeps_its_connections(
    agent: Agent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    with Mesh(agent, tmp_path / "mesh") as mesh:
        upstream = mesh.enter_context(calling_db(agent))
        envoy = mesh.envoy("db", "-sidecar-for=db", *provide_token(agent, tmp_path, monkeypatch, source))
        until(lambda: answers(upstream), logs=lambda: mesh.log("db"))
        (shell,) = psutil.Process(envoy.pid).children()
        assert not shell.children()
        for number in (signal.SIGHUP, signal.SIGUSR1):
            shell.send_signal(number)
        with socket.create_connection(("127.0.0.1", upstream), timeout=60) as connection:
            for count in (1, 2):
                (deleted,) = list_tokens(agent)
                call(agent, "DELETE", f"acl/token/{deleted['AccessorID']}")
                provide_token(agent, tmp_path, monkeypatch, source)
                until(lambda: list_tokens(agent) and "it has a new one" in mesh.log("db"))
                # It accepts an update, so it is connected.
                port = free_ports(1)[0]
                proxy = call(agent, "GET", "agent/service/db-sidecar-proxy")
                proxy["Proxy"]["Upstreams"] = [{"DestinationName": f"other-{count}", "LocalBindPort": port}]
                fields = {key: proxy[key] for key in ("Kind", "ID", "Port", "Proxy")}
                call(agent, "PUT", "agent/service/register", {**fields, "Name": proxy["Service"]})
                until(lambda: f"other-{count}" in ask(mesh.admin["db"], "/listeners")[1])  # noqa: B023
                connection.sendall(b"x")
                assert connection.recv(100)
                (token,) = list_tokens(agent)
                assert token["SecretID"] != deleted["SecretID"] and token["SecretID"] not in mesh.log("db")
        decide(agent, "deny")
        until(lambda: not answers(upstream))
        until(lambda: not shell.children())
        envoy.kill()
        until(lambda: not shell.is_running() or shell.status() == psutil.STATUS_ZOMBIE, ignore=(psutil.Error,))


def test_an_envoy_keeps_its_refused_token_rather_than_take_a_useless_one_and_so_closes_at_a_denial(
    agent: Agent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Mesh(agent, tmp_path / "mesh") as mesh:
        upstream = mesh.enter_context(calling_db(agent))
        mesh.envoy("db", "-sidecar-for=db", *provide_token(agent, tmp_path, monkeypatch, "file"))
        until(lambda: answers(upstream), logs=lambda: mesh.log("db"))
        (deleted,) = list_tokens(agent)
        (tmp_path / "token").write_text("10000000-0000-4000-8000-00000000dead")
        call(agent, "DELETE", f"acl/token/{deleted['AccessorID']}")
        until(lambda: "cannot get another one" in mesh.log("db"))
        other = call(agent, "PUT", "acl/token", {"ServiceIdentities": [{"ServiceName": "other"}]})
        (tmp_path / "token").write_text(other["SecretID"])
        decide(agent, "deny")
        until(lambda: "lacks service:write on db" in mesh.log("db"))
        until(lambda: "public_listener" not in ask(mesh.admin["db"], "/listeners")[1])


def test_an_envoy_that_can_renew_its_token_stops_cleanly_with_its_access_log_complete(
    agent: Agent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    logs = {"Enabled": True, "Type": "file", "Path": str(tmp_path / "access.log"), "TextFormat": "%BYTES_RECEIVED%"}
    call(agent, "PUT", "config", {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": logs})
    with Mesh(agent, tmp_path / "mesh") as mesh:
        upstream = mesh.enter_context(calling_db(agent))
        envoy = mesh.envoy("db", "-sidecar-for=db", *provide_token(agent, tmp_path, monkeypatch, "file"))
        until(lambda: answers(upstream), logs=lambda: mesh.log("db"))
        with socket.create_connection(("127.0.0.1", upstream), timeout=60) as connection:
            connection.sendall(b"x" * 77)
            assert connection.recv(100)
            envoy.terminate()
            assert envoy.wait(60) == 0, mesh.log("db")
    assert "77" in (tmp_path / "access.log").read_text().split()


@pytest.mark.parametrize("source", ["stored", "file"])
def test_a_grpc_program_gets_a_new_token(
    agent: Agent, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    folder = tmp_path_factory.mktemp("x")
    call(agent, "PUT", "agent/service/register", {"Name": "db"})
    flags = provide_token(agent, folder, monkeypatch, source)
    with agent.running("connect", "grpc", "-for=db", f"-dir={folder}/grpc", *flags) as command:
        assert command.stdout and command.stderr and command.stdout.readline().startswith("Ready")
        call(agent, "DELETE", f"acl/token/{list_tokens(agent)[0]['AccessorID']}")
        provide_token(agent, folder, monkeypatch, source)
        assert "no updates from the agent" in (line := command.stderr.readline()) and "restart" not in line
        assert any("connected to the agent" in line for line in command.stderr)
        assert len(list_tokens(agent)) == 1


def test_the_agent_drops_an_envoy_that_hangs(agent: Agent, tmp_path: Path) -> None:
    def is_connected() -> bool:
        return bool(call(agent, "GET", "agent/connect/proxy-status/db-sidecar-proxy")["Running"])

    with Mesh(agent, tmp_path / "mesh") as mesh:
        upstream = mesh.enter_context(calling_db(agent))
        envoy = mesh.envoy("db", "-sidecar-for=db", f"-token={ROOT}")
        until(lambda: answers(upstream) and is_connected())
        envoy.send_signal(signal.SIGSTOP)
        mesh.callback(envoy.send_signal, signal.SIGCONT)
        until(lambda: "does not answer pings" in agent.log.read_text() and not is_connected())
        envoy.send_signal(signal.SIGCONT)
        until(is_connected)


def test_a_printed_bootstrap_comes_with_the_options_for_draining_on_a_terminal(agent: Agent) -> None:
    call(agent, "PUT", "agent/service/register", {"Name": "db", "Port": 1, "Connect": {"SidecarService": {}}})
    words = "connect", "envoy", "-sidecar-for=db", "-bootstrap", f"-token={ROOT}"
    assert not agent.cli(*words).stderr
    command, environment = agent.command(*words)
    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as reader, open(terminal, "wb") as writer:
        subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, stderr=writer, check=True, timeout=120)
        writer.write(b"\n")
        writer.flush()
        assert b"--drain-time-s 5 --drain-strategy immediate" in reader.readline()
