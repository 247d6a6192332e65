"""The steps of the guides that several tests on `Machine`s share."""

import re
import socket
import sys
import threading

from tests.support.tools import ROOT

APPLICATION = f"{sys.executable} -m http.server -b 127.0.0.1 8000 >/dev/null 2>&1 &"


def read_commands(page):
    """The commands of a page with their hosts, by section."""
    sections = re.split(r"^## (.*)$", (ROOT / page).read_text(), flags=re.MULTILINE)[1:]
    found = (re.findall(r"^(host\d)\$ (.*)$", text, re.MULTILINE) for text in sections[1::2])
    return dict(zip(sections[::2], found, strict=True))


class Calls:
    """Calls `api` through the sidecar of `web`, ten times a second."""

    def __init__(self, machine):
        self.successes, self.failures, self.step = 0, [], ""
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(machine,), daemon=True)
        self._thread.start()

    def _run(self, machine):
        with machine.host.inside():
            while not self._stopped.wait(0.1):
                try:
                    with socket.create_connection(("127.0.0.1", 9191), 20) as connection:
                        connection.sendall(b"GET / HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n")
                        status = connection.makefile("rb").read().partition(b"\r\n")[0]
                except OSError as error:
                    status = repr(error).encode()
                if b" 200 " in status:
                    self.successes += 1
                else:
                    self.failures.append((self.step, status))

    def stop(self):
        self._stopped.set()
        self._thread.join()


def connect_peers(accepting, dialling, name="peer"):
    token = accepting.type(f"lictor peering generate-token -name={name}").strip()
    dialling.type(f"lictor peering establish -name={name} -peering-token={token}")
    dialling.until(f"lictor peering read -name={name}", "ACTIVE")
