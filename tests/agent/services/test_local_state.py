"""How the agent's rows reach the catalog when the servers refuse some of them, or cannot be reached."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from agent.config.settings import Config
from agent.services import local_state as local_module
from agent.services.changes import Change
from agent.services.local_state import LocalState
from agent.services.registrations import Registrations
from model.codec.wire import Wire
from model.errors import RpcError, classify
from model.scoped_ids import ScopedID
from model.structs.catalog import HealthCheck, Node, NodeService, NodeServiceList
from model.structs.catalog_rpc import DeregisterRequest, IndexedHealthChecks, IndexedNodeServiceList, RegisterRequest
from rpc.caller import Caller


class Catalog(Caller):
    """Accepts registrations, except those that the test marks for rejection."""

    def __init__(self) -> None:
        self.refused: dict[str, str] = {}
        self.read = 0
        self.taken: list[str] = []
        self.held = [NodeService(id="old", service="old")]

    async def call(self, method: str, args: Wire) -> Any:
        if method == "Catalog.NodeServiceList":
            self.read += 1
            return IndexedNodeServiceList(node_services=NodeServiceList(node=Node(node="n"), services=self.held))
        if method == "Health.NodeChecks":
            return IndexedHealthChecks()
        if isinstance(args, DeregisterRequest):
            return self._take(f"-{args.service_id or args.check_id}")
        assert isinstance(args, RegisterRequest)
        names = [args.service.id] if args.service else []
        return self._take("+".join([*names, *(check.check_id for check in args.checks or ())]))

    def _take(self, what: str) -> None:
        if what in self.refused:
            raise classify(self.refused[what])
        self.taken.append(what)


def an_agent(catalog: Catalog) -> LocalState:
    """Three services, the last with a check, and a check of the node."""
    local = LocalState(catalog, Node(node="n"), False)
    for name in ("a", "b", "c"):
        local.put_service(NodeService(id=name, service=name))
    local.put_check(HealthCheck(check_id="c1", service_id="c"), None)
    local.put_check(HealthCheck(check_id="n1"), None)
    return local


async def test_a_rejected_row_does_not_block_the_others() -> None:
    catalog = Catalog()
    catalog.refused = {"b": "no such thing", "-old": "not now"}
    with pytest.raises(RpcError) as caught:
        await an_agent(catalog).sync()
    assert caught.value.text == "not now"  # The first; it is tried again.
    assert catalog.taken == ["a", "c+c1", "n1"]


async def test_without_a_leader_nothing_more_is_tried() -> None:
    catalog = Catalog()
    catalog.refused = {"a": "No cluster leader"}
    with pytest.raises(RpcError):
        await an_agent(catalog).sync()
    assert catalog.taken == ["-old", "b", "c+c1"]  # Those were under way; the check of the node was not.


async def test_a_held_back_service_holds_back_its_checks() -> None:
    catalog = Catalog()
    local = an_agent(catalog)
    local.hold(ScopedID("c"), "x")
    await local.sync()
    assert catalog.taken == ["-old", "a", "b", "n1"]


async def test_the_node_is_registered_even_if_all_services_are_held_back() -> None:
    catalog = Catalog()
    catalog.held = []
    local = LocalState(catalog, Node(node="n", address="10.0.0.1"), False)
    local.put_service(NodeService(id="c", service="c"))
    local.hold(ScopedID("c"), "x")
    await local.sync()
    assert catalog.taken == [""], "the node alone"


async def test_changes_are_synced_without_reading_the_catalog() -> None:
    catalog = Catalog()
    local = an_agent(catalog)
    await local.sync()
    catalog.taken.clear()
    await local.sync_changes()
    assert catalog.taken == []
    local.put_service(NodeService(id="a", service="a", port=1))
    local.put_service(NodeService(id="b", service="b"))  # As it was.
    local.update_check(ScopedID("c1"), "critical", "")
    local.update_check(ScopedID("n1"), "passing", "")
    await local.sync_changes()
    assert sorted(catalog.taken) == ["a", "c1", "n1"]
    catalog.taken.clear()
    local.remove_check(ScopedID("c1"))
    local.remove_service(ScopedID("c"))
    local.remove_check(ScopedID("n1"))
    local.put_service(NodeService(id="d", service="d"))
    local.put_check(HealthCheck(check_id="d1", service_id="d"), None)
    await local.sync_changes()
    assert catalog.taken == ["-c", "-n1", "d+d1"]  # A service's checks go with it.
    assert catalog.read == 1


async def test_a_released_service_is_synced_with_its_checks() -> None:
    catalog = Catalog()
    local = an_agent(catalog)
    local.hold(ScopedID("c"), "x")
    await local.sync()
    catalog.taken.clear()
    local.update_check(ScopedID("c1"), "warning", "")
    await local.sync_changes()
    assert catalog.taken == []
    local.release(ScopedID("c"), "x")
    await local.sync_changes()
    assert catalog.taken == ["c+c1"]


def a_tagged(tag: str, port: int = 0) -> NodeService:
    return NodeService(id="a", service="a", tags=[tag], port=port, enable_tag_override=True)


async def test_the_last_writer_of_tags_wins() -> None:
    catalog = Catalog()
    local = LocalState(catalog, Node(node="n"), False)
    local.put_service(a_tagged("kept"))
    local.prefer_catalog_tags()  # As after a restart.
    catalog.held = [a_tagged("theirs")]
    await local.sync()
    assert local.services[ScopedID("a")].tags == ["theirs"] and "a" not in catalog.taken

    local.put_service(a_tagged("new", port=5))  # Registered again: the new tags are synced at once.
    await local.sync_changes()
    assert (catalog.taken.count("a"), catalog.read) == (1, 1)
    await local.sync()  # The catalog still has its old tags.
    assert local.services[ScopedID("a")].tags == ["theirs"]


async def test_new_tags_survive_a_comparison_until_the_catalog_takes_them() -> None:
    catalog = Catalog()
    catalog.held = [a_tagged("theirs")]
    catalog.refused = {"a": "not now"}
    local = LocalState(catalog, Node(node="n"), False)
    local.put_service(a_tagged("new"))
    for _ in range(2):
        with pytest.raises(RpcError):
            await local.sync()
        assert local.services[ScopedID("a")].tags == ["new"]
    catalog.refused.clear()
    await local.sync()
    assert catalog.taken == ["a"]


async def test_the_same_registration_again_does_not_bring_back_old_tags() -> None:
    catalog = Catalog()
    local = LocalState(catalog, Node(node="n"), False)
    local.put_service(a_tagged("mine"))
    await local.sync()
    catalog.held = [a_tagged("theirs")]
    await local.sync()
    local.put_service(a_tagged("mine"))
    await local.sync_changes()
    assert local.services[ScopedID("a")].tags == ["theirs"] and catalog.taken.count("a") == 1
    local.set_effective_service(a_tagged("mine", port=7))  # As central defaults do.
    assert (local.services[ScopedID("a")].tags, local.services[ScopedID("a")].port) == (["theirs"], 7)


async def test_a_failure_is_followed_by_a_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_module, "RETRY_INTERVAL", 0.01)
    catalog = Catalog()
    local = an_agent(catalog)
    local.start()
    async with asyncio.timeout(60):
        await local.synced.wait()
        catalog.taken.clear()
        local.synced.clear()
        catalog.refused = {"e": "not now"}
        local.put_service(NodeService(id="e", service="e"))
        while catalog.read < 2:
            await asyncio.sleep(0.01)
        catalog.refused = {}
        while "e" not in catalog.taken:
            await asyncio.sleep(0.01)
    await local.stop()


async def test_a_caller_can_wait_until_its_change_is_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_module, "RETRY_INTERVAL", 3600)
    catalog = Catalog()
    local = an_agent(catalog)
    await local.wait_for_sync()  # It has not begun; there is nothing to wait for.
    local.start()
    async with asyncio.timeout(60):
        await local.wait_for_sync()
        assert catalog.taken == ["-old", "a", "b", "c+c1", "n1"]
        catalog.refused = {"e": "not now", "a": "not now"}
        local.put_service(NodeService(id="e", service="e"))
        await local.wait_for_sync()
        assert not local.synced.is_set() or "e" not in catalog.taken
        # A failure is followed by a pause, but not for those who wait.
        catalog.refused = {}
        catalog.taken.clear()
        local.put_service(NodeService(id="f", service="f"))
        await local.wait_for_sync()
        assert {"e", "f"} <= set(catalog.taken)
        local.hold(ScopedID("f"), "x")
        local.put_service(NodeService(id="f", service="f", port=2))
        waiting = asyncio.ensure_future(local.wait_for_sync())
        await asyncio.sleep(0.1)
        assert not waiting.done()
        catalog.taken.clear()
        local.release(ScopedID("f"), "x")
        await waiting
        assert "f" in catalog.taken
    waiting = asyncio.ensure_future(local.wait_for_sync())
    local.put_service(NodeService(id="g", service="g"))
    await local.stop()
    async with asyncio.timeout(60):
        await waiting
        await local.wait_for_sync()


async def test_a_comparison_that_is_requested_during_another_is_not_lost() -> None:
    catalog = Catalog()
    local = an_agent(catalog)
    local.on_catalog_read.append(lambda _: catalog.read == 1 and local.request_full_sync())
    local.start()
    await local.synced.wait()
    await local.wait_for_sync()
    await local.stop()
    assert catalog.read == 2


async def test_the_services_of_a_deleted_namespace_stay_out_of_its_successor_while_their_files_are_removed(tmp_path):
    catalog = Catalog()
    local = LocalState(catalog, Node(node="node1"), False, has_namespaces=lambda: True)
    agent = Registrations(Config(node_name="node1"), local, tmp_path, "an-id", catalog)
    services = {ScopedID(name, name): (NodeService(id=name, service=name, namespace=name), "") for name in ("a", "b")}
    await agent.commit(lambda: Change(services))
    await asyncio.gather(agent.drop_namespace("a"), local.sync_changes())
    assert catalog.taken == ["b"]
    assert list(local.services) == [ScopedID("b", "b")] and not local.is_held(ScopedID("a", "a"))
