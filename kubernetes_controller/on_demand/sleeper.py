"""The states of a Deployment on demand. Sans-IO.

Callers learn of each change a moment late, so the old way to the Pods works until the new one is known:

    state      stand-ins   Pods        size
    AWAKE      no          get calls   left alone
    IDLE       yes         get calls   left alone
    DRAINING   yes         withdrawn   left alone, until the statistics show that no call is still open
    STOPPING   yes         withdrawn   set to zero
    ASLEEP     yes         withdrawn   zero
    STARTING   yes         get calls   restored
    FAILED     critical    get calls   restored; the kubelet has its own back-off
"""

import enum
from typing import NamedTuple

DRAIN_TIME = 20.0
"""Seconds after which an open call is in the statistics: proxies note it after ten, and report every five."""
STOP_TIMEOUT = 10.0
"""Seconds after which a Deployment that could not be scaled down gets its calls again."""
OVERLAP = 2.0
"""Seconds for which stand-ins stay beside a ready Pod.

This is no wait for an acknowledgement: a new Pod is ready only once its proxy is, and `LINGER` covers slow callers.
"""
LINGER = 60.0
"""Seconds after that for which calls to stand-ins are still passed on."""


class SleepState(enum.Enum):
    """See above."""

    AWAKE, IDLE, DRAINING, STOPPING, ASLEEP, STARTING, FAILED = range(7)


class DeploymentFacts(NamedTuple):
    """What is known about a Deployment. `pods` and `ready` leave out those that are being deleted."""

    replicas: int
    pods: int
    ready: int
    recorded: int = 0
    """The size that it had before it was scaled to zero, until it is awake again; 0 if its owner did that."""
    is_registered: bool = True
    """Whether the catalog shows the current state."""
    quiet: tuple[float, float] = (0.0, 0.0)
    """The latest period for which the statistics show no call."""
    is_called: bool = False
    """Whether a connection waits at a stand-in."""
    may_sleep: bool = True


class Sleeper:
    """One Deployment. One that `is_recorded` was asleep or starting under the previous leader."""

    def __init__(self, is_recorded: bool, now: float) -> None:
        self.state = SleepState.ASLEEP if is_recorded else SleepState.AWAKE
        self.since = now
        self._settled_at: float | None = None
        """Since when the catalog has shown this state, and a Pod has been ready."""

    @property
    def is_withdrawn(self) -> bool:
        """Whether its Pods must get no new calls."""
        return self.state in (SleepState.DRAINING, SleepState.STOPPING, SleepState.ASLEEP)

    def refuses_calls(self, now: float) -> bool:
        """Return whether connections to its stand-ins are closed."""
        return self.state is SleepState.FAILED or (self.state is SleepState.AWAKE and now > self.since + LINGER)

    def advance(self, facts: DeploymentFacts, idle_after: float, wake_timeout: float, now: float) -> int:
        """Make at most one transition, and return the size that the Deployment should have."""
        if not (facts.is_registered and facts.ready):
            self._settled_at = None
        elif self._settled_at is None:
            self._settled_at = now
        if (state := self._next_state(facts, idle_after, wake_timeout, now)) is not self.state:
            self.state, self.since, self._settled_at = state, now, None
        if state in (SleepState.STARTING, SleepState.FAILED):
            return facts.replicas or facts.recorded
        return 0 if state is SleepState.STOPPING else facts.replicas

    def _next_state(self, facts: DeploymentFacts, idle_after: float, wake_timeout: float, now: float) -> SleepState:
        quiet_from, quiet_until = facts.quiet
        settled_at = float("inf") if self._settled_at is None else self._settled_at
        is_steady = facts.may_sleep and not facts.is_called and facts.ready == facts.pods == facts.replicas
        match self.state:
            case _ if not (facts.replicas or facts.recorded):
                return SleepState.AWAKE  # Its owner has turned it off.
            case SleepState.AWAKE | SleepState.IDLE | SleepState.DRAINING | SleepState.STOPPING if not facts.replicas:
                return SleepState.ASLEEP
            case SleepState.AWAKE if is_steady and quiet_until - max(quiet_from, self.since) >= idle_after:
                return SleepState.IDLE
            case SleepState.IDLE | SleepState.DRAINING if not is_steady or quiet_until - quiet_from < idle_after:
                return SleepState.STARTING
            case SleepState.IDLE if facts.is_registered:
                return SleepState.DRAINING
            case SleepState.DRAINING if quiet_until - max(quiet_from, settled_at) >= DRAIN_TIME:
                return SleepState.STOPPING
            case SleepState.STOPPING if now > self.since + STOP_TIMEOUT:
                return SleepState.STARTING
            # Pods that are still there are about to be deleted, and must not get the call.
            case SleepState.ASLEEP if facts.replicas or ((facts.is_called or not facts.may_sleep) and not facts.pods):
                return SleepState.STARTING
            case SleepState.STARTING if now >= settled_at + OVERLAP:
                return SleepState.AWAKE
            case SleepState.STARTING if not facts.ready and now >= self.since + wake_timeout:
                return SleepState.FAILED
            case SleepState.FAILED if facts.ready:
                return SleepState.STARTING
        return self.state
