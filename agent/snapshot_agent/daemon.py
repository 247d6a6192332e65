"""`snapshot agent`: saves snapshots regularly. With several agents, only the holder of a cluster lock does so."""

import asyncio
import contextlib
import logging
import os
import socket
import sys
import tempfile
import time
from collections.abc import Awaitable, Coroutine
from datetime import datetime
from functools import partial
from typing import Any, BinaryIO, NamedTuple

from agent.cli.async_kv import HttpKv
from agent.cli.client import read_api_config
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from agent.cli.snapshots.encryption import parse_recipients
from agent.cli.snapshots.files import download, encrypted_for
from agent.diagnostics.snapshot_agents import ALIVE_CHECK, SAVING_CHECK
from agent.snapshot_agent.host_backups import HostBackups, find_host_directory
from agent.snapshot_agent.login import Login, LoginClient
from agent.snapshot_agent.schedule import Outcome, Schedule, join_problems
from agent.snapshot_agent.settings import CONNECTION, Settings, read_settings
from agent.snapshot_agent.storage import (
    ReservingWriter,
    SnapshotStore,
    describe_error,
    file_name,
    open_store,
    rotate,
    snapshot_ids,
)
from agent.telemetry.log_files import SyslogHandler
from agent.telemetry.logs import LEVELS
from eventloop.tasks import Tasks, run_until_signal
from eventloop.threads import run_detached
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from http_client.clouds.errors import CloudError
from kv.client import Lock, LockError
from model.acl.identities import ANONYMOUS_ID
from model.go.durations import SECOND
from model.go.errors import go_text
from model.kinds import CRITICAL, PASSING
from server.snapshot_archive import ArchiveError

log = logging.getLogger("lictor.snapshot")

ATTEMPTS = 3
"""Number of attempts to send a snapshot to a failing store."""
ATTEMPT_PAUSE = 2.0
RETRY_INTERVAL = 30.0
"""Seconds before a store that failed gets a new snapshot, and before an agent that gave up the lock contends again."""
HEARTBEAT_INTERVAL = 10.0
LISTING_WAIT = 1.0
"""Seconds that stores wait for each other's listings, so that they can share one download."""
SLOW_AFTER = 30.0
"""Seconds after which an unfinished listing, or an unfinished upload that has had an error, is reported."""
MIN_HANDOVER = 0.5
"""Minimum seconds that other agents get to take a lock that was given up."""
CHECK_TTL = "30s"
RELEASE_TIMEOUT = 10.0
_TIMER_SLACK = 0.01
"""Seconds added to a pause: timers follow a different clock than the schedule, and may fire slightly early."""


def agent(flags: Flags) -> int:
    """Save snapshots until a signal arrives, or a single one with an interval of 0."""
    limit_arguments(flags)
    settings = read_settings(flags)
    if flags["check"] and not settings.interval:
        raise CommandError("Error: a schedule needs an interval of at least 1s")
    _configure_logging(settings)
    connection = {flag: getattr(settings, key) for flag, key in CONNECTION.items()}
    config = read_api_config({**flags.values, **connection, "stale": False})
    # The namespace is that of the lock and the service: it must not narrow the snapshots.
    reader_config = config._replace(params={**config.params, "stale": settings.snapshot.stale, "ns": ""})
    if not settings.login.auth_method:
        return _run(flags, settings, ApiClient(config), ApiClient(reader_config))
    login = Login(settings.login, config)
    try:
        return _run(flags, settings, LoginClient(config, login), LoginClient(reader_config, login))
    finally:
        login.log_out()


def _run(flags: Flags, settings: Settings, api: ApiClient, reader: ApiClient) -> int:
    """Save the snapshots that `reader` downloads; returns the exit code."""
    try:
        stores = [open_store(destination, os.environ) for destination in settings.destinations]
    except CloudError as error:
        return fail(f"Error: {error}")
    saver = SnapshotSaver(settings, reader, stores)
    directory = find_host_directory(flags["config-dir"])
    host = HostBackups(directory, settings, stores, api.within("")) if directory is not None else None
    if flags["check"] and host is not None:
        with contextlib.suppress(ApiError):  # Servers before 0.9 store nothing, and the snapshot shows other errors.
            host.publish(is_proven=False)
    if flags["check"] or not settings.interval:
        problem = asyncio.run(_save_once(saver))
        return fail(f"Error saving snapshot: {problem}") if problem else 0
    if settings.datacenter and settings.datacenter != api.get("/v1/catalog/datacenters")[0]:
        raise CommandError("Error: snapshots of another datacenter need -interval=0")
    return asyncio.run(_SnapshotDaemon(settings, api, saver).run(host))


async def _save_once(saver: "SnapshotSaver") -> str:
    """Save one snapshot in all stores; returns the errors."""
    snapshot_id = time.time_ns()
    outcomes = dict(zip(saver.stores, await asyncio.gather(*saver.save(snapshot_id, list(saver.stores))), strict=True))
    if saved := [key for key, outcome in outcomes.items() if outcome.is_saved]:
        saver.log_saved(snapshot_id, saved)
    return join_problems([outcome.problem for outcome in outcomes.values()])


def _configure_logging(settings: Settings) -> None:
    """Log in the format of Consul's snapshot agent."""
    level = LEVELS.get(settings.log.level.upper())
    if level is None:
        raise CommandError(f"Error: unknown log level {settings.log.level!r}")
    logging.addLevelName(logging.WARNING, "WARN")
    root = logging.getLogger("lictor")
    handlers: list[logging.Handler] = [logging.StreamHandler(sys.stdout)]
    if settings.log.enable_syslog:
        handlers.append(SyslogHandler(settings.log.syslog_facility))
    for handler in handlers:
        handler.setFormatter(logging.Formatter("%(asctime)s [%(levelname)s] %(message)s", "%Y/%m/%d %H:%M:%S"))
        root.addHandler(handler)
    root.setLevel(level)


class SnapshotSaver:
    """Takes snapshots and stores them; no store waits for another."""

    def __init__(self, settings: Settings, api: ApiClient, stores: list[SnapshotStore]) -> None:
        self._settings = settings.snapshot
        self._recipients = parse_recipients(settings.snapshot.encrypt_to)
        self._api = api
        self.stores = {f"{number}:{store.name}": store for number, store in enumerate(stores)}
        """The stores by unique keys: buckets at different endpoints may have the same name."""
        self.retrying: dict[str, str] = {}
        """The error that each store is being retried after."""

    def list_snapshots(self, key: str) -> list[int] | None:
        """Return the IDs of a store's snapshots; None if they cannot be determined. Blocking."""
        store = self.stores[key]
        try:
            names = store.list_names()
        except (CloudError, OSError) as error:
            # Without rotation, an account needs no permission to list.
            level = logging.WARNING if self._settings.retain else logging.DEBUG
            log.log(level, "cannot list snapshots: %s: %s", store.name, describe_error(error))
            return None
        return None if names is None else snapshot_ids(names)

    def save(self, snapshot_id: int, keys: list[str]) -> list[Coroutine[None, None, Outcome]]:
        """Start taking a snapshot. Returns one coroutine per store, which stores it and deletes the old ones."""
        files = run_detached(partial(self._download, keys))

        async def save_in(key: str) -> Outcome:
            try:
                file = (await files)[key]
            except (ApiError, ArchiveError) as error:
                return Outcome(False, " ".join(str(error).split()))
            except OSError as error:
                return Outcome(False, go_text(error))

            def store() -> Outcome:
                with file:
                    return self._store(key, snapshot_id, file)

            try:
                return await run_detached(store)
            finally:
                self.retrying.pop(key, None)

        return [save_in(key) for key in keys]

    def log_saved(self, snapshot_id: int, keys: list[str]) -> None:
        """Log that a snapshot was saved to the given stores."""
        if len(keys) == len(self.stores):
            log.info("Saved snapshot %d", snapshot_id)
        else:
            log.info("Saved snapshot %d in %s", snapshot_id, ", ".join(self.stores[key].name for key in keys))

    def _download(self, keys: list[str]) -> dict[str, BinaryIO]:
        """Return a new snapshot, opened once for each store. Raises ApiError, ArchiveError, OSError."""
        scratch = self._settings.local_scratch_path or tempfile.gettempdir()
        with contextlib.ExitStack() as readers, contextlib.ExitStack() as writer:
            # The file is unlinked immediately, so it is never left behind.
            with tempfile.NamedTemporaryFile(dir=scratch) as named:
                target = writer.enter_context(open(named.name, "r+b"))
                files: dict[str, BinaryIO] = {key: readers.enter_context(open(named.name, "rb")) for key in keys}
            with encrypted_for(self._recipients, target, scratch, ReservingWriter(target, scratch).write) as plain:
                download(self._api, plain, ReservingWriter(plain, scratch).write)
            writer.close()
            readers.pop_all()
        return files

    def _store(self, key: str, snapshot_id: int, file: BinaryIO) -> Outcome:
        """Store a snapshot and delete old ones, retrying on failure."""
        store = self.stores[key]
        is_saved = False
        for attempt in range(1, ATTEMPTS + 1):
            try:
                if not is_saved:
                    store.save(snapshot_id, file)
                is_saved = True
            except (CloudError, OSError) as error:
                problem = f"{store.name}: {describe_error(error)}"
            else:
                reason = self._rotate(key, snapshot_id) if self._settings.retain else ""
                if not reason:
                    return Outcome(True)
                problem = f"{store.name}: cannot delete old snapshots: {reason}"
            if attempt < ATTEMPTS:
                self.retrying[key] = problem
                log.warning(
                    "cannot %s, trying again: %s", "rotate snapshots" if is_saved else "store a snapshot", problem
                )
                time.sleep(ATTEMPT_PAUSE * attempt)
        return Outcome(is_saved, problem)

    def _rotate(self, key: str, snapshot_id: int) -> str:
        """Delete old snapshots; returns a problem or ""."""
        try:
            state_created_at = self._read_creation_time() if self._settings.retain_lost_state else 0
        except ApiError as error:
            return "the age of the servers' state is unknown: " + " ".join(str(error).split())
        listed = self.list_snapshots(key) if state_created_at else None
        if earlier := [taken for taken in listed or () if taken < state_created_at]:
            log.warning(
                "the servers have lost their data; the last snapshot from before is %s", file_name(max(earlier))
            )
        return rotate(self.stores[key], self._settings.retain, snapshot_id, state_created_at)

    def _read_creation_time(self) -> int:
        """Return when the servers began their state: the first leader creates the anonymous token. Raises ApiError."""
        token = self._api.get(f"/v1/acl/token/{ANONYMOUS_ID}")
        return int(datetime.fromisoformat(token["CreateTime"]).timestamp() * SECOND)


class _Job(NamedTuple):
    """A listing of a store, or an upload to it. `started_at` is on the monotonic clock."""

    task: asyncio.Task[None]
    started_at: float
    is_listing: bool


class _SnapshotDaemon:
    """Contends for the lock, and saves snapshots while it is held."""

    def __init__(self, settings: Settings, api: ApiClient, saver: SnapshotSaver) -> None:
        self._settings = settings
        self._api = api
        self._saver = saver
        self._registration = _Registration(settings, api)
        self._tasks = Tasks(log)
        self._jobs: dict[str, _Job] = {}
        """At most one for each store. A job outlasts the loss of the lock, as its thread cannot be stopped."""

    async def run(self, host: HostBackups | None = None) -> int:
        """Run until SIGINT or SIGTERM."""
        if host is not None:
            self._tasks.run("publishing the settings", host.publish_until_stored())
        try:
            await run_until_signal(self._serve())
            log.info("Snapshot agent stopped")
        finally:
            await self._tasks.close()
            await self._registration.remove()
        return 0

    async def _serve(self) -> None:
        log.info("Snapshot agent running")
        self._tasks.run("renewing the registration", self._registration.keep())
        await self._contend_forever()

    async def _contend_forever(self) -> None:
        retries = 3
        while True:
            lock = Lock(
                HttpKv(self._api, retries), self._settings.snapshot.lock_key, None, name="Consul Snapshot Agent"
            )
            pause = RETRY_INTERVAL
            log.info("Waiting to obtain leadership...")
            # After giving up, the snapshot check stays critical unless another agent has taken over.
            standby = asyncio.get_running_loop().call_later(HEARTBEAT_INTERVAL, self._registration.stop_reporting)
            try:
                try:
                    await lock.acquire()
                finally:
                    standby.cancel()
                try:
                    log.info("Obtained leadership")
                    pause = await self._lead(lock)
                finally:
                    async with asyncio.timeout(RELEASE_TIMEOUT):
                        await lock.release()
            except (OSError, LockError) as error:
                log.error("cannot use the lock: %s", " ".join(str(error).split()))
            await asyncio.sleep(pause)  # Another agent may do better.

    async def _lead(self, lock: Lock) -> float:
        """Save snapshots until the lock is lost, or too many of them fail; returns the seconds to back off."""
        schedule = Schedule(self._saver.stores, round(self._settings.interval * SECOND), round(RETRY_INTERVAL * SECOND))
        schedule.load(lock.value)
        recorded, is_first = schedule.dump(), True
        lost = self._tasks.start(lock.lost.wait())
        try:
            while not lock.lost.is_set():
                self._collect_jobs()
                is_giving_up = schedule.failures >= self._settings.snapshot.max_failures
                if is_giving_up:  # The next holder would repeat snapshots that are about to be stored.
                    if pending := [self._jobs[key].task for key in schedule.find_working() & self._jobs.keys()]:
                        await asyncio.wait(pending, timeout=SLOW_AFTER)
                        self._collect_jobs()
                else:
                    await self._start_jobs(schedule, lock)
                if recorded != (value := schedule.dump()):
                    recorded = value
                    await self._record(lock, value)
                if status := self._find_status(schedule):
                    await self._registration.report(*status)
                if is_giving_up:
                    log.warning("Giving up leadership after %d failures", schedule.failures)
                    return self._handover_time(schedule)
                pause = schedule.time_until_due(time.time_ns(), self._jobs) / SECOND
                if self._jobs:
                    pause = min(pause, HEARTBEAT_INTERVAL)
                elif is_first:
                    log.info("Next snapshot is due in %.0fs", pause)
                is_first = False
                events = [lost, *(job.task for job in self._jobs.values())]
                await asyncio.wait(events, timeout=pause + _TIMER_SLACK, return_when=asyncio.FIRST_COMPLETED)
        finally:
            lost.cancel()
        log.warning("Lost leadership")
        self._registration.stop_reporting()
        return RETRY_INTERVAL

    def _handover_time(self, schedule: Schedule) -> float:
        """Return the seconds that other agents get to take the lock: until a working store is due."""
        ignored = schedule.find_failing() | self._jobs.keys()
        if ignored == self._saver.stores.keys():
            return RETRY_INTERVAL
        return min(RETRY_INTERVAL, max(MIN_HANDOVER, schedule.time_until_due(time.time_ns(), ignored) / SECOND))

    def _collect_jobs(self) -> None:
        for key, job in list(self._jobs.items()):
            if job.task.done():
                del self._jobs[key]
                job.task.result()

    async def _start_jobs(self, schedule: Schedule, lock: Lock) -> None:
        """List the idle stores that need it, and send a snapshot to those that are due."""
        now = time.time_ns()
        if unlisted := [key for key in schedule.find_unlisted(now) if key not in self._jobs]:
            for key in unlisted:
                self._jobs[key] = _Job(self._tasks.start(self._list(schedule, key)), time.monotonic(), True)
            await asyncio.wait([self._jobs[key].task for key in unlisted], timeout=LISTING_WAIT)
            self._collect_jobs()
        now = time.time_ns()
        waiting = {*self._jobs, *schedule.find_unlisted(now)}
        if (due := [key for key in schedule.find_due(now) if key not in waiting]) and not lock.lost.is_set():
            for key, saving in zip(due, self._saver.save(now, due), strict=True):
                task = self._tasks.start(self._finish(schedule, key, now, saving))
                self._jobs[key] = _Job(task, time.monotonic(), False)

    async def _list(self, schedule: Schedule, key: str) -> None:
        listing = await run_detached(partial(self._saver.list_snapshots, key))
        schedule.record_listing(key, listing, time.time_ns())

    async def _finish(self, schedule: Schedule, key: str, snapshot_id: int, saving: Awaitable[Outcome]) -> None:
        outcome = await saving
        schedule.record_snapshot(snapshot_id, {key: outcome}, time.time_ns())
        if outcome.is_saved:
            self._saver.log_saved(snapshot_id, [key])
        if outcome.problem:
            log.error("Failed to %s: %s", "rotate snapshots" if outcome.is_saved else "save snapshot", outcome.problem)

    async def _record(self, lock: Lock, value: bytes) -> None:
        try:
            await lock.set_value(value)
        except (OSError, LockError) as error:
            log.warning("cannot record the snapshot in the lock: %s", " ".join(str(error).split()))

    def _find_status(self, schedule: Schedule) -> tuple[str, str] | None:
        """Return the status and output of the snapshot check; None while they depend on running jobs."""
        if problem := join_problems([schedule.problem, *map(self._describe_delay, self._jobs)]):
            return CRITICAL, problem
        # Stores on different schedules may never all be idle at once, but each must have succeeded.
        if not self._jobs.keys() <= schedule.find_working():
            return None
        return PASSING, f"Saved snapshot {schedule.last_snapshot}"

    def _describe_delay(self, key: str) -> str:
        """Return why a store's job takes too long; "" if it does not."""
        job, name = self._jobs[key], self._saver.stores[key].name
        seconds = time.monotonic() - job.started_at
        if seconds >= SLOW_AFTER and (problem := self._saver.retrying.get(key)):
            return problem
        limit = max(self._settings.interval, HEARTBEAT_INTERVAL)
        if job.is_listing:
            limit = min(limit, SLOW_AFTER)
        task = "listing its snapshots" if job.is_listing else "saving a snapshot"
        return f"{name}: {task} has not finished after {limit:g}s" if seconds >= limit else ""


class _Registration:
    """This agent's service in the catalog, with a liveness check and a snapshot check."""

    def __init__(self, settings: Settings, api: ApiClient) -> None:
        self._api = api
        self._name = settings.snapshot.service
        self._deregister_after = settings.deregister_after
        self._id = f"{self._name}:{socket.gethostname()}:{os.getpid()}"
        self._snapshots: tuple[str, str] | None = None
        """Status and output of the snapshot check, while this agent is the one saving snapshots."""
        self._is_current = False
        self._token = ""
        """The token of the registration, with which the agent keeps the catalog current."""

    async def report(self, status: str, output: str) -> None:
        """Report whether snapshots can be saved."""
        if self._snapshots is None:
            self._is_current = False
        self._snapshots = status, output
        await self._update()

    def stop_reporting(self) -> None:
        """Remove the snapshot check, because another agent saves the snapshots now."""
        if self._snapshots is not None:
            self._snapshots = None
            self._is_current = False

    async def keep(self) -> None:
        """Register the service, and renew its checks."""
        while True:
            await self._update()
            await asyncio.sleep(HEARTBEAT_INTERVAL)

    async def _update(self) -> None:
        checks = {"alive": (ALIVE_CHECK, PASSING, "")}
        if self._snapshots is not None:
            checks["snapshots"] = (SAVING_CHECK, *self._snapshots)
        try:
            if not self._is_current or self._token != self._api.token:
                self._is_current, self._token = True, self._api.token
                await self._put("service/register?replace-existing-checks", self._define(checks))
            for name, (_, status, output) in checks.items():
                await self._put(f"check/update/{self._id}:{name}", {"Status": status, "Output": output})
        except ApiError as error:
            self._is_current = False  # The agent may have lost the service.
            log.warning("cannot register the service: %s", " ".join(str(error).split()))

    def _define(self, checks: dict[str, tuple[str, str, str]]) -> dict[str, Any]:
        # The update that follows changes the status if it is critical, so the catalog gets the reason at once.
        definitions = [
            {"CheckID": f"{self._id}:{name}", "Name": title, "Status": PASSING, "TTL": CHECK_TTL}
            for name, (title, _, _) in checks.items()
        ]
        if self._deregister_after:
            definitions[0]["DeregisterCriticalServiceAfter"] = self._deregister_after
        return {"ID": self._id, "Name": self._name, "Checks": definitions}

    async def _put(self, path: str, body: dict[str, Any] | None = None) -> None:
        path, _, flag = path.partition("?")
        params = {flag: True} if flag else {}
        await run_detached(partial(self._api.call, "PUT", f"/v1/agent/{path}", params, body))

    async def remove(self) -> None:
        """Remove the service."""
        with contextlib.suppress(ApiError, TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT):
                await self._put(f"service/deregister/{self._id}")
