"""Mesh, ingress and terminating gateways: where they are reached, and what they may do."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import Agents, ApiConfig, parse_address
from kubernetes_controller.client.objects import (
    Endpoint,
    EndpointSlice,
    Ingress,
    LoadBalancerStatus,
    Metadata,
    ObjectReference,
    Pod,
    PodSpec,
    PodStatus,
    Service,
    ServicePort,
    ServiceSpec,
    ServiceStatus,
)
from kubernetes_controller.services import installed_gateways as installed
from kubernetes_controller.services.installed_gateways import InstalledGateways, compose_instance
from mesh.identity.agent_ca import create_authority
from model.kinds import ServiceKind
from tests.kubernetes_controller.harness import (
    create_context,
)
from tests.kubernetes_controller.pods.fakes import Servers, made, no_policies
from tests.support.process import denying
from tests.support.waiting import until_async

ENDPOINT = Endpoint(["10.1.0.5"], target_ref=ObjectReference("Pod", "lictor", "p"))


def service(kind: str = "ClusterIP", *ingress: Ingress, namespace: str = "lictor", name: str = "gw") -> Service:
    spec = ServiceSpec(kind, "10.96.0.9", ports=[ServicePort(port=443, node_port=30443)])
    return Service(Metadata(name, namespace), spec, ServiceStatus(LoadBalancerStatus(list(ingress))))


def gateway(kind: str = ServiceKind.MESH_GATEWAY, source: str = "Service", name: str = "gw") -> Pod:
    notes = {
        installed.KIND: kind,
        installed.WAN_SOURCE: source,
        installed.WAN_STATIC: "a.example",
        installed.WAN_PORT: "9",
    }
    return Pod(Metadata("p", "lictor", annotations=notes), PodSpec("n1", name), PodStatus(host_ip="10.0.0.1"))


async def register(gateways: InstalledGateways, exposed: Service, instance: Pod) -> tuple[list[Any], list[str]]:
    slices = [EndpointSlice(Metadata(), [ENDPOINT])]
    bodies, problems = await gateways.compose_registrations(exposed.metadata.key, exposed, slices, lambda _: instance)
    return [body["Service"] for body in bodies.values()], [problem.text for problem in problems]


@pytest.mark.parametrize(
    ("exposed", "source", "address", "port"),
    [
        (service("LoadBalancer", Ingress("192.0.2.1")), "Service", "192.0.2.1", 443),
        (service("LoadBalancer", Ingress(hostname="lb.example")), "Service", "lb.example", 443),
        (service("NodePort"), "Service", "10.0.0.1", 30443),
        (service(), "Service", "10.96.0.9", 443),
        (service(), "NodeIP", "10.0.0.1", 9),
        (service(), "NodeName", "n1", 9),
        (service("LoadBalancer"), "Static", "a.example", 9),
    ],
)
def test_a_mesh_gateways_wan_address_follows_its_source(exposed: Service, source: str, address: str, port: int) -> None:
    tagged = compose_instance(exposed, gateway(source=source), ENDPOINT)["TaggedAddresses"]
    assert tagged == {"lan": {"Address": "10.1.0.5", "Port": 8443}, "wan": {"Address": address, "Port": port}}


async def test_forbidden_or_invalid_gateways_are_not_registered() -> None:
    owners = made(Servers())
    gateways = InstalledGateways(create_context(), owners, no_policies(), asyncio.Event().wait)
    assert await register(gateways, service(namespace="shop"), gateway()) == ([], [])
    assert not owners.claim_problem("shop", "web")
    _, (reason,) = await register(gateways, service(), gateway(ServiceKind.INGRESS_GATEWAY, name="web"))
    assert "a service of the namespace 'shop'" in reason
    assert (await register(gateways, service(), gateway(ServiceKind.INGRESS_GATEWAY)))[0]
    assert "a service of the namespace 'lictor'" in owners.claim_problem("shop", "gw")
    gateways = InstalledGateways(create_context(), made(Servers(), method=""), no_policies(), asyncio.Event().wait)
    instances, (reason,) = await register(gateways, service("LoadBalancer"), gateway())
    assert not instances and "has no address yet" in reason


async def test_permissions_follow_the_entry_and_end_with_the_gateway(tmp_path: Path) -> None:
    with denying(tmp_path, {"tokens": {"initial_management": "root", "default": "root"}}) as agent:
        config = {"Host": "https://127.0.0.1:1", "CACert": create_authority(time.time(), 1).certificate}
        method = {
            "Name": "k",
            "Type": "kubernetes",
            "Config": {**config, "ServiceAccountJWT": "eyJhbGciOiJSUzI1NiJ9.e30.AA"},
        }
        agent.until(lambda: agent.json("PUT", "/v1/acl/auth-method", method))
        cluster = AsyncApiClient(
            ApiConfig(Agents([parse_address(f"http://127.0.0.1:{agent.ports['http']}")]), token="root")
        )
        context, registered = create_context(cluster=cluster), asyncio.Event()
        gateways = InstalledGateways(context, made(Servers(), method="k"), no_policies(), registered.wait)

        def link(*names: str) -> None:
            services = [{"Name": name} for name in names]
            agent.json(
                "PUT", "/v1/config", {"Kind": ServiceKind.TERMINATING_GATEWAY, "Name": "gw", "Services": services}
            )

        def rules() -> str:
            status, body = agent.request("GET", "/v1/acl/policy/name/k-gateway-gw")
            return json.loads(body)["Rules"] if status == 200 else "none"

        await register(gateways, service(), gateway(ServiceKind.TERMINATING_GATEWAY))
        assert rules() == ""
        registered.set()
        task = asyncio.create_task(context.reconciler.run())
        link("db", "mail")
        await until_async(lambda: "mail" in rules())
        link("db")
        await until_async(lambda: rules() == '{"service": {"db": {"policy": "write"}}}')
        link("*")
        await until_async(lambda: "service_prefix" in rules())
        await gateways.compose_registrations(("lictor", "gw"), None, [], lambda _: None)
        link()
        await until_async(lambda: rules() == "none")
        assert agent.json("GET", "/v1/acl/roles") == agent.json("GET", "/v1/acl/binding-rules") == []
        task.cancel()
        await cluster.close()
