"""The surroundings of a mesh: another datacenter, the cluster of a peer, and a service without a proxy.

They take as much CPU to start as the mesh itself, so only long runs have them.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.mesh.envoy.apps import HOST
from tests.support.process import Agent, free_ports
from tests.support.waiting import until
from tests.system.mesh.live.mesh import Mesh

ROOT = "8f1c9a52-0a4c-4b3e-9d0e-2f7f64b1c0de"
"""The token that may do everything."""
ACCESS = {
    "enabled": True,
    "default_policy": "allow",
    "tokens": {"initial_management": ROOT},
    **dict.fromkeys(("token_ttl", "policy_ttl", "role_ttl"), "1s"),
}
"""By default an agent caches permissions for half a minute."""


class Rights:
    """What the Envoy of a mesh's services may do."""

    def __init__(self, mesh: Mesh) -> None:
        self._agent = mesh.agent
        self._policy = self._agent.json("PUT", f"/v1/acl/policy?token={ROOT}", {"Name": "envoy"})["ID"]
        made = {"Policies": [{"ID": self._policy}]}
        self.token: str = self._agent.json("PUT", f"/v1/acl/token?token={ROOT}", made)["SecretID"]
        """It has the default permissions, except while they are revoked."""

    def forbid_for_a_moment(self) -> None:
        """Revoke the token's permissions, and restore them once an Envoy has been denied."""
        refused = self._refusals()
        read_only = 'service_prefix "" { policy = "read" }'
        self._allow(f'{read_only} namespace_prefix "" {{ {read_only} }}')
        until(lambda: self._refusals() > refused)
        self._allow("")

    def _allow(self, rules: str) -> None:
        self._agent.json("PUT", f"/v1/acl/policy/{self._policy}?token={ROOT}", {"Name": "envoy", "Rules": rules})

    def _refusals(self) -> int:
        return self._agent.log.read_text().count("refused an Envoy")


def set_health(mesh: Mesh, name: str, health: str) -> None:
    """Set a remote instance to passing or critical."""
    path = f"/v1/agent/service/maintenance/{name}-sidecar-proxy?enable={str(health == 'critical').lower()}"
    mesh.agent.json("PUT", path)


@contextmanager
def surroundings(folder: Path, mesh: Mesh, network: int, wan: int, *words: str) -> Iterator[dict[str, Mesh]]:
    """Start the surroundings. Yields the mesh of each remote instance, by the name that it answers with.

    Servers of the mesh's own datacenter meet those of others at the port `wan`.

    Its agent runs the terminating gateway `exit`, whose Envoy gets the flags `words`.
    """
    joined = {"primary_datacenter": "dc1", "retry_join_wan": [f"{mesh.servers[0].host}:{wan}"]}
    joined |= {"retry_interval_wan": "300ms"}
    with (
        _cluster(folder, "dc2", f"127.0.{network}.5", wan, **joined) as dc2,
        _cluster(folder, "east", f"127.0.{network}.6", -1) as east,
    ):
        until(lambda: dc2.agent.json("GET", "/v1/agent/connect/ca/leaf/web"), logs=dc2.logs)
        _serve(dc2, "web-dc2", {"version": "1"})
        east.write("service-defaults", "web", Protocol="http")
        _serve(east, "east", {})
        place = f"{HOST}:{free_ports(1)[0]}"
        east.start_gateway("gw", "mesh", f"-address={place}", f"-wan-address={place}")
        consumers = [{"Name": "web", "Consumers": [{"Peer": "near"}]}]
        east.write("exported-services", "default", Services=consumers)
        token = east.agent.json("POST", "/v1/peering/token", {"PeerName": "near"})["PeeringToken"]
        mesh.agent.json("POST", "/v1/peering/establish", {"PeerName": "east", "PeeringToken": token})
        mesh.start_gateway("exit", "terminating", f"-address={HOST}:{free_ports(1)[0]}", *words)
        for place in ("dc=dc2", "peer=east"):
            until(partial(mesh.agent.json, "GET", f"/v1/health/connect/web?passing&{place}"), logs=east.logs)
        yield {"web-dc2": dc2, "east": east}


def _serve(mesh: Mesh, name: str, meta: dict[str, str]) -> None:
    """An instance of `web`. Agents know nothing of each other's ports, so its proxy gets one from here."""
    checks = [{"Name": "alias", "AliasService": name}]
    mesh.serve(name, "web", sidecar={"Checks": checks, "Meta": meta})


@contextmanager
def _cluster(folder: Path, name: str, host: str, wan: int, **settings: Any) -> Iterator[Mesh]:
    """A datacenter of one server, beside which its services run."""
    grpc, grpc_tls = free_ports(2)
    usual = {
        "node_name": name,
        "datacenter": name,
        "server": True,
        "bootstrap": True,
        "data_dir": str(folder / name / "data"),
        "connect": {"enabled": True},
        "addresses": {"grpc_tls": host},
        "ports": {"grpc": grpc, "grpc_tls": grpc_tls, "serf_wan": wan},
    }
    agent = Agent(folder / name, [], usual | settings, host=host)
    agent.start()
    mesh = Mesh([agent], agent)
    try:
        agent.ready()
        yield mesh
    finally:
        mesh.stop()
        agent.stop(signal.SIGKILL)
