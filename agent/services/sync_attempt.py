"""What becomes of the calls of a sync that the catalog refuses."""

import asyncio
import copy
import logging
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping
from typing import Any, NamedTuple

from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from model.codec.wire import WireError
from model.errors import (
    AccessDenied,
    ClusterUnavailable,
    NamespaceNotFound,
    NamespacesDisabled,
    QuotaExceeded,
    RpcError,
)
from model.metrics import METRICS
from model.scoped_ids import ScopedID

log = logging.getLogger("lictor.agent")

MAX_CONCURRENT_CALLS = 32
"""Maximum concurrent calls to the servers."""
MIN_POSTPONEMENT = 1.0
MAX_POSTPONEMENT = 30.0
"""Seconds between the attempts to register a service that its namespace does not accept."""
_NAMESPACE_ERRORS = (NamespaceNotFound, NamespacesDisabled, QuotaExceeded)


class Failure(NamedTuple):
    """The error of a call, and the service that it registers or whose check it registers, if any."""

    text: str
    owner: ScopedID | None = None


class PostponedServices:
    """The services that their namespaces do not accept. That may last for days, and must not delay other services.

    `retry` is called with all of them from time to time.
    """

    def __init__(self, retry: Callable[[Collection[ScopedID]], None]) -> None:
        self._retry = retry
        self._reasons: dict[ScopedID, RpcError] = {}
        self._backoff = Backoff(MIN_POSTPONEMENT, MAX_POSTPONEMENT, UP_TO_HALF_LESS)
        self._timer: asyncio.TimerHandle | None = None

    def __contains__(self, service_id: ScopedID) -> bool:
        return service_id in self._reasons

    @property
    def reasons(self) -> Mapping[ScopedID, RpcError]:
        """The last refusal of each service."""
        return self._reasons

    def add(self, service_id: ScopedID, error: RpcError) -> None:
        """Record a refusal; it is logged unless the last one was of the same kind."""
        previous, self._reasons[service_id] = self._reasons.get(service_id), copy.copy(error)  # Without its traceback.
        if type(previous) is not type(error):
            log.warning("A service stays out of the catalog for now: service=%s error=%s", service_id, error.text)
            self._backoff.reset()
            self.close()
        if self._timer is None:
            self._start_timer()

    def discard(self, service_id: ScopedID) -> None:
        """Forget a service that was accepted or removed."""
        self._reasons.pop(service_id, None)

    def close(self) -> None:
        """Cancel the next retry."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _start_timer(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._backoff.next_delay(), self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self._reasons:
            self._start_timer()
            self._retry(list(self._reasons))


_BLOCKED = {
    (kind, action): METRICS.counter(f"acl.blocked.{kind}.{action}")
    for kind in ("check", "node", "service")
    for action in ("registration", "deregistration")
}


class SyncAttempt:
    """The calls of one sync: a rejected one does not prevent the others.

    `failures` is kept up to date with the last call about each subject.
    """

    def __init__(self, postponed: PostponedServices, failures: dict[str, Failure]) -> None:
        self._failures = failures
        self._untried = set(failures)
        self._postponed = postponed
        self._first_error: RpcError | None = None

    async def attempt(
        self,
        subject: str,
        call: Callable[[], Awaitable[None]],
        owner: ScopedID | None = None,
        action: str = "registration",
    ) -> bool:
        """Make a call; returns False if it was rejected. Raises RpcError when no server is available.

        `owner` is the service that is postponed if its namespace rejects the call. `subject` is `KIND=ID`; a denial
        is counted as `acl.blocked.KIND.ACTION`.
        """
        self._untried.discard(subject)
        try:
            await call()
        except ClusterUnavailable:
            raise
        except RpcError as error:
            if owner is not None and isinstance(error, _NAMESPACE_ERRORS):
                self._postponed.add(owner, error)
                self._failures.pop(subject, None)
                return False
            self._failures[subject] = Failure(error.text, owner)
            if isinstance(error, AccessDenied):
                # An immediate retry would not help: a token has to change. The next full sync retries it.
                log.warning("%s is blocked by ACLs: %s", subject, error.text)
                _BLOCKED[subject.partition("=")[0], action].add()
                if owner is not None:
                    self._postponed.discard(owner)
            else:
                log.warning("The catalog refused a registration: item=%s error=%s", subject, error.text)
                self._first_error = self._first_error or error
            return False
        except WireError as error:
            log.error("Cannot sync to the catalog: item=%s error=%s", subject, error)
            self._failures[subject] = Failure(str(error), owner)
            self._first_error = self._first_error or RpcError(str(error))
            return False
        self._failures.pop(subject, None)
        return True

    def forget_untried(self) -> None:
        """Drop the earlier failures that a full sync had no reason to retry."""
        for subject in self._untried:
            self._failures.pop(subject, None)

    def finish(self) -> None:
        """Raise the first RpcError, if any, so that the sync is retried."""
        if self._first_error is not None:
            raise self._first_error


async def gather_limited(calls: list[Coroutine[Any, Any, bool]]) -> None:
    """Make calls concurrently, up to a limit, so that they share the servers' log flushes; empties `calls`.

    Raises the first exception, once the calls in progress have finished.
    """
    try:
        while calls:
            batch, calls[:MAX_CONCURRENT_CALLS] = calls[:MAX_CONCURRENT_CALLS], []
            for outcome in await asyncio.gather(*batch, return_exceptions=True):
                if isinstance(outcome, BaseException):
                    raise outcome
    finally:
        for call in calls:
            call.close()  # Never started.
        calls.clear()
