"""Which Services are in the mesh."""

from kubernetes_controller.services.mesh_services import MeshServices
from tests.kubernetes_controller.harness import record
from tests.kubernetes_controller.services.samples import proxy


def test_a_service_is_in_the_mesh_once_a_pod_is_ready_there() -> None:
    found = MeshServices()
    changes = record(found.resolution_changed)
    key = "shop", "web"
    found.update(key, proxy("shop-web", "critical"))
    assert not found.name(key) and not changes
    found.update(key, proxy("shop-web"))
    assert (found.name(key), len(changes)) == ("shop-web", 1)
    found.update(key, proxy("shop-web", "critical"))
    assert found.name(key) == "shop-web", "while all of its Pods are down, nobody goes around the mesh"
    found.update(key, {})
    assert not found.name(key)


def test_a_service_has_the_named_ports_of_its_ready_pods() -> None:
    services, key = MeshServices(), ("shop", "web")
    ports = [{"Name": "http", "Port": 80, "Default": True}, {"Name": "metrics", "Port": 90, "Default": False}]
    services.update(key, proxy("web"), "old")
    services.update(key, proxy("web", ports=ports), "new")
    assert services.ports(key) == {"metrics"}
    services.update(key, {}, "new")
    assert (services.name(key), services.ports(key)) == ("web", set())
