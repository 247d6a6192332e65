"""A client agent denies names that do not exist, finds them once they do, and keeps denying them without servers."""

import signal
from pathlib import Path

from dnslib import RCODE, DNSRecord

from tests.support.process import Agent, dev_agent


def look_up(agent: Agent, name: str) -> str:
    packet = DNSRecord.question(f"{name}.consul").send("127.0.0.1", agent.ports["dns"], timeout=30)
    return str(RCODE[DNSRecord.parse(packet).header.rcode])


def test_a_client_agent_denies_only_what_is_missing_now(tmp_path: Path) -> None:
    with dev_agent(tmp_path / "server") as server:
        settings = {"node_name": "client", "data_dir": str(tmp_path / "data")}
        client = Agent(tmp_path / "client", [f"-retry-join=127.0.0.1:{server.ports['serf_lan']}"], settings)
        client.start()
        try:
            client.ready()
            for number in range(100):
                names = f"s{number}.service", f"n{number}.node"
                assert {look_up(agent, name) for agent in (client, server) for name in names} == {"NXDOMAIN"}
                row = {"Node": f"n{number}", "Address": "10.0.0.1", "Service": {"Service": f"s{number}"}}
                server.json("PUT", "/v1/catalog/register", row)
                assert {look_up(agent, name) for agent in (client, server) for name in names} == {"NOERROR"}
            server.until(lambda: b"Internal.MissingNames" in server.request("GET", "/v1/internal/ui/load")[1])
            missing = "db.example.com.service", "gone.node", "nowhere"
            assert {look_up(client, name) for name in missing} == {"NXDOMAIN"}
            server.stop(signal.SIGKILL)
            assert {look_up(client, name) for name in missing} == {"NXDOMAIN"}
            assert look_up(client, "s1.service") == "NOERROR"
            assert look_up(client, "never-asked.service") == "SERVFAIL"
        finally:
            client.stop(signal.SIGKILL)
