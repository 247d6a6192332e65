"""gRPC checks: the standard `grpc.health.v1.Health/Check` over HTTP/2, with or without TLS."""

import asyncio
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from h2.exceptions import ProtocolError

from agent.checks.dial import DialError
from agent.checks.http import USER_AGENT
from agent.checks.http2 import run_exchange
from agent.checks.probe import ProbeContext, Result, probe_timeout
from model.codec.protobuf import UINT64, Message, ProtobufError
from model.go.errors import split_address
from model.kinds import CRITICAL, PASSING
from model.structs.catalog import CheckType
from rpc.grpc.client_connection import create_http2_client
from rpc.grpc.frames import ServerFrameFilter

SERVING = 1
_SERVING_STATUSES = {0: "UNKNOWN", 2: "NOT_SERVING", 3: "SERVICE_UNKNOWN"}
_UNIX = "unix:"
MAX_MESSAGE = 65536
_MAX_TIMEOUT_VALUE = 99_999_999
_STATUS_NAMES = (
    *("OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists"),
    *("PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented"),
    *("Internal", "Unavailable", "DataLoss", "Unauthenticated"),
)
_STATUS_OF_HTTP = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14}


class _HealthCheck(NamedTuple):
    service: str = ""
    status: int = 0


_REQUEST = Message(_HealthCheck, service=1)
_RESPONSE = Message(_HealthCheck, status=(1, UINT64))


def encode_request(service: str) -> bytes:
    """Encode a `HealthCheckRequest` with gRPC's prefix."""
    message = _REQUEST.encode(_HealthCheck(service))
    return b"\x00" + len(message).to_bytes(4, "big") + message


def decode_response(data: bytes) -> int:
    """Decode the status of a `HealthCheckResponse` with gRPC's prefix. Raises ProtobufError."""
    if len(data) < 5 or data[0] != 0 or len(data) != 5 + int.from_bytes(data[1:5], "big"):
        raise ProtobufError("not one uncompressed message")
    return _RESPONSE.decode(data[5:]).status


def format_status(code: int, description: str) -> str:
    """Format a failed call as Go's gRPC does."""
    name = _STATUS_NAMES[code] if code < len(_STATUS_NAMES) else f"Code({code})"
    return f"rpc error: code = {name} desc = {description}"


class HealthCall:
    """One call of `Health/Check`. Sans-IO; `problem` is "" once the server has reported SERVING."""

    def __init__(self, address: str, service: str, secure: bool, seconds: float, server_name: str = "") -> None:
        # An unusual header must not make a healthy service critical.
        self._connection = create_http2_client("latin-1")
        self._connection.config.validate_inbound_headers = False
        authority = server_name or (f"localhost{address}" if address.startswith(":") else address)
        self._headers = [
            (":method", "POST"),
            (":scheme", "https" if secure else "http"),
            (":path", "/grpc.health.v1.Health/Check"),
            (":authority", authority),
            ("content-type", "application/grpc"),
            ("user-agent", USER_AGENT),
            ("te", "trailers"),
            ("grpc-timeout", f"{min(max(1, round(seconds * 1000)), _MAX_TIMEOUT_VALUE)}m"),
        ]
        self._frame_filter = ServerFrameFilter(1)
        self._service = service
        self._target = f"{address}/{service}" if service else address
        self._response = bytearray()
        self._response_headers: dict[str, str] = {}
        self.is_finished = False
        self.problem = format_status(14, "the connection closed")

    def start(self) -> bytes:
        """Return the connection preface and the request."""
        connection = self._connection
        connection.initiate_connection()
        connection.send_headers(1, self._headers)
        connection.send_data(1, encode_request(self._service), end_stream=True)
        return connection.data_to_send()

    def receive(self, data: bytes) -> bytes:
        """Handle received bytes; returns the bytes to send."""
        try:
            for event in self._connection.receive_data(self._frame_filter.filter_frames(data)):
                self._handle_event(event)
        except ProtocolError as error:
            self.connection_lost(f"error reading from server: http2: {error}")
        return self._connection.data_to_send()

    def connection_lost(self, reason: str) -> None:
        """Fail the call because the connection is closed."""
        self._finish(format_status(14, f'connection error: desc = "{reason}"'))

    def _handle_event(self, event: Event) -> None:
        if isinstance(event, ResponseReceived | TrailersReceived):
            self._response_headers.update({str(name): str(value) for name, value in event.headers or ()})
        elif isinstance(event, DataReceived):
            self._response += event.data or b""
            self._connection.acknowledge_received_data(event.flow_controlled_length or 0, event.stream_id or 1)
            if len(self._response) > MAX_MESSAGE:
                self._finish(format_status(8, f"grpc: received message larger than max ({MAX_MESSAGE})"))
        elif isinstance(event, StreamEnded):
            self._finish(self._evaluate_response())
        elif isinstance(event, StreamReset):
            code = int(event.error_code or 0)
            self._finish(format_status(13, f"stream terminated by RST_STREAM with error code: {code}"))
        elif isinstance(event, ConnectionTerminated):
            self.connection_lost("received goaway and there are no active streams")

    def _finish(self, problem: str) -> None:
        if not self.is_finished:
            self.is_finished, self.problem = True, problem

    def _evaluate_response(self) -> str:
        """Return the error in the complete response; "" if the service is healthy."""
        http_status, content_type = (
            self._response_headers.get(":status", ""),
            self._response_headers.get("content-type", ""),
        )
        code = self._response_headers.get("grpc-status", "")
        is_grpc = http_status == "200" and content_type.lower().startswith("application/grpc")
        if not code.isdecimal() or (code == "0" and not is_grpc):
            number = int(http_status) if http_status.isdecimal() else 0
            if number == 200:
                return format_status(2, f'received unexpected content-type "{content_type}"')
            phrase = HTTPStatus(number).phrase if number in set(HTTPStatus) else ""
            text = f"unexpected HTTP status code received from server: {http_status} ({phrase})"
            return format_status(_STATUS_OF_HTTP.get(number, 2), text)
        if code != "0":
            return format_status(int(code[:6]), unquote(self._response_headers.get("grpc-message", "")))
        try:
            status = decode_response(bytes(self._response))
        except ProtobufError as error:
            return format_status(13, f"grpc: failed to unmarshal the received message: {error}")
        if status == SERVING:
            return ""
        return f"gRPC {self._target} serving status: {_SERVING_STATUSES.get(status, status)}"


def _is_socket(address: str) -> bool:
    """Return whether an address is `unix:PATH`, whose slashes are escaped, and not a port of the host `unix`."""
    return address.startswith(_UNIX) and not address.removeprefix(_UNIX).isdecimal()


async def probe_grpc(check: CheckType, tools: ProbeContext) -> Result:
    """Run a gRPC check once; the part of the target after the first `/` is the name of the service."""
    address, _, service = check.grpc.partition("/")
    seconds = probe_timeout(check)
    server_name = tools.server_name(check, "") if check.grpc_use_tls else ""
    path = Path(unquote(address.removeprefix(_UNIX))) if _is_socket(address) else None
    call = HealthCall(address, service, check.grpc_use_tls, seconds, server_name or ("localhost" if path else ""))
    try:
        tls = None
        if check.grpc_use_tls:
            tls = await tools.compose_tls(check, "localhost" if path else split_address(address)[0], "h2")
        async with asyncio.timeout(seconds):
            await run_exchange(call, path or address, tls)
    except TimeoutError:
        return CRITICAL, format_status(4, "context deadline exceeded")
    except (DialError, OSError, ValueError) as error:
        is_tls_error = isinstance(error, DialError) and error.tls
        reason = "authentication handshake failed:" if is_tls_error else "Error while dialing"
        return CRITICAL, format_status(14, f'connection error: desc = "transport: {reason} {error}"')
    if call.problem:
        return CRITICAL, call.problem
    return PASSING, f"gRPC check {check.grpc}: success"
