"""`Agent`: creates all parts of an agent. `agent.lifecycle` starts and stops them."""

import asyncio
import logging
import math
import random
import ssl
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from agent import config_reload, remote_exec
from agent.checks.probe import AgentTls, ProbeContext
from agent.cluster.attachment.driver import Attachment
from agent.cluster.cache import Cache
from agent.cluster.client import Client
from agent.cluster.events import Event, Events
from agent.cluster.generation_file import load_generations
from agent.cluster.known_servers import KnownServers
from agent.cluster.namespaced_caller import NamespacedCaller
from agent.cluster.namespaces import NamespaceSwitch
from agent.config.definitions.files import find_on_demand
from agent.config.settings import Config
from agent.config.stanzas.acl import check_policies
from agent.config.version import CONSUL_VERSION
from agent.delegates import create_client
from agent.diagnostics.unavailability import ClusterView, explain_unavailability
from agent.dns.missing_names import MissingNames, NameSource
from agent.dns.packet_cache import PacketCache
from agent.dns.recursors import split_address
from agent.dns.server import DnsServer
from agent.gauges import count_gossip_event, update_agent_gauges, update_disk_gauges
from agent.host.data_dir import DataDir
from agent.host.shutdown_signal import ShutdownSignal
from agent.http.server import HttpServer
from agent.http.transport.early_ports import Ports
from agent.program_loader import ProgramLoader
from agent.proxies.access_logs import ACCESS_LOG_METHOD, AccessLogStream
from agent.proxies.built_in_links import BuiltInLinks
from agent.proxies.grpc_ports import GrpcPorts
from agent.proxies.monitoring.monitor import ProxyMonitor
from agent.proxies.monitoring.reporter import StatusReporter
from agent.proxies.pod_proxies import PodProxiesStream
from agent.proxies.reports import ProxyInspector
from agent.proxies.snapshots import ClusterSettings, ProxySnapshots
from agent.proxies.unregistered_proxies import CombinedProxyRegistry
from agent.proxies.xds_server import METHOD as XDS_METHOD
from agent.proxies.xds_server import XdsServer
from agent.remote_exec import RemoteExec
from agent.security.access import TokenAccess, server_acl_settings
from agent.security.auto_config import AutoConfigResult, StoredAutoConfig
from agent.security.auto_encrypt import (
    AgentCertificate,
    TlsManager,
    find_rpc_address,
    read_roots_anonymously,
    request_first_certificate,
)
from agent.security.expiries import AgentExpiries
from agent.security.leaf_certificates import LeafCertificates
from agent.security.login_codes import LoginCodes
from agent.security.server_certificate import store_server_certificate
from agent.security.tls_contexts import check_tls_for_checks, grpc_context, rpc_rules
from agent.security.tokens import AgentTokens, TokenCaller
from agent.services.central_defaults import CentralDefaults
from agent.services.local_state import LocalState
from agent.services.namespace_tracker import NamespaceTracker
from agent.services.proxy_tokens import ProxyTokens
from agent.services.registration_store import RegistrationStore
from agent.services.registrations import Registrations
from agent.telemetry.driver import TelemetryDriver
from agent.telemetry.expiries import update_expiry_gauges
from agent.traffic.collector import TrafficCollector
from agent.traffic.envoy_reports import EnvoyReports
from agent.watches.runner import WatchRunner
from eventloop.overload import OVERLOADS
from eventloop.tasks import Tasks
from gossip.consul import parse_server
from gossip.core import EventKind, MemberEvent, QueryReceived, UserEvent
from gossip.driver import Event as GossipEvent
from mesh.envoy.bootstrap.traffic_sink import METHOD as TRAFFIC_METHOD
from mesh.explain.facts import PROXY_QUERY
from mesh.pod_proxies import METHOD as POD_PROXIES_METHOD
from mesh.snapshot.compat import OLDER_PROXIES_QUERY
from mesh.snapshot.parts import Endpoint
from model.errors import NoLeader
from model.load import LOAD
from model.membership import SEGMENT_KEY
from model.metrics import Metrics
from model.namespaces import Stored
from model.scoped_ids import ScopedID
from model.structs.catalog import Node
from model.structs.connect import IndexedCARoots
from model.structs.proxy_status import REPORT_QUERY
from rpc.addresses import has_ipv6
from rpc.grpc.server import Method, coroutine
from rpc.long_poll import LongPoll
from rpc.pool import DEFAULT_QUERY_TIME
from rpc.security import Security
from server.acl.remote import RemoteTokens

if TYPE_CHECKING:
    from agent.on_demand.supervisor import OnDemandSupervisor
    from agent.server_role import ServerRole

log = logging.getLogger("lictor.agent")

SYNC_SPREAD = 2.0
"""Seconds over which the agents' full syncs are spread after a server has joined."""


class Agent:
    """A server or client with all of its parts. Nothing is started yet, and no port is open.

    Handlers use it through `agent.http.context.AgentContext`.
    """

    def __init__(
        self,
        config: Config,
        data: DataDir,
        argv: Sequence[str] = (),
        open_ports: Ports | None = None,
        auto_config: AutoConfigResult | None = None,
    ) -> None:
        """Create the agent's parts.

        `argv` is kept for reloads; `open_ports` are the HTTP ports that are already open. `auto_config` is the result
        of auto-config, if it is enabled. Raises ConfigError.
        """
        check_policies(config.acl)
        generations = load_generations(config, data.path)
        store_server_certificate(config, generations.own)
        check_tls_for_checks(config)
        self.config = config
        self.argv = list(argv)
        self.auto_config_settings = auto_config.settings if auto_config is not None else None
        self.data = data
        self.node_id = data.node_id
        self.tasks = Tasks(log)
        self._has_left = False
        self._reload_lock = asyncio.Lock()
        self._join_failure = ""
        self.wan_join_failure = ""
        self.on_join: list[Callable[[], None]] = []
        self.shutdown_signal = ShutdownSignal()

        # Access to the cluster.
        self.security = Security(rpc_rules(config), generations)
        self.tokens = tokens = AgentTokens(config.acl, data.path)
        self.server_role = role = self._create_server_role() if config.server else None
        self.server = server = role.server if role is not None else None
        self.delegate = server or create_client(config, data, self.security, lambda: tokens.agent)
        self.namespaces = NamespaceSwitch(self.delegate)
        self.namespace_tracker = NamespaceTracker(self.delegate, config.datacenter, data.path)
        self.agent_caller = TokenCaller(self.delegate, lambda: tokens.agent)
        self.tls_manager = TlsManager(lambda: self.config, self.security, self._on_credentials_change, self.tasks)
        self.certificate = self._create_certificate(auto_config) if config.auto_encrypt.tls else None
        self.access = self._create_access()
        self.login_codes = LoginCodes()
        self.known_servers = KnownServers(data.path if config.remember_servers else None)
        self.cache = self._make_cache()
        self.dns_cache = self._make_cache()  # For `use_cache`, with which invented names would evict other entries.

        # Services, checks and proxies of this agent.
        self.local = LocalState(
            self.delegate,
            self._compose_node(),
            config.server,
            config.check_update_interval,
            tokens,
            self.explain_unavailability,
            lambda: self.delegate.gossip.size,
            self._has_namespaces,
        )
        checks_caller = NamespacedCaller(self.delegate, self._has_namespaces)
        self.registrations = Registrations(config, self.local, data.path, self.node_id, checks_caller, self._reads_http)
        self.checks = self.registrations.checks
        self._configure_checks()
        defaults_caller = NamespacedCaller(self.delegate, self._has_namespaces)
        self.central_defaults = (
            CentralDefaults(
                defaults_caller, self.local, RegistrationStore(data.path), config.datacenter, self._has_namespaces
            )
            if config.central_config
            else None
        )
        self.expiries = AgentExpiries(lambda: self.config, self.security, tokens, self.delegate)
        self.leafs = LeafCertificates(self.delegate, config.datacenter, resolve_token=self.access.authorizer)
        # Proxies of other nodes are authorized where they are served, so servers need no token of their own here.
        registry_caller = (
            TokenCaller(server, lambda: server.management_secret) if server is not None else self.agent_caller
        )
        self.all_proxies = CombinedProxyRegistry(
            self.local, registry_caller, config.datacenter, self.access.authorizer, self._has_namespaces
        )
        self.proxies = self._create_proxies()
        self.proxy_tokens = ProxyTokens(
            self.local, self.namespace_tracker.deleted, self.access.authorizer, self.proxies.list_refusals
        )
        self.proxy_monitor, self.status_reporter = self._create_monitor()
        self.built_in_links = BuiltInLinks(self.proxy_monitor)
        self.on_demand: OnDemandSupervisor | None = None
        self.events = self._create_events()

        # Interfaces.
        LOAD.uses_tokens = config.acl.enabled
        slow_addresses = server.request_limits.slow_addresses if server is not None else ()
        reader = server.reader if server is not None else None
        views = self.delegate.views if isinstance(self.delegate, Client) else None
        self.http = HttpServer(self, reader or views, open_ports, slow_addresses)
        packets = PacketCache(
            reader or self.cache, self.delegate, lambda: tokens.dns, config, self.dns_cache, self._has_namespaces
        )
        self.dns = DnsServer(packets, config, self._create_missing_names())
        self.xds_server = XdsServer(
            self.proxy_monitor,
            self.access,
            self.all_proxies.catalogued,
            self.local,
            role.fair_share if role is not None else lambda: math.inf,
            self.namespaces.confirm,
            self.namespace_tracker,
            self.proxy_tokens,
        )
        self.programs = ProgramLoader(self.xds_server, self.local.node, _list_domains(config), self.tasks)
        self.proxy_inspector = ProxyInspector(
            self.delegate,
            config.node_name,
            self.proxies,
            self.all_proxies,
            self.xds_server,
            self.local.checks_of,
            self.programs.report,
        )
        grpc_methods: dict[str, Method] = {
            XDS_METHOD: self.xds_server.open_stream,
            POD_PROXIES_METHOD: lambda call: self.xds_server.open_stream(call, PodProxiesStream),
            ACCESS_LOG_METHOD: lambda call: AccessLogStream(self.xds_server, call),
            **self.programs.list_methods(),
        }
        self.traffic = TrafficCollector(
            self.delegate,
            config.node_name,
            config.traffic_stats.enabled,
            self.tasks,
            (lambda: server.management_secret) if server is not None else None,
        )
        envoy_reports = EnvoyReports(self.traffic, self.xds_server, self.delegate if server is not None else None)
        grpc_methods[TRAFFIC_METHOD] = coroutine(envoy_reports.handle)
        if server is not None and server.traffic is not None:
            server.traffic.on_export = envoy_reports.accept
        if role is not None:
            grpc_methods |= role.grpc_methods(lambda: self.config)
        self.grpc = GrpcPorts(grpc_methods, server.peer_port if server is not None else None, config.grpc_keepalive)
        self.watches = WatchRunner(self.http.ask)
        self.telemetry = TelemetryDriver(config.telemetry, self._update_gauges)
        tokens.on_change.append(self._on_tokens_change)
        self.local.on_change.append(self._track_namespace)
        self.local.before_full_sync.append(self.namespace_tracker.catch_up)
        self.namespace_tracker.on_deleted.append(self._on_namespace_deleted)
        self.namespace_tracker.on_change.append(lambda _: self.local.request_full_sync())

    def _create_server_role(self) -> "ServerRole":
        from agent.server_role import ServerRole

        return ServerRole(self.config, self.data, self.security, self.tokens, self.tasks)

    def _update_gauges(self, metrics: Metrics) -> None:
        update_agent_gauges(self.local, self.cache, self.delegate.gossip, self.security.rules, metrics)
        update_expiry_gauges(self.expiries.list_all(), metrics)
        if self.data.path is not None:
            update_disk_gauges(self.data.path, metrics)
        if self.server_role is not None:
            self.server_role.update_gauges(metrics)
        self.leafs.update_gauges(metrics)
        self.http.update_gauges(metrics)
        self.xds_server.update_gauges(metrics)
        OVERLOADS.update_gauges(metrics)

    def _create_certificate(self, auto_config: AutoConfigResult | None) -> AgentCertificate:
        config, tokens, dialer = self.config, self.tokens, self.delegate.dialer

        def known_servers() -> list[str]:
            live = self.delegate.router.servers if isinstance(self.delegate, Client) else ()
            return [*live, *(find_rpc_address(config, address) for address in self.known_servers.lan)]

        async def apply_settings(settings: dict[str, Any]) -> None:
            self.auto_config_settings = settings
            if problem := await self.reload():
                log.error("cannot apply the new settings of auto_config: %s", problem)

        def read_roots() -> Awaitable[IndexedCARoots]:
            return read_roots_anonymously(self.config, dialer, known_servers)

        if auto_config is not None:
            store = StoredAutoConfig(lambda: self.config, self.data.path, auto_config, known_servers, apply_settings)
            return AgentCertificate(
                config, store.get_certificate, self.tls_manager.update, store.store_certificate, read_roots=read_roots
            )
        return AgentCertificate(
            config,
            lambda: request_first_certificate(self.config, dialer, lambda: tokens.agent, known_servers),
            self.tls_manager.update,
            read_roots=read_roots,
        )

    def _create_access(self) -> TokenAccess:
        config, delegate, tokens = self.config, self.delegate, self.tokens
        settings = server_acl_settings(config.acl, config.primary_datacenter)
        remote = RemoteTokens(
            settings, config.datacenter, config.datacenter, lambda args: delegate.call("ACL.TokenRead", args)
        )
        return TokenAccess(
            settings, config.node_name, tokens, self.server.acl if self.server is not None else None, remote
        )

    def _make_cache(self) -> Cache:
        config = self.config
        acl_ttl = config.acl.cache_ttl if config.acl.enabled else None
        return Cache(
            self.delegate,
            time.monotonic,
            config.cache_limit,
            acl_ttl,
            lambda: self.delegate.last_write if isinstance(self.delegate, Client) else 0.0,
            config.use_streaming_backend,
        )

    def _create_missing_names(self) -> MissingNames:
        delegate, tokens, method = self.delegate, self.tokens, "Internal.MissingNames"
        if isinstance(delegate, Client):
            source = NameSource(delegate.find_missing_names, record_reply=delegate.record_reply)
        else:
            assert self.server is not None
            source = NameSource(partial(delegate.call, method), partial(self.server.reader.read_now, method))
        return MissingNames(source, lambda: tokens.dns, self.config, self._has_namespaces)

    def _create_proxies(self) -> ProxySnapshots:
        config = self.config
        default_allow = (config.acl.default_intention_policy or config.acl.default_policy) == "allow"
        node_address = self.local.node.address
        cluster = ClusterSettings(
            config.datacenter,
            node_address,
            default_allow,
            _list_domains(config),
            has_ipv6(),
            config.locality,
            _recursor_endpoints(config),
        )
        return ProxySnapshots(
            self.delegate,
            self.all_proxies,
            self.leafs,
            cluster,
            self.delegate.lan_members,
            self.local.synced,
            self.registrations.exposed,
            self.all_proxies.catalogued.node_address,
            self._has_namespaces,
            self.namespace_tracker,
            self.all_proxies.catalogued.find_pod,
            self.data.path,
        )

    def _create_monitor(self) -> tuple[ProxyMonitor, StatusReporter]:
        server, tokens = self.server, self.tokens

        def list_tokens() -> list[str]:
            return [server.management_secret] if server is not None else [tokens.agent, tokens.default]

        def list_registration_queries() -> list[LongPoll[Any]]:
            defaults = self.central_defaults.list_queries() if self.central_defaults is not None else []
            return [*defaults, *self.all_proxies.catalogued.list_queries()]

        find_key = (lambda: server.proxy_key) if server is not None else None
        monitor = ProxyMonitor(self.proxies, self.all_proxies, self.local, self.data.path, list_tokens, find_key)
        node, is_server = self.config.node_name, server is not None
        return monitor, StatusReporter(
            monitor, self.delegate, node, lambda: list_tokens()[0], is_server, list_registration_queries
        )

    def _has_namespaces(self) -> bool:
        return self.namespaces.enabled

    def _reads_http(self, proxy_id: ScopedID) -> bool | None:
        return self.proxies.reads_http(proxy_id)

    def _create_events(self) -> Events:
        config, local = self.config, self.local
        commands = RemoteExec(self.agent_caller.call, config.node_name, config.datacenter)

        def run_command(event: Event) -> None:
            if self.config.disable_remote_exec:
                log.info("ignoring a remote command, because disable_remote_exec is set")
                return
            self.tasks.run("a remote command", commands.handle(event.payload, self.namespaces.named(event.namespace)))

        def list_services(namespace: Stored) -> list[tuple[str, list[str]]]:
            return [(row.id, list(row.tags or ())) for row in local.services.values() if row.namespace == namespace]

        return Events(config.node_name, list_services, {remote_exec.EVENT: run_command})

    @property
    def node_meta(self) -> dict[str, str]:
        """This node's metadata: the configured keys, plus those that every agent sets."""
        return {**self.config.node_meta, SEGMENT_KEY: self.config.gossip.segment, "consul-version": CONSUL_VERSION}

    def _compose_node(self) -> Node:
        """Return this node's row for the catalog."""
        config = self.config
        return Node(
            id=self.node_id,
            node=config.node_name,
            address=config.advertise_addr,
            datacenter=config.datacenter,
            tagged_addresses=config.tagged_addresses,
            meta=self.node_meta,
            locality=config.locality,
        )

    # Notifications between the parts

    def _on_tokens_change(self) -> None:
        """Drop everything that was cached for other tokens, and retry what was denied."""
        self.cache.close()
        self.dns_cache.close()
        self.dns.reload(self.config)
        if self.central_defaults is not None:
            self.central_defaults.refresh()
        self.proxies.refresh()
        if self.http.responses is not None:
            self.http.responses.clear()
        self.local.request_full_sync()

    def _track_namespace(self, service_id: ScopedID) -> None:
        if service_id.namespace:
            self.namespace_tracker.set_user(service_id.namespace, service_id, service_id in self.local.services)

    async def _on_namespace_deleted(self, namespace: Stored) -> None:
        """Leave nothing of a namespace to its successor. Raises StorageError."""
        self.access.forget_namespace(namespace)
        self.leafs.forget_namespace(namespace)
        self.proxies.withdraw_namespace(namespace)
        await self.registrations.drop_namespace(namespace)

    def on_gossip(self, event: GossipEvent) -> None:
        """Handle an event of the datacenter's gossip pool."""
        count_gossip_event(event)
        if isinstance(event, UserEvent):
            self.events.on_gossip(event)
        elif isinstance(event, MemberEvent) and parse_server(event.member):
            if event.kind is EventKind.JOIN and self.config.gossip.is_enabled:
                # A returning server may lack this node's rows. The delay spreads the load of all agents' syncs.
                asyncio.get_running_loop().call_later(random.random() * SYNC_SPREAD, self.local.request_full_sync)
            if event.kind in (EventKind.JOIN, EventKind.FAILED, EventKind.LEAVE):
                self.cache.refresh_now()
            self.remember_servers()
        elif isinstance(event, MemberEvent) and not self.config.gossip.is_enabled:
            self.local.request_full_sync()  # The leader has not known this agent as alive, so its rows may be gone.

    def on_query(self, respond: Callable[[QueryReceived, bytes], None], event: GossipEvent) -> None:
        """Handle the queries among the events of a pool."""
        if isinstance(event, QueryReceived) and event.name == PROXY_QUERY:
            self.tasks.run(
                "a query about proxies", self.proxy_inspector.respond(event.payload, partial(respond, event))
            )
        elif isinstance(event, QueryReceived) and event.name == OLDER_PROXIES_QUERY:
            respond(event, self.proxy_inspector.older_proxies.encode())
        elif isinstance(event, QueryReceived) and event.name == REPORT_QUERY:
            self.status_reporter.report_soon()

    def remember_servers(self) -> None:
        """Store the addresses of the servers, if that is enabled."""
        if self.config.remember_servers and not self.shutdown_signal.is_requested:
            gossip = self.delegate.gossip
            servers = gossip.list_reachable_servers() if isinstance(gossip, Attachment) else gossip.servers()
            others = [server for server in servers if server.name != self.config.node_name]
            self.tasks.run("storing the servers' addresses", self.known_servers.update_lan(others))

    def on_wan_gossip(self, event: GossipEvent) -> None:
        """Handle an event of a server's WAN pool."""
        wan = self.server.wan if self.server is not None else None
        if isinstance(event, MemberEvent) and wan is not None and not self.config.gossip.by_gateways:
            update = self.known_servers.update_wan(wan.list_remote_members(), wan.is_separated)
            self.tasks.run("storing the addresses of other datacenters", update)

    def apply_limits(self, config: Config, https: ssl.SSLContext | None) -> None:
        """Apply limits and the HTTPS context to new connections."""
        limits = config.limits
        self.security.handshake_timeout = limits.rpc_handshake_timeout or math.inf
        if self.server_role is not None:
            self.server_role.apply_limits(config, self.argv)
        max_request_size = max(config.txn_max_req_len, config.kv_max_value_size)
        self.delegate.set_limits(
            max(0, limits.rpc_max_conns_per_client), limits.rpc_client_timeout or math.inf, max_request_size
        )
        # The servers' setting decides, and may be the usual one although this agent's is shorter.
        self.delegate.pool.default_query_time = max(config.default_query_time, DEFAULT_QUERY_TIME)
        self.http.apply(limits, https)
        self.grpc.tls = grpc_context(config, self.tls_manager.credentials)
        self.grpc.min_version = config.tls.grpc.min_version

    def apply_on_demand(self) -> None:
        """Follow the services of the files that start on demand. Nothing is imported for that until there is one."""
        if self.on_demand is None and any(map(find_on_demand, self.config.services)):
            from agent.on_demand.supervisor import OnDemandSupervisor

            self.on_demand = OnDemandSupervisor(self.registrations, self.proxies, self.data.path)
        if self.on_demand is not None:
            self.on_demand.configure(self.config)

    def _on_credentials_change(self, https: ssl.SSLContext | None) -> None:
        self.apply_limits(self.config, https)
        self._configure_checks()
        if self.on_demand is not None:  # Its activator runs checks, too.
            self.on_demand.configure(self.config)

    def _configure_checks(self) -> None:
        """Give checks the agent's current certificate and CAs, if that is enabled."""
        config, files, issued = self.config, self.config.tls.internal_rpc, self.tls_manager.credentials
        tls = AgentTls(
            ca_file=files.ca_file,
            ca_path=files.ca_path,
            cert_file=files.cert_file,
            key_file=files.key_file,
            server_name=config.tls.server_name,
            node_name=config.node_name,
            certificate=issued.certificate,
            key=issued.key,
            roots=issued.roots + issued.server_roots,
            min_version=files.min_version,
        )
        self.checks.tools = ProbeContext(self.checks.tools.limit, tls if config.enable_agent_tls_for_checks else None)

    def note_join(self) -> None:
        """Announce that this agent has joined its cluster, by itself or on request."""
        for callback in self.on_join:
            callback()

    def note_join_failure(self, reason: str) -> None:
        """Record why this agent cannot join its cluster; pass "" once it has joined."""
        self._join_failure = reason

    @property
    def join_failure(self) -> str:
        """Why this agent is not a member of its cluster, if that is known."""
        gossip = self.delegate.gossip
        if isinstance(gossip, Attachment):
            return "" if gossip.is_attached else gossip.problem or self._join_failure
        return self._join_failure

    # Operations of the API

    def explain_unavailability(self, may_name: bool = True) -> str:
        """Explain why no server or leader is available, and what to do. Only meaningful while that is the case."""
        gossip, is_joining = self.delegate.gossip, bool(self.config.retry_join)
        if isinstance(gossip, Attachment) and gossip.problem and NoLeader.TEXT not in gossip.problem:
            reason = gossip.problem if may_name else "its log says why"
            return f"this agent has no gossip, and cannot attach to a server: {reason}"
        voters = list(self.raft_voters.values())
        return explain_unavailability(
            ClusterView(gossip.servers(), is_joining, self.join_failure, gossip.name_conflict, may_name, voters)
        )

    @property
    def raft_voters(self) -> dict[str, str]:
        """`ip:port` of the voters by their IDs, as this server last knew them; none on a client."""
        return {item.id: item.address for item in self.server.raft.servers if item.voter} if self.server else {}

    async def ask(self, target: str, token: str) -> tuple[int, bytes, int]:
        """Send a GET to this agent's own API; returns the status, the body and the response's index (0 for none)."""
        return await self.http.ask(target, token)

    async def leave(self, may_return: bool = False) -> None:
        """Leave the cluster. A server with peers keeps serving for a while, so that clients can switch to them.

        Local proxies keep their current configuration, because the catalog drops this node's services with the node.
        Syncing to the catalog stops, too: it would register the node again, and nothing would remove it.

        `may_return`: whether this may be a restart, during which running proxies still accept calls.
        """
        self.proxies.freeze()
        await self.local.stop()
        is_alone = self.delegate.gossip.size < 2
        if may_return:
            await self.announce_stop(is_leaving=True)
        self._has_left = True
        await self.delegate.leave()
        if self.server is not None and not is_alone and self.config.leave_drain_time > 0:
            log.info("Waiting to drain RPC traffic: drain_time=%gs", self.config.leave_drain_time)
            await asyncio.sleep(self.config.leave_drain_time)

    async def announce_stop(self, is_leaving: bool) -> None:
        """Request a grace period for the running proxies, if there are any; see `mesh.services.stopped_agents`."""
        has_proxies = any(self._reads_http(key) is not None for key in self.local.services)
        if (has_proxies or self.programs.has_local_programs) and self.delegate.gossip.size > 1 and not self._has_left:
            await self.local.stop()  # A sync would remove the announcement.
            await self.local.announce_stop(is_leaving)

    def request_stop(self) -> None:
        """Stop soon, without leaving the cluster."""
        asyncio.get_running_loop().call_later(0.1, self.shutdown_signal.request)

    async def reload(self) -> str:
        """Read files and flags again and apply the settings that can change at run time. Returns an error or ""."""
        return await asyncio.shield(self._reload())  # A client that hangs up must not stop it halfway.

    async def _reload(self) -> str:
        async with self._reload_lock:
            error = await config_reload.reload(self)
            if error or self.server_role is None:
                return error
            return await self.server_role.wait_for_entries()

    def apply_config(self, previous: Config) -> None:
        """Apply the new configuration to the agent's parts; `previous` is the old one."""
        config = self.config
        self.tls_manager.reload()  # It also applies the limits, and configures the checks.
        self.cache.limit = self.dns_cache.limit = config.cache_limit
        self.http.configure()
        self.dns.reload(config)
        self.proxies.update_recursors(_recursor_endpoints(config))
        self.telemetry.reload(config.telemetry)
        if config.acl != previous.acl:
            self.tokens.configure(config.acl)
        self.watches.reload(config.watches)
        self.apply_on_demand()
        if self.server_role is not None:
            self.server_role.reload(config, previous)
        if isinstance(self.delegate, Client):
            self.delegate.limit_calls(config.rpc_limit.rate, config.rpc_limit.burst)
        if config.node_meta != previous.node_meta:
            self.local.replace_node(self._compose_node())
        self.local.request_full_sync()  # Operators reload after fixing the permissions of a rejected registration.


def _list_domains(config: Config) -> tuple[str, ...]:
    return tuple(domain.strip(".") for domain in (config.domain, config.alt_domain) if domain)


def _recursor_endpoints(config: Config) -> tuple[Endpoint, ...]:
    return tuple(Endpoint(*split_address(recursor)) for recursor in config.recursors)
