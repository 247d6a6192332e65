"""`exec`: jobs are understood or refused, output comes in bounded pieces, and nothing is left behind."""

import base64
import json
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from agent.cli.commands.discovery.remote_exec import JobResults
from agent.remote_exec import RemoteExec
from model.errors import RpcError
from model.structs.kv import DirEntry, IndexedDirEntries
from tests.support.process import Agent, dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent"), disable_remote_exec=False) as running:
        yield running


class Cluster:
    """A KV store of one job; its session ends after some answers."""

    def __init__(self, job: dict[str, Any], answers: int = 100) -> None:
        self.job = json.dumps(job).encode()
        self.answers = answers
        self.kept: dict[str, bytes] = {}

    async def call(self, method: str, args: Any) -> Any:
        if method == "KVS.Get":
            return IndexedDirEntries(entries=[DirEntry(key=args.key, value=self.job)])
        if len(self.kept) >= self.answers:
            raise RpcError("invalid session")
        self.kept[args.dir_ent.key] = args.dir_ent.value or b""
        return True


async def test_a_node_writes_its_ack_output_and_exit_code() -> None:
    cluster = Cluster({"Script": base64.b64encode(b"echo $0 | grep -c lictor\nexit 4\n").decode()})
    await RemoteExec(cluster.call, "n1", "dc1").handle(b'{"Prefix": "p", "Session": "s"}')
    assert cluster.kept == {"p/s/n1/ack": b"", "p/s/n1/out/00000": b"1\n", "p/s/n1/exit": b"4"}


async def test_a_command_whose_caller_is_gone_runs_to_its_end(tmp_path: Any) -> None:
    done = tmp_path / "done"
    cluster = Cluster({"Command": f"echo first; touch {done}"}, answers=1)
    await RemoteExec(cluster.call, "n1", "dc1").handle(b'{"Prefix": "p", "Session": "s"}')
    assert list(cluster.kept) == ["p/s/n1/ack"] and done.exists()


def tidy(agent: Agent) -> bool:
    return agent.request("GET", "/v1/kv/_rexec?keys")[0] == 404 and agent.json("GET", "/v1/session/list") == []


def test_a_command_runs_on_the_nodes_and_leaves_nothing_behind(agent: Agent) -> None:
    done = agent.cli("exec", "-wait=4s", "-verbose", "echo one; echo two >&2; exit 3")
    assert done.returncode == 2, done.stderr
    lines = done.stdout.splitlines()
    for line in ("==> node1: acknowledged", "    node1: one", "    node1: two", "==> node1: finished with exit code 3"):
        assert line in lines
    assert "1 / 1 node(s) completed / acknowledged" in lines and tidy(agent)
    assert not [event for event in agent.json("GET", "/v1/event/list") if event["Name"] == "_rexec"]


def test_exec_runs_argument_lists_and_scripts(agent: Agent) -> None:
    done = agent.cli("exec", "-wait=4s", "-shell=false", "echo", "-n", "a  b", "$HOME")
    assert done.returncode == 0 and "    node1: a  b $HOME\n" in done.stdout
    command, env = agent.command("exec", "-wait=4s", "-")
    script = subprocess.run(
        command, env=env, input=b"for i in 1 2; do\n echo n$i\ndone\n", capture_output=True, timeout=60, check=False
    )
    assert script.returncode == 0 and b"    node1: n1\n    node1: n2\n" in script.stdout


def test_only_matching_nodes_run_the_command(agent: Agent) -> None:
    done = agent.cli("exec", "-wait=500ms", "-node=^other$", "true")
    assert (done.returncode, done.stdout) == (0, "0 / 0 node(s) completed / acknowledged\n")
    for words, reason in (
        ((), "Must specify a command"),
        (("-service=(", "true"), "service filter regexp"),
        (("-tag=a", "true"), "without service filter"),
    ):
        refused = agent.cli("exec", *words)
        assert refused.returncode == 1 and reason in refused.stderr


def test_an_agent_that_does_not_allow_it_runs_nothing(tmp_path: Any) -> None:
    with dev_agent(tmp_path) as closed:
        done = closed.cli("exec", "-wait=500ms", f"touch {tmp_path}/ran")
        assert (done.returncode, done.stdout) == (0, "0 / 0 node(s) completed / acknowledged\n")
        closed.until(lambda: "ignoring a remote command" in closed.log.read_text())
        assert not (tmp_path / "ran").exists() and tidy(closed)


async def test_a_job_beyond_the_limit_fails_visibly(monkeypatch) -> None:
    monkeypatch.setattr("agent.remote_exec.MAX_JOBS", 0)
    cluster = Cluster({"Command": "echo ran"})
    await RemoteExec(cluster.call, "n1", "dc1").handle(b'{"Prefix": "p", "Session": "s"}')
    assert cluster.kept == {"p/s/n1/ack": b"", "p/s/n1/exit": b"255"}


async def test_a_command_whose_output_is_lost_has_failed() -> None:
    cluster = Cluster({"Command": "echo lost"})

    async def call(method: str, args: Any) -> Any:
        if method == "KVS.Apply" and "/out/" in args.dir_ent.key:
            raise RpcError("No cluster leader")
        return await cluster.call(method, args)

    await RemoteExec(call, "n1", "dc1").handle(b'{"Prefix": "p", "Session": "s"}')
    assert cluster.kept["p/s/n1/exit"] == b"255"


def test_a_character_may_span_two_chunks(capsys) -> None:
    values = {"out/0": b"a\xc3", "out/1": b"\xa9\xc3", "exit": b"0"}
    rows = [{"Key": f"n/{key}", "Value": base64.b64encode(value)} for key, value in values.items()]
    JobResults("", verbose=False).process_rows(rows)
    assert capsys.readouterr().out.startswith("    n: a\n    n: é\n    n: \ufffd\n")
