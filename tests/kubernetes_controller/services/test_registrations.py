"""What is registered in the catalog for Pods and Services."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from kubernetes_controller.annotation_names import OPEN_PORTS, PREFIX, STATUS, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import (
    Conditions,
    Endpoint,
    EndpointSlice,
    Metadata,
    Pod,
    PodSpec,
    PodStatus,
    Service,
    ServicePort,
    ServiceSpec,
)
from kubernetes_controller.pods.annotations import parse_annotations
from kubernetes_controller.pods.injection import Injection, inject
from kubernetes_controller.services.external import ExternalService
from kubernetes_controller.services.memberships import STATEFUL_POD, SelectingService, assign_roles, choose_memberships
from kubernetes_controller.services.registrations import (
    Registrations,
    label_problem,
    node_registrations,
    pod_address,
    pod_registrations,
)
from kubernetes_controller.settings import Options
from mesh.policies.selection import Workload
from mesh.proxy_code import UNPRIVILEGED
from mesh.services.metadata import metadata_problem

SLICE: dict[str, Any] = {
    "metadata": {"name": "web-1", "namespace": "shop"},
    "ports": [{"name": "http", "port": 8080}],
    "endpoints": [
        {
            "addresses": ["10.0.0.5"],
            "conditions": {"ready": True},
            "targetRef": {"kind": "Pod", "namespace": "shop", "name": "web-1"},
            "zone": "eu-1a",
        }
    ],
}


def made(
    options: Options = Options(),
    ready: bool = True,
    kind: str = "",
    ports: Sequence[dict[str, Any]] = (),
    labels: dict[str, str] | None = None,
    cluster_ip: str = "10.96.1.1",
    marks: dict[str, str] | None = None,
    **annotations: str,
) -> Registrations:
    """The registrations for a Service `web` with one Pod.

    Annotations are the Pod's, or the Service's if `kind` is given; `ports` are additional ports of the Service.
    `marks` are the annotations that the injection has added.
    """
    notes = {PREFIX + name.replace("_", "-"): value for name, value in annotations.items()}
    pod = msgspec.convert(
        {
            "metadata": {
                "name": "web-1",
                "namespace": "shop",
                "uid": "u1",
                "labels": labels or {},
                "annotations": {} if kind else {STATUS: "injected", **(marks or {}), **notes},
            },
            "spec": {
                "nodeName": "n1",
                "serviceAccountName": "web",
                "containers": [{"name": "web", "ports": [{"name": "http", "containerPort": 8080}]}],
            },
            "status": {"hostIP": "10.0.0.1", "podIP": "10.0.0.5"},
        },
        Pod,
    )
    service = msgspec.convert(
        {
            "metadata": {"name": "web", "namespace": "shop", "annotations": notes if kind else {}},
            "spec": {
                "type": kind or "ClusterIP",
                "clusterIP": cluster_ip,
                "ports": [{"name": "http", "port": 80, "targetPort": "http", "nodePort": 30080}, *ports],
            },
            "status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}]}},
        },
        Service,
    )
    if not kind:
        return register(pod, SelectingService(service, ready, "eu-1a"))
    external = ExternalService(service, options)
    endpoints = external.slice_registrations(msgspec.convert(SLICE, EndpointSlice), lambda key: pod, "")
    return endpoints | external.external_registrations("") if external.is_wanted else {}


def register(pod: Pod, *selections: SelectingService) -> Registrations:
    settings = parse_annotations(pod)
    members = assign_roles(pod, choose_memberships(pod, settings, selections, lambda name: False, lambda name: False))
    return {key: body for member in members for key, body in pod_registrations(pod, settings, member).items()}


def test_a_pod_is_a_service_and_its_proxy_as_consul_k8s_has_them() -> None:
    found = made(service_tags="v1", service_meta_version="1", connect_service_upstreams="db:5000")
    itself, proxy = found["n1-virtual", "web-1-web"], found["n1-virtual", "web-1-web-sidecar-proxy"]
    assert itself["Service"] == {
        "ID": "web-1-web",
        "Service": "web",
        "Address": "10.0.0.5",
        "Port": 8080,
        "Tags": ["v1"],
        "TaggedAddresses": {"virtual": {"Address": "10.96.1.1", "Port": 80}},
        "Meta": {
            "pod-name": "web-1",
            "pod-uid": "u1",
            "k8s-workload": "web-1",
            "k8s-service-name": "web",
            "k8s-namespace": "shop",
            "k8s-ports": "http=8080",
            "k8s-service-account": "web",
            "managed-by": "consul-k8s-endpoints-controller",
            "synthetic-node": "true",
            "version": "1",
        },
        "Locality": {"Zone": "eu-1a"},
    }
    assert itself["Check"] == {
        "CheckID": "shop/web-1-web",
        "Name": "Kubernetes Readiness Check",
        "Type": "kubernetes-readiness",
        "Status": "passing",
        "ServiceID": "web-1-web",
        "Output": "Kubernetes health checks passing",
    }
    assert (proxy["Service"]["Kind"], proxy["Service"]["Port"]) == ("connect-proxy", 20000)
    assert proxy["Service"]["Proxy"]["LocalServicePort"] == 8080
    assert proxy["Service"]["Proxy"]["Upstreams"][0]["DestinationName"] == "db"


def test_a_pod_that_names_no_port_has_that_of_its_service() -> None:
    pod = Pod(
        Metadata("web-1", "shop", annotations={STATUS: "injected"}), PodSpec("n1", "web"), PodStatus("", "10.0.0.1")
    )
    service = Service(Metadata("web", "shop"), ServiceSpec(ports=[ServicePort("http", 80, 8080)]))
    found = register(pod, SelectingService(service))
    assert {one["Service"]["Port"] for one in found.values()} == {20000, 8080}


def test_a_pod_that_is_not_ready_is_critical() -> None:
    found = made(ready=False)
    assert {one["Check"]["Status"] for one in found.values()} == {"critical"}


@pytest.mark.parametrize("address", ["192.0.2.7", ""])
def test_a_node_gets_the_address_that_its_pods_report(address: str) -> None:
    pod = Pod(Metadata("web-1", "shop"), PodSpec("n1", "web"), PodStatus(host_ip=address))
    (body,) = node_registrations(pod, Endpoint(["10.0.0.5"]), {"ID": "web-1"}).values()
    assert (body["Address"], body["SkipNodeUpdate"]) == (address, not address)


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({}, {"Zone": "b"}),
        ({"topology.kubernetes.io/region": "eu"}, {"Region": "eu", "Zone": "b"}),
        ({"topology.kubernetes.io/region": "eu", "istio-locality": "us.a.rack"}, {"Region": "us", "Zone": "a"}),
        ({"istio-locality": "us"}, {"Region": "us"}),
    ],
)
def test_an_instance_has_the_locality_of_its_pod(labels: dict[str, str], expected: dict[str, str]) -> None:
    pod = Pod(Metadata("web-1", "shop", labels=labels), PodSpec("n1", "web"))
    (body,) = node_registrations(pod, Endpoint(["10.0.0.5"], zone="b"), {"ID": "web-1"}).values()
    assert body["Service"]["Locality"] == expected


def test_a_terminating_pod_keeps_its_kubernetes_readiness() -> None:
    """With `publishNotReadyAddresses` it stays ready."""
    pod = Pod(Metadata("web-1", "shop", deletion_timestamp="2026-01-01T00:00:00Z"), PodSpec("n1", "web"))
    for ready, status in ((True, "passing"), (False, "critical")):
        found = node_registrations(pod, Endpoint(["10.0.0.5"], Conditions(ready)), {"ID": "web-1"})
        assert {one["Check"]["Status"] for one in found.values()} == {status}


def test_each_service_of_a_pod_has_its_own_address_and_one_proxy_is_the_main_one() -> None:
    labels = {"app.kubernetes.io/version": "v2", "k8s-main-service": "true", "k8s-service-account": "admin"}
    pod = Pod(Metadata("p", "shop", labels=labels), PodSpec("n1", "default"))
    specs = {name: ServiceSpec(cluster_ip=name, ports=[ServicePort("", 80, 8080)]) for name in ("a", "b")}
    found = register(pod, *(SelectingService(Service(Metadata(name), spec)) for name, spec in specs.items()))
    services = [body["Service"] for body in found.values()]
    assert [item["TaggedAddresses"]["virtual"]["Address"] for item in services] == ["a", "a", "b", "b"]
    assert [item["ID"] for item in services if "k8s-main-service" in item["Meta"]] == ["p-a-sidecar-proxy"]
    meta = {(item["Meta"]["app_kubernetes_io__version"], item["Meta"]["k8s-service-account"]) for item in services}
    assert meta == {("v2", "default")}


def test_policies_see_labels_that_other_metadata_overrides_but_no_label_names_the_account() -> None:
    labels = {"managed-by": "helm", "version": "v1", "k8s-service-account": "admin"}
    for body in made(labels=labels, service_meta_version="1.0").values():
        meta = body["Service"]["Meta"]
        assert list(map(Workload("web", meta=meta).label, labels)) == ["helm", "v1", meta["k8s-service-account"]]
        assert (meta["version"], meta["managed-by"] != "helm", meta["k8s-service-account"] != "admin") == (
            "1.0",
            True,
            True,
        )


def test_no_label_is_taken_for_another() -> None:
    for body in made(labels={"app": "web", "label-app": "other", "label-tier": "admin"}).values():
        workload = Workload("web", meta=body["Service"]["Meta"])
        assert list(map(workload.label, ("app", "label-app", "tier"))) == ["web", "other", None]


def test_a_pod_whose_labels_do_not_fit_is_refused() -> None:
    def problem(labels: dict[str, str]) -> str:
        pod = Pod(Metadata("p", "shop", labels=labels))
        return label_problem(pod, parse_annotations(pod))

    labels = {f"l{number}": "" for number in range(54)}
    assert not problem(labels) and not any(
        metadata_problem(body["Service"]["Meta"]) for body in made(labels=labels).values()
    )
    assert "1 more labels" in problem({**labels, "app": "web"})
    assert "a.b and a_b differ" in problem({"a.b": "1", "a_b": "2"})


def test_a_pod_is_the_service_of_each_kubernetes_service_that_it_names() -> None:
    notes = {"connect_service": "api,web", "connect_service_port": "9000,http", "connect_service_upstreams": "db:5000"}
    found = made(**notes)
    assert ("n1-virtual", "web-1-web") in found
    proxy = found["n1-virtual", "web-1-web-sidecar-proxy"]["Service"]
    assert (proxy["Port"], proxy["Proxy"]["LocalServicePort"], proxy["Proxy"]["Upstreams"]) == (20001, 8080, [])


@pytest.mark.parametrize("annotations", [{}, {"transparent_proxy_status": "enabled"}])
def test_transparent_callers_get_the_service_address_for_any_kind_of_proxy(annotations: dict[str, str]) -> None:
    found = made(**annotations)
    for one in ("web-1-web", "web-1-web-sidecar-proxy"):
        service = found["n1-virtual", one]["Service"]
        assert service["TaggedAddresses"] == {"virtual": {"Address": "10.96.1.1", "Port": 80}}


@pytest.mark.parametrize(
    ("labels", "cluster_ip", "direct"),
    [({}, "10.96.1.1", False), ({}, "None", True), ({STATEFUL_POD: "web-1"}, "10.96.1.1", True)],
)
def test_pods_with_names_of_their_own_are_called_by_them(labels: dict[str, str], cluster_ip: str, direct: bool) -> None:
    def is_direct(**annotations: str) -> bool:
        found = made(labels=labels, cluster_ip=cluster_ip, **annotations)
        proxy = found["n1-virtual", "web-1-web-sidecar-proxy"]["Service"]["Proxy"]
        return bool(proxy.get("TransparentProxy", {}).get("DialedDirectly", False))

    assert is_direct(transparent_proxy_status="enabled") == direct
    assert not is_direct(), "its own port takes plain connections, not those of the mesh"


def named(ports: Sequence[dict[str, Any]], **annotations: str) -> list[tuple[str, int]]:
    """The names and numbers of the Pod's ports in the catalog, the default one first."""
    found = made(ports=ports, **annotations)
    itself, proxy = found["n1-virtual", "web-1-web"]["Service"], found["n1-virtual", "web-1-web-sidecar-proxy"]
    told = itself.get("Ports", [])
    assert proxy["Service"]["Proxy"].get("LocalServicePorts", []) == told
    assert [one["Default"] for one in told] == [True, *[False] * (len(told) - 1)][: len(told)]
    return [(one["Name"], one["Port"]) for one in told]


def test_a_pod_has_the_ports_of_its_service() -> None:
    metrics = {"name": "metrics", "port": 90, "targetPort": 9090}
    assert named([]) == []
    assert named([metrics]) == [("http", 8080), ("metrics", 9090)]
    others = [
        {"name": "again", "port": 81, "targetPort": 8080},
        {"name": "dns", "port": 53, "protocol": "UDP"},
        {"name": "later", "port": 82, "targetPort": "only-in-other-versions"},
    ]
    assert named(others) == [("http", 8080), ("again", 8080)]
    assert named([metrics], connect_service_port="http") == [], "an annotation says which ones there are"
    assert named([metrics], connect_service_port="9090,http,7000") == [
        ("metrics", 9090),
        ("http", 8080),
        ("7000", 7000),
    ]


def test_callers_reach_ports_by_their_numbers_at_the_service() -> None:
    metrics = {"name": "metrics", "port": 90, "targetPort": 9090}
    found = made(ports=[metrics], transparent_proxy_status="enabled")
    assert found["n1-virtual", "web-1-web"]["Service"]["TaggedAddresses"] == {
        "virtual": {"Address": "10.96.1.1", "Port": 80},
        "virtual:metrics": {"Address": "10.96.1.1", "Port": 90},
    }


def places(options: Options, kind: str, **notes: str) -> list[tuple[str, str, int]]:
    found = made(options, kind=kind, **notes)
    assert all(node == "k8s-sync" for node, _ in found)
    return [(one["Service"]["Service"], one["Service"]["Address"], one["Service"]["Port"]) for one in found.values()]


def test_non_mesh_services_are_registered_at_their_reachable_address() -> None:
    on = Options(sync=True)
    assert places(on, "ClusterIP") == [("web", "10.0.0.5", 8080)]
    assert places(on, "NodePort") == [("web", "10.0.0.1", 30080)]
    assert places(on, "LoadBalancer") == [("web", "203.0.113.7", 80)]
    assert places(on, "ClusterIP", service_sync="false") == []
    assert places(Options(), "ClusterIP") == []
    assert places(Options(prefix="k-"), "ClusterIP", service_sync="true") == [("k-web", "10.0.0.5", 8080)]
    assert places(on, "ClusterIP", service_name="front", service_port="99999999") == [("front", "10.0.0.5", 8080)]


def test_a_synced_service_takes_no_name_to_which_gateways_lead() -> None:
    service = Service(Metadata("web", "shop", annotations={f"{PREFIX}service-name": "web.shop.80"}))
    assert "is not the name of a service" in ExternalService(service, Options(sync=True)).name_problem()


def test_a_pod_stays_at_one_address_whichever_family_changed_last() -> None:
    pod = Pod(Metadata("web-1", "shop"), PodSpec(), PodStatus("Running", "10.0.0.1", "10.0.0.5"))
    assert {pod_address(pod, Endpoint([address])) for address in ("fd00::5", "10.0.0.5")} == {"10.0.0.5"}
    assert pod_address(Pod(pod.metadata), Endpoint(["fd00::5"])) == "fd00::5"


@pytest.mark.parametrize(("key", "is_marked"), [("Envoy_Local_Cluster_JSON", True), ("bind_port", False)])
def test_raw_configuration_in_an_annotation_is_marked_as_unprivileged(key: str, is_marked: bool) -> None:
    registrations = made(proxy_config_map=f'{{"{key}": "1"}}')
    assert key in str(registrations) and (UNPRIVILEGED in str(registrations)) is is_marked


@pytest.mark.parametrize(
    ("annotations", "cluster_ip", "expected"),
    [
        ({}, "10.96.1.1", "10.0.0.5"),
        ({}, "None", "fd00::5"),
        ({"transparent-proxy": "false"}, "10.96.1.1", "127.0.0.1"),
        ({"proxy-config-map": '{"connect_from_localhost": true}'}, "10.96.1.1", "127.0.0.1"),
        ({"connect-inject-status": "injected", "transparent-proxy-status": "enabled"}, "10.96.1.1", "127.0.0.1"),
    ],
)
def test_a_new_transparent_pod_is_called_at_its_address_in_the_family_of_its_service(
    annotations: dict[str, str], cluster_ip: str, expected: str
) -> None:
    notes = {"connect-inject": "true", "transparent-proxy": "true", **annotations}
    raw = {
        "metadata": {"name": "web-1", "annotations": {PREFIX + key: value for key, value in notes.items()}},
        "status": {"podIP": "fd00::5", "podIPs": [{"ip": "fd00::5"}, {"ip": "10.0.0.5"}]},
    }
    pod = msgspec.convert(inject(raw, Injection(image="", servers="")) or raw, Pod)
    service = Service(Metadata("web"), ServiceSpec(cluster_ip=cluster_ip, ports=[ServicePort("", 80, 80)]))
    _, proxy = register(pod, SelectingService(service, True, "")).values()
    assert proxy["Service"]["Proxy"]["LocalServiceAddress"] == expected


def test_a_proxy_learns_which_ports_declare_another_protocol_than_http() -> None:
    ports = [{"name": "redis", "port": 6379}, {"name": "other", "port": 5000}]
    registrations = made(ports=ports, marks={TRANSPARENT_STATUS: "enabled", OPEN_PORTS: "[]"})
    (config,) = (body["Service"]["Proxy"]["Config"] for body in registrations.values() if "Proxy" in body["Service"])
    assert config["pod_address"]["non_http_ports"] == [6379]
