"""`config apply` and `config write` with files of several entries, against a real agent."""

import json
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest

from agent.cli.commands.config.documents import read_documents
from agent.cli.run import run
from mesh.identity.agent_ca import create_authority
from tests.support.process import Agent, dev_agent

RESOLVER = 'Kind = "service-resolver"\nName = "%s"\nSubsets = { v2 = { Filter = "Service.Meta.version == 2" } }\n'
SPLIT = """
apiVersion: split.smi-spec.io/v1alpha2
kind: TrafficSplit
metadata: {name: %s}
spec:
  service: %s
  backends:
  - {service: %s-new, weight: 5}
"""


class Done(NamedTuple):
    code: int
    out: str
    err: str


Command = Callable[..., Done]


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("apply")) as made:
        yield made


@pytest.fixture
def config(agent: Agent, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Iterator[Command]:
    """Runs `config …`; the cluster has no entries before and after."""
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"http://127.0.0.1:{agent.ports['http']}")

    def call(*words: object) -> Done:
        code = run(["config", *map(str, words)])
        return Done(code, *capsys.readouterr())

    yield call
    kinds = ("service-router", "service-splitter", "service-resolver", "service-defaults", "inline-certificate")
    for kind in kinds:
        for one in agent.json("GET", f"/v1/config/{kind}"):
            agent.json("DELETE", f"/v1/config/{kind}/{one['Name']}")


def put(folder: Path, **files: str) -> Path:
    """Write files by name; __ stands for the dot."""
    folder.mkdir(exist_ok=True)
    for name, text in files.items():
        (folder / name.replace("__", ".")).write_text(text)
    return folder


def test_a_directory_is_applied_once(agent: Agent, config: Command, tmp_path: Path) -> None:
    folder = put(tmp_path, web__hcl=RESOLVER % "web", web__YAML=SPLIT % ("web", "web", "web"))
    shown = config("apply", "-dry-run", "-exit-code", folder)
    assert shown.code == 2 and "+ service-splitter/web (new)\n" in shown.out
    assert agent.json("GET", "/v1/config/service-resolver") == []
    done = config("apply", folder)
    assert (done.code, done.err) == (0, "")
    assert done.out.endswith("4 written, 0 removed, 0 unchanged\n")
    again = config("apply", "-dry-run", "-exit-code", folder)
    assert again == (0, "0 would be written, 0 would be removed, 4 unchanged\n", "")


def test_only_what_was_applied_is_pruned(agent: Agent, config: Command, tmp_path: Path) -> None:
    agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "by-hand", "Protocol": "http"})
    mine = put(tmp_path / "mine", a__hcl=RESOLVER % "a", b__hcl=RESOLVER % "b")
    theirs = put(tmp_path / "theirs", c__hcl=RESOLVER % "c")
    assert config("apply", mine).code == config("apply", "-owner=them", theirs).code == 0
    (mine / "b.hcl").unlink()
    left = config("apply", mine)
    assert "Kept, although no file contains them any more (-prune removes them): service-resolver/b\n" in left.out
    pruned = config("apply", "-prune", mine)
    assert pruned.out == "- service-resolver/b (removed)\n0 written, 1 removed, 1 unchanged\n"
    assert [one["Name"] for one in agent.json("GET", "/v1/config/service-resolver")] == ["a", "c"]
    assert len(agent.json("GET", "/v1/config/service-defaults")) == 1

    changed = put(tmp_path / "mine", c__hcl=(RESOLVER % "c").replace("2", "3"))
    refused = config("apply", changed)
    assert refused.code == 1 and "service-resolver/c was applied with -owner=them; -force takes it over" in refused.err
    assert config("apply", "-force", changed).code == 0


def test_entries_are_applied_in_an_order_that_keeps_them_valid(config: Command, tmp_path: Path) -> None:
    """No service may lose its protocol before its splitter has gone, nor get the splitter first."""
    folder = put(tmp_path, web__yaml=SPLIT % ("web", "web", "web") + "  - {service: web, weight: 5}\n")
    assert config("apply", folder).code == 0
    (folder / "web.yaml").write_text("- {Kind: service-defaults, Name: web, Protocol: tcp}\n")
    impossible = config("apply", folder)
    assert impossible.code == 1
    assert 'service-defaults/web: discovery chain "web" uses inconsistent protocols' in impossible.err
    done = config("apply", "-prune", folder)
    assert done.code == 0 and done.out.index("- service-splitter/web") < done.out.index("~ service-defaults/web")
    assert '    -  "Protocol": "http"\n    +  "Protocol": "tcp"\n' in done.out


def test_documents_change_only_their_part_of_an_entry(agent: Agent, config: Command, tmp_path: Path) -> None:
    own = {
        "Kind": "service-defaults",
        "Name": "web",
        "Protocol": "grpc",
        "MaxInboundConnections": 7,
        "Meta": {"a": "b"},
    }
    agent.json("PUT", "/v1/config", own)
    agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web-new", "Protocol": "grpc"})
    folder = put(tmp_path, web__yaml=SPLIT % ("web", "web", "web"))
    assert config("write", folder / "web.yaml").out == "Config entry written: service-splitter/web\n" + "".join(
        f"Config entry unchanged: service-defaults/{name}\n" for name in ("web", "web-new")
    )
    assert (
        config("apply", folder).code == config("apply", "-prune", put(tmp_path / "b", c__hcl=RESOLVER % "c")).code == 0
    )
    found = agent.json("GET", "/v1/config/service-defaults/web")
    assert {name: found[name] for name in own} == own


def test_errors_name_the_file_and_line(agent: Agent, config: Command, tmp_path: Path) -> None:
    folder = put(tmp_path, a__yaml=(SPLIT % ("web", "web", "web")).replace("weight: 5", "weight: many, port: 1"))
    refused = config("apply", folder)
    assert refused.code == 1
    assert refused.err.splitlines() == [
        f"{folder}/a.yaml:8: TrafficSplit default/web: spec.backends[0].weight must be a number",
        "1 problem in the documents, so nothing was done",
    ]
    (folder / "a.yaml").write_text("a: 1\n b: 2\n")
    assert f"Failed to load {folder}/a.yaml: line 2, column 3: " in config("apply", folder).err
    (folder / "a.yaml").write_text('{"Kind": "service-defaults", "Name": "a", "Colour": "red"}')
    assert config("apply", folder).err.startswith(
        f'{folder}/a.yaml:1: service-defaults a: is not valid: invalid config key "Colour"\n'
    )
    assert "has no entries: no files that end in" in config("apply", put(tmp_path / "empty")).err
    assert agent.json("GET", "/v1/config/service-defaults") == []


def test_unsupported_settings_cause_a_warning_or_an_error(config: Command, tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.write_text((SPLIT % ("web", "web", "web")).replace("weight: 5", "weight: 5, colour: red"))
    told = f"{file}:8: TrafficSplit default/web: spec.backends[0].colour has no counterpart\n"
    strict = config("write", "-strict", file)
    assert (strict.code, strict.out) == (1, "") and strict.err.startswith(told)
    done = config("write", file)
    assert (done.code, done.err) == (0, told)


def test_entries_generated_from_documents_can_be_deleted(agent: Agent, config: Command, tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    pod = "---\n{apiVersion: v1, kind: Pod, metadata: {name: web}}\n"
    file.write_text(SPLIT % ("web", "web", "web") + pod)
    assert "Pod default/web: is registered with agents, not written" in config("write", file).err
    assert sorted(config("delete", f"-filename={file}").out.splitlines()) == [
        f"Config entry deleted: {name}"
        for name in ("service-defaults/web", "service-defaults/web-new", "service-splitter/web")
    ]
    assert agent.json("GET", "/v1/config/service-defaults") == []
    file.write_text(pod)
    assert config("apply", "-prune", file) == (
        1,
        "",
        f"{file}:2: Pod default/web: is registered with agents, not written\n"
        "No configuration entries or documents found\n",
    )


def test_documents_that_differ_only_in_their_groups_are_listed_with_them(config: Command, tmp_path: Path) -> None:
    file, groups = tmp_path / "routes.yaml", ("gateway.networking.k8s.io", "policy.linkerd.io")
    body = "kind: HTTPRoute\nmetadata: {name: twin}\nspec: {parentRefs: [{kind: Service, group: core, name: twin}]}\n"
    file.write_text("---\n".join(f"apiVersion: {group}/v1\n{body}" for group in groups))
    assert config("write", file).code == 0
    assert all(f"HTTPRoute.{group} default/twin: " in config("list", "-documents").out for group in groups)
    assert config("delete", f"-filename={file}").code == 0


def test_keys_are_deleted_with_their_document(agent: Agent, config: Command, tmp_path: Path) -> None:
    """The document's own intentions refer to the keys, so they cannot be deleted separately."""
    file = tmp_path / "login.yaml"
    file.write_text("""
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login}
spec: {selector: {matchLabels: {app: web}}, jwtRules: [{issuer: i, jwksUri: "https://login.example/keys"}]}
""")
    assert config("write", file).code == 0
    made = "jwt-provider/login, service-defaults/web, workload-policy/login.default.requestauthentication"
    assert f"RequestAuthentication default/login: {made}\n" in config("list", "-documents").out
    done = config("delete", "-kind=jwt-provider", "-name=login")
    assert (done.code, sorted(done.out.splitlines())) == (
        0,
        [
            f"Config entry deleted: {name}"
            for name in (
                "jwt-provider/login",
                "service-defaults/web",
                "workload-policy/login.default.requestauthentication",
            )
        ],
    )
    body = {"Kind": "jwt-provider", "Name": "own", "JSONWebKeySet": {"Remote": {"URI": "https://login.example/keys"}}}
    agent.json("PUT", "/v1/config", body)
    source = {"Name": "a", "Action": "allow"}
    asked = {"Providers": [{"Name": "own"}]}
    agent.json("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "db", "JWT": asked, "Sources": [source]})
    assert "referenced by an intention" in config("delete", "-kind=jwt-provider", "-name=own").err
    for name in ("service-intentions/db", "jwt-provider/own"):
        agent.json("DELETE", f"/v1/config/{name}")


def test_the_output_of_a_dry_run_can_be_written(config: Command, tmp_path: Path) -> None:
    folder = put(tmp_path, web__yaml=SPLIT % ("web", "web", "web"))
    shown = config("write", "-dry-run", folder / "web.yaml")
    assert [one["Kind"] for one in json.loads(shown.out)] == [
        "service-defaults",
        "service-defaults",
        "service-splitter",
    ]
    (folder / "entries.json").write_text(shown.out)
    assert config("write", folder / "entries.json").out.count("Config entry written: ") == 3


def test_private_keys_are_not_shown(config: Command, tmp_path: Path) -> None:
    def entry() -> str:
        certificate, key = create_authority(time.time(), 30)
        return json.dumps({"Kind": "inline-certificate", "Name": "web", "Certificate": certificate, "PrivateKey": key})

    folder = put(tmp_path, web__json=entry())
    first = config("apply", folder)
    put(tmp_path, web__json=entry())
    second = config("apply", folder)
    assert first.code == second.code == 0
    assert '    +  "PrivateKey": "(hidden)"' in first.out
    assert '    +  "PrivateKey": "(hidden, another one)"' in second.out
    assert "PRIVATE KEY" not in first.out + second.out


@pytest.mark.parametrize(
    ("text", "kinds"),
    [
        ('Kind = "mesh"\nMeta { a = <<EOF\n-----BEGIN X-----\n[a]\nb: c\nEOF\n}', ["mesh"]),
        ('# kind: VirtualService\n\nKind = "mesh"\n', ["mesh"]),
        ('{"Kind": "mesh"}', ["mesh"]),
        ("# comment\n\n---\nKind: mesh\n---\nKind: proxy-defaults\n", ["mesh", "proxy-defaults"]),
        ("Kind: mesh\n", ["mesh"]),
        (' [{"Kind": "mesh"}, {"Kind": "proxy-defaults"}]', ["mesh", "proxy-defaults"]),
        ('{"kind": "List", "apiVersion": "v1", "items": [{"kind": "A"}, {"kind": "B"}]}', ["A", "B"]),
    ],
    ids=["heredoc", "comment", "json", "several", "yaml", "list", "kubectl"],
)
def test_a_files_format_is_detected_from_its_first_characters(text: str, kinds: list[str], tmp_path: Path) -> None:
    (tmp_path / "entry").write_text(text)
    found = read_documents(str(tmp_path / "entry"))
    assert [one.value.get("Kind") or one.value["kind"] for one in found] == kinds


def test_a_lost_connection_advises_to_repeat_the_command(tmp_path, capsys) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))

    (tmp_path / "web.hcl").write_text('Kind = "service-defaults"\nName = "web"')
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        assert run(["config", "apply", f"-http-addr=127.0.0.1:{server.server_port}", "-owner=a", str(tmp_path)]) == 1
    assert "A part of the change may be written: repeat the command." in capsys.readouterr().err
