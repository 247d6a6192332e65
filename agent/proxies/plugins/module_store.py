"""Keeps the WebAssembly modules of this agent's proxies in memory, and decides when to pull them."""

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from agent.proxies.plugins.module_downloads import ModuleDownloads
from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from eventloop.change_counter import ChangeCounter
from eventloop.tasks import Tasks
from mesh.snapshot.dependencies import ModuleReply, PluginModule
from mesh.wasm.errors import PullError, Unreachable
from mesh.wasm.references import Module, ModuleState
from model.codec.wire import Wire
from model.structs.base import Query

log = logging.getLogger("lictor.agent.proxy")

MAX_MODULES = 100
"""Maximum number of URLs whose modules are kept, and of pulls in progress."""
MAX_BYTES = 256 << 20
"""Maximum size of all modules together."""
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 30.0
"""Seconds between failed pulls."""
EXPECTED_ATTEMPTS = 4
"""After this many failed pulls, a plugin's earlier version no longer runs in its place."""

_Source = tuple[str, str]
"""A URL, and the checksum that its file or image must have."""


class ModuleFollower(ChangeCounter):
    """The state of one `PluginModule`, in place of the servers that answer the other queries of proxies.

    The first query is answered at once, so no proxy waits for a pull.
    """

    def __init__(self, module: Module | None) -> None:
        super().__init__()
        self.state = ModuleState(module) if module is not None else ModuleState(None, "is being pulled", True)
        self.users = 0
        self.tasks = Tasks(log)

    def update(self, state: ModuleState) -> None:
        """Answer the waiting queries."""
        if state != self.state:
            self.state = state
            self.advance()

    async def call(self, method: str, args: Wire) -> Any:
        """Return a `ModuleReply`, once it is newer than the query's index."""
        assert isinstance(args, Query)
        await self.wait(args.min_query_index - 1)
        return ModuleReply(index=self.version + 1, state=self.state)


class ModuleStore:
    """The modules that proxies use, and earlier ones while there is room for them."""

    def __init__(self, pull: Callable[[str, str, Module | None], Awaitable[Module]] | None = None) -> None:
        self._pull = pull or ModuleDownloads().pull
        self._followers: dict[PluginModule, ModuleFollower] = {}
        self._latest: dict[_Source, Module] = {}
        """The result of each source's last successful pull, the oldest first."""
        self._in_progress: set[_Source] = set()
        self._ended = ChangeCounter()
        """Counts the pulls that have ended."""

    def acquire(self, dependency: PluginModule) -> ModuleFollower:
        """Keep a module until `release`; it is pulled unless it is present and has no `revision`."""
        follower = self._followers.get(dependency)
        if follower is None:
            module = self._latest.get((dependency.url, dependency.checksum))
            follower = self._followers[dependency] = ModuleFollower(module)
            if module is None or dependency.revision:
                follower.tasks.keep(f"pulling {dependency}", lambda: self._pull_until_done(dependency, follower))
        follower.users += 1
        return follower

    def release(self, dependency: PluginModule) -> None:
        """Undo one `acquire`."""
        follower = self._followers[dependency]
        follower.users -= 1
        if not follower.users:
            self._followers.pop(dependency).tasks.cancel()

    def stop(self) -> None:
        """End all pulls."""
        for follower in self._followers.values():
            follower.tasks.cancel()

    async def _pull_until_done(self, dependency: PluginModule, follower: ModuleFollower) -> None:
        source, backoff = (dependency.url, dependency.checksum), Backoff(FIRST_PAUSE, LONGEST_PAUSE, UP_TO_HALF_LESS)
        for attempt in itertools.count(1):
            while source in self._in_progress or len(self._in_progress) >= MAX_MODULES:
                await self._ended.wait()
            self._in_progress.add(source)
            try:
                module = self._latest.get(source)
                if module is None or dependency.revision:
                    module = self._admit(source, await self._pull(*source, module))
                    log.info(
                        "pulled a module: url=%s digest=sha256:%s bytes=%d", dependency, module.digest, len(module.code)
                    )
                follower.update(ModuleState(module))
                return
            except PullError as error:
                module = follower.state.module or self._latest.get(source)
                is_expected, has_response = attempt < EXPECTED_ATTEMPTS, not isinstance(error, Unreachable)
                follower.update(ModuleState(module, f"cannot be pulled: {error}", is_expected, has_response))
            finally:
                self._in_progress.remove(source)
                self._ended.advance()
            await asyncio.sleep(backoff.next_delay())

    def _admit(self, source: _Source, module: Module) -> Module:
        """Keep a module, in place of unused ones if necessary; returns the shared copy. Raises PullError."""
        used = {item.digest: item for follower in self._followers.values() if (item := follower.state.module)}
        module = next(
            (item for item in (*used.values(), *self._latest.values()) if item.digest == module.digest), module
        )
        wanted = {(item.url, item.checksum) for item in self._followers}
        latest = {key: item for key, item in self._latest.items() if key != source} | {source: module}
        unused = [key for key in latest if key not in wanted]

        def is_full() -> bool:
            sizes = {item.digest: len(item.code) for item in (*used.values(), *latest.values())}
            return len(latest) > MAX_MODULES or sum(sizes.values()) > MAX_BYTES

        while is_full():
            if not unused:
                raise PullError(f"the agent's proxies already use {MAX_MODULES} modules or {MAX_BYTES >> 20} MiB")
            del latest[unused.pop(0)]
        self._latest = latest
        return module
