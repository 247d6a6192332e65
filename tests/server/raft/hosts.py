"""Clusters of real Raft nodes on loopback."""

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO

from model.errors import RpcError
from rpc.listener import Listener
from server.raft.driver import RaftNode
from server.raft.engine_host import EmbeddedEngine
from server.raft.node_config import RaftConfig, Server
from server.raft.protocol.core import Raft
from tests.support.waiting import until_async

FAST = RaftConfig(heartbeat=0.03, election=0.15, snapshot_threshold=50, snapshot_interval=0, trailing_logs=10)


class Lines:
    """A state machine: the commands it was given."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.prepared: list[tuple[bytes, bool]] = []
        """What was prepared, and whether by the main thread."""

    def apply(self, index: int, term: int, command: bytes) -> int:
        if command == b"bad":
            raise RpcError("bad command")
        if command == b"broken":
            raise MemoryError
        self.lines.append(command)
        return len(self.lines)

    def is_slow(self, command: bytes) -> bool:
        return command == b"slow"

    def prepare(self, command: bytes) -> None:
        self.prepared.append((command, threading.current_thread() is threading.main_thread()))

    def snapshot(self) -> Callable[[BinaryIO], None]:
        lines = list(self.lines)

        def write(target: BinaryIO) -> None:
            target.write(b"\n".join(lines))

        return write

    def pop_chunks(self) -> list[bytes]:
        return []

    def decode(self, source: BinaryIO) -> list[bytes]:
        data = source.read()
        return data.split(b"\n") if data else []

    def install(self, decoded: list[bytes]) -> None:
        self.lines = decoded


async def nothing(*_: Any) -> Any:
    raise AssertionError("nobody calls")


class Host:
    """One node and its listening socket."""

    def __init__(self, name: str, folder: Path | None, addresses: dict[str, str]) -> None:
        self.name = name
        self.folder = folder
        self.addresses = addresses
        self.port = 0
        self.fsm = Lines()

    async def start(self) -> None:
        self.fsm = Lines()
        self.seat = EmbeddedEngine(self.folder)
        self.node = RaftNode(node_id=self.name, engine_host=self.seat, fsm=self.fsm, config=FAST)
        await self.listen()

    async def listen(self) -> None:
        """Open the port, then start the node."""
        self.listener = Listener(nothing, self.node.accept, nothing)
        self.port = await self.listener.start("127.0.0.1", self.port)
        self.addresses[self.name] = f"127.0.0.1:{self.port}"
        await self.node.start()
        self.node.update_pool(self.addresses)

    @property
    def core(self) -> Raft:
        return self.seat.engine.core

    async def stop(self) -> None:
        await self.listener.stop()
        await self.node.stop()


async def cluster(folder: Path, size: int = 3) -> list[Host]:
    addresses: dict[str, str] = {}
    hosts = [Host(f"s{number}", folder / f"s{number}", addresses) for number in range(size)]
    for host in hosts:
        await host.start()
    servers = [Server(host.name, addresses[host.name]) for host in hosts]
    await hosts[0].node.bootstrap(servers)
    return hosts


def leader_of(hosts: list[Host]) -> Host | None:
    return next((host for host in hosts if host.node.is_leader and host.node.ready_for_reads), None)


async def the_leader(hosts: list[Host]) -> Host:
    await until_async(lambda: leader_of(hosts))
    found = leader_of(hosts)
    assert found is not None
    return found
