"""The handshake by which `explain` tests a proxy."""

import asyncio
import socket
import time

import pytest

from agent.proxies import handshakes
from connect_proxy.identity import client_context, server_context
from mesh.identity import certificates
from mesh.naming import ServiceIdentity
from mesh.snapshot.parts import ClientTls, Leaf

WEB = ServiceIdentity("a.consul", "default", "dc1", "web")
TLS = ClientTls("web", (WEB.uri,))


def issue() -> tuple[Leaf, list[str]]:
    """A certificate of `web`, and the root of a new authority."""
    key, own_key = certificates.generate_key(), certificates.generate_key()
    root = certificates.create_root(key, WEB.trust_domain, 1, time.time() - 60, 3600, "test")
    request, _ = certificates.load_request(certificates.create_request(own_key, WEB))
    issued = certificates.sign_leaf(request, WEB, root, key, 2, time.time(), 3600)
    return Leaf(issued.pem, certificates.key_pem(own_key), issued.valid_before), [certificates.to_pem(root)]


async def test_a_proxy_must_present_the_certificate_of_its_service() -> None:
    leaf, roots = issue()
    context = client_context(leaf, roots)
    loop = asyncio.get_running_loop()
    async with await loop.create_server(asyncio.Protocol, "127.0.0.1", 0, ssl=server_context(leaf, roots)) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        assert await handshakes.probe(address, context, TLS) == ""
        assert WEB.uri in await handshakes.probe(address, context, ClientTls("db", ("spiffe://other",)))
        assert "x509" in await handshakes.probe(address, client_context(*issue()), TLS)
    assert await handshakes.probe(address, context, TLS) == "connection refused"


async def test_a_proxy_that_only_accepts_connections_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handshakes, "HANDSHAKE_TIMEOUT", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as stopped:
        address = f"127.0.0.1:{stopped.getsockname()[1]}"
        assert await handshakes.probe(address, client_context(*issue()), TLS) == handshakes.NO_RESPONSE
