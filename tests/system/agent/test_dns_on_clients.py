"""DNS of a client agent on a host of its own: hot names, changes, and servers that go and come back."""

import signal
from pathlib import Path

import pytest
from dnslib import DNSRecord

from tests.support.netns import Network
from tests.support.servers import PORTS, ServerInNamespace

pytestmark = [pytest.mark.timeout(600)]
WITH_DNS = {**PORTS, "dns": 8600}


def addresses(agent: ServerInNamespace) -> list[str]:
    with agent.on.inside():
        packet = DNSRecord.question("web.service.consul").send("127.0.0.1", 8600, timeout=10)
    return [str(row.rdata) for row in DNSRecord.parse(packet).rr]


def register(agent: ServerInNamespace, status: str) -> None:
    service = {"ID": "web", "Service": "web", "Port": 80}
    check = {"CheckID": "c", "Name": "c", "Status": status, "ServiceID": "web"}
    body = {"Node": "n1", "Address": "10.0.0.1", "Service": service, "Check": check}
    assert agent.json("PUT", "/v1/catalog/register", body) is True


def test_a_hot_name_is_never_out_of_date_for_long(tmp_path: Path) -> None:
    with Network() as network:
        there, here = network.host("s0"), network.host("app")
        server = ServerInNamespace(tmp_path / "s0", there, [there], expect=1, ports=dict(WITH_DNS))
        client = ServerInNamespace(tmp_path / "app", here, [there], server=False, ports=dict(WITH_DNS))
        try:
            server.start()
            client.start()
            server.ready()
            client.ready()
            register(client, "passing")
            for _ in range(50):
                assert addresses(client) == ["10.0.0.1"]
            for _ in range(5):  # A write through an agent is visible in that agent's next answer.
                register(client, "critical")
                assert addresses(client) == []
                register(client, "passing")
                assert addresses(client) == ["10.0.0.1"]
            register(server, "critical")
            client.until(lambda: addresses(client) == [])
            register(server, "passing")
            client.until(lambda: addresses(client) == ["10.0.0.1"])
            server.stop(signal.SIGKILL)
            for _ in range(50):
                assert addresses(client) == ["10.0.0.1"]
            server.start()
            server.ready()
            register(server, "critical")
            client.until(lambda: addresses(client) == [])
        finally:
            for agent in (client, server):
                if agent.runs:
                    agent.stop(signal.SIGKILL)
