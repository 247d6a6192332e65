"""Clients that keep working while servers change: each writes its key, reads it back, and tries elsewhere after errors.

Every operation has to succeed in the end, and every read has to return what the client wrote last.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.support.load import ask
from tests.support.netns import Host
from tests.support.servers import Cluster

CLIENTS = 4
TIMEOUT = 40.0
"""Seconds for which a client repeats one operation before it counts as failed."""
ROUNDS_BETWEEN = 20
"""Operations of every client that must succeed between two steps of a change."""


class PersistentClients:
    """Threads that write and read back, each its own key, through the servers in `addresses` (which may change)."""

    def __init__(self, host: Host, addresses: list[str]) -> None:
        self.addresses = addresses
        self.requests = 0
        self.failed_requests: list[str] = []
        self.longest = 0.0
        self.rounds = [0] * CLIENTS
        self._host = host
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._failures: list[BaseException] = []
        self._threads = [threading.Thread(target=self._run, args=(number,)) for number in range(CLIENTS)]

    def start(self) -> None:
        """Start the threads."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop the threads."""
        self._stopping.set()
        for thread in self._threads:
            thread.join(2 * TIMEOUT)

    def check(self) -> None:
        """Raise any error that a client has recorded."""
        if self._failures:
            raise self._failures[0]

    def wait_for_rounds(self, count: int = ROUNDS_BETWEEN) -> None:
        """Wait until every client has done that many more rounds."""
        wanted = [done + count for done in self.rounds]
        deadline = time.monotonic() + 4 * TIMEOUT
        while any(done < aim for done, aim in zip(self.rounds, wanted, strict=True)):
            self.check()
            assert time.monotonic() < deadline, f"the clients do not get on: {self.rounds}, wanted {wanted}"
            time.sleep(0.02)

    def summary(self) -> str:
        """One line with the figures."""
        return (
            f"{self.requests} requests, {len(self.failed_requests)} of them failed and were repeated with success; "
            f"longest pause of one operation {self.longest:.2f} s"
        )

    def _run(self, client: int) -> None:
        try:
            with self._host.inside():
                while not self._stopping.is_set():
                    self._round(client)
                    self.rounds[client] += 1
                    self._stopping.wait(0.01)
        except BaseException as error:
            self._failures.append(error)

    def _round(self, client: int) -> None:
        key, value = f"/v1/kv/client/{client}", b"%d" % self.rounds[client]
        self._persist(client, lambda address: ask(address, "PUT", key, value, 10) == (200, b"true"))
        read = f"{key}?raw&consistent"

        def same(address: str) -> bool:
            status, body = ask(address, "GET", read, None, 10)
            assert status != 200 or body == value, f"client {client} wrote {value!r} and then read {body!r}"
            assert status != 404, f"client {client} wrote {value!r} and then found nothing"
            return status == 200

        self._persist(client, same)

    def _persist(self, client: int, attempt: Callable[[str], bool]) -> None:
        began = time.monotonic()
        tries = 0
        while True:
            addresses = list(self.addresses)
            address = addresses[(client + self.rounds[client] + tries) % len(addresses)]
            tries += 1
            try:
                problem = "" if attempt(address) else "status"
            except OSError as error:
                problem = type(error).__name__
            took = time.monotonic() - began
            with self._lock:
                self.requests += 1
                if problem:
                    self.failed_requests.append(problem)
                else:
                    self.longest = max(self.longest, took)
                    return
            assert took < TIMEOUT, f"no success in {took:.0f} s and {tries} requests, last at {address}: {problem}"
            time.sleep(0.01)


@contextmanager
def under_load(cluster: Cluster) -> Iterator[PersistentClients]:
    """Run a cluster, and clients that write through all of its servers. Failures include the servers' logs."""
    clients = PersistentClients(cluster.clients, [server.host for server in cluster.servers])
    try:
        cluster.start()
        clients.start()
        clients.wait_for_rounds()
        yield clients
    except AssertionError as error:
        raise AssertionError(f"{error}\n{cluster.logs()}") from error
    finally:
        clients.stop()
        cluster.stop()
