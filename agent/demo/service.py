"""The program behind every service of the demo: an HTTP server that greets, and calls its upstreams."""

import argparse
import math
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError


def _fetch(url: str) -> tuple[bool, str]:
    """Return whether a request succeeded, and the response or the error."""
    try:
        with send(Request("GET", url), 3) as response:
            return response.status == 200, response.read().decode()
    except ExchangeError as error:
        return False, str(error)


def _respond(options: argparse.Namespace) -> tuple[int, str]:
    time.sleep(options.delay * random.lognormvariate(0, 0.5))
    results = [_fetch(url) for url in options.upstream]
    if not results:
        return 200, f"hello from {options.name}"
    status = 200 if all(has_succeeded for has_succeeded, _ in results) else 502
    return status, f"{options.name} got: " + ", ".join(text for _, text in results)


def _send_requests(url: str, rate: float) -> None:
    """Send about `rate` requests a second forever, in slow waves."""
    phase = random.uniform(0, math.tau)
    while True:
        _fetch(url)
        time.sleep(random.expovariate(rate * (1 + 0.4 * math.sin(phase + time.monotonic() / 30))))


def main() -> None:
    """Serve until the process is terminated."""
    parser = argparse.ArgumentParser()
    parser.add_argument("name")
    parser.add_argument("port", type=int)
    parser.add_argument("--upstream", action="append", default=[], help="a URL to call for each request")
    parser.add_argument("--load", action="append", default=[], nargs=2, help="a URL, and its requests a second")
    parser.add_argument("--delay", type=float, default=0.0, help="the median seconds before a response")
    options = parser.parse_args()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, text = (200, "ok") if self.path == "/health" else _respond(options)
            self.send_response(status)
            self.send_header("Content-Length", str(len(text.encode())))
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, format: str, *args: object) -> None:
            pass

    for url, rate in options.load:
        threading.Thread(target=_send_requests, args=(url, float(rate)), daemon=True).start()
    ThreadingHTTPServer(("127.0.0.1", options.port), Handler).serve_forever()


if __name__ == "__main__":
    main()
