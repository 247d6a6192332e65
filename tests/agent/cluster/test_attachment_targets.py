"""Where an agent without gossip looks for servers."""

from agent.cluster.attachment import targets
from agent.cluster.attachment.targets import ServerTargets, to_server_address


def test_only_the_gossip_port_is_replaced():
    addresses = [to_server_address(text, 8300, 8301) for text in ("a", "a:8301", "a:443", "::1")]
    assert addresses == ["a:8300", "a:8300", "a:443", "[::1]:8300"]


async def test_the_servers_own_addresses_are_a_last_resort_until_one_has_worked():
    found = ServerTargets()
    found.add(["192.0.2.1:443"])
    found.advertised = ["10.0.0.1:8300"]
    await found.refresh()
    assert found.list_round("192.0.2.1:443", is_urgent=True) == ["192.0.2.1:443"]
    assert found.list_round("", is_urgent=False) == ["192.0.2.1:443", "10.0.0.1:8300"]
    found.is_direct, found.advertised = True, ["10.0.0.1:8300", "10.0.0.2:8300"]
    assert found.list_round("10.0.0.1:8300", is_urgent=True) == ["10.0.0.2:8300", "192.0.2.1:443", "10.0.0.1:8300"]


async def test_a_name_is_resolved_again_and_outlasts_its_name_server(monkeypatch):
    hosts, found = ["192.0.2.1", "192.0.2.2"], ServerTargets()

    async def resolve(name, port):
        if not hosts:
            raise OSError("no such host")
        return [(hosts.pop(0), 443)]

    monkeypatch.setattr(targets, "resolve", resolve)
    found.add(["servers:443"])
    assert [await found.refresh() for _ in range(3)] == [{}, {}, {"servers:443": "no such host"}]
    assert found.list_round("", is_urgent=False) == ["192.0.2.2:443"]
