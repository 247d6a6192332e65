"""Translates the rules of an HTTPRoute or a GRPCRoute into those of an http-route, which is bound to gateways."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from mesh.documents import consul
from mesh.documents.document import Fields
from mesh.documents.gateway_api import ingress_routes, route_rules
from mesh.documents.names import INVALID_KIND, NOT_FOUND
from model.structs.api_gateway import (
    HTTPFilters,
    HTTPHeaderFilter,
    HTTPHeaderMatch,
    HTTPMatch,
    HTTPPathMatch,
    HTTPQueryMatch,
    HTTPResponseFilters,
    HTTPRouteRule,
    HTTPService,
    RetryFilter,
    TimeoutFilter,
    URLRewrite,
)
from model.structs.intentions import IntentionJWTRequirement
from model.structs.routing import HTTPCors, HTTPMirror, HTTPRedirect

_NO_SERVICE = HTTPService(weight=1, refuse=True)


class RuleReferences(NamedTuple):
    """Resolves what rules refer to."""

    backend: Callable[[Fields], HTTPService | None]
    """Returns the service of a reference; None, with a problem, when it is invalid."""
    auth_filter: Callable[[str], IntentionJWTRequirement | None]
    """Returns what the RouteAuthFilter of a name requires."""


class _UnsupportedFilter(Exception):
    """A filter has no counterpart. Skipping it would change the meaning of requests, so they are rejected."""


def read_gateway_rule(fields: Fields, is_grpc: bool, references: RuleReferences) -> HTTPRouteRule:
    """Translate a rule. Requests without a valid backend get a 500, as the Gateway API requires."""
    fields.ignore("name")
    written = fields.objects("matches")
    matches = list(map(_read_grpc_match if is_grpc else _read_http_match, written)) or None
    for match in written:
        match.reject_unknown()
    try:
        filters, responses = _read_filters(fields, references)
    except _UnsupportedFilter:
        fields.ignore()
        return HTTPRouteRule(matches=matches, services=[_NO_SERVICE])
    services_found = (
        []
        if filters.redirect is not None
        else [_read_service(item, references) for item in fields.objects("backendRefs")]
    )
    services_found = [item for item in services_found if item.weight]
    if len(services_found) > 1 and any(item.filters.url_rewrite is not None for item in services_found):
        reason = "rewrite paths for one of several backends, which has a counterpart for whole rules only"
        fields.document.note(fields.path_of("backendRefs"), reason)
        services_found = [
            HTTPService(weight=item.weight, refuse=True) if item.filters.url_rewrite else item
            for item in services_found
        ]
    services = services_found or ([_NO_SERVICE] if filters.redirect is None else None)
    return HTTPRouteRule(filters=filters, response_filters=responses, matches=matches, services=services)


def _read_service(fields: Fields, references: RuleReferences) -> HTTPService:
    weight = fields.integer("weight")
    share = 1 if weight is None else weight
    backend = references.backend(fields)
    try:
        filters, responses = _read_filters(fields, references)
    except _UnsupportedFilter:
        backend, filters, responses = None, HTTPFilters(), None
    if filters.redirect is not None or filters.mirrors or filters.cors is not None or filters.jwt is not None:
        fields.document.note(
            fields.path_of("filters"),
            "redirects, copies, has CORS or requires tokens, which has a counterpart for whole rules only",
        )
        backend = None
    if backend is None:
        return HTTPService(weight=share, refuse=True)
    return msgspec.structs.replace(backend, weight=share, filters=filters, response_filters=responses)


def _read_filters(fields: Fields, references: RuleReferences) -> tuple[HTTPFilters, HTTPResponseFilters | None]:
    """Read the filters of a rule or a backend. Raises _UnsupportedFilter."""
    requests, responses = list[HTTPHeaderFilter](), list[HTTPHeaderFilter]()
    mirrors = list[HTTPMirror]()
    rewrite: URLRewrite | None = None
    redirect: HTTPRedirect | None = None
    cors: HTTPCors | None = None
    jwt: IntentionJWTRequirement | None = None
    for item in fields.objects("filters"):
        kind = item.required("type")
        settings = item.object(route_rules.filter_field(kind))
        if settings is None or kind not in (*route_rules.FILTERS, "ExtensionRef"):
            fields.document.note(item.path, f"{kind} has no counterpart, so these requests are answered with 500")
            raise _UnsupportedFilter
        if kind == "RequestHeaderModifier":
            requests.append(_read_headers(settings, is_request=True))
        elif kind == "ResponseHeaderModifier":
            responses.append(_read_headers(settings, is_request=False))
        elif kind == "URLRewrite":
            path, is_full_path = route_rules.read_path_rewrite(settings)
            rewrite = URLRewrite(path, is_full_path, settings.string("hostname"))
        elif kind == "RequestRedirect":
            redirect = route_rules.read_redirect(settings)
        elif kind == "CORS":
            cors = route_rules.read_cors(settings)
        elif kind == "ExtensionRef":
            jwt = _read_auth_filter(settings, references, is_second=jwt is not None)
        else:
            reference = settings.object("backendRef")
            if reference is None:
                raise settings.refuse("backendRef", "is required")
            mirrored, percent = references.backend(reference), route_rules.read_percent(settings)
            if mirrored is not None:
                mirrors.append(HTTPMirror(mirrored.name, percent, mirrored.outside, mirrored.port, mirrored.tls))
    retry, timeout = _read_attempts(fields)
    result = HTTPFilters(
        headers=requests or None,
        url_rewrite=rewrite,
        retry_filter=retry,
        timeout_filter=timeout,
        redirect=redirect,
        mirrors=mirrors or None,
        cors=cors,
        jwt=jwt,
        session_persistence=route_rules.read_persistence(fields),
    )
    return result, HTTPResponseFilters(responses) if responses else None


def _read_headers(fields: Fields, is_request: bool) -> HTTPHeaderFilter:
    changes = route_rules.read_modifiers(fields, is_request)
    return HTTPHeaderFilter(add=changes.add, set=changes.set, remove=changes.remove)


def _read_auth_filter(fields: Fields, references: RuleReferences, is_second: bool) -> IntentionJWTRequirement:
    """Read an ExtensionRef. Raises _UnsupportedFilter."""
    group, kind, name = fields.string("group"), fields.required("kind"), fields.required("name")
    problem, code = f"is a {kind}, which has no counterpart", INVALID_KIND
    if (group, kind) == (consul.GROUP, "RouteAuthFilter"):
        requirement = references.auth_filter(name)
        if requirement is not None and not is_second:
            return requirement
        problem = "is a second RouteAuthFilter" if is_second else f"is the RouteAuthFilter {name}, which does not exist"
        code = INVALID_KIND if is_second else NOT_FOUND
    fields.document.note(fields.path, f"{problem}, so these requests are answered with 500", code)
    raise _UnsupportedFilter


def _read_attempts(fields: Fields) -> tuple[RetryFilter | None, TimeoutFilter | None]:
    has_timeouts = "timeouts" in fields
    how = route_rules.read_attempts(fields)
    retry = RetryFilter(
        how.num_retries, how.retry_on, how.retry_on_status_codes, False, how.per_try_timeout, how.retry_backoff
    )
    return retry if how.has_retries else None, TimeoutFilter(max(how.request_timeout, 0)) if has_timeouts else None


def _read_http_match(fields: Fields) -> HTTPMatch:
    path = fields.object("path") or Fields({}, fields.path_of("path"), fields.document)
    kind = path.string("type", "PathPrefix")
    if kind not in _PATHS:
        raise path.refuse("type", f"must be one of {', '.join(_PATHS)}")
    return HTTPMatch(
        headers=list(_read_header_matches(fields)) or None,
        method=fields.string("method"),
        path=HTTPPathMatch(_PATHS[kind], path.string("value", route_rules.ROOT)),
        query=[HTTPQueryMatch(*_read_condition(item)) for item in _first_by_name(fields.objects("queryParams"))]
        or None,
    )


_PATHS = {"PathPrefix": "below", "Exact": "exact", "RegularExpression": "regex"}


def _read_grpc_match(fields: Fields) -> HTTPMatch:
    method = fields.object("method")
    path = HTTPPathMatch() if method is None else HTTPPathMatch(*route_rules.read_grpc_path(method))
    return HTTPMatch(headers=list(_read_header_matches(fields)) or None, path=path)


def _read_header_matches(fields: Fields) -> Iterator[HTTPHeaderMatch]:
    conditions = fields.objects("headers")
    for item in _first_by_name([item for item in conditions if not ingress_routes.is_exception(item)], lower=True):
        yield HTTPHeaderMatch(*_read_condition(item))
    yield from ingress_routes.read_exceptions(conditions)


def _first_by_name(conditions: list[Fields], lower: bool = False) -> list[Fields]:
    """Return the first condition for each name; the others are ignored."""
    first: dict[str, Fields] = {}
    for condition in conditions:
        name = str(condition.peek("name"))
        first.setdefault(name.lower() if lower else name, condition)
    for condition in conditions:
        if condition not in first.values():
            condition.ignore()
    return list(first.values())


def _read_condition(fields: Fields) -> tuple[str, str, str]:
    kind = fields.string("type", "Exact")
    if kind not in ("Exact", "RegularExpression"):
        raise fields.refuse("type", "must be Exact or RegularExpression")
    return "exact" if kind == "Exact" else "regex", fields.required("name"), fields.required("value")
