"""Calls from the services of peers: which certificates are trusted for which identities, and for how long."""

from __future__ import annotations

import asyncio
import contextlib
import ssl

import msgspec
import pytest

from connect_proxy import identity
from connect_proxy.inbound_tls import InboundTls, InboundTlsContexts
from connect_proxy.runner import log_unraisable
from mesh.naming import peered_sni, service_sni
from mesh.policies.authorization import Authorization, Rule
from mesh.requests import WeightedCluster
from mesh.snapshot.parts import FilterChain, Leaf, Listener, ServerTls, TcpProxy, TlsVersions, TrustBundle
from model.structs.catalog import ServiceRef
from rpc.tls import Tls
from tests.connect_proxy.mesh import DOMAIN, Authority, Mesh

NEAR = service_sni(ServiceRef("web"), "dc1", DOMAIN)
DOMAINS = {name: f"{number * 8}-2222-3333-4444-555555555555.consul" for name, number in (("east", "8"), ("west", "9"))}


class Peers:
    """A mesh's service web, which is exported to east and west."""

    def __init__(self, running: Mesh) -> None:
        self.mesh = running
        self.authorities = {"": running.authority, **{name: Authority(domain) for name, domain in DOMAINS.items()}}

    async def change(self, *rules: Rule, exported_to: tuple[str, ...] = ("east", "west")) -> None:
        """Give web's proxy new intentions, exports or roots. It always has the roots of both peers."""
        domains = tuple((name, DOMAINS[name]) for name in exported_to)
        handler = TcpProxy(
            (WeightedCluster("local_app"),), authorization=Authorization("web", DOMAIN, rules, True, domains)
        )
        chain = FilterChain(handler, "public", ServerTls(peers=exported_to))
        trust = [TrustBundle(one.domain, (one.pem,), name) for name, one in self.authorities.items()]
        await self.mesh.change_web(
            listeners=(Listener("public", "127.0.0.1", 0, "inbound", (chain,)),), trust=tuple(trust)
        )

    def leaf(self, signer: str, domain: str) -> Leaf:
        """A certificate for the service api of a trust domain."""
        authority = self.authorities[signer]
        own, authority.domain = authority.domain, domain
        try:
            return authority.leaf("api")
        finally:
            authority.domain = own

    async def open(self, signer: str, asked: str | None = None, domain: str = "") -> Connection | None:
        """Call web as a service with a certificate of a peer ("" for our own cluster); None if it is refused."""
        leaf = self.leaf(signer, domain or self.authorities[signer].domain)
        name = peered_sni(ServiceRef("web"), signer, DOMAIN) if asked is None else asked
        context = identity.client_context(leaf, [self.mesh.authority.pem])
        made = Connection()
        try:
            made.streams = await asyncio.open_connection(
                "127.0.0.1", self.mesh.web_port, ssl=context, server_hostname=name
            )
            return made if await made.works() else None
        except OSError:
            return None


class Connection:
    """A call that is open."""

    streams: tuple[asyncio.StreamReader, asyncio.StreamWriter]

    async def works(self) -> bool:
        """Whether it still leads to the service."""
        reader, writer = self.streams
        with contextlib.suppress(OSError):
            writer.write(b"x")
            async with asyncio.timeout(60):
                return await reader.read(1) == b"x"
        return False


@pytest.fixture
async def peers(mesh: Mesh) -> Peers:
    found = Peers(mesh)
    await found.change()
    return found


async def test_each_ca_is_trusted_only_for_its_own_services(peers: Peers) -> None:
    """Each CA is tried with every server name and every trust domain in the certificate."""
    let_in = [
        (signer, asked, named)
        for signer in peers.authorities
        for asked in peers.authorities
        for named, other in peers.authorities.items()
        if await peers.open(signer, peered_sni(ServiceRef("web"), asked, DOMAIN) if asked else NEAR, other.domain)
    ]
    assert let_in == [(one, one, one) for one in peers.authorities]


async def test_a_peer_calls_a_service_by_any_server_name_for_that_peer(peers: Peers) -> None:
    await peers.mesh.change_web(namespace="prod")
    assert await peers.open("east", peered_sni(ServiceRef("web", "prod"), "east", DOMAIN))
    assert await peers.open("east", peered_sni(ServiceRef("alias"), "east", DOMAIN))
    assert not await peers.open("east", peered_sni(ServiceRef("web", "prod"), "far-east", DOMAIN))


async def test_a_peer_that_is_only_called_may_not_call(peers: Peers) -> None:
    await peers.change(exported_to=("west",))
    assert not await peers.open("east")
    assert await peers.open("west")


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_peers_session_ticket_cannot_be_resumed_as_a_local_identity(
    peers: Peers, version: ssl.TLSVersion
) -> None:
    """Resumption skips the client certificate, and this certificate has the name of a local service."""
    callers, snapshot = InboundTlsContexts(), peers.mesh.web_snapshot
    near = identity.server_context(snapshot.leaf, snapshot.trust[0].roots)
    callers.update(snapshot, near, (), TlsVersions())
    context = identity.client_context(peers.leaf("east", DOMAIN), snapshot.trust[0].roots)
    context.maximum_version = version

    def greet(name: str, ticket: ssl.SSLSession | None) -> tuple[InboundTls, Tls]:
        called, caller = InboundTls(callers), Tls(context, False, name, ticket)
        caller.receive(b"")
        for _ in range(3):
            for byte in caller.take_output():  # However slowly it comes.
                called.receive(bytes([byte]))
            caller.receive(called.take_output())
        return called, caller

    called, caller = greet(peered_sni(ServiceRef("web"), "east", DOMAIN), None)
    assert called.is_open and called.peer is not None and called.peer.peer == "east"
    ticket = caller.object.session
    assert greet(peered_sni(ServiceRef("web"), "east", DOMAIN), ticket)[0].object.session_reused
    with pytest.raises(ssl.SSLCertVerificationError):
        greet(NEAR, ticket)


async def test_intentions_tell_the_services_of_peers_apart(peers: Peers) -> None:
    far, near = await peers.open("east"), await peers.open("", NEAR)
    assert far and near
    await peers.change(Rule("api", action="deny", source_peer="east"), Rule("*", action="allow", source_peer="east"))
    assert not await far.works()
    assert peers.mesh.web.state.counters["ended"] == 1
    assert not await peers.open("east")
    assert await near.works() and await peers.open("west")
    await peers.change(Rule("api", action="allow", source_peer="east"), Rule("*", action="deny", source_peer="east"))
    assert await peers.open("east")
    await peers.change(Rule("api", action="deny"))
    assert await peers.open("east") and not await near.works()


async def test_a_peers_call_ends_when_the_export_is_removed(peers: Peers) -> None:
    east, west = await peers.open("east"), await peers.open("west")
    assert east and west
    await peers.change(exported_to=("west",))
    assert not await east.works() and await west.works()
    await peers.change()
    assert await peers.open("east")


async def test_new_roots_of_a_peer_concern_its_callers_only(peers: Peers) -> None:
    await peers.mesh.call()
    (near,) = peers.mesh.web._open.values()
    sessions = set(near._sessions)
    open_before = await peers.open("east")
    assert open_before and sessions
    old, peers.authorities["east"] = peers.authorities["east"], Authority(DOMAINS["east"])
    assert not await peers.open("east")
    await peers.change()
    assert await peers.open("east")
    assert await open_before.works()
    peers.authorities["east"] = old
    assert not await peers.open("east")
    await peers.mesh.call()
    assert near._sessions == sessions


async def test_a_peer_without_usable_roots_does_not_affect_others(peers: Peers) -> None:
    trust = peers.mesh.web_snapshot.trust
    for roots in ((), ("nonsense",)):
        broken = [msgspec.structs.replace(one, roots=roots) if one.peer == "east" else one for one in trust]
        await peers.mesh.change_web(trust=tuple(broken))
        assert not await peers.open("east")
        assert await peers.open("west") and await peers.open("", NEAR)


async def test_a_non_text_server_name_is_logged_on_one_line(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    peers = Peers(mesh)
    await peers.change()
    monkeypatch.setattr("sys.unraisablehook", log_unraisable)
    caller = Tls(identity.client_context(peers.leaf("", DOMAIN), [mesh.authority.pem]), False, "name.example")
    caller.receive(b"")
    reader, writer = await asyncio.open_connection("127.0.0.1", mesh.web_port)
    writer.write(caller.take_output().replace(b"name.example", b"\xff\xfe.example.."))
    async with asyncio.timeout(60):
        await reader.read()
    writer.close()
    ignored = [record.message for record in caplog.records if "ignored an error" in record.message]
    assert len(ignored) == 1 and "type=UnicodeDecodeError" in ignored[0]
    assert "Traceback" not in capfd.readouterr().err
    assert await peers.open("east") is not None
