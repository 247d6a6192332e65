"""The listeners of a snapshot: inbound ones enforce intentions, outbound ones carry the service's own calls."""

import asyncio
import contextlib
import logging
import os
import socket
import ssl
import time
from collections.abc import Mapping, Sequence, Set
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from connect_proxy import identity
from connect_proxy.access import CallerIdentity, is_allowed
from connect_proxy.bind_address import find_own_address
from connect_proxy.channels import SocketChannel
from connect_proxy.clusters import ProxyState
from connect_proxy.inbound_tls import InboundTls
from connect_proxy.relay import Side
from connect_proxy.session import MuxStream, Session, negotiated_alpn
from connect_proxy.traffic import Outcome, Series
from eventloop.tasks import Tasks
from mesh.intentions import PLAIN_CALLERS
from mesh.naming import account_in, is_federated
from mesh.policies.authorization import Authorization
from mesh.snapshot.parts import PLAIN_TIMEOUT, FilterChain, Listener, Snapshot, TcpProxy, TrustBundle
from mesh.snapshot.revocations import find_revoked, list_revocations, list_verifiers
from model.go.errors import accept_text, format_address, system_text

log = logging.getLogger("lictor.connect.proxy")

HANDSHAKE_TIMEOUT = 10.0
ACCEPT_BACKOFF = 1.0
"""Seconds until connections are accepted again after `accept` has failed."""
MAX_URIS = 4
"""Maximum number of a caller's URIs that are reported."""
_TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS handshake."""
ListenAddress = tuple[str, int]
"""Address (or path) and port of a listener, as its snapshot has them."""


class Caller(NamedTuple):
    """The other end of an accepted connection."""

    address: object
    """Its address, for the log."""
    uris: Sequence[str] = ()
    """The URIs in its certificate."""
    protocol: str | None = None
    """The protocol negotiated in the handshake, by which callers select a port."""
    peer: TrustBundle | None = None
    """The peer whose CAs verified its certificate; None for callers from this cluster."""


class ProxyListener:
    """A listening socket and the connections accepted by it."""

    def __init__(self, state: ProxyState, listener: Listener) -> None:
        self.state = state
        self.listener = listener
        """Its current definition in the snapshot."""
        self.socket: socket.socket | None = None
        self._tasks = Tasks(log)
        """Connections that are not proxied yet."""
        self._callers: dict[Side, CallerIdentity | None] = {}
        """The accepted connections, with the identity of the caller where an intention allowed it."""
        self._plain_callers: set[Side] = set()
        """The plaintext connections among them, on a TLS listener."""
        self._sessions: set[Session] = set()
        """Connections over which other proxies open streams."""
        self._is_service_down = False
        """Whether the last connection to the service behind an inbound listener has failed."""

    @property
    def _default_chain(self) -> FilterChain:
        """Return the chain for callers that select no port; TLS and limits are the same for all."""
        return self.listener.chains[0]

    @property
    def _plain_chain(self) -> FilterChain | None:
        """Return the chain for plaintext callers, if the listener also admits them."""
        plain = (chain for chain in self.listener.chains if chain.plain_only)
        return next((chain for chain in plain if isinstance(chain.proxy, TcpProxy) and chain.proxy.clusters), None)

    def _select_chain(self, caller: Caller) -> FilterChain:
        """Return the chain for a caller, by the port that it selected in the handshake."""
        if not caller.uris and (plain := self._plain_chain) is not None:
            return plain
        return next(
            (chain for chain in self.listener.chains if caller.protocol in chain.protocols), self._default_chain
        )

    def open(self, listening: socket.socket | None = None) -> int:
        """Listen, with the given socket if there is one, such as that of another process. Returns the port.

        Raises OSError when it is in use.
        """
        self.socket = listening if listening is not None else _open_socket(self.listener)
        self.socket.setblocking(False)
        self._resume_accepting()
        name = self.socket.getsockname()
        return int(name[1]) if isinstance(name, tuple) else 0

    def _resume_accepting(self) -> None:
        if self.socket is not None:
            asyncio.get_running_loop().add_reader(self.socket.fileno(), self._accept, self.socket)

    def _accept(self, listening: socket.socket) -> None:
        try:
            connection, address = listening.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError):
            return
        except OSError as error:  # Such as too many open files.
            log.error("cannot accept connections: listener=%s error=%s", self.listener.name, system_text(error))
            loop = asyncio.get_running_loop()
            loop.remove_reader(listening.fileno())
            loop.call_later(ACCEPT_BACKOFF, self._resume_accepting)
            return
        self._tasks.run("a connection", self._serve(connection, address))

    async def _serve(self, connection: socket.socket, address: object) -> None:
        """Complete the handshake, then proxy the connection or its streams."""
        is_refused, is_plain = True, False
        try:
            is_plain = self._plain_chain is not None and not await _begins_with_tls(connection)
            is_refused = self._is_service_down and not await self._has_service_recovered()
        finally:
            if is_refused:
                connection.close()  # Before the handshake, so the caller can be sure that nothing was delivered.
        if is_refused:
            return
        # The context is the current one, so a renewed identity needs no new socket.
        tls = InboundTls(self.state.inbound_tls) if self._default_chain.tls is not None and not is_plain else None
        downstream = Side(SocketChannel(connection), tls)
        accepted = False
        try:
            accepted = await self._complete_handshake(downstream, address)
        finally:
            if not accepted:
                downstream.close()
        if not accepted:
            return
        if is_plain:
            self._plain_callers.add(downstream)
            downstream.when_closed(lambda: self._plain_callers.discard(downstream))
        if tls is None:
            await self._proxy_connection(downstream, Caller(address))
            return
        negotiated = negotiated_alpn(tls)
        caller = Caller(address, identity.peer_uris(tls.object.getpeercert()), negotiated.protocol, tls.peer)
        if negotiated.shared:
            self._accept_streams(downstream, caller)
        else:
            await self._proxy_connection(downstream, caller)

    async def _has_service_recovered(self) -> bool:
        """Return whether the service accepts connections again."""
        proxy = self._default_chain.proxy
        assert isinstance(proxy, TcpProxy)
        _, probe = await self.state.connect(proxy.clusters)
        self._is_service_down = probe is None
        if probe is not None:
            probe.close()
        return probe is not None

    def _accept_streams(self, downstream: Side, caller: Caller) -> None:
        """Keep a connection for all streams that its other end opens."""

        def on_stream(stream: MuxStream) -> None:
            self._tasks.run("a call", self._proxy_connection(Side(stream), caller, stream))

        try:
            session = Session(*downstream.detach(), on_stream=on_stream)
        except ConnectionResetError:
            return  # It was lost meanwhile.
        self._sessions.add(session)
        session.when_closed(lambda: self._sessions.discard(session))
        self._retire_sessions((session,))

    def _retire_sessions(self, sessions: Sequence[Session]) -> None:
        """Make callers reconnect when they have seen an older certificate of ours, or when we stop listening."""
        for session in sessions:
            if self.socket is None or session.tls.object.context is not self.state.server_context:
                session.retire()

    async def _proxy_connection(self, downstream: Side, caller: Caller, stream: MuxStream | None = None) -> None:
        """Connect a call to its upstream, or close it. A `stream` is not accepted if the service is down."""
        self._callers[downstream] = None
        downstream.when_closed(lambda: self._callers.pop(downstream, None))
        joined = False
        try:
            joined = downstream in self._callers and await self._connect_upstream(downstream, caller)
        finally:
            if stream is not None and (joined or not self._is_service_down):
                stream.accept()
            if not joined:
                downstream.close()

    async def _complete_handshake(self, downstream: Side, address: object) -> bool:
        """Return whether the TLS handshake succeeded; without TLS there is nothing to wait for."""
        tls = self._default_chain.tls
        try:
            async with asyncio.timeout((tls.handshake_timeout if tls is not None else 0) or HANDSHAKE_TIMEOUT):
                await downstream.opened
        except (ssl.SSLError, TimeoutError) as error:
            client = format_address(*address[:2]) if isinstance(address, tuple) else address
            log.warning("TLS handshake failed: address=%s error=%s", client, accept_text(error))
            return False
        except OSError:
            return False  # Just a port probe.
        return True

    async def _connect_upstream(self, downstream: Side, caller: Caller) -> bool:
        """Connect a call to its upstream if it is allowed; returns whether it is now being relayed."""
        state, proxy = self.state, self._select_chain(caller).proxy
        assert isinstance(proxy, TcpProxy)
        is_inbound = self.listener.direction == "inbound"
        series = Series(is_inbound, proxy.clusters[0].cluster if proxy.clusters else "", tuple(caller.uris[:MAX_URIS]))
        if proxy.max_connections and len(self._callers) > proxy.max_connections:
            state.counters["limited"] += 1
            state.traffic.count(series, "errors")
            return False
        is_closed = is_inbound and not proxy.clusters  # For callers without TLS, if intentions deny them.
        if is_closed or (
            proxy.authorization is not None and not self._is_authorized(downstream, caller, proxy.authorization)
        ):
            state.traffic.count(series, "denied")
            return False
        outcomes = self._audit(self._callers.get(downstream), proxy)
        cluster, upstream = await state.connect(proxy.clusters)
        series = series._replace(cluster=cluster)
        # Which of several ports a caller wants is unknown before the handshake.
        if proxy.authorization is not None and len(self.listener.chains) == 1:
            self._is_service_down = upstream is None
        if upstream is None:
            state.traffic.count(series, "errors", *outcomes)
            return False
        state.counters["accepted"] += 1
        state.traffic.count(series, *outcomes)
        state.traffic.track(series, downstream, upstream)

        def count_bytes() -> None:
            state.bytes["received"] += downstream.received
            state.bytes["sent"] += upstream.received

        downstream.when_closed(count_bytes)
        downstream.join(upstream)
        return True

    def _audit(self, source: CallerIdentity | None, proxy: TcpProxy) -> tuple[Outcome, ...]:
        """Log an allowed call if a rule in audit mode would deny it; returns how to count it."""
        reason = proxy.audit_denial
        if source is not None and proxy.authorization is not None:
            reason = source.call.find_audit_denial(proxy.authorization)
        if not reason:
            return ()
        names = source or PLAIN_CALLERS, self.state.service
        log.info("a call would be denied (audit mode): source=%s destination=%s reason=%s", *names, reason)
        return ("audited",)

    def _is_authorized(self, downstream: Side, caller: Caller, authorization: Authorization) -> bool:
        state = self.state
        peer, domain, mesh = "", authorization.trust_domain, "this mesh"
        if caller.peer is not None:  # A peer's CAs may only vouch for that peer's services.
            peer, domain, mesh = caller.peer.peer, caller.peer.trust_domain, f"the peer {caller.peer.peer}"
        service = caller.uris[0] if is_federated(peer) else identity.peer_service(caller.uris, domain)
        if service is None:
            state.counters["refused"] += 1
            log.warning(
                "refused a connection, its certificate names no service of the mesh: address=%s trust_domain=%s",
                caller.address,
                mesh,
            )
            return False
        address = str(caller.address[0]) if isinstance(caller.address, tuple) else ""
        source = CallerIdentity(service, peer, account_in(caller.uris), address, caller.protocol)
        if not is_allowed(source, authorization):
            state.counters["denied"] += 1
            rule = "policy" if is_federated(peer) else "intention"
            log.info("denied by %s: source=%s destination=%s", rule, source, state.service)
            return False
        self._callers[downstream] = source
        return True

    def update(self, listener: Listener) -> None:
        """Apply the listener of a new snapshot; connections that it no longer allows end at once."""
        self.listener = listener
        self._is_service_down = self._is_service_down and len(listener.chains) == 1
        self._retire_sessions(tuple(self._sessions))
        proxy = self._default_chain.proxy
        if not isinstance(proxy, TcpProxy) or proxy.authorization is None:
            return
        is_closed = self._plain_chain is None
        for downstream, source in list(self._callers.items()):
            if (is_closed and downstream in self._plain_callers) or (
                source is not None and not is_allowed(source, self._authorization_for(source) or proxy.authorization)
            ):
                self.state.counters["ended"] += 1
                log.info(
                    "closed a connection, now denied by intention: source=%s destination=%s", source, self.state.service
                )
                downstream.abort()

    def end_unverified(self, peers: Set[str]) -> None:
        """End all connections if the roots of one of these peers may have verified any; they have revoked some."""
        clusters = {cluster.name: cluster for cluster in self.state.snapshot.clusters}
        if all(peers.isdisjoint(list_verifiers(self.listener, chain, clusters)) for chain in self.listener.chains):
            return
        log.info("closing connections, as a root was revoked: listener=%s", self.listener.name)
        self._tasks.cancel()
        for downstream in list(self._callers):
            downstream.abort()
        for session in list(self._sessions):
            session.close()

    def _authorization_for(self, source: CallerIdentity) -> Authorization | None:
        proxy = self._select_chain(Caller(source.address, [str(source)], source.protocol)).proxy
        return proxy.authorization if isinstance(proxy, TcpProxy) else None

    @property
    def connection_count(self) -> int:
        """The number of accepted connections."""
        return len(self._callers)

    @property
    def is_in_use(self) -> bool:
        """Whether it has any connection, even one that carries no call yet."""
        return bool(self._tasks or self._callers or self._sessions)

    def stop_accepting(self) -> None:
        """Close the listening socket; existing connections stay open."""
        if self.socket is not None:
            asyncio.get_running_loop().remove_reader(self.socket.fileno())
            self.socket.close()
            self.socket = None
        self._retire_sessions(tuple(self._sessions))

    async def drain(self, seconds: float) -> None:
        """Wait up to `seconds` for connections to finish, then close the rest."""
        deadline = time.monotonic() + seconds
        while self.is_in_use and time.monotonic() < deadline:
            await asyncio.sleep(0.05)
        await self._tasks.close()
        for downstream in list(self._callers):
            downstream.close()
        await asyncio.sleep(0)  # Streams send their last data at the end of this loop iteration.
        for session in list(self._sessions):
            session.close()


def _open_socket(listener: Listener) -> socket.socket:
    """Open the socket of a listener. Raises OSError."""
    if not listener.address.startswith("/"):
        family = socket.AF_INET6 if ":" in listener.address else socket.AF_INET
        address = listener.address, listener.port
        return socket.create_server(address, family=family, backlog=512, dualstack_ipv6=listener.is_dual_stack)
    with contextlib.suppress(FileNotFoundError):
        os.unlink(listener.address)
    sock = socket.socket(socket.AF_UNIX)
    sock.bind(listener.address)
    if listener.socket_mode:
        os.chmod(listener.address, int(listener.socket_mode, 8))
    sock.listen(512)
    return sock


class Listeners:
    """All listeners of a proxy, updated with its snapshot."""

    def __init__(
        self, snapshot: Snapshot, inherited: Mapping[ListenAddress, socket.socket] = MappingProxyType({})
    ) -> None:
        """`inherited` are sockets that are already listening, keyed by address and port."""
        self.state = ProxyState(snapshot)
        self._inherited = dict(inherited)
        self.ports: dict[str, int] = {}
        """The port of each listener, by name; assigned by the system where the snapshot has 0."""
        self._open: dict[ListenAddress, ProxyListener] = {}
        self._retired: list[ProxyListener] = []
        self._problems: tuple[str, ...] = ()
        """Those that were logged, such as why an upstream has no listener."""

    async def apply(self, snapshot: Snapshot) -> None:
        """Apply a new snapshot: listeners that stay are not touched, removed ones stop accepting."""
        earlier = tuple((bundle.peer, bundle.revocations) for bundle in self.state.snapshot.trust)
        if revoked := find_revoked(earlier, list_revocations(snapshot.trust)):
            for opened in (*self._retired, *self._open.values()):
                opened.end_unverified(revoked)
        self.state.update(snapshot)
        for problem in snapshot.problems:
            if problem not in self._problems:
                log.warning("the configuration is incomplete: %s", problem)
        self._problems = snapshot.problems
        current = {(item.address, item.port): item for item in snapshot.listeners if _can_serve(item)}
        for key, opened in list(self._open.items()):
            if key in current and current[key].host_name == opened.listener.host_name:
                continue
            removed = self._open.pop(key)
            removed.stop_accepting()
            self._retired.append(removed)
            self.ports.pop(removed.listener.name, None)
        for key, listener in current.items():
            existing = self._open.get(key)
            if existing is None:
                await self._start(key, listener)
                continue
            existing.update(listener)
        self._retired = [item for item in self._retired if item.is_in_use]
        public = next((item for item in current.values() if item.direction == "inbound"), None)
        for retired in self._retired:  # The rules also apply to the connections at an earlier port.
            if public is not None and retired.listener.direction == "inbound":
                retired.update(public)
        for unused in self._inherited.values():
            unused.close()
        self._inherited.clear()

    async def withdraw(self) -> None:
        """Close all listeners and their connections, until the next snapshot."""
        listeners = [*self._retired, *self._open.values()]
        for collection in (self._retired, self._open, self.ports):
            collection.clear()
        for listener in listeners:
            listener.stop_accepting()
        await asyncio.gather(*(listener.drain(0) for listener in listeners))

    async def _start(self, key: ListenAddress, listener: Listener) -> None:
        opened = ProxyListener(self.state, listener)
        listening = self._inherited.pop(key, None)
        try:
            if listening is None and listener.host_name and (address := await find_own_address(listener.host_name)):
                listening = _open_socket(msgspec.structs.replace(listener, address=address, is_dual_stack=False))
                log.info("%s listens only at its host name: address=%s", listener.name, address)
            self.ports[listener.name] = opened.open(listening)
        except OSError as error:
            if listener.direction == "inbound":
                raise  # Without it the service is unreachable.
            log.error("cannot open a listener: listener=%s error=%s", listener.name, system_text(error))
            return
        log.info("listening: %s", listener.name)
        self._open[key] = opened

    @property
    def sockets(self) -> dict[ListenAddress, socket.socket]:
        """The listening sockets, by address and port."""
        return {key: listener.socket for key, listener in self._open.items() if listener.socket is not None}

    @property
    def connection_count(self) -> int:
        """The number of connections at all listeners."""
        return sum(listener.connection_count for listener in (*self._retired, *self._open.values()))

    async def close(self, drain: float) -> None:
        """Stop accepting, let connections finish for a while, end the rest."""
        listeners = [*self._retired, *self._open.values()]
        for listener in listeners:
            listener.stop_accepting()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*(listener.drain(drain) for listener in listeners))
            await self.state.close()


async def _begins_with_tls(connection: socket.socket) -> bool:
    """Return whether a caller begins a handshake; its data stays unread."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connection.fileno(), is_readable.set)
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PLAIN_TIMEOUT):
                await is_readable.wait()
        return connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT) in (_TLS_HANDSHAKE, b"")
    except BlockingIOError:
        return False
    except OSError:
        return True  # The caller is gone; the handshake will detect that.
    finally:
        loop.remove_reader(connection.fileno())


def _can_serve(listener: Listener) -> bool:
    """Return whether this proxy supports a listener: TCP only, and no redirected outbound traffic."""
    return (
        (listener.direction == "inbound" or not listener.redirected)
        and bool(listener.chains)
        and isinstance(listener.chains[0].proxy, TcpProxy)
    )
