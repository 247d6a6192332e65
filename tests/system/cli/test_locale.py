"""Under a Latin-1 locale, arguments, values and file names are the same bytes as under any other."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.config.compat import locate_data_dir
from tests.support.process import Agent, dev_agent, free_ports

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def latin1(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The environment of a process with a Latin-1 locale; without `localedef`, with an ASCII one."""
    directory = tmp_path_factory.mktemp("locales")
    if shutil.which("localedef"):
        command = ["localedef", "-i", "de_DE", "-f", "ISO-8859-1", str(directory / "latin1")]
        subprocess.run(command, capture_output=True, timeout=60, check=False)
    name = "latin1" if (directory / "latin1" / "LC_CTYPE").exists() else "C"
    return {**os.environ, "LOCPATH": str(directory), "LC_ALL": name, "PYTHONUTF8": "0"}


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent")) as running:
        yield running


def test_commands_pass_bytes_through(agent: Agent, latin1: dict[str, str], tmp_path: Path) -> None:
    def lictor(*words: str | bytes) -> bytes:
        env = {**latin1, "CONSUL_HTTP_ADDR": agent.command()[1]["CONSUL_HTTP_ADDR"]}
        command = [sys.executable, "-m", "lictor", *words]
        return subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, timeout=60, check=True).stdout

    key, value = "größe/€".encode(), "€".encode() + b"\xe9\xff"
    assert lictor("kv", "put", key, value) == b"Success! Data written to: " + key + b"\n"
    assert agent.request("GET", "/v1/kv/gr%C3%B6%C3%9Fe/%E2%82%AC?raw") == (200, value)
    assert lictor("kv", "get", key) == value + b"\n"
    script = b'printf "%s $LC_ALL" ' + value
    assert lictor("lock", "job", script) == value + b" " + latin1["LC_ALL"].encode()
    lictor("services", "register", "-name=web", b"-tag=" + key)
    assert agent.json("GET", "/v1/agent/service/web")["Tags"] == [key.decode()]


def test_a_server_keeps_data_and_runs_scripts_with_any_characters(latin1: dict[str, str], tmp_path: Path) -> None:
    output, data = tmp_path / "output", tmp_path / "daten-ä"
    check = {"name": "euro", "args": ["/bin/sh", "-c", f'printf "€" > {output}'], "interval": "1s"}
    settings = {"server": True, "bootstrap": True, "data_dir": str(data), "enable_local_script_checks": True}
    ports = dict(zip(("server", "serf_lan"), free_ports(2), strict=True)) | dict.fromkeys(
        ("http", "dns", "grpc", "grpc_tls", "serf_wan"), -1
    )
    file = tmp_path / "agent.json"
    file.write_text(json.dumps({**settings, "bind_addr": "127.0.0.1", "ports": ports, "check": check}))
    command = [sys.executable, "-m", "lictor", "agent", f"-config-file={file}"]
    with subprocess.Popen(command, env=latin1, stdout=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + 60
            while not (output.exists() and output.stat().st_size and any(data.glob("raft/*"))):
                assert process.poll() is None and time.monotonic() < deadline
                time.sleep(0.05)
        finally:
            process.terminate()
    assert output.read_bytes() == "€".encode()
    assert sorted(os.listdir(tmp_path)) == ["agent.json", "daten-ä", "output"]


def test_a_data_directory_in_the_encoding_of_the_locale_is_still_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("locale.getencoding", lambda: "ISO-8859-1")
    configured, earlier = f"{tmp_path}/ä", os.fsdecode(bytes(tmp_path) + b"/\xe4")
    assert locate_data_dir(configured) == configured
    os.mkdir(earlier)
    assert locate_data_dir(configured) == earlier


def test_the_agent_for_tests_runs_scripts_with_any_characters(latin1: dict[str, str], tmp_path: Path) -> None:
    output = tmp_path / "output"
    check = {"name": "euro", "args": ["/bin/sh", "-c", f'printf "€" > {output}.new; mv {output}.new {output}']}
    config = {"enable_local_script_checks": True, "checks": [{**check, "interval": "1s"}]}
    program = f"import lictor, os, time\nwith lictor.testing.Agent({config!a}):\n"
    program += f"    while not os.path.exists({str(output)!a}): time.sleep(0.05)"
    subprocess.run([sys.executable, "-c", program], env=latin1, timeout=120, check=True)
    assert output.read_bytes() == "€".encode()
