"""Establishes that proxies have all changes up to an index, for `lictor connect status -wait` and the controller.

A blocking query that is silent may be up to date, or its server may be lagging. So each query behind a proxy is
repeated at the leader's state. The proxy has the index once it has acknowledged what follows from those replies.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any
from weakref import WeakKeyDictionary

from agent.proxies.composer import Source
from agent.proxies.monitoring.monitor import ProxyMonitor
from agent.proxies.monitoring.records import ProxyRecord
from eventloop.fairness import Slices
from mesh.services.central_defaults import defaults_name
from model.errors import AccessDenied
from model.structs.proxy_status import WantedIndex
from rpc.long_poll import LongPoll

POLL_INTERVAL = 0.05
PATIENCE = 0.5
"""Seconds without any reply, after which the proxies that have all theirs no longer wait for the others."""

Query = Source | LongPoll[Any]


class IndexConfirmer:
    """Works in rounds. The leader keeps asking while a client is waiting, so what one round leaves gets another."""

    def __init__(self, monitor: ProxyMonitor, list_registration_queries: Callable[[], Iterable[LongPoll[Any]]]) -> None:
        """`list_registration_queries` returns those that keep registrations up to date."""
        self._monitor = monitor
        self._list_registration_queries = list_registration_queries
        self._wanted: Sequence[WantedIndex] = ()
        self._has_request = asyncio.Event()
        self._repeated_for = WeakKeyDictionary[Query, int]()
        """The index for which each query was last repeated. To repeat a slow one in each round would starve it."""

    def request(self, wanted: Sequence[WantedIndex]) -> None:
        """Note the indexes that the leader asks for."""
        self._wanted = wanted
        if wanted:
            self._has_request.set()

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            await self._has_request.wait()
            self._has_request.clear()
            if records := self._find_unconfirmed():
                await self._confirm(records)

    def _find_unconfirmed(self) -> dict[ProxyRecord, int]:
        """Return the served proxies that lack a wanted index, each with that index."""
        indexes = {item.service: item.index for item in self._wanted}
        records = {}
        for record in self._monitor.list_records():
            services = record.subject.service, *(record.subject.further or ())
            index = max(indexes.get(name, 0) for name in ("", *(defaults_name(item).lower() for item in services)))
            if record.links and record.key is not None and index > record.awaited_index:
                records[record] = index
        return records

    async def _confirm(self, records: dict[ProxyRecord, int]) -> None:
        highest = max(records.values())
        if await self._repeat(self._list_registration_queries, highest):
            return
        unanswered, slices = await self._repeat(lambda: self._list_queries(records), highest), Slices()
        for record, index in records.items():
            if not unanswered or unanswered.isdisjoint(self._list_queries([record])):
                record.awaited_index = index
                self._monitor.watch(record)
            if slices.is_over:
                await slices.pause()

    def _list_queries(self, records: Collection[ProxyRecord]) -> Iterator[Source]:
        handles = [handle for record in records if record.links for handle in record.links[-1].handles]
        return self._monitor.snapshots.list_queries(handles)

    async def _repeat(self, list_queries: Callable[[], Iterable[Query]], index: int) -> set[Query]:
        """Repeat some queries while replies keep coming; returns those that are left without one.

        The queries are listed again afterwards, since a reply may end some and begin others.
        """
        slices = Slices()
        while True:
            waiting = {query for query in list_queries() if not self._has_answer(query, index)}
            for query in waiting:
                if self._repeated_for.get(query, 0) < index:
                    self._repeated_for[query] = index
                    query.confirm()
                if slices.is_over:
                    await slices.pause()
            if not await self._await_answers(waiting, index):
                return {query for query in list_queries() if not self._has_answer(query, index)}

    async def _await_answers(self, waiting: set[Query], index: int) -> bool:
        """Wait until all queries have answers, or none has come for `PATIENCE`; returns whether any has come."""
        clock, count = asyncio.get_running_loop().time, len(waiting)
        deadline = clock() + PATIENCE
        while waiting and clock() < deadline:
            await asyncio.sleep(POLL_INTERVAL)
            rest = {query for query in waiting if not self._has_answer(query, index)}
            if len(rest) < len(waiting):
                waiting, deadline = rest, clock() + PATIENCE
        return len(waiting) < count

    def _has_answer(self, query: Query, index: int) -> bool:
        """Return whether a query was repeated for an index, and has had a reply or a refusal since."""
        if self._repeated_for.get(query, 0) < index:
            return False
        return query.is_confirmed or isinstance(query.error, AccessDenied)
