"""The WAN pool: the servers of all datacenters, each named `node.datacenter`.

It lists the datacenters and the addresses of their servers. Servers of one datacenter join each other to
the pool: it is enough to join one of them from another datacenter.
"""

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from eventloop.tasks import Tasks
from gossip.consul import ServerInfo, check_wan_admission, parse_server, select_usable
from gossip.coordinates import Coordinate
from gossip.core import EventKind, Member, MemberEvent, Status
from gossip.driver import Event, Gossip, JoinError
from gossip.options import PoolOptions
from gossip.serf.queries import format_host_port
from gossip.transport import GatewayTransport
from model.generations import KnownGenerations

log = logging.getLogger("lictor.server")

FLOOD_INTERVAL = 60.0
AVOID_TIME = 120.0
"""Seconds for which a server is tried last after it was unreachable, or had no leader."""
JOIN_PORT_TAG = "wan_join_port"


def median(distances: list[float]) -> float:
    """Return the median of distances; infinite when there is none."""
    return sorted(distances)[len(distances) // 2] if distances else float("inf")


@dataclass(frozen=True)
class WanConfig:
    """This server's settings for the WAN pool; a `port` of 0 takes any free one."""

    node_name: str
    datacenter: str
    address: str
    bind: str
    port: int
    tags: dict[str, str]
    options: PoolOptions
    snapshot: Path | None = None
    gateway_transport: GatewayTransport | None = None
    """The transport to servers of other datacenters that cannot be reached at their addresses."""
    generations: KnownGenerations = field(default_factory=KnownGenerations)
    find_outsider: Callable[[Member], str] = lambda member: ""


class WanPool:
    """This server's membership of the WAN pool. `lan_members` lists the members of its datacenter's own pool."""

    def __init__(self, config: WanConfig, lan_members: Callable[[], list[Member]]) -> None:
        self._config = config
        self._lan_members = lan_members
        self.name = f"{config.node_name}.{config.datacenter}"
        options = config.options
        settings = options.settings(
            self.name, config.address, config.port, config.tags, check_wan_admission, config.find_outsider
        )
        self.gossip = Gossip(
            settings,
            options.bind or config.bind,
            config.snapshot,
            options.rejoin_after_leave,
            pool="wan",
            gateway_transport=config.gateway_transport,
        )
        self.gossip.on_event(self._on_gossip_event)
        self._wake = asyncio.Event()
        self._tasks = Tasks(log)
        self._avoided_until: dict[str, float] = {}
        self.is_separated = False
        """Whether `force-leave` has removed the last server of the other datacenters, and none has joined since."""

    async def start(self) -> int:
        """Join the pool; return the port. Raises OSError when it is in use."""
        await self.gossip.start()
        self._tasks.keep("joining servers to the WAN pool", self._flood)
        return self.gossip.local.port

    async def stop(self) -> None:
        """Stop without leaving."""
        await self._tasks.close()
        if self.gossip.is_started:
            await self.gossip.stop()

    async def leave(self) -> None:
        """Leave the pool."""
        await self._tasks.close()
        await self.gossip.leave()

    # Members

    def servers(self) -> list[ServerInfo]:
        """Return the servers of all datacenters that have not left, sorted by name."""
        members = (member for member in self.gossip.members() if member.status is not Status.LEFT)
        return [info for member in members if (info := parse_server(member)) is not None]

    def datacenters(self) -> list[str]:
        """Return the known datacenters, nearest first; those of unknown distance last."""
        core = self.gossip.core
        here = core.coordinate()
        distances: dict[str, list[float]] = {self._config.datacenter: [0.0]}
        for info in self.servers():
            if info.datacenter != self._config.datacenter:
                samples, remote = distances.setdefault(info.datacenter, []), core.coordinate(info.name)
                if here is not None and remote is not None:
                    samples.append(here.distance(remote))
        return sorted(distances, key=lambda name: (median(distances[name]), name))

    def coordinates(self) -> list[tuple[str, str, Coordinate]]:
        """Return datacenter, node and coordinate of the servers of all datacenters."""
        core = self.gossip.core
        server_coordinates = [(info, core.coordinate(info.name)) for info in self.servers()]
        return [
            (info.datacenter, info.name.removesuffix(f".{info.datacenter}"), coordinate)
            for info, coordinate in server_coordinates
            if coordinate is not None
        ]

    def route(self, datacenter: str) -> list[str]:
        """Return the live servers of a datacenter, in the order in which to try them.

        The form is that of `rpc.dial.Dialer`: `ip:port`, prefixed with the server's name if it is reached through
        gateways.
        """
        gateway_transport = self._config.gateway_transport
        servers = (info for info in self.servers() if info.datacenter.lower() == datacenter.lower())
        addresses = [
            f"{info.name}/{info.address}"
            if gateway_transport is not None and gateway_transport.is_remote(info.name)
            else info.address
            for info in select_usable(self._config.generations, servers)
            if info.status is Status.ALIVE
        ]
        random.shuffle(addresses)
        now = time.monotonic()
        return sorted(addresses, key=lambda address: max(now, self._avoided_until.get(address, now)))

    def mark_failed(self, address: str) -> None:
        """Put a server last in the routes for a while. Gossip does not show that it is cut off from its cluster."""
        self._avoided_until[address] = time.monotonic() + AVOID_TIME

    def _on_gossip_event(self, event: Event) -> None:
        if isinstance(event, MemberEvent):
            member = event.member
            log.info("serf wan: %s: %s %s", event.kind.value, member.name, member.address)
            if self._is_remote(member) and event.kind is EventKind.JOIN:
                self.is_separated = False
            elif self._is_remote(member) and event.is_forced:
                self.is_separated = all(other.status is Status.LEFT for other in self.list_remote_members())
            if self._is_remote(member):
                self._follow_generation(event)

    def _follow_generation(self, event: MemberEvent) -> None:
        """Follow another datacenter to its rebuilt servers, and forget one whose servers were all forced to leave."""
        generations, server = self._config.generations, parse_server(event.member)
        assert server is not None
        if server.status is Status.ALIVE:
            generations.follow(server.datacenter, server.generation)
        elif event.is_forced and not any(info.datacenter == server.datacenter for info in self.servers()):
            generations.forget(server.datacenter)
        self.gossip.forget_outsiders()

    def list_remote_members(self) -> list[Member]:
        """Return the servers of the other datacenters."""
        return list(filter(self._is_remote, self.gossip.members()))

    def _is_remote(self, member: Member) -> bool:
        server = parse_server(member)
        return server is not None and server.datacenter != self._config.datacenter

    # Joining the other servers of this datacenter to it

    def on_lan_event(self, event: MemberEvent) -> None:
        """Handle an event of the datacenter's own pool."""
        if event.kind in (EventKind.JOIN, EventKind.UPDATE):
            self._wake.set()

    async def _flood(self) -> None:
        await self.gossip.rejoin()
        while True:
            missing = self.find_missing()
            for target in missing:
                try:
                    await self.gossip.join([target])
                except JoinError as error:
                    log.debug("cannot join the WAN pool for another server: address=%s error=%s", target, error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(FLOOD_INTERVAL):
                    await self._wake.wait()
            self._wake.clear()

    def find_missing(self) -> list[str]:
        """Return the servers of this datacenter that are not in the WAN pool, as `NAME/HOST:PORT`."""
        joined = {member.name for member in self.gossip.members() if member.status is Status.ALIVE}
        addresses = []
        for member in self._lan_members():
            info = parse_server(member)
            port = member.tags.get(JOIN_PORT_TAG, "")
            name = f"{member.name}.{self._config.datacenter}"
            if info is None or member.status is not Status.ALIVE or name in joined or not port.isdigit():
                continue
            addresses.append(f"{name}/{format_host_port(member.address, int(port))}")
        return addresses
