"""The current snapshot of one proxy, and where its composition runs."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Mapping, Set
from typing import Any, NamedTuple

from agent.proxies.composer import Follower, Results
from agent.proxies.own_token import OwnToken
from agent.proxies.states import Access, Registered, Standing, find_standing
from eventloop.change_counter import ChangeCounter
from eventloop.offload import BudgetExceeded, run_within_budget
from mesh.snapshot.calls.shared_parts import SharedCalls
from mesh.snapshot.compose import Composition, OwnPart, compose
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import PodServices, Registration
from mesh.snapshot.parts import Snapshot
from mesh.snapshot.peer_paths import PathHistory
from model.kinds import GATEWAY_KINDS
from model.scoped_ids import ScopedID
from model.structs.catalog import NodeService

THREAD_THRESHOLD = 0.01
"""CPU seconds above which a proxy's next composition also runs in a thread."""

Compose = Callable[[Registration, Mapping[Dependency[Any], Any]], Composition]


class StandIn(NamedTuple):
    """A registration, the token for its queries, and the composition of a snapshot that no proxy gets as it is.

    That is for an instance without a proxy, or it is a reference (`agent.proxies.monitoring.references`).
    """

    instance: NodeService
    token: str
    compose: Compose
    pod: PodServices | None = None
    """For a reference to a Pod's sidecar, all its registrations."""
    like: ScopedID | None = None
    """For a reference, the proxy whose surroundings it has, such as exposed checks."""
    remote_address: str | None = None
    """For a reference to a proxy of another node, the address of that node."""


class Origin(NamedTuple):
    """The input of a complete composition."""

    registration: Registration
    token: str
    results: Results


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
        self.origin: Origin | None = None
        """What its last snapshot was composed of."""
        self.registered = Registered.YES
        self.query_access = Access.GRANTED
        """That of the token for its queries, as of its last composition."""
        self.has_lost_namespace = False
        """Set when its namespace is deleted, until it has a snapshot in another of that name."""
        self.waiting_since: float | None = None
        """Since when its next snapshot has lacked a reply, in the time of the event loop."""

    @property
    def standing(self) -> Standing:
        """What the agent can do for the proxy, if the proxy's own token is valid."""
        return find_standing(self.registered, self.query_access, self.has_lost_namespace)

    def compose(self, registration: Registration, answers: Mapping[Dependency[Any], Any]) -> Composition:
        """Compose the next snapshot."""
        if self.stand_in is not None:
            return self.stand_in.compose(registration, answers)
        return compose(registration, answers, self.own_part)

    def withdraw(self) -> None:
        """Tell the users to stop serving until there is a new snapshot."""
        self.snapshot = self.origin = self.own_part = None
        self.has_lost_namespace = True
        self.advance()
        self._notify()

    def set_query_access(self, access: Access) -> None:
        """Note what the servers say about the token. Users do not wait for a snapshot that it cannot get."""
        earlier, self.query_access = self.query_access, access
        if access is Access.REFUSED and earlier is not Access.REFUSED:
            self._notify()

    def update(self, snapshot: Snapshot | None) -> None:
        """Replace the snapshot; None leaves a running proxy as it is."""
        if snapshot == self.snapshot:
            return
        self.snapshot, self.has_lost_namespace = snapshot, False
        self.advance()
        self._notify()

    def _notify(self) -> None:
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
