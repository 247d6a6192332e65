"""The gossip pools of a server: its datacenter's own, and the WAN pool."""

from gossip.consul import parse_server
from gossip.coordinates import Coordinate
from gossip.core import Member, Status
from gossip.driver import Gossip, JoinError
from gossip.serf.key_queries import KeyReport
from model.go.errors import format_address
from model.structs.coordinate import CoordinateVector
from server.wan import WanPool


def to_vector(coordinate: Coordinate) -> CoordinateVector:
    """Return a coordinate in the API's form."""
    return CoordinateVector(coordinate.adjustment, coordinate.error, coordinate.height, list(coordinate.vector))


class GossipPools:
    """The part of a server that handles its gossip pools."""

    datacenter: str
    _gossip: Gossip | None
    wan: WanPool | None
    """The WAN pool; None when this server is in none."""

    @property
    def gossip(self) -> Gossip:
        """The driver of this datacenter's pool."""
        assert self._gossip is not None
        return self._gossip

    def lan_servers(self) -> list[Member]:
        """Return the servers in the datacenter's pool, sorted by name; none before the start."""
        return self._gossip.servers() if self._gossip is not None else []

    async def lan_members(self) -> list[Member]:
        """Return all members of the datacenter's pool, sorted by name; none before the start."""
        return await self._gossip.list_members() if self._gossip is not None and self._gossip.is_started else []

    def gossip_key(self) -> bytes:
        """Return the key that encrypts this datacenter's gossip; b"" without encryption."""
        return self.gossip.key

    def join_addresses(self) -> list[str]:
        """Return `ip:port` of the live servers in this datacenter's pool."""
        alive = [member for member in self.lan_servers() if member.status is Status.ALIVE and parse_server(member)]
        return [format_address(member.address, member.port) for member in alive]

    async def join(self, addresses: list[str]) -> int:
        """Join the pool at these addresses. Raises JoinError."""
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
        is_member = self.gossip.force_leave(name, prune)
        if self.wan is not None:
            self.wan.gossip.force_leave(f"{name}.{self.datacenter}", prune)
        return is_member

    async def keys(self, operation: str, key: bytes, relay_factor: int, wan: bool) -> KeyReport:
        """Have all members of a pool list or change their gossip keys. Raises GossipError for a huge key."""
        pool = self.wan.gossip if wan and self.wan is not None else self.gossip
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

    @property
    def coordinate(self) -> CoordinateVector | None:
        """This server's coordinate in its datacenter's network; None while coordinates are disabled."""
        coordinate = self.gossip.core.coordinate()
        return to_vector(coordinate) if coordinate is not None else None

    def find_remote_datacenter(self, address: str) -> str:
        """Return the datacenter of the remote server at `ip:port`; "" for local and unknown servers."""
        if self.wan is None or not self.wan.gossip.is_started:
            return ""
        datacenters = (info.datacenter for info in self.wan.servers() if info.address == address)
        return next((name for name in datacenters if name != self.datacenter), "")

    def route(self, datacenter: str) -> list[str]:
        """Return `ip:port` of the servers of another datacenter, in the order in which to try them."""
        return self.wan.route(datacenter) if self.wan is not None else []
