"""Servers of other datacenters behind mesh gateways, which forward by server name."""

from __future__ import annotations

import asyncio
import io
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from mesh.identity.agent_ca import CertificateSpec
from model.structs.base import Empty
from model.structs.operator import SnapshotRequest
from rpc.dial import Dialer
from rpc.gateways import GatewayDialer
from rpc.incoming_connection import GOSSIP_PACKETS
from rpc.pool import Pool
from rpc.security import ACCEPTED_PROTOCOLS, DIALLED_PROTOCOLS, PACKETS_PROTOCOL, RPC_PROTOCOL, Security, TlsRules
from rpc.snapshot_stream import send_request
from tests.rpc.server_port import STATE, Port

NOBODY = "127.0.0.1:1"


class Far(Port):
    """A server of dc2. Its port stands for a gateway that leads to it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, verify_incoming=True, server_name="server.dc2.consul")
        names = self.authority.files("far", CertificateSpec("server", "dc2", dns_names=("b.server.dc2.consul",)))
        accept = self.authority.context(names, True)
        accept.set_alpn_protocols(list(ACCEPTED_PROTOCOLS))
        self.security.rules = TlsRules(
            accept_from_gateways=accept, verify_incoming=True, server_name="server.dc2.consul"
        )
        self.gossip: list[bytes] = []
        self.listener.gossip = {GOSSIP_PACKETS: self._gossip}

    async def _gossip(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.gossip.append(await reader.read(100))

    def from_dc1(self, role: str, *groups: list[str], names: tuple[str, ...] = ()) -> GatewayDialer:
        """The route to it for a caller with a dc1 certificate of that role."""
        files = self.authority.files(f"near-{role}", CertificateSpec(role, "dc1", dns_names=names))

        def context(protocol: str) -> ssl.SSLContext:
            made = self.authority.context(files, False)
            made.check_hostname = True
            made.set_alpn_protocols([protocol])
            return made

        rules = TlsRules(
            through_gateways={one: context(one) for one in DIALLED_PROTOCOLS}, server_name="server.dc1.consul"
        )
        return GatewayDialer(Security(rules), lambda datacenter: list(groups) if datacenter == "dc2" else [])


@pytest.fixture
async def far(tmp_path: Path) -> AsyncIterator[Far]:
    made = Far(tmp_path)
    made.address = f"127.0.0.1:{await made.listener.start('127.0.0.1', 0)}"
    yield made
    await made.listener.stop()


async def test_calls_and_snapshots_use_the_first_working_gateway(far: Far) -> None:
    dialer = Dialer(through_gateways=far.from_dc1("server", [NOBODY], [far.address]).connect)
    pool = Pool(dialer)
    await pool.call("b.dc2/10.0.0.1:8300", "Status.Ping", Empty())
    await pool.close()
    _, saved = await send_request("b.dc2/10.0.0.1:8300", SnapshotRequest(datacenter="dc2"), io.BytesIO(), dialer)
    with saved:
        assert saved.read() == STATE


async def test_a_gateway_must_reach_the_intended_server(far: Far) -> None:
    way = far.from_dc1("server", [far.address])
    for server in ("b.dc2", "*.dc2"):
        _, writer = await way.connect(server, RPC_PROTOCOL, 5)
        writer.close()
    with pytest.raises(ConnectionRefusedError, match="certificate is not valid for"):
        await way.connect("other.dc2", RPC_PROTOCOL, 5)
    with pytest.raises(ConnectionRefusedError, match="no server currently reachable"):
        await way.connect("b.dc3", RPC_PROTOCOL, 5)


async def test_only_servers_may_gossip_and_a_protocol_name_is_required(far: Far) -> None:
    for role, heard in (("client", []), ("server", [b"hello"])):
        reader, writer = await far.from_dc1(role, [far.address]).connect("b.dc2", PACKETS_PROTOCOL, 5)
        writer.write(b"hello")
        assert await asyncio.wait_for(reader.read(), 60) == b""
        writer.close()
        assert far.gossip == heard
    files = far.authority.files("plain", CertificateSpec("server", "dc1"))
    host, _, port = far.address.partition(":")
    context = far.authority.context(files, False)
    reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
    writer.write(b"\x04")
    assert await asyncio.wait_for(reader.read(), 60) == b""
    writer.close()


@pytest.mark.parametrize(
    ("names", "heard"),
    [
        (("*.service.consul",), []),
        (("*.node.consul",), []),
        (("*.service.consul", "a.server.dc1.consul"), []),
        (("*.dc1.consul", "a.server.dc1.consul"), [b"hello"]),
    ],
)
async def test_a_wildcard_may_gossip_only_for_the_datacenter_of_a_server(far, names, heard):
    reader, writer = await far.from_dc1("client", [far.address], names=names).connect("b.dc2", PACKETS_PROTOCOL, 5)
    writer.write(b"hello")
    assert await asyncio.wait_for(reader.read(), 60) == b""
    writer.close()
    assert far.gossip == heard
