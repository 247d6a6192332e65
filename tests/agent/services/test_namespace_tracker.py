"""When an agent takes a namespace for deleted."""

import asyncio
from pathlib import Path

import pytest

from agent.services.namespace_tracker import NamespaceTracker
from model.errors import NoServers
from model.structs.namespace import NamespaceQuery, NamespaceStatus


class Servers:
    """Their leader reports `status`; the long polls of others never return."""

    def __init__(self) -> None:
        self.status: NamespaceStatus | None = NamespaceStatus(enabled=True, id="first")
        self.asked: set[str] = set()
        self.deletions: list[str] = []

    async def call(self, method: str, args: NamespaceQuery) -> NamespaceStatus:
        self.asked.add(args.name)
        if not args.require_consistent:
            await asyncio.Event().wait()
        if self.status is None:
            raise NoServers()
        return self.status

    async def record(self, namespace: str) -> None:
        self.deletions.append(namespace)

    def start_agent(self, folder: Path) -> NamespaceTracker:
        tracker = NamespaceTracker(self, "dc1", folder)
        tracker.on_deleted.append(self.record)
        tracker.load()
        for namespace in ("", "shop"):
            tracker.set_user(namespace, "web", True)
        return tracker


async def test_only_the_leader_of_a_cluster_with_namespaces_reports_a_deletion(tmp_path: Path) -> None:
    servers = Servers()
    tracker = servers.start_agent(tmp_path)
    await tracker.notice("shop", "first")
    await tracker.notice("shop", "")  # From a server that lags.
    for servers.status in (None, NamespaceStatus(enabled=False)):
        assert not await tracker.confirm_deletion("shop")
    assert not servers.deletions and not tracker.is_missing("shop")
    servers.status = NamespaceStatus(enabled=True)
    assert await tracker.confirm_deletion("shop") and not await tracker.confirm_deletion("unused")
    assert servers.deletions == ["shop"] and tracker.is_missing("shop")
    assert servers.asked == {"shop"}
    tracker.close()


@pytest.mark.parametrize(("identifier", "deletions"), [("first", []), ("second", ["shop"])])
async def test_a_restarted_agent_recognizes_a_successor(tmp_path: Path, identifier: str, deletions: list[str]) -> None:
    servers = Servers()
    tracker = servers.start_agent(tmp_path)
    await tracker.notice("shop", "first")
    servers.status = NamespaceStatus(enabled=True, id=identifier)
    for _ in range(2):
        tracker.close()
        tracker = servers.start_agent(tmp_path)
        await tracker.catch_up()
        assert servers.deletions == deletions and not tracker.is_missing("shop")
    tracker.close()
