"""How a node's proxy validates the Pods that join it, and what it stores about them."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import msgspec
import pytest

from eventloop.backoff import Backoff
from kubernetes_controller.nodes import pod_registry
from kubernetes_controller.nodes.pod_registry import (
    LoginFunction,
    PodJoinRequest,
    PodRecord,
    PodRegistry,
    ProxyIdentity,
)
from mesh import naming
from tests.support.waiting import until_async

WEB = {"namespace": "default", "name": "web-1", "uid": "4b0f8a4e-1"}


@pytest.mark.parametrize("uid", ["", 'x" or Kind != "', "two\nlines", "x\n", "x" * 254])
def test_malformed_pod_uids_are_rejected(uid: str) -> None:
    with pytest.raises(ValueError, match="uid"):
        msgspec.json.decode(msgspec.json.encode({**WEB, "uid": uid}), type=PodJoinRequest)


async def test_the_next_process_keeps_a_pod_until_its_network_is_gone(tmp_path: Path) -> None:
    def members() -> PodRegistry:
        def login(record: PodRecord) -> LoginFunction:
            visitor = record.visitor
            return lambda: ProxyIdentity(f"{visitor.name}-sidecar-proxy", f"for {visitor.credential}")

        return PodRegistry(tmp_path, Path("/networks"), "n1-virtual", False, login)

    first = members()
    first.register("one", msgspec.convert({**WEB, "credential": "secret"}, PodJoinRequest))
    async with asyncio.timeout(60):
        while not (found := first.refresh({"one"}, lambda name: True)):
            await asyncio.sleep(0)
    (kept,) = os.scandir(tmp_path)
    assert kept.stat().st_mode & 0o777 == 0o600
    second = members()
    assert second.refresh({"one"}, lambda name: False) == found
    assert found[0].token == "for secret" and found[0].network.path == "/networks/one"
    assert second.refresh({"other"}, lambda name: False) == [] and not os.listdir(tmp_path)
    await first.close()


async def test_a_refused_pod_logs_in_again_with_its_credential(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def login(record: PodRecord) -> LoginFunction:
        return lambda: ProxyIdentity(record.visitor.name, f"{record.token}+{record.visitor.credential}")

    def list_tokens() -> list[str]:
        return [proxy.token for proxy in registry.refresh({"a", "b"}, lambda name: True)]

    monkeypatch.setattr(pod_registry, "login_backoff", lambda: Backoff(0))
    registry = PodRegistry(tmp_path, Path("/networks"), "n1-virtual", False, login)
    for name in "ab":
        registry.register(name, msgspec.convert({**WEB, "name": name, "credential": name}, PodJoinRequest))
    await until_async(lambda: list_tokens() == ["+a", "+b"])
    registry.note_refusals([naming.service_label("b", ""), "unknown"])
    await until_async(lambda: list_tokens() == ["+a", "+b+b"])
    await registry.close()
