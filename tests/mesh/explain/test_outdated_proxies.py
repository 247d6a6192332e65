"""Mesh gateways on the way of a call, and proxies whose callers are led away."""

from typing import Any

import pytest

from mesh.explain.explain import explain
from mesh.explain.facts import Call, Unknown
from mesh.explain.findings import Explanation
from mesh.proxy_code import NOT_SERVED
from model.structs.catalog import NodeService, ServiceRef, Upstream, Weights
from model.structs.proxy_status import OUTDATED_CHECK
from tests.mesh.explain.world import NOW, World, problems, said

NO_RELAY = "peers cannot call db: to route its requests, a gateway's token needs mesh:write"


def create_world(way: str, mode: str = "local", gateways: int = 1) -> World:
    """`client` calls `db` in "dc2", in the peer "east", or with the way "inbound" here."""
    world = World()
    world.write(Kind="proxy-defaults", Name="global", MeshGateway={"Mode": mode})
    for number in range(1, gateways + 1):
        gateway = NodeService(
            id=f"edge-{number}", service="edge", kind="mesh-gateway", port=8443, weights=Weights(1, 1)
        )
        world.register(gateway, gateway.id)
    if way == "inbound":
        exported = [{"Name": "db", "Consumers": [{"Peer": "east"}]}]
        world.write(Kind="exported-services", Name="default", Services=exported)
        return world
    world.sidecar("db", 2, datacenter=way)
    if way == "dc2":
        world.write(Kind="service-resolver", Name="db", Redirect={"Datacenter": "dc2"})
    else:
        upstream = Upstream(destination_name="db", destination_peer=way, local_bind_port=5432)
        world.change("client-1-sidecar-proxy", proxy={"upstreams": [upstream]})
    return world


def ask(world: World, way: str) -> Explanation:
    source_peer = "east" if way == "inbound" else ""
    return explain(Call(ServiceRef("client"), ServiceRef("db"), source_peer=source_peer), world, NOW)


@pytest.mark.parametrize("way", ["dc2", "east", "inbound"])
@pytest.mark.parametrize(
    ("state", "kind"),
    [
        ({"sync_state": "behind", "sync_reason": "it acknowledges nothing"}, "proxy-outdated"),
        ({"sync_state": "disconnected", "running": False}, "proxy-not-running"),
        ({"sync_state": "rejecting", "refused": {"envoy.Listener": "duplicate address"}}, "envoy-refuses"),
        ({"closed_ports": [8443]}, "proxy-closed"),
    ],
)
def test_an_outdated_mesh_gateway_is_reported(way: str, state: dict[str, Any], kind: str) -> None:
    world = create_world(way)
    assert problems(ask(world, way)) <= {"peer-decides"}
    world.state("edge-1", **state)
    assert "edge-1" in said(ask(world, way), kind).text


@pytest.mark.parametrize("way", ["dc2", "east"])
def test_a_gateway_that_calls_do_not_pass_is_ignored(way: str) -> None:
    world = create_world(way, "none")
    world.state("edge-1", running=False)
    assert problems(ask(world, way)) <= {"peer-decides"}


@pytest.mark.parametrize(("gateways", "works"), [(1, "no"), (2, "partly")])
def test_a_gateway_without_mesh_write_cannot_relay(gateways: int, works: str) -> None:
    world = create_world("inbound", gateways=gateways)
    world.state("edge-1", problems=[NO_RELAY])
    explanation = ask(world, "inbound")
    assert (explanation.works, problems(explanation)) == (works, {"gateway-cannot-relay"})
    assert "mesh:write" in said(explanation, "gateway-cannot-relay").text


@pytest.mark.parametrize(("way", "problem"), [("dc2", NO_RELAY), ("inbound", NO_RELAY.replace("db", "db2"))])
def test_calls_that_need_no_relay_work_without_mesh_write(way: str, problem: str) -> None:
    world = create_world(way)
    world.state("edge-1", problems=[problem])
    assert not problems(ask(world, way))


def test_a_token_that_may_not_see_the_gateway_still_gets_a_result() -> None:
    world = create_world("dc2")
    world.states["edge-1"] = Unknown("rights", "service:write on edge is missing")
    explanation = ask(world, "dc2")
    assert explanation.works == "yes" and "mesh gateway edge" in said(explanation, "not-visible").text


@pytest.mark.parametrize(("proxy", "works"), [("db-1-sidecar-proxy", "no"), ("client-1-sidecar-proxy", "yes")])
def test_the_check_of_an_outdated_proxy_points_to_its_status(proxy: str, works: str) -> None:
    world = World()
    world.check(proxy, OUTDATED_CHECK + proxy)
    world.state(proxy, admits_denied=True)
    explanation = world.explain()
    assert (explanation.works, problems(explanation)) == (works, {"proxy-outdated"})
    assert "lictor connect status" in said(explanation, "proxy-outdated").advice


def test_a_port_that_fails_its_check_since_it_was_closed_is_no_reason_to_start_a_proxy() -> None:
    world = World()
    world.check("db-1-sidecar-proxy", "service:db-1-sidecar-proxy:1")
    assert problems(world.explain()) == {"proxy-failing"}
    world.state("db-1-sidecar-proxy", closed_ports=[21000], sync_state="rejecting")
    assert problems(world.explain()) == {"proxy-closed"}
    world.state("db-1-sidecar-proxy", problems=[NOT_SERVED], sync_state="rejecting")
    assert problems(world.explain()) == {"code-not-allowed"}


def test_the_rejection_of_the_callers_own_port_fails_no_call() -> None:
    world = World()
    world.state("client-1-sidecar-proxy", refused={"envoy.Listener": "public_listener:0.0.0.0:21000: no such filter"})
    explanation = world.explain()
    assert (explanation.works, problems(explanation)) == ("yes", {"envoy-refuses"})


@pytest.mark.parametrize(("may_lack_additions", "works"), [(False, "yes"), (True, "unknown")])
def test_an_earlier_listener_is_no_proof_for_a_newer_right(may_lack_additions: bool, works: str) -> None:
    world = World()
    refused = {"envoy.Listener": "public_listener:0.0.0.0:21000: no such file"}
    world.state(
        "db-1-sidecar-proxy", refused=refused, has_earlier_listeners=True, may_lack_additions=may_lack_additions
    )
    assert world.explain().works == works


def test_a_proxy_that_has_ended_with_its_port_closed_has_to_be_started() -> None:
    world = World()
    world.check("db-1-sidecar-proxy", "service:db-1-sidecar-proxy:1")
    world.state("db-1-sidecar-proxy", closed_ports=[21000], sync_state="disconnected", running=False)
    assert problems(world.explain()) == {"proxy-closed", "proxy-not-running"}
