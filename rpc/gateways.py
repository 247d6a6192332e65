"""Connects to servers of other datacenters through mesh gateways, which route by the server name of TLS.

A server asks for `NODE.server.DC.DOMAIN`, or for `server.DC.DOMAIN` if any server will do. ALPN then selects the
protocol, as the first byte does on a direct connection (`rpc.security`).

Source: the public documentation of WAN federation through mesh gateways, and connections of Consul 1.16.
"""

import random
import time
from collections.abc import Callable

from rpc.dial import StreamPair, dial_tls
from rpc.security import Security

GATEWAY_TIMEOUT = 5.0
"""Seconds to connect through one gateway before another one is tried."""
ANY_SERVER = "*"
"""The server name that stands for any server of a datacenter."""
UNREACHABLE = "Remote DC has no server currently reachable"


class GatewayDialer:
    """Dials servers by `node.datacenter`.

    Args:
        security: the TLS rules; their `through_gateways` has the TLS contexts.
        find_gateways: returns a datacenter's gateways as groups of `host:port`; a group is tried only if all earlier
        groups failed.
    """

    def __init__(self, security: Security, find_gateways: Callable[[str], list[list[str]]]) -> None:
        self._security = security
        self._find_gateways = find_gateways
        self._failed: dict[str, set[str]] = {}
        """By datacenter, the gateways whose last attempt failed."""

    async def connect(self, server: str, protocol: str, seconds: float) -> StreamPair:
        """Connect to a server with `protocol`.

        Raises ConnectionRefusedError when no gateway reaches it in time, or it has the wrong identity.
        """
        node, _, datacenter = server.rpartition(".")
        rules = self._security.rules
        context, name = rules.through_gateways.get(protocol), rules.server_name_in(datacenter)
        gateways = self._ordered_gateways(datacenter)
        if context is None or not gateways:
            raise ConnectionRefusedError(UNREACHABLE)
        failed = self._failed.setdefault(datacenter, set())
        deadline, reasons = time.monotonic() + seconds, []
        for gateway in gateways:
            remaining = min(GATEWAY_TIMEOUT, deadline - time.monotonic())
            if remaining <= 0:
                break
            try:
                streams = await dial_tls(
                    gateway,
                    context,
                    name if node == ANY_SERVER else f"{node}.{name}",
                    remaining,
                    self._security.handshake_timeout,
                )
            except ConnectionRefusedError as error:
                failed.add(gateway)
                reasons.append(str(error))
            else:
                failed.discard(gateway)
                return streams
        raise ConnectionRefusedError(f"no mesh gateway reaches {server}: {'; '.join(reasons)}")

    def _ordered_gateways(self, datacenter: str) -> list[str]:
        """Return each gateway once, with the failed ones at the end."""
        gateways = dict.fromkeys(
            gateway for group in self._find_gateways(datacenter) for gateway in random.sample(group, len(group))
        )
        failed = self._failed.get(datacenter, set())
        failed &= gateways.keys()
        return sorted(gateways, key=failed.__contains__)
