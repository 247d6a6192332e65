"""A service in a process of its own, which a test can kill: `python program.py NAME PORT`.

It names itself in the header `x-from`, and writes the path of each request to its output. `/slow` takes a tenth of a
second, `/break` and `/mend` decide whether the others get status 500, and `/drop` closes the connection without a
response. `/forward/NAME` responds as if it passed on the response of a sidecar that could not reach the service NAME.
"""

import sys
import time
from socketserver import StreamRequestHandler, ThreadingTCPServer


class Handler(StreamRequestHandler):
    """Responds to the requests of one connection."""

    is_broken = False

    def handle(self) -> None:
        while len(request := self.rfile.readline().split()) > 1:
            while self.rfile.readline().strip():
                pass
            path, headers = request[1].decode(), f"Content-Length: 0\r\nx-from: {sys.argv[1]}\r\n"
            sys.stdout.write(f"{path}\n")
            sys.stdout.flush()
            if path == "/drop":
                return
            if path == "/slow":
                time.sleep(0.1)
            Handler.is_broken = {"/break": True, "/mend": False}.get(path, Handler.is_broken)
            status = 500 if Handler.is_broken else 200
            if path.startswith("/forward/"):
                status, headers = 503, f"{headers}x-lictor-undelivered: {path[9:]}\r\n"
            self.wfile.write(f"HTTP/1.1 {status} -\r\n{headers}\r\n".encode())


if __name__ == "__main__":
    ThreadingTCPServer.allow_reuse_address = ThreadingTCPServer.daemon_threads = True
    ThreadingTCPServer.request_queue_size = 128
    ThreadingTCPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
