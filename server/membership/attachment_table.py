"""The leader's failure detector for agents without gossip. Sans-IO: the caller supplies the clock, and calls `tick`.

An agent is alive while a server holds its stream, and for `FAILURE_TIMEOUT` after its last sign of life.
"""

import contextlib
import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import islice

from gossip.core import LAN, Member, Status
from gossip.serf.intents import RECONNECT_TIMEOUT_TAG
from model.errors import DuplicateAgent, RpcError
from model.go.durations import SECOND, DurationError, parse_duration
from model.membership import FAILURE_TIMEOUT, OVERLOAD_TIMEOUTS, AttachmentClaim, Detachment, compute_spread
from model.names import NodeName

REPORT_TIMEOUT = 4.0
"""Seconds without a report after which the streams of a server no longer keep out restarted agents."""
MAX_STEP = 1.0
"""The most seconds that count between two calls: a leader that was paused could not receive any reports."""
SURGE, SURGE_WINDOW, MAX_POSTPONEMENT = 50, 3.0, 120.0
"""If this many agents lose their server or leader, or return within the window, the missing ones get more time:
they may be waiting for their turn."""
CHANGES_PER_TICK = 1000

ReporterKey = tuple[str, int]
"""A server's process, and the generation of its reports."""


@dataclass(slots=True)
class _Reporter:
    last_report: float
    agents: dict[str, "_Entry"] = field(default_factory=dict)


@dataclass(slots=True)
class _Entry:
    member: Member
    deadline: float
    """When it fails unless a server holds it; for one that is not alive, when it is forgotten."""
    process: str = ""
    order: tuple[int, int] = (0, 0)
    """The agent's attempt and the server's generation. Reports may arrive late, and the highest wins."""
    reporter: ReporterKey | None = None
    has_detached: bool = False
    """Whether a server has seen its last stream end."""


class AttachmentTable:
    """The agents without gossip, while this server leads. Failed ones are removed after `reap_after` seconds."""

    def __init__(self, clock: Callable[[], float], reap_after: float = LAN.reap_failed) -> None:
        self._clock = clock
        self._reap_after = reap_after
        self._last_reading = self._time = 0.0
        self.on_change: Callable[[Member], None] = lambda member: None
        """Gets each member that the catalog has to follow; a reaped one has no status."""
        self.clear()

    def clear(self) -> None:
        """Forget everything, at the end of a leadership."""
        self.is_loaded = False
        """Whether this leader has read the agents from the catalog."""
        self._entries: dict[str, _Entry] = {}
        self._unheld: dict[str, _Entry] = {}
        self._gone: dict[str, _Entry] = {}
        self._live_ids: dict[str, str] = {}
        self._reporters: dict[ReporterKey, _Reporter] = {}
        self._last_surge = -math.inf
        self._returns: dict[str, float] = {}
        """The last `SURGE` agents that were claimed again, and when."""

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def alive(self) -> int:
        """The number of live agents."""
        return len(self._entries) - len(self._gone)

    def members(self) -> list[Member]:
        return [entry.member for entry in self._entries.values()]

    def list_gone(self) -> list[str]:
        """Return the names of the agents that have failed or left."""
        return list(self._gone)

    def find(self, name: str) -> Member | None:
        entry = self._entries.get(NodeName(name))
        return entry.member if entry is not None else None

    def is_held(self, name: str) -> bool:
        """Return whether a server has the stream of an agent."""
        entry = self._entries.get(NodeName(name))
        if entry is None or entry.reporter is None:
            return False
        return self._now() - self._reporters[entry.reporter].last_report < REPORT_TIMEOUT

    def may_be_attached(self, name: str) -> bool:
        """Return whether an agent is held, or only its server or the earlier leader is known to be gone."""
        key = NodeName(name)
        if (entry := self._entries.get(key)) is None:
            return not self.is_loaded
        return key not in self._gone and not entry.has_detached

    def load(self, member: Member) -> None:
        """Add an agent from the catalog. A live one gets the whole timeout."""
        key = NodeName(member.name)
        if member.status is Status.ALIVE:
            self._entries[key] = self._unheld[key] = _Entry(member, self._now() + FAILURE_TIMEOUT)
            self._live_ids[member.tags["id"]] = key
            if len(self._unheld) >= SURGE:
                self._last_surge = self._time
        else:
            self._entries[key] = self._gone[key] = _Entry(member, self._now() + self._find_reap_time(member))

    def begin_report(self, key: ReporterKey, is_first: bool) -> bool:
        """Note a server's report; False if the earlier ones of its generation are unknown."""
        if not is_first and key not in self._reporters:
            return False
        self._reporters.setdefault(key, _Reporter(0.0)).last_report = self._now()
        return True

    def attach(self, reporter: ReporterKey, claim: AttachmentClaim, member: Member) -> bool:
        """Let a server hold an agent, in a report that has begun; returns whether it was not alive before.

        Raises RpcError if it conflicts with a live one.
        """
        key, order, now = NodeName(claim.node), (claim.attempt, reporter[1]), self._now()
        if self._live_ids.get(claim.id, key) != key:
            raise RpcError(f"another live node has the ID {claim.id}: delete node-id in the data directory of the copy")
        entry = self._entries.get(key)
        if entry is None or key in self._gone:
            self._gone.pop(key, None)
            entry, previous = _Entry(member, 0.0), None
        else:
            previous = entry.member
            self._check_successor(entry, claim, order)
            self._release(key, entry, 0.0)
            del self._unheld[key]
            self._returns.pop(key, None)
            self._returns[key] = now
            if len(self._returns) > SURGE:
                del self._returns[next(iter(self._returns))]
        entry.member, entry.process, entry.order, entry.reporter = member, claim.process, order, reporter
        entry.has_detached = False
        self._entries[key] = self._reporters[reporter].agents[key] = entry
        self._live_ids[claim.id] = key
        if member != previous:
            self.on_change(member)
        return previous is None

    def _check_successor(self, entry: _Entry, claim: AttachmentClaim, order: tuple[int, int]) -> None:
        if entry.member.tags["id"] != claim.id:
            raise RpcError(f"the name {claim.node} belongs to the live node at {entry.member.address}")
        if entry.process == claim.process:
            if order < entry.order:
                raise RpcError("the agent has a newer stream")
        elif self.is_held(claim.node) or claim.is_duplicate:  # Otherwise it has restarted, or this leader is new.
            raise DuplicateAgent(f"it is running at {entry.member.address}")

    def detach(self, detachment: Detachment) -> None:
        """Start an agent's timeout, unless it has a newer stream."""
        key = NodeName(detachment.node)
        entry = self._entries.get(key)
        if entry and entry.reporter and (entry.process, entry.order[0]) == (detachment.process, detachment.attempt):
            self._release(key, entry, self._now() - max(0.0, detachment.idle) + FAILURE_TIMEOUT)
            entry.has_detached = True

    def extend(self, name: str) -> bool:
        """Promise not to fail an agent within `FAILURE_TIMEOUT`; False if it is too late for that."""
        key = NodeName(name)
        if key in self._gone:
            return False
        if (entry := self._entries.get(key)) is not None:
            entry.deadline = self._now() + FAILURE_TIMEOUT
        return True

    def leave(self, name: str, process: str) -> bool:
        """Let an agent leave; False if another process has its name."""
        key = NodeName(name)
        entry = self._entries.get(key)
        if entry is None or entry.process not in ("", process):
            return False
        self._end(key, entry, Status.LEFT)
        return True

    def force_leave(self, name: str, prune: bool) -> bool:
        """Let a failed agent leave; False for an unknown name. A live one stays, as in gossip."""
        key = NodeName(name)
        if key in self._gone:
            self._end(key, self._gone[key], Status.NONE if prune else Status.LEFT)
        return key in self._entries

    def reap(self, name: str, is_registered: bool) -> None:
        """Forget an agent that is gone once the catalog has, and have it removed there when its time is over."""
        key = NodeName(name)
        if (entry := self._gone.get(key)) is None:
            return
        if not is_registered:
            del self._entries[key], self._gone[key]
        elif self._now() >= entry.deadline:
            self._end(key, entry, Status.NONE)

    def tick(self, nodes: int) -> None:
        """Fail the agents whose time is over, given the catalog's size. Call it at least every `MAX_STEP`."""
        now = self._now()
        for reporter_key, reporter in list(self._reporters.items()):
            if now - reporter.last_report >= FAILURE_TIMEOUT + compute_spread(len(reporter.agents)):
                if len(reporter.agents) >= SURGE:
                    self._last_surge = max(self._last_surge, now - FAILURE_TIMEOUT + MAX_STEP)
                for key, entry in list(reporter.agents.items()):
                    self._release(key, entry, now)
                del self._reporters[reporter_key]
        if len(self._returns) >= SURGE and now - next(iter(self._returns.values())) < SURGE_WINDOW:
            self._last_surge = now
        is_waiting = now - self._last_surge < SURGE_WINDOW + 2 * compute_spread(nodes, OVERLOAD_TIMEOUTS)
        first, last = now - MAX_POSTPONEMENT, self._last_surge + FAILURE_TIMEOUT if is_waiting else -math.inf
        due = ((key, entry) for key, entry in self._unheld.items() if entry.deadline <= now)
        overdue = ((key, entry) for key, entry in due if not first < entry.deadline <= last)
        for key, entry in list(islice(overdue, CHANGES_PER_TICK)):
            self._end(key, entry, Status.FAILED)

    def _now(self) -> float:
        reading = self._clock()
        self._time += min(reading - self._last_reading, MAX_STEP)
        self._last_reading = reading
        return self._time

    def _release(self, key: str, entry: _Entry, deadline: float) -> None:
        if entry.reporter is not None:
            del self._reporters[entry.reporter].agents[key]
        entry.reporter, entry.deadline = None, max(entry.deadline, deadline)
        self._unheld[key] = entry

    def _end(self, key: str, entry: _Entry, status: Status) -> None:
        if key not in self._gone:
            self._release(key, entry, 0.0)
            self._gone[key] = self._unheld.pop(key)
            self._live_ids.pop(entry.member.tags["id"], None)
        entry.member = replace(entry.member, status=status)
        entry.deadline = self._now() + self._find_reap_time(entry.member)
        self.on_change(entry.member)

    def _find_reap_time(self, member: Member) -> float:
        with contextlib.suppress(KeyError, DurationError):
            return max(0.0, parse_duration(member.tags[RECONNECT_TIMEOUT_TAG]) / SECOND) or self._reap_after
        return self._reap_after
