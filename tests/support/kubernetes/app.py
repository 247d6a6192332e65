"""A service for Pods: answers every request with a text. `app.py PORTS TEXT` runs it, `ask` sends it a request.

`/slow` takes a moment. On any port but the first, the response also names the port.
"""

from __future__ import annotations

import http.client
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

APP = Path(__file__)


class Handler(BaseHTTPRequestHandler):
    """Handles the service's requests."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1  # Send each response whole: a second piece would wait 40 ms for an ACK.

    def do_GET(self) -> None:
        """Respond to any path."""
        if self.path == "/slow":
            time.sleep(0.2)
        port = self.connection.getsockname()[1]
        body = (sys.argv[2] if port == PORTS[0] else f"{sys.argv[2]} at {port}").encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


def ask(port: int, path: str = "/", host: str = "127.0.0.1") -> str:
    """Return the response to a request. Raises AssertionError for an error."""
    connection = http.client.HTTPConnection(host, port, timeout=20)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read().decode()
        assert response.status == 200, f"{response.status}: {body}"
        return body
    finally:
        connection.close()


if __name__ == "__main__":
    PORTS = [int(port) for port in sys.argv[1].split(",")]
    for number in PORTS[1:]:
        threading.Thread(target=ThreadingHTTPServer(("", number), Handler).serve_forever, daemon=True).start()
    ThreadingHTTPServer(("", PORTS[0]), Handler).serve_forever()
