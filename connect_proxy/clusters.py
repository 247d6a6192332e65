"""Opens connections to the clusters of a snapshot: picks an endpoint, speaks TLS, and verifies its identity."""

import asyncio
import logging
import random
import ssl
import time
from collections import Counter
from collections.abc import Sequence

from connect_proxy import identity
from connect_proxy.balance import RoundRobin
from connect_proxy.channels import SocketChannel
from connect_proxy.dial import connect
from connect_proxy.inbound_tls import InboundTlsContexts
from connect_proxy.relay import Side
from connect_proxy.session import Session, alpn_offers, negotiated_alpn
from connect_proxy.session_pool import ClusterEndpoint, SessionPool
from connect_proxy.traffic import TrafficMeter
from mesh.naming import primary_uri
from mesh.requests import WeightedCluster
from mesh.snapshot.parts import ClientTls, Cluster, Endpoint, ServerTls, Snapshot, TlsVersions, TrustBundle
from rpc.tls import Tls

log = logging.getLogger("lictor.connect.proxy")

TICKET_LIFETIME = 300.0
"""Seconds for which a TLS session ticket is used before it is replaced."""
STREAM_TIMEOUT = 1.0
"""Seconds for a session to accept a stream before a new connection is dialled; less with a short connect timeout."""
CLOSE_TIMEOUT = 1.0
"""Seconds for sessions to close gracefully when the proxy exits."""
_NO_ALPN_MATCH = "no application protocol"
"""OpenSSL's name for the alert that rejects all offered protocols."""
MAX_ATTEMPTS = 3
"""Maximum endpoints tried for one connection."""


class ProxyState:
    """The current snapshot, the TLS contexts made from it, and the counters."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.counters: Counter[str] = Counter()
        """Connections by result."""
        self.bytes: Counter[str] = Counter()
        """Bytes that closed connections have "received" from their callers, and "sent" to them."""
        self.traffic = TrafficMeter()
        self._balances: dict[str, RoundRobin] = {}
        self._open: Counter[str] = Counter()
        """Connections by cluster."""
        self._sessions = SessionPool()
        self._dial_locks: dict[ClusterEndpoint, asyncio.Lock] = {}
        """Held while dialling an endpoint whose connection may be shared."""
        self._single_stream: set[ClusterEndpoint] = set()
        """Endpoints that accept only one stream per connection."""
        self._alpn_strict: set[ClusterEndpoint] = set()
        """Endpoints that reject a handshake if it offers only unknown protocols, as Go's HTTP servers do."""
        self._tickets: dict[ClusterEndpoint, tuple[ssl.SSLSession, float, ssl.SSLContext]] = {}
        """Each endpoint's TLS session ticket, with its time and context; later handshakes skip the signatures."""
        self.inbound_tls = InboundTlsContexts()
        self._set_snapshot(snapshot)
        self._make_contexts()
        self.inbound_tls.update(snapshot, self.server_context, *self._inbound_settings)

    def _set_snapshot(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.traffic.is_enabled = snapshot.counts_traffic
        self._clusters = {cluster.name: cluster for cluster in snapshot.clusters}
        self._balances = {name: balance for name, balance in self._balances.items() if name in self._clusters}
        current: dict[str, frozenset[Endpoint]] = {}  # A cluster may have thousands, each with sessions and tickets.

        def is_gone(target: ClusterEndpoint) -> bool:
            cluster, endpoint = target
            if cluster not in current:
                current[cluster] = frozenset(self._endpoints(cluster))
            return endpoint not in current[cluster]

        for target in [target for target in {**self._tickets, **self._dial_locks} if is_gone(target)]:
            self._tickets.pop(target, None)
            self._dial_locks.pop(target, None)
            self._single_stream.discard(target)
            self._alpn_strict.discard(target)
        self._sessions.retire(is_gone)

    def _endpoints(self, cluster: str) -> Sequence[Endpoint]:
        known_cluster = self._clusters.get(cluster)
        return (known_cluster.endpoints if known_cluster is not None else ()) or self.snapshot.endpoints.get(
            cluster, ()
        )

    def _make_contexts(self) -> None:
        leaf, roots = self.snapshot.leaf, self.snapshot.trust[0].roots
        self._inbound_settings = protocols, versions = _inbound_tls_settings(self.snapshot)
        self.server_context = identity.server_context(leaf, roots, alpn_offers(protocols), versions)
        self._client_contexts: dict[tuple[tuple[str, ...], TlsVersions, TrustBundle], ssl.SSLContext] = {}
        """Keyed by the offered protocols, the TLS versions, and the CAs that verify the endpoint."""
        self._tickets.clear()  # Tickets belong to the previous contexts, as do sessions.
        self._alpn_strict.clear()  # Another program may be listening there now.
        self._sessions.retire()

    def _client_context(self, tls: ClientTls, target: ClusterEndpoint) -> ssl.SSLContext:
        """Return the context for calls to an endpoint. Raises ssl.SSLError while its peer has no CAs."""
        alpn = alpn_offers(tls.alpn) if self._can_multiplex(tls) and target not in self._alpn_strict else tls.alpn
        bundle = next(
            (candidate for candidate in self.snapshot.trust if candidate.peer == tls.peer and candidate.roots), None
        )
        if bundle is None:
            raise ssl.SSLError(f"the CA certificates of the peer {tls.peer} are unknown")
        key = alpn, tls.versions, bundle
        if key not in self._client_contexts:
            context = identity.client_context(self.snapshot.leaf, bundle.roots, alpn, tls.versions)
            self._client_contexts[key] = context
        return self._client_contexts[key]

    def _can_multiplex(self, tls: ClientTls) -> bool:
        """Return whether many calls may share a connection.

        Not across datacenters: a gateway picks an instance per connection, and the links lose packets.
        """
        domain, datacenter = self.snapshot.trust_domain, self.snapshot.datacenter
        services = [identity.peer_service((item,), domain) for item in tls.identities]
        return not tls.peer and all(item is not None and item.datacenter == datacenter for item in services)

    @property
    def service(self) -> str:
        """The service that the proxy represents, for the log."""
        return str(self.snapshot.service_ref)

    def update(self, snapshot: Snapshot) -> None:
        """Use a new snapshot for new connections."""
        previous = self.snapshot
        self._set_snapshot(snapshot)
        if (snapshot.leaf, snapshot.trust[0]) != (previous.leaf, previous.trust[0]):
            self._make_contexts()
            log.info("identity renewed: service=%s", self.service)
        elif _inbound_tls_settings(snapshot) != self._inbound_settings:
            self._make_contexts()
        elif snapshot.trust != previous.trust:  # A change of a peer's CAs affects only that peer.
            contexts = self._client_contexts.items()
            self._client_contexts = {key: context for key, context in contexts if key[2] in snapshot.trust}
        self.inbound_tls.update(snapshot, self.server_context, *self._inbound_settings)

    async def connect(self, clusters: Sequence[WeightedCluster]) -> tuple[str, Side | None]:
        """Connect to one of the clusters, chosen by weight; returns its name, and the connection or None."""
        weights = [cluster.weight for cluster in clusters]
        if not any(weights):
            return "", None
        (chosen,) = random.choices(clusters, weights)
        return await self._connect_with_failover(chosen.cluster)

    async def _connect_with_failover(self, name: str) -> tuple[str, Side | None]:
        """If all targets fail, the name is that of the first."""
        cluster = self._clusters.get(name)
        if cluster is None or not cluster.failover:
            return name, await self._connect(cluster) if cluster is not None else None
        for target in cluster.failover:
            reached, side = await self._connect_with_failover(target)
            if side is not None:
                return reached, side
        return cluster.failover[0], None

    async def _connect(self, cluster: Cluster) -> Side | None:
        limit = cluster.limits.connections
        if limit is not None and self._open[cluster.name] >= limit:
            self.counters["limited"] += 1
            log.warning("connection limit reached: cluster=%s limit=%d", cluster.name, limit)
            return None
        self._open[cluster.name] += 1
        upstream = None
        try:
            upstream = await self._connect_to_endpoint(cluster)
        finally:
            if upstream is None:
                self._open[cluster.name] -= 1
        if upstream is not None:
            upstream.when_closed(lambda: self._open.subtract((cluster.name,)))
        return upstream

    async def _connect_to_endpoint(self, cluster: Cluster) -> Side | None:
        balance = self._balances.setdefault(cluster.name, RoundRobin())
        endpoints = self._endpoints(cluster.name)
        for endpoint in balance.order(endpoints, time.monotonic())[:MAX_ATTEMPTS]:
            try:
                async with asyncio.timeout(cluster.connect_timeout):
                    upstream, uris = await self._open_connection(cluster, endpoint)
            except (OSError, ssl.SSLError, TimeoutError) as error:
                self.counters["unreachable"] += 1
                balance.mark_failed(endpoint, time.monotonic())
                log.warning(
                    "cannot connect to an instance: cluster=%s address=%s error=%s",
                    cluster.name,
                    _format_endpoint(endpoint),
                    _describe_error(error),
                )
                continue
            if cluster.tls is None or primary_uri(uris) in cluster.tls.identities:
                return upstream
            self.counters["wrong_identity"] += 1
            log.warning(
                "an instance presented the certificate of another service: cluster=%s address=%s certificate=%s",
                cluster.name,
                _format_endpoint(endpoint),
                uris,
            )
            upstream.close()
        if not endpoints:
            log.warning("no healthy instances: cluster=%s", cluster.name)
        return None

    async def _open_connection(self, cluster: Cluster, endpoint: Endpoint) -> tuple[Side, Sequence[str]]:
        """Connect to an endpoint; returns the connection and the URIs in its certificate. Raises OSError."""
        if cluster.tls is None:
            return Side(SocketChannel(await connect(endpoint.address, endpoint.port))), ()
        target, timeout = (cluster.name, endpoint), min(STREAM_TIMEOUT, cluster.connect_timeout / 2)
        while True:
            pooled = self._sessions.find(target)
            connection: Side | Session | None = pooled
            if connection is None and target not in self._single_stream:
                async with self._dial_locks.setdefault(target, asyncio.Lock()):
                    connection = self._sessions.find(target)  # Another task may have made one while we waited.
                    if connection is None and target not in self._single_stream:
                        connection = await self._dial(cluster.tls, target)
            connection = connection or await self._dial(cluster.tls, target)
            if isinstance(connection, Side):
                return connection, _peer_uris(connection)
            # A new session has no timeout, as another one would be no faster. But it may close at once, if the other
            # proxy got a new certificate during the handshake.
            side = await _open_stream(connection, timeout if connection is pooled else None)
            if side is not None:
                return side, connection.uris

    async def _dial(self, client_tls: ClientTls, target: ClusterEndpoint) -> Side | Session:
        """Open a new connection: for a single call, or shared if the other proxy supports that."""
        context = self._client_context(client_tls, target)
        ticket, issued, ticket_context = self._tickets.get(target, (None, 0.0, context))
        tls = Tls(context, False, client_tls.server_name, ticket if ticket_context is context else None)
        upstream = Side(SocketChannel(await connect(target[1].address, target[1].port)), tls)
        try:
            await upstream.opened
        except BaseException as error:
            upstream.abort()
            if isinstance(error, ssl.SSLError) and _NO_ALPN_MATCH in str(error):
                self._alpn_strict.add(target)
                if self._client_context(client_tls, target) is not context:
                    return await self._dial(client_tls, target)
            raise

        def is_current() -> bool:
            return context in self._client_contexts.values()

        def remember() -> None:
            """Store the session ticket. Called at close, since tickets arrive after the handshake."""
            if is_current() and (new_ticket := tls.object.session) is not None:
                self._tickets[target] = new_ticket, time.monotonic(), context

        # Extracting a ticket costs as much as one resumption saves.
        is_old = ticket is None or time.monotonic() - issued > TICKET_LIFETIME
        if not negotiated_alpn(tls).shared:
            self._single_stream.add(target)
            if is_old:
                upstream.when_closed(remember)
            return upstream
        self._single_stream.discard(target)
        if not is_current():  # Our certificate was renewed meanwhile; later calls must not share this connection.
            upstream.abort()
            return await self._dial(client_tls, target)
        session = Session(*upstream.detach())
        if is_old:
            session.when_closed(remember)
        self._sessions.add(target, session)
        return session

    async def close(self) -> None:
        """Close the sessions that carry no calls any more."""
        await self._sessions.close(CLOSE_TIMEOUT)


def _peer_uris(side: Side) -> Sequence[str]:
    return identity.peer_uris(side.tls.object.getpeercert()) if side.tls is not None else ()


async def _open_stream(session: Session, timeout: float | None) -> Side | None:
    """Open a stream over a session; None when the other end does not accept it, or not within `timeout` seconds."""
    stream = session.open_stream()
    try:
        async with asyncio.timeout(timeout):
            await asyncio.shield(stream.accepted)
    except (OSError, TimeoutError):
        session.retire()
        stream.close()
        return None
    except BaseException:
        stream.close()
        raise
    return Side(stream)


def _inbound_tls_settings(snapshot: Snapshot) -> tuple[tuple[str, ...], TlsVersions]:
    """Return the protocols that callers may offer (first those that select a port), and the TLS versions."""
    chains = [chain for listener in snapshot.listeners for chain in listener.chains]
    tls = next((chain.tls for chain in chains if chain.tls is not None), ServerTls())
    return (*(name for chain in chains for name in chain.protocols), *tls.alpn), tls.versions


def _format_endpoint(endpoint: Endpoint) -> str:
    return f"{endpoint.address}:{endpoint.port}" if endpoint.port else endpoint.address


def _describe_error(error: BaseException) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, ssl.SSLError):
        return error.reason or str(error)
    return str(error) or type(error).__name__
