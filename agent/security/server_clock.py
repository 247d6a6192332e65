"""The clock against which an agent checks its certificates.

This is the host's time, unless a freshly issued certificate contradicts it: on a host whose clock is days ahead, each
new certificate would be due for renewal at once, and the servers would issue them endlessly.
"""

import logging
import time
from collections.abc import Callable

from agent.diagnostics.checkup import describe_offset
from model.structs.connect import IssuedCert

log = logging.getLogger("lictor.agent")

RENEW_AT = 0.6
"""The fraction of a certificate's lifetime after which it is renewed."""
BACKDATING = 60.0
"""Seconds by which certificates are backdated."""
RECHECK_INTERVAL = 300.0
"""Seconds before requesting a new certificate from servers whose clock was ahead: it may have been corrected."""
POLL_INTERVAL = 30.0
"""Maximum seconds to wait for a renewal without rereading the clock, which may be adjusted meanwhile."""


class ServerClock:
    """Returns the Unix time: from `clock` or, if that is wrong, from the last certificate and `monotonic`."""

    def __init__(self, clock: Callable[[], float] = time.time, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._monotonic = monotonic
        self._start: float | None = None
        """The servers' time at monotonic zero; set while this host's clock is wrong."""
        self._compared_at = 0.0

    def __call__(self) -> float:
        return self._clock() if self._start is None else self._start + self._monotonic()

    def is_valid(self, issued: IssuedCert) -> bool:
        """Return whether a certificate is within its validity period."""
        return issued.valid_after.unix - BACKDATING <= self() < issued.valid_before.unix

    def seconds_until_renewal(self, issued: IssuedCert) -> float:
        """Return the seconds until a certificate is renewed; 0 for one that was issued while a clock was ahead."""
        if not self.is_valid(issued):
            return 0.0
        begin, end = issued.valid_after.unix, issued.valid_before.unix
        seconds = begin + (end - begin) * RENEW_AT - self()
        if self._clock() < begin - BACKDATING:
            return min(seconds, self._compared_at + RECHECK_INTERVAL - self._monotonic())
        return seconds

    def compare(self, issued: IssuedCert) -> None:
        """Compare this host's clock with a certificate that was issued a moment ago."""
        begin, end = issued.valid_after.unix, issued.valid_before.unix
        now, self._compared_at = self._clock(), self._monotonic()
        if begin - BACKDATING <= now < begin + (end - begin) * RENEW_AT:
            self._start = None
            return
        server_time = begin + min(BACKDATING, (end - begin) * RENEW_AT / 2)
        self._start = server_time - self._monotonic()
        if abs(now - server_time) <= BACKDATING:  # The certificate is very short, as just before its root's end.
            return
        log.warning(
            "This host's clock is %s: certificates will be rejected as expired or not yet valid. Set the clock",
            describe_offset(now - server_time),
        )
