"""Namespaces on real agents: in two datacenters, and beside the last release without them."""

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from mesh.snapshot.compat import CHECKS_NAMESPACES
from tests.support.process import Agent, free_ports
from tests.system.upgrade.releases import checkout, program

ROOT = "10000000-0000-4000-8000-000000000001"
QUICK = {"gossip_interval": "50ms", "probe_interval": "500ms", "probe_timeout": "400ms"}
WITHOUT_NAMESPACES = "4dfbfb2"


@contextlib.contextmanager
def running(*agents: Agent) -> Iterator[None]:
    try:
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.ready()
        yield
    finally:
        for agent in agents:
            if agent.process is not None:
                agent.stop(signal.SIGKILL)


def test_a_secondary_datacenter_enforces_the_quota_and_deletes_its_own_contents(tmp_path: Path) -> None:
    lan, wan, rpc = free_ports(3)

    def server(number: int) -> Agent:
        tokens = {"initial_management": ROOT, "default": ROOT, "replication": ROOT}
        settings: dict[str, Any] = {
            "node_name": f"s{number}",
            "datacenter": f"dc{number}",
            "primary_datacenter": "dc1",
            "server": True,
            "bootstrap": True,
            "data_dir": str(tmp_path / f"dc{number}" / "data"),
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
            "gossip_wan": QUICK,
            "retry_join_wan": ["127.0.171.1"],
            "retry_interval_wan": "200ms",
            "ports": {"serf_lan": lan, "serf_wan": wan, "server": rpc},
        }
        return Agent(tmp_path / f"dc{number}", [], settings, host=f"127.0.171.{number}")

    primary, secondary = server(1), server(2)
    with running(primary, secondary):
        secondary.until(lambda: secondary.request("GET", "/v1/kv/none?dc=dc1")[0] == 404)
        secondary.json("PUT", "/v1/namespace", {"Name": "shop", "Quotas": {"KeyBytes": 10}})
        secondary.until(lambda: secondary.request("PUT", "/v1/kv/a?ns=shop", b"12345")[0] == 200)
        [policy] = secondary.until(lambda: secondary.json("GET", "/v1/acl/policies?ns=shop"))
        assert policy["Name"] == "namespace-management"
        secondary.stop(signal.SIGKILL)
        secondary.start()
        secondary.until(lambda: secondary.json("GET", "/v1/namespace/shop?usage")["Usage"]["KeyBytes"] == 6)
        status, text = secondary.request("PUT", "/v1/kv/b?ns=shop", b"12345")
        assert status == 422 and b'Quota exceeded: KeyBytes of the namespace "shop" is 10, and 12 are needed' in text
        assert primary.request("PUT", "/v1/kv/b?ns=shop", b"12345")[0] == 200
        assert primary.cli("namespace", "delete", "shop").returncode == 0
        primary.until(lambda: primary.request("PUT", "/v1/namespace", {"Name": "shop"})[0] == 200)
        secondary.until(lambda: secondary.request("PUT", "/v1/kv/c?ns=shop", b"more than ten bytes")[0] == 200)
        assert secondary.json("GET", "/v1/kv/?keys&ns=shop") == ["c"]


def test_an_older_release_prevents_namespaces_and_restores_only_an_archive_of_default(tmp_path: Path) -> None:
    older = program(checkout(WITHOUT_NAMESPACES))
    current, old_server = Agent(tmp_path / "current", ["-dev"], {}), Agent(tmp_path / "old-server", ["-dev"], {})
    joining = {"retry_join": [f"127.0.0.1:{current.ports['serf_lan']}"], "retry_interval": "200ms"}
    old_client = Agent(tmp_path / "old", [], {"node_name": "old", "data_dir": str(tmp_path / "data"), **joining})
    old_client.program = old_server.program = older
    with running(current, old_client, old_server):
        refused = current.cli("namespace", "create", "-name=shop")
        assert refused.returncode == 1 and "older lictor: old. Upgrade" in refused.stderr
        old_client.json("PUT", "/v1/agent/leave")
        current.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}})
        poll = "/v1/agent/connect/proxy-state/web-sidecar-proxy?wait=60s"
        current.json("GET", poll)  # As an older proxy does.
        current.until(lambda: b"web-sidecar-proxy on node1" in current.request("PUT", "/v1/namespace/shop", {})[1])
        current.json("GET", f"{poll}&{CHECKS_NAMESPACES}=true")
        assert current.request("PUT", "/v1/namespace/shop?partition=eu", {})[0] == 400
        current.json("PUT", "/v1/namespace/shop", {})
        for namespace in ("default", "shop"):
            current.json("PUT", f"/v1/kv/color?ns={namespace}", namespace.encode())
        status, text = old_server.request("PUT", "/v1/snapshot", current.request("GET", "/v1/snapshot?ns=default")[1])
        assert status == 500 and b'unexpected file "namespaces-need-lictor-0.7"' in text
        file = tmp_path / "default.snap"
        assert current.cli("snapshot", "save", "-namespace=default", str(file)).returncode == 0
        assert old_server.request("PUT", "/v1/snapshot", file.read_bytes())[0] == 200
        assert old_server.request("GET", "/v1/kv/color?raw") == (200, b"default")
