"""The federated trust domains whose certificates a sidecar accepts: only those that its policies name."""

from collections.abc import Iterable, Iterator

import msgspec

from mesh.naming import ACCOUNT_DOMAIN, federated_peer
from mesh.policies.authorization import Authorization
from mesh.policies.federation import list_allowed_principals, list_unmatched_values, may_be_peer, named_domain
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import TrustBundle
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import IndexedSpiffeBundles

MAX_FOREIGN_ROOTS = 100
"""Envoy lists the subjects of all roots in each handshake. Beyond 64 KiB, local callers would fail, too."""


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
    own = tuple(map(str.lower, authorization.trust_domains))
    principals = list_allowed_principals(authorization.policies)
    # A domain with capitals has no entry, and so gets a warning.
    named = {value.partition("/")[0] for value in principals if named_domain(value.lower()) not in ("", *own)}
    if not named:
        return authorization
    if (known := draft.require(FederatedRoots(draft.datacenter))) is None:
        return authorization
    bundles = {bundle.trust_domain: bundle for bundle in known if bundle.trust_domain in named}
    _check_denials(draft, authorization, (ACCOUNT_DOMAIN, *own, *(bundle.trust_domain for bundle in known)))
    unknown = sorted(domain for domain in named - bundles.keys() if not may_be_peer(domain))
    refusals = dict.fromkeys(unknown, "it has no trust-domain entry") | dict(_list_unusable(bundles.values()))
    for domain, reason in refusals.items():
        draft.add_problem(f"callers from the trust domain {domain} are refused, as {reason}")
        bundles.pop(domain, None)
    draft.peers.update((bundle.peer, bundle) for bundle in bundles.values())
    return msgspec.structs.replace(authorization, federated=tuple(bundles))


def _check_denials(draft: Draft, authorization: Authorization, domains: tuple[str, ...]) -> None:
    """A mistyped domain would admit the caller that was to be denied."""
    for policy in authorization.policies:
        if policy.action == "deny" and (value := next(list_unmatched_values(policy, domains), "")):
            draft.add_problem(f"the policy {policy.name} denies {value[:200]!r}, which matches no possible caller")


def _list_unusable(bundles: Iterable[TrustBundle]) -> Iterator[tuple[str, str]]:
    """Yield trust domains with a reason. A bundle that grows displaces no smaller one."""
    total = 0
    for bundle in sorted(bundles, key=lambda item: len(item.roots)):
        total += len(bundle.roots)
        if not bundle.roots:
            yield bundle.trust_domain, "it has no roots"
        elif total > MAX_FOREIGN_ROOTS:
            yield bundle.trust_domain, f"the domains in the policies have more than {MAX_FOREIGN_ROOTS} roots together"
