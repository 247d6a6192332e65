"""The agent's side of its activator: starts it, sends it the definitions, and applies its reports."""

import asyncio
import contextlib
import logging
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import msgspec

from agent.config.definitions.files import find_on_demand, parse_service
from agent.config.definitions.on_demand import OnDemand, parse_on_demand
from agent.config.definitions.services import create_service_row
from agent.config.settings import Config
from agent.on_demand.messages import (
    MAX_MESSAGE,
    SOCKET_NAME,
    Acknowledge,
    Address,
    Configure,
    Definition,
    Report,
    State,
    Status,
    encode,
)
from agent.proxies.snapshots import ProxySnapshots
from agent.services.registrations import Registrations
from eventloop.backoff import Backoff
from eventloop.launcher import compose_command
from eventloop.open_files import limit_restorer
from eventloop.tasks import Tasks, race
from model.go.errors import system_text
from model.kinds import CRITICAL, PASSING, SLEEPING, WAKE_TIMEOUT
from model.metrics import METRICS
from model.scoped_ids import ScopedID, check_key, service_key
from model.structs.catalog import HealthCheck, NodeService

log = logging.getLogger("lictor.agent.on_demand")

START_TIMEOUT = 30.0
"""Seconds for which an agent's start waits for the first report."""
LINGER = 3600.0
"""Seconds for which an activator runs without an agent or a call: proxies, too, keep working without their agent."""
_WAKE_TIME = METRICS.sample("on_demand.wake")
_FAILED_STARTS = METRICS.counter("on_demand.failed")


class OnDemandSupervisor:
    """The services of an agent that start on demand. Without a `data_dir`, the activator ends with the agent."""

    def __init__(self, registrations: Registrations, proxies: ProxySnapshots, data_dir: Path | None) -> None:
        self._registrations = registrations
        self._local = registrations.local
        self._proxies = proxies
        self._is_temporary = data_dir is None
        self._directory = data_dir / "on-demand" if data_dir else Path(tempfile.mkdtemp(prefix="lictor-on-demand-"))
        self._settings: dict[ScopedID, OnDemand] = {}
        self._statuses: dict[ScopedID, Status] = {}
        self._changed = asyncio.Event()
        self._reported = asyncio.Event()
        self._process: subprocess.Popen[bytes] | None = None
        self._tasks = Tasks(log)
        self._local.on_change.append(self._on_service_change)

    def configure(self, config: Config) -> None:
        """Apply a configuration whose services are registered."""
        self._settings = {
            service_key(create_service_row(parse_service(raw))): parse_on_demand(raw[key])
            for raw in config.services
            if (key := find_on_demand(raw)) is not None
        }
        self._changed.set()
        if not self._tasks:
            self._tasks.keep("supervising the activator", self._run)

    async def wait_for_report(self) -> None:
        """Return once the states of the services are known, so that no proxy or check takes a sleeping one for dead."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_TIMEOUT):
                await self._reported.wait()

    async def close(self) -> None:
        """Disconnect from the activator."""
        await self._tasks.close()
        if self._is_temporary:
            if self._process is not None:
                with contextlib.suppress(subprocess.TimeoutExpired):  # It stops the programs first.
                    await asyncio.to_thread(self._process.wait, 5)
            shutil.rmtree(self._directory, ignore_errors=True)

    def _on_service_change(self, service_id: ScopedID) -> None:
        if service_id in self._settings:
            self._changed.set()

    # The link

    async def _run(self) -> None:
        backoff = Backoff(0.1, 30.0)
        while self._settings:
            try:
                reader, writer = await self._connect()
                with contextlib.closing(writer):
                    await race(self._send_definitions(writer), self._apply_reports(reader, writer, backoff))
            except (OSError, asyncio.IncompleteReadError) as error:
                reason = system_text(error) if isinstance(error, OSError) else "it has ended"
                log.error(
                    "lost the activator, starting another: error=%s log=%s/activator.log", reason, self._directory
                )
                if backoff.failures:
                    for definition in self._list_definitions():
                        self._apply(Status(definition.id, State.FAILED, (), f"The activator does not run: {reason}"))
                    self._reported.set()
                await asyncio.sleep(backoff.next_delay())
        for service_id in list(self._statuses):
            self._forget(service_id)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        self._directory.mkdir(0o700, exist_ok=True)
        self._directory.chmod(0o700)  # Who can connect can run commands.
        with _short_path(self._directory) as directory:
            path = f"{directory}/{SOCKET_NAME}"
            with contextlib.suppress(ConnectionRefusedError, FileNotFoundError):
                return await asyncio.open_unix_connection(path, limit=MAX_MESSAGE)
            self._spawn(path)
            return await asyncio.open_unix_connection(path, limit=MAX_MESSAGE)

    def _spawn(self, path: str) -> None:
        Path(path).unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as listener, (self._directory / "activator.log").open("ab") as output:
            listener.bind(path)
            listener.listen()
            linger = 0 if self._is_temporary else LINGER
            self._process = subprocess.Popen(
                compose_command("agent.on_demand.activator", self._directory, listener.fileno(), linger),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=(listener.fileno(),),
                start_new_session=True,
                preexec_fn=limit_restorer(),
            )
        log.info("started the activator: pid=%d", self._process.pid)

    async def _send_definitions(self, writer: asyncio.StreamWriter) -> None:
        """Send the definitions after each change, until the files have none."""
        sent = None
        while True:
            self._changed.clear()
            definitions = tuple(self._list_definitions())
            if definitions != sent:
                writer.write(encode(Configure(sent := definitions)))
            for service_id in self._statuses.keys() - {definition.id for definition in definitions}:
                self._forget(service_id)
            for status in self._statuses.values():
                self._show(status)  # A registration may have replaced the checks.
            if not self._settings:
                return
            await self._changed.wait()

    async def _apply_reports(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, backoff: Backoff
    ) -> None:
        while True:
            report = msgspec.json.decode(await reader.readuntil(), type=Report)
            for status in report.statuses:
                if self._find_sidecar(status.id) is not None:
                    self._apply(status)
            writer.write(encode(Acknowledge()))
            if report.is_complete:
                backoff.reset()
                self._reported.set()

    # Definitions and statuses

    def _find_sidecar(self, service_id: ScopedID) -> NodeService | None:
        """Return the sidecar of a service that starts on demand; a request to the API may have replaced either."""
        service, sidecar = self._local.services.get(service_id), self._local.services.get(_sidecar_id(service_id))
        is_marked = all(item is not None and WAKE_TIMEOUT in (item.meta or ()) for item in (service, sidecar))
        return sidecar if is_marked and service_id in self._settings else None

    def _list_definitions(self) -> Iterator[Definition]:
        runner = self._registrations.checks
        for service_id, settings in self._settings.items():
            if (sidecar := self._find_sidecar(service_id)) is not None:
                rows = self._local.checks_of(service_id)
                checks = (self._local.definitions.get(check_key(row)) for row in rows)
                active = tuple(check for check in checks if check is not None and runner.is_active(check))
                is_failing = any(row.status == CRITICAL and row.type != SLEEPING for row in rows)
                yield Definition(service_id, settings, _list_addresses(sidecar), active, runner.tools.tls, is_failing)

    def _apply(self, status: Status) -> None:
        previous, self._statuses[status.id] = self._statuses.get(status.id), status
        is_new = previous is None or previous.state is not status.state
        if status.problem:
            log.warning("a service on demand has a problem: service=%s problem=%s", status.id, status.problem)
        elif status.wake_time:
            log.info("a service is awake: service=%s wake_time=%.3fs", status.id, status.wake_time)
            _WAKE_TIME.add(status.wake_time * 1000)
        elif is_new and status.state is State.ASLEEP:
            log.info("a service is asleep: service=%s", status.id)
        if is_new and status.state is State.FAILED:
            _FAILED_STARTS.add()
        self._proxies.set_activator_ports(_sidecar_id(status.id), status.ports)
        self._show(status)

    def _show(self, status: Status) -> None:
        """Make the checks of a service and its sidecar match its state."""
        if status.state is State.AWAKE:
            self._show_awake(status.id)
            return
        self._registrations.pause_checks(status.id)
        for service_id in (status.id, _sidecar_id(status.id)):
            check = _sleeping_check(self._local.node.node, self._local.services[service_id], status)
            if self._local.checks.get(check_key(check)) != check:
                self._local.put_check(check, None, self._local.service_token(service_id))

    def _show_awake(self, service_id: ScopedID) -> None:
        self._registrations.resume_checks(service_id)
        for check_id in map(_check_id, (service_id, _sidecar_id(service_id))):
            if check_id in self._local.checks:
                self._local.remove_check(check_id)

    def _forget(self, service_id: ScopedID) -> None:
        del self._statuses[service_id]
        self._proxies.set_activator_ports(_sidecar_id(service_id), ())
        self._show_awake(service_id)


def _sidecar_id(service_id: ScopedID) -> ScopedID:
    return service_id.sibling(f"{service_id.id}-sidecar-proxy")


def _check_id(service_id: ScopedID) -> ScopedID:
    return service_id.sibling(f"_sleeping:{service_id.id}")


def _sleeping_check(node: str, service: NodeService, status: Status) -> HealthCheck:
    has_failed = status.state is State.FAILED
    return HealthCheck(
        node=node,
        check_id=_check_id(service_key(service)).id,
        name="Sleeping",
        status=CRITICAL if has_failed else PASSING,
        output=status.problem if has_failed else "The next call through the mesh starts it",
        service_id=service.id,
        service_name=service.service,
        service_tags=list(service.tags or ()),
        type=SLEEPING,
        namespace=service.namespace,
    )


def _list_addresses(sidecar: NodeService) -> tuple[Address, ...]:
    """Return where a sidecar calls its service, the default port first."""
    proxy = sidecar.proxy
    if proxy.local_service_socket_path:
        return ((proxy.local_service_socket_path, 0),)
    ports = dict.fromkeys((proxy.local_service_port, *(item.port for item in proxy.local_service_ports or ())))
    return tuple((proxy.local_service_address or "127.0.0.1", port) for port in ports)


@contextlib.contextmanager
def _short_path(directory: Path) -> Iterator[str]:
    """Provide a name of a directory that fits into the address of a Unix socket, where the system has one."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        yield path if os.path.isdir(path := f"/proc/self/fd/{descriptor}") else str(directory)
    finally:
        os.close(descriptor)
