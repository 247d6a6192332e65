"""`snapshot agent`: saves snapshots regularly. Of several agents, the one that holds a lock in the cluster does it."""

import asyncio
import contextlib
import logging
import os
import signal
import socket
import sys
import tempfile
import time
from functools import partial
from typing import Any, BinaryIO

from agent.cli.async_kv import HttpKv, run_in_daemon_thread
from agent.cli.client import ApiClient, ApiError, CommandError
from agent.cli.flags import Flags, check_argument_count, fail
from agent.cli.snapshot import download
from agent.cli.snapshot_agent_settings import CONNECTION, Settings, read_settings
from agent.cli.snapshot_login import Login, LoginClient
from agent.cli.snapshot_schedule import Outcome, Schedule, join_problems
from agent.cli.snapshot_storage import ReservingWriter, SnapshotStore, describe_error, open_store, rotate, snapshot_ids
from agent.clouds.errors import CloudError
from agent.cluster.snapshot_agents import ALIVE_CHECK, SAVING_CHECK
from agent.telemetry.log_files import SyslogHandler
from agent.telemetry.logs import LEVELS
from kv.client import Lock, LockError
from model.durations import SECOND
from model.goerrors import go_text
from server.snapshot_archive import ArchiveError

log = logging.getLogger("lictor.snapshot")

ATTEMPTS = 3
"""How often a snapshot is sent to a store that refuses it."""
ATTEMPT_PAUSE = 2.0
RETRY_INTERVAL = 30.0
"""Seconds until a store that refused a snapshot gets a new one, and until an agent contends again after giving up."""
HEARTBEAT_INTERVAL = 10.0
CHECK_TTL = "30s"
RELEASE_TIMEOUT = 10.0
_TIMER_SLACK = 0.01
"""Seconds added to a pause: timers follow another clock than the schedule, and may fire slightly early."""


def agent(flags: Flags) -> int:
    """Save snapshots until a signal arrives, or a single one with an interval of 0."""
    if problem := check_argument_count(flags):
        return fail(problem)
    settings = read_settings(flags)
    _configure_logging(settings)
    connection = {flag: getattr(settings, key) for flag, key in CONNECTION.items()}
    api_flags = Flags({**flags.values, **connection, "stale": False}, [], [])
    reader_flags = Flags({**api_flags.values, "stale": settings.snapshot.stale}, [], [])
    if not settings.login.auth_method:
        return _run(settings, ApiClient(api_flags), ApiClient(reader_flags))
    login = Login(settings.login, api_flags)
    try:
        return _run(settings, LoginClient(api_flags, login), LoginClient(reader_flags, login))
    finally:
        login.log_out()


def _run(settings: Settings, api: ApiClient, reader: ApiClient) -> int:
    """Save the snapshots that `reader` downloads; returns the exit code."""
    try:
        stores = [open_store(destination, os.environ) for destination in settings.destinations]
    except CloudError as error:
        return fail(f"Error: {error}")
    saver = SnapshotSaver(settings, reader, stores)
    if not settings.interval:
        outcomes = saver.save(time.time_ns(), list(saver.stores))
        problem = join_problems([outcome.problem for outcome in outcomes.values()])
        return fail(f"Error saving snapshot: {problem}") if problem else 0
    if settings.datacenter and settings.datacenter != api.get("/v1/catalog/datacenters")[0]:
        raise CommandError("Error: snapshots of another datacenter need -interval=0")
    return asyncio.run(_SnapshotDaemon(settings, api, saver).run())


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
    """Takes snapshots and stores them. Blocking."""

    def __init__(self, settings: Settings, api: ApiClient, stores: list[SnapshotStore]) -> None:
        self._settings = settings.snapshot
        self._api = api
        self.stores = {f"{number}:{store.name}": store for number, store in enumerate(stores)}
        """The stores by unique keys: buckets at different endpoints may have the same name."""

    def list_snapshots(self, key: str) -> list[int] | None:
        """Return the IDs of a store's snapshots; None if they cannot be known."""
        store = self.stores[key]
        try:
            names = store.list_names()
        except (CloudError, OSError) as error:
            # Without rotation, an account needs no permission to list.
            level = logging.WARNING if self._settings.retain else logging.DEBUG
            log.log(level, "cannot list snapshots: %s: %s", store.name, describe_error(error))
            return None
        return None if names is None else snapshot_ids(names)

    def save(self, snapshot_id: int, keys: list[str]) -> dict[str, Outcome]:
        """Take a snapshot, send it to some stores, and delete their old ones."""
        try:
            scratch = self._settings.local_scratch_path or tempfile.gettempdir()
            # The file has no name, so nothing is left of it, whatever happens.
            with tempfile.TemporaryFile(dir=scratch) as file:
                download(self._api, file, ReservingWriter(file, scratch).write)
                outcomes = {key: self._store(self.stores[key], snapshot_id, file) for key in keys}
        except (ApiError, ArchiveError) as error:
            return dict.fromkeys(keys, Outcome(False, " ".join(str(error).split())))
        except OSError as error:
            return dict.fromkeys(keys, Outcome(False, go_text(error)))
        saved = [self.stores[key].name for key in keys if outcomes[key].is_saved]
        if len(saved) == len(self.stores):
            log.info("Saved snapshot %d", snapshot_id)
        elif saved:
            log.info("Saved snapshot %d in %s", snapshot_id, ", ".join(saved))
        return outcomes

    def _store(self, store: SnapshotStore, snapshot_id: int, file: BinaryIO) -> Outcome:
        """Store a snapshot and delete old ones, trying again what fails."""
        is_saved = False
        for attempt in range(1, ATTEMPTS + 1):
            try:
                if not is_saved:
                    store.save(snapshot_id, file)
                is_saved = True
            except (CloudError, OSError) as error:
                problem = f"{store.name}: {describe_error(error)}"
            else:
                reason = rotate(store, self._settings.retain, snapshot_id) if self._settings.retain else ""
                if not reason:
                    return Outcome(True)
                problem = f"{store.name}: cannot delete old snapshots: {reason}"
            if attempt < ATTEMPTS:
                log.warning(
                    "cannot %s, trying again: %s", "rotate snapshots" if is_saved else "store a snapshot", problem
                )
                time.sleep(ATTEMPT_PAUSE * attempt)
        return Outcome(is_saved, problem)


class _SnapshotDaemon:
    """Contends for the lock, and saves snapshots while it is held."""

    def __init__(self, settings: Settings, api: ApiClient, saver: SnapshotSaver) -> None:
        self._settings = settings
        self._api = api
        self._saver = saver
        self._registration = _Registration(settings, api)

    async def run(self) -> int:
        """Run until SIGINT or SIGTERM."""
        loop = asyncio.get_running_loop()
        work = loop.create_task(self._contend_forever())
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, work.cancel)
        log.info("Snapshot agent running")
        heartbeat = loop.create_task(self._registration.keep())
        try:
            await work
        except asyncio.CancelledError:
            log.info("Snapshot agent stopped")
        finally:
            heartbeat.cancel()
            await self._registration.remove()
        return 0

    async def _contend_forever(self) -> None:
        retries = 3
        while True:
            lock = Lock(
                HttpKv(self._api, retries), self._settings.snapshot.lock_key, None, name="Consul Snapshot Agent"
            )
            log.info("Waiting to obtain leadership...")
            # The check of snapshots stays critical after giving up, unless another agent has taken over.
            standby = asyncio.get_running_loop().call_later(HEARTBEAT_INTERVAL, self._registration.stop_reporting)
            try:
                try:
                    await lock.acquire()
                finally:
                    standby.cancel()
                try:
                    log.info("Obtained leadership")
                    await self._lead(lock)
                finally:
                    async with asyncio.timeout(RELEASE_TIMEOUT):
                        await lock.release()
            except (OSError, LockError) as error:
                log.error("cannot use the lock: %s", " ".join(str(error).split()))
            await asyncio.sleep(RETRY_INTERVAL)  # Another agent may do better.

    async def _lead(self, lock: Lock) -> None:
        """Save snapshots until the lock is lost, or too many of them fail."""
        schedule = Schedule(self._saver.stores, round(self._settings.interval * SECOND), round(RETRY_INTERVAL * SECOND))
        schedule.load(lock.value)
        while not lock.lost.is_set():
            await self._list_stores(schedule)
            if (due := schedule.find_due(time.time_ns())) and not lock.lost.is_set():
                await self._save(schedule, due, lock)
            if schedule.problem:
                await self._registration.report("critical", schedule.problem)
            else:
                await self._registration.report("passing", f"Saved snapshot {schedule.last_snapshot}")
            if schedule.failures >= self._settings.snapshot.max_failures:
                log.warning("Giving up leadership after %d failures", schedule.failures)
                return
            pause = schedule.time_until_due(time.time_ns()) / SECOND
            if not due:
                log.info("Next snapshot is due in %.0fs", pause)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause + _TIMER_SLACK):
                    await lock.lost.wait()
        log.warning("Lost leadership")
        self._registration.stop_reporting()

    async def _list_stores(self, schedule: Schedule) -> None:
        keys = schedule.find_unlisted(time.time_ns())
        listings = await asyncio.gather(
            *(run_in_daemon_thread(partial(self._saver.list_snapshots, key)) for key in keys)
        )
        now = time.time_ns()
        for key, listing in zip(keys, listings, strict=True):
            schedule.record_listing(key, listing, now)

    async def _save(self, schedule: Schedule, keys: list[str], lock: Lock) -> None:
        snapshot_id = time.time_ns()
        outcomes = await run_in_daemon_thread(partial(self._saver.save, snapshot_id, keys))
        schedule.record_snapshot(snapshot_id, outcomes, time.time_ns())
        for is_saved, step in ((False, "save snapshot"), (True, "rotate snapshots")):
            if problem := join_problems([one.problem for one in outcomes.values() if one.is_saved == is_saved]):
                log.error("Failed to %s: %s", step, problem)
        if any(outcome.is_saved for outcome in outcomes.values()):
            try:
                await lock.set_value(schedule.dump())
            except (OSError, LockError) as error:
                log.warning("cannot record the snapshot in the lock: %s", " ".join(str(error).split()))


class _Registration:
    """The service that shows this agent in the catalog, with a check that it runs, and one of its snapshots."""

    def __init__(self, settings: Settings, api: ApiClient) -> None:
        self._api = api
        self._name = settings.snapshot.service
        self._deregister_after = settings.deregister_after
        self._id = f"{self._name}:{socket.gethostname()}:{os.getpid()}"
        self._snapshots: tuple[str, str] | None = None
        """Status and output of the check of snapshots, while this agent saves them."""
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
        """Remove the check of snapshots: another agent saves them."""
        if self._snapshots is not None:
            self._snapshots = None
            self._is_current = False

    async def keep(self) -> None:
        """Register the service, and renew its checks."""
        while True:
            await self._update()
            await asyncio.sleep(HEARTBEAT_INTERVAL)

    async def _update(self) -> None:
        checks = {"alive": (ALIVE_CHECK, "passing", "")}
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
            {"CheckID": f"{self._id}:{name}", "Name": title, "Status": "passing", "TTL": CHECK_TTL}
            for name, (title, _, _) in checks.items()
        ]
        if self._deregister_after:
            definitions[0]["DeregisterCriticalServiceAfter"] = self._deregister_after
        return {"ID": self._id, "Name": self._name, "Checks": definitions}

    async def _put(self, path: str, body: dict[str, Any] | None = None) -> None:
        path, _, flag = path.partition("?")
        params = {flag: True} if flag else {}
        await run_in_daemon_thread(partial(self._api.call, "PUT", f"/v1/agent/{path}", params, body))

    async def remove(self) -> None:
        """Remove the service."""
        with contextlib.suppress(ApiError, TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT):
                await self._put(f"service/deregister/{self._id}")
