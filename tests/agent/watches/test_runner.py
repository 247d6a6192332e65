"""`watch`: what each type requests, and handlers that run on every change and only then."""

import asyncio
import json
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.config.definitions.watch_types import InvalidWatch, create_query
from agent.config.definitions.watches import parse_watch
from agent.watches.runner import run_handler
from agent.watches.watch import Watch
from tests.support.process import Agent, dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent")) as running:
        yield running


@pytest.mark.parametrize(
    ("kind", "given", "path", "params"),
    [
        ("key", {"key": "/a/b"}, "/v1/kv/a/b", {}),
        ("keyprefix", {"prefix": "a/"}, "/v1/kv/a/", {"recurse": True}),
        ("services", {}, "/v1/catalog/services", {}),
        ("nodes", {}, "/v1/catalog/nodes", {}),
        ("service", {"service": "web", "tag": ["a"]}, "/v1/health/service/web", {"tag": ["a"], "passing": False}),
        ("service", {"service": "web", "passingonly": "T"}, "/v1/health/service/web", {"tag": [], "passing": True}),
        ("checks", {}, "/v1/health/state/any", {}),
        ("checks", {"state": "critical"}, "/v1/health/state/critical", {}),
        ("checks", {"service": "web"}, "/v1/health/checks/web", {}),
        ("event", {"name": "deploy"}, "/v1/event/list", {"name": "deploy"}),
    ],
)
def test_each_watch_type_sends_the_expected_request(
    kind: str, given: dict[str, object], path: str, params: dict[str, object]
) -> None:
    assert create_query(kind, given)[:2] == (path, params)


@pytest.mark.parametrize(
    ("kind", "given", "reason"),
    [
        ("", {}, "type must be specified"),
        ("connect_roots", {}, "Unsupported watch type: connect_roots"),
        ("key", {}, "a single key"),
        ("key", {"key": "a", "prefix": "b", "name": "c"}, r"Invalid parameters: \[name prefix\]"),
        ("service", {}, "a single service"),
        ("service", {"service": "a", "passingonly": "x"}, "passingonly"),
        ("key", {"key": "a", "filter": "x == y"}, "filter"),
        ("checks", {"service": "a", "state": "any"}, "service and state"),
    ],
)
def test_invalid_watches_are_rejected(kind: str, given: dict[str, object], reason: str) -> None:
    with pytest.raises(InvalidWatch, match=reason):
        create_query(kind, given)


def test_an_index_that_goes_backwards_is_reset() -> None:
    watch = Watch(create_query("services", {}))
    for index, expected in ((7, {"index": 7}), (9, {"index": 9}), (5, {})):
        watch.on_response(200, b"{}", index)
        assert watch.params == expected


async def test_a_handler_that_does_not_answer_is_named_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        settings = {"path": f"http://127.0.0.1:{silent.getsockname()[1]}/", "timeout": "50ms"}
        watch = parse_watch({"type": "key", "key": "a", "handler_type": "http", "http_handler_config": settings})
        await run_handler(watch, b"{}", 1)
    assert "type=key error=timeout" in caplog.text


def test_without_a_command_the_view_is_shown_once(agent: Agent) -> None:
    agent.json("PUT", "/v1/kv/once", b"x")
    shown = json.loads(agent.cli("watch", "-type=key", "-key=once").stdout)
    assert (shown["Key"], shown["Value"], shown["Session"]) == ("once", "eA==", "")
    refused = agent.cli("watch", "-type=nodes", "-datacenter=nowhere")
    assert refused.returncode == 1 and "No path to datacenter" in refused.stderr


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def test_a_handler_runs_on_every_change_of_what_is_watched(agent: Agent, tmp_path: Path) -> None:
    seen = tmp_path / "seen"
    with agent.running(
        "watch", "-type=keyprefix", "-prefix=w/", f"cat >> {seen}; echo $CONSUL_INDEX >> {seen}.i"
    ) as one:
        agent.until(lambda: lines(seen) == ["null"])
        agent.json("PUT", "/v1/kv/elsewhere", b"x")
        agent.json("PUT", "/v1/kv/w/a", b"1")
        agent.until(lambda: len(lines(seen)) == 2)
        agent.json("PUT", "/v1/kv/w/a", b"2")
        agent.until(lambda: len(lines(seen)) == 3)
        agent.json("DELETE", "/v1/kv/w/?recurse")
        agent.until(lambda: len(lines(seen)) == 4)
        one.send_signal(signal.SIGINT)
        assert one.wait(60) == 0
    shown = [json.loads(line) for line in lines(seen)]
    assert [row and row[0]["Value"] for row in shown] == [None, "MQ==", "Mg==", None]
    indexes = [int(line) for line in lines(tmp_path / "seen.i")]
    assert indexes == sorted(set(indexes))


def test_services_checks_and_events_wake_their_handlers(agent: Agent, tmp_path: Path) -> None:
    seen = {kind: tmp_path / kind for kind in ("service", "checks", "event")}
    words = {
        "service": ("-type=service", "-service=watched", "-passingonly=true"),
        "checks": ("-type=checks", "-state=critical"),
        "event": ("-type=event", "-name=deploy"),
    }
    with (
        agent.running("watch", *words["service"], f"cat >> {seen['service']}"),
        agent.running("watch", *words["checks"], f"cat >> {seen['checks']}"),
        agent.running("watch", *words["event"], f"cat >> {seen['event']}"),
    ):
        for path in seen.values():
            agent.until(lambda path=path: lines(path))  # type: ignore[misc]
        definition = {"Name": "watched", "Port": 1, "Check": {"TTL": "1h", "Status": "passing"}}
        agent.json("PUT", "/v1/agent/service/register", definition)
        agent.until(lambda: "watched" in lines(seen["service"])[-1])
        agent.json("PUT", "/v1/agent/check/fail/service:watched")
        agent.until(lambda: lines(seen["service"])[-1] == "[]")
        agent.until(lambda: "service:watched" in lines(seen["checks"])[-1])
        assert agent.cli("event", "-name=deploy", "now").returncode == 0
        agent.until(lambda: "deploy" in lines(seen["event"])[-1])
    check = json.loads(lines(seen["checks"])[-1])[0]
    assert check["Definition"]["Interval"] == "0s" and "Timeout" not in check


def test_arguments_after_the_flags_are_the_command(agent: Agent, tmp_path: Path) -> None:
    quoted = tmp_path / "a $HOME"
    with agent.running("watch", "-type=nodes", "-shell=false", "cp", "--", "/dev/stdin", str(quoted)) as one:
        agent.until(quoted.exists)
        one.terminate()
        assert one.wait(60) == 0


@pytest.mark.parametrize(
    ("words", "reason"),
    [(("exit 3",), "exit status 3"), (("-shell=false", "/nowhere/command"), "no such file")],
)
def test_a_handler_that_fails_ends_the_watch(agent: Agent, words: tuple[str, ...], reason: str) -> None:
    ended: subprocess.CompletedProcess[str] = agent.cli("watch", "-type=nodes", *words)
    assert ended.returncode == 1 and "Error executing handler" in ended.stderr and reason in ended.stderr


def test_404_is_a_result_only_for_keys() -> None:
    assert Watch(create_query("key", {"key": "a"})).on_response(404, b"", 1).data == b"null\n"
    assert Watch(create_query("service", {"service": "a"})).on_response(404, b"", 0).error


async def test_the_response_of_a_handler_is_read_to_its_end(caplog: pytest.LogCaptureFixture) -> None:
    async def break_off(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"{}")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9000\r\n\r\n" + b"x" * 8000)
        writer.close()

    async with await asyncio.start_server(break_off, "127.0.0.1") as server:
        settings = {"path": f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"}
        await run_handler(parse_watch({"type": "nodes", "http_handler_config": settings}), b"{}", 1)
    assert "Failed to run watch handler" in caplog.text
