"""When a node's proxy reports to a Pod that it is served."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from kubernetes_controller.nodes.pod_registry import PodJoinRequest, PodRecord
from kubernetes_controller.nodes.proxy import ACCEPTED, READY, NodeProxy


async def test_a_pod_of_another_namespace_is_ready_once_its_own_listeners_are(tmp_path: Path) -> None:
    request, reader, written = PodJoinRequest(namespace="prod", name="web-1", uid="u1"), asyncio.StreamReader(), []
    reader.feed_data(msgspec.json.encode(request) + b"\n")

    async def has_active_listeners(label: str) -> bool:
        reader.feed_eof()
        return label == "default/prod/web-1"

    fake: Any = SimpleNamespace(
        register=lambda *_: None,
        get=lambda network: PodRecord(request, "web-1", "token", "prod"),
        has_active_listeners=has_active_listeners,
        write=written.append,
        is_closing=lambda: False,
        drain=lambda: asyncio.sleep(0),
    )
    await NodeProxy(tmp_path, fake, fake, fake)._serve_pod("network", reader, fake)
    assert written == [ACCEPTED, READY]
