"""One instance with one token: the snapshots that its streams share, and their resources."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import Protocol

from agent.proxies.snapshot_handle import Compose, StandIn
from agent.proxies.snapshots import ProxySnapshots
from agent.proxyless.listeners import ListenerKey, ListenerPlan, plan_listener
from eventloop.change_counter import ChangeCounter
from eventloop.fairness import checkpoint
from eventloop.tasks import Tasks
from mesh.proxyless.bootstrap import SERVER_PREFIX
from mesh.proxyless.resources import ListenerResources, ResourceKey
from mesh.proxyless.targets import close_target
from mesh.services.native import CALLS_FAIL, DENIES_ALL
from mesh.snapshot.parts import Snapshot
from model.errors import RpcError
from model.structs.catalog import NodeService

log = logging.getLogger("lictor.agent.grpc")

MAX_TARGETS, MAX_SERVERS = 256, 64
"""Per program. They count apart, so that no target costs a server its rules."""
MAX_PROBLEMS = 20
"""Per listener."""


class ProgramStream(Protocol):
    """A stream, as its program sees it."""

    rejections: dict[ResourceKey, str]
    is_over_limit: bool

    def wake(self) -> None:
        """Send what has changed."""

    def refuse(self, error: RpcError) -> None:
        """End the stream."""


class WatchedListener:
    """A listener that some streams want; it has no `resources` before its first snapshot."""

    def __init__(self, name: str) -> None:
        self.is_server = name.startswith(SERVER_PREFIX)
        place = f"the server at {name.removeprefix(SERVER_PREFIX)}" if self.is_server else f"xds:///{name}"
        self.label = place if place.isprintable() else ascii(place)
        self.streams: set[ProgramStream] = set()
        self.resources: ListenerResources | None = None
        self.port: int | None = None
        self.called = ""
        """The label of a target's service."""
        self.task: asyncio.Task[None] | None = None

    def list_problems(self) -> list[str]:
        """Return what does not work as it is configured; first what stops all calls."""
        if self.resources is None:
            return []
        problems = [
            f"{DENIES_ALL}gRPC rejects the rules: {reason}"
            if self.is_server
            else f"gRPC rejects a {key[0].rpartition('.')[2]}: {reason}"
            for stream in self.streams
            for key, reason in stream.rejections.items()
            if key in self.resources.resources
        ]
        unique = dict.fromkeys((*problems, *self.resources.problems))
        return sorted(unique, key=lambda text: not text.startswith((DENIES_ALL, CALLS_FAIL)))[:MAX_PROBLEMS]


class GrpcProgram:
    """Like a proxy, it keeps its last registration when that is removed: it may be draining, and needs denials."""

    def __init__(
        self, snapshots: ProxySnapshots, token: str, domains: Collection[str], translating: asyncio.Lock
    ) -> None:
        """`translating` lets one thread at a time build resources."""
        self._snapshots, self._domains, self._translating = snapshots, domains, translating
        self.token = token
        self.instance: NodeService | None = None
        """None until a Pod's is known."""
        self.credentials: Snapshot | None = None
        self.streams: set[ProgramStream] = set()
        self.listeners: dict[ListenerKey, WatchedListener] = {}
        self.problem_changes = ChangeCounter()
        self._followers: set[asyncio.Event] = set()
        self._tasks = Tasks(log)

    def set_instance(self, instance: NodeService) -> None:
        """Compose all snapshots for a registration, which the token may write."""
        if instance is not self.instance:
            self.instance = instance
            for changed in self._followers:
                changed.set()

    async def follow(self, compose: Compose, use: Callable[[Snapshot | None], Awaitable[None]]) -> None:
        """Call `use` with each snapshot, or with None once its namespace is deleted, until cancelled."""
        changed = asyncio.Event()
        with contextlib.ExitStack() as stack:
            self._followers.add(changed)
            stack.callback(self._followers.remove, changed)
            current = stack.enter_context(contextlib.ExitStack())
            instance = handle = None
            while True:
                await checkpoint()
                changed.clear()
                if self.instance is not None and self.instance is not instance:
                    instance = self.instance
                    current.close()
                    stand_in = StandIn(instance, self.token, compose)
                    handle = current.enter_context(self._snapshots.track_stand_in(stand_in, changed.set))
                if handle is not None and handle.is_withdrawn:
                    current.close()  # A successor of the namespace inherits no programs.
                    handle = None
                    await use(None)
                elif handle is not None and handle.snapshot is not None:
                    await use(handle.snapshot)
                await changed.wait()

    def watch(self, key: ListenerKey, stream: ProgramStream) -> WatchedListener | None:
        """Keep a listener's resources fresh for a stream; None beyond the limits."""
        if (listener := self.listeners.get(key)) is None:
            listener = WatchedListener(key.name)
            count = sum(item.is_server == listener.is_server for item in self.listeners.values())
            if count >= (MAX_SERVERS if listener.is_server else MAX_TARGETS):
                return None
            self.listeners[key] = listener
            listener.task = self._tasks.run("following a listener", self._follow_listener(key, listener))
        listener.streams.add(stream)
        return listener

    def unwatch(self, key: ListenerKey, stream: ProgramStream) -> None:
        """Undo `watch`."""
        listener = self.listeners[key]
        listener.streams.remove(stream)
        if not listener.streams and listener.task is not None:
            listener.task.cancel()
            listener.task = None
            del self.listeners[key]
            for other in self.streams:
                if other.is_over_limit:
                    other.wake()

    async def _follow_listener(self, key: ListenerKey, listener: WatchedListener) -> None:
        await checkpoint()
        try:
            plan = plan_listener(key, self._domains)
        except ValueError as error:
            self._publish(listener, close_target(key.name, f"{CALLS_FAIL}{error}"))
            return
        listener.port = plan.port

        async def translate(snapshot: Snapshot | None) -> None:
            listener.called = snapshot.listeners[0].upstream if snapshot and snapshot.listeners else ""
            async with self._translating:  # Thousands of rules or endpoints take too long for the event loop.
                self._publish(listener, await asyncio.to_thread(_translate, plan, snapshot))

        await self.follow(plan.compose, translate)

    def _publish(self, listener: WatchedListener, resources: ListenerResources) -> None:
        earlier = listener.resources.problems if listener.resources is not None else ()
        listener.resources = resources
        if resources.problems != earlier:
            self.problem_changes.advance()
        for stream in listener.streams:
            stream.wake()

    def list_problems(self) -> Iterator[str]:
        """Yield the problems of all listeners."""
        if any(stream.is_over_limit for stream in self.streams):
            yield f"a program gets at most {MAX_TARGETS} targets and {MAX_SERVERS} servers; further ones fail"
        for listener in self.listeners.values():
            yield from (f"{listener.label}: {problem}" for problem in listener.list_problems())


def _translate(plan: ListenerPlan, snapshot: Snapshot | None) -> ListenerResources:
    try:
        return plan.translate(snapshot) if snapshot is not None else plan.close("the program's namespace was deleted")
    except Exception:  # The program must not keep its earlier rules.
        log.exception("cannot create the resources of a gRPC program: instance=%s", snapshot and snapshot.proxy_id)
        return plan.close("internal error, see the agent's log")
