"""Slow translations run off the event loop."""

import asyncio
import threading
from typing import Any

import pytest

from agent.proxies.translator import Translator
from eventloop.offload import BudgetExceeded
from mesh.envoy.resource import LISTENER
from mesh.proxy_code import NOT_SERVED, UNPRIVILEGED
from mesh.snapshot.parts import Snapshot
from mesh.taps import TapFilter
from tests.mesh.snapshot.world import World

translate = pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")


class Long:
    """Translations, each of which is too long for the event loop."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.broken_off = self.made = 0
        self.pause = threading.Lock()
        """While a test holds it, no translation finishes."""
        self._real = translate.translate_snapshot
        monkeypatch.setattr(translate, "translate_snapshot", self._resources)

    def _resources(self, *args: Any) -> Any:
        if threading.current_thread() is threading.main_thread():
            self.broken_off += 1
            raise BudgetExceeded
        self.made += 1
        with self.pause:
            return self._real(*args)


async def snapshot() -> Snapshot:
    world = World()
    found = await world.compose(await world.sidecar("web"))
    assert found is not None
    return found


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_slow_translation_runs_in_a_thread(monkeypatch: pytest.MonkeyPatch, is_shared: bool) -> None:
    long, there, wanted = Long(monkeypatch), asyncio.Event(), await snapshot()
    translator = Translator(there.set, is_shared=is_shared)
    with long.pause:
        assert translator.translate("web", wanted, ()) is None
        assert translator.translate("web", wanted, ()) is None
    async with asyncio.timeout(60):
        await there.wait()
    made = translator.translate("web", wanted, ())
    assert made is not None and (made.own is not None) == is_shared
    assert translator.translate("web", wanted, ()) is made, "nothing has changed"
    assert (long.broken_off, long.made) == (1, 1)


async def test_an_outdated_translation_is_redone(monkeypatch: pytest.MonkeyPatch) -> None:
    long, there, wanted = Long(monkeypatch), asyncio.Event(), await snapshot()
    translator, taps = Translator(there.set), (TapFilter(),)
    assert translator.translate("web", wanted, ()) is None
    for _ in range(2):
        async with asyncio.timeout(60):
            await there.wait()
        there.clear()
        made = translator.translate("web", wanted, taps)
    assert made is not None and made.source.taps == taps
    assert long.made == 2


async def test_a_prepared_translation_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    long, wanted = Long(monkeypatch), await snapshot()
    translator = Translator(lambda: None)
    await asyncio.to_thread(translator.prepare, "web", wanted)
    assert translator.translate("web", wanted, ()) is not None
    assert (long.broken_off, long.made) == (0, 1)


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("kind", ["connect-proxy", "terminating-gateway"])
@pytest.mark.parametrize("meta", [{}, {UNPRIVILEGED: "true"}])
async def test_unprivileged_code_reaches_no_envoy_with_the_keys_of_others(
    kind: str, is_shared: bool, meta: dict[str, str]
) -> None:
    world = World()
    lua = {"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": "-- code"}}
    await world.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[lua], Meta=meta)
    if kind == "connect-proxy":
        service = await world.sidecar("web")
    else:
        service = await world.register("edge", "10.0.0.1", Service="web", Kind=kind, Port=1)
    translation = Translator(lambda: None, is_shared=is_shared).translate(service.id, await world.compose(service), ())
    assert translation is not None
    is_refused = bool(meta) and (is_shared or kind != "connect-proxy")
    assert translation.problems == ((NOT_SERVED,) if is_refused else ())
    assert bool(translation.resources[LISTENER]) is not is_refused
