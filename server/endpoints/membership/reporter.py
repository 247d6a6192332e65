"""Tells the leader which agents are attached to this server, and tells the agents what the leader has decided."""

import asyncio
import contextlib
import math
from itertools import islice
from typing import Protocol

from eventloop.fairness import Slices
from eventloop.tasks import race
from model.errors import NoLeader, RpcError, UnknownMethod
from model.membership import (
    NEEDS_NEWER_SERVERS,
    AttachmentClaim,
    AttachmentReport,
    AttachmentVerdicts,
    Detachment,
    compute_spread,
)
from server.endpoints.membership.calls import MAX_CHANGES
from server.query.context import Context

REPORT_INTERVAL = 1.0
MIN_PAUSE = 0.02
RETRY_PAUSE = 0.1
LEADER_CHECK_INTERVAL = 0.25
ISOLATION_TIMEOUT = 3.0
"""Seconds of failing reports after which the agents should try other servers, which may have a leader."""


class Claimant(Protocol):
    """An agent's stream, as the reporter sees it."""

    claim: AttachmentClaim

    def set_problem(self, problem: str, has_joined: bool = False) -> None:
        """Tell the agent why it is not attached for now; "" if it is."""

    def refuse(self, reason: str) -> None:
        """Tell the agent why it cannot attach on this stream, and remove it from the reporter."""


class AttachmentReporter:
    """Sends one report at a time, and none while this server has no such agents."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._claimants: dict[Claimant, None] = {}
        self._unreported: dict[Claimant, None] = {}
        self._detachments: dict[tuple[str, str], tuple[int, float]] = {}
        """By node and process: the attempt, and the time of its last heartbeat."""
        self._has_changes = asyncio.Event()

    def add(self, claimant: Claimant) -> None:
        self._claimants[claimant] = self._unreported[claimant] = None
        self._has_changes.set()

    def remove(self, claimant: Claimant, last_seen: float) -> None:
        """Report the end of a stream; `last_seen` is in the time of the event loop."""
        del self._claimants[claimant]
        if claimant in self._unreported:
            del self._unreported[claimant]  # If an earlier generation has reported it, that one times out.
            return
        claim = claimant.claim
        key, ending = (claim.node, claim.process), (claim.attempt, last_seen)
        self._detachments[key] = max(ending, self._detachments.get(key, ending))
        self._has_changes.set()

    async def run(self) -> None:
        """Report until cancelled."""
        await self._has_changes.wait()
        clock, server, generation = asyncio.get_running_loop().time, self._context.uuid(), 0
        is_first, failing_since = True, math.inf
        while True:
            if is_first:
                generation, self._unreported = generation + 1, dict(self._claimants)
            await self._wait_for_changes()
            failing_since = min(failing_since, clock())
            try:
                is_first, failing_since = not await self._report(server, generation, is_first), math.inf
            except RpcError as error:
                is_first = True
                if clock() - failing_since >= ISOLATION_TIMEOUT:
                    await self._announce(error)
                await asyncio.sleep(RETRY_PAUSE)

    async def _wait_for_changes(self) -> None:
        if not self._unreported and not self._detachments:
            self._has_changes.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(REPORT_INTERVAL if self._claimants else None):
                    await self._has_changes.wait()
        await asyncio.sleep(MIN_PAUSE if len(self._unreported) < MAX_CHANGES else 0)

    async def _report(self, server: str, generation: int, is_first: bool) -> bool:
        """Send some changes; returns whether the leader knows the generation. Raises RpcError."""
        now, detachments = asyncio.get_running_loop().time(), []
        for key in list(islice(self._detachments, MAX_CHANGES)):
            attempt, last_seen = self._detachments.pop(key)
            detachments.append(Detachment(*key, attempt, now - last_seen))
        batch = list(islice(self._unreported, MAX_CHANGES))
        for claimant in batch:
            del self._unreported[claimant]
        claims = [claimant.claim for claimant in batch]
        args = AttachmentReport(server, generation, is_first, claims, detachments, self._context.management_secret)
        verdicts: AttachmentVerdicts = await race(self._context.call("Membership.Report", args), self._watch_leader())
        joined = set(verdicts.joined or ())
        for claimant, error in zip(batch, verdicts.errors or (), strict=False):
            if claimant in self._claimants and error:
                claimant.refuse(error)
            elif claimant in self._claimants:
                claimant.set_problem("", claimant.claim.node in joined)
        return verdicts.is_known

    async def _watch_leader(self) -> None:
        """Raise RpcError once a report is in vain. A busy leader gets time: starting again would add to its load."""
        clock, raft = asyncio.get_running_loop().time, self._context.raft
        leader, deadline = raft.leader, clock() + ISOLATION_TIMEOUT + compute_spread(len(self._claimants))
        while clock() < deadline:
            await asyncio.sleep(LEADER_CHECK_INTERVAL)
            if leader is None or raft.leader != leader:
                break
        raise NoLeader()

    async def _announce(self, error: RpcError) -> None:
        problem, slices = error.text, Slices()
        if isinstance(error, UnknownMethod):
            problem = f"{NEEDS_NEWER_SERVERS}: upgrade the leader first"
        for claimant in list(self._claimants):
            if claimant in self._claimants:
                claimant.set_problem(problem)
            if slices.is_over:
                await slices.pause()
