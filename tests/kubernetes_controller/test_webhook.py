"""The webhook's responses to the API server."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from kubernetes_controller.annotation_names import INJECT
from kubernetes_controller.client.objects import Metadata
from kubernetes_controller.pods.injection import Injection
from kubernetes_controller.webhook import AdmissionRequest, review_entry, review_pod

INJECTION = Injection(image="lictor", servers="a")


@pytest.mark.parametrize(
    "spec", [[], {"containers": {"a": 1}}, {"containers": [{"name": "a", "resources": {"limits": {"cpu": "1e102"}}}]}]
)
def test_an_unreadable_pod_is_refused_if_it_should_have_a_proxy(spec: Any) -> None:
    request = AdmissionRequest("u", object={"metadata": {}, "spec": spec})
    assert review_pod(request, INJECTION, Metadata()) == {"uid": "u", "allowed": True}
    response = review_pod(request, INJECTION, Metadata(labels={INJECT: "true"}))
    assert not response["allowed"] and "cannot add its proxy" in response["status"]["message"]


@pytest.mark.parametrize(("value", "is_allowed"), [("yes", False), ("enabled", False), ("off", True), ("0", True)])
def test_a_switch_that_may_mean_on_does_not_leave_a_pod_without_a_proxy(value: str, is_allowed: bool) -> None:
    pod = {"metadata": {"annotations": {INJECT: value}}, "spec": {"containers": [{"name": "web"}]}}
    assert review_pod(AdmissionRequest("u", object=pod), INJECTION, Metadata())["allowed"] is is_allowed


def test_a_pod_gets_its_proxy_and_warnings_for_invalid_settings() -> None:
    notes = {"consul.hashicorp.com/connect-inject": "true", "consul.hashicorp.com/service-port": "1"}
    pod = {"metadata": {"annotations": notes}, "spec": {"containers": [{"name": "web"}]}}
    response = review_pod(AdmissionRequest("u", object=pod), INJECTION, Metadata())
    steps = json.loads(base64.b64decode(response["patch"]))
    assert {"/spec/initContainers", "/spec/volumes"} <= {step["path"] for step in steps}
    assert response["warnings"] == ["consul.hashicorp.com/service-port is unknown"]


@pytest.mark.parametrize(
    ("spec", "reason"),
    [({"splits": [{"weight": 100}]}, ""), ({"splits": [{"weight": 60}]}, "100"), ({"splits": 5}, "Splits"), ({}, "")],
)
def test_a_document_that_can_never_be_an_entry_is_rejected(spec: dict[str, Any], reason: str) -> None:
    about = {"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": "ServiceSplitter", "metadata": {"name": "web"}}
    response = review_entry(AdmissionRequest("u", object={**about, "spec": spec}))
    assert response["allowed"] == (spec == {"splits": [{"weight": 100}]})
    assert reason in response.get("status", {}).get("message", "")


@pytest.mark.parametrize("namespace", ["default", "lictor", "prod"])
@pytest.mark.parametrize(
    ("kind", "name", "spec"),
    [
        ("TerminatingGateway", "egress", {"services": [{"name": "db", "namespace": "shop"}]}),
        ("IngressGateway", "door", {"listeners": [{"port": 80, "services": [{"name": "db", "namespace": "shop"}]}]}),
        ("ServiceResolver", "web", {"redirect": {"service": "web", "namespace": "shop"}}),
        ("ServiceSplitter", "web", {"splits": [{"weight": 50}, {"weight": 50, "namespace": "shop"}]}),
        ("ServiceRouter", "web", {"routes": [{"destination": {"service": "db", "namespace": "default"}}]}),
        ("ExportedServices", "default", {"services": [{"name": "*", "namespace": "a", "consumers": [{"peer": "b"}]}]}),
        ("ProxyDefaults", "global", {"config": {"protocol": "http"}}),
        (
            "ServiceIntentions",
            "web",
            {"destination": {"name": "web"}, "sources": [{"name": "db", "namespace": "shop", "action": "allow"}]},
        ),
    ],
)
def test_a_document_may_name_other_namespaces(namespace, kind, name, spec):
    document = {"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": kind, "spec": spec}
    request = AdmissionRequest("u", object=document | {"metadata": {"name": name, "namespace": namespace}})
    assert review_entry(request) == {"uid": "u", "allowed": True}


@pytest.mark.parametrize("system", ["windows", "linux"])
def test_a_windows_pod_gets_a_warning_in_place_of_a_proxy(system: str) -> None:
    annotations = {"consul.hashicorp.com/connect-inject": "true"}
    pod = {"metadata": {"annotations": annotations}, "spec": {"os": {"name": system}, "containers": [{"name": "web"}]}}
    response = review_pod(AdmissionRequest("u", object=pod), INJECTION, Metadata())
    assert response["allowed"] and ("patch" in response) == (system == "linux")
    assert ("Windows" in str(response.get("warnings"))) == (system == "windows")
