"""Which routes are bound to which listeners, and the resulting statuses."""

from typing import Any

import msgspec

from kubernetes_controller.client.objects import Metadata, Resource
from kubernetes_controller.gateways.attachment import AttachedGateway, ParentAttachment, attach, parse_gateway
from kubernetes_controller.gateways.objects import CONTROLLER
from kubernetes_controller.gateways.references import ReferenceGrants
from kubernetes_controller.gateways.statuses import gateway_status, route_status
from kubernetes_controller.gateways.translation import gateway_document, route_document
from mesh.documents.document import Problem, Reference

GROUP = "gateway.networking.k8s.io"
LABELS = {"shop": {"team": "shop"}, "infra": {}}
HTTP = {"name": "http", "port": 80, "protocol": "HTTP"}
NOW = "2030-01-01T00:00:00Z"


def document(kind: str, namespace: str, name: str, status: dict[str, Any] | None = None, **spec: Any) -> Resource:
    about = Metadata(name=name, namespace=namespace, generation=3)
    return Resource(about, kind, f"{GROUP}/v1", spec, status or {})


def gateway(*listeners: dict[str, Any], grants: tuple[Resource, ...] = (), **spec: Any) -> AttachedGateway:
    found = document("Gateway", "infra", "edge", gatewayClassName="lictor", listeners=list(listeners), **spec)
    return parse_gateway(found, ReferenceGrants(grants), lambda key: "" if key[1] == "good" else "is broken")


def bind(
    one: AttachedGateway, *parents: dict[str, Any], namespace: str = "infra", **spec: Any
) -> list[ParentAttachment]:
    route = document("HTTPRoute", namespace, "web", parentRefs=list(parents), **spec)
    return list(attach(route, {one.key: one}, lambda name: LABELS[name], {("infra", "web")}.__contains__))


def reasons(found: list[ParentAttachment]) -> list[str]:
    return [one.accepted.reason for one in found]


EDGE = {"name": "edge", "namespace": "infra"}


def test_a_listener_accepts_only_allowed_routes() -> None:
    selector = {
        "from": "Selector",
        "selector": {"matchExpressions": [{"key": "team", "operator": "In", "values": ["shop"]}]},
    }
    chosen = {**HTTP, "name": "chosen", "port": 81, "allowedRoutes": {"namespaces": selector}}
    one = gateway(HTTP, chosen)
    assert [found.listeners for found in bind(one, EDGE)] == [("http",)]
    assert [found.listeners for found in bind(one, EDGE, namespace="shop")] == [("chosen",)]
    assert reasons(bind(one, {**EDGE, "sectionName": "http"}, namespace="shop")) == ["NotAllowedByListeners"]
    assert reasons(bind(one, {**EDGE, "sectionName": "nosuch"}, {**EDGE, "port": 82})) == ["NoMatchingParent"] * 2
    assert bind(one, {"name": "edge"}, {**EDGE, "kind": "Service"}, namespace="shop") == [], "others' parents"


def test_a_route_reports_whether_its_parent_service_exists() -> None:
    found = bind(
        gateway(), {"group": "", "kind": "Service", "name": "web"}, {"group": "", "kind": "Service", "name": "x"}
    )
    assert reasons(found) == ["Accepted", "NoMatchingParent"]


def test_hostnames_must_intersect() -> None:
    one = gateway({**HTTP, "hostname": "*.example.com"})
    assert reasons(bind(one, EDGE, hostnames=["a.example.com", "b.org"])) == ["Accepted"]
    assert reasons(bind(one, EDGE, hostnames=["example.com"])) == ["NoMatchingListenerHostname"]


def test_certificates_of_other_namespaces_need_a_grant() -> None:
    def https(namespace: str, name: str = "good") -> dict[str, Any]:
        tls = {"certificateRefs": [{"name": name, "namespace": namespace}]}
        return {"name": "https", "port": 443, "protocol": "HTTPS", "tls": tls}

    grant = document(
        "ReferenceGrant",
        "keys",
        "any",
        **{
            "from": [{"group": GROUP, "kind": "Gateway", "namespace": "infra"}],
            "to": [{"group": "", "kind": "Secret"}],
        },
    )
    found = [
        gateway(https("infra")),
        gateway(https("keys")),
        gateway(https("keys"), grants=(grant,)),
        gateway(https("infra", "bad")),
    ]
    assert [one.listeners[0].conditions[1].reason for one in found] == [
        "ResolvedRefs",
        "RefNotPermitted",
        "ResolvedRefs",
        "InvalidCertificateRef",
    ]
    closed = gateway_document(found[1])["spec"]["listeners"][0]["tls"]["certificateRefs"]
    assert closed == [{"namespace": "infra", "name": "-"}], "nobody gets at another's key, and the port is closed"


def test_a_gateways_status_has_conditions_and_listeners() -> None:
    strange = {"name": "strange", "port": 90, "protocol": "example.com/odd"}
    one = gateway(HTTP, strange)
    bind(one, EDGE)
    status = gateway_status(one, ["10.0.0.1"], True, NOW)
    assert {found["type"]: (found["status"], found["reason"]) for found in status["conditions"]} == {
        "Accepted": ("True", "ListenersNotValid"),
        "Programmed": ("True", "Programmed"),
        "ResolvedRefs": ("True", "ResolvedRefs"),
    }
    assert [(part["name"], part["attachedRoutes"], len(part["supportedKinds"])) for part in status["listeners"]] == [
        ("http", 1, 2),
        ("strange", 0, 0),
    ]
    assert {found["observedGeneration"] for found in status["conditions"]} == {3}
    again = one._replace(document=msgspec.structs.replace(one.document, status=status))
    assert gateway_status(again, ["10.0.0.1"], True, "2031-01-01T00:00:00Z") == status, "what stays keeps its time"
    waiting = gateway_status(again, [], True, "2031-01-01T00:00:00Z")["conditions"][1]
    assert (waiting["reason"], waiting["lastTransitionTime"]) == ("AddressNotAssigned", "2031-01-01T00:00:00Z")


def test_a_routes_status_keeps_other_controllers_entries() -> None:
    others = {"controllerName": "example.com/other", "parentRef": {"name": "theirs"}, "conditions": []}
    gone = {"controllerName": CONTROLLER, "parentRef": {"name": "gone"}, "conditions": []}
    route = document("HTTPRoute", "infra", "web", {"parents": [others, gone]}, parentRefs=[EDGE])
    one = gateway(HTTP)
    found = tuple(attach(route, {one.key: one}, lambda name: {}, lambda key: False))
    missing = Problem(Reference(GROUP, "HTTPRoute", "infra", "web"), "spec", "is lost", code="BackendNotFound")
    theirs, ours = route_status(route, found, [missing], NOW)["parents"]
    assert theirs == others
    assert [(part["type"], part["status"], part["reason"]) for part in ours["conditions"]] == [
        ("Accepted", "True", "Accepted"),
        ("ResolvedRefs", "False", "BackendNotFound"),
    ]
    assert route_document(route, found)["spec"]["parentRefs"] == [{**EDGE, "sectionName": "http"}]


def test_only_one_listener_per_host_and_port_is_accepted() -> None:
    tls = {"certificateRefs": [{"name": "good"}]}
    listeners = [
        {"name": "datagrams", "port": 443, "protocol": "UDP"},
        {"name": "https", "port": 443, "protocol": "HTTPS", "hostname": "a.example", "tls": tls},
        {"name": "same", "port": 443, "protocol": "TLS", "hostname": "a.example", "tls": tls},
        {"name": "other", "port": 443, "protocol": "TLS", "hostname": "b.example", "tls": tls},
    ]
    found = [one.conditions[0].reason for one in gateway(*listeners).listeners]
    assert found == ["Accepted", "Accepted", "HostnameConflict", "Accepted"]


def test_a_listener_whose_client_certificates_cannot_be_checked_is_not_accepted() -> None:
    for field in (
        {"frontendValidation": {"caCertificateRefs": [{"name": "good"}]}},
        {"options": {"gateway.istio.io/tls-terminate-mode": "MUTUAL"}},
    ):
        tls = {"certificateRefs": [{"name": "good"}], **field}
        (listener,) = gateway({"name": "https", "port": 443, "protocol": "HTTPS", "tls": tls}).listeners
        assert "UnsupportedValue" in [item.reason for item in listener.conditions]
