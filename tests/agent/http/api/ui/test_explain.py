"""/v1/internal/ui/explain stops when its caller disconnects."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from agent.http.api.ui import explain


async def test_the_thread_ends_when_the_caller_disconnects(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = asyncio.Event()

    async def never(*_: object) -> None:
        asked.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(explain.OwnRoutes, "_answer", never)
    monkeypatch.setattr(explain, "SECONDS", 120.0)
    request: Any = SimpleNamespace(token="")
    routes = explain.OwnRoutes(request, asyncio.get_running_loop())
    thread = asyncio.create_task(asyncio.to_thread(routes.request, "GET", "/v1/agent/self"))
    await asked.wait()
    routes.end()
    ended, _ = await asyncio.wait({thread}, timeout=60)
    assert ended and isinstance(thread.exception(), TimeoutError)
