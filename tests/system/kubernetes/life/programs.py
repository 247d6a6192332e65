"""The programs of the story's Pods: `programs.py serve`, and `programs.py call FILE HOST PATH ...`."""

import http.client
import http.server
import itertools
import os
import signal
import sys
import threading
import time


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.send_header("Pod", os.uname().nodename)
        self.end_headers()

    def log_message(self, *_):
        pass


_ports = itertools.count(2000)
"""For a port that is used again, the kernel may remember a Pod of a dead node."""


def call(file, host, path):
    """Append the start of a call, its path, and its status or error to a file."""
    start = time.time()
    connection = http.client.HTTPConnection(host, timeout=15, source_address=("", next(_ports)))
    try:
        connection.request("GET", path)
        result = connection.getresponse().status
    except (OSError, http.client.HTTPException) as error:
        result = type(error).__name__
    finally:
        connection.close()
    os.write(file, f"{start} {path} {result}\n".encode())


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    if sys.argv[1] == "serve":
        threading.Thread(target=http.server.ThreadingHTTPServer(("", 8081), Handler).serve_forever).start()
        http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
    log = os.open(sys.argv[2], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    for _ in range(4000):
        for called in sys.argv[4:]:
            threading.Thread(target=call, args=(log, sys.argv[3], called)).start()
        time.sleep(0.5)
