"""Records what a server applies, with the time at which it does.

The log has no times, so what a server replays or catches up on cannot be dated, and is not recorded: its history is
then complete only from that moment on.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count
from typing import Any

from model.kinds import CRITICAL, PASSING, SERF_HEALTH
from model.names import NodeName, ServiceName
from model.structs.catalog import HealthCheck, ServiceRef
from server.changes import events
from server.changes.events import CONFIG, HEALTH, KINDS, LEADER, Event
from server.changes.outages import affected_by, is_down, served_by
from server.state.catalog_tables import Instance
from server.state.store import Store

RETENTION = 24 * 3600.0
MAX_PER_KIND = 5000
MAX_PER_SUBJECT = 20
"""Maximum changes of one kind for an entry, a node, or a service on a node."""
MAX_TEXT = 300
"""Maximum characters of a sentence, and of all names of a change together; one with longer names is not recorded."""

Subject = tuple[str, ...]


@dataclass(slots=True)
class Record:
    """An event at `time`. `generation` distinguishes its namespace from a later one of the same name."""

    number: int
    time: float
    event: Event
    generation: int
    omitted: int = 0


def generation_of(store: Store, namespace: str) -> int:
    """Return the index at which a namespace was created; 0 for `default`, and for one that does not exist."""
    row = store.namespaces.rows.get(namespace) if namespace else None
    return row.create_index if row else 0


def _subject_of(event: Event) -> Subject:
    return (event.kind,) if event.kind == LEADER else (event.kind, *event[3:])


class ChangeHistory:
    """A day of changes. `now` returns Unix time; `is_current` whether the server applies commands as they happen."""

    def __init__(self, now: Callable[[], float], is_current: Callable[[], bool]) -> None:
        self._now = now
        self._is_current = is_current
        self._start = now()
        self.is_interrupted = True
        """True from a gap until `resume` succeeds."""
        self._numbers = count()
        self._by_kind: dict[str, OrderedDict[int, Record]] = {kind: OrderedDict() for kind in KINDS}
        self._by_subject: dict[Subject, list[Record]] = {}
        self._outages: dict[tuple[str, ServiceName] | NodeName, Record | None] = {}
        """The services and nodes that are down; None if the beginning is unknown."""
        self._leader = ""

    @property
    def start(self) -> float:
        """The time since which the history is complete."""
        return self._start if self._is_current() else self._now()

    def newest_first(self) -> Iterator[Record]:
        """Iterate over a copy of the records."""
        copies = [list(reversed(records.values())) for records in self._by_kind.values()]
        return heapq.merge(*copies, key=lambda record: -record.number)

    def outages(self) -> list[Record]:
        """Return the known beginnings of the outages that still last, newest first."""
        return sorted(filter(None, self._outages.values()), key=lambda record: -record.number)

    def interrupt(self) -> None:
        """Note that the state has changed in unknown ways."""
        self._start, self.is_interrupted = self._now(), True
        self._outages.clear()

    def resume(self, store: Store) -> None:
        """Find what is already down, if the server has caught up. To be called before a command."""
        if not self._is_current():
            return
        self.is_interrupted = False
        catalog = store.catalog
        parts = (catalog, *catalog.others.values())
        checks = (tables.checks.get(key) for tables in parts for key in tables.check_keys(CRITICAL))
        for service in {service for check in checks if check for service in affected_by(catalog, check)}:
            if is_down(catalog, service) is not False:
                self._outages[service.namespace, ServiceName(service.name)] = None

    def record(self, store: Store, replaced: list[tuple[Any, Any]]) -> None:
        """Record a command that has been applied, from the old and new versions of its rows."""
        if self.is_interrupted or not self._is_current():
            self.interrupt()
            return
        affected: dict[ServiceRef, None] = {}
        for old, new in replaced:
            row = new or old
            if isinstance(row, HealthCheck):
                self._record_check(store, old, new)
                affected.update(dict.fromkeys(affected_by(store.catalog, row)))
            elif isinstance(row, Instance):
                for event in events.describe_instance(old, new):
                    self.add(store, event)
                affected.update((served_by(version.service), None) for version in (old, new) if version)
            else:
                for event in events.describe_entry(old, new):
                    self.add(store, event)
        for service in affected:
            self._update_outage(store, service)

    def _record_check(self, store: Store, old: HealthCheck | None, new: HealthCheck | None) -> None:
        check = new or old
        assert check is not None
        record = None
        for event in events.describe_check(store.catalog, old, new):
            record = self.add(store, event)
        if check.check_id == SERF_HEALTH and not check.service_id:
            if new and new.status == CRITICAL:
                self._outages[NodeName(check.node)] = record
            else:
                self._outages.pop(NodeName(check.node), None)

    def _update_outage(self, store: Store, service: ServiceRef) -> None:
        name, namespace = service.name, service.namespace
        key, result = (namespace, ServiceName(name)), is_down(store.catalog, service)
        if result is None:
            self._outages[key] = None
        elif result and key not in self._outages:
            self._outages[key] = self.add(store, Event(HEALTH, f"{name} is down", CRITICAL, namespace, name))
        elif not result and key in self._outages:
            is_known = self._outages.pop(key) is not None
            if is_known and store.catalog.within(namespace).service_keys(key[1]):
                self.add(store, Event(HEALTH, f"{name} is up", PASSING, namespace, name))

    def record_restore(self, store: Store) -> None:
        """Record that an operator has replaced the state."""
        if self._is_current():
            self.add(store, Event(CONFIG, "A snapshot was restored"))

    def record_leader(self, store: Store, server_id: str, name: str) -> None:
        """Record a new leader. The first one that a server learns of may have led for long, and is no change."""
        if self._leader and self._leader != server_id:
            self.add(store, Event(LEADER, f"{name} became the leader", node=name))
        self._leader = server_id

    def add(self, store: Store, event: Event) -> Record | None:
        """Record an event, and drop those that are too old or too many."""
        subject = _subject_of(event)
        if sum(map(len, subject)) > MAX_TEXT:
            return None
        if len(event.text) > MAX_TEXT:
            event = event._replace(text=event.text[:MAX_TEXT] + "…")
        record = Record(next(self._numbers), self._now(), event, generation_of(store, event.namespace))
        records, siblings = self._by_kind[event.kind], self._by_subject.setdefault(subject, [])
        records[record.number] = record
        siblings.append(record)
        if len(siblings) > MAX_PER_SUBJECT:
            dropped = records.pop(siblings.pop(0).number)
            if siblings[0].generation == dropped.generation:
                siblings[0].omitted = dropped.omitted + 1
        oldest = next(iter(records.values()))
        if len(records) > MAX_PER_KIND or oldest.time < record.time - RETENTION:
            self._drop(oldest)
        return record

    def _drop(self, record: Record) -> None:
        del self._by_kind[record.event.kind][record.number]
        subject = _subject_of(record.event)
        del self._by_subject[subject][0]
        if not self._by_subject[subject]:
            del self._by_subject[subject]
        self._start = max(self._start, record.time)
