"""Callers that send requests to a service at a steady rate and record every failure."""

from __future__ import annotations

import http.client
import threading
import time
from collections import Counter
from typing import NamedTuple

TIMEOUT = 15.0
"""Seconds after which a request counts as failed; requests to a restarting process may take a while."""


class Failure(NamedTuple):
    """A failed request: seconds since the load began, and the outcome."""

    at: float
    what: str


class SteadyLoad:
    """Sends `rate` requests per second to a port of 127.0.0.1; a context manager.

    Half of the callers keep their connection; the others open a new one each time. Requests are not retried, with the
    exception that every HTTP client makes: a reused connection that closes before any of the response arrives is
    assumed to have been closed while idle.
    """

    def __init__(self, port: int, rate: float = 60.0, callers: int = 4, path: str = "/") -> None:
        self.failures: list[Failure] = []
        self.senders: Counter[str] = Counter()
        """Who answered, by the header `x-from`."""
        self.answered = 0
        self._port, self._path = port, path
        self._pause = callers / rate
        self._began = time.monotonic()
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(bool(number % 2), number * self._pause / callers), daemon=True)
            for number in range(callers)
        ]

    def __enter__(self) -> SteadyLoad:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(TIMEOUT + 5)

    def wait_for(self, count: int) -> None:
        """Wait for `count` more responses, so that whatever happened meanwhile happened under load."""
        wanted, end = self.answered + count, time.monotonic() + 120
        while self.answered < wanted and time.monotonic() < end:
            time.sleep(0.05)
        assert self.answered >= wanted, f"no answers any longer: {self.failures[-5:]}"

    def _run(self, keeps: bool, offset: float) -> None:
        connection: http.client.HTTPConnection | None = None
        due = time.monotonic() + offset
        while not self._stopping.wait(max(0.0, due - time.monotonic())):
            due = max(due + self._pause, time.monotonic())
            reused = connection is not None
            connection = connection or self._connect()
            try:
                ended = self._ask(connection)
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                connection = None
                if not (reused and _was_idle(error)):
                    self._fail(f"{type(error).__name__}: {error}")
                else:
                    due = time.monotonic()
                continue
            if ended or not keeps:
                connection.close()
                connection = None
        if connection is not None:
            connection.close()

    def _connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", self._port, timeout=TIMEOUT)

    def _ask(self, connection: http.client.HTTPConnection) -> bool:
        """Returns whether the connection ends with this answer."""
        connection.request("GET", self._path)
        answer = connection.getresponse()
        body = answer.read()
        if answer.status != 200:
            self._fail(f"{answer.status} {body[:200]!r}")
        else:
            self.senders[answer.headers.get("x-from", "")] += 1
            self.answered += 1
        return answer.will_close

    def _fail(self, what: str) -> None:
        self.failures.append(Failure(round(time.monotonic() - self._began, 2), what))


def _was_idle(error: Exception) -> bool:
    """Whether a connection was closed before any of the response arrived."""
    return isinstance(error, http.client.RemoteDisconnected | ConnectionResetError | BrokenPipeError)
