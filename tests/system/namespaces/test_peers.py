"""Two peered clusters of real agents, with namespaces and a sameness group."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import dnslib

from tests.support.mesh import Mesh, Service, ask
from tests.support.process import Agent, dev_agent, free_ports


def start_cluster(stack: ExitStack, folder: Path, name: str) -> Mesh:
    ports = dict(zip(("grpc", "grpc_tls"), free_ports(2), strict=True))
    agent = stack.enter_context(dev_agent(folder / name, datacenter=name, ports=ports))
    agent.until(lambda: agent.json("GET", "/v1/connect/ca/roots")["Roots"])
    return stack.enter_context(Mesh(agent, folder / name / "mesh"))


def register(mesh: Mesh, name: str, namespace: str, address: str, **proxy: Any) -> None:
    """Start a service that answers with its cluster and namespace, and its built-in proxy."""
    agent, service = mesh.agent, Service(f"{mesh.agent.folder.name}/{namespace}")
    mesh.callback(service.shutdown)
    up = {"CheckID": f"{name}-up", "TTL": "1h", "Status": "passing"}
    sidecar = {"Port": free_ports(1)[0], "Address": "127.0.0.1", "Checks": [up], "Proxy": proxy}
    row = {"Name": name, "Address": address, "Port": service.server_port, "Connect": {"SidecarService": sidecar}}
    agent.json("PUT", f"/v1/agent/service/register?ns={namespace}", row)
    mesh.enter_context(agent.running("connect", "proxy", f"-namespace={namespace}", f"-sidecar-for={name}"))


def resolve(agent: Agent, name: str) -> list[str]:
    response = dnslib.DNSRecord.question(name).send("127.0.0.1", agent.ports["dns"], timeout=60)
    return [str(record.rdata) for record in dnslib.DNSRecord.parse(response).rr]


def test_a_service_fails_over_to_the_same_namespace_of_a_peer(tmp_path: Path) -> None:
    with ExitStack() as stack:
        there, here = (start_cluster(stack, tmp_path, name) for name in ("east", "west"))
        east, west = there.agent, here.agent
        east.json("PUT", "/v1/namespace", {"Name": "shop"})
        register(there, "web", "default", "10.0.0.1")
        register(there, "web", "shop", "10.0.0.2")
        place = f"127.0.0.1:{free_ports(1)[0]}"
        there.envoy("gw", "-gateway=mesh", "-register", "-service=gw", f"-address={place}", f"-wan-address={place}")
        for agent, peer in ((east, "west"), (west, "east")):
            group = {"Name": "all", "IncludeLocal": True, "DefaultForFailover": True, "Members": [{"Peer": peer}]}
            agent.json("PUT", "/v1/config", {"Kind": "sameness-group", **group})
        exported = {"Name": "web", "Consumers": [{"SamenessGroup": "all"}]}
        east.json("PUT", "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": [exported]})
        assert east.cli("services", "export", "-namespace=shop", "-name=web", "-consumer-peers=west").returncode == 0
        sources = [{"Name": "cart", "SamenessGroup": "all", "Action": "allow"}]
        sources.append({"Name": "*", "Namespace": "*", "SamenessGroup": "all", "Action": "deny"})
        east.json("PUT", "/v1/config?ns=shop", {"Kind": "service-intentions", "Name": "web", "Sources": sources})
        token = east.json("POST", "/v1/peering/token", {"PeerName": "west"})["PeeringToken"]
        west.json("POST", "/v1/peering/establish", {"PeerName": "east", "PeeringToken": token})

        west.until(lambda: resolve(west, "web.service.consul") == ["10.0.0.1"])
        assert "the peer has no namespaces: default/shop/web" in east.cli("peering", "read", "-name=west").stdout

        west.json("PUT", "/v1/namespace", {"Name": "shop"})
        west.until(lambda: resolve(west, "web.service.shop.ns.consul") == ["10.0.0.2"])
        (port,) = free_ports(1)
        register(here, "cart", "shop", "10.0.1.1", Upstreams=[{"DestinationName": "web", "LocalBindPort": port}])
        west.until(lambda: ask(port) == (200, "east/shop"))
        (instance,) = west.json("GET", "/v1/health/service/web?ns=shop&sameness-group=all&passing")
        assert (instance["Service"]["PeerName"], instance["Service"]["Namespace"]) == ("east", "shop")
        assert resolve(west, "web.virtual.shop.east.consul") not in ([], resolve(west, "web.virtual.east.consul"))

        east.json("DELETE", "/v1/namespace/shop")
        west.until(lambda: not resolve(west, "web.service.shop.ns.all.sg.consul"))
        assert {row["Namespace"] for row in west.json("GET", "/v1/imported-services")} == {"default"}
