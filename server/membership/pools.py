"""The gossip pools of a server, and the one list of members that it makes of them and the agents without gossip."""

import asyncio
from collections.abc import Collection

from eventloop.fairness import Slices
from gossip.attached_members import has_gossip
from gossip.consul import NEW_LEADER_EVENT, SERVER_ROLE, parse_server
from gossip.coordinates import to_vector
from gossip.core import Member, Status
from gossip.driver import Gossip, JoinError
from gossip.serf.key_queries import KeyReport
from model.errors import RpcError
from model.go.errors import format_address
from model.go.text import go_quote
from model.membership import ALL_SEGMENTS
from model.structs.coordinate import CoordinateVector
from server.fsm import Fsm
from server.membership.attachment_table import AttachmentTable
from server.membership.segments import SegmentPools
from server.membership.stored_agents import iter_stored_agents
from server.wan import WanPool

_PRECEDENCE = (Status.ALIVE, Status.LEAVING, Status.FAILED, Status.LEFT, Status.NONE)


def _is_client(member: Member) -> bool:
    return member.tags.get("role") != SERVER_ROLE


class GossipPools:
    """The part of a server that handles its gossip pools."""

    datacenter: str
    fsm: Fsm
    segments: SegmentPools
    attachments: AttachmentTable
    _gossip: Gossip | None
    wan: WanPool | None
    """The WAN pool; None when this server is in none."""

    @property
    def gossip(self) -> Gossip:
        """The driver of this datacenter's default pool, which alone decides about servers."""
        assert self._gossip is not None
        return self._gossip

    def lan_servers(self) -> list[Member]:
        """Return the servers in the datacenter's pool, sorted by name; none before the start."""
        return self._gossip.servers() if self._gossip is not None else []

    @property
    def lan_pools(self) -> dict[str, Gossip]:
        """This datacenter's running pools, by segment."""
        return {"": self._gossip, **self.segments.started} if self._gossip and self._gossip.is_started else {}

    async def lan_members(self, segment: str = ALL_SEGMENTS) -> list[Member]:
        """Return the members of a segment or of all, sorted by name. Raises RpcError for an unknown segment.

        Agents without gossip are in the default segment.
        """
        pools = self.lan_pools
        if segment not in ("", ALL_SEGMENTS):
            if segment not in pools:
                raise RpcError(f"segment {go_quote(segment)} not found")
            return await pools[segment].list_members()
        members = await pools.pop("").list_members() if pools else []
        if self.attachments.is_loaded:
            others = [member for member in self.attachments.members() if member.status is not Status.NONE]
        else:
            others = [member async for member in iter_stored_agents(self.fsm.store, self.datacenter)]
        for pool in pools.values() if segment else ():
            others += filter(_is_client, await pool.list_members())
        if not others:
            return members
        by_name, slices = {member.name: member for member in members}, Slices()
        for member in others:
            rival = by_name.get(member.name)
            by_name[member.name] = member if rival is None else min(rival, member, key=self._rank)
            if slices.is_over:
                await slices.pause()
        return [by_name[name] for name in sorted(by_name)]

    def find_in_pools(self, name: str) -> list[Member]:
        """Return the gossip members with a name. A client that has moved to another segment is in both for a while."""
        found = ((segment, pool.member(name)) for segment, pool in self.lan_pools.items())
        return [member for segment, member in found if member is not None and (not segment or _is_client(member))]

    def resolve_member(self, member: Member) -> Member:
        """Return what the catalog should show after a member's event, given its namesakes elsewhere.

        Where a live agent was before, it is pruned, or it would count as failed again once it has left.
        """
        if not self.segments.pools and not self.attachments:
            return member
        attached, rivals = self.attachments.find(member.name), self.find_in_pools(member.name)
        if has_gossip(member):
            rivals = [member, *(rival for rival in rivals if rival.tags.get("segment") != member.tags.get("segment"))]
        candidates = [*rivals, attached] if attached is not None else rivals
        chosen = min(candidates, key=self._rank, default=member)
        for rival in rivals if chosen.status is Status.ALIVE else ():
            if rival.status in (Status.FAILED, Status.LEFT):
                self.lan_pools.get(rival.tags.get("segment", ""), self.gossip).force_leave(rival.name, prune=True)
        return chosen

    def _rank(self, member: Member) -> tuple[bool, int, bool, bool]:
        """Order namesakes: a server first, then by status, then the one that the catalog has."""
        node = self.fsm.store.catalog.node(member.name)
        is_stored = node is not None and (node.id, node.address) == (member.tags.get("id"), member.address)
        is_server = not _is_client(member) and member.status not in (Status.LEFT, Status.NONE)
        return not is_server, _PRECEDENCE.index(member.status), not is_stored, has_gossip(member)

    def count_clients(self) -> int:
        """Return the number of live clients; those without gossip count only on the leader."""
        pools = self.lan_pools.values()
        servers = sum(member.status is Status.ALIVE for pool in pools for member in pool.servers())
        return max(0, sum(pool.size for pool in pools) - servers) + self.attachments.alive

    async def fire_event(self, name: str, payload: bytes) -> None:
        """Broadcast a user event in each segment. Servers take it from the default one, and pass it to their agents."""
        try:
            for pool in (self.gossip, *self.segments.started.values()):
                pool.fire(f"consul:event:{name}", payload)
        except ValueError as error:
            raise RpcError(f"error broadcasting event: {error}") from None

    def announce_leader(self, name: str) -> None:
        """Broadcast the name of a new leader in the pools that have started."""
        for pool in self.lan_pools.values():
            pool.fire(NEW_LEADER_EVENT, name.encode()[:256])  # Events have a limited size.

    async def query_pools(self, name: str, payload: bytes, members: Collection[str] | None) -> dict[str, bytes]:
        """Send a query to all gossip members or to some; return the responses by member. Raises GossipError."""
        clients = None if members is None else set(members) - {server.name for server in self.lan_servers()}
        queries = (
            pool.query(name, payload, clients if segment else members) for segment, pool in self.lan_pools.items()
        )
        return {node: data for responses in await asyncio.gather(*queries) for node, data in responses.items()}

    def gossip_key(self) -> bytes:
        """Return the key that encrypts this datacenter's gossip; b"" without encryption."""
        return self.gossip.key

    def gossip_keys(self) -> list[bytes]:
        """Return all keys of this datacenter's gossip, the one that encrypts first."""
        return self.gossip.installed_keys

    def join_addresses(self, segment: str = "", is_rpc: bool = False) -> list[str]:
        """Return `ip:port` of the live servers in a segment, for gossip or RPC. Raises RpcError for an unknown one."""
        if segment and segment not in self.segments.pools:
            raise RpcError(f"segment {go_quote(segment)} not found: add it to `segments` on all servers")
        servers = self.segments.pools[segment].servers() if segment else self.lan_servers()
        alive = [
            (member, info) for member in servers if member.status is Status.ALIVE and (info := parse_server(member))
        ]
        return [info.address if is_rpc else format_address(member.address, member.port) for member, info in alive]

    async def join(self, addresses: list[str]) -> int:
        """Join the default pool at these addresses. Raises JoinError."""
        return await self.gossip.join(addresses)

    def wan_members(self) -> list[Member]:
        """Return the members of the WAN pool, sorted by name."""
        return self.wan.gossip.members() if self.wan is not None else []

    async def join_wan(self, addresses: list[str]) -> int:
        """Join the WAN pool at these addresses. Raises JoinError."""
        if self.wan is None:
            raise JoinError("this server is in no WAN pool: ports.serf_wan is -1")
        return await self.wan.gossip.join(addresses)

    def force_leave(self, name: str, prune: bool = False, wan: bool = False) -> bool:
        """Declare to the pools (or to the WAN pool alone) that a failed member has left; False for an unknown one."""
        if wan:
            return self.wan is not None and self.wan.gossip.force_leave(name, prune)
        is_member = self.attachments.force_leave(name, prune)
        for pool in self.lan_pools.values():
            is_member |= pool.force_leave(name, prune)
        if self.wan is not None:
            suffix = f".{self.datacenter}"
            is_member |= self.wan.gossip.force_leave(name.removesuffix(suffix) + suffix, prune)
        return is_member

    async def save_members(self) -> None:
        """Write the snapshots of the gossip pools now, from which the next start joins."""
        for pool in self.lan_pools.values():
            await pool.write_snapshot()
        if self.wan is not None:
            await self.wan.gossip.write_snapshot()

    async def keys(self, operation: str, key: bytes, relay_factor: int, wan: bool, segment: str = "") -> KeyReport:
        """Have all members of a pool list or change their gossip keys. Raises GossipError for a huge key."""
        pool = self.wan.gossip if wan and self.wan is not None else self.segments.pools.get(segment, self.gossip)
        return await pool.keys(operation, key, relay_factor)

    @property
    def in_wan_pool(self) -> bool:
        """True if this server is in the WAN pool."""
        return self.wan is not None

    def datacenters(self) -> list[str]:
        """Return all known datacenters, nearest first."""
        return self.wan.datacenters() if self.wan is not None else [self.datacenter]

    def wan_coordinates(self) -> list[tuple[str, str, CoordinateVector]]:
        """Return datacenter, node and coordinate of each server of all datacenters whose coordinate is known."""
        coordinates = self.wan.coordinates() if self.wan is not None else []
        return [(datacenter, name, to_vector(coordinate)) for datacenter, name, coordinate in coordinates]

    def find_remote_datacenter(self, address: str) -> str:
        """Return the datacenter of the remote server at `ip:port`; "" for local and unknown servers."""
        if self.wan is None or not self.wan.gossip.is_started:
            return ""
        datacenters = (info.datacenter for info in self.wan.servers() if info.address == address)
        return next((name for name in datacenters if name != self.datacenter), "")

    def route(self, datacenter: str) -> list[str]:
        """Return `ip:port` of the servers of another datacenter, in the order in which to try them."""
        return self.wan.route(datacenter) if self.wan is not None else []
