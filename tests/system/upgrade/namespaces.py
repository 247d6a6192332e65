"""The first namespace of an upgraded cluster. Each agent's key and instance have the same names as in `default`."""

from dnslib import DNSRecord

from tests.support.process import Agent

LAST_WITHOUT_NAMESPACES = "0.6.0"
ADDRESSES = {"default": "192.0.2.1", "shop": "192.0.2.2"}


def _name(agent: Agent) -> str:
    return agent.folder.name


def check_refusal(upgraded: list[Agent], older: list[Agent], proxy: str = "") -> None:
    """Check that no upgraded agent creates a namespace or writes to one, and that each names what is in the way.

    That is the older servers, or once there are none, the older client agents or else a proxy.
    """
    servers = [name for name in map(_name, older) if name.startswith("s")]
    expected = proxy or ", ".join(servers or map(_name, older))
    for agent in upgraded:

        def names_obstacle(agent: Agent = agent) -> bool:
            status, body = agent.request("PUT", "/v1/namespace", {"Name": "shop"})
            if status == 200:
                raise RuntimeError(f"{_name(agent)} created a namespace in spite of {expected}")
            assert status == 400 and (f"({expected})" in body.decode() or f": {expected}." in body.decode()), body
            return True

        agent.until(names_obstacle)  # Gossip takes a moment to spread that an agent is upgraded.
        instance = {"Node": "refused", "Address": "192.0.2.9", "Service": {"Service": "refused"}}
        for path, body in (
            ("/v1/kv/refused?ns=shop", b"value"),
            ("/v1/txn?ns=shop", [{"KV": {"Verb": "set", "Key": "refused"}}]),
            ("/v1/session/create?ns=shop", {"Name": "refused"}),
            ("/v1/catalog/register?ns=shop", instance),
            ("/v1/catalog/register", {**instance, "Namespace": "shop"}),
            ("/v1/agent/service/register?ns=shop", {"Name": "refused"}),
            ("/v1/agent/service/register", {"Name": "refused", "Namespace": "shop"}),
        ):
            status, reason = agent.request("PUT", path, body)
            assert status == 400 and b"Namespace" in reason, (_name(agent), path, status, reason)
        for path in ("/v1/kv/?keys", "/v1/session/list?", "/v1/catalog/services?", "/v1/agent/services?"):
            assert "refused" not in str(agent.json("GET", f"{path}&consistent")), path


def create_namespace(agents: list[Agent]) -> None:
    """Create the namespace, and at once write to it and to `default` through every agent."""
    # The agent forgets the old proxy when it notices that its successor has started.
    agents[-1].until(lambda: agents[-1].json("PUT", "/v1/namespace", {"Name": "shop"}))
    for agent in agents:
        for namespace, address in ADDRESSES.items():
            assert agent.json("PUT", f"/v1/kv/team/{_name(agent)}?ns={namespace}", namespace.encode())
            agent.json("PUT", f"/v1/agent/service/register?ns={namespace}", {"Name": "web", "Address": address})
    check_namespace(agents)


def check_namespace(agents: list[Agent]) -> None:
    """Check that every agent has in each namespace what was written there, by HTTP and by DNS."""
    for agent in agents:
        for namespace, address in ADDRESSES.items():
            agent.until(lambda: _check_contents(agent, namespace, address, sorted(map(_name, agents))))  # noqa: B023


def _check_contents(agent: Agent, namespace: str, address: str, nodes: list[str]) -> bool:
    for node in nodes:
        assert agent.request("GET", f"/v1/kv/team/{node}?raw&ns={namespace}") == (200, namespace.encode())
    assert agent.json("GET", f"/v1/agent/service/web?ns={namespace}")["Address"] == address
    rows = agent.json("GET", f"/v1/health/service/web?passing&ns={namespace}")
    assert sorted((row["Node"]["Node"], row["Service"]["Address"]) for row in rows) == [(n, address) for n in nodes]
    question = DNSRecord.question(f"web.service.{namespace}.ns.consul")
    answer = DNSRecord.parse(question.send("127.0.0.1", agent.ports["dns"], tcp=True, timeout=60))
    return {str(record.rdata) for record in answer.rr} == {address}
