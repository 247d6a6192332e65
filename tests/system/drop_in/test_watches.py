"""What the handlers of watches, and remote commands, get and how they are run."""

import base64
import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

import pytest

from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings
from tests.system.drop_in.web_server import serve


@pytest.fixture(scope="module")
def agent(shared_lab):
    """Its watches have no token but that of the environment."""
    with mock.patch.dict(os.environ, CONSUL_HTTP_TOKEN=MANAGEMENT_TOKEN, SHELL="/bin/bash"):
        return shared_lab.start_server(acl=acl_settings(), disable_remote_exec=False)


@pytest.fixture
def output(tmp_path):
    (path := tmp_path / "output").touch()
    return path


def results(agent, output, count):
    agent.until(lambda: output.read_text().count("\n") >= count, 20)
    return [json.loads(line) for line in output.read_text().splitlines()]


@pytest.mark.parametrize("source", ["file", "command"])
def test_each_event_is_delivered_once(agent, output, source):
    with ExitStack() as stack:
        if source == "file":
            watch = {"type": "event", "name": source, "token": MANAGEMENT_TOKEN, "handler": f"cat >> {output}"}
            agent.reload(watches=[watch])
        else:
            stack.enter_context(agent.running("watch", "-type=event", f"-name={source}", f"cat >> {output}"))
        for count in (1, 2, 3):
            results(agent, output, count)
            agent.put(f"event/fire/{source}", count)
        calls = results(agent, output, 4)
    assert [[base64.b64decode(event["Payload"]) for event in call] for call in calls] == [[], [b"1"], [b"2"], [b"3"]]


def test_a_hidden_event_does_not_change_the_index(agent):
    token = agent.create_token('event "visible" { policy = "read" }')
    for name in ("visible", "hidden"):
        agent.put(f"event/fire/{name}")
        agent.until(lambda name=name: agent.get(f"event/list?name={name}"))
    headers = agent.send("GET", "event/list", token=token).headers
    assert headers["X-Consul-Index"] == agent.send("GET", "event/list?name=visible").headers["X-Consul-Index"]
    assert headers["X-Consul-Results-Filtered-By-ACLs"] == "true"


def test_a_watch_uses_the_token_and_the_shell_of_the_environment(agent, output):
    agent.put("kv/color", b"red")
    agent.reload(watches=[{"type": "key", "key": "color", "handler": f"[[ a ]] && cat >> {output}"}])
    (pair,) = results(agent, output, 1)
    assert list(pair) == ["Key", "CreateIndex", "ModifyIndex", "LockIndex", "Flags", "Value", "Session"]


def test_a_watch_may_be_stale_and_name_its_program_as_a_string(agent, output):
    program = output.with_name("with space")
    program.write_text(f"#!/bin/sh\ncat >> {output}\n")
    program.chmod(0o700)
    agent.reload(watches=[{"type": "services", "stale": True, "args": str(program)}])
    assert "consul" in results(agent, output, 1)[0]


def test_a_watch_follows_a_service_of_the_agent(agent, output):
    agent.put("agent/service/register", {"Name": "web", "Port": 1})
    agent.reload(watches=[{"type": "agent_service", "service_id": "web", "handler": f"cat >> {output}"}])
    results(agent, output, 1)
    agent.put("agent/service/register", {"Name": "web", "Port": 2})
    assert [service["Port"] for service in results(agent, output, 2)] == [1, 2]


def test_a_reload_lets_a_handler_finish(agent, output):
    wait = f"for _ in $(seq 600); do test -e {output}.go || sleep 0.05; done"
    agent.reload(watches=[{"type": "nodes", "handler": f"echo 1 >> {output}; {wait}; echo 2 >> {output}"}])
    results(agent, output, 1)
    agent.reload(watches=[])
    output.with_suffix(".go").touch()
    assert results(agent, output, 2) == [1, 2]


@pytest.mark.parametrize("key", ["path", "Path"])
def test_an_http_handler_follows_a_redirect(agent, key):
    with serve(lambda request: 200 if request.path == "/moved" else 307) as web:
        handler = {"handler_type": "http", "http_handler_config": {key: f"http://{web.address}/"}}
        agent.reload(watches=[{"type": "nodes", **handler}])
        agent.until(lambda: len(web.requests) > 1, 10)
    assert (web.requests[1].path, web.requests[1].body) == ("/moved", web.requests[0].body)


def test_watch_fails_without_an_agent(agent):
    with agent.running("watch", "-type=nodes", f"-http-addr=127.0.0.1:{free_ports(1)[0]}", "cat") as process:
        assert process.wait(20) == 1


def test_a_remote_script_is_run_by_its_interpreter(agent):
    command, environment = agent.command("exec", "-")
    script = f"#!{sys.executable} -S\nprint('result', 6 * 7)\n"
    done = subprocess.run(command, env=environment, input=script, capture_output=True, text=True, check=False)
    assert "result 42" in done.stdout


@pytest.mark.parametrize(
    ("words", "code"),
    [(["-shell=false", "/missing"], 255), (["[[ a ]] && kill -9 $$"], -1), (["-wait=900ms", "sleep 1.5"], 0)],
)
def test_a_remote_command_reports_its_end(agent, words, code):
    assert f"finished with exit code {code}\n" in agent.cli("exec", *words).stdout


def test_a_remote_command_outlives_its_agent(lab):
    server = lab.start_server(disable_remote_exec=False)
    began, stopped, ended = (server.folder / name for name in ("began", "stopped", "ended"))
    script = f"touch {began}; for i in $(seq 600); do test -e {stopped} && exec touch {ended}; sleep 0.1; done"
    with server.running("exec", script):
        server.until(began.exists)
        server.stop()
        stopped.touch()
        until(ended.exists)


def test_an_interrupt_reaches_the_handler(lictor_only, agent, tmp_path):
    """Consul passes it on, too, but not reliably."""
    began, interrupted = tmp_path / "began", tmp_path / "interrupted"
    script = f"trap 'touch {interrupted}; exit' INT; touch {began}; for i in $(seq 100); do sleep 0.1; done"
    with agent.running("watch", "-type=nodes", script) as command:
        until(began.exists)
        command.send_signal(signal.SIGINT)
        agent.until(interrupted.exists, 20)


def test_a_result_has_the_fields_and_escapes_of_the_go_client(agent, output):
    node = {"Node": "shaped", "Address": "127.0.0.1", "NodeMeta": {"z": "<", "a": ""}, "Check": {"Name": "c"}}
    agent.put("catalog/register", node | {"Service": {"Service": "portless", "Locality": {"Region": "r"}}})
    agent.reload(watches=[{"type": "service", "service": "portless", "handler": f"cat >> {output}"}])
    results(agent, output, 1)
    for part in (
        '"ID":"","Node":"shaped","Address":"127.0.0.1"',
        r'"Meta":{"a":"","z":"\u003c"}',
        '"Port":0,"Address":""',
        '"Region":"r","Zone":""',
        '"CheckID":"c","Name":"c","Status":"critical"',
    ):
        assert part in output.read_text()


def test_a_watched_prefix_is_cleaned(agent, output):
    for key in ("app/db/a", "app/dbx"):
        agent.put(f"kv/{key}", b"1")
    agent.reload(watches=[{"type": "keyprefix", "prefix": "./app//db/", "handler": f"cat >> {output}"}])
    assert [pair["Key"] for pair in results(agent, output, 1)[0]] == ["app/db/a"]


def test_an_http_handler_may_have_nulls_and_tabs(agent):
    with serve() as web:
        config = {"path": f"http://{web.address}/", "tls_skip_verify": None, "header": {"A": None, "B": ["x\ty"]}}
        agent.reload(watches=[{"type": "nodes", "handler_type": "http", "http_handler_config": config}])
        assert agent.until(lambda: web.requests)[0].headers["B"] == "x\ty"


def start_job(agent, script):
    """Announce a script as another client might, in lower case and without a prefix; returns the node's folder."""
    session = agent.put("session/create")["ID"]
    agent.put(f"kv/{session}/job", {"script": base64.b64encode(script).decode(), "wait": 200_000_000})
    agent.put("event/fire/_rexec", {"prefix": "", "session": session})
    return f"kv/{session}/{agent.settings['node_name']}"


def test_a_remote_script_may_be_compiled_or_delete_itself(agent):
    for script in (Path(shutil.which("true")).read_bytes(), b'test -x "$0" && rm "$0"'):
        path = f"{start_job(agent, script)}/exit?raw"
        assert agent.until(lambda path=path: agent.send("GET", path).text, 20) == "0"


def test_a_remote_command_that_redirects_its_output_sends_heartbeats(agent, output):
    script = f"exec >/dev/null 2>&1; for _ in $(seq 400); do test -e {output} && sleep 0.05; done"
    folder = start_job(agent, script.encode())
    agent.until(lambda: agent.get(f"{folder}/out/00002"), 20)
    output.unlink()
