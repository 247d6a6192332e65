"""Every command once: the real process against a real agent, its exit code and what it writes."""

import json
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.agent.cli.commands.steps import STEPS
from tests.support.process import Agent, dev_agent

FILES = {
    "web.hcl": 'service {\n  name = "web"\n  id = "web-1"\n  port = 80\n  tags = ["v1", "prod"]\n}\n',
    "bare.json": '{"name": "web", "port": 80}',
    "defaults.hcl": 'Kind = "service-defaults"\nName = "web"\nProtocol = "http"\n',
    "keys.json": '[{"key": "imported/a", "flags": 7, "value": "YQ=="}, {"key": "imported/b", "value": ""}]',
    "ca.json": '{"Provider": "consul", "Config": {"LeafCertTTL": "24h"}}',
    "good.hcl": 'data_dir = "/tmp/x"\nbind_addr = "127.0.0.1"\n',
    "value.bin": "from a file",
    "jwt": "proof",
}

# Arguments, exit code, and a pattern for the whole standard output. Usage errors go to standard error.


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    settings = {"disable_remote_exec": False, "peering": {"enabled": False}}
    settings["feature_gates"] = {"bootstrap": {"peering-multiport-upstreams": False}}
    with dev_agent(tmp_path_factory.mktemp("agent"), **settings) as running:
        for name, text in FILES.items():
            (running.folder / name).write_text(text)
        yield running


def lictor(agent: Agent, *words: str, **more: str) -> subprocess.CompletedProcess[bytes]:
    command, env = agent.command(*words, **more)
    return subprocess.run(command, env=env, cwd=agent.folder, capture_output=True, timeout=60, check=False)


@pytest.mark.timeout(900)
def test_every_command_has_the_expected_exit_code_and_output(agent: Agent) -> None:
    for line, code, pattern in STEPS:
        words = line.replace("${serf_lan}", str(agent.ports["serf_lan"])).split()
        done = lictor(agent, *words)
        told = done.stdout.decode(), done.stderr.decode()
        assert done.returncode == code, (line, told)
        assert re.fullmatch(pattern, told[0]), (line, told)
        assert "Traceback" not in told[1] and "Internal error" not in told[1], (line, told)
        # A failure prints a reason, unless the exit code is itself the result; `lock` reports for its child command.
        if code == 1 and not line.startswith("intention check"):
            assert told[1].strip(), line


def test_commands_print_json_on_request(agent: Agent) -> None:
    agent.json("PUT", "/v1/kv/shown", b"a")
    agent.json("PUT", "/v1/agent/service/register", {"Name": "shown", "Tags": ["v1"]})
    agent.json("PUT", "/v1/agent/service/maintenance/shown?enable=true&reason=disk")
    agent.json("PUT", "/v1/connect/intentions/exact?source=a&destination=shown", {"Action": "deny"})
    agent.until(lambda: agent.json("GET", "/v1/catalog/service/shown"))
    for line, part in {
        "members": '"StatusName": "alive", "Lictor": "0.',
        "info": '"raft": {',
        "kv get shown": '"Value": "YQ=="',
        "services list": '"Status": "critical", "Reason": "disk"',
        "maint": '"ServiceID": "shown"',
        "catalog datacenters": '["dc1"]',
        "catalog nodes -service=shown": '"Node": "node1"',
        "catalog services": '{"Name": "shown", "Tags": ["v1"]}',
        "intention check a shown": '{"Allowed": false}',
        "intention get a shown": '"Action": "deny"',
        "intention match shown": '"SourceName": "a"',
        "operator raft list-peers": '"Leader": true',
        "operator autopilot get-config": '"CleanupDeadServers": true',
        "operator retention get": '"KeyHistoryBytes": 0',
        "operator usage instances -connect": '{"dc1": {"ConnectServiceInstances"',
        f"troubleshoot ports -ports={agent.ports['http']}": '"Open": true',
    }.items():
        assert part in json.dumps(json.loads(lictor(agent, *line.split(), "-format=json").stdout)), line


def test_binary_values_round_trip(agent: Agent) -> None:
    value = bytes(range(256)) + "é\n".encode()
    command, env = agent.command("kv", "put", "bytes/é", "-")
    assert subprocess.run(
        command, env=env, input=value, timeout=60, check=True, capture_output=True
    ).stdout.decode() == ("Success! Data written to: bytes/é\n")
    assert lictor(agent, "kv", "get", "bytes/é").stdout == value + b"\n"
    # Even in a locale without UTF-8, and among other keys.
    assert lictor(agent, "kv", "get", "bytes/é", LC_ALL="C", PYTHONUTF8="0").stdout == value + b"\n"
    assert lictor(agent, "kv", "get", "-recurse", "bytes/", LC_ALL="C", PYTHONUTF8="0").stdout == (
        "bytes/é:".encode() + value + b"\n"
    )
    assert lictor(agent, "kv", "get", "-detailed", "bytes/é").stdout.endswith(b"Value            " + value + b"\n")
    exported = json.loads(lictor(agent, "kv", "export", "bytes/").stdout)
    assert [one["key"] for one in exported] == ["bytes/é"]
    assert lictor(agent, "kv", "delete", "bytes/é").returncode == 0


def test_a_broken_pipe_is_not_an_error(agent: Agent) -> None:
    for number in range(3):
        agent.json("PUT", f"/v1/kv/pipe/{number}", b"x" * 400_000)
    for words in (["kv", "export"], ["kv", "get", "-recurse"], ["kv", "get", "pipe/0"]):
        command, env = agent.command(*words)
        with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            assert process.stdout is not None and process.stderr is not None
            assert process.stdout.read(1)
            process.stdout.close()
            told = process.stderr.read()
            assert process.wait(60) == 1 and told == b"", words
    agent.json("DELETE", "/v1/kv/pipe?recurse")


@pytest.mark.parametrize("words", [("watch", "-type=key", "-key=never", "cat"), ("lock", "held", "sleep 60")])
def test_long_running_commands_exit_cleanly_on_a_signal(agent: Agent, words: tuple[str, ...]) -> None:
    with agent.running(*words) as process:
        agent.until(lambda: agent.json("GET", "/v1/session/list") if words[0] == "lock" else process.poll() is None)
        agent.until(lambda: b"SigCgt" in Path(f"/proc/{process.pid}/status").read_bytes() and _catches(process.pid))
        process.send_signal(signal.SIGINT)
        assert process.wait(60) in (0, 1)
        assert process.stderr is not None and "Traceback" not in process.stderr.read()


def _catches(pid: int) -> bool:
    """Whether a process has installed a SIGTERM handler."""
    line = next(one for one in Path(f"/proc/{pid}/status").read_text().splitlines() if one.startswith("SigCgt"))
    return bool(int(line.split()[1], 16) & 1 << (signal.SIGTERM - 1))


def _heed_interrupts() -> None:
    """A job that a shell put in the background ignores interrupts, and so do its children."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def test_an_interrupt_ends_a_command_as_a_signal_does(agent: Agent) -> None:
    command, env = agent.command("kv", "put", "never", "-")
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=env, preexec_fn=_heed_interrupts, **pipes) as process:
        assert process.stderr is not None
        agent.until(lambda: Path(f"/proc/{process.pid}/wchan").exists() and _reads(process.pid))
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == -signal.SIGINT and process.stderr.read() == b""


def _reads(pid: int) -> bool:
    """Whether a process is blocked reading its standard input."""
    number, *arguments = Path(f"/proc/{pid}/syscall").read_text().split()
    return number in ("0", "63") and arguments[0] == "0x0"  # `read` on x86-64 and on arm64.


def test_an_intention_shows_its_permissions(agent: Agent) -> None:
    agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "judged", "Protocol": "http"})
    permissions = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]
    source = {"Name": "api", "Permissions": permissions}
    agent.json("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "judged", "Sources": [source]})
    shown = lictor(agent, "intention", "get", "api", "judged").stdout.decode()
    assert json.loads(shown.partition("Permissions:\n")[2]) == permissions
    assert lictor(agent, "intention", "match", "judged").stdout == b"api => judged (1 permission)\n"


def test_rtt_prints_an_estimate_and_rejects_unknown_nodes(agent: Agent) -> None:
    row = {"Node": "far", "Address": "10.0.0.9"}
    agent.json("PUT", "/v1/catalog/register", row)
    coordinate = {"Vec": [0.01] + [0.0] * 7, "Error": 1.5, "Adjustment": 0.0, "Height": 0.00001}
    for node in ("node1", "far"):
        agent.json("PUT", "/v1/coordinate/update", {"Node": node, "Segment": "", "Coord": coordinate})
    agent.until(lambda: agent.json("GET", "/v1/coordinate/node/far"))
    done = lictor(agent, "rtt", "far", "node1")
    assert re.fullmatch(rb"Estimated far <-> node1 rtt: \d+\.\d{3} ms \(using LAN coordinates\)\n", done.stdout)
    assert lictor(agent, "rtt", "far", "nobody").returncode == 1


def test_z_the_agent_leaves(agent: Agent) -> None:
    assert lictor(agent, "leave").stdout == b"Graceful leave complete\n"
    assert agent.process is not None and agent.process.wait(60) == 0
    refused = lictor(agent, "leave")
    assert refused.returncode == 1 and b"Error leaving: Put " in refused.stderr
