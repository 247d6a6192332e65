"""A collector of spans in the formats of OpenTelemetry, Zipkin and Datadog."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

import msgpack


class Span(NamedTuple):
    """A span, with the service that has reported it."""

    trace: object
    service: str
    name: str
    url: str


class Collector(ThreadingHTTPServer):
    """Receives spans on loopback; a context manager."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.bodies: list[tuple[str, bytes]] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def list_spans(self) -> list[Span]:
        """Return all sampled spans so far."""
        readers = {"/v1/traces": _read_otlp, "/api/v2/spans": _read_zipkin, "/v0.4/traces": _read_datadog}
        return [span for path, body in list(self.bodies) if path in readers for span in readers[path](body)]


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        if self.headers["Transfer-Encoding"]:
            while size := int(self.rfile.readline(), 16):
                body += self.rfile.read(size)
                self.rfile.readline()
            self.rfile.readline()
        assert isinstance(self.server, Collector)
        self.server.bodies.append((self.path, body))
        response = b"{}" if self.path.startswith("/v0") else b""
        self.send_response(200)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_: object) -> None:
        """Suppress logging."""


def _read_zipkin(body: bytes) -> Iterator[Span]:
    for span in json.loads(body):
        yield Span(span["traceId"], span["localEndpoint"]["serviceName"], span["name"], span["tags"]["http.url"])


def _read_datadog(body: bytes) -> Iterator[Span]:
    """Datadog's agent also gets the traces that are not sampled."""
    for spans in msgpack.unpackb(body):
        if spans[0]["metrics"]["_sampling_priority_v1"] > 0:
            yield from (Span(x["trace_id"], x["service"], x["resource"], x["meta"]["http.url"]) for x in spans)


def _read_otlp(body: bytes) -> Iterator[Span]:
    """Read an ExportTraceServiceRequest."""
    for resource_spans in _list_fields(body, 1):
        service = _read_attributes(_list_fields(resource_spans, 1)[0], 1)["service.name"]
        for span in (span for scope in _list_fields(resource_spans, 2) for span in _list_fields(scope, 2)):
            url = _read_attributes(span, 9)["http.url"]
            yield Span(_list_fields(span, 1)[0], service, _list_fields(span, 5)[0].decode(), url)


def _read_attributes(message: bytes, number: int) -> dict[str, str]:
    pairs = ((_list_fields(pair, 1)[0], b"".join(_list_fields(pair, 2))) for pair in _list_fields(message, number))
    return {key.decode(): b"".join(_list_fields(value, 1)).decode() for key, value in pairs}


def _list_fields(message: bytes, wanted: int) -> list[bytes]:
    """Return the length-delimited fields of a protobuf message that have a number."""
    at, found = 0, []

    def read_number() -> int:
        nonlocal at
        value = shift = 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while at < len(message):
        number, kind = divmod(read_number(), 8)
        if kind == 0:
            read_number()
            continue
        size = read_number() if kind == 2 else 8 if kind == 1 else 4
        if kind == 2 and number == wanted:
            found.append(message[at : at + size])
        at += size
    return found
