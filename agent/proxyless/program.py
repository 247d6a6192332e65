"""One instance with one token: the snapshots that its streams share, and their resources."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import Protocol

from agent.proxies.snapshot_handle import Compose, ProxySnapshotHandle, StandIn
from agent.proxies.snapshots import ProxySnapshots
from agent.proxies.states import FEEDS, Feed
from agent.proxyless.listeners import ListenerKey, ListenerPlan, plan_listener
from eventloop.change_counter import ChangeCounter
from eventloop.fairness import checkpoint
from eventloop.tasks import Tasks
from mesh.envoy.retention.excess import ListenerRules, describe_rules
from mesh.proxyless.bootstrap import SERVER_PREFIX
from mesh.proxyless.compose import with_listener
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
OUTDATED = "its rules are outdated, and admit a call that is now denied"


class ProgramStream(Protocol):
    """A stream, as its program sees it."""

    rejections: dict[ResourceKey, str]
    is_over_limit: bool

    @property
    def is_delivered(self) -> bool:
        """Whether the library has answered all changes."""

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
        self.rules: ListenerRules = {}
        """Those of a server's `resources`."""
        self.port: int | None = None
        self.read_revocations: int | None = None
        """Those in a server's `resources`."""
        self.latest_revocations: int | None = None
        """Those in a server's snapshot."""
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
        self.handles: set[ProxySnapshotHandle] = set()
        self.acknowledged_rules: ListenerRules | None = None
        """Those of its servers, when its libraries had last answered everything."""
        self.answers = 0
        """How many requests its libraries have sent."""
        self.on_acknowledged: Callable[[], None] = lambda: None
        self._closed_ports = frozenset[int]()
        self._translations = 0
        """The number of snapshots that are being translated."""
        self._followers: set[asyncio.Event] = set()
        self._tasks = Tasks(log)

    def set_instance(self, instance: NodeService) -> None:
        """Compose all snapshots for a registration, which the token may write."""
        if instance is not self.instance:
            self.instance = instance
            self._wake_followers()

    def _wake_followers(self) -> None:
        for changed in self._followers:
            changed.set()

    @property
    def is_delivered(self) -> bool:
        """Whether its libraries have answered everything that was composed for them."""
        is_composing = self._translations or any(changed.is_set() for changed in self._followers)
        return not is_composing and all(stream.is_delivered for stream in self.streams)

    def note_answer(self) -> None:
        """Note that a library has answered."""
        if all(stream.is_delivered for stream in self.streams):
            servers = [item for item in self.listeners.values() if item.is_server]
            if all(item.resources is not None for item in servers):
                self.acknowledged_rules = {name: rules for item in servers for name, rules in item.rules.items()}
                self.on_acknowledged()

    def close_servers(self, ports: frozenset[int]) -> None:
        """Let the servers at exactly these ports deny all calls."""
        self._closed_ports = ports
        for key, listener in self.listeners.items():
            if listener.port in ports:
                listener.rules = {}
                self._publish(listener, plan_listener(key, self._domains).close(OUTDATED))
        self._wake_followers()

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
                    self.handles.add(handle)
                    current.callback(self.handles.remove, handle)
                if handle is not None and FEEDS[handle.standing] is Feed.REMOVAL:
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
        listener.read_revocations = key.revocations

        async def translate(snapshot: Snapshot | None) -> None:
            nonlocal plan
            listener.called = snapshot.listeners[0].upstream if snapshot and snapshot.listeners else ""
            if snapshot is not None and listener.is_server:
                listener.latest_revocations = snapshot.trust[0].revocations
                if listener.read_revocations is None:
                    listener.read_revocations = listener.latest_revocations
                    plan = plan_listener(key._replace(revocations=listener.read_revocations), self._domains)
            self._translations += 1
            try:
                async with self._translating:  # Thousands of rules or endpoints take too long for the event loop.
                    resources = await asyncio.to_thread(_translate, plan, snapshot)
            finally:
                self._translations -= 1
            listener.rules = {}
            if plan.port in self._closed_ports:
                resources = plan.close(OUTDATED)
            elif plan.port is not None and snapshot is not None:
                listener.rules = describe_rules(with_listener(plan.port, snapshot))
            self._publish(listener, resources)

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
