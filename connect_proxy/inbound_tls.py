"""TLS for callers, verified by the CAs of our own cluster or of the caller's peer cluster.

A service has a different name (SNI) in each peer to which it is exported. Mesh gateways route by that name and pass it
on, so here it selects the CAs to use. It proves nothing: a caller that uses a peer's name must present a certificate
from that peer.

The CAs of two peers never share a TLS context, so that neither can vouch for the other's services or interfere with
its certificates. A handshake that turns out to come from a peer restarts with that peer's context: session tickets
belong to the context that a handshake began with, and a resumed session does not request a certificate again.

Callers from federated trust domains send no such name. So while there are any, all callers without a name of the mesh
get a context with their CAs and ours, and without tickets. The verified chain must then lead to a root of the trust
domain that the certificate names.
"""

import base64
import functools
import logging
import re
import ssl
from collections.abc import Sequence

from connect_proxy import identity
from mesh import naming
from mesh.snapshot.parts import Leaf, Snapshot, TlsVersions, TrustBundle
from rpc.tls import Tls

log = logging.getLogger("lictor.connect.proxy")


class InboundTlsContexts:
    """The TLS contexts for calls to a service: one for our own cluster, and one for each peer that may call."""

    def __init__(self) -> None:
        self.local_context: ssl.SSLContext
        """For callers of this cluster."""
        self._peers: dict[str, TrustBundle] = {}
        """The peers that may call, by the end of the server names that their callers request."""
        self._contexts: dict[TrustBundle, ssl.SSLContext] = {}
        """The contexts of peers, made at their first call."""
        self._domains: dict[str, TrustBundle] = {}
        """Our own bundle and the federated ones, by trust domain."""
        self._own_domain = ""
        self._combined: TrustBundle | None = None
        """The roots of all these, if any is federated."""
        self._parameters: tuple[Leaf, Sequence[str], TlsVersions] = Leaf("", "", 0.0), (), TlsVersions()

    def update(
        self,
        snapshot: Snapshot,
        local_context: ssl.SSLContext,
        protocols: Sequence[str],
        versions: TlsVersions,
    ) -> None:
        """Verify new callers according to a snapshot; `local_context` is for callers from this cluster.

        Callers from peers may also offer protocols, but never those for sharing a connection: see
        `connect_proxy.session`.
        """
        allowed_peers = {
            peer
            for listener in snapshot.listeners
            for chain in listener.chains
            for peer in (chain.tls.peers if chain.tls is not None else ())
        }
        self._peers = {
            naming.peered_sni_suffix(bundle.peer, snapshot.trust_domain).lower(): bundle
            for bundle in snapshot.trust
            if bundle.peer in allowed_peers and not naming.is_federated(bundle.peer)
        }
        federated = [item for item in snapshot.trust if item.peer in allowed_peers and naming.is_federated(item.peer)]
        self._domains = {bundle.trust_domain.lower(): bundle for bundle in (*federated, snapshot.trust[0])}
        roots = tuple(root for bundle in (snapshot.trust[0], *federated) for root in bundle.roots)
        self._combined = TrustBundle("", roots, naming.federated_peer("*")) if federated else None
        self._own_domain = snapshot.trust[0].trust_domain.lower()
        parameters = snapshot.leaf, protocols, versions
        used = {*self._peers.values(), self._combined}
        contexts = self._contexts if parameters == self._parameters else {}
        self._contexts = {bundle: context for bundle, context in contexts.items() if bundle in used}
        self._parameters = parameters
        self.local_context = local_context
        local_context.sni_callback = self._select_context if self._peers or federated else None

    def _select_context(self, connection: ssl.SSLObject, server_name: str | None, _: ssl.SSLContext) -> int | None:
        """Select the context by the server name in a caller's ClientHello; OpenSSL calls this."""
        name = (server_name or "").lower()
        peer = self._combined
        if name.endswith(f".{self._own_domain}"):  # After a redirect, the name begins with another service.
            peer = next((bundle for suffix, bundle in self._peers.items() if name.endswith(suffix)), None)
        context = self._context_for(peer) if peer is not None else None
        if context is None:
            return None
        connection.context = context
        return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME  # It is never sent: see `InboundTls`.

    def _context_for(self, peer: TrustBundle) -> ssl.SSLContext | None:
        if peer not in self._contexts:
            leaf, protocols, versions = self._parameters
            try:
                self._contexts[peer] = identity.server_context(leaf, peer.roots, protocols, versions)
            except (ssl.SSLError, ValueError) as error:
                log.error("cannot use the CA certificates of a peer: peer=%s error=%s", peer.peer, error)
                return None
            if peer == self._combined:
                self._contexts[peer].num_tickets = 0
                self._contexts[peer].options |= ssl.OP_NO_TICKET
        return self._contexts[peer]

    def find_issuer(self, uris: Sequence[str], chain: frozenset[bytes]) -> TrustBundle:
        """Return the bundle that vouches for a caller of the combined context. Raises ssl.SSLError."""
        domain, path = naming.split_spiffe_id(uris[0]) if len(uris) == 1 else ("", "")
        bundle = self._domains.get(domain if path else "") or self._domains[self._own_domain]
        if chain.isdisjoint(_decode_roots(bundle)):
            raise ssl.SSLError(ssl.SSL_ERROR_SSL, "the certificate must have one SPIFFE ID, in its CA's trust domain")
        return bundle

    def find_peer(self, context: ssl.SSLContext) -> TrustBundle | None:
        """Return the peer whose CAs a context trusts."""
        return next((peer for peer, candidate in self._contexts.items() if candidate is context), None)


class InboundTls(Tls):
    """The server's end of a caller's TLS connection."""

    def __init__(self, contexts: InboundTlsContexts) -> None:
        super().__init__(contexts.local_context, True)
        self.peer: TrustBundle | None = None
        """The peer that vouches for the caller; None for callers from this cluster."""
        self._contexts = contexts
        self._client_hello: bytes | None = b""
        """The bytes received from the caller, until they are answered."""

    def do_handshake(self, data: bytes) -> None:
        """Do the handshake as `Tls` does, but restart it if the caller turns out to be from a peer."""
        if self._client_hello is not None:
            self._client_hello += data
        try:
            super().do_handshake(data)
        except ssl.SSLError:
            context, hello = self.object.context, self._client_hello
            peer = self._contexts.find_peer(context)
            if peer is None or hello is None:
                raise
            self.peer, self._client_hello = peer, None
            super().__init__(context, True)
            self._incoming.write(hello)
            super().do_handshake(hello)
        if self._outgoing.pending:
            self._client_hello = None
        if self.is_open and self.peer is not None and naming.is_federated(self.peer.peer):
            self.is_open = False  # Unless the check passes.
            issuer = self._contexts.find_issuer(identity.peer_uris(self.object.getpeercert()), self.verified_chain())
            self.is_open, self.peer = True, issuer if issuer.peer else None


@functools.lru_cache(64)
def _decode_roots(bundle: TrustBundle) -> frozenset[bytes]:
    return frozenset(map(base64.b64decode, re.findall("BEGIN CERTIFICATE-----([^-]+)", "".join(bundle.roots))))
