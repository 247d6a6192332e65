"""Runs the agent's checks: a task for each active check, a timer for each TTL check."""

import asyncio
import logging
import math
import random
from collections.abc import Callable
from functools import partial

import msgspec

from agent.checks import alias
from agent.checks.alias import AliasContext
from agent.checks.docker import probe_docker
from agent.checks.grpc import probe_grpc
from agent.checks.h2ping import probe_h2ping
from agent.checks.http import probe_http
from agent.checks.os_service import probe_os_service
from agent.checks.probe import Probe, ProbeAborted, ProbeContext, Result, truncate_output
from agent.checks.script import probe_script
from agent.checks.tcp import probe_tcp
from agent.checks.thresholds import Thresholds
from agent.checks.udp import probe_udp
from agent.config.definitions.checks import MIN_INTERVAL, check_kind, is_alias
from eventloop.fairness import checkpoint
from eventloop.tasks import Tasks
from eventloop.timeouts import compute_grace
from model.go.durations import SECOND
from model.go.errors import WRONG_NAME
from model.kinds import CRITICAL, PASSING
from model.scoped_ids import ScopedID
from model.structs.catalog import CheckType

log = logging.getLogger("lictor.agent.checks")

INITIAL_SPREAD = 0.25
"""Minimum period, in seconds, over which the first runs of immediate checks are spread."""
INITIAL_RATE = 10.0
"""First runs per second after the agent starts; exceeded only if the checks' intervals require it."""
EAGER_INTERVAL = 1.0
MAX_EAGER_RUNS = 600
"""Seconds between the runs of an eager check until it first passes, and the maximum number of such runs."""
TICKS_PER_INTERVAL, LONGEST_TICK = 100, 0.1
"""A check that is due waits for the next tick, which lasts this part of its interval, and at most these seconds."""
ALIAS_REFRESH_INTERVAL = 60.0
"""Seconds after which a local alias is evaluated again without a change."""

OnResult = Callable[[ScopedID, str, str], None]
"""Called with a check's ID, its status and its output."""

PROBES: dict[str, Probe] = {
    "http": probe_http,
    "tcp": probe_tcp,
    "udp": probe_udp,
    "docker": probe_docker,
    "script": probe_script,
    "grpc": probe_grpc,
    "h2ping": probe_h2ping,
    "os_service": probe_os_service,
}
"""The function that runs a check once, by kind."""


class CheckRunner:
    """Runs checks.

    Args:
    update: called with results.
    alias_context, tools: passed to aliases and probes.
    last_output: returns a check's current output, which is repeated when its TTL expires.
    reroute: returns the check to run in place of the defined one, e.g. one that goes through a proxy's port.
    """

    def __init__(
        self,
        update: OnResult,
        alias_context: AliasContext,
        tools: ProbeContext,
        last_output: Callable[[ScopedID], str],
        reroute: Callable[[ScopedID, CheckType], CheckType],
    ) -> None:
        self._on_result = update
        self._alias_context = alias_context
        self.tools = tools
        self._last_output = last_output
        self._reroute = reroute
        self._check_tasks: dict[ScopedID, asyncio.Task[None]] = {}
        self._timers: dict[ScopedID, asyncio.TimerHandle] = {}
        self._definitions: dict[ScopedID, CheckType] = {}
        self._status: dict[ScopedID, str] = {}
        self._ticks: dict[float, asyncio.Event] = {}
        """The next tick of each length, if a check waits for it."""
        self._tasks = Tasks(log)

    def is_active(self, check: CheckType) -> bool:
        """Return whether a check is run by the agent itself, unlike TTL and alias checks."""
        return check.ttl <= 0 and not is_alias(check)

    def add(
        self,
        check_id: ScopedID,
        check: CheckType,
        status: str,
        remaining_ttl: float | None = None,
        immediately: bool = False,
        eager: bool = False,
    ) -> None:
        """Start a check, replacing an earlier one with the same ID. An `eager` one runs often until it first passes.

        `remaining_ttl` is the time in seconds until a TTL check expires, if that is not its whole TTL. With
        `immediately`, the first run comes as soon as the number of checks allows, instead of at a random time within
        the interval.
        """
        self.remove(check_id)
        self._definitions[check_id] = check
        self._status[check_id] = status
        if check.ttl > 0:
            self._start_timer(check_id, check.ttl / SECOND if remaining_ttl is None else remaining_ttl)
        elif is_alias(check):
            self._check_tasks[check_id] = self._tasks.run(f"the check {check_id}", self._run_alias(check_id, check))
        else:
            self._check_tasks[check_id] = self._tasks.run(
                f"the check {check_id}", self._run(check_id, check, immediately, eager)
            )

    def remove(self, check_id: ScopedID) -> None:
        """Stop a check."""
        task = self._check_tasks.pop(check_id, None)
        if task is not None:
            task.cancel()
        timer = self._timers.pop(check_id, None)
        if timer is not None:
            timer.cancel()
        self._definitions.pop(check_id, None)
        self._status.pop(check_id, None)

    def pause(self, check_id: ScopedID, check: CheckType) -> None:
        """Stop a check until it is added again. Updates of a TTL check are accepted meanwhile, and have no effect."""
        self.remove(check_id)
        self._definitions[check_id] = check

    async def close(self) -> None:
        """Stop all checks, and wait until their processes have ended."""
        for check_id in list(self._definitions):
            self.remove(check_id)
        await self._tasks.wait()

    def count_checks(self) -> tuple[int, int]:
        """Return the numbers of running script checks and of TTL timers."""
        return sum(check_kind(self._definitions[key]) == "script" for key in self._check_tasks), len(self._timers)

    def set_status(self, check_id: ScopedID, status: str) -> None:
        """Set the current status, so that only a change of it is logged."""
        self._status[check_id] = status

    def is_ttl(self, check_id: ScopedID) -> bool:
        """Return whether a check is a TTL check."""
        check = self._definitions.get(check_id)
        return check is not None and check.ttl > 0

    def update_ttl(self, check_id: ScopedID, status: str, output: str) -> tuple[str, float]:
        """Set the status of a TTL check and restart its timer. Returns the kept output, and the TTL in seconds."""
        check = self._definitions[check_id]
        seconds = check.ttl / SECOND
        truncated = truncate_output(output, self.tools.output_limit(check))
        if check_id in self._timers:  # Otherwise it is paused.
            self._start_timer(check_id, seconds)
            self._on_result(check_id, status, truncated)
        return truncated, seconds

    def _start_timer(self, check_id: ScopedID, seconds: float) -> None:
        timer = self._timers.pop(check_id, None)
        if timer is not None:
            timer.cancel()
        loop = asyncio.get_running_loop()
        self._timers[check_id] = loop.call_later(seconds, self._on_deadline, check_id, loop.time() + seconds)

    def _on_deadline(self, check_id: ScopedID, deadline: float) -> None:
        grace = compute_grace(deadline)
        self._timers[check_id] = asyncio.get_running_loop().call_later(grace, self._on_expiry, check_id)

    def _on_expiry(self, check_id: ScopedID) -> None:
        log.warning("Check missed TTL, is now critical: check=%s", check_id)
        self._on_result(check_id, CRITICAL, format_expiry(self._last_output(check_id)))

    async def _run_alias(self, check_id: ScopedID, check: CheckType) -> None:
        """Run an alias check; a local one is evaluated again after every change of the agent's checks."""
        if not alias.is_local(check, self._alias_context):
            await alias.follow_remote(check_id, check, self._alias_context, partial(self._on_result, check_id))
            return
        local = self._alias_context.local
        while True:
            await checkpoint()  # A host may have hundreds of aliases, and one change wakes all.
            self._on_result(check_id, *alias.evaluate_local(check_id, check, self._alias_context))
            await local.wait_for_change(ALIAS_REFRESH_INTERVAL)
            await asyncio.sleep(alias.DEBOUNCE)

    async def _run(self, check_id: ScopedID, check: CheckType, immediately: bool, eager: bool) -> None:
        probe = PROBES[check_kind(check)]
        nanoseconds = check.interval
        if nanoseconds < MIN_INTERVAL:
            log.warning("Check interval is below the minimum, using 1s: check=%s", check_id)
            nanoseconds = MIN_INTERVAL
        interval = nanoseconds / SECOND
        thresholds = Thresholds(
            check.success_before_passing,
            check.failures_before_warning or check.failures_before_critical,
            check.failures_before_critical,
        )
        # Spread the runs of checks that are registered together.
        eager_runs = MAX_EAGER_RUNS if eager else 0
        if immediately:
            spread = min(interval, max(INITIAL_SPREAD, len(self._check_tasks) / INITIAL_RATE))
        else:
            spread = INITIAL_SPREAD if eager else interval
        await asyncio.sleep(random.random() * spread)
        while True:
            try:
                result, output = await self._run_probe(probe, check_id, self._reroute(check_id, check))
                status = thresholds.count(result)
            except ProbeAborted as error:
                status, output = CRITICAL, str(error)
            if status is not None:
                self._report(check_id, status, output)
            eager_runs = 0 if status == PASSING else max(0, eager_runs - 1)
            pause = random.uniform(spread, interval) if immediately else interval
            await asyncio.sleep(min(pause, EAGER_INTERVAL) if eager_runs else pause)
            await self._wait_for_tick(min(interval / TICKS_PER_INTERVAL, LONGEST_TICK))
            immediately = False

    async def _wait_for_tick(self, length: float) -> None:
        """Wait for the next multiple of `length` seconds. Checks that run together share the process's wake-ups."""
        tick = self._ticks.get(length)
        if tick is None:
            tick, loop = asyncio.Event(), asyncio.get_running_loop()
            self._ticks[length] = tick
            loop.call_at(math.ceil(loop.time() / length) * length, lambda: self._ticks.pop(length).set())
        await tick.wait()
        await checkpoint()

    def _report(self, check_id: ScopedID, status: str, output: str) -> None:
        if status != self._status.get(check_id, CRITICAL):
            level = logging.INFO if status == PASSING else logging.WARNING
            log.log(level, "Check is now %s: check=%s", status, check_id)
        self._status[check_id] = status
        self._on_result(check_id, status, output)

    async def _run_probe(self, probe: Probe, check_id: ScopedID, check: CheckType) -> Result:
        try:
            status, output = await probe(check, self.tools)
            if status == CRITICAL and (name := self.tools.fallback_name(check)) and _is_refused_name(check, output):
                return await probe(msgspec.structs.replace(check, tls_server_name=name), self.tools)
            return status, output
        except ProbeAborted:
            raise
        except Exception as error:
            log.exception("cannot run a check: check=%s", check_id)
            return CRITICAL, f"the check itself failed: {error}"


def _is_refused_name(check: CheckType, output: str) -> bool:
    """Return whether a probe failed because the server has no certificate for the requested name."""
    has_foreign_output = bool(check.script_args) or output.startswith("HTTP ")
    return not has_foreign_output and (WRONG_NAME in output or "unrecognized name" in output)


def format_expiry(last: str) -> str:
    """Return the output of an expired TTL check; `last` is its last output."""
    prefix = "TTL expired (last output before timeout follows): "
    if last in ("", "TTL expired") or last.startswith(prefix):
        return "TTL expired"
    return prefix + last
