"""What a follower knows of its leader's commit index, and as of when: so it can tell how old its state is."""

from server.raft.protocol.messages import Heartbeat

_INITIAL_HEARTBEATS = 3
"""Heartbeats of a leader after which all that it has to send to a server that has just started is under way."""
_SILENCE, _BACKLOG = 0.25, 0.1
"""Seconds without a heartbeat that may have been a pause of this machine, and in which all that waited is read."""


class LeaderCommit:
    """Follows one server's leaders; all moments are of the core's clock."""

    def __init__(self) -> None:
        self.index = 0
        """The leader's commit index as of its last message since the start; 0 until there was one."""
        self.told_at = 0.0
        """When the leader said last that this is all; 0 if it does not say so."""
        self._heartbeat_at = 0.0
        self._trusted_from = 0.0
        """From when on heartbeats are new: after a pause, old ones wait to be read."""
        self._untelling_heartbeats = 0

    def on_append(self, commit: int) -> None:
        """Take the commit index that came with entries: there may be more."""
        self.index = max(self.index, commit)

    def on_heartbeat(self, message: Heartbeat, now: float) -> None:
        """Take what a heartbeat tells."""
        if message.leader_commit is None:
            self.told_at = 0.0
            self._untelling_heartbeats += 1
            if not self.index and self._untelling_heartbeats > _INITIAL_HEARTBEATS:
                self.index = message.commit  # No more than this log has, so that the first ones may lag.
        elif message.leader_commit:
            self.index = max(self.index, message.leader_commit)
            if now - self._heartbeat_at > _SILENCE:
                self._trusted_from = now + _BACKLOG
            self._heartbeat_at = now
            if now >= self._trusted_from:
                self.told_at = now
