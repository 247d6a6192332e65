"""Remembers the built-in proxies of releases without namespaces, which would deny all callers once those are enabled.

The leader asks for them with a gossip query before it enables namespaces.
"""

import time
from collections.abc import Callable

from model.scoped_ids import ScopedID

MARGIN = 10.0
"""Seconds after the end of its long poll within which a running proxy begins the next one."""
MAX_PAYLOAD = 700
"""Maximum bytes of a response; Serf allows 1024 for the whole message."""


class OlderProxies:
    """The older proxies that follow their snapshots at this agent."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._deadlines: dict[ScopedID, float] = {}

    def record_poll(self, proxy_id: ScopedID, is_older: bool, seconds: float) -> None:
        """Record that a proxy has begun to wait up to `seconds` for its next snapshot."""
        if is_older:
            self._forget_stopped()
            self._deadlines[proxy_id] = self._clock() + seconds + MARGIN
        else:
            self._deadlines.pop(proxy_id, None)

    def encode(self) -> bytes:
        """Return the response to the leader's query: their IDs, one a line, as many as fit."""
        self._forget_stopped()
        return "\n".join(sorted(map(str, self._deadlines))).encode("utf-8", "replace")[:MAX_PAYLOAD]

    def _forget_stopped(self) -> None:
        now = self._clock()
        self._deadlines = {proxy_id: deadline for proxy_id, deadline in self._deadlines.items() if deadline > now}
