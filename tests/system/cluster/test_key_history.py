"""Real servers with ACLs: keys expire, and their history records who changed them, even after a leader is lost."""

import json
import re
import signal
from pathlib import Path

from tests.support.cluster import three_servers
from tests.support.process import Agent

ROOT = "b1d5a7a0-3f5e-4c8e-9a53-0d1c2b3a4f5e"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "default": ROOT}}


def run(agent: Agent, command: str, code: int = 0) -> str:
    done = agent.cli(*command.split())
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def test_history_and_ttls_survive_the_loss_of_a_leader(tmp_path: Path) -> None:
    with three_servers(tmp_path, 142, acl=ACL) as servers:
        leader = next(server for server in servers if server.host in server.json("GET", "/v1/status/leader"))
        agent = next(server for server in servers if server is not leader)
        agent.until(lambda: agent.json("PUT", "/v1/kv/app/port", b"80"))
        assert "410" in run(agent, "kv history app/port", 1)
        assert "at least 1m" in run(agent, "operator retention set -dead-nodes=5s", 1)
        assert "such as 16MB" in run(agent, "operator retention set -key-history=lots", 1)
        run(agent, "operator retention set -key-history=1MB -dead-nodes=24h")
        assert "KeyHistoryBytes = 1048576\n" in run(agent, "operator retention get")
        agent.json("PUT", "/v1/acl/policy", {"Name": "app", "Rules": 'key_prefix "app/" { policy = "write" }'})
        token = agent.json("PUT", "/v1/acl/token", {"Policies": [{"Name": "app"}]})
        as_app = f"token={token['SecretID']}"

        agent.json("PUT", "/v1/kv/secret", b"hidden")
        good = agent.json("GET", "/v1/kv/secret")[0]["ModifyIndex"]
        agent.json("PUT", f"/v1/kv/app/port?{as_app}", b"8O\x1b[2J")
        run(agent, "kv put -ttl=1h app/new later")
        run(agent, "kv put -ttl=3s app/banner soon")
        assert agent.request("PUT", "/v1/kv/app/banner?ttl=soon", b"")[0] == 400
        assert re.search(r"ExpirationTime +2\d{3}-", run(agent, "kv get -detailed app/new"))
        leader.stop(signal.SIGKILL)
        agent.until(lambda: agent.request("GET", "/v1/kv/app/banner")[0] == 404)

        shown = run(agent, "kv history app/port")
        assert re.search(rf"Z +set +app/port +{token['AccessorID']} +127\.0\.0\.1 +8O\\x1b\[2J\n", shown), shown
        seen = agent.json("GET", f"/v1/kv-history/?recurse&{as_app}")["Changes"]
        assert [(change["Operation"], change["Key"]) for change in seen] == [
            *(("expire", "app/banner"), ("set", "app/banner"), ("set", "app/new"), ("set", "app/port"))
        ]
        assert token["AccessorID"] not in json.dumps(seen)
        assert [row["Key"] for row in agent.json("GET", f"/v1/kv-history/?recurse&at={good}&{as_app}")] == ["app/port"]
        settings = "operator/retention"
        for method, path in (("GET", "kv-history/secret"), ("GET", settings), ("PUT", settings)):
            assert agent.request(method, f"/v1/{path}?{as_app}", {} if method == "PUT" else None)[0] == 403

        assert run(agent, f"kv get -at={good} app/port") == "80\n"
        assert "where it begins" in run(agent, "kv rollback -index=1 -recurse app/", 1)
        rollback = f"kv rollback -index={good} -recurse"
        assert run(agent, f"{rollback} -dry-run app/") == "Would delete: app/new\nWould restore: app/port\n"
        assert run(agent, f"{rollback} app/") == "Deleted: app/new\nRestored: app/port\n"
        assert run(agent, "kv get -recurse app/") == "app/port:80\n"

        leader.start()
        path = "/v1/kv-history/?recurse&stale"
        leader.until(lambda: leader.json("GET", path) == agent.json("GET", path))
