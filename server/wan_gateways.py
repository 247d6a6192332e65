"""Connects to servers of other datacenters through mesh gateways: by name, not by address.

Gossip packets share one connection per server, each preceded by its length; a stream is a
connection.
"""

import asyncio
import functools
import logging
from collections.abc import Callable, Iterable

import msgspec

from eventloop.tasks import Tasks
from gossip.driver import Gossip
from gossip.transport import StreamPair
from mesh.snapshot.endpoints import endpoint_of, exposes_servers
from model.go.errors import format_address
from model.kinds import ServiceKind
from model.structs.catalog import CheckServiceNode
from rpc.gateways import GatewayDialer
from rpc.incoming_connection import GOSSIP_PACKETS, GOSSIP_STREAM
from rpc.listener import GossipHandler
from rpc.security import PACKETS_PROTOCOL, STREAM_PROTOCOL, Security
from rpc.streams import send, set_acknowledgement_timeout
from server.state.store import Store

log = logging.getLogger("lictor.server")

DIAL_TIMEOUT = 10.0
UNACKNOWLEDGED_TIMEOUT = 5.0
CONNECTION_LIFETIME = 30.0
"""Seconds after which packets use a new connection: a remote gateway may be gone unnoticed."""
MAX_QUEUED_PACKETS = 64
"""Maximum packets that wait for a connection; more are dropped, as on any network."""
MAX_SERVERS = 1024
IDLE_TIMEOUT = 300.0
"""Seconds after which a connection without packets is closed."""
LENGTH_BYTES = 4
MAX_PACKET = 65536
"""Maximum bytes of a packet."""


class MeshGatewayTransport:
    """Connects to the servers of datacenters other than `datacenter`; see `gossip.transport.GatewayTransport`.

    Args:
    primary: the primary datacenter.
    security: trusted CAs and this server's certificates.
    store: returns the state, which has the gateways.
    """

    def __init__(self, datacenter: str, primary: str, security: Security, store: Callable[[], Store]) -> None:
        self._datacenter = datacenter
        self._primary = primary
        self._store = store
        self.connect = GatewayDialer(security, self._find_gateways).connect
        self._primary_gateways: list[str] = []
        self._queues: dict[str, asyncio.Queue[bytes]] = {}
        self._tasks = Tasks(log)

    def set_primary_gateways(self, gateways: list[str]) -> None:
        """Set the addresses of the primary datacenter's gateways, as `host:port`: the state has none at first."""
        self._primary_gateways = gateways

    def _find_gateways(self, datacenter: str) -> list[list[str]]:
        return find_gateways(self._store(), datacenter, self._primary_gateways if datacenter == self._primary else [])

    def is_remote(self, node: str) -> bool:
        """Return whether a member, by `node.datacenter`, is in another datacenter."""
        _, dot, datacenter = node.rpartition(".")
        return bool(dot) and datacenter != self._datacenter

    async def dial(self, node: str) -> StreamPair:
        """Open a stream to a member. Raises OSError."""
        return await self.connect(node, STREAM_PROTOCOL, DIAL_TIMEOUT)

    def send(self, node: str, packet: bytes) -> None:
        """Send a packet, if there is a gateway."""
        queue = self._queues.get(node)
        if queue is None:
            if len(self._queues) >= MAX_SERVERS:
                return
            queue = self._queues[node] = asyncio.Queue(MAX_QUEUED_PACKETS)
            self._tasks.run(f"sending gossip to {node}", self._send_packets(node, queue))
        if not queue.full():
            queue.put_nowait(packet)

    async def close(self) -> None:
        """Close all connections for packets."""
        await self._tasks.close()

    async def _send_packets(self, node: str, queue: asyncio.Queue[bytes]) -> None:
        """Send a member's packets until the connection's lifetime is over, or it fails."""
        try:
            reader, writer = await self.connect(node, PACKETS_PROTOCOL, DIAL_TIMEOUT)
            try:
                set_acknowledgement_timeout(writer, UNACKNOWLEDGED_TIMEOUT)
                async with asyncio.timeout(CONNECTION_LIFETIME):
                    while not reader.at_eof():
                        packet = await queue.get()
                        send(writer, len(packet).to_bytes(LENGTH_BYTES, "big") + packet)
                        await writer.drain()
            finally:
                writer.close()
        except TimeoutError:
            pass
        except OSError as error:
            log.debug("cannot send gossip: node=%s error=%s", node, error)
        finally:
            del self._queues[node]


def gossip_handlers(gossip: Gossip) -> dict[int, GossipHandler]:
    """Return the handlers of the pool's connections that come through gateways."""
    return {GOSSIP_PACKETS: functools.partial(_receive_packets, gossip), GOSSIP_STREAM: gossip.serve_stream}


async def _receive_packets(gossip: Gossip, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Pass a connection's packets to the pool until it ends."""
    peer = writer.get_extra_info("peername") or ("", 0)
    while True:
        async with asyncio.timeout(IDLE_TIMEOUT):
            length = int.from_bytes(await reader.readexactly(LENGTH_BYTES), "big")
            if length > MAX_PACKET:
                log.warning("closed a gossip connection, a packet is too large: address=%s bytes=%d", peer[0], length)
                return
            packet = await reader.readexactly(length)
        gossip.packet_received(packet, (peer[0], peer[1]))
        await asyncio.sleep(0)


def find_gateways(store: Store, datacenter: str, primary_gateways: list[str]) -> list[list[str]]:
    """Return the mesh gateways to the servers of a datacenter, as `rpc.gateways.GatewayDialer` expects them.

    Local gateways come first, then remote ones. `primary_gateways` are configured for a server that may not know any
    others yet. Those that seem unhealthy come last: only a connection shows whether they are.
    """
    catalog = store.catalog
    local_gateways = catalog.with_checks(catalog.instances_of_kind(ServiceKind.MESH_GATEWAY)[0])
    state = store.federation_states.rows.get(datacenter)
    remote_gateways = (state.mesh_gateways or []) if state is not None else []
    healthy = [_gateway_addresses(local_gateways, False), _gateway_addresses(remote_gateways, True), primary_gateways]
    return [
        *healthy,
        _gateway_addresses(map(_without_checks, local_gateways), False),
        _gateway_addresses(map(_without_checks, remote_gateways), True),
    ]


def _without_checks(row: CheckServiceNode) -> CheckServiceNode:
    return msgspec.structs.replace(row, checks=None)


def _gateway_addresses(rows: Iterable[CheckServiceNode], wan: bool) -> list[str]:
    endpoints = [endpoint_of(row, wan) for row in rows if exposes_servers(row.service)]
    return [format_address(endpoint.address, endpoint.port) for endpoint in endpoints if endpoint is not None]
