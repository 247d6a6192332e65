"""When modules are pulled, and how many are kept."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from agent.proxies.plugins import module_store
from agent.proxies.plugins.module_store import ModuleStore
from mesh.snapshot.dependencies import PluginModule
from mesh.wasm.errors import PullError
from mesh.wasm.references import Module, ModuleState
from model.structs.catalog_rpc import DCSpecificRequest
from tests.support.waiting import until_async

A, B, C = (Module(name, b"0123456789") for name in "abc")


class Store(ModuleStore):
    """Pulls from a dictionary; the URL `slow` never responds."""

    def __init__(self) -> None:
        super().__init__(self.pull)
        self.available = {"a": A, "b": B, "c": C}
        self.pulls: list[str] = []

    async def pull(self, url: str, checksum: str, known: Module | None) -> Module:
        self.pulls.append(url)
        await asyncio.sleep(3600 if url == "slow" else 0)
        if url not in self.available:
            raise PullError("gone")
        return self.available[url]

    async def settled(self, url: str, revision: str = "") -> ModuleState:
        """Acquire a module, and return its state after the first pull."""
        follower = self.acquire(PluginModule(url, revision=revision))
        await until_async(lambda: follower.version)
        return follower.state


@pytest.fixture
async def store(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Store]:
    monkeypatch.setattr(module_store, "FIRST_PAUSE", 0.01)
    made = Store()
    yield made
    made.stop()


async def test_a_slow_pull_holds_up_neither_queries_nor_other_pulls(store: Store) -> None:
    reply = await store.acquire(PluginModule("slow")).call("", DCSpecificRequest())
    assert reply.state == ModuleState(None, "is being pulled", is_expected=True)
    assert await store.settled("a") == ModuleState(A)


async def test_a_module_is_pulled_once_and_outlives_its_users(store: Store) -> None:
    store.acquire(PluginModule("a"))
    await store.settled("a")
    store.release(PluginModule("a"))
    store.release(PluginModule("a"))
    assert (store.acquire(PluginModule("a")).state, store.pulls) == (ModuleState(A), ["a"])


async def test_a_new_revision_has_the_old_module_until_its_pull_succeeds(store: Store) -> None:
    await store.settled("a")
    del store.available["a"]
    assert await store.settled("a", "2") == ModuleState(A, "cannot be pulled: gone", True, True)
    follower = store.acquire(PluginModule("a", revision="2"))
    store.available["a"] = B
    reply = await follower.call("", DCSpecificRequest(min_query_index=follower.version + 1))
    assert (reply.state, store.acquire(PluginModule("a")).state) == (ModuleState(B), ModuleState(A))


async def test_retries_end_with_the_last_user(store: Store) -> None:
    follower = store.acquire(PluginModule("missing"))
    await until_async(lambda: len(store.pulls) > 2)
    store.release(PluginModule("missing"))
    await until_async(lambda: not follower.tasks)


@pytest.mark.parametrize(("limit", "value"), [("MAX_MODULES", 2), ("MAX_BYTES", 25)])
async def test_only_unused_modules_make_room(
    store: Store, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(module_store, limit, value)
    await store.settled("a")
    await store.settled("b")
    assert "already use" in (await store.settled("c")).problem
    store.release(PluginModule("a"))
    follower = store.acquire(PluginModule("c"))
    await until_async(lambda: follower.state == ModuleState(C))
    assert (store.acquire(PluginModule("a")).state.module, store.acquire(PluginModule("b")).state.module) == (None, B)
