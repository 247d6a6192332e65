"""A new leader reads the memberships of Pods from their registrations."""

import msgspec
import pytest

from kubernetes_controller.annotation_names import OPEN_PORTS, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import Metadata, Pod, PodSpec, PodStatus
from kubernetes_controller.pods.annotations import parse_annotations
from kubernetes_controller.services.inheritance import parse_membership
from kubernetes_controller.services.memberships import Membership, PodPort
from kubernetes_controller.services.registrations import pod_registrations
from mesh.services.labels import DEFAULTS
from mesh.services.service_steering import InstanceSteering

POD = Pod(
    Metadata(
        name="web-1",
        namespace="shop",
        labels={DEFAULTS: "istio"},
        annotations={TRANSPARENT_STATUS: "enabled", OPEN_PORTS: "[]"},
    ),
    PodSpec(node_name="n"),
    PodStatus(pod_ip="10.1.0.5", host_ip="10.0.0.1"),
)
FULL = Membership(
    "web",
    (PodPort("http", 8080, 80), PodPort("Admin", 9000, 90), PodPort("extra", 9100)),
    "web-v2",
    "10.96.0.1",
    is_ready=True,
    zone="eu-1a",
    is_main=True,
    namespace="shop",
    undeclared=(9100,),
    steering=InstanceSteering(is_local=True, zones=("eu-1a",), node_address="10.0.0.1"),
    non_http=(9000,),
    protocols=("http", "tcp", "tcp"),
    handover=(("", "old"), ("shop", "web")),
)


def register(membership):
    registrations = pod_registrations(POD, parse_annotations(POD), membership)
    return [msgspec.json.decode(msgspec.json.encode(body["Service"])) for body in registrations.values()]


def test_every_field_comes_back():
    assert parse_membership(*register(FULL), is_ready=True) == FULL


@pytest.mark.parametrize(
    "membership",
    [
        Membership("job"),
        Membership("db", (PodPort("sql", 5432, 5432),), "db", "None", is_main=True, is_direct=True),
        Membership("web", (PodPort("http", 8080, 80),), "web", "10.96.0.1", protocols=("http",)),
        FULL._replace(is_main=False, has_addresses=False, protocols=()),
    ],
)
def test_a_membership_that_was_read_is_registered_as_before(membership):
    services = register(membership)
    assert register(parse_membership(*services, is_ready=membership.is_ready)) == services
