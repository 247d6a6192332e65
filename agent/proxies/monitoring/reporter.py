"""Tells the leader the statuses of this agent's proxies, and passes on which changes it wants confirmed."""

import asyncio
import logging
import random
import uuid
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

from agent.proxies.monitoring.confirmation import IndexConfirmer
from agent.proxies.monitoring.monitor import ProxyMonitor
from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from eventloop.fairness import Slices
from eventloop.tasks import Tasks
from model.errors import AccessDenied, RpcError, UnknownMethod
from model.structs.proxy_status import (
    CLIENT_REPORT_INTERVAL,
    MAX_ROWS,
    SERVER_REPORT_INTERVAL,
    ProxyAddress,
    ProxyStatus,
    ProxyStatusAnswer,
    ProxyStatusReport,
)
from rpc.caller import Caller
from rpc.long_poll import LongPoll

log = logging.getLogger("lictor.agent.proxy")

MIN_PAUSE = 0.2
"""Seconds between two reports while statuses keep changing."""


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
        self._confirmer = IndexConfirmer(monitor, list_registration_queries)
        self._series = ""
        """Empty until the leader has accepted a first report."""
        self._sent: dict[ProxyAddress, ProxyStatus] = {}
        self._was_asked = False

    def report_soon(self) -> None:
        """Handle the leader's request for a report."""
        self._was_asked = True
        self._monitor.changes.advance()

    async def run(self) -> None:
        """Report until cancelled."""
        changes, backoff, last_error = self._monitor.changes, Backoff(0.5, CLIENT_REPORT_INTERVAL, UP_TO_HALF_LESS), ""
        version, statuses = -1, dict[ProxyAddress, ProxyStatus]()
        async with Tasks(log) as tasks:
            tasks.run("confirming that proxies are up to date", self._confirmer.run())
            while True:
                if version != changes.version:
                    version, statuses = changes.version, await self._collect()
                interval = SERVER_REPORT_INTERVAL if self._is_server else CLIENT_REPORT_INTERVAL
                pause = interval * random.uniform(0.8, 1.0)
                try:
                    is_wanted = self._was_asked and (self._is_server or self._monitor.has_registrations)
                    if statuses or self._sent or is_wanted:
                        await self._report(statuses)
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

    async def _report(self, statuses: dict[ProxyAddress, ProxyStatus]) -> None:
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
        self._confirmer.request(answer.wanted or ())
