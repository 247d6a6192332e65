"""The peering port of every server: it presents a certificate, and exchanges the secrets of peering tokens.

A peer may know only some of the servers, or a gateway that chooses one. So each server can prove its identity; the
leader issues the certificates.
"""

import logging
import time

from connect_proxy.identity import load_from_memory
from eventloop.backoff import Backoff
from mesh import naming
from mesh.identity import certificates
from mesh.naming import ServerIdentity
from model.codec.protobuf import ProtobufError
from model.errors import RpcError, WrongPeeringSecret
from model.store.watches import Watch
from model.structs.connect import CASignRequest, IssuedCert
from model.structs.peer_stream import decode, encode
from model.structs.peering import ExchangeSecretRequest
from rpc.contexts import server_context
from rpc.grpc.server import Call, coroutine
from rpc.grpc.status import CallError, Code
from server.acl.resolver import MANAGEMENT_SECRET_KEY
from server.certificate_authority.roots import list_earlier_links
from server.peering_port import EXCHANGE
from server.query.context import Context

log = logging.getLogger("lictor.peering")

MIN_PAUSE, MAX_PAUSE = 0.5, 30.0
"""Seconds between two attempts to get a certificate."""
MAX_LINKS = 8


async def serve_peers(context: Context) -> None:
    """Serve the port, and keep its certificate valid, until cancelled."""

    async def exchange(message: bytes, call: Call) -> None:
        try:
            reply = await context.call("Peering.ExchangeSecret", decode(ExchangeSecretRequest, message))
        except (RpcError, ProtobufError) as error:
            raise CallError(error_code(error), str(error)) from None
        call.send(encode(reply))

    context.peer_port.methods[EXCHANGE] = coroutine(exchange)
    backoff = Backoff(MIN_PAUSE, MAX_PAUSE)
    while True:
        store, watch = context.fsm.store, Watch()
        if not store.connect_ca.list_roots(watch)[0]:
            await watch.wait(store.watches, MAX_PAUSE)
            continue
        roots_index = store.connect_ca.list_roots()[1]
        try:
            seconds = await _renew_certificate(context)
            backoff.reset()
        except (RpcError, ConnectionError) as error:
            log.debug("no certificate for peers yet: error=%s", error)
            seconds = backoff.next_delay()  # The leader may wait hours for Vault.
        store, watch = context.fsm.store, Watch()
        if store.connect_ca.list_roots(watch)[1] == roots_index:  # Otherwise they changed during signing.
            await watch.wait(store.watches, seconds)


def error_code(error: RpcError | ProtobufError) -> Code:
    """Return the code that shows a peer whether its token is invalid, or can be retried shortly."""
    if isinstance(error, ProtobufError):
        return Code.INVALID_ARGUMENT
    return Code.PERMISSION_DENIED if isinstance(error, WrongPeeringSecret) else Code.UNAVAILABLE


async def _renew_certificate(context: Context) -> float:
    """Install a new certificate; returns the seconds after which the next one is due. Raises RpcError."""
    domain, datacenter = context.ca.trust_domain, context.datacenter
    name = naming.peering_server_name(datacenter, domain)
    key = certificates.generate_key()
    request = CASignRequest(
        csr=certificates.create_request(key, ServerIdentity(domain, datacenter), (name,)),
        datacenter=datacenter,
        token=context.fsm.store.metadata.value(MANAGEMENT_SECRET_KEY),
    )
    issued: IssuedCert = await context.call("ConnectCA.Sign", request)
    tls = server_context()
    # A peer that has missed several rotations still knows only an earlier root.
    links = list_earlier_links(context.fsm.store.connect_ca.roots)[:MAX_LINKS]
    load_from_memory(tls, issued.cert_pem + "".join(links), certificates.key_pem(key))
    tls.set_alpn_protocols(["h2"])
    context.peer_port.server_name, context.peer_port.tls = name, tls
    return max(MIN_PAUSE, (issued.valid_before.unix - time.time()) / 2)
