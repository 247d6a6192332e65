"""The requests of peers that mesh gateways read and route; `mesh.peer_targets` says for which services.

The gateway verifies the caller, names it in a header, and calls the target with the identity of mesh gateways, which
needs `mesh:write`. The target's proxy believes that header only from this identity, and only about the peers that may
reach it in this way (`Authorization.relayed`). Proxies that read no requests refuse the gateway.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from mesh import naming
from mesh.exports import consuming_peers
from mesh.intentions import WILDCARD
from mesh.naming import RELAYED_CALLER, RELAYED_CALLER_HEADER
from mesh.peer_targets import find_relay_targets, is_relayed
from mesh.policies.authorization import Authorization, Rule
from mesh.proxy_code import code_of_proxy, is_marked
from mesh.requests import HeaderChanges, HeaderMatch, Route, VirtualHost
from mesh.snapshot.dependencies import Identity, PeerRoots
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import FilterChain, HttpProxy, KeyPair, RouteTable, ServerTls
from mesh.snapshot.proxy_agents import find_agents
from mesh.snapshot.route_filters import with_filters
from mesh.snapshot.traffic import RELAY_CERTIFICATE, UpstreamOptions, alpn_protocols, translate_chain
from model.namespaces import ANY_NAMESPACE, stored
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.discovery_chain import CompiledDiscoveryChain

_CLIENT_CERTIFICATE = "x-forwarded-client-cert"
CANNOT_RELAY = "peers cannot call"
"""With the name of a service, the beginning of a problem that keeps a gateway from relaying its requests."""


def compose_relay(
    draft: Draft, chain: CompiledDiscoveryChain, exports: ExportedServicesConfigEntry, trust_domain: str
) -> Iterator[FilterChain]:
    """Yield a mesh gateway's filter chain for a relayed service, unless it lacks the identity or the peers' roots."""
    service = ServiceRef(chain.service_name, stored(chain.namespace))
    consumers, known = consuming_peers(exports, service), draft.require(PeerRoots(draft.datacenter)) or ()
    bundles = {item.peer: item for item in known if item.peer in consumers and item.trust_domain != trust_domain}
    if is_marked(draft.service.proxy.config) and code_of_proxy(draft.service.proxy):
        draft.add_problem(f"{CANNOT_RELAY} {service}: this gateway has code that was written without mesh:write")
        return
    leaf = draft.require(Identity(draft.service.service, is_gateway=True))
    if leaf is None:
        draft.add_problem(f"{CANNOT_RELAY} {service}: to route its requests, a gateway's token needs mesh:write")
    if leaf is None or not bundles:
        return
    draft.certificates[RELAY_CERTIFICATE] = KeyPair(RELAY_CERTIFICATE, leaf.certificate, leaf.private_key)
    draft.peers.update(bundles)
    targets = find_relay_targets(chain, exports)
    if not is_relayed(chain):
        # It was relayed until a moment ago. Nobody has checked who may lead peers to the targets of its failover.
        targets = [item for item in targets if item.service_ref == service]
    targets = [item for item in targets if _checks_relayed_callers(draft, item.service_ref)]
    options = UpstreamOptions(relay_targets=frozenset(target.id for target in targets))
    traffic = translate_chain(draft, _for_all_callers(chain), trust_domain, options)
    authorization = Authorization(
        service.name,
        trust_domain,
        tuple(Rule(WILDCARD, source_peer=peer, action="allow", source_ns=ANY_NAMESPACE) for peer in bundles),
        default_allow=False,
        peers=tuple((peer, bundle.trust_domain) for peer, bundle in bundles.items()),
    )
    # Envoy changes the headers of a virtual host last, so no route can name another caller.
    caller = HeaderChanges(set=((RELAYED_CALLER_HEADER, RELAYED_CALLER),))
    name = naming.service_sni(service, draft.datacenter, trust_domain)
    draft.routes[name] = RouteTable(name, (VirtualHost(name, ("*",), traffic.routes, caller),), authorization)
    proxy = HttpProxy(
        name,
        traffic.protocol,
        client_certificate="set",  # The sidecars of Consul find the caller there.
        normalization=draft.normalization(matches_paths=False),
        authorized=True,
        max_headers_kb=max((target.max_request_headers_kb for target in targets), default=0),
        trust_domains=authorization.trust_domains,
    )
    tls = ServerTls(
        peers=tuple(bundles),
        certificate=RELAY_CERTIFICATE,
        alpn=alpn_protocols(traffic.protocol),
        versions=draft.tls_versions(incoming=True),
    )
    server_names = tuple(naming.peered_sni(service, peer, trust_domain) for peer in bundles)
    stat_prefix = naming.relay_stats(service)
    yield FilterChain(with_filters(proxy, traffic.routes), stat_prefix, tls, server_names, relayed_names=server_names)


def _checks_relayed_callers(draft: Draft, service: ServiceRef) -> bool:
    """Return whether all proxies of a service apply the intentions for peers to relayed requests."""
    agents = find_agents(draft, service)
    if agents is None:  # The draft has the reason.
        return False
    if agents.has_older:
        draft.add_problem(f"the requests of peers are not routed to {service}: an agent of its proxies is before 0.9")
        return False
    return True


def _for_all_callers(chain: CompiledDiscoveryChain) -> CompiledDiscoveryChain:
    """Return a chain without the routes for some callers, and without extensions: a gateway runs no service's code."""
    nodes = {key: replace(node, caller_routes=None, dialed_routes=None) for key, node in (chain.nodes or {}).items()}
    targets = {key: replace(target, envoy_extensions=None) for key, target in (chain.targets or {}).items()}
    return replace(chain, nodes=nodes, targets=targets, envoy_extensions=None)


def forward_relayed_callers(draft: Draft) -> None:
    """Let services find a relayed caller in `x-forwarded-client-cert`, as they find all others."""
    for name, table in draft.routes.items():
        if table.authorization is not None and table.authorization.relayed:
            removal = HeaderChanges(remove=(RELAYED_CALLER_HEADER,))
            hosts = (
                replace(host, routes=(*map(_for_relayed, host.routes), *host.routes), request_headers=removal)
                for host in table.hosts
            )
            draft.routes[name] = replace(table, hosts=tuple(hosts))


def _for_relayed(route: Route) -> Route:
    """The second condition fails where the mesh forwards no certificates."""
    headers = HeaderMatch(RELAYED_CALLER_HEADER, present=True), HeaderMatch(_CLIENT_CERTIFICATE, present=True)
    changes = HeaderChanges(set=((_CLIENT_CERTIFICATE, f"%REQ({RELAYED_CALLER_HEADER})%"),))
    return replace(route, match=replace(route.match, headers=headers), request_headers=changes)
