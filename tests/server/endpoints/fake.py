"""A single server: the real state machine and endpoints over a log that commits immediately."""

import asyncio
import random
import uuid
from typing import Any

from gossip.core import Member, Status
from gossip.serf.key_queries import KeyReport
from kv.session_ttl import SessionTimers
from model.codec.wire import Wire, pack_builtins, unpack
from model.errors import RpcError
from model.generations import KnownGenerations
from model.methods import METHODS
from model.structs.coordinate import Coordinate, CoordinateVector
from model.structs.peering import StreamStatus
from rpc.messages import NOT_FORWARDED, ForwardingInfo
from server.acl.login.verifier import Verifier
from server.acl.resolver import Resolver
from server.acl.settings import AclSettings
from server.autopilot.health import Autopilot
from server.endpoints.loader import load_endpoints
from server.fsm import Fsm
from server.membership.attachment_table import AttachmentTable
from server.membership.segments import SegmentPools
from server.peering_port import PeerPort
from server.proxy_statuses import ProxyStatusTable
from server.query.context import Limits, ServerMember
from server.query.dispatch import dispatch
from server.query.reader import Reader
from server.raft.errors import ConfigurationError, NotLeader
from server.raft.node_config import Server
from server.request_limits import RequestLimits
from server.state.store import Store

load_endpoints()


class FakeRaft:
    """Applies what is proposed at once, as long as it leads."""

    def __init__(self, fsm: Fsm, index: int = 10) -> None:
        self.fsm = fsm
        self._waiting: list[asyncio.Event] = []
        self.index = index
        self.is_leader = True
        self.ready_for_reads = self.has_caught_up = True
        self.known_leader: Server | None = Server("id-1", "127.0.0.1:8300")
        self.last_contact = 0.0
        self.barriers = 0
        self.waiters = 0
        """The calls of `wait_until_applied` that wait."""
        self.id, self.disk = "id-1", "disk-1"
        self.commands: list[tuple[int, bytes]] = []
        self.servers = [Server("id-1", "127.0.0.1:8300")]
        self.transfers: list[str | None] = []

    @property
    def index(self) -> int:
        return self._index

    @index.setter
    def index(self, index: int) -> None:
        self._index = index
        while self._waiting:
            self._waiting.pop().set()

    async def propose(self, command: bytes, timeout: float = 30.0) -> Any:
        if not self.is_leader:
            raise NotLeader("", "")
        await asyncio.sleep(0)  # As with real Raft, other tasks run before the command is applied.
        self.index += 1
        self.commands.append((self.index, command))
        return self.fsm.apply(self.index, 1, command)

    async def read_barrier(self, timeout: float = 10.0) -> int:
        if not self.is_leader:
            raise NotLeader("", "")
        self.barriers += 1
        return self.index

    async def wait_until_applied(self, index: int) -> None:
        while self.index < index:
            self._waiting.append(changed := asyncio.Event())
            self.waiters += 1
            try:
                await changed.wait()
            finally:
                self.waiters -= 1

    async def remove_server(self, server_id: str, timeout: float = 30.0) -> None:
        self.servers = [server for server in self.servers if server.id != server_id]

    async def add_server(self, server: Server, timeout: float = 30.0) -> None:
        self.servers = sorted([*(one for one in self.servers if one.id != server.id), server], key=lambda one: one.id)

    async def recover(self) -> None:
        self.is_leader = self.ready_for_reads = True
        self.servers = self.servers[:1]

    async def transfer_leadership(self, target: str | None = None, timeout: float = 10.0) -> None:
        if len(self.servers) == 1:
            raise ConfigurationError("there is no other voter to transfer leadership to")
        self.transfers.append(target)

    @property
    def staleness(self) -> float:
        return self.last_contact

    @property
    def applied_index(self) -> int:
        return self.index

    @property
    def leader(self) -> Server | None:
        return self.known_leader

    def stats(self) -> dict[str, str]:
        return {"last_contact": "0", "last_log_index": str(self.index), "last_log_term": "1"}


class FakeServer:
    """Everything that endpoints ask of a server; `now` is the clock of lock delays and session timers."""

    traffic: Any = None
    document_mirror: Any = None
    join_offer: Any = None
    management_secret = ""

    def __init__(self) -> None:
        self.now = 1000.0
        self.fsm = Fsm(Store(clock=lambda: self.now))
        self.raft = FakeRaft(self.fsm)
        self.datacenter = self.primary_datacenter = "dc1"
        self.node_name = "node1"
        self.generations = KnownGenerations("dc1", True)
        self.limits = Limits(hold_timeout=0.2)
        self.connect_enabled = self.peering_enabled = True
        self.ended_peer_streams: dict[str, StreamStatus] = {}
        self.peer_streams: dict[str, StreamStatus] = {}
        self.peer_port = PeerPort()
        self.request_limits = RequestLimits()
        self.acl = Resolver(AclSettings(), "dc1", lambda: self.fsm.store, self.now_nanoseconds)
        self.reader = Reader(self)
        self.credentials = Verifier()
        self.edits = asyncio.Lock()
        self.document_edits = asyncio.Lock()
        self.entry_edits = asyncio.Lock()
        self.session_timers = SessionTimers(lambda: self.now)
        self.segments = SegmentPools()
        self.attachments = AttachmentTable(lambda: self.now)
        self.attachments.is_loaded = True
        self.proxy_statuses = ProxyStatusTable(lambda: self.now)
        self.autopilot = Autopilot()
        self.coordinate_updates: dict[tuple[str, str], Coordinate] = {}
        self.events: list[tuple[str, bytes]] = []
        self.left: list[str] = []
        self.key_reports: dict[bool, KeyReport] = {False: KeyReport(1), True: KeyReport(1)}
        self.key_operations: list[tuple[str, bytes, bool]] = []
        self.elsewhere: dict[str, list[str]] = {}
        self.coordinates: list[tuple[str, str, CoordinateVector]] = []
        self.members = [ServerMember("id-1", "node1", "127.0.0.1:8300", "alive")]
        self.lan: list[Member] = []
        self.wan: list[Member] = []
        self.query_responses: dict[str, dict[str, bytes]] = {}
        self.forwarded: list[tuple[str, Wire, str]] = []
        self.forward_to: FakeServer | None = None
        self._random = random.Random(7)

    @property
    def store(self) -> Store:
        return self.fsm.store

    @property
    def ca(self) -> Any:
        raise RpcError("no certificate authority here")

    async def forward(self, method: str, args: Wire, address: str, passed: ForwardingInfo = NOT_FORWARDED) -> Any:
        self.forwarded.append((method, args, address))
        if self.forward_to is None:
            raise ConnectionError("connection refused")
        return await dispatch(self.forward_to, method, args, passed=passed)

    def survivors(self) -> list[str]:
        return self.elsewhere.get("survivors", [])

    async def restart_leadership(self) -> None:
        """Do nothing: the fake has no leader tasks."""

    async def wait_until_reconciled(self) -> None:
        """Return immediately: there is nothing to wait for."""

    def uuid(self) -> str:
        return str(uuid.UUID(int=self._random.getrandbits(128)))

    def random(self) -> float:
        return self._random.random()

    def now_nanoseconds(self) -> int:
        return int(self.now * 1e9)

    def server_members(self) -> list[ServerMember]:
        return self.members

    def add_consul_agent(self) -> None:
        """Let a client agent of Consul join, for which security documents become intentions."""
        self.lan.append(Member("consul", "10.0.0.9", 8301, {"role": "node", "build": "1.16.4:abc"}, Status.ALIVE))

    async def lan_members(self, segment: str = "_all") -> list[Member]:
        return self.lan

    def find_in_pools(self, name: str) -> list[Member]:
        return [member for member in self.lan if member.name == name]

    def join_addresses(self, segment: str = "", is_rpc: bool = False) -> list[str]:
        alive = [member.address for member in self.members if member.status == "alive"]
        return alive if is_rpc else [address.replace(":8300", ":8303" if segment else ":8301") for address in alive]

    async def query(self, name: str, payload: bytes, members: Any = None) -> dict[str, bytes]:
        return self.query_responses.get(name, {})

    def wan_members(self) -> list[Member]:
        return self.wan

    def force_leave(self, name: str, prune: bool = False, wan: bool = False) -> bool:
        self.left.append(name)
        return True

    async def keys(self, operation: str, key: bytes, relay_factor: int, wan: bool, segment: str = "") -> KeyReport:
        self.key_operations.append((operation, key, wan))
        return self.key_reports[wan]

    @property
    def in_wan_pool(self) -> bool:
        return True in self.key_reports

    def datacenters(self) -> list[str]:
        return [self.datacenter, *self.elsewhere]

    def wan_coordinates(self) -> list[tuple[str, str, CoordinateVector]]:
        return self.coordinates

    def route(self, datacenter: str) -> list[str]:
        return self.elsewhere.get(datacenter.lower(), [])

    async def fire_event(self, name: str, payload: bytes) -> None:
        self.events.append((name, payload))

    async def call(self, method: str, whole: Wire | None = None, /, **fields: Any) -> Any:
        """Make a call with its arguments, or with their fields by their Python names."""
        return await dispatch(self, method, whole or METHODS[method].args(**fields))

    async def call_wire(self, method: str, fields: dict[str, Any]) -> Any:
        """Make a call with the arguments' fields by their Go names, as they come over the wire."""
        return await dispatch(self, method, unpack(METHODS[method].args, pack_builtins(fields)))
