"""The intentions to a service, as the proxy in front of it needs them."""

import json
from collections.abc import Sequence

import msgspec

from mesh.intentions import plain_intention
from mesh.jwt_rules import provider_problem
from mesh.snapshot.dependencies import Entry, Intentions, PeerRoots
from mesh.snapshot.draft import Draft
from mesh.snapshot.requests import Authorization, JwtProvider, JwtRequirement, Rule
from model.gojson import to_json
from model.structs.jwt import JWTProviderConfigEntry


def compose_authorization(
    draft: Draft, service: str, trust_domain: str, validated: Sequence[str] = ()
) -> Authorization:
    """Return the intentions to a service, with the cluster's default for callers that none matches.

    With `validated` providers, invalid tokens are refused whatever the intentions say.
    """
    rules = draft.require(Intentions(service, draft.datacenter)) or ()
    provider_names = {requirement.provider for rule in rules for requirement in _jwt_requirements(rule)}
    providers = tuple(compose_provider(draft, name) for name in sorted(provider_names.union(validated)))
    peers = draft.require(PeerRoots(service, draft.datacenter)) or ()
    draft.peers.update((peer.peer, peer) for peer in peers)
    domains = tuple((peer.peer, peer.trust_domain) for peer in peers)
    default_allow = draft.registration.default_allow
    return Authorization(service, trust_domain, rules, default_allow, domains, providers, validates=bool(validated))


def for_plain_callers(authorization: Authorization) -> Authorization:
    """Return the rules for callers without TLS."""
    rule = plain_intention(authorization.rules, authorization.service)
    if rule is None:
        return msgspec.structs.replace(authorization, rules=(), default_allow=True, plain=True)
    return msgspec.structs.replace(authorization, rules=(rule,), plain=True)


def _jwt_requirements(rule: Rule) -> tuple[JwtRequirement, ...]:
    return (*rule.jwt, *(requirement for permission in rule.permissions for requirement in permission.jwt))


def compose_provider(draft: Draft, name: str) -> JwtProvider:
    """Return a provider of tokens; one that is missing verifies no token."""
    entry = draft.require(Entry("jwt-provider", name, draft.datacenter))
    if not isinstance(entry, JWTProviderConfigEntry):
        return JwtProvider(name, "")
    if problem := provider_problem(entry):
        draft.add_problem(f"the jwt-provider {name} verifies no token: {problem}")
        return JwtProvider(name, "")
    keys = entry.json_web_key_set.remote if entry.json_web_key_set is not None else None
    tls = keys.jwks_cluster.tls_certificates if keys is not None and keys.jwks_cluster is not None else None
    if tls is not None and tls.ca_certificate_provider_instance is not None:
        reason = "CaCertificateProviderInstance has no effect, as Envoy knows no certificate providers"
        draft.add_problem(f"the jwt-provider {name}: {reason}; the authorities count that the system trusts")
    definition = msgspec.structs.replace(entry, hash=0, create_index=0, modify_index=0)
    return JwtProvider(name, json.dumps(to_json(definition), sort_keys=True))
