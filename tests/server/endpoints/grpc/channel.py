"""gRPC's own client at a server's RPC port."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc


@asynccontextmanager
async def rpc_port_channel(port: int, host: str = "127.0.0.1") -> AsyncIterator[grpc.aio.Channel]:
    """A channel to a server's port, each of whose connections begins with the byte that announces gRPC."""

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            writer.write(data)
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, to = await asyncio.open_connection(host, port)
        to.write(b"\x08")
        await asyncio.gather(pump(reader, to), pump(there, writer), return_exceptions=True)

    relay = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{relay.sockets[0].getsockname()[1]}") as made:
        yield made
    relay.close()
