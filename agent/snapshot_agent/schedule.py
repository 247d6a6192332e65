"""Decides when each store of `snapshot agent` gets its next snapshot. Pure.

Retention counts snapshots, so each unscheduled one evicts an older one. Times are nanoseconds since 1970, and
the ID of a snapshot is the time at which it was taken.
"""

import json
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from agent.diagnostics.snapshot_agents import INTERVAL_FIELD


class Outcome(NamedTuple):
    """The result of saving a snapshot to one store. On success, `problem` is set if older ones could not be deleted."""

    is_saved: bool
    problem: str = ""


@dataclass
class _StoreState:
    last_snapshot: int = 0
    failed_at: int = 0
    failures: int = 0
    has_saved: bool = False
    problem: str = ""
    needs_listing: bool = True


class Schedule:
    """The schedule of one lock holder: a store gets at most one snapshot per `interval`.

    A store that failed to save a snapshot is due again after `retry_interval`.
    """

    def __init__(self, stores: Iterable[str], interval: int, retry_interval: int) -> None:
        self._stores = {store: _StoreState() for store in stores}
        self._interval = interval
        self._retry_interval = min(interval, retry_interval)

    def find_due(self, now: int) -> list[str]:
        """Return the stores that should get a snapshot now."""
        return [store for store, state in self._stores.items() if not self._time_left(state, now)]

    def find_unlisted(self, now: int) -> list[str]:
        """Return the stores to list first.

        They may have a snapshot from an earlier holder, or one whose upload only seemed to fail.
        """
        return [
            store
            for store, state in self._stores.items()
            if state.needs_listing and not (state.failed_at and self._time_left(state, now))
        ]

    def time_until_due(self, now: int, ignored: Container[str] = ()) -> int:
        """Return the time until the next store is due; the interval if all are ignored."""
        waits = (self._time_left(state, now) for store, state in self._stores.items() if store not in ignored)
        return min(waits, default=self._interval)

    def find_working(self) -> set[str]:
        """Return the stores that saved this holder's latest snapshot for them."""
        return {store for store, state in self._stores.items() if state.has_saved}

    def find_failing(self) -> set[str]:
        """Return the stores that failed to save their latest snapshot."""
        return {store for store, state in self._stores.items() if state.failures}

    def _time_left(self, state: _StoreState, now: int) -> int:
        waits = [0]
        for since, pause in ((state.last_snapshot, self._interval), (state.failed_at, self._retry_interval)):
            if since <= now + pause:  # Otherwise the clock was set back, which must not stop backups.
                waits.append(since + pause - now)
        return max(waits)

    def record_listing(self, store: str, snapshot_ids: Iterable[int] | None, now: int) -> None:
        """Record a store's snapshots (None if it cannot be listed). Those dated by a wrong clock are ignored."""
        state = self._stores[store]
        state.needs_listing = False
        if snapshot_ids is not None:
            newest = max((taken for taken in snapshot_ids if taken <= now + self._interval), default=0)
            state.last_snapshot = min(newest, now)

    def record_snapshot(self, snapshot_id: int, outcomes: dict[str, Outcome], now: int) -> None:
        """Record the outcome of a snapshot in the stores that were due."""
        for store, (is_saved, problem) in outcomes.items():
            state = self._stores[store]
            state.problem, state.needs_listing, state.failed_at = problem, not is_saved, 0 if is_saved else now
            if is_saved:
                state.last_snapshot = snapshot_id
            state.has_saved = is_saved
            state.failures = 0 if is_saved else state.failures + 1

    @property
    def failures(self) -> int:
        """The highest number of consecutive failures of any store."""
        return max(state.failures for state in self._stores.values())

    @property
    def problem(self) -> str:
        """What went wrong with each store's latest snapshot; "" if nothing did."""
        return join_problems([state.problem for state in self._stores.values()])

    @property
    def last_snapshot(self) -> int:
        """The ID of the newest snapshot in any store."""
        return max(state.last_snapshot for state in self._stores.values())

    def dump(self) -> bytes:
        """Return the last snapshot of each store, for the next lock holder: not all stores can be listed.

        With the interval, `agent.diagnostics.snapshot_agents.read_age` can tell whether they are too old.
        """
        last_snapshots = {store: state.last_snapshot for store, state in self._stores.items()}
        return json.dumps({**last_snapshots, INTERVAL_FIELD: self._interval}).encode()

    def load(self, value: bytes) -> None:
        """Load the result of an earlier holder's `dump`; any other value is ignored."""
        try:
            last_snapshots = json.loads(value)
        except (ValueError, RecursionError):
            return
        for store, state in self._stores.items():
            if isinstance(last_snapshots, dict) and isinstance(last_snapshots.get(store), int):
                state.last_snapshot = last_snapshots[store]


def join_problems(problems: Sequence[str]) -> str:
    """Join problems into one line, without duplicates."""
    return "; ".join(dict.fromkeys(filter(None, problems)))
