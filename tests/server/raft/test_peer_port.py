"""The port for peers: no client can lock others out by using up all connections."""

from __future__ import annotations

import asyncio
import socket

import uvloop

from rpc.security import Security
from server.raft import peer_port
from server.raft.peer_port import PeerPort


async def test_connections_per_address_are_limited() -> None:
    served = 0
    release = asyncio.Event()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal served
        served += 1
        await release.wait()

    port = PeerPort(Security(), accept)
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def dial(source: str) -> socket.socket:
            client = socket.create_connection(listening.getsockname(), 60, (source, 0))
            port.accept(listening.accept()[0], b"\x01")
            return client

        greedy = [dial("127.0.0.2") for _ in range(peer_port.MAX_PER_ADDRESS + 5)]
        peer = dial("127.0.0.3")
        async with asyncio.timeout(60):
            while served <= peer_port.MAX_PER_ADDRESS:
                await asyncio.sleep(0.01)
        assert served == peer_port.MAX_PER_ADDRESS + 1
        release.set()
        async with asyncio.timeout(60):
            while port._connections:
                await asyncio.sleep(0.01)
        for client in (*greedy, peer):
            client.close()
    await port.close()


def test_bytes_already_read_are_delivered_first() -> None:
    """Votes that arrive meanwhile must not be mistaken for the beginning of the connection."""

    async def main() -> None:
        heard: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            heard.set_result(await reader.readexactly(11))

        port = PeerPort(Security(), accept)
        with socket.create_server(("127.0.0.1", 0)) as listening:
            client = socket.create_connection(listening.getsockname(), 60)
            client.sendall(b" and votes")
            port.accept(listening.accept()[0], b"\x01h")
            async with asyncio.timeout(60):
                assert await heard == b"h and votes"
            client.close()
        await port.close()

    uvloop.run(main())
