"""Follows a call through an API gateway: the rules that lead to the destination, and what they require."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mesh.chains import L7_PROTOCOLS
from mesh.entries.gateway_tokens import accepted_tokens
from mesh.explain.authorization import check_tokens
from mesh.explain.facts import Call, CallPath, Cluster, InstanceQuery, Unknown
from mesh.explain.findings import Findings
from mesh.explain.policies import check_gateway
from mesh.explain.requests import ALL_REQUESTS, Request, apply_route, describe_match, matches, normalize_path
from mesh.explain.routing import Branch, branches_below, is_aborted, report_missing_chain, tcp_branches
from mesh.explain.timeouts import report_route_timeouts, report_timeout
from mesh.hosts import ANY, most_specific_listener
from mesh.policies.rules import jwt_requirements
from mesh.requests import RequestMatch
from mesh.snapshot.api_gateway import normalizes_paths
from mesh.snapshot.endpoints import endpoints_of
from mesh.snapshot.gateway_routes import Rank, group_by_host, has_consul_order, ranked_matches
from model.go.durations import SECOND
from model.kinds import EntryKind
from model.namespaces import Stored, resolve
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    BoundAPIGatewayConfigEntry,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPService,
    TCPRouteConfigEntry,
    TCPService,
    URLRewrite,
)
from model.structs.catalog import ServiceRef, referred_service
from model.structs.config_entries import MeshConfigEntry
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.intentions import IntentionJWTRequirement
from model.structs.routing import HTTPHeaderModifiers, ServiceRouteDestination

MAX_CHAINS = 50
"""Maximum number of other services that are followed to see whether they lead to the destination."""


class _GatewayPath(NamedTuple):
    """A class of calls to a listener, and their services; for TCP and UDP, the rule and its match are empty."""

    listener: APIGatewayListener
    services: Sequence[HTTPService | TCPService]
    namespace: Stored
    """That of the route."""
    rule: HTTPRouteRule = HTTPRouteRule()
    match: RequestMatch = RequestMatch()
    host: str = ANY
    rank: Rank = ()
    route: HTTPRouteConfigEntry | None = None


def list_gateway_branches(call: Call, cluster: Cluster, findings: Findings) -> list[Branch]:
    """Return the branches that calls take from a gateway into the mesh, and report what stops them earlier."""
    gateway, bound = (
        cluster.entry(EntryKind.API_GATEWAY, call.source.name, call.source.namespace),
        cluster.entry(EntryKind.BOUND_API_GATEWAY, call.source.name, call.source.namespace),
    )
    ways: list[_GatewayPath] = []
    hidden = [item for item in (gateway, bound) if isinstance(item, Unknown)]
    if isinstance(gateway, APIGatewayConfigEntry) and isinstance(bound, BoundAPIGatewayConfigEntry):
        ways = list(_list_paths(gateway, bound, cluster, hidden))
    if hidden:
        findings.hidden("not-visible", f"The routes of {call.source} are not visible: {hidden[0].reason}")
        return []
    names = _names_leading_to(call.destination, ways, cluster)
    taken = _match_paths(call.request, ways, cluster) if call.request is not None else ways
    leading = [
        way for way in taken if any(referred_service(service, way.namespace) in names for service in way.services)
    ]
    if not leading:
        subject = "this request" if names else "any call"
        findings.fault("no-gateway-route", f"No route of {call.source} sends {subject} to {call.destination}")
    results = [Findings() for _ in leading]
    branches = [
        branch
        for way, result in zip(leading, results, strict=True)
        for branch in _follow(call, way, names, cluster, result)
    ]
    for result in results:
        findings.merge(result, partly=not all(other.has_fault for other in results))
    return [branch for number, branch in enumerate(branches) if branch not in branches[:number]]


def _list_paths(
    gateway: APIGatewayConfigEntry, bound: BoundAPIGatewayConfigEntry, cluster: Cluster, hidden: list[Unknown]
) -> Iterator[_GatewayPath]:
    """Yield the paths through all listeners, oldest routes first; unreadable routes are added to `hidden`."""
    references = {item.name: item.routes or () for item in bound.listeners or ()}
    for listener in gateway.listeners or ():
        neighbours = [item.hostname or ANY for item in gateway.listeners or () if item.port == listener.port]
        entries = [
            cluster.entry(item.kind, item.name, resolve(item.namespace, gateway.namespace))
            for item in references.get(listener.name, ())
        ]
        hidden += [item for item in entries if isinstance(item, Unknown)]
        routes = [item for item in entries if isinstance(item, HTTPRouteConfigEntry | TCPRouteConfigEntry)]
        routes.sort(key=lambda route: route.create_index)
        own_host = listener.hostname or ANY
        for route in routes[:1] if listener.protocol in ("tcp", "udp") else routes:
            if isinstance(route, TCPRouteConfigEntry):
                yield _GatewayPath(listener, route.services or (), route.namespace)
        http_routes = (route for route in routes if isinstance(route, HTTPRouteConfigEntry))
        for host, of_host in group_by_host(http_routes, own_host, neighbours).items():
            like_consul = has_consul_order(of_host)
            for route in of_host:
                for rank, match, rule in ranked_matches(route, like_consul):
                    yield _GatewayPath(listener, rule.services or (), route.namespace, rule, match, host, rank, route)


def _names_leading_to(destination: ServiceRef, ways: Sequence[_GatewayPath], cluster: Cluster) -> set[ServiceRef]:
    """Return the services of routes that are the destination, or else those whose chains lead to it."""
    names = sorted(
        {referred_service(service, way.namespace) for way in ways for service in way.services if service.name}, key=str
    )
    if destination in names:
        return {destination}
    chains = {name: cluster.chain(name, CallPath()) for name in names[:MAX_CHAINS]}
    return {
        name
        for name, chain in chains.items()
        if not isinstance(chain, Unknown)
        and any(item.service_ref == destination for item in (chain.targets or {}).values())
    }


def _match_paths(request: Request, ways: Sequence[_GatewayPath], cluster: Cluster) -> Iterator[_GatewayPath]:
    """Yield the path that a request takes at each port; without a host, one for each host of the port."""
    by_host: dict[tuple[int, str], list[_GatewayPath]] = {}
    for way in ways:
        if way.rank:
            by_host.setdefault((way.listener.port, way.host), []).append(way)
        else:
            yield way
    host = (request.header("host") or "").lower().partition(":")[0]
    entry = cluster.entry(EntryKind.MESH, "mesh")
    mesh = entry if isinstance(entry, MeshConfigEntry) else MeshConfigEntry()
    normalizing_ports = {
        way.listener.port
        for way in ways
        if accepted_tokens(way.listener, way.rule) or (way.route is not None and normalizes_paths([way.route], mesh))
    }
    path, mark, query = request.path.partition("?")
    for (port, pattern), candidates in by_host.items():
        if host and most_specific_listener(host, (item for number, item in by_host if number == port)) != pattern:
            continue
        seen = request._replace(path=normalize_path(path) + mark + query) if port in normalizing_ports else request
        if matching := [way for way in candidates if matches(way.match, seen)]:
            yield min(matching, key=lambda way: way.rank)


def _follow(
    call: Call, way: _GatewayPath, names: set[ServiceRef], cluster: Cluster, findings: Findings
) -> Iterator[Branch]:
    """Report what a path requires, and yield its branches in the mesh."""
    listener, described = way.listener, describe_match(way.match)
    words = f"The listener {listener.name} of {call.source}"
    validation = listener.tls.client_validation
    if validation is not None and not validation.insecure_fallback:
        findings.note("client-certificate-required", f"{words} accepts only clients with a certificate that it trusts")
    if not check_gateway(call, listener.port, listener.protocol in L7_PROTOCOLS, cluster, findings):
        return
    tokens = jwt_requirements(IntentionJWTRequirement(list(accepted_tokens(listener, way.rule))))
    which = described if described == ALL_REQUESTS else f"requests with {described}"
    if not check_tokens(call, tokens, f"{words}, for {which},", cluster, findings):
        return
    if is_aborted(way.rule.filters.fault, which, findings):
        return
    for service in (item for item in way.services if referred_service(item, way.namespace) in names):
        chain = cluster.chain(referred_service(service, way.namespace), CallPath(port=service.port.lower()))
        if service.outside:
            _check_outside(call, way, service, cluster, findings)
        elif isinstance(chain, Unknown):
            report_missing_chain(call, chain, findings)
        elif chain.nodes:  # The gateway does the routing, so of the service's own routes only the default one applies.
            routes = chain.nodes[chain.start_node].routes
            request = call.request and _rewrite(call.request, way, service)
            key = routes[-1].next_node if routes else chain.start_node
            timeout = _report_timeout(way, service, chain, key, "" if which == ALL_REQUESTS else which, findings)
            for branch in tcp_branches(chain) if chain.tcp_routes else branches_below(chain, key, ""):
                yield branch._replace(request=request, timeout=timeout)


def _report_timeout(
    way: _GatewayPath,
    service: HTTPService | TCPService,
    chain: CompiledDiscoveryChain,
    key: str,
    which: str,
    findings: Findings,
) -> float | None:
    """Report and return the timeout of a rule, or else that of the service at a node of its chain."""
    if not isinstance(service, HTTPService):
        return None
    timeouts = (len(way.services) == 1 and service.filters.timeout_filter) or way.rule.filters.timeout_filter
    if timeouts is None or (timeouts.idle_timeout and not timeouts.request_timeout):
        return report_route_timeouts(chain, key, ServiceRouteDestination(), which, findings)
    timeout = max(timeouts.request_timeout, 0) / SECOND
    report_timeout(timeout, which, "TimeoutFilter of the gateway's route", findings)
    return timeout


def _check_outside(
    call: Call, way: _GatewayPath, service: HTTPService | TCPService, cluster: Cluster, findings: Findings
) -> None:
    name = referred_service(service, way.namespace)
    rows = cluster.instances(InstanceQuery(name))
    if not isinstance(rows, Unknown) and not endpoints_of(rows, wan=False, port_name=service.port.lower()):
        findings.fault("check-failing" if rows else "destination-unknown", f"{name} has no healthy instance")
        return
    has_tls = isinstance(service, HTTPService) and service.tls is not None
    unseen = "whether that responds" + (", with a certificate that the gateway trusts," if has_tls else "")
    text = f"{call.source} calls {name} outside the mesh: {unseen} cannot be checked from here"
    findings.hidden("gateway-calls-directly", text)


def _rewrite(request: Request, way: _GatewayPath, service: HTTPService | TCPService) -> Request:
    """Return a request as the gateway passes it on."""
    if not isinstance(service, HTTPService):
        return request
    rewrite = (len(way.services) == 1 and service.filters.url_rewrite) or way.rule.filters.url_rewrite or URLRewrite()
    path, prefix = (rewrite.path, "") if rewrite.whole else ("", rewrite.path)
    changes = ServiceRouteDestination(host_rewrite=rewrite.host, path_rewrite=path, prefix_rewrite=prefix)
    request = apply_route(request, way.match, changes)
    for change in (*(way.rule.filters.headers or ()), *(service.filters.headers or ())):
        headers = HTTPHeaderModifiers(change.add, change.remove, change.set)
        request = apply_route(request, way.match, ServiceRouteDestination(request_headers=headers))
    return request
