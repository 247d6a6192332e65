"""Receives the access logs by which Envoys report tapped requests."""

import importlib

from agent.proxies.xds_requests import read_namespace
from agent.proxies.xds_server import XdsServer
from agent.proxies.xds_stream import DeltaXdsStream, strip_port
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

ACCESS_LOG_METHOD = "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs"
UNKNOWN_ENVOY = "only an Envoy that this agent configures may report requests"
MAX_LOG_ENTRIES = 500
"""Maximum entries read from one message. Envoy sends a message every second, or every 16 KB."""


class AccessLogStream:
    """The access log stream of an Envoy, which must also have an xDS stream from the same host."""

    def __init__(self, xds_server: XdsServer, call: Call) -> None:
        self._xds_server = xds_server
        self._call = call
        self._xds_stream: DeltaXdsStream | None = None
        self._log_name = ""

    def on_message(self, message: bytes) -> None:
        """Handle log entries. Entries from an Envoy that this agent does not configure are rejected unread."""
        host = strip_port(self._call.client)
        if self._xds_stream is None and not any(
            stream.proxy_id and stream.host == host for stream in self._xds_server.streams
        ):
            raise CallError(Code.PERMISSION_DENIED, UNKNOWN_ENVOY)
        tap = importlib.import_module("mesh.envoy.tap")  # Already imported to configure that Envoy.
        try:
            node, log_name, entries = tap.parse_log_message(message)
        except ValueError:
            raise CallError(Code.INVALID_ARGUMENT, "not a StreamAccessLogsMessage") from None
        if node.id:
            sender = node.id, read_namespace(node), host
            matches = (
                stream
                for stream in self._xds_server.streams
                if (stream.proxy_id, stream.declared_namespace, stream.host) == sender
            )
            self._xds_stream = next(matches, None)
            self._log_name = log_name
        if self._xds_stream is None:
            raise CallError(Code.PERMISSION_DENIED, UNKNOWN_ENVOY)
        for label, snapshot in self._xds_stream.snapshots.items():
            if len(self._xds_stream.snapshots) > 1 and self._log_name != tap.tap_log_name(label):
                continue  # An Envoy for a whole host has a log for each of its proxies.
            for service in filter(self._xds_server.taps.filters_of, snapshot.service_refs):
                self._xds_server.taps.publish(
                    service, list(tap.parse_requests(snapshot.proxy_id, entries[:MAX_LOG_ENTRIES]))
                )

    def on_half_close(self) -> None:
        """Finish the call."""
        self._call.finish()

    def on_close(self) -> None:
        """Do nothing: there is nothing to release."""
