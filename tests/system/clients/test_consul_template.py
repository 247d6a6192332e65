"""consul-template renders files from lictor's data, and renders them again when it changes."""

from __future__ import annotations

import json
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.process import Agent, dev_agent
from tests.support.waiting import until
from tests.system.clients.go_build import build

PROGRAM = Path(__file__).with_name("consul_template")
MODULE = "github.com/hashicorp/consul-template"
TEMPLATE = """\
key={{ key "app/limit" }} default={{ keyOrDefault "app/none" "7" }} exists={{ keyExists "app/limit" }}
{{ range ls "app/flags" }}flag {{ .Key }}={{ .Value }}
{{ end }}{{ range tree "app" }}tree {{ .Key }}
{{ end }}{{ range service "web" -}}
web {{ .ID }} {{ .Address }}:{{ .Port }} {{ .Tags | join "," }} {{ .ServiceMeta.team }}
{{ end }}{{ range service "v2.web|any" }}any {{ .ID }} {{ .Status }}
{{ end }}{{ range services }}service {{ .Name }}
{{ end }}{{ range nodes }}node {{ .Node }}
{{ end }}{{ with node }}here {{ .Node.Node }}
{{ end }}{{ range datacenters }}dc {{ . }}
{{ end }}{{ range caRoots }}root {{ .Active }}
{{ end }}"""
IN_NAMESPACES = """\
{{ key "limit" }} {{ key "limit?ns=staging" }} {{ key "limit?ns=default&partition=default" }} \
{{ range ls "/?ns=staging" }}{{ .Key }}{{ end }} {{ range services "?ns=staging" }}{{ .Name }}{{ end }} \
{{ range service "web" }}{{ .Port }}{{ end }} {{ range service "web?ns=staging" }}{{ .Port }}{{ end }}"""
DEDUPLICATED = """{{ range service "web" }}{{ .ID }} {{ end }}"""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """consul-template, built from its module."""
    return build(PROGRAM, MODULE, tmp_path_factory.mktemp("built") / "consul-template")


def stop(process: subprocess.Popen[bytes]) -> None:
    """Stop consul-template with its shutdown signal."""
    process.send_signal(signal.SIGINT)
    try:
        process.wait(60)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def register(agent: Agent, identity: str, port: int, tags: list[str], query: str = "") -> None:
    """Register a healthy instance of `web`."""
    check = {"CheckID": identity, "TTL": "1h", "Status": "passing"}
    body = {"ID": identity, "Name": "web", "Port": port, "Address": "127.0.0.1", "Tags": tags, "Check": check}
    agent.json("PUT", f"/v1/agent/service/register{query}", {**body, "Meta": {"team": "green"}})


@pytest.mark.timeout(1000)
def test_rendered_files_track_changes(tmp_path: Path, program: Path) -> None:
    with dev_agent(tmp_path / "agent") as agent:
        for key, value in (("limit", b"10"), ("flags/a", b"on"), ("flags/b", b"off"), ("deep/er/c", b"")):
            agent.json("PUT", f"/v1/kv/app/{key}", value)
        register(agent, "web-1", 81, ["v1", "x"])
        register(agent, "web-2", 82, ["v2"])
        agent.until(lambda: len(agent.json("GET", "/v1/health/service/web?passing")) == 2)
        source, target = tmp_path / "in.tpl", tmp_path / "out.txt"
        source.write_text(TEMPLATE)
        config = {
            "consul": {"address": f"127.0.0.1:{agent.ports['http']}"},
            "wait": {"min": "0s", "max": "1s"},
            "template": [{"source": str(source), "destination": str(target)}],
        }
        file, log = tmp_path / "config.json", tmp_path / "log.txt"
        file.write_text(json.dumps(config))
        with log.open("wb") as output:
            process = subprocess.Popen([program, f"-config={file}"], stdout=output, stderr=subprocess.STDOUT)

        def wait_for_lines(*lines: str, without: str = "\0") -> None:
            def is_rendered() -> bool:
                text = target.read_text()
                return set(lines) <= set(text.splitlines()) and without not in text

            def logs() -> str:
                return f"{target.read_text() if target.exists() else ''}\n{log.read_text()[-3000:]}"

            until(
                is_rendered,
                what=f"{lines} without {without!r}",
                logs=logs,
                has_failed=lambda: process.poll() is not None,
            )

        try:
            wait_for_lines("key=10 default=7 exists=true", "flag a=on", "flag b=off", "tree flags/a", "tree deep/er/c")
            wait_for_lines("web web-1 127.0.0.1:81 v1,x green", "web web-2 127.0.0.1:82 v2 green", "any web-2 passing")
            wait_for_lines("service web", "service consul", "node node1", "here node1", "dc dc1", "root true")
            agent.json("PUT", "/v1/kv/app/limit", b"11")
            agent.json("DELETE", "/v1/kv/app/flags/b")
            wait_for_lines("key=11 default=7 exists=true", without="flag b=")
            agent.json("PUT", "/v1/agent/check/fail/web-2")
            wait_for_lines("any web-2 critical", without="web web-2 127")
            agent.json("PUT", "/v1/kv/app/none", b"8")
            agent.json("PUT", "/v1/agent/service/deregister/web-1")
            wait_for_lines("key=11 default=8 exists=true", without="web web-1")
            register(agent, "web-3", 83, ["v3"])
            wait_for_lines("web web-3 127.0.0.1:83 v3 green")
        finally:
            stop(process)


@pytest.mark.timeout(1000)
def test_deduplicated_instances_share_one_reader(tmp_path: Path, program: Path) -> None:
    """With `deduplicate` the one that holds a lock in the key-value store reads, and the others take its results."""
    with dev_agent(tmp_path / "agent") as agent:
        register(agent, "web-1", 81, [])
        source = tmp_path / "in.tpl"
        source.write_text(DEDUPLICATED)
        processes, targets = [], []
        try:
            for number in range(2):
                host = tmp_path / f"host{number}"
                host.mkdir()
                targets.append(host / "out.txt")
                config = {
                    "consul": {"address": f"127.0.0.1:{agent.ports['http']}"},
                    "deduplicate": {"enabled": True},
                    # They share templates with the same source and destination.
                    "template": [{"source": str(source), "destination": "out.txt"}],
                }
                file = host / "config.json"
                file.write_text(json.dumps(config))
                command = [program, f"-config={file}"]
                with (host / "log.txt").open("wb") as output:
                    processes.append(subprocess.Popen(command, cwd=host, stdout=output, stderr=output))
            agent.until(lambda: all(target.read_text() == "web-1 " for target in targets))

            def shared() -> bool:
                (row,) = agent.json("GET", "/v1/kv/consul-template/dedup/?recurse")
                sessions = {one["ID"] for one in agent.json("GET", "/v1/session/list")}
                return row["Key"].endswith("/data") and row["Session"] in sessions and len(sessions) == 2

            agent.until(shared)
            register(agent, "web-2", 82, [])
            agent.until(lambda: all(target.read_text() == "web-1 web-2 " for target in targets), 60)
        finally:
            for process in processes:
                stop(process)


@pytest.mark.timeout(1000)
def test_queries_read_the_configured_namespace_unless_they_name_another(tmp_path: Path, program: Path) -> None:
    with dev_agent(tmp_path / "agent") as agent:
        for port, namespace in enumerate(("default", "prod", "staging"), 80):
            agent.json("PUT", "/v1/namespace", {"Name": namespace})
            agent.json("PUT", f"/v1/kv/limit?ns={namespace}", namespace.encode())
            register(agent, "web", port, [], f"?ns={namespace}")
        file, target = tmp_path / "config.json", tmp_path / "out.txt"
        config = {
            "consul": {"address": f"127.0.0.1:{agent.ports['http']}", "namespace": "prod"},
            "template": [{"contents": IN_NAMESPACES, "destination": str(target)}],
        }
        file.write_text(json.dumps(config))
        process = subprocess.Popen([program, f"-config={file}"])
        try:
            agent.until(lambda: target.read_text() == "prod staging default limit web 81 82")
            agent.json("PUT", "/v1/kv/limit?ns=prod", b"changed")
            register(agent, "web", 83, [], "?ns=staging")
            agent.until(lambda: target.read_text() == "changed staging default limit web 81 83")
        finally:
            stop(process)
