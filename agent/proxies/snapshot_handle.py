"""The current snapshot of one proxy, and where its composition runs."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Mapping, Set
from typing import Any, NamedTuple

from agent.proxies.composer import Follower, Results
from agent.proxies.own_token import OwnToken
from eventloop.change_counter import ChangeCounter
from eventloop.offload import BudgetExceeded, run_within_budget
from mesh.snapshot.calls.shared_parts import SharedCalls
from mesh.snapshot.compose import Composition, OwnPart, compose
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Registration
from mesh.snapshot.parts import Snapshot
from mesh.snapshot.peer_paths import PathHistory
from model.kinds import GATEWAY_KINDS
from model.structs.catalog import NodeService

THREAD_THRESHOLD = 0.01
"""CPU seconds above which a proxy's next composition also runs in a thread."""

Compose = Callable[[Registration, Mapping[Dependency[Any], Any]], Composition]


class StandIn(NamedTuple):
    """An instance without a proxy, the token for its queries, and the composition of one of its snapshots."""

    instance: NodeService
    token: str
    compose: Compose


class ProxySnapshotHandle(ChangeCounter):
    """The current snapshot of one proxy. `version` counts its changes; 0: there is none yet."""

    def __init__(self, stand_in: StandIn | None = None) -> None:
        super().__init__()
        self.stand_in = stand_in
        self.snapshot: Snapshot | None = None
        self.on_change: list[Callable[[], None]] = []
        self.thread_callbacks: list[Callable[[Snapshot], None]] = []
        """Called by the thread that has composed a large snapshot, so that dependent work is done there, too."""
        self.needs_thread = False
        """Whether composing is slow enough to need a thread."""
        self.follower: Follower
        self.own_token: OwnToken | None = None
        """That of the built-in proxy which has last asked for it."""
        self.own_part: OwnPart | None = None
        self.peer_paths = PathHistory()
        self.calls: Set[SharedCalls] = frozenset()
        """The shared parts that its last composition has asked for."""
        self.reader: str | None = None
        """Its token, while that is among the `CatalogReaders`."""
        self.frozen_calls: Results = {}
        """While that token is in doubt, the shared parts from before."""
        self.origin: tuple[Registration, str] | None = None
        """The registration and the token of the snapshot, if its proxy may outlive that registration."""
        self.is_deregistered = False
        self.is_refused = False
        """Whether it has no certificate because its namespace is gone, or its token there has no permission."""
        self.is_withdrawn = False
        """Whether the proxy must give up its last snapshot, because its namespace was deleted."""

    def compose(self, registration: Registration, answers: Mapping[Dependency[Any], Any]) -> Composition:
        """Compose the next snapshot."""
        if self.stand_in is not None:
            return self.stand_in.compose(registration, answers)
        return compose(registration, answers, self.own_part)

    def withdraw(self) -> None:
        """Tell the users to stop serving until there is a new snapshot."""
        self.snapshot = self.origin = self.own_part = None
        self.is_refused = self.is_withdrawn = True
        self.advance()
        for callback in self.on_change:
            callback()

    def mark_refused(self) -> None:
        """Tell the users not to wait for a snapshot."""
        if not self.is_refused:
            self.is_refused = True
            for callback in self.on_change:
                callback()

    def update(self, snapshot: Snapshot | None) -> None:
        """Replace the snapshot; None leaves a running proxy as it is."""
        if snapshot == self.snapshot:
            return
        self.snapshot, self.is_refused, self.is_withdrawn = snapshot, False, False
        self.advance()
        for callback in self.on_change:
            callback()


async def compose_or_offload(
    handle: ProxySnapshotHandle, registration: Registration, answers: Mapping[Dependency[Any], Any]
) -> Composition:
    """Compose on the event loop if that is quick; otherwise start over in a thread."""
    if not handle.needs_thread and registration.service.kind not in GATEWAY_KINDS:
        try:
            return run_within_budget(lambda: handle.compose(registration, answers))
        except BudgetExceeded:
            handle.needs_thread = True
    return await asyncio.to_thread(_compose_in_thread, handle, registration, answers)


def _compose_in_thread(
    handle: ProxySnapshotHandle, registration: Registration, answers: Mapping[Dependency[Any], Any]
) -> Composition:
    """Compose in a thread; all data that it reads is immutable."""
    start = time.thread_time()
    composition = handle.compose(registration, answers)
    if composition.snapshot is not None:  # An incomplete composition does not predict how long a complete one takes.
        handle.needs_thread = time.thread_time() - start > THREAD_THRESHOLD
    if composition.snapshot is not None and composition.snapshot != handle.snapshot:
        for callback in list(handle.thread_callbacks):
            with contextlib.suppress(Exception):  # The same error is raised, and logged, on the event loop.
                callback(composition.snapshot)
    return composition
