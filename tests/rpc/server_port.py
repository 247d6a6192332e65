"""A server's RPC port on loopback."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import IO, Any

from mesh.identity.agent_ca import CertificateSpec
from model.structs.base import Empty
from model.structs.operator import SnapshotRequest, SnapshotResponse
from rpc.dial import Dialer
from rpc.listener import Listener
from rpc.security import Security, TlsRules
from rpc.snapshot_stream import spool
from server.raft.peer_port import PeerPort
from tests.support.certificates import Authority

STATE = bytes(range(256)) * 20_000


async def _ping(method: str, args: Any, finish: Any, passed: Any) -> Any:
    return finish(Empty())


class Port:
    """A listener with TLS, and dialers for it."""

    def __init__(self, folder: Path, **rules: Any) -> None:
        self.authority = Authority(folder)
        self.server = self.authority.files("server", CertificateSpec("server"))
        self.client = self.authority.files("client", CertificateSpec("client"))
        accept = self.authority.context(self.server, True, bool(rules.get("verify_incoming")))
        self.security = Security(TlsRules(accept=accept, **rules))
        self.raft = 0
        self.given: list[bytes] = []
        self.peers = PeerPort(self.security, self._raft)
        self.listener = Listener(_ping, self.peers.accept, self._snapshot, self.security)
        self.address = ""

    async def _raft(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.raft += 1
        writer.write(b"raft")

    async def _snapshot(self, request: SnapshotRequest, archive: IO[bytes]) -> tuple[SnapshotResponse, IO[bytes]]:
        self.given.append(archive.read())
        saved = spool()
        saved.write(STATE)
        saved.seek(0)
        return SnapshotResponse(index=7), saved

    def dialer(self, files: dict[str, str] | None, **rules: Any) -> Dialer:
        context = self.authority.context(files, False) if files else None
        if context is not None and rules.get("verify_server_hostname"):
            context.check_hostname = True
        return Dialer("", Security(TlsRules(dial=context, **rules)))

    async def raft_answer(self, dialer: Dialer) -> bytes:
        reader, writer = await dialer.dial_raft(self.address, 5)
        writer.write(b"\x01")
        try:
            return await asyncio.wait_for(reader.read(), 60)
        except ConnectionError:
            return b""
        finally:
            writer.close()
