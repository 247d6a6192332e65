"""The open sessions of a proxy with the instances that it calls."""

import asyncio
import time
from collections.abc import Callable

from connect_proxy.session import Session
from mesh.snapshot.parts import Endpoint

IDLE_TIMEOUT = 60.0
"""Seconds for which a session without streams stays open."""
MAX_STREAMS = 100
"""Maximum streams per connection: they fail together, and block one another when packets are lost."""
ClusterEndpoint = tuple[str, Endpoint]
"""A cluster and one of its endpoints."""


class SessionPool:
    """Open sessions by the endpoint that they lead to."""

    def __init__(self) -> None:
        self._sessions: dict[ClusterEndpoint, dict[Session, float]] = {}
        """Each session with the time of its last use."""
        self._sweep_timer: asyncio.TimerHandle | None = None

    def add(self, target: ClusterEndpoint, session: Session) -> None:
        """Add a session until it ends."""
        self._sessions.setdefault(target, {})[session] = time.monotonic()
        session.when_closed(lambda: self._remove(target, session))
        if self._sweep_timer is None:
            self._retire_idle()

    def find(self, target: ClusterEndpoint) -> Session | None:
        """Return a session with room for a stream to an endpoint: the first such one, so that others become idle."""
        sessions = self._sessions.get(target, {})
        for session in sessions:
            if session.accepts_streams and session.stream_count < MAX_STREAMS:
                sessions[session] = time.monotonic()
                return session
        return None

    def retire(self, matches: Callable[[ClusterEndpoint], bool] = lambda _: True) -> None:
        """Open no more streams over the sessions to matching endpoints, or over any."""
        for target in [target for target in self._sessions if matches(target)]:
            for session in list(self._sessions[target]):
                session.retire()

    async def close(self, seconds: float) -> None:
        """Close all sessions gracefully; after `seconds`, force-close those whose other end has not closed."""
        self.retire()
        until = time.monotonic() + seconds
        while self._sessions and time.monotonic() < until:
            await asyncio.sleep(0.01)
        for sessions in list(self._sessions.values()):
            for session in list(sessions):
                session.close()
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()

    def _remove(self, target: ClusterEndpoint, session: Session) -> None:
        del self._sessions[target][session]
        if not self._sessions[target]:
            del self._sessions[target]

    def _retire_idle(self) -> None:
        until = time.monotonic() - IDLE_TIMEOUT
        for sessions in list(self._sessions.values()):
            for session, last_used in list(sessions.items()):
                if not session.stream_count and last_used <= until:
                    session.retire()
        self._sweep_timer = (
            asyncio.get_running_loop().call_later(IDLE_TIMEOUT / 4, self._retire_idle) if self._sessions else None
        )
