"""Adapts Consul's protocol to the core: requests become messages, the core's replies become responses.

The core decides everything, as for leaders and candidates of our own: what is written before it is acknowledged, and
which candidate gets a vote. It replies to messages of one kind in the order in which they came, which matches replies
to requests. On a connection replies leave in the order of the requests, as the protocol requires. No I/O.

Only a server that has no state yet, or follows a Consul leader, takes part. Others reply to Consul's servers with the
term, so that a leader that a takeover has replaced steps down.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from server.raft.hashicorp import messages as h
from server.raft.hashicorp.log_entries import decode_configuration, translate_entry
from server.raft.protocol import messages as m
from server.raft.protocol.core import Raft

NO_CANDIDATE = "this is a lictor server: it takes over only when an operator tells it to (lictor operator takeover)"
LED_BY_LICTOR = "this server belongs to a cluster that lictor's servers lead"


class EngineCore(Protocol):
    """The part of the engine that the adapter uses."""

    id: str
    core: Raft

    def receive(self, message: m.CoreMessage) -> None:
        """Pass a message to the core."""

    def find_server_id(self, address: str) -> str:
        """Return the ID of the server at an address; "" when it is not known."""

    def find_address(self, server_id: str) -> str:
        """Return `ip:port` of a server."""

    def accepts_peer(self, peer: str) -> bool:
        """Return whether to accept a server's messages."""


class ConsulConnection:
    """A connection from a Consul server; `send` writes a reply."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._replies: deque[PendingReply] = deque()
        self.sender = ""
        """The ID that the other end claims."""

    def add_pending(self) -> PendingReply:
        """Add the pending reply to the request that has just arrived."""
        reply = PendingReply(self)
        self._replies.append(reply)
        return reply

    @property
    def pending_count(self) -> int:
        """The number of requests without a reply."""
        return len(self._replies)

    def flush(self) -> None:
        """Send the replies that are next in order."""
        while self._replies and self._replies[0].data is not None:
            self._send(self._replies.popleft().data or b"")


class PendingReply:
    """A pending reply; `data` is set once it is complete."""

    def __init__(self, connection: ConsulConnection) -> None:
        self._connection = connection
        self.data: bytes | None = None

    def complete(self, data: bytes) -> None:
        """Complete the reply; it is sent once those before it are."""
        self.data = data
        self._connection.flush()


class ConsulAdapter:
    """Translates between Consul's servers and the core of `host`."""

    def __init__(self, host: EngineCore) -> None:
        self._host = host
        self._connections: set[ConsulConnection] = set()
        self._appends: defaultdict[str, deque[Callable[[m.AppendReply], None]]] = defaultdict(deque)
        self._votes: defaultdict[str, deque[PendingReply]] = defaultdict(deque)
        self._heartbeats: dict[tuple[str, int], PendingReply] = {}
        self._round = 0

    def add_connection(self, send: Callable[[bytes], None]) -> ConsulConnection:
        """Add a connection from a Consul server."""
        connection = ConsulConnection(send)
        self._connections.add(connection)
        return connection

    def remove_connection(self, connection: ConsulConnection) -> None:
        """Remove a closed connection; its pending requests are carried out, and their replies are dropped."""
        self._connections.discard(connection)

    @property
    def can_follow_consul(self) -> bool:
        """True if a Consul leader may write this server's log."""
        core = self._host.core
        return core.configuration.of_consul or not (core.log.last_index or core.configuration.members())

    def reply_to(self, reply: PendingReply, fields: Mapping[str, Any], error: str = "") -> None:
        """Complete a reply with an error, or with fields of `server.raft.hashicorp.messages`."""
        reply.complete(h.encode_reply(self._host.id, self._host.find_address(self._host.id), error, fields))

    # Requests from Consul's servers

    def handle_request(self, request: h.Request, connection: ConsulConnection, reply: PendingReply) -> None:
        """Handle a request; the state of a `Snapshot` has to follow first (`install_snapshot`). Raises UnknownEntry."""
        core = self._host.core
        sender = connection.sender = request.sender or self._host.find_server_id(request.address)
        if not sender or sender == self._host.id or not self._host.accepts_peer(sender):
            self.reply_to(reply, {}, f"the server at {request.address} is unknown here")
        elif isinstance(request, h.TimeoutNow):
            self.reply_to(reply, {}, NO_CANDIDATE if self.can_follow_consul else LED_BY_LICTOR)
        elif isinstance(request, h.Vote):
            self._handle_vote(request, sender, reply)
        elif not self.can_follow_consul:
            refusal = LED_BY_LICTOR if request.term >= core.term else ""
            self.reply_to(reply, h.append_reply(core.term, core.log.last_index, False), refusal)
        elif isinstance(request, h.Append):
            self._handle_append(request, sender, reply)

    def _handle_vote(self, request: h.Vote, sender: str, reply: PendingReply) -> None:
        core = self._host.core
        is_ignored = core.trusts_leader and not request.transfer and request.term > core.term
        if is_ignored or not self.can_follow_consul:
            self.reply_to(reply, h.vote_reply(core.term, False))
            return
        self._votes[sender].append(reply)
        last = request.last_index, request.last_term
        self._host.receive(m.RequestVote(self._host.id, sender, request.term, *last, request.pre, request.transfer))

    def _handle_append(self, request: h.Append, sender: str, pending: PendingReply) -> None:
        core, node_id = self._host.core, self._host.id
        if not request.entries and not request.previous_index and request.term >= core.term:
            self._round += 1
            self._heartbeats[sender, self._round] = pending
            self._host.receive(m.Heartbeat(node_id, sender, request.term, 0, self._round))
            return
        entries = [translate_entry(entry) for entry in request.entries]
        previous = request.previous_index, request.previous_term

        def on_reply(reply: m.AppendReply) -> None:
            last = reply.hint_index if reply.rejected else reply.index
            self.reply_to(pending, h.append_reply(reply.term, last, not reply.rejected))

        self._appends[sender].append(on_reply)
        self._host.receive(m.AppendEntries(node_id, sender, request.term, *previous, entries, request.commit))

    def decode_snapshot_meta(self, request: h.Snapshot) -> m.SnapshotMeta:
        """Return a snapshot's coverage. Raises UnknownEntry."""
        members = decode_configuration(request.configuration)
        return m.SnapshotMeta(request.last_index, request.last_term, members, request.configuration_index)

    def install_snapshot(self, request: h.Snapshot, connection: ConsulConnection, pending: PendingReply) -> None:
        """Install a snapshot that is complete and on disk."""

        def on_reply(reply: m.AppendReply) -> None:
            self.reply_to(pending, h.snapshot_reply(reply.term, not reply.rejected))

        sender = connection.sender
        self._appends[sender].append(on_reply)
        self._host.receive(m.InstallSnapshot(self._host.id, sender, request.term, self.decode_snapshot_meta(request)))

    # Messages from the core

    def consume(self, message: m.CoreMessage) -> bool:
        """Return whether a message is for a Consul server. A reply completes the request that it belongs to."""
        receiver = message.to
        if isinstance(message, m.AppendReply) and self._appends.get(receiver):
            self._appends[receiver].popleft()(message)
            return True
        if isinstance(message, m.VoteReply) and self._votes.get(receiver):
            self.reply_to(self._votes[receiver].popleft(), h.vote_reply(message.term, message.granted))
            return True
        if isinstance(message, m.HeartbeatReply) and (receiver, message.round) in self._heartbeats:
            pending = self._heartbeats.pop((receiver, message.round))
            self.reply_to(pending, h.append_reply(message.term, self._host.core.log.last_index, True))
            return True
        return any(connection.sender == receiver for connection in self._connections)
