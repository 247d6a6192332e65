"""Gateways as the controller runs them, against an API server that refuses some things."""

import asyncio
import base64
import contextlib
import time
from typing import Any

import msgspec
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.objects import (
    Ingress,
    LoadBalancerStatus,
    Metadata,
    Resource,
    Service,
    ServiceStatus,
)
from kubernetes_controller.client.reconciler import ReconcileError, Singleton
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.gateways import deployments
from kubernetes_controller.gateways.attachment import parse_gateway
from kubernetes_controller.gateways.destinations import config_entry_name
from kubernetes_controller.gateways.gateways import GatewaySync
from kubernetes_controller.gateways.objects import CONTROLLER, TLS_SECRET, Secret, gateway_object_name
from kubernetes_controller.gateways.references import ReferenceGrants
from kubernetes_controller.other_meshes.takeover import Replacement
from kubernetes_controller.services.backends import GATEWAY_ANNOTATION, Backends
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.settings import GatewayPods
from mesh.documents.document import Problem, Reference
from mesh.documents.translation import translate
from mesh.identity.agent_ca import create_authority
from tests.kubernetes_controller import harness
from tests.kubernetes_controller.gateways.fake_api import ACCOUNT, INJECTION, Api, create_gateway_context
from tests.kubernetes_controller.harness import create_context

GROUP = "gateway.networking.k8s.io"


def document(kind: str, name: str, **spec: Any) -> Resource:
    return Resource(Metadata(name=name, namespace="" if kind == "GatewayClass" else "shop"), kind, f"{GROUP}/v1", spec)


def gateway(name: str, **more: Any) -> Resource:
    listeners = [{"name": "http", "port": 80, "protocol": "HTTP"}]
    return document("Gateway", name, **{"gatewayClassName": "ours", "listeners": listeners, **more})


@pytest.fixture
def api() -> Api:
    return Api()


def create_controller(context: ControllerContext) -> tuple[GatewaySync, Singleton]:
    job = context.reconciler.add_singleton("translating", lambda: asyncio.sleep(0))
    return GatewaySync(context, Backends("lictor", MeshServices()), job), job


def running(api: Api, *names: str, replaces: tuple[str, ...] = ()) -> GatewaySync:
    """Gateways of the namespace `shop` that run already."""
    context = create_gateway_context(api, replaces=replaces)
    services = context.informers.services
    for name in names:
        about = Metadata(
            name=gateway_object_name("shop", name), namespace="lictor", annotations={GATEWAY_ANNOTATION: f"shop/{name}"}
        )
        services._store(about.key, Service(about))
    return create_controller(context)[0]


def settle(found: GatewaySync, *documents: Resource) -> None:
    bound = found.binder.bind([document("GatewayClass", "ours", controllerName=CONTROLLER), *documents])
    asyncio.run(found.apply(bound, []))


def test_a_rejected_gateway_blocks_no_other(api: Api) -> None:
    settle(running(api), gateway("a", infrastructure={"labels": {"bad": "x"}}), gateway("b"))
    assert {path.rpartition("/")[2] for path in api.applied} == {gateway_object_name("shop", "b"), "b-ours"}
    refused = api.statuses["a"]["conditions"][1]
    assert (refused["status"], refused["message"]) == ("False", "bad is no label")
    assert "b" in api.statuses


@pytest.mark.parametrize(("status", "retries"), [(0, True), (429, True), (503, True), (409, False), (422, False)])
def test_a_status_that_may_be_accepted_later_is_retried_and_blocks_no_other(status: int, retries: bool) -> None:
    class FailingApi(Api):
        async def merge(self, path: str, body: dict[str, Any]) -> None:
            if path.endswith("/a/status"):
                raise KubernetesError(status, "", "not now")
            await super().merge(path, body)

    api = FailingApi()
    with pytest.raises(ReconcileError, match="a/status: not now") if retries else contextlib.nullcontext():
        settle(running(api), gateway("a"), gateway("b"))
    assert "b" in api.statuses


def test_a_gateway_keeps_running_while_its_document_is_invalid(api: Api) -> None:
    settle(running(api, "odd", "gone"), gateway("odd", listeners=[{"name": 7}]), gateway("b"))
    assert {path.rpartition("/")[2] for path in api.deleted} == {gateway_object_name("shop", "gone")}
    assert "b" in api.statuses and "odd" not in api.statuses


def test_gateways_of_others_are_left_alone(api: Api) -> None:
    settle(running(api), gateway("theirs", gatewayClassName="other"))
    assert not api.applied and list(api.statuses) == ["ours"]


def test_a_deleted_gateway_is_removed_from_a_routes_status(api: Api) -> None:
    route = document("HTTPRoute", "web", parentRefs=[{"name": "edge"}], rules=[])
    settle(running(api), gateway("edge"), route)
    (taken,) = api.statuses.pop("web")["parents"]
    assert taken["conditions"][0]["type"] == "Accepted" and taken["conditions"][0]["status"] == "True"
    theirs = {**taken, "controllerName": "example.com/other"}
    settle(running(api), msgspec.structs.replace(route, status={"parents": [theirs, taken]}))
    assert api.statuses.pop("web") == {"parents": [theirs]}
    for status in ({}, {"parents": [theirs]}):
        settle(running(api), msgspec.structs.replace(route, status=status))
        assert "web" not in api.statuses, "others' routes are left alone"


def test_a_gateway_cannot_set_consul_annotations_in_our_namespace() -> None:
    """Annotations in that namespace may apply to any name in the catalog."""
    said = {"consul.hashicorp.com/service-sync": "true", "consul.hashicorp.com/service-name": "victim", "cloud/lb": "x"}
    wanted = gateway("edge", infrastructure={"annotations": said, "labels": said})
    for one in deployments.compose_objects(
        parse_gateway(wanted, ReferenceGrants(()), lambda key: ""), INJECTION, "lictor", []
    ):
        for found in (one["metadata"]["annotations"], one["metadata"]["labels"]):
            assert "cloud/lb" in found and not any(key.startswith("consul.") for key in found)


def test_a_gateway_has_the_address_that_it_asks_for(api: Api) -> None:
    name = gateway_object_name("shop", "edge")
    wanted = gateway("edge", addresses=[{"type": "IPAddress", "value": "192.0.2.1"}])

    def reason(*given: str, **more: Any) -> str:
        found = running(api, "edge")
        ingress = [Ingress(ip=address) for address in given]
        service = Service(Metadata(name=name, namespace="lictor", resource_version="2"))
        found._services._store(
            ("lictor", name), msgspec.structs.replace(service, status=ServiceStatus(LoadBalancerStatus(ingress)))
        )
        settle(found, gateway("edge", **more) if more else wanted)
        accepted, programmed, _ = api.statuses.pop("edge")["conditions"]
        return str((programmed if accepted["status"] == "True" else accepted)["reason"])

    assert reason() == reason("192.0.2.9") == "AddressNotUsable"
    assert reason("192.0.2.1") == "Pending"
    assert reason(addresses=[{"type": "IPAddress"}]) == "AddressNotAssigned", "any will do"
    assert reason(addresses=[{"type": "Hostname", "value": "a.b"}]) == "UnsupportedAddress"
    parsed = parse_gateway(wanted, ReferenceGrants(()), lambda key: "")
    deployment, _, service = deployments.compose_objects(parsed, INJECTION, "lictor", [])
    assert service["spec"]["loadBalancerIP"] == "192.0.2.1"
    assert deployment["spec"]["template"]["metadata"]["labels"][deployments.GATEWAY_NAME] == "edge"


def test_a_listener_set_adds_listeners_to_a_gateway(api: Api) -> None:
    def listeners(certificate: str, *hosts: str) -> list[dict[str, Any]]:
        common = {"port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": certificate}]}}
        return [{"name": host[0], "hostname": host, **common} for host in hosts]

    def listener_set(name: str, namespace: str, *hosts: str) -> Resource:
        parent = {"group": GROUP, "kind": "Gateway", "name": "edge", "namespace": "shop"}
        found = document("ListenerSet", name, parentRef=parent, listeners=listeners(namespace, *hosts))
        return msgspec.structs.replace(found, metadata=Metadata(name=name, namespace=namespace))

    controller = running(api)
    pair = create_authority(time.time(), 9)
    data = {
        name: base64.b64encode(text.encode()).decode()
        for name, text in (("tls.crt", pair.certificate), ("tls.key", pair.key))
    }
    for namespace in ("shop", "team"):
        about = Metadata(name=namespace, namespace=namespace, resource_version="1")
        controller.binder._certificates._secrets._store(about.key, Secret(about, data, TLS_SECRET))
    controller.binder._labels_of = lambda name: {"edge": "yes"} if name == "team" else {}
    allowed = {"namespaces": {"from": "Selector", "selector": {"matchLabels": {"edge": "yes"}}}}
    route = document(
        "HTTPRoute", "web", parentRefs=[{"kind": "ListenerSet", "name": "more", "namespace": "team"}], rules=[]
    )
    documents = [
        document("GatewayClass", "ours", controllerName=CONTROLLER),
        gateway("edge", listeners=listeners("shop", "a.example"), allowedListeners=allowed),
        listener_set("more", "team", "a.example", "b.example"),
        listener_set("late", "team", "b.example"),
        listener_set("foreign", "other", "c.example"),
        msgspec.structs.replace(route, metadata=Metadata(name="web", namespace="team")),
    ]
    bound = controller.binder.bind(documents)
    asyncio.run(controller.apply(bound, []))
    assert {name: api.statuses[name]["conditions"][0]["reason"] for name in ("more", "late", "foreign")} == {
        "more": "ListenersNotValid",  # Still accepted, because its other listener is valid.
        "late": "ListenersNotValid",
        "foreign": "NotAllowed",
    }
    conditions = [one["conditions"][0] for one in api.statuses["more"]["listeners"]]
    assert [one["reason"] for one in conditions] == ["HostnameConflict", "Accepted"]
    assert [one["attachedRoutes"] for one in api.statuses["more"]["listeners"]] == [0, 1]
    assert api.statuses["edge"]["attachedListenerSets"] == 1 and len(api.statuses["edge"]["listeners"]) == 1
    assert api.statuses["web"]["parents"][0]["parentRef"]["namespace"] == "team"
    translation = translate(bound.documents)
    entries = {one.key[0]: one.entry for one in translation.entries}
    assert [one.hostname for one in entries["api-gateway"].listeners] == ["a.example", "b.example"]
    assert [one.tls.certificates[0].name for one in entries["api-gateway"].listeners] == ["shop", "team"]
    assert entries["http-route"].parents[0].section_name == "team/more/b"
    assert not [one for one in translation.problems if one.refused]


def test_a_key_of_an_unknown_type_blocks_no_other_gateway(api: Api) -> None:
    found = running(api)
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    strange = key.replace(bytes.fromhex("2a8648ce3d030107"), bytes.fromhex("2a8648ce3d03010f"))  # No such curve.
    assert strange != key
    pem = f"-----BEGIN PRIVATE KEY-----\n{base64.b64encode(strange).decode()}\n-----END PRIVATE KEY-----\n"
    data = {"tls.crt": "", "tls.key": base64.b64encode(pem.encode()).decode()}
    found.binder._certificates._secrets._store(
        ("shop", "odd"), Secret(Metadata(name="odd", namespace="shop"), data, TLS_SECRET)
    )
    tls = {"certificateRefs": [{"name": "odd"}]}
    settle(found, gateway("a", listeners=[{"name": "s", "port": 443, "protocol": "HTTPS", "tls": tls}]), gateway("b"))
    (listener,) = api.statuses["a"]["listeners"]
    assert "private key" in next(one["message"] for one in listener["conditions"] if one["type"] == "ResolvedRefs")
    assert "b" in api.statuses


def test_a_gateway_reports_why_the_cluster_rejected_it(api: Api) -> None:
    found = running(api)
    bound = found.binder.bind([document("GatewayClass", "ours", controllerName=CONTROLLER), gateway("a")])
    about = Reference(GROUP, "Gateway", "shop", "a")
    asyncio.run(found.apply(bound, [Problem(about, "", "is refused", refused=True)]))
    assert api.statuses["a"]["conditions"][1]["message"] == "is refused"


def test_a_gateways_service_is_applied_before_its_deployment(api: Api) -> None:
    settle(running(api), gateway("a"))
    assert [path.split("/")[-2] for path in api.applied[:4]] == [
        "services",
        "deployments",
        "poddisruptionbudgets",
        "services",
    ]


def test_a_gateways_disruption_budget_lets_its_only_pod_be_evicted(api: Api) -> None:
    settle(running(api, "gone"), gateway("a"))
    _, deployment, budget, *_ = api.bodies
    assert (budget["spec"]["selector"], budget["spec"]["maxUnavailable"]) == (deployment["spec"]["selector"], 1)
    assert [path.split("/")[-2] for path in api.deleted] == ["deployments", "poddisruptionbudgets", "services"]


def test_every_write_of_a_gateways_objects_names_their_owner(api: Api) -> None:
    settle(running(api), gateway("edge"))
    owner = {"apiVersion": "v1", "kind": "ServiceAccount", "name": "lictor-gateway", "uid": "account-1"}
    ours = [body["metadata"] for body in api.bodies if body["metadata"]["namespace"] == "lictor"]
    assert [metadata["ownerReferences"] for metadata in ours] == [[owner]] * 4


async def test_a_gateway_waits_for_its_service_account(api: Api) -> None:
    """An uninstall deletes that account, and with it the gateways, which must not come back."""
    context = create_context(api)
    gateways, job = create_controller(context)
    binding = gateways.binder.bind([document("GatewayClass", "ours", controllerName=CONTROLLER), gateway("edge")])
    await gateways.apply(binding, [])
    assert not api.applied
    assert "lictor/lictor-gateway is missing" in api.statuses["edge"]["conditions"][1]["message"]

    async with harness.running(context.reconciler):
        await job.idle.wait()
        assert not job.triggers
        context.informers.accounts._store(ACCOUNT.metadata.key, ACCOUNT)
        assert job.triggers
    await gateways.apply(binding, [])
    assert api.applied


def test_routes_of_two_kinds_may_have_one_name() -> None:
    kinds = ("HTTPRoute", "GRPCRoute", "VirtualService", "TCPRoute", "TLSRoute", "UDPRoute")
    assert len({(kind[0] in "HGV", config_entry_name(kind, "shop", "web")) for kind in kinds}) == 6


def test_a_gateways_alias_replaces_no_service_and_is_deleted_with_it(api: Api) -> None:
    found = running(api)
    for name, annotations in (("a-ours", {}), ("gone-ours", {deployments.ALIAS: gateway_object_name("shop", "gone")})):
        found._services._store(("shop", name), Service(Metadata(name=name, namespace="shop", annotations=annotations)))
    settle(found, gateway("a"), gateway("b"))
    assert [path for path in api.applied if "/shop/" in path] == ["/api/v1/namespaces/shop/services/b-ours"]
    assert api.deleted == ["/api/v1/namespaces/shop/services/gone-ours"]


@pytest.mark.parametrize(("meshes", "is_run"), [((), False), (("istio",), True)])
def test_the_class_of_a_replaced_mesh_is_run_once_that_is_gone(api: Api, meshes: tuple[str, ...], is_run: bool) -> None:
    assert not Replacement(meshes, running=meshes).gateway_classes
    found = running(api, replaces=meshes)
    settle(found, gateway("a", gatewayClassName="istio"))
    assert any(path.endswith("/shop/services/a-istio") for path in api.applied) == is_run


@pytest.mark.parametrize(
    ("configured", "running", "expected"),
    [(None, 1, 3), ("2", 2, 3), (None, 10, 10), ("2", 1, 1), ("2", 0, 0)],
    ids=["of 0.8", "as configured", "scaled up", "scaled down", "stopped"],
)
async def test_a_gateway_gets_the_configured_replicas_unless_others_scale_it(api, configured, running, expected):
    scale = {"spec": {"replicas": running}}

    async def get(path):
        return scale

    async def merge(path, body):
        scale.update(body)

    api.get, api.merge = get, merge
    context = create_gateway_context(api, gateway_pods=GatewayPods(3, tolerations=[{"operator": "Exists"}]))
    name, annotations = gateway_object_name("shop", "a"), {deployments.REPLICAS: configured} if configured else {}
    context.informers.services._store(("lictor", name), Service(Metadata(name, "lictor", annotations=annotations)))
    parsed = parse_gateway(gateway("a"), ReferenceGrants(()), lambda key: "")
    assert await create_controller(context)[0]._deploy(name, parsed, None) == ""
    assert scale["spec"]["replicas"] == expected
    assert api.bodies[0]["spec"]["template"]["spec"]["tolerations"] == [{"operator": "Exists"}]
    assert api.bodies[-1]["metadata"]["annotations"][deployments.REPLICAS] == "3"
