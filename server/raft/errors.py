"""Errors that the consensus layer raises to its callers."""

from __future__ import annotations


class RaftError(Exception):
    """Base of all errors that a caller of the consensus layer may have to handle."""


class NotLeader(RaftError):
    """This server does not lead; nothing was proposed, so the caller may safely send the command elsewhere."""

    def __init__(self, leader_id: str = "", leader_address: str = "") -> None:
        super().__init__("node is not the leader")
        self.leader_id = leader_id
        self.leader_address = leader_address


class LeadershipLost(RaftError):
    """Leadership ended while the command was in flight: it may or may not take effect later."""

    def __init__(self) -> None:
        super().__init__("leadership lost while committing log")


class LeadershipTransferInProgress(RaftError):
    """The leader is handing over; nothing was proposed."""

    def __init__(self) -> None:
        super().__init__("leadership transfer in progress")


class ProposalTimeout(RaftError):
    """The command was proposed but not committed in time: it may or may not take effect later."""

    def __init__(self, waiting_for: str = "the command to be committed") -> None:
        super().__init__(f"timed out waiting for {waiting_for}")
        self.waiting_for = waiting_for


class ProposalRejected(RaftError):
    """The command was refused before it entered the log (too large, too much is uncommitted, ...)."""


class DiskFull(RaftError):
    """The log cannot be written for lack of space: reads continue, writes fail until space is freed."""

    def __init__(self, path: str = "", outcome_unknown: bool = False) -> None:
        location = f" ({path})" if path else ""
        tail = "; the command may or may not take effect later" if outcome_unknown else ""
        super().__init__(f"no space left on the disk of the raft log{location}{tail}")
        self.path = path
        self.outcome_unknown = outcome_unknown


class ConfigurationError(RaftError):
    """A membership change that cannot be made now or at all; the message says which rule it would break."""


class ChangeUnderWay(ConfigurationError):
    """Another membership change, or the leader's first entry, is not committed yet; later this change can be made."""


class CannotBootstrap(RaftError):
    """The server already has state, so writing a first configuration would fork the cluster."""


class Stopped(RaftError):
    """The node is stopped or stopping."""

    def __init__(self) -> None:
        super().__init__("raft is already shutdown")


class StorageFailed(RaftError):
    """The disk reported an error after which nothing that was written can be trusted; the node has stopped."""


class CorruptLog(RaftError):
    """The log or a snapshot on disk is damaged in a way that cannot be repaired without losing data."""


class UnknownEntry(RaftError):
    """A Consul server's log has an entry that this version cannot apply as Consul does; the message names it."""


class ForeignState(RaftError):
    """A data directory holds a Consul server's state, and no option says whether to use it."""


class WrongServer(RaftError):
    """A data directory that belongs to another server."""


BEGIN_ANEW = "Move its data directory away and start it again: it gets the state from the others"


class ForeignHistory(RaftError):
    """A server acknowledges entries this leader never had: its data is from another cluster, or predates a recovery."""

    def __init__(self, server_id: str, index: int) -> None:
        super().__init__(
            f"server {server_id} holds entry {index}, which this cluster never had: its data belongs to a different "
            f"history. {BEGIN_ANEW}"
        )
        self.server_id = server_id


class InvariantBroken(AssertionError):
    """The protocol reached a state that Raft rules out. Continuing could lose data, so the node stops."""


class Diverged(InvariantBroken):
    """The leader contradicts what is committed here, as it may after a recovery without this server."""

    def __init__(self, index: int) -> None:
        super().__init__(
            f"the leader's entry {index} differs from the one committed on this server, so this server's data belongs "
            f"to a different history, such as from before a recovery. {BEGIN_ANEW}"
        )


class NewerData(RaftError):
    """A later release has stored something that this one would damage. It is never the result of a command."""
