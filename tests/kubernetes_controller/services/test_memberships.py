"""Which services a Pod is an instance of, and how it changes between them."""

from collections.abc import Collection

import pytest

from kubernetes_controller.client.objects import (
    Container,
    ContainerPort,
    Metadata,
    Pod,
    PodSpec,
    Service,
    ServicePort,
    ServiceSpec,
)
from kubernetes_controller.pods.annotations import PodSettings
from kubernetes_controller.services.memberships import (
    DRAIN,
    JOIN_TIMEOUT,
    OVERLAP,
    Membership,
    MembershipTransition,
    SelectingService,
    assign_roles,
    choose_memberships,
)

POD = Pod(Metadata("p", "shop"), PodSpec("n", "account", containers=[Container("app", [ContainerPort("", 9000)])]))


def selection(
    name: str, created: str = "5", cluster_ip: str = "10.96.0.1", target: int | str = 8080
) -> SelectingService:
    spec = ServiceSpec(cluster_ip=cluster_ip, ports=[ServicePort("http", 80, target)])
    return SelectingService(Service(Metadata(name, "shop", creation_timestamp=created), spec), True)


def choose(
    *selections: SelectingService, annotation: str = "", others: Collection[str] = (), is_upgraded: bool = False
) -> list[Membership]:
    existing = {*others, *(item.service.metadata.name for item in selections)}
    settings = PodSettings(service=annotation, port=9000)
    return choose_memberships(POD, settings, selections, existing.__contains__, "granted".__eq__, is_upgraded)


@pytest.mark.parametrize(
    ("third", "annotation", "main"),
    [("z", "", "old"), ("granted", "", "granted"), ("account", "", "account"), ("account", "new", "new")],
)
def test_the_main_service_is_the_annotated_one_or_the_accounts_or_the_oldest(
    third: str, annotation: str, main: str
) -> None:
    members = choose(selection("new", "7"), selection("old", "1"), selection(third), annotation=annotation)
    assert members[0].name == main and {item.name for item in members} == {"new", "old", third}


def test_an_annotation_renames_the_oldest_service_unless_a_service_has_that_name() -> None:
    selections = selection("web-svc", "1"), selection("metrics")
    renamed = choose(*selections, annotation="web")
    assert [(item.name, item.kubernetes_service) for item in renamed] == [("web", "web-svc"), ("metrics", "metrics")]
    beside = choose(*selections, annotation="web", others=["web"])
    assert [(item.name, bool(item.cluster_ip)) for item in beside] == [
        ("web", False),
        ("web-svc", True),
        ("metrics", True),
    ]


def test_only_services_of_earlier_releases_keep_a_default_port_that_their_service_lacks() -> None:
    def ports(is_upgraded: bool) -> list[list[int]]:
        members = choose(selection("account"), selection("other"), is_upgraded=is_upgraded)
        return [[port.number for port in item.ports] for item in members]

    assert (ports(False), ports(True)) == ([[8080], [8080]], [[9000, 8080], [8080]])


def test_a_pod_without_the_named_target_port_gets_no_calls() -> None:
    (member,) = choose(selection("web", target="elsewhere"))
    assert not member.is_ready and not member.ports


@pytest.mark.parametrize(("target", "direct"), [(8080, "db"), (7000, "peers")])
def test_a_pods_own_address_leads_to_one_service_with_the_headless_ports(target: int, direct: str) -> None:
    members = assign_roles(POD, choose(selection("db", "1"), selection("peers", cluster_ip="None", target=target)))
    assert [item.name for item in members if item.is_direct] == [direct]
    assert [item.name for item in members if item.is_main] == ["db"]


@pytest.mark.parametrize("prepared_at", [OVERLAP * 4, JOIN_TIMEOUT * 2])
def test_a_running_pod_joins_a_service_before_it_gets_calls_and_leaves_after_them(prepared_at: float) -> None:
    handover, old, new = (
        MembershipTransition(),
        Membership("old", is_ready=True, is_main=True),
        Membership("new", is_ready=True),
    )
    assert handover.advance([old], -10) is None and handover.current == [old]
    steps: list[tuple[float, dict[str, bool]]] = []
    for now in range(int(JOIN_TIMEOUT * 2)):
        wait = handover.advance([new], now, [new.key] if now >= prepared_at else [])
        readiness = {item.name: item.is_ready for item in handover.current}
        steps += [] if steps and steps[-1][1] == readiness else [(now, readiness)]
        assert not any(item.is_main for item in handover.current)
    assert wait is None
    joined_at = min(prepared_at, JOIN_TIMEOUT)
    assert steps == [
        (0, {"new": False, "old": True}),
        (joined_at, {"new": True, "old": True}),
        (joined_at - 1 + OVERLAP, {"new": True, "old": False}),
        (joined_at - 1 + OVERLAP + DRAIN, {"new": True}),
    ]


def test_a_pod_leaves_a_service_in_the_end_even_if_others_keep_joining() -> None:
    handover, old, kept = MembershipTransition(), Membership("old", is_ready=True), Membership("kept", is_ready=True)
    handover.advance([kept, old], -10)
    now = 0.0
    while (wait := handover.advance([kept], now, being_joined=[old.key])) and old in handover.current:
        now += wait
    assert JOIN_TIMEOUT < now <= JOIN_TIMEOUT + 2 * OVERLAP


def test_addresses_stay_until_the_other_namespace_has_them_and_a_refused_pod_leaves_at_once() -> None:
    handover, member = MembershipTransition(), Membership("web", is_ready=True)
    handover.advance([member], 0)
    moved = member._replace(has_addresses=False)
    assert handover.advance([moved], 1) == OVERLAP and handover.current == [member]
    assert handover.advance([moved], 1 + OVERLAP) is None and handover.current == [moved]
    assert handover.advance([], 9) is None and not handover.current
