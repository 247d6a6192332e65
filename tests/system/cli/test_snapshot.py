"""`snapshot …`: files are written completely or not at all, and can be inspected."""

import json
import os
import re
import socket
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.config.version import CONSUL_VERSION
from tests.support.process import LICTOR, Agent, dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent")) as running:
        for key, size in (("app/web/a", 10), ("app/web/b", 2000), ("app/db", 10), ("top", 5)):
            running.json("PUT", f"/v1/kv/{key}", b"x" * size)
        yield running


@pytest.fixture
def saved(agent: Agent, tmp_path: Path) -> Path:
    path = tmp_path / "backup.snap"
    done = agent.cli("snapshot", "save", str(path))
    assert done.returncode == 0 and re.fullmatch(r"Saved and verified snapshot to index \d+\n", done.stdout)
    assert sorted(one.name for one in tmp_path.iterdir()) == ["backup.snap"]
    return path


def test_only_the_owner_can_read_a_snapshot(saved: Path) -> None:
    assert saved.stat().st_mode & 0o777 == 0o600


def test_inspect_reports_counts_and_sizes_by_record_type(agent: Agent, saved: Path) -> None:
    shown = json.loads(agent.cli("snapshot", "inspect", "-format=json", str(saved)).stdout)
    rows = {row["Name"]: row for row in shown["Stats"]}
    assert rows["KVS"]["Count"] == 4 and rows["KVS"]["Sum"] > 2025
    assert shown["TotalSize"] == sum(row["Sum"] for row in shown["Stats"])
    assert [row["Sum"] for row in shown["Stats"]] == sorted((row["Sum"] for row in shown["Stats"]), reverse=True)
    assert shown["Meta"]["Index"] > 0 and shown["Meta"]["Version"] == 1
    assert (shown["StatsKV"], shown["TotalSizeKV"]) == (None, 0)


@pytest.mark.parametrize(
    ("words", "groups"),
    [
        ([], {"app/web": 2, "app/db": 1, "top": 1}),
        (["-kvdepth=1"], {"app": 3, "top": 1}),
        (["-kvdepth=3"], {"app/web/a": 1, "app/web/b": 1, "app/db": 1, "top": 1}),
        (["-kvfilter=app/w"], {"app/web": 2}),
        (["-kvfilter=none"], {}),
    ],
)
def test_inspect_reports_sizes_by_key_prefix(
    agent: Agent, saved: Path, words: list[str], groups: dict[str, int]
) -> None:
    done = agent.cli("snapshot", "inspect", "-kvdetails", *words, "-format=json", str(saved))
    shown = json.loads(done.stdout)
    assert {row["Name"]: row["Count"] for row in shown["StatsKV"] or ()} == groups
    assert shown["TotalSizeKV"] == sum(row["Sum"] for row in shown["StatsKV"] or ())
    table = agent.cli("snapshot", "inspect", "-kvdetails", *words, str(saved)).stdout
    assert table.count(" Total ") == (2 if groups else 1)
    for name, count in groups.items():
        assert re.search(rf"^ {name} +{count} +\S+B$", table, re.MULTILINE)


def test_a_key_filter_without_details_only_warns(agent: Agent, saved: Path) -> None:
    done = agent.cli("snapshot", "inspect", "-kvfilter=app", str(saved))
    assert done.returncode == 0 and "Key Name" not in done.stdout and "no effect without -kvdetails" in done.stderr


@pytest.mark.parametrize(
    ("parts", "name", "expected"),
    [
        ("dc", "back.snap", "back-dc1.snap"),
        ("status,node,dc,version", "a.b.snap", f"a.b-{CONSUL_VERSION}-dc1-node1-leader.snap"),
        ("node,bogus", "back", "back-node1"),
    ],
)
def test_the_file_name_can_describe_the_agent(
    agent: Agent, tmp_path: Path, parts: str, name: str, expected: str
) -> None:
    done = agent.cli("snapshot", "save", f"-append-filename={parts}", str(tmp_path / name))
    assert done.returncode == 0 and os.listdir(tmp_path) == [expected]
    assert ("ignores 'bogus'" in done.stderr) == ("bogus" in parts)


def test_inspect_reads_raw_state_from_a_data_directory(agent: Agent, saved: Path, tmp_path: Path) -> None:
    folder = tmp_path / "snapshots" / "2-12-1"
    folder.mkdir(parents=True)
    with tarfile.open(saved) as archive:
        for name in ("state.bin", "meta.json"):
            member = archive.extractfile(name)
            assert member is not None
            (folder / name).write_bytes(member.read())
    raw = agent.cli("snapshot", "inspect", "-kvdetails", str(folder / "state.bin"))
    assert raw.stdout == agent.cli("snapshot", "inspect", "-kvdetails", str(saved)).stdout
    (folder / "meta.json").write_text('{"Index": "x"}')
    broken = agent.cli("snapshot", "inspect", str(folder / "state.bin"))
    assert broken.returncode == 1 and "meta.json does not describe a snapshot" in broken.stderr
    (folder / "meta.json").unlink()
    missing = agent.cli("snapshot", "inspect", str(folder / "state.bin"))
    assert missing.returncode == 1 and "meta.json: no such file" in missing.stderr


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["inspect"], "Missing FILE argument"),
        (["inspect", "a", "b"], "Too many arguments (expected 1, got 2)"),
        (["inspect", "-format=yaml", "a"], 'Invalid format "yaml"'),
        (["inspect", "-kvdetails", "-kvdepth=-1", "a"], "-kvdepth must not be negative"),
        (["inspect", "/nowhere"], "/nowhere: no such file"),
        (["save", "/nowhere/x.snap"], ".unverified: no such file"),
        (["save", ""], "is not the name of a file"),
        (["restore", "/nowhere"], "/nowhere: no such file"),
        (["restore", __file__], "gzip: invalid header"),
    ],
)
def test_errors_state_the_reason(agent: Agent, words: list[str], reason: str) -> None:
    done = agent.cli("snapshot", *words)
    assert done.returncode == 1 and done.stdout == "" and reason in done.stderr


def test_a_restore_brings_back_what_was_saved(agent: Agent, saved: Path) -> None:
    assert agent.cli("kv", "delete", "top").returncode == 0
    done = agent.cli("snapshot", "restore", str(saved))
    assert (done.returncode, done.stdout) == (0, "Restored snapshot\n")
    agent.until(lambda: agent.request("GET", "/v1/kv/top?raw") == (200, b"xxxxx"))


def test_an_interrupted_save_leaves_no_file(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()

        def break_off() -> None:
            connection, _ = listener.accept()
            with connection:
                connection.recv(65536)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\nonly this")

        serving = threading.Thread(target=break_off)
        serving.start()
        words = [LICTOR, "snapshot", "save", f"-http-addr={host}:{port}", "a.snap"]
        done = subprocess.run(words, cwd=tmp_path, check=False)
        serving.join()
    assert done.returncode == 1 and list(tmp_path.iterdir()) == []
