"""The follower between a scripted agent and a kernel that only keeps its tables."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import pytest

from agent.balancer import follower
from agent.balancer.plan import Plan
from eventloop.tasks import Tasks
from http_client.api.protocol import ApiResponse
from http_client.response import Head
from tests.agent.balancer.shares import list_shares
from tests.support.waiting import until_async

ENTRIES, WEB = "/v1/config/service-defaults", "/v1/health/service/web"


def entries(namespace: str) -> list[Any]:
    return [{"Name": name, "Namespace": namespace, "Meta": {"balance-ports": "80"}} for name in ("web", "db")]


def block(port: int) -> list[Any]:
    return [{"Node": {"Node": f"n{port}", "Address": "10.0.0.1"}, "Service": {"Port": port}}]


class Agent:
    """Responds at once without an index, and otherwise with what `change` passes."""

    def __init__(self) -> None:
        self.bodies: dict[str, Any] = {ENTRIES: entries(""), "/v1/agent/services": {}}
        for number, name in enumerate(("web", "db"), 1):
            self.bodies[f"/v1/discovery-chain/{name}"] = {"Chain": {"AutoVirtualIPs": [f"240.0.0.{number}"]}}
        self.bodies[WEB] = {"Blocks": ["a"], "Rows": {"a": block(1)}}
        self.waiting: dict[str, asyncio.Future[Any]] = {}

    async def request(self, method: str, path: str, params: Any) -> ApiResponse:
        await asyncio.sleep(0)
        body = self.bodies.get(path, [])
        if "index" in params:
            self.waiting[path] = asyncio.get_running_loop().create_future()
            body = await self.waiting[path]
        return ApiResponse(200, json.dumps(body).encode(), Head(200, "", [("X-Consul-Index", "1")]))

    async def change(self, path: str, body: Any) -> None:
        await until_async(lambda: path in self.waiting and not self.waiting[path].done())
        self.waiting[path].set_result(body)


async def test_tables_follow_blocks_and_recover_from_a_missing_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follower, "POLL_INTERVAL", 3600)
    monkeypatch.setattr(follower, "NAMESPACES_INTERVAL", 3600)
    monkeypatch.setattr(follower, "ADDRESS_INTERVAL", 3600)
    agent, tables, renewed, renew = Agent(), {}, [], Plan._renew_table
    monkeypatch.setattr(Plan, "_renew_table", lambda *args: renewed.append(args[2]) or renew(*args))
    kernel = SimpleNamespace(list_addresses=list, attach=list, update=tables.update)

    async def expect(*ports: int) -> None:
        await until_async(
            lambda: len(tables) == 2 and {key[3] for key in list_shares(tables["240.0.0.1"].rows)} == {*ports}
        )

    async with Tasks() as tasks:
        tasks.start(follower.Follower(agent, True, kernel, (), 2).run())
        await expect(1)
        renewed.clear()
        await agent.change(WEB, {"Blocks": ["a", "b"], "Rows": {"b": block(2)}})
        await expect(1, 2)
        assert renewed == ["240.0.0.1"]

        agent.bodies[WEB] = {"Blocks": ["c"], "Rows": {"c": block(3)}}
        await agent.change(WEB, {"Blocks": ["c"], "Rows": {}})
        await expect(3)

        agent.bodies[WEB] = block(4)
        await agent.change(ENTRIES, entries("default"))  # Enabling namespaces restarts the reads.
        await expect(4)
