"""Requests to a recorded mesh, as its callers make them, and what these see."""

from __future__ import annotations

import ctypes
import http.client
import json
import os
import re
import socket
import ssl
import struct
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import h2.connection
import h2.events
from h2.config import H2Configuration

from tests.system.mesh.replay.mesh import HERE, Mesh

Step = dict[str, Any]
Seen = dict[str, Any]
Response = tuple[int | str, dict[str, str], bytes]
Kept = dict[str, http.client.HTTPConnection]
"""The connection that a caller keeps, if it has one, as "connection"."""

_CHANGING = ("date", "x-envoy-upstream-service-time")
"""Headers with unpredictable values."""


def dial(mesh: Mesh, step: Step) -> socket.socket:
    """Connect to a port by its name; with TLS to a host, or with a service's certificate."""
    host, port = step.get("address", HERE), mesh.port(step.get("to") or step["tcp"])
    if "virtual" in step:  # The address that a service has for redirected connections.
        instances = json.loads(mesh.api("GET", f"/v1/catalog/connect/{step['virtual']}")[1])
        host, port = instances[0]["ServiceTaggedAddresses"]["consul-virtual"]["Address"], 80
    set_user = ctypes.CDLL(None).setfsuid  # Redirection depends on the user who opens the connection.
    set_user(step.get("user", os.geteuid()))
    try:
        connection = socket.create_connection((host, port), step.get("timeout", 15))
    finally:
        set_user(os.geteuid())
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return _secure(mesh, step, connection) if "tls" in step or "as" in step else connection


def _secure(mesh: Mesh, step: Step, connection: socket.socket) -> ssl.SSLSocket:
    roots, certificate = mesh.certificate(step.get("as", "any"))
    context = ssl.create_default_context(cafile=roots)
    context.check_hostname = False
    if "as" in step:
        context.load_cert_chain(certificate)
    if "version" in step:
        context.minimum_version = context.maximum_version = ssl.TLSVersion[step["version"]]
    host = step.get("tls")
    secured = context.wrap_socket(connection, server_hostname=host or "any")
    names = {name.rstrip(".") for name in _names(secured, "DNS")}
    if host and not {host, "*." + host.split(".", 1)[1]} & names:
        raise ssl.SSLCertVerificationError(f"for {sorted(names)}")
    return secured


def _names(connection: socket.socket, kind: str) -> list[str]:
    """List the other side's names of a kind, such as DNS or URI."""
    assert isinstance(connection, ssl.SSLSocket)
    certificate: Any = connection.getpeercert()
    return [value for key, value in certificate["subjectAltName"] if key == kind]


def _http1(mesh: Mesh, step: Step, number: int, kept: Kept) -> Response:
    connection = kept.pop("connection", None) or http.client.HTTPConnection(HERE)
    connection.sock = connection.sock or dial(mesh, step)
    headers = {name: value.replace("${n}", str(number)) for name, value in step.get("headers", {}).items()}
    path = step.get("path", "/").replace("${n}", str(number))
    try:
        connection.request(step.get("method", "GET"), path, step.get("body"), headers)
        response = connection.getresponse()
        kept["connection"] = connection
        return response.status, {name.lower(): value for name, value in response.getheaders()}, response.read()
    except (OSError, http.client.HTTPException):
        connection.close()
        kept.clear()
        raise


def _http2(mesh: Mesh, step: Step, number: int, kept: Kept) -> Response:
    """Make a request with HTTP/2, or a call with gRPC, over a connection of its own."""
    is_grpc = "grpc" in step
    headers = {"host": "test"} | step.get("headers", {})
    head = [
        (":method", "POST" if is_grpc else step.get("method", "GET")),
        (":scheme", "http"),
        (":path", step["grpc"] if is_grpc else step.get("path", "/")),
        (":authority", headers.pop("host")),
    ]
    head += [("content-type", "application/grpc"), ("te", "trailers")] if is_grpc else []
    protocol = h2.connection.H2Connection(H2Configuration(header_encoding="latin1"))
    protocol.initiate_connection()
    protocol.send_headers(1, head + [(name.lower(), value) for name, value in headers.items()], end_stream=not is_grpc)
    if is_grpc:
        protocol.send_data(1, struct.pack(">BI", 0, 0), end_stream=True)
    got: dict[str, str] = {}
    body = b""
    with dial(mesh, step) as connection:
        connection.sendall(protocol.data_to_send())
        while data := connection.recv(65536):
            for event in protocol.receive_data(data):
                if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                    got |= {str(name): str(value) for name, value in event.headers}
                elif isinstance(event, h2.events.DataReceived):
                    body += event.data
                    protocol.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
                    return int(got.get(":status", 0)), got, body[5:] if is_grpc else body
            connection.sendall(protocol.data_to_send())
    return 0, got, body


class _Callers:
    """Callers that make the same request, each over a connection that it keeps, and the tally of who answered."""

    def __init__(self, mesh: Mesh, step: Step) -> None:
        self.tally: Counter[str] = Counter()
        self._mesh, self._step = mesh, step
        self._send = _http2 if "grpc" in step or step.get("http") == 2 else _http1
        self._kept: list[Kept] = [{} for _ in range(step.get("parallel", 1))]

    def ask(self, number: int) -> Response:
        """Make one request; without a response, the status is a word."""
        kept = self._kept[number % len(self._kept)]
        response: Response
        try:
            response = self._send(self._mesh, self._step, number, kept)
        except (OSError, http.client.HTTPException) as error:
            reasons: dict[type[Exception], str] = {
                ssl.SSLCertVerificationError: "certificate",
                TimeoutError: "time-out",
            }
            response = reasons.get(type(error), "closed"), {}, b""
        status, headers, _ = response
        self.tally[str(headers.get("x-instance") if status == 200 else status)] += 1
        if self._step.get("fresh"):
            self._close(kept)
        return response

    def close(self) -> None:
        for kept in self._kept:
            self._close(kept)

    @staticmethod
    def _close(kept: Kept) -> None:
        if (connection := kept.pop("connection", None)) is not None:
            connection.close()


def ask(mesh: Mesh, step: Step, change: Callable[[Mesh, Step], object]) -> Seen:
    """Make one request, or several in sequence or in parallel, and return the outcome.

    With `meanwhile` the change is made during a steady stream of requests, none of which may be lost.
    """
    told = step.get("told", {})
    for app in mesh.apps.values():
        app.expect(told.get(app.name, {}))
    callers = _Callers(mesh, step)
    try:
        if "meanwhile" in step:
            lost = []
            for number in range(300):
                status, headers, body = callers.ask(number)
                if status != 200 or headers.get("x-instance") not in mesh.apps:
                    lost.append(f"request {number}: {status} {body.decode(errors='replace')[:200]}")
                if number == 100:
                    change(mesh, step["meanwhile"])
                time.sleep(0.005)
            return {"lost": len(lost)} | ({"first": lost[0]} if lost else {})
        if "parallel" in step:
            with ThreadPoolExecutor(step["parallel"]) as pool:
                responses = list(pool.map(callers.ask, range(step["parallel"])))
        else:
            responses = [callers.ask(number) for number in range(step.get("count", 1))]
    finally:
        callers.close()
    if step.get("distinct"):
        return {"distinct": len(callers.tally)}
    if "count" in step or "parallel" in step:
        return {"tally": dict(sorted(callers.tally.items()))}
    tries = {"tries": {name: mesh.apps[name].requests for name in told}} if told else {}
    return _describe(mesh, step, responses[0]) | tries


def _describe(mesh: Mesh, step: Step, response: Response) -> Seen:
    """Describe what the application and its caller received, limited to what the step asks for."""
    status, headers, body = response
    seen: Seen = {"status": status}
    try:
        request = json.loads(body)
        seen |= {"from": "<any>" if step.get("any") else request["from"], "path": request["path"]}
        if "look" in step:
            arrived = request["headers"]
            names = arrived if step["look"] == "all" else step["look"]
            seen["saw"] = {name: mesh.clean(arrived[name]) if arrived.get(name) else None for name in names}
    except (ValueError, KeyError, TypeError):
        seen["text"] = mesh.clean(body.decode(errors="replace"))[:120]
    if "answer" in step:
        seen["answer"] = {
            name: "<any>" if name in headers and name in _CHANGING else mesh.clean(headers.get(name) or "") or None
            for name in step["answer"]
        }
    if "grpc" in step:
        seen["grpc"] = headers.get("grpc-status")
    return seen


def greet(mesh: Mesh, step: Step) -> Seen:
    """Connect and send hello; return who answered and whether it was echoed. `hold` opens that many at once."""
    tally: Counter[str] = Counter()
    held = [dial(mesh, step | {"timeout": 3}) for _ in range(step.get("hold", 0))]
    name, got, peer = None, b"", None
    for number in range(len(held) or step.get("count", 1)):
        got = b""
        try:
            connection = held[number] if held else dial(mesh, step)
            connection.sendall(b"hello\n")
            while not got.endswith(b"hello\n") and (data := connection.recv(1000)):
                got += data
            if "as" in step:
                peer = [mesh.clean(uri) for uri in _names(connection, "URI")]
            if not held:
                connection.close()
        except OSError:
            pass
        name = match[0].decode() if (match := re.match(rb"[\w-]+", got)) else None
        tally[str(name)] += 1
    for connection in held:
        connection.close()
    if "count" in step or held:
        return {"tally": dict(sorted(tally.items()))}
    return {"from": name, "echo": got.endswith(b"hello\n")} | ({"peer": peer} if peer and name else {})


def send_bytes(mesh: Mesh, step: Step) -> Seen:
    """Send raw bytes; return the status of each response, and which requests reached an application."""
    for app in mesh.apps.values():
        app.expect(step.get("told", {}).get(app.name, {}))
    got, closed = b"", True
    with dial(mesh, step) as connection:
        connection.settimeout(5 if step.get("closes") else 0.7)
        try:
            for part in step["raw"]:
                text, times = (part["bytes"], part["times"]) if isinstance(part, dict) else (part, 1)
                connection.sendall(text.encode("latin1") * times)
            while data := connection.recv(65536):
                got += data
        except TimeoutError:
            closed = False
        except OSError:
            pass
    seen: Seen = {
        "answers": [int(status) for status in re.findall(rb"HTTP/1\.[01] (\d{3}) ", got)],
        "reached": [request for app in mesh.apps.values() for request in app.seen],
    }
    return seen | ({"closed": closed} if step.get("closes") else {})
