"""The intentions and the workload policies of a service, as the proxy in front of it needs them."""

import json
from collections.abc import Iterator, Sequence

import msgspec

from mesh import naming
from mesh.computed_headers import Claim, Port, parse_header
from mesh.entries.jwt_providers import provider_problem
from mesh.extensions.authorization import ExtAuthz
from mesh.policies.authorization import Authorization, Authorizer, JwtProvider, Permission, Rule
from mesh.policies.rules import derive, named_ports, with_early_denials, with_loose_claims, with_policies
from mesh.policies.selection import Policies, Workload, workload_of
from mesh.snapshot.dependencies import CallingPeers, Entry, KeysAddress, PeerAccess
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import Cluster, Endpoint, TrustBundle
from mesh.snapshot.peer_paths import DIRECT_OVERLAP, OVERLAP, RELAY_DRAIN, PeerPath
from mesh.snapshot.traffic import UpstreamOptions, chain_traffic
from model.feature_gates import STRICT_INTENTIONS
from model.go.json import to_json
from model.go.weak_decode import decode_ignoring_unknown
from model.kinds import EntryKind, ServiceKind
from model.namespaces import Stored, spelled
from model.structs.catalog import EnvoyExtension, ServiceRef
from model.structs.jwt import JSONWebKeySet, JWTProviderConfigEntry, is_discovery_url

OTHER_PORT = -1
"""Stands for the ports that no policy names."""


def compose_authorization(
    draft: Draft, service: str, namespace: Stored, trust_domain: str, validated: Sequence[str] = ()
) -> Authorization:
    """Return the intentions and the policies of a service, with the default for callers that none matches.

    With `validated` providers, invalid tokens are rejected regardless of the intentions.
    """
    workload = workload_of(draft.service)
    rules, has_namespaces, entries, audit_rules = draft.rules(workload or Workload(service, namespace))
    provider_names = tuple(dict.fromkeys(name for rule in rules for name in list_providers(rule)))
    providers = tuple(compose_provider(draft, name) for name in sorted({*provider_names, *validated}))
    is_ordered = len(provider_names) > 1 and draft.has_gate(STRICT_INTENTIONS, if_unknown=True)
    if provider_names and not draft.has_gate(STRICT_INTENTIONS, if_unknown=True):
        rules, audit_rules = with_loose_claims(rules), audit_rules and with_loose_claims(audit_rules)
    if draft.registration.default_allow and draft.registration.reads_http:
        rules, audit_rules = _deny_early(draft, rules), audit_rules and _deny_early(draft, audit_rules)
    access = draft.require(CallingPeers(service, draft.datacenter, namespace=namespace)) or PeerAccess()
    peers, relayed = _list_calling_peers(draft, ServiceRef(service, namespace), access)
    draft.peers.update((peer.peer, peer) for peer in peers)
    authorization = Authorization(
        service,
        trust_domain,
        rules,
        draft.registration.default_allow,
        tuple((peer.peer, peer.trust_domain) for peer in peers),
        providers,
        validates=bool(validated),
        namespace=namespace,
        has_namespaces=has_namespaces,
        provider_order=provider_names if is_ordered else (),
        audit_rules=audit_rules,
        relayed=tuple((bundle.peer, bundle.trust_domain) for bundle in relayed),
        further_ports_only=tuple(peer.peer for peer in peers if peer.further_ports_only),
        consumers=tuple((bundle.peer, bundle.trust_domain) for bundle in access.consumers),
        relayable=access.relayable,
    )
    # All services behind a terminating gateway share one filter for tokens, so none may make it reject any.
    return compose_policies(draft, authorization, entries, workload is not None) if entries else authorization


def _list_calling_peers(
    draft: Draft, service: ServiceRef, access: PeerAccess
) -> tuple[list[TrustBundle], list[TrustBundle]]:
    """Return the peers that may connect, and those whose requests may be relayed; see `mesh.snapshot.peer_paths`."""
    digest = access.exports_digest
    for bundle in access.direct:
        draft.current_paths.add(PeerPath(service, False, DIRECT_OVERLAP, bundle, digest))
    for bundle in access.relayed:
        keep_for = RELAY_DRAIN + OVERLAP if bundle in access.consumers else OVERLAP
        draft.current_paths.add(PeerPath(service, True, keep_for, bundle, digest))
    direct, relayed = {item.peer: item for item in access.direct}, {item.peer: item for item in access.relayed}
    earlier = [(path.peer, path) for path in draft.list_earlier_paths(service) if path.peer is not None]
    for bundle, path in sorted(earlier, key=lambda item: (item[0].peer, item[0].further_ports_only)):
        name, bundles = bundle.peer, relayed if path.is_relayed else direct
        is_current = name in bundles and (bundle.further_ports_only or not bundles[name].further_ports_only)
        is_exported = bundle in access.consumers or (bool(digest) and path.exports_digest == digest)
        if is_exported and not is_current:
            draft.kept_paths.add(path)
            bundles[name] = bundle
    return list(direct.values()), list(relayed.values())


def _deny_early(draft: Draft, rules: tuple[Rule, ...]) -> tuple[Rule, ...]:
    """Return the rules in the order in which Consul's Envoys apply them where the default allows."""
    ordered = with_early_denials(rules)
    return ordered if ordered != rules and draft.has_gate(STRICT_INTENTIONS, if_unknown=True) else rules


def compose_policies(
    draft: Draft, authorization: Authorization, entries: Policies, validates: bool = True
) -> Authorization:
    """Add the workload policies that select a proxy to its authorization, with their providers and services."""
    authorization = with_policies(authorization, entries, named_ports(draft.service))
    providers = {*authorization.providers, *(compose_provider(draft, name) for name in authorization.policy_providers)}
    sections = [(entry.authorization, entry.namespace) for entry in entries if entry.authorization]
    policies = []
    for policy, (section, namespace) in zip(authorization.policies, sections, strict=True):
        if draft.service.kind == ServiceKind.TERMINATING_GATEWAY and not all(map(str.isdigit, section.ports or ())):
            draft.add_problem(f"the policy {policy.name} names a port, which a terminating gateway needs by number")
            policy = msgspec.structs.replace(policy, ports=None, rules=() if policy.action == "allow" else policy.rules)
        if section.extension is not None and not policy.dry_run and draft.registration.reads_http:
            authorizer = _compose_authorizer(draft, section.extension, namespace, authorization.trust_domain)
            policy = msgspec.structs.replace(policy, authorizer=authorizer)
        policies.append(policy)
    return msgspec.structs.replace(
        authorization,
        policies=tuple(policies),
        providers=tuple(sorted(providers, key=lambda provider: provider.name)),
        validates=authorization.validates or (validates and bool(authorization.policy_providers)),
    )


def _compose_authorizer(
    draft: Draft, extension: EnvoyExtension, namespace: Stored, trust_domain: str
) -> Authorizer | None:
    """Add the cluster of an authorization service; `namespace` is that of the policy. None if it cannot be called."""
    arguments = decode_ignoring_unknown(ExtAuthz, extension.arguments)
    target, protocol = arguments.target, draft.protocol("grpc" if arguments.config.grpc_service else "http")
    if target.uri:
        host, port = target.split_uri()
        endpoint = Endpoint(host, int(port))
        name = naming.local_authorizer_cluster(endpoint.address, endpoint.port, protocol)
        draft.add_cluster(Cluster(name, discovery="static", endpoints=(endpoint,), protocol=protocol))
    else:
        service = ServiceRef(target.service.name, draft.resolve(target.service.namespace or spelled(namespace)))
        chain = msgspec.structs.replace(draft.local_chain(service, target.port), protocol=protocol)
        traffic = chain_traffic(draft, chain, trust_domain, UpstreamOptions())
        shares = traffic and (traffic.clusters or (traffic.routes[-1].clusters if traffic.routes else ()))
        if not shares:
            draft.add_problem(f"the authorization service {target.service.name} cannot be called, so calls are denied")
            return None
        name = max(shares, key=lambda share: share.weight).cluster
    return Authorizer(json.dumps(extension.arguments, sort_keys=True), name)


def for_port(authorization: Authorization, number: int) -> Authorization:
    """Return the rules for requests to one port of the service, without conditions on ports."""
    return policies_for_port(derive(lambda item: _rules_for_port(item, number), authorization), number)


def _rules_for_port(authorization: Authorization, number: int) -> Authorization:
    rules = []
    for rule in authorization.rules:
        permissions = tuple(filter(None, (_resolve_ports(permission, number) for permission in rule.permissions)))
        if rule.permissions and not permissions:
            permissions = (Permission("allow" if authorization.default_allow else "deny"),)
        rules.append(msgspec.structs.replace(rule, permissions=permissions))
    return msgspec.structs.replace(authorization, rules=tuple(rules))


def policies_for_port(authorization: Authorization, number: int) -> Authorization:
    """Return an authorization with only the policies for one port, which is 0 if it is unknown."""
    if not authorization.policies or not number:
        return authorization
    policies = tuple(policy for policy in authorization.policies if policy.ports is None or number in policy.ports)
    return msgspec.structs.replace(authorization, policies=policies, port=number if policies else 0)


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


def list_providers(rule: Rule) -> Iterator[str]:
    """Yield the providers whose tokens a rule depends on, in the order in which Consul tries them."""
    for permission in rule.permissions:
        yield from (requirement.provider for requirement in permission.jwt)
        for computed in filter(None, map(parse_header, permission.match.headers)):
            if isinstance(computed.condition, Claim):
                yield computed.condition.provider
    yield from (requirement.provider for requirement in rule.jwt)


def compose_provider(draft: Draft, name: str) -> JwtProvider:
    """Return a JWT provider; a missing provider verifies no token."""
    entry = draft.require(Entry(EntryKind.JWT_PROVIDER, name, draft.datacenter))
    if not isinstance(entry, JWTProviderConfigEntry):
        return JwtProvider(name, "")
    if problem := provider_problem(entry):
        draft.add_problem(f"the jwt-provider {name} verifies no token: {problem}")
        return JwtProvider(name, "")
    if not entry.issuer and draft.has_gate(STRICT_INTENTIONS, if_unknown=True):
        draft.add_problem(f"the jwt-provider {name} has no Issuer, which an intention needs to allow its tokens")
    keys = entry.json_web_key_set.remote if entry.json_web_key_set is not None else None
    tls = keys.jwks_cluster.tls_certificates if keys is not None and keys.jwks_cluster is not None else None
    if tls is not None and tls.ca_certificate_provider_instance is not None:
        reason = "CaCertificateProviderInstance has no effect, as Envoy knows no certificate providers"
        draft.add_problem(f"the jwt-provider {name}: {reason}; using the system's CA certificates")
    # Until the address is known, Envoy finds no keys at that of the configuration, so no token is valid.
    if keys is not None and is_discovery_url(keys.uri) and (address := draft.require(KeysAddress(keys.uri))):
        entry = msgspec.structs.replace(
            entry, json_web_key_set=JSONWebKeySet(remote=msgspec.structs.replace(keys, uri=address))
        )
    definition = msgspec.structs.replace(entry, hash=0, create_index=0, modify_index=0)
    return JwtProvider(name, json.dumps(to_json(definition), sort_keys=True))
