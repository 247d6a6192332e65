"""What clients did and saw in a story, and the states of the model that the log leads through."""

import bisect
import math
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from model.codec.wire import unpack
from model.commands import CommandType
from model.structs.kv import ExpireKeysRequest
from tests.system.simulation.datacenter import Entry, Log
from tests.system.simulation.interfaces import Request, Response
from tests.system.simulation.model import Check, Instance, Refused, Row, State
from tests.system.simulation.reads import Read
from tests.system.simulation.scope import DENIED
from tests.system.simulation.writes import Write, decode


@dataclass(eq=False)
class Operation:
    """A write of a client. `outcome` is None unless a response reported it; `positions` are those of its entries."""

    write: Write
    agent: str
    began: float
    ended: float = math.inf
    outcome: Any = None
    positions: list[int] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.began:.3f}-{self.ended:.3f} {self.agent} {self.write.request} -> {self.outcome}"


@dataclass(eq=False)
class Observation:
    """A response to a read. `max_age` is by how many seconds it may be out of date; `asked` the client's index."""

    read: Read
    mode: str
    agent: str
    began: float
    ended: float
    response: Response
    view: Any
    max_age: float
    asked: int = 0
    wait: float = 0.0

    @property
    def is_denied(self) -> bool:
        """Whether the response says that namespaces are disabled, or that the token is unknown."""
        return self.response.status in DENIED

    def __str__(self) -> str:
        request = f"{self.agent} {self.read.request} {self.mode} index={self.asked} wait={self.wait}"
        return f"{self.began:.3f}-{self.ended:.3f} {request} -> {self.response} = {self.view}"


@dataclass
class Tenure:
    """A period in which a client believed it held a lock or semaphore, which allows `limit` holders."""

    key: str
    limit: int
    requested: float
    began: float
    ended: float = math.inf


class History:
    """`states[n]` is the state after `n` commands, the last of which had `outcomes[n]`; `n` is called a position."""

    def __init__(self, log: Log) -> None:
        self.operations: list[Operation] = []
        self.observations: list[Observation] = []
        self.tenures: list[Tenure] = []
        self.entries = log.entries
        self.states = [State()]
        self.outcomes: list[Any] = [None]
        self.restores: list[int] = []
        """The positions at which a snapshot was restored."""
        self.expiries: list[tuple[int, str]] = []
        """The positions at which the leader ended a session by itself, and its ID."""
        self.calm_until = 0.0
        """The time until which there was no fault."""
        self._views: dict[tuple[int, Request], Any] = {}

    @property
    def latest(self) -> State:
        """The state after the last entry that any server has applied."""
        self.catch_up()
        return self.states[-1]

    def catch_up(self) -> None:
        """Apply the new entries of the log to the model."""
        for entry in self.entries[len(self.states) - 1 :]:
            state, outcome = self.try_out(self.states[-1], entry)
            if entry.cause is not None and not entry.is_void:
                entry.cause.positions.append(len(self.states))
            self.states.append(state)
            self.outcomes.append(outcome)

    def try_out(self, before: State, entry: Entry) -> tuple[State, Any]:
        """Return the state after an entry, and its outcome."""
        state = before.next(entry.index, entry.applied_at)
        try:
            if entry.is_void:
                return state, None
            if entry.cause is not None:
                return state, entry.cause.write.effect(state, entry)
            return self._apply_own_command(state, entry), None
        except Refused:
            return before.next(entry.index, entry.applied_at), False

    def _apply_own_command(self, state: State, entry: Entry) -> State:
        """Apply what the leader has written by itself, or for an operator."""
        match entry.kind:
            case CommandType.SESSION:
                self.expiries.append((len(self.states), session := decode(entry)["Session"]["ID"]))
                for part in state.parts.values():
                    part.end_session(session)
            case CommandType.KV_EXPIRY:
                for part in state.parts.values():
                    part.expire_keys(unpack(ExpireKeysRequest, entry.arguments).time.seconds)
            case CommandType.NAMESPACE:
                state.purge(decode(entry)["Row"]["Name"], is_last_step=not entry.has_result)
            case CommandType.REGISTER:
                member = decode(entry)
                node, check = member["Node"], member["Check"]
                state.put(state.nodes, node, member["Address"])
                if member["Service"]:
                    state.put_instance(node, "consul", Instance("consul", ""))
                state.put_check(node, check["CheckID"], Check(check["Status"], "", check["Output"]))
            case CommandType.DEREGISTER:
                state.delete_node(decode(entry)["Node"])
            case CommandType.AUTOPILOT:
                state.settings["autopilot"] = Row(0, entry.index)
            case CommandType.RESTORE:
                self.restores.append(len(self.states))
                saved = self.states[self.position_of(int.from_bytes(entry.command[1:9]))]
                before, state = state, saved.next(entry.index, entry.applied_at)
                for name, part in state.parts.items():
                    part.history, part.delays = before.within(name).history, {}
        return state

    def list_deletions(self) -> list[set[int]]:
        """Return, for each deletion of a namespace that has ended, the terms of its entries."""
        deletions, terms = [], defaultdict[str, set[int]](set)
        for entry, (before, state) in zip(self.entries, pairwise(self.states), strict=False):
            for name in filter(before.is_marked, before.others):
                terms[name].add(entry.term)
                if not state.is_marked(name):
                    deletions.append(terms.pop(name))
        return deletions

    def position_of(self, index: int) -> int:
        """Return the position of the state at an index of the log."""
        return bisect.bisect_right(self.states, index, key=lambda state: state.index) - 1

    def position_at(self, time: float) -> int:
        """Return the last position that any server had reached at a time."""
        return bisect.bisect_right(self.states, time, key=lambda state: state.now) - 1

    def was_so(self, observation: Observation, position: int) -> bool:
        """Return whether a response is the one for the state at a position."""
        if not observation.read.scope.is_open(self.states[position]):
            return observation.is_denied
        return not observation.is_denied and self.has_rows_of(observation, position)

    def has_rows_of(self, observation: Observation, position: int) -> bool:
        """Return whether a response has the rows at a position, even if they could not be read then."""
        read = observation.read
        name = position, read.request
        if name not in self._views:
            self._views[name] = read.expect(self.states[position])
        return read.agrees(self._views[name], observation.view)
