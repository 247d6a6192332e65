"""The federated trust domains whose certificates a sidecar accepts: only those that its policies name."""

import msgspec

from mesh.naming import federated_peer
from mesh.policies.authorization import Authorization
from mesh.policies.federation import list_allowed_principals, named_domain
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import TrustBundle
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import IndexedSpiffeBundles


class FederatedRoots(Dependency[tuple[TrustBundle, ...]], frozen=True):
    """The roots of the federated trust domains, including those that have none yet."""

    method = "ConnectCA.FederatedBundles"
    is_of_catalog = True
    is_optional = True
    datacenter: str

    def request(self) -> DCSpecificRequest:
        return DCSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: IndexedSpiffeBundles) -> tuple[TrustBundle, ...]:
        return tuple(
            TrustBundle(item.trust_domain, tuple(item.roots or ()), federated_peer(item.trust_domain))
            for item in reply.bundles or ()
        )


def add_federated_domains(draft: Draft, authorization: Authorization) -> Authorization:
    """Add those domains to an authorization, and their roots to the draft. A peer's domain remains the peer's."""
    named = set(map(named_domain, list_allowed_principals(authorization.policies)))
    named.difference_update(("", *map(str.lower, authorization.trust_domains)))
    if not named:
        return authorization
    domains = []
    for bundle in draft.require(FederatedRoots(draft.datacenter)) or ():
        if bundle.trust_domain in named and not bundle.roots:
            draft.add_problem(f"callers from the trust domain {bundle.trust_domain} are refused, as it has no roots")
        elif bundle.trust_domain in named:
            draft.peers[bundle.peer] = bundle
            domains.append(bundle.trust_domain)
    return msgspec.structs.replace(authorization, federated=tuple(domains))
