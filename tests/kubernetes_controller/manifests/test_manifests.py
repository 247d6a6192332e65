"""The printed manifests are correct and contain no secrets."""

from __future__ import annotations

from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from kubernetes_controller.manifests import manifests
from kubernetes_controller.manifests.values import InvalidValue, Values
from kubernetes_controller.manifests.yaml_text import Commented, document

VALUES = st.recursive(
    st.text(max_size=40) | st.integers() | st.booleans() | st.none(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(max_size=40), inner),
    max_leaves=12,
)


@given(st.dictionaries(st.text(max_size=40), VALUES))
def test_generated_yaml_round_trips(value: dict[str, Any]) -> None:
    assert yaml.safe_load(document("a comment\n# of two lines", value)) == value


def test_comments_are_placed_above_their_subject() -> None:
    assert document("", {"a": Commented("why", [1]), "b": [Commented("one", {"c": "d"})]}) == (
        "---\n# why\na:\n  - 1\nb:\n  # one\n  - c: d\n"
    )


def objects(**values: Any) -> dict[tuple[str, str], Any]:
    found = list(yaml.load_all(manifests(Values(**values)), yaml.CSafeLoader))
    return {(one["kind"], one["metadata"]["name"]): one for one in found}


def test_every_object_is_in_the_namespace_or_cluster_scoped() -> None:
    everywhere = (
        "Namespace",
        "ClusterRole",
        "ClusterRoleBinding",
        "MutatingWebhook",
        "ValidatingWebhook",
        "CustomResource",
    )
    for (kind, _), one in objects(namespace="here").items():
        assert one["metadata"].get("namespace") == (None if kind.startswith(everywhere) else "here")


def test_nothing_is_applied_that_our_processes_fill() -> None:
    """A replacement would empty it. Kubernetes fills the account's token again."""
    found = objects(backup_interval="1h")
    assert [name for kind, name in found if kind in ("Secret", "ConfigMap")] == ["lictor-token-review"]
    assert "data" not in found["Secret", "lictor-token-review"]


def test_volumes_definitions_and_the_namespace_outlive_the_installation() -> None:
    for (kind, _), one in objects(backup_interval="1h").items():
        is_kept = kind in ("Namespace", "CustomResourceDefinition")
        assert ("lictor.io/keep" in one["metadata"]["labels"]) == is_kept
        assert (one["metadata"].get("annotations", {}).get("helm.sh/resource-policy") == "keep") == is_kept
        if kind == "StatefulSet":
            assert set(one["spec"]["persistentVolumeClaimRetentionPolicy"].values()) == {"Retain"}


def test_host_network_pods_never_wait_for_a_controller() -> None:
    webhooks = objects(inject_all=True)["MutatingWebhookConfiguration", "lictor-controller"]["webhooks"]
    assert [[one["expression"] for one in webhook["matchConditions"]] for webhook in webhooks] == [
        ["!has(object.spec.hostNetwork) || !object.spec.hostNetwork"]
    ] * 2


def test_redirectors_run_only_on_request_and_know_the_nodes_network() -> None:
    assert "redirect" not in str([one for (kind, _), one in objects().items() if kind in ("DaemonSet", "Deployment")])
    found = objects(node_redirect=True)
    assert found["Namespace", "lictor"]["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] == "privileged"
    assert [name for kind, name in found if kind == "DaemonSet"] == ["lictor-redirector"]
    pod = found["DaemonSet", "lictor-redirector"]["spec"]["template"]["spec"]
    assert pod["hostNetwork"] and not pod["automountServiceAccountToken"]


def test_servers_may_run_elsewhere() -> None:
    found = objects(servers=0, server_addresses=("10.0.0.1", "10.0.0.2"))
    assert not [kind for kind, _ in found if kind == "StatefulSet"]
    container = found["Deployment", "lictor-controller"]["spec"]["template"]["spec"]["containers"][0]
    assert "-servers=10.0.0.1,10.0.0.2" in container["args"]


def test_cluster_scoped_objects_exist_whatever_the_options() -> None:
    """Manifests are deleted without the flags with which they were applied."""
    plain = objects()
    more = objects(gateways=True, proxies="both", sync=True, show_in="lictor", metrics=True, inject_all=True)
    more |= objects(node_redirect=True)
    more |= objects(
        gateways=True, peering=True, mesh_gateway=True, ingress_gateways=("a",), terminating_gateways=("b",)
    )
    assert not [key for key, one in more.items() if "namespace" not in one["metadata"] and key not in plain]
    for role in ("lictor-gateways", "lictor-peering"):
        assert more["ClusterRole", role]["rules"] and plain["ClusterRole", role]["rules"] == []


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"servers": 2}, "-servers"),
        ({"servers": 0}, "-server-address"),
        ({"server_addresses": ("a",)}, "-servers=0"),
        ({"namespace": "Big Name"}, "-namespace"),
        ({"storage": "much"}, "-storage"),
        ({"image_pull_policy": "Sometimes"}, "-image-pull-policy"),
        ({"image_pull_secrets": ("a b",)}, "-image-pull-secret"),
        ({"backup_interval": "daily"}, "-backup-interval"),
        ({"backup_interval": "1h", "servers": 0, "server_addresses": ("a",)}, "-backup-interval is for servers in"),
        ({"api_gateway_replicas": 0}, "-api-gateway-replicas"),
        ({"controllers": 0}, "-controllers"),
        ({"proxies": "all"}, "-proxies"),
        ({"ingress_gateways": ("In",)}, "-ingress-gateway: 'In' must be at most 56"),
        ({"ingress_gateways": ("a",), "terminating_gateways": ("a",)}, "another object already has the name 'a'"),
        ({"ingress_gateways": ("controller",)}, "another object already has the name"),
        ({"ingress_gateways": ("a",), "ingress_ports": ("65536",)}, "-ingress-port"),
        ({"ingress_ports": ("80",)}, "-ingress-port needs -ingress-gateway"),
        ({"mesh_gateway": True, "mesh_gateway_address": "a"}, "is not HOST:PORT"),
        ({"mesh_gateway_service": "ExternalName"}, "-mesh-gateway-service"),
    ],
)
def test_invalid_values_are_reported(values: dict[str, Any], reason: str) -> None:
    with pytest.raises(InvalidValue, match=reason):
        manifests(Values(**values))


def test_all_pods_select_linux_and_the_daemonsets_take_security_settings() -> None:
    def pods(**values: Any) -> list[tuple[str, Any]]:
        text = manifests(Values(proxies="both", node_redirect=True, mesh_gateway=True, **values))
        items = yaml.load_all(text, yaml.CSafeLoader)
        return [
            (item["kind"], item["spec"]["template"]["spec"]) for item in items if "template" in item.get("spec", ())
        ]

    assert [spec["nodeSelector"] for _, spec in pods()] == [{"kubernetes.io/os": "linux"}] * 5
    assert "seLinux" not in str(pods()) and "appArmor" not in str(pods())
    changed = pods(node_selinux_type="spc_t", node_apparmor=False)
    contexts = [spec["containers"][0]["securityContext"] for kind, spec in changed if kind == "DaemonSet"]
    expected = {"type": "spc_t"}, {"type": "Unconfined"}
    assert [(item["seLinuxOptions"], item["appArmorProfile"]) for item in contexts] == [expected] * 2
    with pytest.raises(InvalidValue, match="-node-selinux-type"):
        pods(node_selinux_type="a b")
