"""Tells the leader the statuses of this agent's proxies, and establishes on its request that they have a change."""

import asyncio
import logging
import random
import uuid
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice
from typing import Any

from agent.proxies.composer import Source
from agent.proxies.monitoring.monitor import ProxyMonitor
from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.snapshot_handle import ProxySnapshotHandle
from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from eventloop.fairness import Slices
from eventloop.tasks import Tasks
from mesh.services.central_defaults import defaults_name
from model.errors import AccessDenied, RpcError, UnknownMethod
from model.structs.proxy_status import (
    CLIENT_REPORT_INTERVAL,
    MAX_ROWS,
    SERVER_REPORT_INTERVAL,
    ProxyAddress,
    ProxyStatus,
    ProxyStatusAnswer,
    ProxyStatusReport,
    WantedIndex,
)
from rpc.caller import Caller
from rpc.long_poll import LongPoll

log = logging.getLogger("lictor.agent.proxy")

MIN_PAUSE = 0.2
"""Seconds between two reports while statuses keep changing."""
CONFIRMATION_TIMEOUT = 20.0
"""Seconds for which the replies of one confirmation are awaited. The leader then asks for the rest again."""


class StatusReporter:
    """Sends one report at a time. A client without proxies sends none; a server does once the leader has asked."""

    def __init__(
        self,
        monitor: ProxyMonitor,
        caller: Caller,
        node: str,
        find_token: Callable[[], str],
        is_server: bool,
        list_registration_queries: Callable[[], Iterable[LongPoll[Any]]],
    ) -> None:
        """`list_registration_queries` returns those that keep registrations up to date."""
        self._monitor, self._caller, self._node, self._find_token = monitor, caller, node, find_token
        self._is_server = is_server
        self._list_registration_queries = list_registration_queries
        self._series = ""
        """Empty until the leader has accepted a first report."""
        self._sent: dict[ProxyAddress, ProxyStatus] = {}
        self._was_asked = False
        self._confirmation: asyncio.Task[None] | None = None

    def report_soon(self) -> None:
        """Handle the leader's request for a report."""
        self._was_asked = True
        self._monitor.changes.advance()

    async def run(self) -> None:
        """Report until cancelled."""
        changes, backoff, last_error = self._monitor.changes, Backoff(0.5, CLIENT_REPORT_INTERVAL, UP_TO_HALF_LESS), ""
        version, statuses = -1, dict[ProxyAddress, ProxyStatus]()
        async with Tasks(log) as tasks:
            while True:
                if version != changes.version:
                    version, statuses = changes.version, await self._collect()
                interval = SERVER_REPORT_INTERVAL if self._is_server else CLIENT_REPORT_INTERVAL
                pause = interval * random.uniform(0.8, 1.0)
                try:
                    is_wanted = self._was_asked and (self._is_server or self._monitor.has_registrations)
                    if statuses or self._sent or is_wanted:
                        await self._report(statuses, tasks)
                    backoff.reset()
                    last_error = ""
                except RpcError as error:
                    if isinstance(error, AccessDenied) and error.text != last_error:
                        log.warning("cannot report the status of proxies to the leader: error=%s", error.text)
                    self._series, last_error = "", error.text
                    is_lasting = isinstance(error, AccessDenied | UnknownMethod)
                    pause = CLIENT_REPORT_INTERVAL if is_lasting else min(pause, backoff.next_delay())
                await asyncio.sleep(MIN_PAUSE)
                await changes.wait(version, pause)

    async def _collect(self) -> dict[ProxyAddress, ProxyStatus]:
        statuses, slices = {}, Slices()
        for address, status in self._monitor.list_statuses():
            statuses[address] = status
            if slices.is_over:
                await slices.pause()
        return statuses

    async def _report(self, statuses: dict[ProxyAddress, ProxyStatus], tasks: Tasks) -> None:
        """Send what the leader lacks, in as many reports as that takes. Raises RpcError."""
        while True:
            if is_first := not self._series:
                self._series, self._sent = uuid.uuid4().hex, {}
            differing = (item for item in statuses.items() if self._sent.get(item[0]) != item[1])
            changed = dict(islice(differing, MAX_ROWS))
            removed = list(islice(self._sent.keys() - statuses.keys(), MAX_ROWS))
            has_more = MAX_ROWS in (len(changed), len(removed))
            args = ProxyStatusReport(
                self._node, self._series, is_first, has_more, list(changed.values()), removed, self._find_token()
            )
            answer: ProxyStatusAnswer = await self._caller.call("ProxyStatus.Report", args)
            if not answer.is_known:
                self._series = ""
                continue
            self._sent.update(changed)
            for address in removed:
                del self._sent[address]
            if not has_more:
                break
        self._monitor.forget(answer.obsolete or ())
        if answer.wanted and (self._confirmation is None or self._confirmation.done()):
            self._confirmation = tasks.run("confirming that proxies are up to date", self._confirm(answer.wanted))

    async def _confirm(self, wanted: Sequence[WantedIndex]) -> None:
        """Repeat the queries of some proxies at the leader's state. Each has the index once it has their results."""
        indexes = {item.service: item.index for item in wanted}
        records = {}
        for record in self._monitor.list_records():
            services = record.subject.service, *(record.subject.further or ())
            index = max(indexes.get(name, 0) for name in ("", *(defaults_name(item).lower() for item in services)))
            if record.links and record.key is not None and index > record.awaited_index:
                records[record] = index
        if not records or await _confirm_queries(list(self._list_registration_queries())):
            return
        snapshots = self._monitor.snapshots
        failed = await _confirm_queries(set(snapshots.list_queries(_list_handles(records))))
        slices = Slices()
        for record, index in records.items():
            if not failed or failed.isdisjoint(snapshots.list_queries(_list_handles([record]))):
                record.awaited_index = index
                self._monitor.watch(record)
            if slices.is_over:
                await slices.pause()


def _list_handles(records: Iterable[ProxyRecord]) -> list[ProxySnapshotHandle]:
    return [handle for record in records if record.links for handle in record.links[-1].handles]


async def _confirm_queries(queries: Collection[Source | LongPoll[Any]]) -> set[Source | LongPoll[Any]]:
    """Repeat some queries; returns those that have got no answer in time. A refusal is an answer."""
    clock, slices = asyncio.get_running_loop().time, Slices()
    for query in queries:
        query.confirm()
        if slices.is_over:
            await slices.pause()
    waiting, deadline = set(queries), clock() + CONFIRMATION_TIMEOUT
    while waiting and clock() < deadline:
        await asyncio.sleep(0.05)
        waiting = {item for item in waiting if not item.is_confirmed and not isinstance(item.error, AccessDenied)}
    return waiting
