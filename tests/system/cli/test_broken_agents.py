"""An agent of a secured cluster is broken in many ways; `lictor check` names each, and its cures work."""

from __future__ import annotations

import base64
import json
import re
import signal
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mesh.identity.agent_ca import CertificateSpec, create_authority, issue_certificate
from tests.support.netns import Island
from tests.support.process import Agent

ROOT, RECOVERY, UNKNOWN = (f"10000000-0000-4000-8000-00000000000{number}" for number in (1, 2, 3))
KEY, OTHER_KEY = (base64.b64encode(letter * 32).decode() for letter in (b"a", b"b"))
VERIFY = {"verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True}
DAY = 86400


class Cluster:
    """A server with everything secured, and agents that differ from a correct one in single settings."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.agents: list[Agent] = []
        self.authority = create_authority(time.time() - 100 * DAY)
        self.ca_file = self._write(self.authority.certificate)
        self.dns_token = ""

    def bootstrap(self) -> None:
        self.server = self.start(
            "server",
            tokens={"initial_management": ROOT, "agent": ""},
            tls=self.issue("server"),
            server=True,
            bootstrap_expect=1,
            retry_join=[],
            auto_encrypt={"allow_tls": True},
        )
        self.server.until(lambda: self.put("/v1/kv/ready"))
        self.dns_token = self.create_token(TemplatedPolicies=[{"TemplateName": "builtin/dns"}])
        self.put("/v1/agent/token/dns", {"Token": self.dns_token})
        self.put("/v1/agent/token/agent", {"Token": self.create_node_token("server")})

    def put(self, path: str, body: Any = None) -> Any:
        return self.server.json("PUT", f"{path}?token={ROOT}", body)

    def create_token(self, **fields: Any) -> str:
        return str(self.put("/v1/acl/token", fields)["SecretID"])

    def create_node_token(self, node: str) -> str:
        return self.create_token(NodeIdentities=[{"NodeName": node, "Datacenter": "dc1"}])

    def issue(self, role: Any = "client", days: int = 365, age: int = 0, is_foreign: bool = False) -> dict[str, str]:
        """Return the TLS settings for a new certificate, which is `age` days old."""
        authority = create_authority(time.time()) if is_foreign else self.authority
        pair = issue_certificate(authority, CertificateSpec(role, days=days), time.time() - age * DAY)
        return {"cert_file": self._write(pair.certificate), "key_file": self._write(pair.key)}

    def _write(self, text: str) -> str:
        path = self.folder / f"{uuid.uuid4()}.pem"
        path.write_text(text)
        return str(path)

    def start(self, name: str = "", tokens: Any = None, tls: Any = None, acl: Any = None, **changes: Any) -> Agent:
        """Start an agent; without `tls` or `changes` it is a correct client."""
        number = len(self.agents) + 1
        name, folder = name or f"node{number}", self.folder / str(number)
        tokens = {"agent_recovery": RECOVERY, "dns": self.dns_token, **(tokens or {})}
        if "agent" not in tokens:
            tokens["agent"] = self.create_node_token(name)
        settings = {
            "node_name": name,
            "data_dir": str(folder / "data"),
            "encrypt": KEY,
            "retry_join": ["127.0.0.1:8301"],
            "retry_interval": "50ms",
            "performance": {"rpc_hold_timeout": "50ms"},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens, **(acl or {})},
            "tls": {"internal_rpc": {**VERIFY, "ca_file": self.ca_file, **(self.issue() if tls is None else tls)}},
            **changes,
            "ports": {"serf_lan": 8301, "server": 8300, "grpc": 9000 + number, **changes.get("ports", {})},
        }
        agent = Agent(folder, [], settings, host=f"127.0.0.{number}")
        self.agents.append(agent)
        agent.start()
        return agent


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    with Island() as island, island.inside():
        try:
            cluster.bootstrap()
            yield cluster
        finally:
            for agent in cluster.agents:
                agent.stop(signal.SIGKILL)


def expect(agent: Agent, line: str, token: str = ROOT) -> str:
    """Wait until `check` prints a line that matches; a fault must set the exit code. Returns the output."""
    outputs = [""]

    def is_printed() -> bool:
        result = agent.cli("check", f"-token={token}")
        outputs.append(result.stdout + result.stderr)
        assert not re.search(rf"{ROOT}|{RECOVERY}|{UNKNOWN}|{KEY}", outputs[-1]), "a secret was printed"
        return bool(re.search(line, result.stdout, re.MULTILINE)) and result.returncode == line.startswith("✗")

    try:
        agent.until(is_printed, 30)
    except AssertionError as error:
        raise AssertionError(f"no line matches {line!r}:\n{outputs[-1]}") from error
    return outputs[-1]


def reconfigure(agent: Agent, **changes: Any) -> None:
    agent.config.write_text(json.dumps(json.loads(agent.config.read_text()) | changes))


def test_a_secured_cluster_has_no_problems(cluster: Cluster) -> None:
    client = cluster.start(tls={"verify_incoming": False}, auto_encrypt={"tls": True})
    assert "\n1 warning" in expect(cluster.server, "! snapshots +this cluster has no scheduled backups")
    subjects = re.findall(r"✓ (\w+)", expect(client, "No problems found"))
    assert {"joining", "catalog", "token", "TLS", "ACLs"} <= set(subjects)


WEB = {"name": "web", "port": 80}
BREAKAGES: dict[str, tuple[str, dict[str, Any]]] = {
    "no token": ("✗ token +the agent has no token", {"tokens": {"agent": ""}}),
    "unknown token": ("✗ token +the agent token does not exist", {"tokens": {"agent": UNKNOWN}}),
    "management token": ("! token +the agent token has acl:write", {"tokens": {"agent": ROOT}}),
    "unknown default token": ("✗ token +the default token does not exist", {"tokens": {"default": UNKNOWN}}),
    "no DNS token": ("! DNS +.*it has no token", {"tokens": {"dns": ""}}),
    "unknown DNS token": ("✗ DNS +.*its token does not exist", {"tokens": {"dns": UNKNOWN}}),
    "service without token": ("✗ catalog +cannot sync service web: .*Permission denied", {"services": [WEB]}),
    "ACLs allow": ("! ACLs +ACLs allow by default", {"acl": {"default_policy": "allow"}}),
    "no gossip key": ("✗ joining +this agent has no gossip key", {"encrypt": ""}),
    "optional encryption": ("! gossip +.*not always encrypted", {"encrypt_verify_incoming": False}),
    "wrong address": ("✗ joining +cannot join .*127.0.0.200.*refused", {"retry_join": ["127.0.0.200"]}),
    "no address": ("✗ leader +no server can be reached\n.*-retry-join", {"retry_join": []}),
    "wrong datacenter": ("✗ joining +.*wrong datacenter", {"datacenter": "dc2"}),
    "no TLS": ("✗ TLS +no connection to server", {"tls": dict.fromkeys(VERIFY, False) | {"ca_file": ""}}),
    "no certificate": ("✗ TLS +no connection to server", {"tls": {"verify_incoming": False}}),
    "API without TLS": ("! HTTP +the API listens at 0.0.0.0", {"addresses": {"http": "0.0.0.0"}}),
    "no gRPC port": ("! gRPC +the agent's gRPC port is off", {"ports": {"grpc": -1}}),
}


@pytest.mark.parametrize("name", BREAKAGES)
def test_a_wrong_setting_is_named(cluster: Cluster, name: str) -> None:
    line, changes = BREAKAGES[name]
    is_cut_off = line.startswith(("✗ joining", "✗ leader", "✗ TLS"))
    agent = cluster.start(**changes)
    expect(agent, line, RECOVERY if is_cut_off else ROOT)
    if is_cut_off:  # It cannot look the token up.
        expect(agent, "✗ leader +no leader can be reached")


@pytest.mark.parametrize(
    ("line", "certificate"),
    [
        ("✗ certificates .* has expired", {"days": 1, "age": 2}),
        ("! certificates .* expires in 5 days", {"days": 5}),
        ("✗ TLS +no connection to server", {"is_foreign": True}),
    ],
    ids=["expired", "expiring", "foreign"],
)
def test_a_wrong_certificate_is_named(cluster: Cluster, line: str, certificate: dict[str, Any]) -> None:
    expect(cluster.start(tls=cluster.issue(**certificate)), line, RECOVERY if line.startswith("✗") else ROOT)


def test_the_token_of_another_node_is_named_and_the_cure_works(cluster: Cluster) -> None:
    agent = cluster.start(tokens={"agent": cluster.create_node_token("another")})
    create = re.findall(r"`lictor (acl token create [^`]*)`", expect(agent, "✗ token .*may not write the node"))[0]
    secret = json.loads(agent.cli(*create.split(), "-format=json", CONSUL_HTTP_TOKEN=ROOT).stdout)["SecretID"]
    agent.cli("acl", "set-agent-token", "agent", secret, CONSUL_HTTP_TOKEN=ROOT)
    expect(agent, "No problems found")


def test_a_wrong_gossip_key_is_named_and_the_cure_works(cluster: Cluster) -> None:
    agent = cluster.start(encrypt=OTHER_KEY)
    assert "bootstrap_expect" not in expect(agent, "✗ joining +this agent's gossip key differs")
    agent.stop(signal.SIGKILL)
    (agent.folder / "data/serf/local.keyring").unlink()
    reconfigure(agent, encrypt=KEY)
    agent.start()
    expect(agent, "No problems found")


def test_a_name_in_use_is_named(cluster: Cluster) -> None:
    first = cluster.start("twin")
    first.until(lambda: first.json("GET", "/v1/status/leader"))
    expect(cluster.start("twin"), "✗ joining +.*same name", RECOVERY)


def test_a_reserved_name_is_named_and_the_cure_works(cluster: Cluster) -> None:
    alive = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"}
    cluster.put(
        "/v1/catalog/register", {"Node": "old", "ID": UNKNOWN[:-1] + "9", "Address": "127.0.1.1", "Check": alive}
    )
    agent = cluster.start("old")
    assert "`lictor leave`" in expect(agent, "✗ catalog +cannot sync node .* is reserved")
    assert agent.cli("leave", CONSUL_HTTP_TOKEN=ROOT).returncode == 0
    agent.stop()
    agent.start()
    expect(agent, "No problems found")


def test_the_deleted_token_of_a_service_is_named(cluster: Cluster) -> None:
    token = cluster.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
    agent = cluster.start(services=[WEB | {"token": token["SecretID"]}], acl={"token_ttl": "10ms"})
    expect(agent, "No problems found")
    cluster.server.json("DELETE", f"/v1/acl/token/{token['AccessorID']}?token={ROOT}")
    expect(agent, "✗ catalog +.*web")


def test_a_server_with_a_key_of_its_own_is_not_told_to_start_the_others(cluster: Cluster) -> None:
    server = cluster.start(encrypt=OTHER_KEY, server=True, bootstrap_expect=3, tls=cluster.issue("server"))
    output = expect(server, "✗ joining +this agent's gossip key differs from that of 127.0.0.1:8301", RECOVERY)
    assert "Start the other" not in output and "bootstrap_expect" not in output


def test_a_server_without_security_gets_warnings(cluster: Cluster) -> None:
    off = {"tls": dict.fromkeys(VERIFY, False) | {"ca_file": ""}, "acl": {"enabled": False}, "encrypt": ""}
    output = expect(cluster.start(server=True, bootstrap_expect=1, retry_join=[], **off), "! TLS +TLS is off", "")
    assert "ACLs are off" in output and "members.md#gossip-keys" in output


def test_commands_say_when_acls_hide_results(cluster: Cluster) -> None:
    server, limited = cluster.server, cluster.create_node_token("another")
    for command in ("members", "catalog services", "kv get -recurse", "watch -type=nodes"):
        assert "ACLs hide results from requests without a token" in server.cli(*command.split()).stderr, command
    assert "ACLs hide some results" in server.cli("catalog", "nodes", CONSUL_HTTP_TOKEN=limited).stderr
    assert server.cli("catalog", "nodes", CONSUL_HTTP_TOKEN=ROOT).stderr == ""
    cluster.put("/v1/acl/policy", {"Name": "public", "Rules": 'key_prefix "public/" { policy = "read" }'})
    cluster.put("/v1/acl/token/00000000-0000-0000-0000-000000000002", {"Policies": [{"Name": "public"}]})
    assert server.cli("kv", "export", "public/").stderr == ""
