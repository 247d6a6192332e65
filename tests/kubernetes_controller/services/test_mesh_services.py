"""Which Services are in the mesh, and which are parts of others."""

import pytest

from kubernetes_controller.client.objects import Metadata, Service, ServiceSpec
from kubernetes_controller.services.mesh_services import MeshServices, SelectorIndex
from mesh.documents.names import Part, Unresolved
from tests.kubernetes_controller.services.samples import proxy


def service(name: str, **selector: str) -> Service:
    return Service(Metadata(name=name, namespace="shop"), ServiceSpec(selector=selector))


def test_a_service_is_in_the_mesh_once_a_pod_is_ready_there() -> None:
    changes: list[str] = []
    found = MeshServices(lambda: changes.append("changed"))
    key = "shop", "web"
    found.update(key, proxy("shop-web", "critical"))
    assert not found.name(key) and not changes
    found.update(key, proxy("shop-web"))
    assert (found.name(key), len(changes)) == ("shop-web", 1)
    found.update(key, proxy("shop-web", "critical"))
    assert found.name(key) == "shop-web", "while all of its Pods are down, nobody goes around the mesh"
    found.update(key, {})
    assert not found.name(key)


def test_a_canary_is_a_part_of_its_service() -> None:
    web, canary, other = service("web", app="web"), service("web-v2", app="web", version="v2"), service("db", app="db")
    everything = [web, canary, other]
    found = MeshServices(lambda: None)
    assert SelectorIndex(everything, found).find_subset(canary) is None, "nobody is in the mesh"
    found.update(("shop", "web"), proxy("web"))
    selections = SelectorIndex(everything, found)
    assert selections.find_subset(canary) == Part("web", {"version": "v2"})
    assert selections.find_subset(web) is None and selections.find_subset(other) is None
    assert selections.find_subset(service("web-too", app="web")) == Part("web", {})
    with pytest.raises(Unresolved, match="by the label a/b, which is not in the catalog"):
        selections.find_subset(service("x", app="web", **{"a/b": "c"}))


def test_parts_without_a_shared_service_differ_by_their_unique_selectors() -> None:
    old, new = service("web-old", app="web", track="old"), service("web-new", app="web", track="new")
    found = MeshServices(lambda: None)
    for one in (old, new):
        found.update(one.metadata.key, proxy("web"))  # Their Pods set this by an annotation.
    assert SelectorIndex([old, new], found).find_subset(new) == Part("web", {"track": "new"}, ("shop", "web-new"))
