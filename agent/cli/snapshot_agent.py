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
from agent.cli.snapshot_storage import ReservingWriter, SnapshotStore, open_store
from agent.clouds.errors import CloudError
from agent.cluster.snapshot_agents import ALIVE_CHECK, SAVING_CHECK
from agent.telemetry.log_files import SyslogHandler
from agent.telemetry.logs import LEVELS
from kv.client import Lock, LockError
from model.goerrors import go_text
from server.snapshot_archive import ArchiveError

log = logging.getLogger("lictor.snapshot")

ATTEMPTS = 3
"""How often a snapshot is sent to a store that refuses it."""
ATTEMPT_PAUSE = 2.0
RETRY_INTERVAL = 30.0
"""Seconds until the next snapshot after one that failed, and until an agent contends again after giving up."""
HEARTBEAT_INTERVAL = 10.0
CHECK_TTL = "30s"
RELEASE_TIMEOUT = 10.0


class SnapshotError(Exception):
    """A snapshot could not be taken, or a store lacks it."""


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
        try:
            saver.save()
        except SnapshotError as error:
            return fail(f"Error saving snapshot: {error}")
        return 0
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
        self._stores = stores

    def save(self) -> int:
        """Take a snapshot, send it to all stores and delete old ones; returns its ID. Raises SnapshotError."""
        snapshot_id = time.time_ns()
        try:
            scratch = self._settings.local_scratch_path or tempfile.gettempdir()
            # The file has no name, so nothing is left of it, whatever happens.
            with tempfile.TemporaryFile(dir=scratch) as file:
                download(self._api, file, ReservingWriter(file, scratch).write)
                problems = [problem for store in self._stores if (problem := self._store(store, snapshot_id, file))]
        except (ApiError, ArchiveError) as error:
            raise SnapshotError(" ".join(str(error).split())) from None
        except OSError as error:
            raise SnapshotError(go_text(error)) from None
        if problems:
            raise SnapshotError("; ".join(problems))
        log.info("Saved snapshot %d", snapshot_id)
        return snapshot_id

    def _store(self, store: SnapshotStore, snapshot_id: int, file: BinaryIO) -> str:
        """Store a snapshot, trying again if that fails; returns a problem or ""."""
        is_saved = False
        for attempt in range(1, ATTEMPTS + 1):
            try:
                if not is_saved:
                    store.save(snapshot_id, file)
                is_saved = True
                if self._settings.retain:
                    store.rotate(self._settings.retain)
                return ""
            except (CloudError, OSError) as error:
                text = go_text(error) if isinstance(error, OSError) else str(error)
                problem = f"{store.name}: {'cannot delete old snapshots: ' if is_saved else ''}{text}"
            if attempt < ATTEMPTS:
                log.warning("cannot store a snapshot, trying again: %s", problem)
                time.sleep(ATTEMPT_PAUSE * attempt)
        return problem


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
            lock = Lock(HttpKv(self._api, retries), self._settings.snapshot.lock_key, name="Consul Snapshot Agent")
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
        failures, interval = 0, self._settings.interval
        while not lock.lost.is_set():
            pause = interval
            try:
                snapshot_id = await run_in_daemon_thread(self._saver.save)
                failures = 0
                await self._registration.report("passing", f"Saved snapshot {snapshot_id}")
            except SnapshotError as error:
                failures += 1
                log.error("Failed to save snapshot: %s", error)
                await self._registration.report("critical", str(error))
                if failures >= self._settings.snapshot.max_failures:
                    log.warning("Giving up leadership after %d failures", failures)
                    return
                pause = min(interval, RETRY_INTERVAL)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await lock.lost.wait()
        log.warning("Lost leadership")
        self._registration.stop_reporting()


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
