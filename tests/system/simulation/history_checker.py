"""Checks a history against the guarantees of `docs/consistency.md`. Each check raises `Wrong` with its name."""

from collections.abc import Iterator
from itertools import pairwise

from tests.system.simulation.datacenter import Entry, Wrong
from tests.system.simulation.history import History, Observation, Operation
from tests.system.simulation.virtual_time import EPOCH

TAKEOVER = 3.0
"""Seconds by which a server's response may be older than it says, while it does not know of a new leader."""


class HistoryChecker:
    """Checks a history. No response may be from before the position `floor`, which all servers had reached.

    `slack`: seconds by which a follower may mistake its age. `skew`: the most seconds that any wall clock was ahead.
    """

    def __init__(self, history: History, floor: int, slack: float, skew: float) -> None:
        self._history = history
        history.catch_up()
        self._floor = floor
        self._slack = slack
        self._skew = skew
        self._terms = [0, *(entry.term for entry in history.entries)]
        self._acknowledged = sorted(
            (operation.positions[0], operation.ended)
            for operation in history.operations
            if operation.positions and operation.outcome is not None
        )

    def check_all(self) -> None:
        """Raise Wrong for the first guarantee that was broken."""
        for operation in self._history.operations:
            self._check_write(operation)
        self._check_session_ttls()
        self._check_key_ttls()
        self._check_lock_delays()
        self._check_holders()
        for observation in self._history.observations:
            self._check_read(observation)

    # Writes

    def _check_write(self, operation: Operation) -> None:
        history = self._history
        if len(operation.positions) > 1:
            raise Wrong("at most once", f"{operation} is in the log {len(operation.positions)} times")
        if operation.positions and operation.write.scope.by == "token":
            states = history.states[history.position_at(operation.began) : operation.positions[0]]
            if not any(map(operation.write.scope.is_open, states)):
                raise Wrong("outcome", f"{operation} is in the log, though there was no such token")
        if operation.outcome is None:
            return
        if operation.positions:
            position = operation.positions[0]
            if history.outcomes[position] != operation.outcome:
                index = history.states[position].index
                raise Wrong("outcome", f"{operation} should be {history.outcomes[position]} at index {index}")
        elif not self._needs_no_entry(operation):
            raise Wrong("acknowledged write", f"{operation} is not in the log, and was never so")

    def _needs_no_entry(self, operation: Operation) -> bool:
        """Return whether, at some moment while it was in flight, a write would have had its outcome as a no-op."""
        history = self._history
        if isinstance(operation.outcome, str):
            return False  # Something was created.
        states = history.states[: history.position_at(operation.ended) + 1]
        # Servers count a lock delay from when they learn of it, so it may be longer.
        write = operation.write
        parts = (state.within(write.scope.namespace) for state in states)
        if not operation.outcome and any(key in part.delays for key in write.locks for part in parts):
            return True
        for state in states[history.position_at(operation.began) :]:
            after, outcome = history.try_out(state, Entry(state.index + 1, 0, b"", state.now, operation, 0.0))
            if outcome == operation.outcome and after.has_same_rows(state):
                return True
        return False

    # Times to live, and locks

    def _check_session_ttls(self) -> None:
        """A session lasts for its TTL from when its creation or any successful renewal was requested."""
        history = self._history
        for position, name in history.expiries:
            parts, ended = history.states[position - 1].parts.values(), history.states[position].now
            ttl = next((part.sessions[name].ttl for part in parts if name in part.sessions), 0.0)
            for operation in history.operations:
                is_renewal = operation.outcome is True and f"renew/{name}" in operation.write.request.target
                if (is_renewal or operation.outcome == name) and operation.began < ended < operation.began + ttl:
                    raise Wrong("session TTL", f"the session expired at {ended:.3f}, after {operation}")

    def _check_key_ttls(self) -> None:
        for before, state in pairwise(self._history.states):
            for namespace, part in state.parts.items():
                earlier = before.within(namespace)
                for _, name, change, _ in part.history[len(earlier.history) :]:
                    if change == "expire" and EPOCH + state.now + self._skew < (expires := earlier.keys[name].expires):
                        raise Wrong("key TTL", f"{name} was deleted at {state.now:.3f}, before {expires - EPOCH}")

    def _check_lock_delays(self) -> None:
        for part in (part for state in self._history.states for part in state.parts.values()):
            for key in part.early_locks:
                raise Wrong("lock delay", f"{key} was locked at {part.now:.3f}, before {part.delays[key]:.3f}")

    def _check_holders(self) -> None:
        """No more clients believe they are holders than allowed, unless a restore has undone their locks."""
        history = self._history
        for tenure in history.tenures:
            holders = [
                row for row in history.tenures if row.key == tenure.key and row.began <= tenure.began < row.ended
            ]
            if len(holders) > tenure.limit:
                since = min(row.requested for row in holders)
                if not any(since <= history.states[position].now <= tenure.began for position in history.restores):
                    raise Wrong("one holder", f"at {tenure.began:.3f}: {holders}")

    # Reads

    def _check_read(self, observation: Observation) -> None:
        history = self._history
        is_real = is_recent = False
        for position in self._find_positions(observation):
            is_real = True
            if self._is_recent(observation, position):
                is_recent = True
                if not observation.read.blocks or observation.is_denied or self._has_right_index(observation, position):
                    break
        else:
            if is_recent:
                raise Wrong("index", f"a client that waits from here would miss a change: {observation}")
            if is_real:
                raise Wrong("age", f"older than {observation.max_age} s: {observation}")
            if any(history.was_so(observation, position) for position in range(self._floor)):
                raise Wrong("never emptier", f"from before the first services were registered: {observation}")
            raise Wrong("state", f"this was never so: {observation}")
        if observation.asked and not observation.is_denied:
            self._check_waiting(observation)

    def _find_positions(self, observation: Observation) -> Iterator[int]:
        """Yield the positions that a response may be from, the latest first."""
        history = self._history
        positions = range(history.position_at(observation.ended), self._floor - 1, -1)
        return (position for position in positions if history.was_so(observation, position))

    def _is_recent(self, observation: Observation, position: int) -> bool:
        if observation.mode == "consistent":
            return position >= self._history.position_at(observation.began)
        for missed, acknowledged in reversed(self._acknowledged):
            if missed <= position:
                break
            slack = (
                TAKEOVER if self._terms[missed] > self._terms[position] else self._slack if observation.mode else 0.0
            )
            if acknowledged < observation.began - observation.max_age - slack:
                return False
        return True

    def _has_right_index(self, observation: Observation, position: int) -> bool:
        """Return whether the index is one that existed, and nothing in the response has changed after it."""
        history, index = self._history, observation.response.index
        if index > history.states[position].index:
            return False
        since = max((history.position_of(index), *(restore for restore in history.restores if restore <= position)))
        return all(history.has_rows_of(observation, earlier) for earlier in range(since, position))

    def _check_waiting(self, observation: Observation) -> None:
        history, index = self._history, observation.response.index
        is_early = observation.ended < min(observation.began + observation.wait, history.calm_until)
        if is_early and index <= observation.asked:
            raise Wrong("woken for nothing", str(observation))
        restores = (history.states[position] for position in history.restores)
        is_restored = any(state.index > index and state.now <= observation.ended for state in restores)
        if index < observation.asked and observation.mode in ("", "consistent", "cached") and not is_restored:
            recently = history.position_at(max(0.0, observation.began - TAKEOVER))
            if observation.mode or self._terms[recently] == self._terms[history.position_at(observation.ended)]:
                raise Wrong("index goes back", str(observation))
