"""A request that the fast path accepts is the same request to llhttp, and ends at the same byte.

Whatever the fast path does not accept goes to aiohttp, so it may reject anything.
"""

import httptools

from agent.http.transport.heads import plain_head

SEEDS = [
    b"GET /v1/health/service/web?passing&index=7 HTTP/1.1\r\nHost: localhost:8500\r\nAccept-Encoding: gzip\r\n\r\n",
    b"PUT /v1/kv/a%20b HTTP/1.1\r\nHost: a\r\nX-Consul-Token:\tsecret \r\nContent-Length: 5\r\n\r\nhello",
    b"DELETE /v1/kv/\xc3\xa9?recurse HTTP/1.1\r\nhost: a\r\nConnection: keep-alive\r\nEmpty:\r\n\r\n",
    b"POST /v1/query HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
    b"POST /v1/txn HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: keep-alive\r\nContent-Length: 2\r\n\r\n[]",
    b"GET / HTTP/1.1\r\nHost: a\r\nConnection: keep-alive\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n",
    b"GET /?a#b HTTP/1.1\r\nHost: a\r\nProxy-Connection: keep-alive\r\nContent-Length: 00\r\nX: close\r\n\r\n",
    b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\nConnection: Close\r\nContent-Length: 1\r\n\r\na",
    b"PUT /a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\na",
]


class Reference:
    """What llhttp reads in some bytes."""

    def __init__(self, data: bytes) -> None:
        self.target = b""
        self.headers: list[tuple[str, str]] = []
        self.body = b""
        self.complete = 0
        self.keeps_alive = False
        self.parser = httptools.HttpRequestParser(self)
        self.parser.feed_data(data)

    def on_url(self, target: bytes) -> None:
        self.target += target

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((name.decode().lower(), value.decode().rstrip(" \t")))

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.complete += 1
        self.keeps_alive = self.parser.should_keep_alive()


def check(data: bytes) -> bool:
    request = plain_head(data)
    if request is None:
        return False
    body = data[request.end :][: request.length].ljust(request.length)
    line, _, rest = data[: request.end].partition(b"\r\n")
    # Go accepts bytes beyond ASCII in a target, and llhttp does not.
    escaped = b"".join(b"%c" % byte if byte < 128 else b"%%%02X" % byte for byte in line)
    reference = Reference(escaped + b"\r\n" + rest + body)
    assert (reference.complete, reference.body, reference.keeps_alive) == (1, body, not request.is_last)
    assert request.method.encode() == reference.parser.get_method()
    assert request.target.encode() == reference.target
    assert [(name.lower(), value) for name, value in request.headers.items()] == reference.headers
    return True
