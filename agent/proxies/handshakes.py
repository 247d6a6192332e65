"""Tests proxies by a TLS handshake: the kernel accepts connections even for a process that has stopped."""

import asyncio
import ssl

from agent.checks.dial import DialError, dial
from connect_proxy.identity import client_context, peer_uris
from http_client.request import Tls
from http_client.response import ExchangeError
from mesh import naming
from mesh.snapshot.endpoints import is_ip_address
from mesh.snapshot.parts import ClientTls, Snapshot
from model.go.errors import format_address

CONNECT_TIMEOUT = 1.0
HANDSHAKE_TIMEOUT = 2.0
NO_RESPONSE = "it accepts connections, but does not complete a TLS handshake"
_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}


async def make_context(snapshot: Snapshot, tls: ClientTls) -> ssl.SSLContext | None:
    """Return the context for handshakes with a proxy's certificate; None if OpenSSL lacks the mesh's settings."""
    try:
        return await asyncio.to_thread(client_context, snapshot.leaf, snapshot.trust[0].roots, tls.alpn, tls.versions)
    except (OSError, ValueError):
        return None


async def probe(address: str, context: ssl.SSLContext | None, tls: ClientTls | None, may_reject: bool = True) -> str:
    """Return why a call cannot reach the proxy at `address:port`; "" if it can. Without a context, only connects.

    A proxy that rejects the caller has responded, and the intentions explain the rest; gRPC rejects no handshake.
    """
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            connection = await dial(address)
    except TimeoutError:
        return "i/o timeout"
    except DialError as error:
        return str(error).rpartition(": ")[2]
    try:
        if context is None or tls is None:
            return ""
        async with asyncio.timeout(HANDSHAKE_TIMEOUT):
            await connection.start_tls(Tls(context, tls.server_name), "")
        uri = naming.primary_uri(peer_uris(connection.peer_certificate))
        return "" if uri in tls.identities else f"it has the certificate of {uri or 'something else'}"
    except TimeoutError:
        return NO_RESPONSE
    except ExchangeError as error:
        return str(error) if not may_reject or "x509" in str(error) or "first record" in str(error) else ""
    finally:
        connection.abort()


async def is_unresponsive(snapshot: Snapshot, is_local: bool) -> bool:
    """Return whether a sidecar's own listener accepts connections without responding; False if it is out of reach."""
    listener = next((item for item in snapshot.listeners if item.name.startswith(naming.PUBLIC_LISTENER)), None)
    if listener is None or not is_ip_address(listener.address) or (listener.address in _LOOPBACK and not is_local):
        return False
    tls = ClientTls(naming.service_sni(snapshot.service_ref, snapshot.datacenter, snapshot.trust_domain))
    address = format_address(_LOOPBACK.get(listener.address, listener.address), listener.port)
    return await probe(address, await make_context(snapshot, tls), tls) == NO_RESPONSE
