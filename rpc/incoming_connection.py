"""The first byte of a connection to the servers' port, and TLS if that byte announces it.

Raft connections are not served by the listening event loop. Their first byte identifies them in plain text (one of our
own announces TLS and then Raft), so they can be handed over before anything is decrypted.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from typing import Any, cast

from rpc.security import (
    GRPC_PROTOCOL,
    PACKETS_PROTOCOL,
    RPC_PROTOCOL,
    SNAPSHOT_PROTOCOL,
    STREAM_PROTOCOL,
    Security,
)
from rpc.tls import TlsProtocol

log = logging.getLogger("lictor.rpc")

CALLS, RAFT, MULTIPLEXED, SNAPSHOT = 0, 1, 4, 5
TLS_FOLLOWS = 3
INSECURE_TLS = 7
GRPC = 8
TLS_RECORD = 0x16
"""TLS without a preceding byte, as through mesh gateways: ALPN selects the inner protocol."""
GOSSIP_PACKETS, GOSSIP_STREAM = 0x100, 0x101
"""Protocols that have no byte, only a name in ALPN."""
ALPN_PURPOSES = {
    RPC_PROTOCOL: MULTIPLEXED,
    SNAPSHOT_PROTOCOL: SNAPSHOT,
    GRPC_PROTOCOL: GRPC,
    PACKETS_PROTOCOL: GOSSIP_PACKETS,
    STREAM_PROTOCOL: GOSSIP_STREAM,
}
"""The protocols of connections through mesh gateways, by their names in ALPN."""
RAFT_TLS_FOLLOWS = 0x83
"""Far from Consul's bytes: only our own servers use it."""
OnProtocol = Callable[["IncomingConnection", int, asyncio.StreamReader, asyncio.StreamWriter], None]
HandOver = Callable[[socket.socket, bytes], None]
MakeGrpcProtocol = Callable[["IncomingConnection"], asyncio.Protocol | None]


class IncomingConnection(asyncio.Protocol):
    """A connection whose protocol is not known yet. After its first byte it is passed to `on_protocol`, with streams.

    Inside TLS the same happens again, with `tls` set. `on_close` is called once: when the connection is lost, or by its
    receiver. If `hand_over` is given, Raft connections are passed to it with their first bytes. `make_grpc_protocol`
    returns the protocol for a gRPC connection, or None to refuse it. With `uses_alpn`, ALPN replaces the byte inside
    TLS.
    """

    def __init__(
        self,
        security: Security,
        on_protocol: OnProtocol,
        on_close: Callable[[], None],
        tls: TlsProtocol | None = None,
        hand_over: HandOver | None = None,
        make_grpc_protocol: MakeGrpcProtocol | None = None,
        uses_alpn: bool = False,
    ) -> None:
        self._security = security
        self._on_protocol = on_protocol
        self.on_close = on_close
        self.tls = tls
        self._hand_over = hand_over
        self._make_grpc_protocol = make_grpc_protocol
        self._uses_alpn = uses_alpn
        self.client = ""
        self._transport: asyncio.Transport
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the first byte, with a timeout."""
        self._transport = cast(asyncio.Transport, transport)
        self.client = peer_address(transport)
        if self._uses_alpn:
            alpn_protocol = transport.get_extra_info("ssl_object").selected_alpn_protocol()
            if alpn_protocol is None:
                log.warning("refused a TLS connection with an unknown ALPN protocol: address=%s", self.client)
                self._refuse()
            else:
                self._select_protocol(ALPN_PURPOSES[alpn_protocol], b"")
            return
        self._timer = asyncio.get_running_loop().call_later(self._security.handshake_timeout, self._transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up: the byte never came."""
        self._stop_timer()
        if self.tls is None:
            self.on_close()

    def data_received(self, data: bytes) -> None:
        """Select the protocol by the first byte."""
        self._stop_timer()
        rules = self._security.rules
        if self._hand_over is not None and self.tls is None and data[0] in (RAFT, RAFT_TLS_FOLLOWS):
            self._transport.pause_reading()
            self._hand_over(self._transport.get_extra_info("socket").dup(), data)
            self._transport.abort()  # Detaches this loop; the duplicated socket keeps the connection open.
            return
        if data[0] in (TLS_FOLLOWS, RAFT_TLS_FOLLOWS, TLS_RECORD) and self.tls is None:
            is_tls_record = data[0] == TLS_RECORD
            context = rules.accept_from_gateways if is_tls_record else rules.accept
            if context is None:
                missing = "certificate" if rules.accept is None else "CA to verify its client"
                log.warning("TLS connection attempted from %s, but this server has no %s", self.client, missing)
                self._refuse()
                return
            inner = IncomingConnection(
                self._security,
                self._on_protocol,
                self.on_close,
                make_grpc_protocol=self._make_grpc_protocol,
                uses_alpn=is_tls_record,
            )
            inner.tls = TlsProtocol(
                context, inner, True, handshake_timeout=self._security.handshake_timeout, on_close=self.on_close
            )
            self._switch_protocol(inner.tls, data if is_tls_record else data[1:])
            return
        if data[0] == INSECURE_TLS:
            if self.tls is None and rules.insecure is not None:
                self._start_insecure_tls(rules.insecure, data[1:])
            else:
                log.warning(
                    "refused a request for a certificate, because auto_encrypt.allow_tls is not set: address=%s",
                    self.client,
                )
                self._refuse()
            return
        if rules.verify_incoming and self.tls is None:
            log.warning("non-TLS connection attempted from %s with verify_incoming set", self.client)
            self._refuse()
            return
        self._select_protocol(data[0], data[1:])

    def _select_protocol(self, first: int, remaining: bytes) -> None:
        """Switch to the protocol of the first byte."""
        if first == GRPC and self._make_grpc_protocol is not None:
            protocol = self._make_grpc_protocol(self)
            if protocol is None:
                self._refuse()
            else:
                self._switch_protocol(protocol, remaining)
            return
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader(loop=loop)
        stream_protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
        self._switch_protocol(stream_protocol, remaining)
        self._on_protocol(self, first, reader, asyncio.StreamWriter(self._transport, stream_protocol, reader, loop))

    def _start_insecure_tls(self, context: ssl.SSLContext, remaining: bytes) -> None:
        """Start TLS without a client certificate, and without another byte."""
        loop = asyncio.get_running_loop()

        def on_connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._on_protocol(self, INSECURE_TLS, reader, writer)

        stream_protocol = asyncio.StreamReaderProtocol(asyncio.StreamReader(loop=loop), on_connected, loop=loop)
        timeout = self._security.handshake_timeout
        self.tls = TlsProtocol(context, stream_protocol, True, handshake_timeout=timeout, on_close=self.on_close)
        self._switch_protocol(self.tls, remaining)

    def _switch_protocol(self, protocol: asyncio.Protocol, remaining: bytes) -> None:
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if remaining:
            protocol.data_received(remaining)

    def _refuse(self) -> None:
        self._transport.close()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def peer_address(transport: asyncio.BaseTransport) -> str:
    """Return the address of the other end."""
    peer: Any = transport.get_extra_info("peername")
    return str(peer[0]) if peer else ""
