"""`Context`: the interface through which endpoints and the query path use their server."""

import asyncio
from collections.abc import Awaitable, Collection, Iterable, MutableMapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from gossip.core import Member
from gossip.serf.key_queries import KeyReport
from kv.session_ttl import SessionTimers
from model.codec.wire import Wire
from model.compat.log_formats import CURRENT_FORMAT
from model.generations import Generation, KnownGenerations
from model.membership import ALL_SEGMENTS
from model.store.row_keys import (
    CoordinateKey,
)
from model.structs.coordinate import Coordinate, CoordinateVector
from model.structs.peering import StreamStatus
from rpc.messages import NOT_FORWARDED, ForwardingInfo
from server.acl.agent_offers import AutoConfigOffer, AutoEncryptOffer, JoinOffer
from server.acl.resolver import Resolver
from server.autopilot.health import Autopilot
from server.certificate_authority.authority import CertificateAuthority
from server.fsm import Fsm
from server.membership.attachment_table import AttachmentTable
from server.membership.segments import SegmentPools
from server.peering_port import PeerPort
from server.proxy_statuses import ProxyStatusTable
from server.raft.node_config import Server
from server.request_limits import RequestLimits
from server.traffic import TrafficKeeper

if TYPE_CHECKING:
    from mesh.documents.mirror import StoredMirror
    from server.acl.login.verifier import Verifier


class Limits(NamedTuple):
    """Timeouts in seconds: of a blocking read without `wait`, of any blocking read, and of a call while there is
    no leader; and the shortest TTL of a session.
    """

    default_query_time: float = 300.0
    max_query_time: float = 600.0
    hold_timeout: float = 7.0
    min_session_ttl: float = 10.0


class ServerMember(NamedTuple):
    """A server of this datacenter as seen in the gossip pool.

    `status` is the member's state in the pool: "alive", "failed", "left" …; `address` its `ip:port` for RPC.
    """

    id: str
    name: str
    address: str
    status: str
    version: str = ""
    raft_version: int = 3
    read_replica: bool = False
    grpc_tls: str = ""
    """`ip:port` of its gRPC with TLS, if it has that."""
    log_format: int = CURRENT_FORMAT
    """The newest format of the log that it supports; see `gossip.consul`."""
    release: str = ""
    """Its version of lictor; "" for Consul."""
    segments: str = ""
    """A checksum of its network segments; "" if it has none."""
    generation: Generation | None = None


class Raft(Protocol):
    """The part of `server.raft.driver.RaftNode` that endpoints use; see there for what its methods raise."""

    def propose(self, command: bytes, timeout: float = 30.0) -> Awaitable[Any]:
        """Replicate a command and return the result of applying it."""

    async def read_barrier(self, timeout: float = 10.0) -> int:
        """Confirm leadership and wait until all committed entries are applied."""

    async def wait_until_applied(self, index: int) -> None:
        """Wait until a committed entry is applied here."""

    async def remove_server(self, server_id: str, timeout: float = 30.0) -> None:
        """Remove a server from the configuration."""

    async def add_server(self, server: Server, timeout: float = 30.0) -> None:
        """Add a server, or change its address or its right to vote."""

    async def recover(self) -> None:
        """Continue as the only member; raises ConfigurationError when a leader is known or there is no state."""

    async def take_over(self, silent: Iterable[str] = ()) -> None:
        """Stand for election against the Consul server that leads; raises ConfigurationError if it was not elected."""

    async def transfer_leadership(self, target: str | None = None, timeout: float = 10.0) -> None:
        """Transfer leadership to another voter: `target`, or the one with the longest log."""

    @property
    def id(self) -> str:
        """This server's ID."""

    @property
    def is_leader(self) -> bool:
        """Whether this server leads, as far as it knows."""

    @property
    def follows_consul(self) -> bool:
        """Whether the members are those of a Consul leader."""

    @property
    def disk(self) -> str:
        """The ID of the disk that stores this server's vote."""

    @property
    def ready_for_reads(self) -> bool:
        """Whether this leader has applied everything that earlier leaders committed."""

    @property
    def has_caught_up(self) -> bool:
        """Whether the state here is at least as new as the cluster's was when this server started."""

    @property
    def leader(self) -> Server | None:
        """The leader, if one is known."""

    @property
    def servers(self) -> Sequence[Server]:
        """All members."""

    @property
    def configuration_index(self) -> int:
        """The log index of the last membership change."""

    @property
    def applied(self) -> tuple[int, int]:
        """Index and term of the last applied entry."""

    @property
    def applied_index(self) -> int:
        """The last applied index; 0 while there is no state."""

    @property
    def last_contact(self) -> float:
        """Seconds since the last message from the leader; 0 on the leader."""

    @property
    def staleness(self) -> float:
        """Seconds by which the state here may be older than the leader's; 0 on the leader."""

    def stats(self) -> dict[str, str]:
        """Return statistics of this server's log."""


class Context(Protocol):
    """The interface of a server to its endpoints, implemented by `server.server.Server`."""

    document_mirror: "StoredMirror | None"
    """The decoded documents, from a leader's first change of them until it steps down."""

    @property
    def fsm(self) -> Fsm:
        """The owner of the state; `fsm.store` is replaced when a snapshot is restored."""

    @property
    def raft(self) -> Raft:
        """This server's Raft node."""

    @property
    def datacenter(self) -> str:
        """The name of the local datacenter."""

    @property
    def primary_datacenter(self) -> str:
        """The datacenter whose configuration entries and mesh authority apply everywhere; by default the local
        one.
        """

    @property
    def generations(self) -> KnownGenerations:
        """The generations of this datacenter and of the others."""

    @property
    def node_name(self) -> str:
        """The name of the local node."""

    @property
    def limits(self) -> Limits:
        """The timeouts of calls."""

    @property
    def connect_enabled(self) -> bool:
        """Whether the mesh is enabled."""

    @property
    def peering_enabled(self) -> bool:
        """Whether this cluster may have peers."""

    @property
    def peer_port(self) -> PeerPort:
        """The gRPC port for peers."""

    @property
    def traffic(self) -> TrafficKeeper | None:
        """The traffic statistics; None if they are switched off."""

    @property
    def ended_peer_streams(self) -> MutableMapping[str, StreamStatus]:
        """The last status of each stream that has ended during this leadership, by peering ID."""

    @property
    def peer_streams(self) -> MutableMapping[str, StreamStatus]:
        """The status of the streams with peers, by the IDs of the peerings; filled while this server leads."""

    @property
    def acl(self) -> Resolver:
        """Resolves tokens to their permissions."""

    @property
    def credentials(self) -> "Verifier":
        """Verifies the credentials of logins."""

    @property
    def edits(self) -> asyncio.Lock:
        """Held by `serialize_writes`."""

    @property
    def document_edits(self) -> asyncio.Lock:
        """Held while entries are compiled from documents: each change must see the one before."""

    @property
    def entry_edits(self) -> asyncio.Lock:
        """Held while a change of the configuration entries is validated and written."""

    @property
    def session_timers(self) -> SessionTimers:
        """The deadlines of sessions; filled while this server leads."""

    @property
    def autopilot(self) -> Autopilot:
        """The health of the servers; filled while this server leads."""

    @property
    def coordinate_updates(self) -> MutableMapping[CoordinateKey, Coordinate]:
        """Coordinates by (node in lower case, segment) that are queued for the next batch of the leader's loop."""

    @property
    def auto_encrypt(self) -> AutoEncryptOffer | None:
        """The data for client agents without a certificate; None while that is disabled."""

    @property
    def auto_config(self) -> AutoConfigOffer | None:
        """The configuration of client agents in exchange for a JWT; None while that is disabled."""

    @property
    def join_offer(self) -> JoinOffer | None:
        """What hosts get for an invitation; None unless this server has the settings for that."""

    @property
    def ca(self) -> CertificateAuthority:
        """The certificate authority; it signs while this server leads."""

    async def call(self, method: str, args: Wire) -> Any:
        """Make a call as if it came from outside: it is handled here or forwarded. Raises RpcError."""

    async def forward(self, method: str, args: Wire, address: str, passed: ForwardingInfo = NOT_FORWARDED) -> Any:
        """Make a call on the server at `ip:port` and return its reply; `passed` is for a forwarded one.

        Raises RpcError for an error reply, ConnectionError when the server cannot be reached or disconnects.
        """

    def uuid(self) -> str:
        """Return a new random UUID."""

    def random(self) -> float:
        """Return a random number in [0, 1)."""

    def now_nanoseconds(self) -> int:
        """Return the wall-clock time, in nanoseconds since the Unix epoch."""

    def server_members(self) -> list[ServerMember]:
        """Return the servers of this datacenter in the gossip pool."""

    async def lan_members(self, segment: str = ALL_SEGMENTS) -> list[Member]:
        """Return this datacenter's members, including those without gossip. Raises RpcError for an unknown segment."""

    def find_in_pools(self, name: str) -> list[Member]:
        """Return the gossip members with a name, from all segments."""

    def gossip_keys(self) -> list[bytes]:
        """Return all keys of this datacenter's gossip, the one that encrypts first."""

    async def join(self, addresses: list[str]) -> int:
        """Join the default pool at these addresses. Raises JoinError."""

    async def join_wan(self, addresses: list[str]) -> int:
        """Join the WAN pool at these addresses. Raises JoinError."""

    def join_addresses(self, segment: str = "", is_rpc: bool = False) -> list[str]:
        """Return `ip:port` of the live servers in a segment, for gossip or RPC. Raises RpcError for an unknown one."""

    @property
    def segments(self) -> SegmentPools:
        """The network segments besides the default one."""

    @property
    def attachments(self) -> AttachmentTable:
        """The agents without gossip; filled while this server leads."""

    @property
    def proxy_statuses(self) -> ProxyStatusTable:
        """The agents' reports on their proxies; filled while this server leads."""

    @property
    def management_secret(self) -> str:
        """The token with which servers call each other; "" without ACLs."""

    def wan_members(self) -> list[Member]:
        """Return the members of the WAN pool: the servers of all datacenters."""

    @property
    def request_limits(self) -> RequestLimits:
        """The rate limits of this server."""

    def survivors(self) -> list[str]:
        """Return `ip:port` of servers that have the state of a cluster, while this one is new and has not joined
        it yet.
        """

    def force_leave(self, name: str, prune: bool = False, wan: bool = False) -> bool:
        """Mark a failed member as left in the gossip pool; False when no member has that name."""

    async def query(self, name: str, payload: bytes, members: Collection[str] | None = None) -> dict[str, bytes]:
        """Send a query to all members of the datacenter or to some; return the responses by member.

        Raises GossipError when it is too large.
        """

    async def query_attached(self, name: str, payload: bytes, members: Collection[str] | None) -> dict[str, bytes]:
        """The same for the agents that are attached to this server."""

    async def keys(self, operation: str, key: bytes, relay_factor: int, wan: bool, segment: str = "") -> KeyReport:
        """Query all members of a segment's pool (or of the WAN pool) for their gossip keys, or change them.

        Raises GossipError for a key that is too large for a query.
        """

    @property
    def in_wan_pool(self) -> bool:
        """Whether this server is in the WAN pool."""

    def datacenters(self) -> list[str]:
        """Return all datacenters that are known, nearest first."""

    def wan_coordinates(self) -> list[tuple[str, str, CoordinateVector]]:
        """Return datacenter, node and coordinate of the servers of all datacenters, where known."""

    def route(self, datacenter: str) -> list[str]:
        """Return `ip:port` of the servers of another datacenter, in the order in which to try them; empty
        without a path to it.
        """

    async def wait_until_reconciled(self) -> None:
        """Wait for a short time until a new leader has written the members to the catalog."""

    async def restart_leadership(self) -> None:
        """Restart the leader's tasks after the state was replaced; returns once they run."""

    async def fire_event(self, name: str, payload: bytes) -> None:
        """Broadcast a user event (`payload` as Internal.EventFire carries it) to the gossip pool."""
