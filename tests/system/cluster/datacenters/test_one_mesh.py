"""Two datacenters of real agents with one mesh: the secondary one starts first, and outlives the primary."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.support.process import Agent, free_ports

DEFAULTS = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}


def test_a_secondary_datacenter_waits_for_the_primary_and_then_goes_on_alone(tmp_path: Path) -> None:
    wan, rpc = free_ports(2)

    def agent(datacenter: str, number: int, **more: Any) -> Agent:
        settings = {
            "node_name": datacenter,
            "datacenter": datacenter,
            "primary_datacenter": "dc1",
            "server": True,
            "bootstrap": True,
            "data_dir": str(tmp_path / datacenter / "data"),
            "retry_interval_wan": "300ms",
            "ports": {"serf_wan": wan, "server": rpc},
            **more,
        }
        return Agent(tmp_path / datacenter, [], settings, host=f"127.0.62.{number}")

    primary, secondary = agent("dc1", 1), agent("dc2", 2, retry_join_wan=["127.0.62.1"])
    leaf, roots = "/v1/agent/connect/ca/leaf/web", "/v1/connect/ca/roots"
    try:
        secondary.start()
        secondary.ready()
        assert secondary.request("GET", leaf)[0] == 500
        assert secondary.request("PUT", "/v1/config", DEFAULTS)[0] == 500, "there is no way to the primary yet"
        primary.start()
        primary.ready()
        secondary.until(lambda: secondary.request("GET", leaf)[0] == 200)
        assert secondary.json("GET", roots)["TrustDomain"] == primary.json("GET", roots)["TrustDomain"]
        assert secondary.request("PUT", "/v1/config", DEFAULTS)[0] == 200
        assert primary.json("GET", "/v1/config/service-defaults/web")["Protocol"] == "http"
        secondary.until(lambda: secondary.request("GET", "/v1/config/service-defaults/web")[0] == 200)
        primary.stop(9)
        secondary.stop(9)
        secondary.start()
        secondary.ready()
        assert "/dc/dc2/svc/web" in secondary.json("GET", leaf)["ServiceURI"]
        assert secondary.json("GET", "/v1/config/service-defaults/web")["Protocol"] == "http"
    finally:
        for one in (primary, secondary):
            if one.process is not None:
                one.stop(9)
