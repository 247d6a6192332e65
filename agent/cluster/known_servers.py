"""`remember_servers`: stores the servers' addresses, so that an agent finds those that replaced the configured ones."""

import asyncio
import logging
from collections.abc import Iterable
from pathlib import Path

import msgspec

from agent.config.addresses import parse_join_addresses
from agent.config.settings import Config, ConfigError
from gossip.core import Member, Status
from model.durable_files import write_atomically
from model.go.errors import format_address

log = logging.getLogger("lictor.agent")

FILE = "known-servers"
WAN_FILE = "known-wan-servers"
"""The servers of the other datacenters."""


def add_known_servers(config: Config, data_dir: Path | None) -> Config:
    """Return the configuration with the stored addresses first in `retry_join`."""
    if not config.remember_servers or data_dir is None:
        return config
    known = _read_addresses(data_dir / FILE)
    if config.gossip.is_enabled:  # It may have run without.
        known = [address for address in known if not address.endswith(f":{config.ports.server}")]
    return msgspec.structs.replace(config, retry_join=list(dict.fromkeys((*known, *config.retry_join))))


def _read_addresses(path: Path) -> list[str]:
    try:
        return parse_join_addresses(path.name, path.read_text("ascii").split())
    except FileNotFoundError:
        return []
    except (OSError, ValueError, ConfigError) as error:
        log.warning("ignoring the stored addresses of servers: file=%s error=%s", path, error)
        return []


class KnownServers:
    """The addresses of this datacenter's other servers, and of those of other datacenters; none without a directory."""

    def __init__(self, data_dir: Path | None) -> None:
        self._lan = _AddressFile(data_dir / FILE) if data_dir is not None else None
        self._wan = _AddressFile(data_dir / WAN_FILE) if data_dir is not None else None

    @property
    def lan(self) -> list[str]:
        return self._lan.addresses if self._lan is not None else []

    @property
    def wan(self) -> list[str]:
        return self._wan.addresses if self._wan is not None else []

    async def update_lan(self, servers: list[Member]) -> None:
        """Store the other servers of this datacenter."""
        if self._lan is not None:
            await self._lan.update(servers)

    async def update_wan(self, servers: list[Member], is_separated: bool) -> None:
        """Store the servers of other datacenters; `is_separated` if an operator has removed all of them."""
        if self._wan is not None:
            await (self._wan.store([]) if is_separated else self._wan.update(servers))


class _AddressFile:
    """Writes the addresses of servers to a file whenever they change."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stored = _read_addresses(path)
        self.addresses = self._stored
        """The last known ones, even if the disk is full."""
        self._lock = asyncio.Lock()

    async def update(self, servers: Iterable[Member]) -> None:
        """Store the servers that have not left, if one is alive.

        During a long outage the pool forgets them one by one, and the last one may be the wrong one to remember.
        """
        present = [item for item in servers if item.status in (Status.ALIVE, Status.FAILED)]
        if any(item.status is Status.ALIVE for item in present):
            await self.store(sorted(format_address(item.address, item.port) for item in present))

    async def store(self, addresses: list[str]) -> None:
        self.addresses = addresses
        async with self._lock:
            if addresses == self._stored:
                return
            try:
                await asyncio.to_thread(write_atomically, self._path, "".join(f"{a}\n" for a in addresses).encode())
                self._stored = addresses
            except OSError as error:
                log.warning("cannot store the addresses of the servers: file=%s error=%s", self._path, error)
