"""The intentions to a service, as the proxy in front of it needs them."""

import json
from collections.abc import Iterator, Sequence

import msgspec

from mesh.computed_headers import Claim, Port, parse_header
from mesh.entries.jwt_providers import provider_problem
from mesh.intentions import plain_intention
from mesh.policies.selection import Workload, workload_of
from mesh.snapshot.dependencies import Entry, PeerRoots
from mesh.snapshot.draft import Draft
from mesh.snapshot.requests import Authorization, JwtProvider, Permission, Rule
from model.go.json import to_json
from model.kinds import EntryKind
from model.structs.catalog import ServiceRef
from model.structs.jwt import JWTProviderConfigEntry


def compose_authorization(
    draft: Draft, service: str, namespace: str, trust_domain: str, validated: Sequence[str] = ()
) -> Authorization:
    """Return the intentions to a service, with the cluster's default for callers that none matches.

    With `validated` providers, invalid tokens are rejected regardless of the intentions. `namespace` is the service's,
    in stored form.
    """
    workload = (workload_of(draft.service) or Workload(service))._replace(name=service, namespace=namespace)
    rules, has_namespaces, _ = draft.rules(workload)
    provider_names = {name for rule in rules for name in _provider_names(rule)}
    providers = tuple(compose_provider(draft, name) for name in sorted(provider_names.union(validated)))
    peers = draft.require(PeerRoots(service, draft.datacenter, namespace=namespace)) or ()
    draft.peers.update((peer.peer, peer) for peer in peers)
    domains = tuple((peer.peer, peer.trust_domain) for peer in peers)
    default_allow = draft.registration.default_allow
    return Authorization(
        service,
        trust_domain,
        rules,
        default_allow,
        domains,
        providers,
        validates=bool(validated),
        namespace=namespace,
        has_namespaces=has_namespaces,
    )


def for_plain_callers(authorization: Authorization) -> Authorization:
    """Return the rules for callers without TLS."""
    rule = plain_intention(authorization.rules, ServiceRef(authorization.service, authorization.namespace))
    if rule is None:
        return msgspec.structs.replace(authorization, rules=(), default_allow=True, plain=True)
    return msgspec.structs.replace(authorization, rules=(rule,), plain=True)


def for_port(authorization: Authorization, number: int) -> Authorization:
    """Return the rules for requests to one port of the service, without conditions on ports."""
    rules = []
    for rule in authorization.rules:
        permissions = tuple(filter(None, (_resolve_ports(permission, number) for permission in rule.permissions)))
        if rule.permissions and not permissions:
            permissions = (Permission("allow" if authorization.default_allow else "deny"),)
        rules.append(msgspec.structs.replace(rule, permissions=permissions))
    return msgspec.structs.replace(authorization, rules=tuple(rules))


def _resolve_ports(permission: Permission, number: int) -> Permission | None:
    """Return a permission without its conditions on ports; None if one of them does not hold."""
    headers = []
    for header in permission.match.headers:
        computed = parse_header(header)
        if computed is None or not isinstance(computed.condition, Port):
            headers.append(header)
        elif (number in computed.condition.numbers) != computed.holds:
            return None
    if len(headers) == len(permission.match.headers):
        return permission
    return msgspec.structs.replace(permission, match=msgspec.structs.replace(permission.match, headers=tuple(headers)))


def _provider_names(rule: Rule) -> Iterator[str]:
    """Yield the providers whose tokens a rule depends on."""
    yield from (requirement.provider for requirement in rule.jwt)
    for permission in rule.permissions:
        yield from (requirement.provider for requirement in permission.jwt)
        for computed in filter(None, map(parse_header, permission.match.headers)):
            if isinstance(computed.condition, Claim):
                yield computed.condition.provider


def compose_provider(draft: Draft, name: str) -> JwtProvider:
    """Return a JWT provider; a missing provider verifies no token."""
    entry = draft.require(Entry(EntryKind.JWT_PROVIDER, name, draft.datacenter))
    if not isinstance(entry, JWTProviderConfigEntry):
        return JwtProvider(name, "")
    if problem := provider_problem(entry):
        draft.add_problem(f"the jwt-provider {name} verifies no token: {problem}")
        return JwtProvider(name, "")
    keys = entry.json_web_key_set.remote if entry.json_web_key_set is not None else None
    tls = keys.jwks_cluster.tls_certificates if keys is not None and keys.jwks_cluster is not None else None
    if tls is not None and tls.ca_certificate_provider_instance is not None:
        reason = "CaCertificateProviderInstance has no effect, as Envoy knows no certificate providers"
        draft.add_problem(f"the jwt-provider {name}: {reason}; using the system's CA certificates")
    definition = msgspec.structs.replace(entry, hash=0, create_index=0, modify_index=0)
    return JwtProvider(name, json.dumps(to_json(definition), sort_keys=True))
