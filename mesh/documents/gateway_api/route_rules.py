"""Translates the rules of an HTTPRoute or a GRPCRoute for calls within the mesh."""

import hashlib
import re
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from mesh.chains import merge_header_modifiers
from mesh.documents.document import Fields
from mesh.documents.names import Place
from mesh.documents.routing import Backend, Route, fixed_response, report_fixed_headers
from model.go.durations import SECOND
from model.structs import routing

ROOT = "/"
_DEFAULT_MAX_AGE = 5
"""Seconds for which browsers remember a CORS policy by default."""
_NO_SETTINGS = routing.ServiceRouteDestination()
BackendReader = Callable[[Fields], Place]
"""Returns the service of a reference. Raises DocumentRefused."""


class _UnsupportedFilter(Exception):
    """A filter has no counterpart. Skipping it would change the meaning of requests, so they are rejected."""


class _Filters(NamedTuple):
    """The changes to requests. `prefix` replaces the one that matched."""

    how: routing.ServiceRouteDestination = routing.ServiceRouteDestination()
    prefix: str = ""


def read_rule(
    fields: Fields, is_grpc: bool, resolve_service: BackendReader, default: Backend | None = None
) -> list[tuple[Route, ...]]:
    """Translate a rule into the routes for each of its matches.

    Requests without a valid backend get a 500, as the Gateway API requires, unless a rule without any has a `default`.
    """
    fields.ignore("name")
    matches = fields.objects("matches") or [Fields({}, fields.path_of("matches"), fields.document)]
    backends: tuple[Backend, ...] = ()
    try:
        filters = _read_filters(fields, resolve_service)
        if not filters.how.responds_directly:
            backends = tuple(_read_backend(item, resolve_service) for item in fields.objects("backendRefs"))
            backends = backends or ((default,) if default is not None else ())
    except _UnsupportedFilter:
        filters = _Filters()
        fields.ignore()
    settings = msgspec.structs.replace(read_attempts(fields, filters.how), session_persistence=read_persistence(fields))
    if not settings.responds_directly and not any(item.weight for item in backends):
        settings, backends = fixed_response(500).how, ()
    routes = []
    for match in matches:
        by_path: dict[str, list[routing.ServiceRouteHTTPMatch]] = {}
        for condition, path in (
            _read_grpc_conditions(match) if is_grpc else _read_http_conditions(match, filters.prefix)
        ):
            by_path.setdefault(path, []).append(condition)
        routes.append(
            tuple(
                Route(_simplify_matches(conditions), backends, _replace_prefix(settings, path))
                for path, conditions in by_path.items()
            )
        )
    return [item for item in routes if item]


def _replace_prefix(settings: routing.ServiceRouteDestination, prefix: str) -> routing.ServiceRouteDestination:
    """Return the settings of a route with a prefix that replaces the matched one, if there is one."""
    if not prefix or settings.direct_response is not None:
        return settings
    if settings.redirect is not None:
        return msgspec.structs.replace(settings, redirect=msgspec.structs.replace(settings.redirect, path=prefix))
    return msgspec.structs.replace(settings, prefix_rewrite=prefix)


def _simplify_matches(matches: list[routing.ServiceRouteHTTPMatch]) -> tuple[routing.ServiceRouteHTTPMatch, ...]:
    return () if matches == [routing.ServiceRouteHTTPMatch()] else tuple(matches)


def _read_backend(fields: Fields, service_of: BackendReader) -> Backend:
    """Read a backend with its weight. Raises _UnsupportedFilter."""
    weight, filters = fields.integer("weight"), _read_filters(fields, service_of)
    how = filters.how
    plain = routing.ServiceRouteDestination(request_headers=how.request_headers, response_headers=how.response_headers)
    if filters != _Filters(plain):
        fields.document.note(
            fields.path_of("filters"), "has a counterpart for changed headers only, so the response is 500"
        )
        raise _UnsupportedFilter
    place, share = service_of(fields), 1 if weight is None else weight
    return Backend(place.service, "", share, how.request_headers, how.response_headers, place.port)


def _read_filters(fields: Fields, service_of: BackendReader) -> _Filters:
    """Read the filters of a rule or a backend. Raises _UnsupportedFilter."""
    request: routing.HTTPHeaderModifiers | None = None
    response: routing.HTTPHeaderModifiers | None = None
    changes: dict[str, Any] = {}
    prefix = ""
    mirrors = list[routing.HTTPMirror]()
    for item in fields.objects("filters"):
        kind = item.required("type")
        settings = item.object(filter_field(kind))
        if settings is None or kind not in FILTERS:
            fields.document.note(item.path, f"{kind} has no counterpart, so these requests are answered with 500")
            raise _UnsupportedFilter
        if kind == "RequestHeaderModifier":
            request = merge_header_modifiers(request, read_modifiers(settings, is_request=True))
        elif kind == "ResponseHeaderModifier":
            response = merge_header_modifiers(response, read_modifiers(settings, is_request=False))
        elif kind == "URLRewrite":
            path, is_full_path = read_path_rewrite(settings)
            changes["host_rewrite"] = settings.string("hostname")
            changes["path_rewrite"], prefix = (path, "") if is_full_path else ("", path)
        elif kind == "CORS":
            changes["cors"] = read_cors(settings)
        elif kind == "RequestRedirect":
            target = read_redirect(settings)
            prefix = "" if target.whole else target.path
            changes["redirect"] = target if target.whole else msgspec.structs.replace(target, path="")
        else:
            reference = settings.object("backendRef")
            if reference is None:
                raise settings.refuse("backendRef", "is required")
            place = service_of(reference)
            mirrors.append(routing.HTTPMirror(place.service, read_percent(settings), port=place.port))
    how = routing.ServiceRouteDestination(
        request_headers=request, response_headers=response, mirrors=mirrors or None, **changes
    )
    return _Filters(how, prefix)


FILTERS = ("RequestHeaderModifier", "ResponseHeaderModifier", "URLRewrite", "RequestRedirect", "RequestMirror", "CORS")
"""The filters that have a counterpart."""


def filter_field(kind: str) -> str:
    """Return the field with the settings of a filter."""
    return {"URLRewrite": "urlRewrite", "CORS": "cors"}.get(kind, kind[:1].lower() + kind[1:])


def read_path_rewrite(fields: Fields) -> tuple[str, bool]:
    """Read a path replacement ("" if there is none), and whether it replaces the whole path."""
    path = fields.object("path")
    if path is None:
        return "", False
    if path.required("type") == "ReplaceFullPath":
        return path.string("replaceFullPath") or ROOT, True
    return path.string("replacePrefixMatch") or ROOT, False


def read_redirect(fields: Fields) -> routing.HTTPRedirect:
    """Translate a RequestRedirect."""
    path, is_full_path = read_path_rewrite(fields)
    return routing.HTTPRedirect(
        scheme=fields.string("scheme"),
        host=fields.string("hostname"),
        port=fields.integer("port") or 0,
        path=path,
        whole=is_full_path,
        status=fields.integer("statusCode") or 0,
    )


def read_cors(fields: Fields) -> routing.HTTPCors:
    """Translate a CORS filter."""
    max_age = fields.integer("maxAge")
    return routing.HTTPCors(
        allow_origins=fields.strings("allowOrigins") or None,
        allow_methods=fields.strings("allowMethods") or None,
        allow_headers=fields.strings("allowHeaders") or None,
        expose_headers=fields.strings("exposeHeaders") or None,
        allow_credentials=fields.flag("allowCredentials"),
        max_age=(_DEFAULT_MAX_AGE if max_age is None else max_age) * SECOND,
    )


def read_modifiers(fields: Fields, is_request: bool) -> routing.HTTPHeaderModifiers:
    """Translate a filter that changes headers."""
    changes = routing.HTTPHeaderModifiers(
        add=_read_header_values(fields, "add"),
        set=_read_header_values(fields, "set"),
        remove=fields.strings("remove") or None,
    )
    report_fixed_headers(fields, changes, is_request)
    return changes


def _read_header_values(fields: Fields, name: str) -> dict[str, str] | None:
    """Read headers with their values, which are literal here; entries may have variables between percent signs."""
    return {
        header.required("name"): header.string("value").replace("%", "%%") for header in fields.objects(name)
    } or None


def read_percent(mirror: Fields) -> float:
    """Read the percentage of requests that a RequestMirror copies."""
    percentage, fraction = mirror.number("percent"), mirror.object("fraction")
    if fraction is not None:
        return 100 * (fraction.integer("numerator") or 0) / (fraction.integer("denominator") or 100)
    return 100.0 if percentage is None else percentage


def read_attempts(
    fields: Fields, how: routing.ServiceRouteDestination = _NO_SETTINGS
) -> routing.ServiceRouteDestination:
    """Read the timeouts and retries of a rule into the settings of a route. A timeout of 0s means none."""
    timeouts = fields.object("timeouts") or Fields({}, fields.path_of("timeouts"), fields.document)
    unlimited = -1 if timeouts.names() else 0
    total, each = timeouts.duration("request"), timeouts.duration("backendRequest")
    retry = fields.object("retry")
    attempts = retry.integer("attempts") if retry is not None else 0
    if retry is None or attempts == 0:
        return msgspec.structs.replace(how, request_timeout=min(filter(None, (total, each)), default=unlimited))
    codes = retry.raw("codes") or []
    if not isinstance(codes, list) or not all(isinstance(code, int) and 400 <= code < 600 for code in codes):
        raise retry.refuse("codes", "must be a list of statuses from 400 to 599")
    return msgspec.structs.replace(
        how,
        request_timeout=total or unlimited,
        per_try_timeout=each,
        num_retries=attempts or 1,
        retry_backoff=retry.duration("backoff"),
        retry_on=["connect-failure", "reset"],
        retry_on_status_codes=codes or None,
    )


def read_persistence(rule: Fields) -> routing.SessionPersistence | None:
    """Read a rule's session persistence. Unnamed ones get a name per rule, as rules must not share sessions."""
    fields = rule.object("sessionPersistence")
    if fields is None:
        return None
    digest = hashlib.sha256(f"{rule.document.reference} {rule.path}".encode()).hexdigest()[:8]
    name, kind = fields.string("sessionName", f"lictor-session-{digest}"), fields.string("type", "Cookie")
    if kind not in ("Cookie", "Header"):
        raise fields.refuse("type", "must be Cookie or Header")
    cookie = fields.object("cookieConfig")
    if cookie is not None and cookie.string("lifetimeType") == "Permanent" and kind == "Cookie":
        return routing.SessionPersistence(cookie=name, lifetime=fields.duration("absoluteTimeout"))
    fields.report_unsupported("has a counterpart for a Permanent cookie only", "absoluteTimeout")
    return routing.SessionPersistence(cookie=name) if kind == "Cookie" else routing.SessionPersistence(header=name)


def _read_http_conditions(fields: Fields, prefix: str) -> Iterator[tuple[routing.ServiceRouteHTTPMatch, str]]:
    """Yield the conditions of a match, each with its prefix replacement, derived from `prefix`.

    The prefix /a matches everything below it, and /a itself.
    """
    path = fields.object("path") or Fields({}, fields.path_of("path"), fields.document)
    kind, value = path.string("type", "PathPrefix"), path.string("value", ROOT)
    method = fields.string("method")
    common = routing.ServiceRouteHTTPMatch(
        methods=[method] if method else None,
        header=_read_headers(fields) or None,
        query_param=_read_parameters(fields) or None,
    )
    if kind == "Exact":
        yield msgspec.structs.replace(common, path_exact=value), prefix
    elif kind == "RegularExpression":
        if prefix:
            raise path.refuse("type", "must be PathPrefix where a filter replaces the prefix")
        yield msgspec.structs.replace(common, path_regex=value), ""
    elif kind != "PathPrefix":
        raise path.refuse("type", "must be Exact, PathPrefix or RegularExpression")
    elif value.rstrip(ROOT):
        value = value.rstrip(ROOT)
        below = f"{prefix.rstrip(ROOT)}/" if prefix else ""
        yield msgspec.structs.replace(common, path_prefix=f"{value}/"), below
        yield msgspec.structs.replace(common, path_exact=value), prefix
    else:
        yield common, f"{prefix.rstrip(ROOT)}/" if prefix else ""


def _read_headers(fields: Fields) -> list[routing.ServiceRouteHTTPMatchHeader]:
    return [
        routing.ServiceRouteHTTPMatchHeader(name=header.required("name"), **_read_value(header))
        for header in fields.objects("headers")
    ]


def _read_parameters(fields: Fields) -> list[routing.ServiceRouteHTTPMatchQueryParam]:
    parameters = fields.objects("queryParams")
    return [
        routing.ServiceRouteHTTPMatchQueryParam(name=parameter.required("name"), **_read_value(parameter))
        for parameter in parameters
    ]


def _read_value(fields: Fields) -> dict[str, Any]:
    kind, value = fields.string("type", "Exact"), fields.required("value")
    if kind not in ("Exact", "RegularExpression"):
        raise fields.refuse("type", "must be Exact or RegularExpression")
    return {"exact" if kind == "Exact" else "regex": value}


def _read_grpc_conditions(fields: Fields) -> Iterator[tuple[routing.ServiceRouteHTTPMatch, str]]:
    """Yield the conditions of a match."""
    common = routing.ServiceRouteHTTPMatch(header=_read_headers(fields) or None)
    method = fields.object("method")
    if method is not None:
        kind, path = read_grpc_path(method)
        name, path = ("path_prefix", f"{path}/") if kind == "below" else (f"path_{kind}", path)
        common = msgspec.structs.replace(common, **{name: path})
    yield common, ""


def read_grpc_path(method: Fields) -> tuple[str, str]:
    """Translate a gRPC method into a path: the condition's kind (exact, below, regex) and its value."""
    is_exact = method.string("type", "Exact") == "Exact"
    service, name = method.string("service"), method.string("method")
    if is_exact and service:
        return ("exact", f"/{service}/{name}") if name else ("below", f"/{service}")
    parts = [(re.escape(part) if is_exact else part) or "[^/]+" for part in (service, name)]
    return "regex", f"/{parts[0]}/{parts[1]}"
