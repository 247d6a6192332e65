"""`lictor` as a process: what it imports, and streams that are closed, full or in another encoding."""

import os
import subprocess
import sys

import pytest

from eventloop import launcher
from tests.support.process import LICTOR

HEAVY = ("aiohttp", "asyncio", "cryptography", "http.client", "json", "msgspec", "pyhcl", "socket", "ssl", "uvloop")


def run(command: str, **environment: str) -> subprocess.CompletedProcess[bytes]:
    """Run a shell command line in which $LICTOR is the command."""
    env = {**os.environ, "LICTOR": LICTOR, **environment}
    return subprocess.run(["/bin/sh", "-c", command], env=env, capture_output=True, timeout=60, check=False)


@pytest.mark.parametrize("words", [["version"], ["kv", "get", "-h"], ["kv"], ["nosuch"]])
def test_offline_commands_import_little(words: list[str]) -> None:
    script = (
        "import sys; sys.argv[1:] = sys.argv[2:]; from lictor import main; main();"
        f"print(sorted(set(sys.modules) & set({HEAVY!r})), file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", script, "lictor", *words], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stderr.splitlines()[-1] == "[]"


@pytest.mark.parametrize(
    "words",
    [
        ["kubernetes", "await-proxy"],
        ["connect", "redirect-traffic", "-proxy-uid=5995", "-proxy-inbound-port=20000", "-dry-run"],
    ],
)
def test_the_init_containers_of_a_pod_import_no_structs(words: list[str]) -> None:
    script = (
        "import sys; from lictor import _find_root, main; sys.path.insert(0, _find_root());"
        "from agent.cli.commands.kubernetes import pod_wait; pod_wait._is_ready = bool;"
        "print(main(), 'msgspec' in sys.modules, file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", script, *words], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stderr.splitlines()[-1] == "0 False"


def test_completion_of_commands_imports_little() -> None:
    done = run(f"{sys.executable} -X importtime {LICTOR} lictor k lictor", COMP_LINE="lictor k", COMP_POINT="8")
    assert done.stdout == b"keygen\nkeyring\nkubernetes\nkv\n"
    imported = {line.rpartition(b"|")[2].strip().decode() for line in done.stderr.splitlines()}
    assert not imported & set(HEAVY)


def test_output_to_a_full_disk_gives_a_one_line_error() -> None:
    # The error occurs either in the command itself or at process exit.
    for line in ("$LICTOR keygen > /dev/full", "$LICTOR openapi > /dev/full", "$LICTOR -h > /dev/full"):
        done = run(line)
        assert done.returncode == 1 and done.stderr.count(b"\n") == 1, line
        assert done.stderr.startswith(b"Error") and b"no space left on device" in done.stderr.lower(), line


@pytest.mark.parametrize(
    ("line", "code"),
    [("$LICTOR version >&-", 0), ("$LICTOR nosuch 2>&-", 127), ("$LICTOR kv put -http-addr=127.0.0.1:1 a - <&-", 1)],
)
def test_closed_streams_cause_no_traceback(line: str, code: int) -> None:
    done = run(line)
    assert done.returncode == code and b"Traceback" not in done.stderr and b"Internal error" not in done.stderr


def test_non_utf8_names_are_percent_encoded() -> None:
    done = run("$LICTOR kv get -http-addr=127.0.0.1:1 \"$(printf 'a\\377')\"", LC_ALL="C")
    assert done.returncode == 1 and b'Get "http://127.0.0.1:1/v1/kv/a%FF"' in done.stderr


def test_a_client_agent_does_not_import_server_modules() -> None:
    modules = "agent.cli.commands.agent.start, agent.lifecycle"
    done = run(f"cd {launcher.ROOT}; {sys.executable} -X importtime -c 'import {modules}'")
    imported = {line.rpartition(b"|")[2].strip().decode() for line in done.stderr.splitlines()}
    assert "agent.agent" in imported
    assert not imported & {"server.endpoints", "server.raft.storage.log", "server.state.store"}
