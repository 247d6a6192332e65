"""A team's tokens at a server, at a client agent, and in datacenters that replicate them or ask for them."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.support.process import Agent, free_ports

ROOT = "10000000-0000-4000-8000-000000000001"
QUICK = {"gossip_interval": "50ms", "probe_interval": "500ms", "probe_timeout": "400ms"}
DISCOVER = 'namespace_prefix "" { key_prefix "public/" { policy = "write" } }'


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[list[Agent]]:
    """The server and a client of dc1, a server of dc2 that replicates tokens, and one of dc3 that does not."""
    lan, wan, rpc = free_ports(3)
    started = []
    try:
        for number, datacenter in enumerate(("dc1", "dc1", "dc2", "dc3"), 1):
            tokens = {"agent": ROOT, "replication": ROOT, **({"initial_management": ROOT} if number == 1 else {})}
            acl = {"enabled": True, "default_policy": "deny", "token_ttl": "1s", "tokens": tokens}
            settings = {
                "node_name": f"n{number}",
                "datacenter": datacenter,
                "primary_datacenter": "dc1",
                "data_dir": str(tmp_path / str(number) / "data"),
                "acl": {**acl, "enable_token_replication": datacenter == "dc2"},
                "gossip_lan": QUICK,
                "ports": {"serf_lan": lan, "serf_wan": wan, "server": rpc},
            }
            if number == 2:
                settings |= {"retry_join": ["127.0.63.1"], "retry_interval": "300ms"}
            else:
                settings |= {"server": True, "bootstrap": True, "gossip_wan": QUICK, "retry_interval_wan": "300ms"}
                settings |= {"retry_join_wan": ["127.0.63.1"] if number > 1 else []}
            started.append(Agent(tmp_path / str(number), [], settings, host=f"127.0.63.{number}"))
            started[-1].start()
        for agent in started:
            agent.until(lambda agent=agent: status(agent, "GET", "kv/none?dc=dc1", ROOT) == 404)
        yield started
    finally:
        for agent in reversed(started):
            agent.stop()


def url(path: str, token: str) -> str:
    return f"/v1/{path}{'&' if '?' in path else '?'}token={token}"


def status(agent: Agent, method: str, path: str, token: str, body: Any = None) -> int:
    return agent.request(method, url(path, token), body)[0]


def test_a_team_has_the_same_permissions_everywhere_until_its_namespace_is_deleted(
    agents: list[Agent], tmp_path: Path
) -> None:
    server, client, replicating, _ = agents

    def run(*words: str, token: str = ROOT) -> str:
        done = client.cli(*words, CONSUL_HTTP_TOKEN=token)
        assert done.returncode == 0, done.stderr
        return done.stdout

    server.json("PUT", url("acl/policy", ROOT), {"Name": "public", "Rules": ""})
    shop = {"Name": "shop", "ACLs": {"PolicyDefaults": [{"Name": "public"}]}}
    server.until(lambda: status(server, "PUT", "namespace", ROOT, shop) == 200)
    run("acl", "policy", "update", "-name=public", f"-rules={DISCOVER}")
    config = json.dumps(
        {"JWTValidationPubKeys": [pem(rsa_key())], "BoundAudiences": ["consul"], "ClaimMappings": {"team": "team"}}
    )
    method = ("-name=ci", "-type=jwt", "-token-locality=global", f"-config={config}")
    run("acl", "auth-method", "create", *method, "-namespace-rule-bind-namespace=${value.team}")
    assert "BindNamespace: ${value.team}" in run("acl", "auth-method", "update", "-name=ci", "-description=kept")
    rule = {"AuthMethod": "ci", "BindType": "policy", "BindName": "namespace-management"}
    client.json("PUT", url("acl/binding-rule", ROOT), rule)
    (tmp_path / "jwt").write_text(sign(usual(team="shop")))
    run("login", "-method=ci", f"-bearer-token-file={tmp_path / 'jwt'}", f"-token-sink-file={tmp_path / 'token'}")
    team = (tmp_path / "token").read_text()

    shown = run("acl", "token", "read", "-self", "-expanded", token=team)
    assert "Namespace:        shop" in shown and "ci (Namespace: default)" in shown
    assert shown.index("namespace-management") < shown.index("Namespace's Defaults") < shown.index("public/")
    own = client.json("PUT", url("acl/role?ns=shop", ROOT), {"Name": "own"})
    assert status(client, "DELETE", f"acl/role/{own['ID']}", ROOT) == 404
    assert status(client, "DELETE", f"acl/role/{own['ID']}", team) == 200

    asked = [{"Resource": "key", "Access": "write", "Segment": "k", "Namespace": name} for name in ("shop", "default")]
    for agent in agents:
        agent.until(lambda agent=agent: status(agent, "PUT", "kv/k", team, b"1") == 200)
        agent.until(lambda agent=agent: status(agent, "PUT", "kv/public/k?ns=default", team, b"1") == 200)
        assert status(agent, "PUT", "kv/k?ns=default", team, b"1") == 403
        assert status(agent, "GET", "acl/templated-policies", team) == 200  # The agent itself decides this.
        assert status(agent, "GET", "acl/templated-policies?ns=default", team) == 403
        assert [one["Allow"] for one in agent.json("POST", url("internal/acl/authorize", team), asked)] == [True, False]
    replicating.until(lambda: replicating.json("GET", url("acl/tokens?ns=shop", ROOT)))

    server.stop()
    server.start()
    server.until(lambda: status(server, "GET", "kv/k", team) == 200)
    server.json("DELETE", url("namespace/shop", ROOT))
    for agent in agents:
        agent.until(lambda agent=agent: status(agent, "GET", "acl/templated-policies", team) == 403)
