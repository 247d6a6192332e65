"""`lictor top` and `lictor limit` with three real servers: with a leader, without one, and after restarts."""

import http.client
import json
import signal
from pathlib import Path
from typing import Any

from tests.support.cluster import three_servers
from tests.support.process import Agent
from tests.system.cluster.security.access import ACL, ROOT, good

RULES = 'key_prefix "" { policy = "write" } session_prefix "" { policy = "write" } node_prefix "" { policy = "read" }'


def send(agent: Agent, method: str, path: str, token: str, body: str = "") -> tuple[int, str]:
    """A request's status, and for how many seconds to wait until the next one."""
    connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
    try:
        connection.request(method, path, body or None, {"X-Consul-Token": token})
        response = connection.getresponse()
        response.read()
        return response.status, response.headers.get("Retry-After", "")
    finally:
        connection.close()


def refused(agent: Agent, path: str, token: str, method: str = "GET") -> bool:
    """Whether any of several requests gets a 429."""
    answers = [send(agent, method, path, token) for _ in range(5)]
    assert all(int(wait) > 0 for status, wait in answers if status == 429)
    return any(status == 429 for status, _ in answers)


def load(agent: Agent, *words: str, token: str = ROOT) -> dict[str, Any]:
    done = agent.cli("top", "-format=json", *words, CONSUL_HTTP_TOKEN=token)
    assert done.returncode == 0, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def test_a_heavy_client_is_identified_and_rate_limited(tmp_path: Path) -> None:
    with three_servers(tmp_path, 93, acl=ACL, performance={"raft_multiplier": 1}) as servers:
        first, second, third = servers
        first.until(lambda: good(first, "PUT", "/v1/acl/policy", {"Name": "crawler", "Rules": RULES}))
        crawler = good(first, "PUT", "/v1/acl/token", {"Policies": [{"Name": "crawler"}]})
        secret, accessor = crawler["SecretID"], crawler["AccessorID"]
        for agent in servers:
            agent.until(lambda agent=agent: send(agent, "PUT", "/v1/kv/pages/a", secret, "text")[0] == 200)

        def seen(agent: Agent, *words: str) -> dict[str, Any]:
            """The crawler's reads in the load."""
            for _ in range(10):
                assert send(agent, "GET", "/v1/kv/pages/a", secret)[0] == 200
            rows = load(agent, *words)["Callers"]
            return next(row for row in rows if row["Caller"] == accessor and row["Method"] in ("KVS.Get", "*"))

        row = first.until(lambda: seen(first))
        assert row["Target"] == "key=pages/" and row["RequestsPerSecond"] > 0 < row["CPUShare"] <= 1
        assert second.until(lambda: seen(second, "-by=caller", "-server=s2"))["Target"] == "*"
        assert secret not in json.dumps(load(first))
        assert "Permission denied" in first.cli("top", "-once", CONSUL_HTTP_TOKEN=secret).stderr

        def lictor(*words: str) -> str:
            done = second.cli(*words, CONSUL_HTTP_TOKEN=ROOT)
            assert done.returncode == 0, done.stderr
            return done.stdout

        root = good(first, "GET", "/v1/acl/token/self")["AccessorID"]
        for own in (root, "127.0.0.1"):
            done = second.cli("limit", f"-caller={own}", CONSUL_HTTP_TOKEN=ROOT)
            assert done.returncode == 1 and "400 (" in done.stderr and "would lock you out" in done.stderr
        assert f"-end={accessor}" in lictor("limit", f"-caller={accessor}")
        for agent in servers:
            agent.until(lambda agent=agent: refused(agent, "/v1/kv/pages/a", secret))
            assert refused(agent, "/v1/kv/pages/a", secret, "PUT")
            assert not refused(agent, "/v1/kv/pages/a", ROOT)
        session = json.loads(third.until(lambda: _create_session(third, secret)))["ID"]
        assert not refused(third, f"/v1/session/renew/{session}", secret, "PUT"), "renewals are never limited"

        lictor("limit", "-key=short/", "-for=3s")
        second.until(lambda: "short" not in lictor("limit"))

        assert third.stop() == 0
        third.start()
        third.until(lambda: refused(third, "/v1/kv/pages/a?stale", secret))

        for agent in (second, third):
            agent.stop(signal.SIGKILL)
        first.until(lambda: refused(first, "/v1/kv/pages/a?stale", secret))
        first.until(lambda: sum(bool(server["Error"]) for server in load(first)["Servers"]) == 2)
        assert accessor in first.cli("top", "-once", CONSUL_HTTP_TOKEN=ROOT).stdout

        for agent in (second, third):
            agent.start()
        second.until(lambda: lictor("limit", f"-end={accessor}"))
        for agent in servers:
            agent.until(lambda agent=agent: not refused(agent, "/v1/kv/pages/a", secret))


def _create_session(agent: Agent, token: str) -> bytes:
    status, body = agent.request("PUT", f"/v1/session/create?token={token}", {"TTL": "600s"})
    assert status == 200
    return body
