"""Starting and stopping: after any startup failure, the agent stops everything it started and prints one line."""

import asyncio
import contextlib
import socket
import time
from pathlib import Path
from typing import Any

import pytest

from agent import lifecycle
from agent.config.load import load_config
from agent.config.settings import Config
from agent.host.shutdown_signal import ShutdownSignal
from agent.lifecycle import StartError, run_until_closed
from agent.security.tls_contexts import AutoTlsCredentials
from mesh.identity.agent_ca import create_authority
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import ServiceSpecificRequest
from tests.support.process import free_ports


def _config(folder: Path, **ports: int) -> Config:
    file = folder / "agent.hcl"
    unused = dict.fromkeys(("grpc", "grpc_tls", "serf_wan", "dns"), -1)
    lines = [f"{name} = {port}" for name, port in {**unused, **ports}.items()]
    file.write_text("ports {\n" + "\n".join(lines) + "\n}\n")
    return load_config(["-dev", f"-config-file={file}"])[0]


def _free_port() -> int:
    return free_ports(1)[0]


@contextlib.contextmanager
def _taken() -> Any:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        yield taken.getsockname()[1]


async def test_a_port_in_use_stops_what_had_started(tmp_path: Path) -> None:
    before = asyncio.all_tasks()
    ports = {"server": _free_port(), "serf_lan": _free_port()}
    with _taken() as taken, pytest.raises(StartError, match=f"failed to start HTTP: listen on 127.0.0.1:{taken}: "):
        async with run_until_closed(_config(tmp_path, http=taken, **ports), []):
            raise AssertionError("it cannot run")
    async with run_until_closed(
        _config(tmp_path, http=_free_port(), **ports), []
    ) as agent:  # All ports are free again.
        assert agent.delegate.gossip.members()[0].name == agent.config.node_name
        assert not agent.shutdown_signal.is_requested
    await asyncio.sleep(0)
    left = {task for task in asyncio.all_tasks() - before if not task.done()}
    assert not left


@pytest.mark.parametrize(("port", "what"), [("serf_lan", "gossip"), ("serf_wan", "gossip"), ("server", "RPC")])
async def test_the_error_names_the_server_port_in_use(tmp_path: Path, port: str, what: str) -> None:
    ports = {"server": _free_port(), "serf_lan": _free_port(), "http": _free_port()}
    with _taken() as taken, pytest.raises(StartError) as told:
        async with run_until_closed(_config(tmp_path, **{**ports, port: taken}), []):
            raise AssertionError("it cannot run")
    problem = f"failed to start {what}: listen on 127.0.0.1:{taken}: address already in use"
    assert str(told.value) == f"{problem}. Is another agent running here? Try `lictor members`"


async def test_an_agent_that_has_left_does_not_register_again(tmp_path: Path) -> None:
    ports = {"server": _free_port(), "serf_lan": _free_port(), "http": _free_port()}
    async with run_until_closed(_config(tmp_path, **ports), []) as agent:

        async def known() -> set[str]:
            listed = await agent.delegate.call("Catalog.ServiceNodes", ServiceSpecificRequest(service_name="web"))
            return {row.service_id for row in listed.service_nodes or ()}

        for name in ("before", "after"):
            agent.local.put_service(NodeService(id=name, service="web"))
            await agent.local.wait_for_sync()
            if name == "before":
                assert await known() == {"before"}
                await agent.leave()
        assert await known() == {"before"}


async def test_a_component_that_fails_to_stop_does_not_block_the_others(caplog: pytest.LogCaptureFixture) -> None:
    stopped = []

    async def good() -> None:
        stopped.append("good")

    async def bad() -> None:
        raise LookupError

    async with contextlib.AsyncExitStack() as parts:
        for stop in (good, bad, good):
            parts.push_async_callback(lifecycle._stop_safely, stop)
    assert stopped == ["good", "good"]
    assert "cannot stop a part of the agent" in caplog.text


async def test_the_first_shutdown_request_wins() -> None:
    ending = ShutdownSignal()
    assert not ending.is_requested
    ending.request(leaves=True)
    ending.request(exit_code=1)
    await ending.wait()
    assert (ending.is_requested, ending.leaves_cluster, ending.exit_code) == (True, True, 0)


async def test_a_reload_keeps_the_roots_that_arrive_during_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = _config(tmp_path, http=_free_port(), server=_free_port(), serf_lan=_free_port())
    async with run_until_closed(config, ["-dev", f"-config-file={tmp_path}/agent.hcl"]) as agent:

        async def receive_roots(config: Config) -> None:
            agent.tls_manager.update(AutoTlsCredentials(roots=create_authority(time.time(), 1).certificate))

        monkeypatch.setattr(agent.registrations, "reload", receive_roots)
        assert await agent.reload() == ""
        assert len(agent.security.rules.mesh_authorities) == 1
