"""Relays the streams between a node's Envoy and the servers, and declares the Pods that the Envoy serves."""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from functools import partial

from mesh import pod_proxies
from mesh.envoy.bootstrap import traffic_sink
from mesh.pod_proxies import PodProxy
from rpc.grpc import client
from rpc.grpc.deferred_handler import DeferredHandler
from rpc.grpc.relay import RelayedCall
from rpc.grpc.server import Call, GrpcServer, coroutine
from rpc.grpc.status import CallError

XDS_METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
ACCESS_LOG_METHOD = "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs"
MAX_MESSAGE_BYTES = 256 << 20
"""Maximum bytes per server message, which configures the proxies of all Pods on a node."""


class XdsRelay:
    """Relays xDS, access logs and counts of traffic for a node's Envoy, in place of an agent."""

    def __init__(
        self,
        servers: Sequence[str],
        tls: ssl.SSLContext | None,
        server_name: str,
        on_refused: Callable[[list[str]], None] = lambda _: None,
    ) -> None:
        """`servers` are `host:port`. `on_refused` gets the labels of the proxies whose tokens they refuse."""
        self._on_refused = on_refused
        self.servers = list(servers)
        self.tls = tls
        self.server_name = server_name
        self.proxies: list[PodProxy] = []
        self._xds_calls: set[client.ClientCall] = set()
        deferred = partial(DeferredHandler, max_bytes=MAX_MESSAGE_BYTES)  # Envoy's first requests name all it has.
        self._grpc = GrpcServer(
            {
                XDS_METHOD: partial(deferred, partial(self._relay, pod_proxies.METHOD)),
                ACCESS_LOG_METHOD: partial(deferred, partial(self._relay, ACCESS_LOG_METHOD)),
                traffic_sink.METHOD: coroutine(self._relay_traffic),
            }
        )

    async def _relay_traffic(self, message: bytes, call: Call) -> None:
        key = {traffic_sink.KEY_HEADER: call.metadata.get(traffic_sink.KEY_HEADER, "")}
        call.send(
            await client.call_unary(self.servers[0], self.tls, self.server_name, traffic_sink.METHOD, message, key)
        )

    async def _relay(self, method: str, call: Call) -> RelayedCall:
        address, metadata = self.servers[0], {pod_proxies.NOTICES_HEADER: "true"}
        try:
            server = await client.start_call(address, self.tls, self.server_name, method, MAX_MESSAGE_BYTES, metadata)
        except CallError:
            self._leave_server(address)
            raise
        server.keep_alive()
        on_close = partial(self._on_close, address, server)
        if method != pod_proxies.METHOD:
            return RelayedCall(call, server, on_close)
        self._xds_calls.add(server)
        server.send(pod_proxies.encode_proxies(self.proxies))
        return RelayedCall(call, server, on_close, pod_proxies.wrap_envoy_message, self._intercept_notice)

    def _intercept_notice(self, response: bytes) -> bool:
        if (notice := pod_proxies.decode_notice(response)) is not None:
            self._on_refused(notice.refused)
        return notice is not None

    def _on_close(self, address: str, server: client.ClientCall, error: CallError | None) -> None:
        self._xds_calls.discard(server)
        if error is not None:
            self._leave_server(address)

    def _leave_server(self, address: str) -> None:
        """Use the next server, once for all streams that have failed at this one. Envoy reconnects by itself."""
        if self.servers[0] == address:
            self.servers.append(self.servers.pop(0))

    async def listen(self, path: str) -> None:
        """Listen for Envoy on a Unix socket. Raises OSError."""
        await asyncio.get_running_loop().create_unix_server(self._grpc.make_protocol, path)

    def declare_proxies(self, proxies: list[PodProxy]) -> None:
        """Make Envoy the proxy of exactly these Pods."""
        if proxies != self.proxies:
            self.proxies = proxies
            for server in self._xds_calls:
                server.send(pod_proxies.encode_proxies(proxies))
