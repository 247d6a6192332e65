"""Comparing an agent's state with the catalog to find what must be synced."""

from typing import Any

import msgspec
import pytest

from agent.services.catalog_diff import CatalogDiff, PendingChanges, adopt_catalog_tags, compute_catalog_diff, stagger
from model.scoped_ids import ScopedID, check_key, service_key
from model.structs.catalog import HealthCheck, Locality, Node, NodeService

NODE = Node(id="4a6b1a3e-0c86-4a0a-8f62-b5f2a1f2c9d1", node="n1", address="10.0.0.1", meta={"rack": "7"})
WEB = NodeService(id="web-1", service="web", port=80, tags=["v1"])
ALIVE = HealthCheck(node="n1", check_id="alive", name="alive", status="passing", output="fine", service_id="web-1")
NOTHING = CatalogDiff(False, [], [], [], [])


def _compare(
    node: Node | None = NODE,
    services: tuple[NodeService, ...] = (WEB,),
    checks: tuple[HealthCheck, ...] = (ALIVE,),
    is_server: bool = False,
    chatty: tuple[ScopedID, ...] = (),
    mine: NodeService = WEB,
) -> CatalogDiff:
    """An agent with `NODE`, one service and `ALIVE`, beside a catalog with these rows."""
    return compute_catalog_diff(
        NODE,
        {service_key(mine): mine},
        {check_key(ALIVE): ALIVE},
        node,
        list(services),
        list(checks),
        is_server,
        chatty,
    )


@pytest.mark.parametrize("tag", ["consul-virtual", "consul-virtual:db"])
def test_fields_added_by_the_catalog_are_not_differences(tag: str) -> None:
    stored = msgspec.structs.replace(
        WEB, create_index=7, modify_index=9, tagged_addresses={tag: {"Address": "240.0.0.1"}}
    )
    check = msgspec.structs.replace(ALIVE, create_index=7, modify_index=9, service_name="web", service_tags=["v1"])
    node = msgspec.structs.replace(NODE, create_index=1, modify_index=2, datacenter="dc1")
    assert _compare(node, (stored,), (check,)) == NOTHING


@pytest.mark.parametrize(
    "changed", [{"address": "10.0.0.2"}, {"meta": {}}, {"tagged_addresses": {"wan": "1.2.3.4"}}, {"id": ""}]
)
def test_a_node_that_looks_different_is_registered_again(changed: dict[str, Any]) -> None:
    assert _compare(msgspec.structs.replace(NODE, **changed)) == NOTHING._replace(node=True)


def test_a_node_that_moved_is_registered_again() -> None:
    here = msgspec.structs.replace(NODE, locality=Locality(region="eu"))
    found = compute_catalog_diff(here, {}, {}, NODE, [], [], False)
    assert found.node


def test_a_node_missing_from_the_catalog_is_registered_in_full() -> None:
    assert _compare(None, (), ()) == CatalogDiff(True, [ScopedID("web-1")], [ScopedID("alive")], [], [])


def test_changed_rows_are_registered_and_extra_rows_deregistered() -> None:
    moved = msgspec.structs.replace(WEB, port=81)
    stranger = msgspec.structs.replace(WEB, id="old")
    failing = msgspec.structs.replace(ALIVE, status="critical")
    assert _compare(services=(moved, stranger), checks=(failing, msgspec.structs.replace(ALIVE, check_id="x"))) == (
        CatalogDiff(False, [ScopedID("web-1")], [ScopedID("alive")], [ScopedID("old")], [ScopedID("x")])
    )


@pytest.mark.parametrize("is_server", [True, False])
def test_rows_managed_by_the_leader_are_kept(is_server: bool) -> None:
    consul = NodeService(id="consul", service="consul")
    serf = msgspec.structs.replace(ALIVE, check_id="serfHealth", service_id="")
    found = _compare(services=(WEB, consul), checks=(ALIVE, serf), is_server=is_server)
    assert found == NOTHING._replace(deregister_services=[] if is_server else [ScopedID("consul")])


def test_overridable_tags_are_left_alone() -> None:
    retagged = msgspec.structs.replace(WEB, tags=["v2"])
    assert adopt_catalog_tags({service_key(WEB): WEB}, [retagged], ()) == {}
    open_tags = msgspec.structs.replace(WEB, enable_tag_override=True)
    assert adopt_catalog_tags({service_key(WEB): open_tags}, [retagged], ())[service_key(WEB)].tags == ["v2"]
    assert adopt_catalog_tags({service_key(WEB): open_tags}, [retagged], {service_key(WEB)}) == {}


def test_output_only_changes_are_deferred_only_for_chatty_checks() -> None:
    other = msgspec.structs.replace(ALIVE, output="still fine")
    assert _compare(checks=(other,)).register_checks == [ScopedID("alive")]
    assert _compare(checks=(other,), chatty=(ScopedID("alive"),)) == NOTHING
    failing = msgspec.structs.replace(other, status="critical")
    assert _compare(checks=(failing,), chatty=(ScopedID("alive"),)).register_checks == [ScopedID("alive")]


def test_the_last_change_to_a_row_wins() -> None:
    changes = PendingChanges()
    changes.mark_service(ScopedID("web"))
    changes.mark_service_removed(ScopedID("web"))
    changes.mark_check_removed(ScopedID("alive"), ScopedID("web"))
    changes.mark_check(ScopedID("alive"))
    assert (list(changes.services), list(changes.removed_services)) == ([], [ScopedID("web")])
    assert (list(changes.checks), list(changes.removed_checks)) == ([ScopedID("alive")], [])


def test_agents_of_a_large_datacenter_sync_less_often_and_not_together() -> None:
    assert {stagger(60, agents) for agents in (0, 1, 128)} == {60}
    pauses = {stagger(60, 16_384) for _ in range(200)}
    assert len(pauses) > 100 and 270 <= min(pauses) < 400 < 600 < max(pauses) <= 690
