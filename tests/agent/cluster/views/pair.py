"""A client agent and a server with ACLs in one process, joined by a real connection."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import msgspec

from agent.cluster.client import Client, ClientConfig
from model.methods import METHODS
from model.structs.catalog import HealthCheck, NodeService
from model.structs.kv import DirEntry
from rpc.frames import FrameReader
from rpc.listener import Listener
from rpc.views import Message
from server.endpoints.views.streams import ViewStreams
from server.query.dispatch import dispatch
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.support.waiting import until_async


class Pair:
    """Records the calls that reach the server, and the messages that it sends; while not `is_open`, it sends none."""

    def __init__(self, server: AclServer) -> None:
        self.server = server
        self.streams = ViewStreams(server)
        self.calls: list[str] = []
        self.messages: list[Message] = []
        self.is_open = asyncio.Event()
        self.is_open.set()
        self.listener = Listener(self._dispatch, lambda *_: None, None)
        self.listener.serve_views = self._serve_views
        self.client = Client(ClientConfig("client", "10000000-0000-4000-8000-00000000000c", hold_timeout=0.2))
        self.client.has_views = lambda address: True
        self.tasks: list[asyncio.Task[Any]] = []
        self.served: list[Any] = []
        """The server's task for each stream."""

    async def _dispatch(self, method, args, finish, passed):
        self.calls.append(method)
        return await dispatch(self.server, method, args, passed=passed, finish=finish)

    async def _serve_views(self, read, write, client):
        frames = FrameReader(Message, 1 << 30)
        self.served.append(asyncio.current_task())

        async def record(data: bytes) -> None:
            await self.is_open.wait()
            self.messages += frames.feed(data)
            await write(data)

        await self.streams.serve(read, record, client)

    @property
    def rows_sent(self) -> int:
        return sum(len(update.keys) for message in self.messages for update in message.updates)

    async def read(self, method: str, **fields: Any) -> Any:
        """Read through the client, with an index that has long been passed."""
        return await self.client.call(method, METHODS[method].args(**{"min_query_index": 1, "token": ROOT, **fields}))

    async def watch(self, method: str, **fields: Any) -> asyncio.Task[Any]:
        """Start a read through the client that waits for the next change."""
        index = (await self.read(method, **fields)).index
        self.tasks.append(asyncio.create_task(self.read(method, **fields, min_query_index=index)))
        await asyncio.sleep(0)
        return self.tasks[-1]

    async def blocked_at_server(self, count: int = 1) -> None:
        await until_async(lambda: self.server.store.watches.waiting_reads == count)

    async def register(self, node: str, identifier: str, name: str = "web", status: str = "passing", **more: Any):
        check = HealthCheck(node=node, check_id=identifier, service_id=identifier, status=status)
        service = msgspec.structs.replace(NodeService(id=identifier, service=name, port=80), **more)
        await self.server.call(
            "Catalog.Register", node=node, address="192.0.2.1", service=service, check=check, token=ROOT
        )

    async def put(self, key: str, value: bytes = b"v", op: str = "set") -> None:
        await self.server.call("KVS.Apply", op=op, dir_ent=DirEntry(key=key, value=value), token=ROOT)

    async def reader(self, name: str, rules: str) -> str:
        """Return the secret of a new token with a new policy."""
        await self.server.policy(name, rules)
        return (await self.server.token(name)).secret_id


@contextlib.asynccontextmanager
async def connected(server: Any = None) -> AsyncIterator[Pair]:
    pair = Pair(server or await acl_server())
    port = await pair.listener.start("127.0.0.1", 0)
    pair.client.router.update([f"127.0.0.1:{port}"])
    try:
        yield pair
    finally:
        for task in pair.tasks:
            task.cancel()
        await asyncio.gather(*pair.tasks, return_exceptions=True)
        await pair.client.views.close()
        await pair.client.pool.close()
        await pair.listener.stop()
