"""Parsing annotations, and reporting invalid ones."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubernetes_controller.annotation_names import PREFIX, PROXY
from kubernetes_controller.client.objects import Container, ContainerPort, Metadata, Pod, PodSpec
from kubernetes_controller.pods.annotations import Defaults, PodSettings, parse_annotations

PORTS = [ContainerPort("http", 8080), ContainerPort("admin", 9000)]


def wanted(labels: dict[str, str] | None = None, defaults: Defaults = Defaults(), **annotations: str) -> PodSettings:
    notes = {PREFIX + name.replace("_", "-"): value for name, value in annotations.items()}
    pod = Pod(Metadata(name="web-1", annotations=notes), PodSpec(containers=[Container("web", PORTS)]))
    return parse_annotations(pod, defaults, labels)


def test_an_unannotated_pod_is_reached_at_its_first_port() -> None:
    assert wanted() == PodSettings(port=8080)


@pytest.mark.parametrize(
    ("text", "upstream"),
    [
        ("db:5000", {"DestinationName": "db", "LocalBindPort": 5000}),
        ("db:admin", {"DestinationName": "db", "LocalBindPort": 9000}),
        ("db:5000:east", {"DestinationName": "db", "LocalBindPort": 5000, "Datacenter": "east"}),
        ("db.prod:5000", {"DestinationName": "db", "DestinationNamespace": "prod", "LocalBindPort": 5000}),
        ("db.svc:5000", {"DestinationName": "db", "LocalBindPort": 5000}),
        (
            "db.svc.default.ns.east.dc:5000",
            {"DestinationName": "db", "DestinationNamespace": "default", "LocalBindPort": 5000, "Datacenter": "east"},
        ),
        ("db.svc.far.peer:5000", {"DestinationName": "db", "LocalBindPort": 5000, "DestinationPeer": "far"}),
        ("db:5000?destination_port=sql", {"DestinationName": "db", "LocalBindPort": 5000, "DestinationPort": "sql"}),
        (
            "prepared_query:near-db:5000",
            {"DestinationType": "prepared_query", "DestinationName": "near-db", "LocalBindPort": 5000},
        ),
        (
            "db:5000:east?local_bind_address=127.0.0.2&mesh_gateway_mode=local",
            {
                "DestinationName": "db",
                "LocalBindPort": 5000,
                "Datacenter": "east",
                "LocalBindAddress": "127.0.0.2",
                "MeshGateway": {"Mode": "local"},
            },
        ),
    ],
)
def test_upstreams_have_several_forms(text: str, upstream: dict[str, Any]) -> None:
    found = wanted(connect_service_upstreams=text)
    assert found.upstreams == ({"DestinationType": "service", **upstream},)
    assert not found.problems


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("db", "'' is not a port"),
        ("db:99999", "'99999' is not a port"),
        ("db:nobody", "'nobody' is not a port"),
        ("db.prod.other:5000", "other.ap is not a location"),
        ("db.svc.far:5000", "needs a suffix"),
        ("db.svc.far.planet:5000", "far.planet is not a location"),
        ("prepared_query:5000", "prepared_query:NAME:PORT"),
        ("d/b:5000", "is not the name of a service"),
        ("db:5000:east?colour=red", "there is no option 'colour'"),
        ("db:5000?destination_port=s.l", "'s.l' is not the name of a port"),
        ("db:1234", "the same port"),
        ("pay:5000", "the same destination"),
    ],
)
def test_an_invalid_upstream_is_reported_and_the_others_are_kept(text: str, reason: str) -> None:
    found = wanted(connect_service_upstreams=f"pay:1234, {text}")
    assert [one["DestinationName"] for one in found.upstreams] == ["pay"]
    assert len(found.problems) == 1 and reason in found.problems[0] and "connect-service-upstreams" in found.problems[0]


def test_two_ports_of_a_service_are_two_upstreams() -> None:
    found = wanted(connect_service_upstreams="db:5000,db:5001?destination_port=metrics")
    assert len(found.upstreams) == 2 and not found.problems


def test_pod_annotations_override_the_namespace_and_that_the_defaults() -> None:
    key, on = f"{PREFIX}transparent-proxy", Defaults(transparent=True)
    assert wanted(defaults=on).transparent
    assert not wanted({key: "false"}, on).transparent
    assert wanted({key: "false"}, transparent_proxy="true").transparent


def test_tags_and_metadata_are_parsed() -> None:
    found = wanted(service_tags=r"a, b\,c ,,", service_meta_version="2", service_meta_pod="$POD_NAME")
    assert found.tags == ("a", "b,c") and found.meta == {"version": "2", "pod": "web-1"}


def test_invalid_values_are_ignored_and_reported() -> None:
    found = wanted(
        connect_inject="perhaps",
        connect_service_port="nobody",
        sidecar_proxy_cpu_limit="much",
        transparent_proxy_exclude_outbound_cidrs="10.0.0.0/99",
        proxy_config_map="[]",
        conect_service="web",
    )
    assert found == PodSettings(port=8080, problems=found.problems)
    assert len(found.problems) == 6
    assert f"{PREFIX}conect-service is unknown" in found.problems


@given(st.dictionaries(st.sampled_from(["connect-service-upstreams", "connect-service", "service-tags"]), st.text()))
def test_arbitrary_annotation_text_never_raises(notes: dict[str, str]) -> None:
    wanted(**notes)


def test_each_of_several_services_needs_a_name() -> None:
    found = wanted(connect_service="web,web-admin", connect_service_port="8080,9090")
    assert (found.service, found.additional_services) == ("web", {"web-admin": 9090})
    found = wanted(connect_service="w.b,web-admin", connect_service_port="8080,9090")
    assert (found.service, found.additional_services) == ("", {}) and found.problems


@pytest.mark.parametrize(
    ("proxies", "said", "label", "shared"),
    [
        ("pod", "", "", False),
        ("node", "", "", True),
        ("node", "pod", "node", False),
        ("both", "", "", False),
        ("both", "", "node", True),
        ("both", "node", "pod", True),
    ],
)
def test_the_cluster_namespace_or_pod_chooses_the_kind_of_proxy(
    proxies: str, said: str, label: str, shared: bool
) -> None:
    found = parse_annotations(Pod(Metadata(annotations={PROXY: said})), Defaults(proxies=proxies), {PROXY: label})
    assert found.shared == shared and not found.problems


@pytest.mark.parametrize(
    ("proxies", "notes", "problem"),
    [
        ("pod", {PROXY: "node"}, "has no node proxies"),
        ("both", {PROXY: "mine"}, "must be pod or node"),
        ("both", {PROXY: "node", f"{PREFIX}envoy-extra-args": "-l debug"}, "envoy-extra-args has no effect"),
        (
            "both",
            {PROXY: "node", f"{PREFIX}connect-service": "a,b", f"{PREFIX}connect-service-port": "1,2"},
            "several services",
        ),
    ],
)
def test_features_that_a_node_proxy_lacks_are_reported(proxies: str, notes: dict[str, str], problem: str) -> None:
    (said,) = parse_annotations(Pod(Metadata(annotations=notes)), Defaults(proxies=proxies)).problems
    assert problem in said


@pytest.mark.parametrize(
    ("users", "transparent", "shared"), [(None, True, True), (False, False, True), (False, True, False)]
)
def test_a_transparent_pod_with_a_user_namespace_gets_its_own_proxy(
    users: bool | None, transparent: bool, shared: bool
) -> None:
    pod = Pod(Metadata(annotations={PROXY: "node"}), PodSpec(host_users=users))
    found = parse_annotations(pod, Defaults(proxies="both", transparent=transparent))
    assert found.shared == shared and bool(found.problems) != shared
