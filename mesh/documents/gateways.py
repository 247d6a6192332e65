"""Composes the http-route of an API gateway from the routes of any kind of document."""

import itertools
import math
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec

from mesh.documents.document import Document
from mesh.documents.routing import Backend, Route, compose_splitter
from mesh.entries.virtual_services import gateway_route_name
from mesh.snapshot.gateway_routes import ranked_matches
from model.kinds import EntryKind
from model.structs.api_gateway import (
    CLAIM_HEADER,
    HTTPFilters,
    HTTPHeaderFilter,
    HTTPHeaderMatch,
    HTTPMatch,
    HTTPPathMatch,
    HTTPQueryMatch,
    HTTPResponseFilters,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPService,
    ResourceReference,
    RetryFilter,
    TimeoutFilter,
    URLRewrite,
)
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import ConfigEntry
from model.structs.routing import (
    HTTPHeaderModifiers,
    ServiceResolverConfigEntry,
    ServiceResolverRedirect,
    ServiceRouteHTTPMatch,
    ServiceRouteHTTPMatchHeader,
    ServiceRouteHTTPMatchQueryParam,
)

CLAIMS = "@request.auth.claims"
"""The prefix by which Istio's conditions on headers name the claims of a token instead."""
MAX_FORMS = 16
"""Maximum number of matches for the alternatives of one match's headers."""


def compose_http_route(
    document: Document,
    field: str,
    name: str,
    parents: Sequence[ResourceReference],
    hosts: Sequence[str],
    routes: Sequence[Route],
    protocol_of: Callable[[str, str], str] = lambda service, port: "http",
) -> Iterator[ConfigEntry]:
    """Yield the entries that apply the first matching route to requests at gateways; `field` is their document path.

    A gateway's route leads to services only. For subsets, it leads to a virtual service whose splitter has them, and
    whose protocol is that which `protocol_of` returns for a service and a port.
    """
    rules: list[HTTPRouteRule] = []
    for route in routes:
        matches = [item for match in route.matches for item in _split_methods(document, field, match, route)]
        if route.matches and not matches:
            continue
        backends = [item for item in route.backends if item.weight]
        if any(item.as_http for item in backends):  # No splitter leads to TCP.
            for position, item in ((position, item) for position, item in enumerate(backends) if item.subset):
                virtual = gateway_route_name(f"{name}-share-{position + 1}", len(rules) + 1)
                protocol = "tcp" if item.as_http else protocol_of(item.service, item.port)
                redirect = ServiceResolverRedirect(service=item.service, service_subset=item.subset)
                yield ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name=virtual, protocol=protocol)
                yield ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=virtual, redirect=redirect)
                backends[position] = item._replace(service=virtual, subset="")
        elif any(item.subset for item in backends):
            splitter_name = gateway_route_name(name, len(rules) + 1)
            protocol = protocol_of(backends[0].service, backends[0].port)
            yield ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name=splitter_name, protocol=protocol)
            yield compose_splitter(splitter_name, backends)
            backends = [Backend(splitter_name)]
        services = [
            HTTPService(
                name=item.service,
                weight=max(1, round(item.weight)),
                filters=HTTPFilters(headers=_compose_header_filters(item.request_headers)),
                response_filters=_compose_response_filters(item.response_headers),
                outside=item.outside,
                port=item.port,
                as_http=item.as_http,
            )
            for item in backends
        ]
        rules.append(
            HTTPRouteRule(
                filters=_compose_filters(route),
                response_filters=_compose_response_filters(route.how.response_headers),
                matches=matches or None,
                services=services or None,
            )
        )
    entry = HTTPRouteConfigEntry(
        kind=EntryKind.HTTP_ROUTE, name=name, parents=list(parents), rules=rules, **host_fields(hosts)
    )
    ranks = [rank for rank, _, _ in ranked_matches(entry, like_consul=False)]
    yield msgspec.structs.replace(entry, ordered=ranks != sorted(ranks))


def host_fields(hosts: Sequence[str]) -> dict[str, Any]:
    """Return the fields of an http-route for some hosts, which may begin with `*.`."""
    return {
        "hostnames": [host for host in hosts if not host.startswith("*.")] or None,
        "subdomains": [host[2:] for host in hosts if host.startswith("*.")] or None,
    }


def _compose_filters(route: Route) -> HTTPFilters:
    settings = route.how
    rewrite = URLRewrite(path=settings.prefix_rewrite, host=settings.host_rewrite, regex=settings.regex_rewrite)
    retry = None
    if settings.num_retries:
        retry = RetryFilter(
            settings.num_retries,
            settings.retry_on,
            settings.retry_on_status_codes,
            per_try_timeout=settings.per_try_timeout,
            backoff=settings.retry_backoff,
        )
    return HTTPFilters(
        headers=_compose_header_filters(settings.request_headers),
        url_rewrite=rewrite if rewrite != URLRewrite() else None,
        retry_filter=retry,
        timeout_filter=TimeoutFilter(request_timeout=settings.request_timeout) if settings.request_timeout else None,
        redirect=settings.redirect,
        direct_response=settings.direct_response,
        mirrors=settings.mirrors,
        cors=settings.cors,
        fault=settings.fault,
    )


def _compose_response_filters(headers: HTTPHeaderModifiers | None) -> HTTPResponseFilters | None:
    return None if headers is None else HTTPResponseFilters(_compose_header_filters(headers))


def _compose_header_filters(headers: HTTPHeaderModifiers | None) -> list[HTTPHeaderFilter] | None:
    return None if headers is None else [HTTPHeaderFilter(add=headers.add, set=headers.set, remove=headers.remove)]


def _split_methods(document: Document, field: str, match: ServiceRouteHTTPMatch, route: Route) -> Iterator[HTTPMatch]:
    """Yield the same conditions, one match for each method and each alternative of the headers."""
    forms = [_compose_header(item) for item in match.header or ()]
    if not all(forms) or math.prod(map(len, forms)) > MAX_FORMS:
        document.note(field, "excludes claims, or too many headers, so this match is left out at gateways")
        return
    path = HTTPPathMatch()
    for kind in ("exact", "prefix", "regex"):
        value = getattr(match, f"path_{kind}")
        path = HTTPPathMatch(kind, value, match.case_insensitive) if value else path
    replaces_prefix = route.how.prefix_rewrite or (route.how.redirect is not None and not route.how.redirect.whole)
    if path.case_insensitive and not replaces_prefix:  # Releases before 0.8 know only this form.
        path = HTTPPathMatch("regex", f"(?i){re.escape(path.value)}{'.*' if match.path_prefix else ''}")
    query = [HTTPQueryMatch(name=item.name, **_compose_condition(item)) for item in match.query_param or ()]
    for method, headers in itertools.product(match.methods or [""], itertools.product(*forms)):
        yield HTTPMatch(headers=list(headers) or None, method=method, path=path, query=query or None)


def _compose_header(header: ServiceRouteHTTPMatchHeader) -> list[HTTPHeaderMatch]:
    """Return the alternatives for a condition on a header. At gateways, an inverted comparison needs the header."""
    condition = HTTPHeaderMatch(name=header.name, invert=header.invert, **_compose_condition(header))
    if header.name.startswith(CLAIMS):
        rest = header.name.removeprefix(CLAIMS)
        path = rest[1:-1].split("][") if rest.startswith("[") else rest[1:].split(".")
        return [] if header.invert else [msgspec.structs.replace(condition, name=CLAIM_HEADER, claim=path)]
    is_comparison = header.invert and not header.present
    return [condition, HTTPHeaderMatch("present", header.name, invert=True)] if is_comparison else [condition]


def _compose_condition(condition: ServiceRouteHTTPMatchHeader | ServiceRouteHTTPMatchQueryParam) -> dict[str, Any]:
    for kind in ("exact", "prefix", "suffix", "regex"):
        if value := getattr(condition, kind, ""):
            return {"match": kind, "value": value}
    return {"match": "present"}
