"""A server's network segments: one more gossip pool for each, with all servers and some of the clients.

Servers ask each other for their addresses in the segments, since 64 of them would not fit into gossip tags.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from urllib.parse import quote

from gossip.consul import ServerInfo
from gossip.core import Member, Status
from gossip.driver import Gossip, JoinError
from gossip.interface import Settings
from gossip.options import SegmentOptions
from model.errors import RpcError, UnknownMethod
from model.go.errors import format_address
from model.membership import SegmentAddresses

log = logging.getLogger("lictor.server")

EXCHANGE_INTERVAL = 15.0
CALL_TIMEOUT = 5.0


class SegmentPools:
    """The pools besides the default one."""

    def __init__(self) -> None:
        self.pools: dict[str, Gossip] = {}
        self._differences: dict[str, set[str]] = {}
        self._servers_changed = asyncio.Event()

    def create(
        self,
        segments: Iterable[SegmentOptions],
        default: Settings,
        admit: Callable[[str, Member], str],
        directory: Path | None,
        rejoin_after_leave: bool,
    ) -> None:
        """Create the pools, with the settings of the `default` one. They share its keyring, so none misses a key."""
        for segment in segments:
            name = segment.name
            settings = replace(
                default,
                address=segment.advertise,
                port=segment.port,
                tags={**default.tags, "segment": name},
                admit=partial(admit, name),
            )
            snapshot = directory / f"local-segment-{quote(name, safe='')}.snapshot" if directory else None
            self.pools[name] = Gossip(settings, segment.bind, snapshot, rejoin_after_leave, f"segment.{name}")

    @property
    def started(self) -> dict[str, Gossip]:
        return {name: pool for name, pool in self.pools.items() if pool.is_started}

    def list_addresses(self) -> SegmentAddresses:
        """Return this server's address in each segment."""
        members = ((name, pool.local) for name, pool in self.started.items())
        return SegmentAddresses({name: format_address(member.address, member.port) for name, member in members})

    def on_server_event(self) -> None:
        """Look for the other servers in the segments soon."""
        self._servers_changed.set()

    async def join_servers_forever(
        self, list_servers: Callable[[], list[ServerInfo]], ask: Callable[[str], Awaitable[SegmentAddresses]]
    ) -> None:
        """Join the servers of the default pool in each segment; `ask` calls the one at `ip:port`."""
        while True:
            self._servers_changed.clear()
            await asyncio.gather(*(self._join(info, ask) for info in list_servers() if info.status is Status.ALIVE))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(EXCHANGE_INTERVAL):
                    await self._servers_changed.wait()

    async def _join(self, server: ServerInfo, ask: Callable[[str], Awaitable[SegmentAddresses]]) -> None:
        missing = {name for name, pool in self.pools.items() if not pool.is_alive(server.name)}
        if not missing:
            return
        try:
            async with asyncio.timeout(CALL_TIMEOUT):
                addresses = (await ask(server.address)).by_name or {}
        except UnknownMethod:
            addresses = {}
        except (RpcError, OSError) as error:
            log.debug("cannot ask a server for its segments: name=%s error=%s", server.name, error)
            return
        lacking = missing - addresses.keys()
        if lacking and lacking != self._differences.get(server.name):
            log.warning("a server lacks network segments: name=%s segments=%s", server.name, ",".join(sorted(lacking)))
        self._differences[server.name] = lacking
        for name in sorted(missing - lacking):
            try:
                await self.pools[name].join([addresses[name]])
            except JoinError as error:
                reason = "; ".join(error.reasons)
                log.warning("cannot join a server in a segment: name=%s segment=%s error=%s", server.name, name, reason)
