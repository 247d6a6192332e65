"""Servers that a test adds, replaces and stops one by one."""

from pathlib import Path
from typing import Any

from tests.support.process import Agent, free_ports


class Fleet:
    """Agents of one datacenter, each with an address of its own."""

    def __init__(self, folder: Path, network: int = 141) -> None:
        self.agents: dict[str, Agent] = {}
        self._folder = folder
        self._network = f"127.0.{network}"
        self._ports = dict(zip(("serf_lan", "server"), free_ports(2), strict=True))

    def start(self, name: str, **settings: Any) -> Agent:
        defaults = {
            "node_name": name,
            "server": True,
            "data_dir": str(self._folder / name / "data"),
            "retry_join": [f"{self._network}.{number}:{self._ports['serf_lan']}" for number in (1, 2, 3)],
            "retry_interval": "200ms",
            "ports": dict(self._ports),
            "gossip_lan": {"probe_interval": "500ms", "probe_timeout": "300ms"},
            "performance": {"leave_drain_time": "1s"},
            "autopilot": {"server_stabilization_time": "2s", "last_contact_threshold": "2s"},
        }
        agent = Agent(self._folder / name, [], defaults | settings, host=f"{self._network}.{len(self.agents) + 1}")
        self.agents[name] = agent
        agent.start()
        return agent

    def state(self) -> dict[str, Any]:
        return self.agents["client"].json("GET", "/v1/operator/autopilot/state")

    def types(self) -> dict[str, str]:
        return {row["Name"]: row["NodeType"] for row in self.state()["Servers"].values()}

    def voters(self) -> list[str]:
        return sorted(row["Name"] for row in self.state()["Servers"].values() if row["Status"] != "non-voter")

    def configure(self, flag: str) -> None:
        client = self.agents["client"]
        client.until(lambda: client.cli("operator", "autopilot", "set-config", flag).returncode == 0)
