"""What is registered in the catalog for gateways."""

from typing import Any

import pytest

from kubernetes_controller.client.objects import (
    Conditions,
    Endpoint,
    EndpointPort,
    EndpointSlice,
    Metadata,
    ObjectReference,
    Pod,
    PodSpec,
    PodStatus,
    Service,
    ServicePort,
    ServiceSpec,
)
from kubernetes_controller.services.backends import GATEWAY_ANNOTATION, Backends
from kubernetes_controller.services.mesh_services import MeshServices
from mesh.documents.names import Place, Unresolved
from tests.kubernetes_controller.harness import record
from tests.kubernetes_controller.services.samples import proxy

WEB = Service(
    Metadata(name="web", namespace="shop"),
    ServiceSpec(ports=[ServicePort("http", 80), ServicePort("h2", 81, app_protocol="kubernetes.io/h2c")]),
)
POD = Pod(Metadata(name="p", namespace="lictor", uid="1"), PodSpec(node_name="n1"), PodStatus(host_ip="10.0.0.1"))


def endpoints(ready: bool = True) -> EndpointSlice:
    one = Endpoint(["10.1.0.1"], Conditions(ready=ready), target_ref=ObjectReference("Pod", "lictor", "p"))
    return EndpointSlice(Metadata(name="x"), [one], [EndpointPort("http", 8080), EndpointPort("h2", 8081)])


def backends(meshed: MeshServices | None = None) -> tuple[Backends, list[Any]]:
    found = Backends("lictor", meshed or MeshServices())
    return found, record(found.readiness_changed)


def test_only_ports_that_routes_lead_to_are_registered() -> None:
    found, _ = backends()
    assert found.resolve(WEB, 81) == Place("web.shop.81", True, "http2", section="h2")
    assert found.compose_registrations(WEB, [endpoints()], lambda key: None, {}) == {}
    required = {("shop", "web"): frozenset({"81"})}
    ((one, body),) = found.compose_registrations(WEB, [endpoints()], lambda key: None, required).items()
    assert (body["Service"]["Service"], body["Service"]["Address"], body["Service"]["Port"]) == (
        "web.shop.81",
        "10.1.0.1",
        8081,
    )
    assert one == ("k8s-sync", "web.shop.81-10.1.0.1") and body["Check"]["Status"] == "passing"


@pytest.mark.parametrize(("service", "port"), [(None, 80), (WEB, 82), (WEB, None)])
def test_missing_backends_are_reported(service: Service | None, port: int | None) -> None:
    found, _ = backends()
    with pytest.raises(Unresolved) as refused:
        found.resolve(service, port)
    assert refused.value.code == "BackendNotFound"


def test_mesh_backends_are_called_through_the_mesh_at_the_routes_port() -> None:
    meshed = MeshServices()
    found, _ = backends(meshed)
    assert found.resolve(WEB, 80).outside
    ports = [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "h2", "Port": 8081, "Default": False}]
    meshed.update(("shop", "web"), proxy("shop-web", ports=ports))
    assert (found.resolve(WEB, 80), found.resolve(WEB, 81)) == (
        Place("shop-web", section="http"),
        Place("shop-web", port="h2", section="h2"),
    )


def test_the_pods_of_a_gateway_are_gateways_only_in_our_own_namespace() -> None:
    notes, ports = {GATEWAY_ANNOTATION: "infra/edge"}, ServiceSpec(ports=[ServicePort("port-80", 80)])
    ours = Service(Metadata(name="gateway-edge", namespace="lictor", annotations=notes), ports)
    theirs = Service(Metadata(name="gateway-edge", namespace="shop", annotations=notes), ports)
    found, changes = backends()
    assert found.compose_registrations(theirs, [endpoints()], lambda key: POD, {}) == {}
    ((_, body),) = found.compose_registrations(ours, [endpoints()], lambda key: POD, {}).items()
    assert (body["Service"]["Kind"], body["Service"]["Service"]) == ("api-gateway", "gateway.infra.edge")
    assert found.ready_gateways == {("lictor", "gateway-edge")} and len(changes) == 1
    found.compose_registrations(ours, [endpoints(ready=False)], lambda key: POD, {})
    assert not found.ready_gateways
