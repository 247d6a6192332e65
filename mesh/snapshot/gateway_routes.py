"""The routes of an API gateway: its rules, their order, and the clusters of their services."""

import itertools
from collections.abc import Collection, Iterable, Iterator
from typing import TypeVar

import msgspec

from mesh import requests
from mesh.chains import L7_PROTOCOLS
from mesh.dialects import has_kubernetes_dialect
from mesh.entries.api_gateways import hosts_of, responds_locally
from mesh.hosts import common_hosts, most_specific_listener
from mesh.naming import NO_CLUSTER
from mesh.snapshot.calls.extensions import scale_copies
from mesh.snapshot.draft import Draft
from mesh.snapshot.ingress import compose_upstream_options
from mesh.snapshot.route_filters import compose_cors, compose_fault, compose_persistence, compose_regex_rewrite
from mesh.snapshot.traffic import (
    Traffic,
    backend_tls,
    chain_traffic,
    compose_direct_response,
    compose_mirrors,
    compose_redirect,
    header_changes,
    inner_tls_traffic,
    retry_policy,
    single_cluster_traffic,
    timeout_seconds,
)
from model.go.durations import SECOND
from model.namespaces import Stored
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
    HTTPFilters,
    HTTPHeaderMatch,
    HTTPMatch,
    HTTPPathMatch,
    HTTPQueryMatch,
    HTTPResponseFilters,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPService,
    TCPRouteConfigEntry,
    TCPService,
    URLRewrite,
)
from model.structs.catalog import ServiceRef, referred_service
from model.structs.config_entries import IngressServiceConfig
from model.structs.routing import BackendTLS, HTTPRedirect

_Match = TypeVar("_Match", requests.HeaderMatch, requests.QueryMatch)
Rank = tuple[int, ...]
"""A rule's priority: the matching rule with the lowest rank applies; among equals, the first."""
_PORTS = {"http": 80, "https": 443}
_EVERY_PATH = HTTPMatch(path=HTTPPathMatch("prefix", "/"))
_NO_SERVICE = single_cluster_traffic(NO_CLUSTER, "http")


def group_by_host(
    routes: Iterable[HTTPRouteConfigEntry], listener_host: str, port_hosts: Collection[str]
) -> dict[str, list[HTTPRouteConfigEntry]]:
    """Return the routes of a listener by the hosts that it serves; `port_hosts` are those of all at its port."""
    by_host: dict[str, list[HTTPRouteConfigEntry]] = {}
    for route in routes:
        for host in common_hosts(listener_host, hosts_of(route)):
            if most_specific_listener(host, port_hosts) == listener_host:
                by_host.setdefault(host.lower(), []).append(route)
    return by_host


def has_consul_order(routes: Iterable[HTTPRouteConfigEntry]) -> bool:
    """Return whether the routes of one host are ranked as in Consul; ranks of two dialects cannot be compared."""
    return not any(map(has_kubernetes_dialect, routes))


def ranked_matches(
    route: HTTPRouteConfigEntry, like_consul: bool
) -> Iterator[tuple[Rank, requests.RequestMatch, HTTPRouteRule]]:
    """Yield the conditions of a route, each with its rank and its rule; see `has_consul_order`."""
    written = [(match, rule) for rule in route.rules or () for match in rule.matches or (_EVERY_PATH,)]
    pairs = [(_request_match(match), rule) for match, rule in written]
    ranks: Iterable[Rank]
    if like_consul:
        ranks = (_consul_rank(match) for match, _ in written)
    else:
        ranks = (_specificity(match) for match, _ in pairs)
    if route.ordered:  # No rule may outrank an earlier one.
        ranks = itertools.accumulate(ranks, max)
    return ((rank, match, rule) for rank, (match, rule) in zip(ranks, pairs, strict=True))


class RouteComposer:
    """Composes the routes of one gateway, and adds their clusters to the draft."""

    def __init__(
        self,
        draft: Draft,
        trust_domain: str,
        gateway: APIGatewayConfigEntry,
        bound: BoundAPIGatewayConfigEntry,
        certificate: str,
    ) -> None:
        """`certificate` names the `KeyPair` for services outside the mesh, if there is one."""
        self._draft = draft
        self._trust_domain = trust_domain
        self._gateway = gateway
        self._certificate = certificate
        self._limits = _collect_limits(draft, bound)
        self._traffic_by_target: dict[object, Traffic | None] = {}
        """Many routes have the same target."""

    def traffic(self, service: HTTPService | TCPService, namespace: Stored) -> Traffic | None:
        """Return the traffic for a share of a route that is in `namespace`; None while it is unknown."""
        if service.refuse:
            return _NO_SERVICE
        target, tls, as_http = referred_service(service, namespace), None, False
        if isinstance(service, HTTPService):
            tls, as_http = service.tls, service.as_http
        key = target, service.port.lower(), service.outside, msgspec.json.encode(tls), as_http
        if key not in self._traffic_by_target:
            self._traffic_by_target[key] = self._compose_traffic(service, target, tls, as_http)
        return self._traffic_by_target[key]

    def _compose_traffic(
        self, service: HTTPService | TCPService, target: ServiceRef, tls: BackendTLS | None, as_http: bool
    ) -> Traffic | None:
        draft, client_tls = self._draft, backend_tls(tls, self._certificate)
        dependency = draft.local_chain(target, service.port)
        options = compose_upstream_options(self._limits.get(target, IngressServiceConfig()), self._gateway.defaults)
        if tls is not None and client_tls is not None and not service.outside:
            connections = chain_traffic(draft, dependency, self._trust_domain, options)
            return connections and inner_tls_traffic(draft, connections, client_tls, tls.http2, options.limits)
        if as_http and (chain := draft.require(dependency)) and chain.protocol not in L7_PROTOCOLS:
            dependency = msgspec.structs.replace(dependency, protocol="http")
        options = options._replace(outside=service.outside, tls=client_tls)
        return chain_traffic(draft, dependency, self._trust_domain, options)

    def route(self, rule: HTTPRouteRule, entry: HTTPRouteConfigEntry, port: int) -> requests.Route | None:
        """Return the route of an entry's rule at a port, without conditions; None while no service is known."""
        namespace = entry.namespace
        fault = compose_fault(rule.filters.fault)
        responses = _merge_header_changes((rule.response_filters,))
        cors = compose_cors(rule.filters.cors)
        if responds_locally(rule):
            target = _compose_redirect(rule.filters.redirect, port) if rule.filters.redirect is not None else None
            response = compose_direct_response(rule.filters.direct_response)
            return requests.Route(
                (), requests.RequestMatch(), target, response, response_headers=responses, cors=cors, fault=fault
            )
        reached = [(item, self.traffic(item, namespace)) for item in rule.services or ()]
        # The gateway does the routing, so of the services' own routes only the default one applies.
        reachable = [(item, traffic.routes[-1]) for item, traffic in reached if traffic is not None and traffic.routes]
        total = sum(item.weight for item, _ in reachable)
        if not total:
            return None
        like_consul, is_single = not has_kubernetes_dialect(entry), len(rule.services or ()) == 1
        # In Consul the filters of a single service join those of its rule, and apply after the service's splitter.
        joins_rule = like_consul and is_single
        clusters = [
            requests.WeightedCluster(
                share.cluster,
                max(1, round(share.weight * service.weight / total)),
                _merge_header_changes(() if joins_rule else (service.filters,), share.request_headers, like_consul),
                _merge_header_changes(() if joins_rule else (service.response_filters,), share.response_headers),
            )
            for service, service_route in reachable
            for share in service_route.clusters
        ]
        first, filters = reachable[0][1], rule.filters
        service_filters, request_headers = HTTPFilters(), _merge_header_changes((filters,), adds_once=like_consul)
        if is_single:  # A service's filters override those of its rule.
            service_filters = reachable[0][0].filters
            if joins_rule:
                request_headers = _merge_header_changes((filters, service_filters), adds_once=True)
                responses = _merge_header_changes((rule.response_filters, reachable[0][0].response_filters))
        elif ignored := next((item.name for item in rule.services or () if item.filters.url_rewrite is not None), ""):
            self._draft.add_problem(
                f"the URLRewrite of {ignored} is ignored, as its rule divides requests among services"
            )
        rewrite = service_filters.url_rewrite or filters.url_rewrite or URLRewrite()
        timeouts = service_filters.timeout_filter or filters.timeout_filter
        retries = service_filters.retry_filter or filters.retry_filter
        timeout, declared_idle = first.timeout, 0 if first.idle_timeout == 0 else None
        if timeouts is not None and (timeouts.request_timeout or not timeouts.idle_timeout):
            timeout = max(timeouts.request_timeout, 0) / SECOND
        return requests.Route(
            clusters=tuple(clusters),
            prefix_rewrite="" if rewrite.whole else rewrite.path,
            path_rewrite=rewrite.path if rewrite.whole else "",
            regex_rewrite=compose_regex_rewrite(rewrite.regex),
            host=rewrite.host,
            copies=tuple(
                compose_mirrors(self._draft, filters.mirrors or (), namespace, self._trust_domain, self._certificate)
            ),
            timeout=timeout,
            idle_timeout=timeout_seconds(timeouts.idle_timeout)
            if timeouts is not None and timeouts.idle_timeout
            else declared_idle,
            retry=(retry_policy(retries.destination) if retries is not None else None) or first.retry,
            request_headers=request_headers,
            response_headers=responses,
            has_splitter=joins_rule and first.has_splitter,
            hash_on=first.hash_on,
            cors=cors,
            fault=fault,
            persistence=compose_persistence(filters.session_persistence),
            extensions=tuple(
                scale_copies(extension, service.weight / total)
                for service, service_route in reachable
                for extension in service_route.extensions
            ),
        )


def list_targets(route: object) -> Iterator[tuple[ServiceRef, HTTPService | TCPService]]:
    """Yield each service that an entry routes to, with its settings; none if the entry is not a route."""
    if isinstance(route, TCPRouteConfigEntry):
        yield from ((referred_service(item, route.namespace), item) for item in route.services or ())
    elif isinstance(route, HTTPRouteConfigEntry):
        for rule in route.rules or ():
            yield from ((referred_service(item, route.namespace), item) for item in rule.services or ())


def _collect_limits(draft: Draft, bound: BoundAPIGatewayConfigEntry) -> dict[ServiceRef, IngressServiceConfig]:
    """Return the limits of the services of all routes: the lowest, as the routes share their clusters."""
    result: dict[ServiceRef, IngressServiceConfig] = {}
    references = dict.fromkeys(reference for listener in bound.listeners or () for reference in listener.routes or ())
    for reference in references:
        for target, service in list_targets(draft.entry(reference.kind, reference.name, reference.namespace)):
            if service.limits is not None:
                result[target] = _merge_limits(result.get(target, service.limits), service.limits)
    return result


def _merge_limits(first: IngressServiceConfig, second: IngressServiceConfig) -> IngressServiceConfig:
    def lowest(one: int, other: int) -> int:
        return min(one, other) if one > 0 and other > 0 else max(one, other)

    return IngressServiceConfig(
        lowest(first.max_concurrent_requests, second.max_concurrent_requests),
        lowest(first.max_connections, second.max_connections),
        lowest(first.max_pending_requests, second.max_pending_requests),
        first.passive_health_check or second.passive_health_check,
    )


def _consul_rank(match: HTTPMatch) -> Rank:
    """Return a rank that is lowest for the longest path as it is written, then for most headers and parameters."""
    path = match.path.value or "/"
    return -len(path.encode(errors="replace")), -len(match.headers or ()), -len(match.query or ())


def _specificity(match: requests.RequestMatch) -> Rank:
    """Return a rank that is lowest for the most specific match, as the Gateway API defines that."""
    kind = 0 if match.path_exact else 1 if match.path_regex else 2
    return kind, -len(match.path_prefix or match.path_below), not match.methods, -len(match.headers), -len(match.query)


def _request_match(match: HTTPMatch) -> requests.RequestMatch:
    kind, value = match.path.match, match.path.value
    return requests.RequestMatch(
        path_exact=value if kind == "exact" else "",
        path_prefix=value if kind == "prefix" else "" if kind else "/",
        path_below=(value.rstrip("/") or "/") if kind == "below" else "",
        path_regex=value if kind == "regex" else "",
        ignores_case=match.path.case_insensitive,
        methods=(match.method,) if match.method else (),
        headers=requests.require_presence(map(_header_match, match.headers or ())),
        query=tuple(_with_condition(requests.QueryMatch(condition.name), condition) for condition in match.query or ()),
    )


def _header_match(config: HTTPHeaderMatch) -> requests.HeaderMatch:
    return _with_condition(
        requests.HeaderMatch(config.name, invert=config.invert, claim=tuple(config.claim or ())), config
    )


def resolve_claims(match: requests.RequestMatch, providers: Iterable[str]) -> Iterator[requests.RequestMatch]:
    """Yield a match; if it has claims, one for each provider and for each form that the claims may have."""
    if not any(header.claim for header in match.headers):
        yield match
        return
    for provider in providers:
        forms = (
            [msgspec.structs.replace(header, provider=provider, is_list=is_list) for is_list in (False, True)]
            if header.claim
            else [header]
            for header in match.headers
        )
        yield from (msgspec.structs.replace(match, headers=headers) for headers in itertools.product(*forms))


def _with_condition(part: _Match, config: HTTPHeaderMatch | HTTPQueryMatch) -> _Match:
    """Return the part with the condition that an entry names."""
    return msgspec.structs.replace(part, **{config.match: config.match == "present" or config.value})


def _compose_redirect(config: HTTPRedirect, port: int) -> requests.Redirect:
    """Return a redirect for a listener on `port`: callers stay on that port, unless the scheme implies another."""
    if port in _PORTS.values():
        port = 0  # These are the callers' defaults.
    elif config.scheme or not config.host:
        port = _PORTS.get(config.scheme, 0)
    return compose_redirect(msgspec.structs.replace(config, port=config.port or port))


def _merge_header_changes(
    filters: Iterable[HTTPFilters | HTTPResponseFilters | None],
    first: requests.HeaderChanges | None = None,
    adds_once: bool = False,
) -> requests.HeaderChanges:
    """Return the changes of several filters as one. With `adds_once`, only the last that adds a header does so."""
    if not any(filter_ is not None and filter_.headers for filter_ in filters):
        return first or requests.HeaderChanges()
    parts = [first or requests.HeaderChanges()]
    parts += [header_changes(header) for filter_ in filters if filter_ is not None for header in filter_.headers or ()]
    added = [pair for part in parts[1:] for pair in part.add]
    return msgspec.structs.replace(
        parts[0],
        add=(*parts[0].add, *(dict(added).items() if adds_once else added)),
        set=tuple(pair for part in parts for pair in part.set),
        remove=tuple(name for part in parts for name in part.remove),
        host=next((part.host for part in reversed(parts) if part.host), ""),
    )
