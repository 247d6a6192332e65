"""The requests that commands send, flag by flag, against an API that records them."""

import base64
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from agent.cli.commands.connect.expose import add_service
from agent.cli.completion import find_suggestions
from agent.cli.errors import CommandError
from agent.cli.run import run

asked: list[tuple[str, Any]] = []
answers: dict[str, Any] = {}


class Handler(BaseHTTPRequestHandler):
    def answer(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        asked.append((f"{self.command} {self.path}", json.loads(body) if body[:1] in (b"{", b"[") else body))
        found = answers.get(f"{self.command} {self.path.partition('?')[0]}", "404")
        raw = b"not here" if found == "404" else json.dumps(found).encode()
        self.send_response(404 if found == "404" else 200)
        self.send_header("Content-Length", str(len(raw)))
        self.end_headers()
        self.wfile.write(raw)

    do_GET = do_PUT = do_POST = do_DELETE = answer

    def log_message(self, *arguments: object) -> None:
        """Suppress logging."""


@pytest.fixture(autouse=True)
def api(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    asked.clear()
    answers.clear()
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"127.0.0.1:{server.server_address[1]}")
    yield
    server.shutdown()
    server.server_close()


@pytest.mark.parametrize(
    ("line", "question"),
    [
        ("kv get -stale -datacenter=dc2 a/é", "GET /v1/kv/a/%C3%A9?dc=dc2&stale="),
        ("kv get -keys -separator=- a", "GET /v1/kv/a?keys=&separator=-"),
        ("kv put -cas -modify-index=0 -flags=3 a b", "PUT /v1/kv/a?flags=3&cas=0"),
        ("kv put -release -session=s a", "PUT /v1/kv/a?release=s"),
        ("kv put -acquire -session=s a", "PUT /v1/kv/a?acquire=s"),
        ("kv delete -recurse -namespace=n -partition=p a", "DELETE /v1/kv/a?recurse=&ns=n&partition=p"),
        ("kv delete -cas -modify-index=9 a", "DELETE /v1/kv/a?cas=9"),
        ("join -wan 10.0.0.1", "PUT /v1/agent/join/10.0.0.1?wan=1"),
        ("force-leave -prune -wan n1.dc1", "PUT /v1/agent/force-leave/n1.dc1?prune=&wan=1"),
        ("members -wan", "GET /v1/agent/members?wan=1&segment=_all"),
        (
            "catalog nodes -near=_agent -node-meta=a=b -node-meta=c=d=e -filter=x==y",
            "GET /v1/catalog/nodes?near=_agent&node-meta=a%3Ab&node-meta=c%3Ad%3De&filter=x%3D%3Dy",
        ),
        ("catalog nodes -service=web", "GET /v1/catalog/service/web"),
        ("catalog services -node=n1", "GET /v1/catalog/node/n1"),
        ("catalog services -node-meta=a=b", "GET /v1/catalog/services?node-meta=a%3Ab"),
        ("event -name=x -service=web -tag=a -node=n", "PUT /v1/event/fire/x?node=n&service=web&tag=a"),
        (
            "connect envoy -bootstrap -proxy-id=web-proxy -node-name=n1",
            "GET /v1/catalog/node-services/n1?merge-central-config=",
        ),
        ("connect tap -status=5xx a/é", "GET /v1/agent/connect/tap/a/%C3%A9?status=5xx"),
        ("maint -enable -service=web -reason=r", "PUT /v1/agent/service/maintenance/web?enable=true&reason=r"),
        ("maint -disable", "PUT /v1/agent/maintenance?enable=false"),
        ("monitor -log-level=debug -log-json", "GET /v1/agent/monitor?loglevel=debug&logjson="),
        ("operator raft remove-peer -id=x", "DELETE /v1/operator/raft/peer?id=x"),
        ("operator raft list-peers -stale", "GET /v1/operator/raft/configuration?stale="),
        ("keyring -list -local-only -relay-factor=3", "GET /v1/operator/keyring?relay-factor=3&local-only=true"),
        ("config read -kind=mesh -name=mesh", "GET /v1/config/mesh/mesh"),
        ("config delete -kind=mesh -name=mesh -cas -modify-index=4", "DELETE /v1/config/mesh/mesh?cas=4"),
        ("intention check default/a b", "GET /v1/connect/intentions/check?source=default%2Fa&destination=b"),
        ("intention match -source a", "GET /v1/connect/intentions/match?by=source&name=a&enforces-policies="),
        ("snapshot save -stale x.snap", "GET /v1/snapshot?stale="),
        ("watch -type=checks -state=warning", "GET /v1/health/state/warning"),
        (
            "watch -type=service -service=w -tag=a -tag=b -passingonly=true",
            "GET /v1/health/service/w?tag=a&tag=b&passing=",
        ),
        ("members -filter=Name==a", "GET /v1/agent/members?segment=_all&filter=Name%3D%3Da"),
        ("watch -type=services -filter=a==b", "GET /v1/catalog/services?filter=a%3D%3Db"),
        ("watch -type=nodes -filter=a==b", "GET /v1/catalog/nodes?filter=a%3D%3Db"),
        ("watch -type=service -service=w -filter=a==b", "GET /v1/health/service/w?filter=a%3D%3Db"),
        ("watch -type=checks -filter=a==b", "GET /v1/health/state/any?filter=a%3D%3Db"),
        ("watch -type=keyprefix -prefix=/a", "GET /v1/kv/a?recurse="),
    ],
)
def test_commands_send_the_expected_requests(
    line: str, question: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    run(line.split())
    assert question in [one for one, _ in asked]


def test_checks_and_a_sidecar_are_registered_from_flags() -> None:
    answers["PUT /v1/agent/service/register"] = None
    line = (
        "services register -name=web -port=80 -address=::1 -check-http=/up -check-tcp -check-ttl=1m -upstream=db:5432"
    )
    assert run(line.split()) == 0
    assert asked[-1][1]["Checks"] == [
        {"HTTP": "http://[::1]:80/up", "Interval": "10s"}, {"TCP": "[::1]:80", "Interval": "10s"}, {"TTL": "1m0s"},
    ]  # fmt: skip
    (upstream,) = asked[-1][1]["Connect"]["SidecarService"]["Proxy"]["Upstreams"]
    assert (upstream["DestinationName"], upstream["LocalBindPort"]) == ("db", 5432)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("-name=web -check-http=/up", "-check-http requires -port"),
        ("-name=web -port=80 -check-http=up", "a path such as /health"),
        ("-name=web -check-ttl=0s", "positive duration"),
        ("-name=web -check-ttl=5s -check-interval=1s", "requires -check-http or -check-tcp"),
        ("-name=web -upstream=db", "-upstream"),
        ("-name=web -port=80 -upstream=db:80", "has this port"),
        ("-name=web -upstream=db:81 -upstream=api:81", "has this port"),
        ("-sidecar web.hcl", "not both"),
    ],
)
def test_invalid_checks_and_upstreams_register_nothing(
    words: str, reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["services", "register", *words.split()]) == 1
    assert reason in capsys.readouterr().err and not asked


def test_a_service_is_registered_from_flags(capsys: pytest.CaptureFixture[str]) -> None:
    answers["PUT /v1/agent/service/register"] = None
    line = "services register -name=web -id=w1 -port=80 -address=10.0.0.1 -tag=a -tag=b -meta=k=v=w"
    addresses = ["-tagged-address=lan=[::1]:80", "-tagged-address=wan=example.com", "-tagged-address=v6=fe80::1"]
    assert run([*line.split(), *addresses]) == 0
    assert asked[-1][1] == {
        "Name": "web", "ID": "w1", "Port": 80, "Address": "10.0.0.1", "Tags": ["a", "b"], "Meta": {"k": "v=w"},
        "TaggedAddresses": {
            "lan": {"Address": "::1", "Port": 80}, "wan": {"Address": "example.com", "Port": 0},
            "v6": {"Address": "fe80::1", "Port": 0},
        },
    }  # fmt: skip
    for wrong in ("lan=", "lan=a:b", "lan=a:70000"):
        assert run(["services", "register", "-name=web", f"-tagged-address={wrong}"]) == 1
        assert f"-tagged-address={wrong}" in capsys.readouterr().err


def test_intention_commands_send_the_expected_requests(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    answers["POST /v1/connect/intentions"] = {"ID": "i"}
    exact = "/v1/connect/intentions/exact"
    (tmp_path / "one.json").write_text('{"SourceName": "f", "DestinationName": "db", "Description": "why"}')
    assert run(["intention", "create", "-allow", "-file", str(tmp_path / "one.json")]) == 0
    assert asked == [(
        "POST /v1/connect/intentions",
        {"SourceType": "consul", "Action": "allow", "SourceName": "f", "DestinationName": "db", "Description": "why"},
    ), ("GET /v1/connect/intentions/check?source=f&destination=db", b"")]  # fmt: skip
    # Nothing to replace; then one that has an ID; then one that has none.
    assert run(["intention", "create", "-replace", "-deny", "-meta=a=b", "x", "y"]) == 0
    assert capsys.readouterr().out == "Created: f => db (allow)\nCreated: x => y (deny)\n"
    answers[f"GET {exact}"] = {"ID": "i"}
    answers["PUT /v1/connect/intentions/i"] = {}
    assert run(["intention", "create", "-replace", "-deny", "x", "y"]) == 0
    assert asked[-1][0] == "PUT /v1/connect/intentions/i" and asked[-1][1]["Action"] == "deny"
    answers[f"GET {exact}"] = {}
    answers[f"PUT {exact}"] = True
    assert run(["intention", "create", "-replace", "-deny", "x", "y"]) == 0
    assert asked[-1] == (f"PUT {exact}?source=x&destination=y", {"Action": "deny"})
    assert capsys.readouterr().out == ""
    for text in ("[]", '{"SourceName": "a"}', "{"):
        (tmp_path / "bad.json").write_text(text)
        assert run(["intention", "create", "-file", str(tmp_path / "bad.json")]) == 1
        assert "bad.json" in capsys.readouterr().err


def test_a_service_is_put_behind_a_gateway() -> None:
    entry: dict[str, Any] = {"Kind": "ingress-gateway", "Name": "edge"}
    assert not add_service(entry, 80, "tcp", "db", [])
    assert not add_service(entry, 81, "http", "web", ["a.example"])
    assert not add_service(entry, 81, "http", "api", ["b.example"])
    assert add_service(entry, 81, "http", "web", ["c.example"])
    assert entry["Listeners"] == [
        {"Port": 80, "Protocol": "tcp", "Services": [{"Name": "db"}]},
        {"Port": 81, "Protocol": "http", "Services": [
            {"Name": "web", "Hosts": ["c.example"]}, {"Name": "api", "Hosts": ["b.example"]},
        ]},
    ]  # fmt: skip
    with pytest.raises(CommandError, match="port 80 is conflicting"):
        add_service(entry, 80, "http", "web", [])


def test_a_gateway_is_not_overwritten(capsys: pytest.CaptureFixture[str]) -> None:
    answers["GET /v1/config/ingress-gateway/edge"] = {
        "Kind": "ingress-gateway", "Name": "edge", "Listeners": [], "CreateIndex": 5, "ModifyIndex": 7,
    }  # fmt: skip
    answers["PUT /v1/config"] = False
    words = ["connect", "expose", "-service=web", "-ingress-gateway=edge", "-port=80"]
    assert run(words) == 1
    assert "modified concurrently" in capsys.readouterr().err
    question, body = asked[-1]
    assert question == "PUT /v1/config?cas=7" and body["Listeners"][0]["Services"] == [{"Name": "web"}]
    assert "ModifyIndex" not in body
    answers["PUT /v1/config"] = True
    answers["GET /v1/connect/intentions/exact"] = {"Action": "allow"}
    assert run(words) == 0
    assert 'Intention already exists for "edge" -> "web"' in capsys.readouterr().out


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        ("{}", "must be a list"),
        ("[1]", "entry 0 is not an object"),
        ('[{"key": "a"}, {"key": ""}]', "entry 1: key must be"),
        ('[{"key": "a", "flags": -1}]', "entry 0 (a): flags must be"),
        ('[{"key": "a", "flags": true}]', "entry 0 (a): flags must be"),
        ('[{"key": "a", "value": 1}]', "entry 0 (a): value must be"),
        ('[{"key": "a", "value": "!!"}]', "entry 0 (a): value is not base64"),
        ("[" * 100_000, "Cannot unmarshal data"),
        (" ", "Cannot unmarshal data: EOF"),
        ("nope.json", "nope.json is not JSON. To read a file, use @nope.json"),
        ("bogus!", "Cannot unmarshal data: invalid character 'b' looking for beginning of value"),
    ],
)
def test_an_import_is_checked_before_it_begins(document: str, reason: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["kv", "import", document]) == 1
    assert reason in capsys.readouterr().err and asked == []


def test_keys_are_listed_byte_for_byte(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    answers["GET /v1/kv/"] = [{"Key": "é", "Value": "/w==", "Flags": 0}, {"Key": "empty", "Value": None, "Flags": 0}]
    assert run(["kv", "get", "-recurse"]) == 0
    assert capfdbinary.readouterr().out == "é:".encode() + b"\xff\nempty:\n"
    assert run(["kv", "get", "-recurse", "-base64"]) == 0
    assert capfdbinary.readouterr().out == "é:/w==\nempty:\n".encode()


@pytest.mark.parametrize(
    ("line", "path", "code"),
    [
        ("members", "agent/members", 2),
        ("keyring -list", "operator/keyring", 0),
        ("catalog nodes", "catalog/nodes", 0),
        ("catalog services", "catalog/services", 0),
        ("config list -kind=mesh", "config/mesh", 0),
        ("config list -documents", "config-documents", 0),
        ("intention list", "connect/intentions", 2),
        ("kv get -keys", "kv/", 0),
        ("kv get -recurse", "kv/", 0),
    ],
)
def test_an_empty_list_is_a_json_array(line: str, path: str, code: int, capsys: pytest.CaptureFixture[str]) -> None:
    answers[f"GET /v1/{path}"] = []
    assert run([*line.split(), "-format=json"]) == code
    assert capsys.readouterr().out == "[]\n"


AGENT = "GET /v1/agent/self"
PEERING_TOKEN = base64.b64encode(b'{"ServerAddresses": ["10.0.0.1:8503"]}').decode()


@pytest.mark.parametrize(
    ("line", "replies", "advice"),
    [
        ("members -wan", {"GET /v1/agent/members": []}, "query a server"),
        ("members", {"GET /v1/agent/members": []}, ""),
        ("kv put a", {"PUT /v1/kv/a": True}, "The value is empty"),
        ("kv put a b", {"PUT /v1/kv/a": True}, ""),
        (
            "acl set-agent-token agent s",
            {"POST /v1/internal/acl/authorize": [{"Allow": False}]},
            "may not write the node vm",
        ),
        ("acl set-agent-token agent s", {"POST /v1/internal/acl/authorize": [{"Allow": True}]}, ""),
        ("peering generate-token -name=west", {}, "cannot reach 10.0.0.1:8503"),
        ("peering generate-token -name=west -server-external-addresses=1.2.3.4:1", {}, ""),
    ],
)
def test_commands_report_what_is_missing(
    line: str, replies: dict[str, Any], advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    settings = {"GRPCTLSAddrs": ["tcp://127.0.0.1:8503"], "GRPCTLSPort": 8503, "AdvertiseAddrLAN": "10.0.0.1"}
    answers[AGENT] = {"Config": {"NodeName": "vm"}, "DebugConfig": settings}
    answers["PUT /v1/agent/token/agent"] = None
    answers["POST /v1/peering/token"] = {"PeeringToken": PEERING_TOKEN}
    answers.update(replies)
    run(line.split())
    printed = capsys.readouterr().err
    assert advice in printed if advice else not printed


# Namespaces


def test_the_namespace_of_the_environment_reaches_only_commands_with_the_flag(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("CONSUL_NAMESPACE", "shop")
    for line in (
        "kv history a",
        "kv rollback -index=3 a",
        "catalog nodes -service=web",
        "services list",
        "lock a true",
        "exec true",
    ):
        asked.clear()
        run(line.split())
        assert asked and all("ns=shop" in question for question, _ in asked), line
    for line in ("operator raft list-peers", f"snapshot save {tmp_path}/a.snap", "members"):
        asked.clear()
        run(line.split())
        assert asked and not any("ns=" in question for question, _ in asked), line


def test_the_snapshot_agent_saves_all_namespaces_whichever_has_its_lock(tmp_path: Path) -> None:
    run(["snapshot", "agent", "-interval=0", "-namespace=default", f"-local-path={tmp_path}"])
    assert [question for question, _ in asked] == ["GET /v1/snapshot"]


_PAIRS = [
    {"Key": "a", "Flags": 0, "Value": "MQ==", "Namespace": namespace, "Partition": "default"}
    | {"CreateIndex": 1, "ModifyIndex": 1, "LockIndex": 0}
    for namespace in ("default", "shop")
]


def test_keys_of_all_namespaces_are_shown_with_theirs(capsys: pytest.CaptureFixture[str]) -> None:
    answers["GET /v1/kv/"] = _PAIRS
    assert run(["kv", "get", "-recurse", "-namespace=*"]) == 0
    assert capsys.readouterr().out == "default/a:1\nshop/a:1\n"
    assert run(["kv", "get", "-recurse", "-detailed", "-namespace=*"]) == 0
    assert "\nNamespace        shop\nValue            1\n" in capsys.readouterr().out


def _export_all(capsys: pytest.CaptureFixture[str]) -> str:
    answers.update({"GET /v1/kv/": _PAIRS, "PUT /v1/kv/a": True})
    assert run(["kv", "export", "-namespace=*"]) == 0
    return capsys.readouterr().out


def _writes() -> list[str]:
    return [question for question, _ in asked if question.startswith("PUT")]


def test_an_import_writes_each_key_to_the_namespace_that_it_came_from(capsys: pytest.CaptureFixture[str]) -> None:
    document = _export_all(capsys)
    assert run(["kv", "import", document]) == 1
    assert 'namespace "shop" does not exist' in capsys.readouterr().err and not _writes()
    answers["GET /v1/namespace/shop"] = {"Name": "shop"}
    assert run(["kv", "import", document]) == 0
    assert _writes() == ["PUT /v1/kv/a?ns=default", "PUT /v1/kv/a?ns=shop"]


def test_an_import_moves_keys_to_another_namespace_only_on_request(capsys: pytest.CaptureFixture[str]) -> None:
    document = _export_all(capsys)
    of_shop = json.dumps(json.loads(document)[1:])
    assert run(["kv", "import", "-namespace=staging", of_shop]) == 1
    assert run(["kv", "import", "-namespace=staging", "-ignore-namespaces", document]) == 1
    assert "occurs twice" in capsys.readouterr().err and not _writes()
    assert run(["kv", "import", "-namespace=staging", "-ignore-namespaces", of_shop]) == 0
    assert _writes() == ["PUT /v1/kv/a?ns=staging"]


@pytest.mark.parametrize("field", [{"namespace": "*"}, {"namespace": 7}, {"partition": "east"}])
def test_an_import_with_an_impossible_place_sends_nothing(field: dict[str, Any]) -> None:
    assert run(["kv", "import", json.dumps([{"key": "a", "value": "", **field}])]) == 1
    assert not asked


def test_services_of_all_namespaces_are_listed_with_theirs(capsys: pytest.CaptureFixture[str]) -> None:
    answers["GET /v1/namespaces"] = [{"Name": "default"}, {"Name": "shop"}]
    answers["GET /v1/catalog/services"] = {"web": []}
    assert run(["catalog", "services", "-namespace=*"]) == 0
    assert capsys.readouterr().out == "default/web\nshop/web\n"
    assert asked[-1][0] == "GET /v1/catalog/services?ns=shop"


def test_namespaces_are_completed() -> None:
    answers["GET /v1/namespaces"] = [{"Name": "default"}, {"Name": "shop"}, {"Name": "staging", "DeletedAt": "2026"}]
    assert find_suggestions(["kv", "get"], "-namespace=s") == ["-namespace=shop"]


def test_the_environment_chooses_the_namespace_of_a_limited_key_but_limits_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("CONSUL_NAMESPACE", "shop")
    answers.update({"PUT /v1/config": True, "GET /v1/config/rate-limit": []})
    for line in ("limit", "limit -key=a/", "limit -caller=10.0.0.7", "limit -namespace=staging"):
        assert run(line.split()) == 0
    assert [question for question, _ in asked] == ["GET /v1/config/rate-limit", *["PUT /v1/config"] * 3]
    matches = [{"Namespace": "shop", "Key": "a/"}, {"Caller": "10.0.0.7"}, {"Namespace": "staging"}]
    assert [body["Match"] for _, body in asked[1:]] == matches


def test_usage_is_shown_by_namespace(capsys: pytest.CaptureFixture[str]) -> None:
    counts = {"Services": 3, "BillableServiceInstances": 5, "Nodes": 1, "ConnectServiceInstances": {}}
    counts["PartitionNamespaceServices"] = {"default": {"default": 1, "shop": 2}}
    counts["PartitionNamespaceBillableServiceInstances"] = {"default": {"default": 0, "shop": 5}}
    counts["PartitionNamespaceConnectServiceInstances"] = {"default": {"default": {}, "shop": {"connect-proxy": 4}}}
    answers["GET /v1/operator/usage"] = {"Usage": {"dc1": counts}}
    assert run(["operator", "usage", "instances"]) == 0
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["shop", "2", "5"] in lines and ["Total", "3", "5"] in lines and ["shop", "connect-proxy", "4"] in lines
