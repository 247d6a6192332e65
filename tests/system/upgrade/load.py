"""Requests made while agents are replaced: keys are written and read, services found, calls made in the mesh."""

import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dnslib import DNSRecord

from tests.support.process import Agent


class Load:
    """Threads that send requests to one agent and never retry.

    `others` are further actions for each round, by name; each raises OSError or AssertionError when it fails.
    Keys are written below `prefix`.
    """

    def __init__(self, agent: Agent, others: dict[str, Callable[[], None]] | None = None, prefix: str = "load") -> None:
        self.written: dict[str, bytes] = {}
        self.failed: list[str] = []
        self.counts: Counter[str] = Counter()
        """Attempts, by what was done."""
        self.longest = 0.0
        self._agent = agent
        self._prefix = prefix
        self._others = others or {}
        self._ending = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(number,)) for number in range(3)]

    def _run(self, thread: int) -> None:
        number = 0
        while not self._ending.wait(0.1):
            number += 1
            key, value = f"{self._prefix}/{self._agent.folder.name}/{thread}/{number}", b"%d" % number
            if self._try("write", lambda: self._ask("PUT", f"/v1/kv/{key}", value, b"true")):  # noqa: B023
                self.written[key] = value
                self._try("read", lambda: self._ask("GET", f"/v1/kv/{key}?raw&consistent", None, value))  # noqa: B023
            self._try(
                "health", lambda: self._ask("GET", "/v1/health/service/consul?passing", None, b'"Service":"consul"')
            )
            for what, do in self._others.items():
                self._try(what, do)

    def _ask(self, method: str, path: str, body: bytes | None, wanted: bytes) -> None:
        status, said = self._agent.request(method, path, body)
        assert status == 200 and wanted in said, f"{method} {path}: {status} {said[:200]!r}"

    def _try(self, what: str, do: Callable[[], None]) -> bool:
        began = time.monotonic()
        self.counts[what] += 1
        try:
            do()
        except (OSError, AssertionError) as error:
            self.failed.append(f"{what} after {time.monotonic() - began:.2f} s: {error!r}")
            return False
        finally:
            self.longest = max(self.longest, time.monotonic() - began)
        return True

    def go_on(self, attempts: int = 50) -> None:
        """Wait until `attempts` more attempts have been made."""
        wanted = self.counts.total() + attempts
        self._agent.until(lambda: self.counts.total() >= wanted)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Send requests until the block ends."""
        for thread in self._threads:
            thread.start()
        try:
            yield
        finally:
            self._ending.set()
            for thread in self._threads:
                thread.join()

    def __str__(self) -> str:
        figures = ", ".join(f"{count} {what}" for what, count in self.counts.items())
        return f"{figures}; {len(self.failed)} failed, the longest took {self.longest:.2f} s"


def look_up(agent: Agent, name: str) -> None:
    """Ask an agent's DNS for the addresses of a service, which it must have."""
    answer = DNSRecord.parse(DNSRecord.question(name).send("127.0.0.1", agent.ports["dns"], tcp=True, timeout=60))
    assert answer.rr, f"no address of {name}: {answer.header}"


def call(port: int) -> None:
    """Call an echo service at a local port."""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        connection.sendall(b"hello")
        assert connection.recv(100) == b"hello", "the call was refused"
