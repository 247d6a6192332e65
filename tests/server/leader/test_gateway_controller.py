"""When there are many API gateway bindings, they are computed off the leader's event loop."""

import asyncio
import os
from typing import Any

import pytest

from eventloop.offload import BudgetExceeded
from model.store.watches import Watch
from model.structs.api_gateway import APIGatewayConfigEntry, APIGatewayListener
from server.leader import gateway_controller as module
from server.leader.gateway_controller import GatewayController
from tests.server.endpoints.fake import FakeServer

LISTENERS = [APIGatewayListener(name="l", port=8080, protocol="http")]


async def test_slow_bindings_are_computed_in_a_child_and_no_change_is_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    server, loop, real, broken_off = FakeServer(), os.getpid(), module.bind, list[None]()

    def bind(*args: Any) -> Any:
        if os.getpid() == loop:
            broken_off.append(None)
            raise BudgetExceeded
        return real(*args)

    monkeypatch.setattr(module, "bind", bind)
    controller = GatewayController(server)
    await server.call("ConfigEntry.Apply", entry=APIGatewayConfigEntry(name="gw", listeners=LISTENERS))
    assert await controller.reconcile(Watch())
    assert broken_off and server.store.config_entries.get("bound-api-gateway", "gw")[0] is not None
    while await controller.reconcile(Watch()):
        pass

    binding = asyncio.create_task(controller.reconcile(Watch()))
    await asyncio.sleep(0)
    while not server.store.watches.records:  # The child sees the state of this moment.
        await asyncio.sleep(0)
    await server.call("ConfigEntry.Apply", entry=APIGatewayConfigEntry(name="later", listeners=LISTENERS))
    assert await binding, "it has to look once more"
