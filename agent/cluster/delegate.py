"""`Delegate`: the agent's interface to the cluster, whether it is a server or a client."""

from collections.abc import Mapping
from typing import IO, Any, Protocol

from agent.cluster.attachment.driver import Attachment
from gossip.core import Member
from gossip.driver import Gossip
from model.codec.wire import Wire
from model.membership import ALL_SEGMENTS
from model.structs.operator import SnapshotRequest, SnapshotResponse
from rpc.caller import Caller, Finish
from rpc.pool import Pool


class Delegate(Caller, Protocol):
    """`server.server.Server` or `agent.cluster.client.Client`."""

    async def call(self, method: str, args: Wire, finish: Finish | None = None) -> Any:
        """Make a call and return its reply, or the result of `finish` on it. Raises RpcError.

        `finish` must have no side effects. Neither it nor the read blocks the event loop, however long they take.
        """

    @property
    def has_namespaces(self) -> bool:
        """Whether namespaces are enabled, by this server's state or by the servers' gossip tags."""

    @property
    def gossip(self) -> Gossip | Attachment:
        """This agent's membership of the datacenter: its gossip pool (a server's default one), or what replaces it."""

    @property
    def lan_pools(self) -> Mapping[str, Gossip]:
        """The datacenter's gossip pools that this agent is in, by segment; its own is the first."""

    async def lan_members(self, segment: str = ALL_SEGMENTS) -> list[Member]:
        """Return the members that this agent knows, by name; only a server knows all. Raises RpcError."""

    def wan_members(self) -> list[Member]:
        """Return the members of the WAN pool, by name; none on a client."""

    @property
    def pool(self) -> Pool:
        """The connections to servers, for calls to a specific server."""

    async def join(self, addresses: list[str]) -> int:
        """Join the datacenter's pool at these addresses. Raises JoinError."""

    async def join_wan(self, addresses: list[str]) -> int:
        """Join the WAN pool at these addresses. Raises JoinError."""

    def force_leave(self, name: str, prune: bool = False, wan: bool = False) -> bool:
        """Mark a failed member as left; False when no member has that name."""

    async def save_members(self) -> None:
        """Write the snapshots of the gossip pools now, from which the next start joins."""

    async def snapshot(self, request: SnapshotRequest, archive: IO[bytes]) -> tuple[SnapshotResponse, IO[bytes]]:
        """Save or restore the whole state. Raises RpcError."""

    def stats(self) -> dict[str, dict[str, str]]:
        """Return statistics in the form of `consul info`."""
