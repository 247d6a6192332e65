"""Decides whether intentions and workload policies allow a caller."""

import functools
from typing import NamedTuple

from mesh.naming import ServiceIdentity, split_spiffe_id
from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts, federated_call
from mesh.policies.conditions import SOURCE_IP
from model.namespaces import qualified


class CallerIdentity(NamedTuple):
    """A caller as intentions and policies see it: a service of this cluster or a peer, or a federated SPIFFE ID."""

    identity: ServiceIdentity | str
    peer: str
    account: str = ""
    address: str = ""
    protocol: str | None = None
    """The protocol negotiated in the handshake, by which callers select a port."""

    def __str__(self) -> str:
        if isinstance(self.identity, str):
            return self.identity
        name = qualified(self.identity.service, self.identity.namespace)
        return f"{name} (peer {self.peer})" if self.peer else name

    @property
    def call(self) -> CallFacts:
        """What policies may know about its connection."""
        identity = self.identity
        if isinstance(identity, str):
            return federated_call(*split_spiffe_id(identity))._replace(attributes={SOURCE_IP: self.address})
        return CallFacts(
            identity.service_ref, self.account, self.peer, identity.trust_domain, {SOURCE_IP: self.address}
        )


@functools.lru_cache(1024)
def is_allowed(source: CallerIdentity, authorization: Authorization) -> bool:
    """Return whether a caller's peer or trust domain may call, if it has one, and the rules allow its connections."""
    if source.peer and dict(authorization.remotes).get(source.peer, "").lower() != source.call.peer_domain:
        return False
    return not source.call.decide(authorization).refusal
