"""A follower's view of its leader's commit index and when it was current, from which the state's age is derived."""

from server.raft.protocol.messages import Heartbeat

_INITIAL_HEARTBEATS = 3
"""Heartbeats after which a leader has sent everything that it has for a server that has just started."""
_SILENCE, _BACKLOG = 0.25, 0.1
"""In seconds: a heartbeat gap that suggests this machine was paused, and the time needed to read the backlog."""


class LeaderCommit:
    """Tracks the commit index of a server's leaders; all times are on the core's clock."""

    def __init__(self) -> None:
        self.index = 0
        """The leader's commit index as of its last message since the start; 0 until there was one."""
        self.reported_at = 0.0
        """When the leader last reported its full commit index; 0 if it does not report that."""
        self._heartbeat_at = 0.0
        self._trusted_from = 0.0
        """The time from which heartbeats count as fresh: after a pause, old ones are still queued."""
        self._heartbeats_without_commit = 0

    def on_append(self, commit: int) -> None:
        """Record the commit index that came with entries; the leader's may be higher."""
        self.index = max(self.index, commit)

    def on_heartbeat(self, message: Heartbeat, now: float) -> None:
        """Record the commit index in a heartbeat."""
        if message.leader_commit is None:
            self.reported_at = 0.0
            self._heartbeats_without_commit += 1
            if not self.index and self._heartbeats_without_commit > _INITIAL_HEARTBEATS:
                self.index = message.commit  # Capped by this log, so the first ones may lag.
        elif message.leader_commit:
            self.index = max(self.index, message.leader_commit)
            if now - self._heartbeat_at > _SILENCE:
                self._trusted_from = now + _BACKLOG
            self._heartbeat_at = now
            if now >= self._trusted_from:
                self.reported_at = now
