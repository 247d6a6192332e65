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


def add_known_servers(config: Config, data_dir: Path | None) -> Config:
    """Return the configuration with the stored addresses first in `retry_join`."""
    if not config.remember_servers or data_dir is None:
        return config
    try:
        known = parse_join_addresses(FILE, (data_dir / FILE).read_text("ascii").split())
    except FileNotFoundError:
        return config
    except (OSError, ValueError, ConfigError) as error:
        log.warning("ignoring the stored addresses of servers: file=%s error=%s", data_dir / FILE, error)
        return config
    if config.gossip.is_enabled:  # It may have run without.
        known = [address for address in known if not address.endswith(f":{config.ports.server}")]
    return msgspec.structs.replace(config, retry_join=list(dict.fromkeys((*known, *config.retry_join))))


class KnownServers:
    """Writes the addresses of the other servers whenever they change."""

    def __init__(self, node_name: str, data_dir: Path) -> None:
        self._node_name = node_name
        self._path = data_dir / FILE
        self._stored: list[str] = []
        self._lock = asyncio.Lock()

    async def update(self, servers: Iterable[Member]) -> None:
        """Store the servers that have not left. An empty list is not stored: it would be of no use."""
        others = (item for item in servers if item.name != self._node_name)
        present = (item for item in others if item.status in (Status.ALIVE, Status.FAILED))
        addresses = sorted(format_address(item.address, item.port) for item in present)
        async with self._lock:
            if not addresses or addresses == self._stored:
                return
            try:
                await asyncio.to_thread(write_atomically, self._path, "".join(f"{a}\n" for a in addresses).encode())
                self._stored = addresses
            except OSError as error:
                log.warning("cannot store the addresses of the servers: file=%s error=%s", self._path, error)
