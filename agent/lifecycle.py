"""The life cycle of an agent: its parts are started in order, serve, and are stopped in reverse order."""

import asyncio
import contextlib
import errno
import faulthandler
import logging
import os
import random
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

import msgspec

from agent import config_reload
from agent.agent import Agent
from agent.cluster.client import Client
from agent.cluster.coordinates import read_coordinates, report_coordinates
from agent.cluster.generation_file import store_generations
from agent.cluster.known_servers import add_known_servers
from agent.config.definitions.services import DefinitionError
from agent.config.load import load_config
from agent.config.settings import Config, ConfigError
from agent.expiry import expire_periodically
from agent.gauges import count_initial_members
from agent.host import data_dir
from agent.host.data_dir import DataDir
from agent.host.process import remove_pid_file, write_pid_file
from agent.host.systemd import SystemdNotifier
from agent.http.transport.early_ports import Ports
from agent.http.transport.unix_sockets import UNIX, bind_unix, remove_stale
from agent.pool_membership import keep_in_lan_pool, keep_in_wan_pool
from agent.security.auto_config import obtain_auto_config
from agent.security.auto_encrypt import follow_roots
from agent.security.server_certificate import renew_server_certificate
from agent.security.tls_contexts import https_context
from agent.telemetry.logs import flush_logs
from eventloop import early_signals, memory
from eventloop.bind_errors import CannotOpen
from eventloop.open_files import raise_file_limit
from eventloop.signals import handle_signal
from eventloop.watchdog import WATCHDOG
from gossip.keyring import KeyringError
from model.go.errors import go_text, system_text
from model.go.json import JsonError
from server.raft.errors import CorruptLog, RaftError

log = logging.getLogger("lictor.agent")

LEAVE_TIMEOUT = 15.0
"""Seconds for leaving the cluster, in addition to `leave_drain_time`."""


class StartError(Exception):
    """The agent cannot start; the text is a single line for the operator."""


async def run_agent(config: Config, warnings: Iterable[str], argv: list[str], open_ports: Ports | None = None) -> int:
    """Start an agent, serve, stop; returns the exit code. Prints one line and returns 1 when it cannot start.

    `argv` are the arguments for reloads, `open_ports` the HTTP ports that are already open.
    """
    random.seed()
    raise_file_limit()
    systemd = SystemdNotifier()
    for warning in warnings:
        log.warning("%s", warning)
    faulthandler.register(signal.SIGQUIT, 2, chain=True)  # Prints the stacks, even if the event loop hangs.
    is_start_cancelled = _let_signals_cancel_start()
    try:
        async with run_until_closed(config, argv, open_ports, systemd) as agent:
            memory.freeze_startup_objects()
            agent.tasks.keep("dropping old tracebacks", memory.drop_tracebacks_periodically)
            agent.tasks.keep("collecting young garbage", memory.collect_young_periodically)
            log.info("Consul agent running!")
            WATCHDOG.start()
            try:
                return await _wait_for_shutdown(agent, systemd)
            finally:
                WATCHDOG.stop()
    except StartError as error:
        log.error("%s", error)
        flush_logs()
        if not config.log_json:
            print(f"==> {error}", file=sys.stderr, flush=True)
        return 1
    except asyncio.CancelledError:
        if not is_start_cancelled():
            raise
        log.info("A signal has stopped the agent during its start")
        return 0


def _let_signals_cancel_start() -> Callable[[], int]:
    """Cancel the current task at SIGTERM or SIGINT, until the agent handles them; returns a test for that.

    A start may wait for servers forever, and the first process of a container gets no signal that it does not handle.
    """
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGTERM, signal.SIGINT):
        handle_signal(number, task.cancel)
    return task.cancelling


@contextlib.asynccontextmanager
async def run_until_closed(
    config: Config, argv: list[str], open_ports: Ports | None = None, systemd: SystemdNotifier | None = None
) -> AsyncIterator[Agent]:
    """Run an agent while the context is open; `systemd` is notified of its state. Raises StartError."""
    systemd = systemd or SystemdNotifier({})
    files = None
    if config.auto_reload_config:
        files = config_reload.compute_signature(config_reload.list_watched_paths(argv, config))
    async with contextlib.AsyncExitStack() as stack:
        try:
            data = DataDir(config)
            stack.callback(data.release)
            if config.pid_file:
                write_pid_file(config.pid_file)
                stack.callback(remove_pid_file, config.pid_file)
            auto_config = None
            if config.auto_config.enabled:
                auto_config = await obtain_auto_config(config, data.path)
                ports, (config, _) = config.ports, load_config(argv, auto_config.settings)
                if config.ports.server == 0:  # The free ports are picked already.
                    config = msgspec.structs.replace(config, ports=ports)
            agent = Agent(add_known_servers(config, data.path), data, argv, open_ports, auto_config)
            await _start_parts(agent, stack, systemd)
        except ConfigError as error:
            raise StartError(str(error)) from None
        except (DefinitionError, JsonError) as error:
            raise StartError(f"failed to register a service or check: {error}") from None
        except (CorruptLog, RaftError, KeyringError, OSError) as error:
            raise StartError(f"failed to start: {go_text(error)}") from None
        if files is not None:
            agent.tasks.keep("watching the configuration files", lambda: _reload_on_change(agent, files, systemd))
        yield agent


async def _start_parts(agent: Agent, stack: contextlib.AsyncExitStack, systemd: SystemdNotifier) -> None:
    """Start all parts; their stop functions are pushed on `stack`, even for parts that fail to start."""

    def stop_at_exit(stop: Callable[[], Awaitable[None]]) -> None:
        stack.push_async_callback(_stop_safely, stop)

    config = agent.config
    stop_at_exit(agent.delegate.stop)
    if agent.certificate is not None:
        await agent.certificate.obtain()
    try:
        await agent.delegate.start()
    except CannotOpen as error:
        raise StartError(_format_port_error(error, error.what, error.where)) from None
    count_initial_members(agent.delegate.gossip.size)
    agent.delegate.gossip.on_event(agent.on_gossip)
    if agent.server is not None and agent.server.wan is not None:
        agent.server.wan.gossip.on_event(agent.on_wan_gossip)
    for pool in agent.delegate.lan_pools.values() or (agent.delegate.gossip,):
        pool.on_event(partial(agent.on_query, pool.respond))

    stop_at_exit(agent.registrations.close)
    stop_at_exit(agent.local.stop)
    if agent.central_defaults is not None:
        stop_at_exit(agent.central_defaults.stop)
    stack.callback(agent.namespace_tracker.close)
    agent.namespace_tracker.load()
    agent.registrations.load()
    stored_services = agent.local.services.keys() - agent.local.services_from_files
    if isinstance(agent.delegate, Client) and any(key.namespace for key in stored_services):
        agent.delegate.assume_namespaces()  # They were enabled, and their TTL checks must work without servers.
    stop_at_exit(lambda: _stop_on_demand(agent))
    agent.apply_on_demand()
    if agent.on_demand is not None:
        await agent.on_demand.wait_for_report()
    agent.local.start()

    stop_at_exit(agent.dns.stop)
    stop_at_exit(agent.http.stop)
    stack.callback(_remove_grpc_sockets, config)
    stop_at_exit(agent.grpc.stop)
    stop_at_exit(agent.telemetry.stop)
    await agent.telemetry.start()
    _install_signal_handlers(agent, systemd)  # First, as clients may send signals once a port is open.
    if config.workload_socket:
        stop_at_exit(_open_workload_api(agent))
    agent.on_join.append(systemd.notify_ready)
    await _open_ports(agent)

    stop_at_exit(agent.watches.stop)
    agent.watches.reload(config.watches)
    stack.callback(agent.cache.close)
    stack.callback(agent.dns_cache.close)
    stack.callback(agent.proxies.close)
    stack.callback(agent.all_proxies.close)
    stop_at_exit(agent.proxy_monitor.save)
    stop_at_exit(agent.traffic.close)
    stop_at_exit(agent.access.close)
    stop_at_exit(agent.tasks.close)
    _start_tasks(agent, systemd)
    _install_reload_handler(agent, systemd)


async def _stop_on_demand(agent: Agent) -> None:
    if agent.on_demand is not None:  # A reload may have added it.
        await agent.on_demand.close()


async def _stop_safely(stop: Callable[[], Awaitable[None]]) -> None:
    """Stop a part; log errors so that the other parts are stopped, too."""
    try:
        await stop()
    except Exception:
        log.exception("cannot stop a part of the agent: part=%s", getattr(stop, "__qualname__", stop))


def _open_workload_api(agent: Agent) -> Callable[[], Awaitable[None]]:
    """Listen for local programs; returns what closes the socket. Raises StartError."""
    from agent.workload_api.credentials import CredentialSources
    from agent.workload_api.identities import WorkloadIdentities
    from agent.workload_api.listener import WorkloadListener

    sources = CredentialSources(agent.delegate, agent.leafs, agent.access.authorizer, agent.config.datacenter)
    identities = WorkloadIdentities(sources, agent.local, agent.registrations.identities)
    agent.tokens.on_change.append(identities.refresh)
    try:
        return WorkloadListener(Path(agent.config.workload_socket), identities).close
    except OSError as error:
        raise StartError(_format_port_error(error, "the Workload API", agent.config.workload_socket)) from None


async def _open_ports(agent: Agent) -> None:
    """Listen for DNS, HTTP, HTTPS, gRPC and Prometheus; DNS is first, as clients wait for HTTP. Raises StartError."""
    config = agent.config
    agent.apply_limits(config, https_context(config, agent.tls_manager.credentials))
    ports = config.ports
    if ports.dns >= 0:
        try:
            await agent.dns.start()
        except OSError as error:
            raise StartError(_format_port_error(error, "DNS", f"{config.dns_addrs[0]}:{ports.dns}")) from None

    async def listen_grpc(address: str, port: int, secure: bool = False) -> None:
        if address.startswith(UNIX):
            await agent.grpc.listen_unix(bind_unix(Path(address.removeprefix(UNIX)), config.unix_sockets), secure)
        else:
            await agent.grpc.listen(address, port, secure)

    listeners = [("HTTP", agent.http.listen, host, ports.http, False) for host in config.http_addrs if ports.http >= 0]
    listeners += [
        ("HTTPS", agent.http.listen, host, ports.https, True) for host in config.https_addrs if ports.https > 0
    ]
    listeners += [("gRPC", listen_grpc, host, ports.grpc, False) for host in config.grpc_addrs if ports.grpc > 0]
    if ports.grpc_tls > 0:
        listeners += [("gRPC", listen_grpc, host, ports.grpc_tls, True) for host in config.grpc_tls_addrs]
    for protocol, listen, address, port, secure in listeners:
        try:
            await listen(address, port, secure)
        except OSError as error:
            place = address if address.startswith("unix://") else f"{address}:{port}"
            raise StartError(_format_port_error(error, protocol, place)) from None
    if ports.metrics > 0:
        try:
            await agent.http.metrics_port.listen(config.bind_addr, ports.metrics)
        except OSError as error:
            raise StartError(_format_port_error(error, "metrics", f"{config.bind_addr}:{ports.metrics}")) from None


def _remove_grpc_sockets(config: Config) -> None:
    for address in (*config.grpc_addrs, *config.grpc_tls_addrs):
        if address.startswith(UNIX):
            with contextlib.suppress(OSError):  # It belongs to another process.
                remove_stale(Path(address.removeprefix(UNIX)))


def _format_port_error(error: OSError, protocol: str, address: str) -> str:
    is_own_error = error.errno == errno.EEXIST  # Raised by our code, not by the system.
    hint = ". Is another agent running here? Try `lictor members`" if error.errno == errno.EADDRINUSE else ""
    if error.errno == errno.EADDRNOTAVAIL:
        hint = ". This host does not have that address. If `lictor cluster` has set it up, run `lictor cluster start`"
    reason = error.strerror if is_own_error else system_text(error)
    return f"failed to start {protocol}: listen on {address}: {reason}{hint}"


def _start_tasks(agent: Agent, systemd: SystemdNotifier) -> None:
    """Start the background tasks."""
    config, tasks, delegate = agent.config, agent.tasks, agent.delegate
    tasks.keep("removing services that have been critical for too long", agent.registrations.reap_forever)
    generations = agent.security.generations
    if (data_dir := agent.data.path) is not None:
        tasks.keep("storing the cluster's generation", lambda: store_generations(generations, data_dir))
        if agent.server is not None:
            tasks.keep("updating the last-seen timestamp", lambda: _update_last_seen(data_dir))
    tasks.keep("expiring unused cache entries", lambda: expire_periodically(agent))
    tasks.keep("rechecking the tokens of Envoys", agent.xds_server.recheck_tokens_forever)
    tasks.keep("checking whether proxies are up to date", agent.proxy_monitor.run)
    tasks.keep("reading when certificates and tokens expire", agent.expiries.run)
    tasks.keep("reporting the status of proxies", agent.status_reporter.run)
    if (certificate := agent.certificate) is not None:
        tasks.keep("renewing the agent's certificate", lambda: certificate.renew_forever(agent.agent_caller))
    if config.server:
        tasks.keep(
            "renewing the server's certificate",
            lambda: renew_server_certificate(lambda: agent.config, generations, agent.tls_manager.reload),
        )
    if config.signs_client_certificates:
        tasks.keep(
            "watching the roots for client agents",
            lambda: follow_roots(delegate, config.datacenter, agent.tls_manager.update),
        )
    if not config.disable_coordinates:
        tasks.keep(
            "reporting this node's coordinate",
            lambda: report_coordinates(
                agent.agent_caller,
                config.datacenter,
                config.node_name,
                lambda: read_coordinates(delegate.lan_pools),
                lambda: delegate.gossip.size,
            ),
        )
    if systemd.watchdog_timeout:
        tasks.keep("notifying systemd's watchdog", systemd.notify_watchdog_forever)
    tasks.run("joining the cluster", keep_in_lan_pool(agent))
    if (role := agent.server_role) is not None:
        role.start_tasks(config)
        if config.acl.enabled:  # It exits with 0, or systemd would let it join the pool again and again.
            tasks.keep("watching for this server's removal", lambda: role.stop_when_removed(agent.request_stop))
        tasks.run("joining the WAN pool", keep_in_wan_pool(agent))


async def _update_last_seen(data_directory: Path) -> None:
    while True:
        try:
            await asyncio.to_thread(data_dir.update_last_seen, data_directory)
        except OSError as error:
            log.error("cannot update the last-seen timestamp: error=%s", error)
        await asyncio.sleep(data_dir.LAST_SEEN_INTERVAL)


async def _reload_on_change(
    agent: Agent, initial_signature: config_reload.FilesSignature, systemd: SystemdNotifier
) -> None:
    await config_reload.reload_on_change(
        lambda: config_reload.list_watched_paths(agent.argv, agent.config),
        initial_signature,
        lambda: _reload(agent, systemd),
    )


async def _reload(agent: Agent, systemd: SystemdNotifier) -> None:
    systemd.notify_reloading()
    try:
        problem = await agent.reload()
    finally:
        systemd.notify_reloaded()
    if problem:
        log.error("Failed to reload config: %s", problem)


def _install_signal_handlers(agent: Agent, systemd: SystemdNotifier) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        handle_signal(number, _on_signal, agent, number, systemd)
    handle_signal(signal.SIGUSR1, agent.telemetry.dump)


def _install_reload_handler(agent: Agent, systemd: SystemdNotifier) -> None:
    """Handle SIGHUP, including one deferred during startup: the files may have changed after they were read."""
    handle_signal(signal.SIGHUP, _on_signal, agent, signal.SIGHUP, systemd)
    if early_signals.take(signal.SIGHUP):
        _on_signal(agent, signal.SIGHUP, systemd)


def _on_signal(agent: Agent, number: signal.Signals, systemd: SystemdNotifier) -> None:
    log.info("Caught: signal=%s", number.name)
    config = agent.config
    if number == signal.SIGHUP:
        if not agent.shutdown_signal.is_requested:
            agent.tasks.run("reloading the configuration", _reload(agent, systemd))
    elif agent.shutdown_signal.is_requested:
        if config.pid_file:
            remove_pid_file(config.pid_file)
        flush_logs()
        os._exit(1)  # The second signal stops immediately.
    else:
        leaves_cluster = config.leave_on_terminate if number == signal.SIGTERM else not config.skip_leave_on_interrupt
        agent.shutdown_signal.request(leaves=leaves_cluster)


async def _wait_for_shutdown(agent: Agent, systemd: SystemdNotifier) -> int:
    """Wait for the request to stop, leave the cluster if requested, and return the exit code."""
    shutdown_signal = agent.shutdown_signal
    raft_failure = agent.server.raft.failed if agent.server is not None else None
    if raft_failure is not None:
        raft_failure.add_done_callback(lambda _: shutdown_signal.request(exit_code=1))
    await shutdown_signal.wait()
    systemd.notify_stopping()
    if raft_failure is not None and raft_failure.done():
        log.critical("stopping, because Raft failed: error=%s", raft_failure.result())
        return 1
    if shutdown_signal.leaves_cluster:
        log.info("Gracefully shutting down agent...")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_TIMEOUT + agent.config.leave_drain_time):
                await agent.leave(may_return=True)
    else:
        await agent.announce_stop(is_leaving=False)
    return shutdown_signal.exit_code
