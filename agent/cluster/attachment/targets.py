"""Chooses the addresses at which an agent without gossip looks for a server."""

import asyncio
import random
from collections.abc import Iterable

from gossip.addresses import resolve, split_target
from model.go.errors import format_address

URGENT_RESOLVE_TIMEOUT, RESOLVE_TIMEOUT = 1.0, 15.0
MAX_CONFIGURED = 64


def to_server_address(address: str, server_port: int, gossip_port: int) -> str:
    """Return `host:port` for an entry of `retry_join`. One that is left from gossip means the same host's RPC port."""
    host, port = split_target(address, server_port)
    return format_address(host, server_port if port == gossip_port else port)


class ServerTargets:
    """The configured addresses, and the servers' own. Behind a load balancer or NAT, only the former may work."""

    def __init__(self) -> None:
        self._resolved: dict[str, list[str]] = {}
        self.advertised: list[str] = []
        """`ip:port` of the live servers, as they last described themselves."""
        self.is_direct = False
        """Whether the last server was reached at its own address."""

    def add(self, addresses: Iterable[str]) -> None:
        """Add entries of the form `host:port`. The oldest make room, as a cloud may report ever new ones."""
        for address in addresses:
            self._resolved[address] = self._resolved.pop(address, [])
        for address in list(self._resolved)[:-MAX_CONFIGURED]:
            del self._resolved[address]

    def has_any(self, addresses: Iterable[str]) -> bool:
        return not self._resolved.keys().isdisjoint(addresses)

    async def refresh(self, is_urgent: bool = False) -> dict[str, str]:
        """Resolve the names again; returns the errors. A name keeps its last addresses while it does not resolve."""
        errors = {}

        async def refresh(name: str) -> None:
            try:
                async with asyncio.timeout(URGENT_RESOLVE_TIMEOUT if is_urgent else RESOLVE_TIMEOUT):
                    self._resolved[name] = [format_address(*place) for place in await resolve(name, 0)]
            except OSError as error:
                errors[name] = str(error) or "the name server is not responding"

        await asyncio.gather(*map(refresh, list(self._resolved)))
        return errors

    def list_round(self, lost: str, is_urgent: bool) -> list[str]:
        """Return the addresses to try next, with the one that was `lost` last.

        `is_urgent`: the agent has not failed yet, and has no time for addresses that have never worked.
        """
        addresses = {address for found in self._resolved.values() for address in found}
        if self.is_direct:
            addresses.update(self.advertised)
        elif self.advertised and not is_urgent:
            addresses.add(random.choice(self.advertised))
        shuffled = random.sample(sorted(addresses), len(addresses))
        return sorted(shuffled, key=lambda item: (item == lost, self.is_direct != (item in self.advertised)))
