"""A page of another site, in a real browser that can reach the agent, neither reads nor changes anything."""

import pytest

from tests.support.process import Agent, dev_agent

PAGE = "<!doctype html><title>theirs</title><p>nothing to see"
ATTACK = """async (base) => {
  const found = {};
  const attempt = async (name, path, options) => {
    try {
      const answer = await fetch(base + path, options);
      found[name] = answer.type === "opaque" ? "opaque" : [answer.status, await answer.text()];
    } catch (error) { found[name] = "blocked"; }
  };
  const query = JSON.stringify({ Name: "theirs", Service: { Service: "x" } });
  await attempt("read", "/v1/kv/secret?raw");
  await attempt("blind read", "/v1/kv/secret?raw", { mode: "no-cors" });
  await attempt("write", "/v1/kv/secret", { method: "PUT", body: "stolen" });
  await attempt("blind write", "/v1/query", { method: "POST", mode: "no-cors", body: query });
  const headers = { "X-Requested-With": "lictor", "Accept-Language": "*" };
  await attempt("with headers", "/v1/kv/secret", { method: "PUT", body: "stolen", headers });
  return found;
}"""


@pytest.fixture
def visited(opened, agent: Agent):  # type: ignore[no-untyped-def]
    """A page at the attacker's address; after the first response, the agent is behind that address."""

    def visit(url: str):  # type: ignore[no-untyped-def]
        agent.json("PUT", "/v1/kv/secret", b"kept")
        page = opened(agent)
        page.route(url, lambda route: route.fulfill(body=PAGE, content_type="text/html"))
        page.goto(url)
        assert page.title() == "theirs"
        return page

    return visit


def unharmed(agent: Agent) -> bool:
    return agent.request("GET", "/v1/kv/secret?raw") == (200, b"kept") and agent.json("GET", "/v1/query") == []


def test_dns_rebinding_gains_nothing(visited, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = visited(f"http://evil.example:{agent.ports['http']}/")
    found = page.evaluate(ATTACK, "")
    assert all(one[0] == 403 and "kept" not in one[1] for one in found.values()), found
    assert unharmed(agent)


def test_another_origin_gains_nothing(visited, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = visited("http://evil.example:9/")
    found = page.evaluate(ATTACK, f"http://127.0.0.1:{agent.ports['http']}")
    assert set(found.values()) <= {"blocked", "opaque"}, found
    assert unharmed(agent)


def test_the_same_attack_succeeds_with_an_allowed_host_name(opened, tmp_path) -> None:  # type: ignore[no-untyped-def]
    """So the requests do arrive, and browsers may use names that the operator allows."""
    with dev_agent(tmp_path, http_config={"allowed_hosts": ["consul.example"]}) as agent:
        agent.json("PUT", "/v1/kv/secret", b"kept")
        page = opened(agent)
        page.goto(f"http://consul.example:{agent.ports['http']}/ui/")
        found = page.evaluate(ATTACK, "")
        assert found["read"] == [200, "kept"]
        assert agent.request("GET", "/v1/kv/secret?raw") == (200, b"stolen")
        assert [one["Name"] for one in agent.json("GET", "/v1/query")] == ["theirs"]
