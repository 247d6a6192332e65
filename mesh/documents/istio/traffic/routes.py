"""Translates the HTTP routes of a VirtualService."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.documents import names
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.traffic.hosts import Host, read_host
from mesh.documents.istio.traffic.matches import RouteMatch, read_condition
from mesh.documents.routing import Backend, report_fixed_headers
from mesh.entries.virtual_services import copies_name
from mesh.extensions.own import Cors, parse_expression
from model.go.durations import format_duration
from model.go.json import decode_base64
from model.go.regexp import RegexpError
from model.kinds import EntryKind
from model.structs.catalog import EnvoyExtension
from model.structs.routing import (
    HTTPCors,
    HTTPDirectResponse,
    HTTPFault,
    HTTPHeaderModifiers,
    HTTPMirror,
    HTTPRedirect,
    RegexRewrite,
    ServiceResolverConfigEntry,
    ServiceResolverRedirect,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
)

_DEFAULT_RETRIES = ("connect-failure", "refused-stream", "unavailable", "cancelled")
"""Istio's default conditions for retries."""
_EGRESS_GATEWAY = "istio-egressgateway"
_GRPC_STATUSES = (
    *("CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS"),
    *("PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED"),
    *("INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED"),
)
"""The names of the codes from 1."""


class Target(NamedTuple):
    """A destination of a route, and its port `number` if the document names one."""

    host: Host
    backend: Backend
    number: int | None = None

    def at_port(self, number: int) -> Backend:
        """Return the backend for calls that were made to a port number."""
        return self.backend if self.number else self.backend._replace(port=self.host.port_for(number))


class ReadRoute(NamedTuple):
    """An HTTP route, which applies if one of its conditions holds."""

    fields: Fields
    conditions: tuple[RouteMatch, ...]
    targets: tuple[Target, ...]
    how: ServiceRouteDestination

    @staticmethod
    def simplify(matches: Sequence[ServiceRouteHTTPMatch]) -> tuple[ServiceRouteHTTPMatch, ...]:
        """Return the matches of a `Route`, which has none if it is for all requests."""
        return () if ServiceRouteHTTPMatch() in matches else tuple(matches)


def read_route(draft: Draft, fields: Fields, has_targets: bool = True) -> ReadRoute | None:
    """Read a route, None when it has to be left out."""
    fields.ignore("name")
    alternatives = fields.objects("match")
    conditions = [condition for item in alternatives if (condition := read_condition(item)) is not None]
    if alternatives and not conditions:
        fields.ignore()
        return None
    redirect, response = fields.object("redirect"), fields.object("directResponse")
    how = ServiceRouteDestination(
        **_read_headers(fields),
        **_read_retries(fields),
        **_read_rewrite(fields.object("rewrite")),
        cors=_read_cors(fields.object("corsPolicy")),
        direct_response=_read_direct_response(response) if response is not None else None,
        fault=_read_fault(fields.object("fault")),
        mirrors=list(_read_mirrors(draft, fields)) or None,
        redirect=_read_redirect(redirect) if redirect is not None else None,
        request_timeout=fields.duration("timeout"),
    )
    targets = read_targets(draft, fields) if has_targets and not how.responds_directly else ()
    return ReadRoute(fields, tuple(conditions) or (RouteMatch(),), targets, how)


def _read_rewrite(fields: Fields | None) -> dict[str, Any]:
    if fields is None:
        return {}
    regex = fields.object("uriRegexRewrite")
    return {
        "host_rewrite": fields.string("authority"),
        "prefix_rewrite": fields.string("uri"),
        "regex_rewrite": RegexRewrite(regex.required("match"), regex.string("rewrite")) if regex is not None else None,
    }


def _read_redirect(fields: Fields) -> HTTPRedirect:
    host, _, port = fields.string("authority").partition(":")
    scheme, prefix = fields.string("scheme"), fields.string("prefixRewrite") or fields.string("prefix_rewrite")
    if fields.peek("derivePort") == "FROM_REQUEST_PORT":
        fields.ignore("derivePort")  # This is the default.
    elif fields.peek("derivePort") == "FROM_PROTOCOL_DEFAULT" and scheme:
        fields.ignore("derivePort")
        port = port or ("443" if scheme == "https" else "80")
    status = fields.integer("redirectCode") or 301
    if status not in (301, 302, 303, 307, 308):
        raise fields.refuse("redirectCode", "must be one of 301, 302, 303, 307, 308")
    return HTTPRedirect(
        scheme=scheme,
        host=host,
        port=fields.integer("port") or (int(port) if port.isdecimal() else 0),
        path=prefix or fields.string("uri"),
        whole=not prefix,
        status=status,
    )


def _read_direct_response(fields: Fields) -> HTTPDirectResponse:
    body = fields.object("body")
    text = body.string("string") if body is not None else ""
    if body is not None and "bytes" in body:
        try:
            text = decode_base64(body.string("bytes")).decode()
        except ValueError:
            raise body.refuse("bytes", "must be a base64-encoded string") from None
    return HTTPDirectResponse(status=fields.integer("status") or 0, body=text)


def _read_mirrors(draft: Draft, fields: Fields) -> Iterator[HTTPMirror]:
    """Yield the services that get copies of a route's requests, in any of the document's forms."""
    mirrors = [(item, item.object("percentage")) for item in fields.objects("mirrors")]
    destinations = [(item.object("destination"), share) for item, share in mirrors]
    older = [percent for name in ("mirrorPercent", "mirror_percent") if (percent := fields.number(name)) is not None]
    for mirrored, share in [(fields.object("mirror"), fields.object("mirrorPercentage")), *destinations]:
        if mirrored is None:
            continue
        service, subset, *_ = backend = _read_destination(draft, mirrored).backend
        if subset:
            service = _add_subset_service(fields.document, draft, service, subset)
        percent = (share.number("value") or 0.0) if share is not None else next(iter(older), None)
        yield HTTPMirror(service, 100.0 if percent is None else percent, port=backend.port)


def _add_subset_service(document: Document, draft: Draft, service: str, subset: str) -> str:
    """Add a virtual service that leads to a subset, and return its name: copies go to services only."""
    name = copies_name(service, subset)
    redirect = ServiceResolverRedirect(service=service, service_subset=subset)
    draft.add(document, ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=name, redirect=redirect))
    return name


def read_targets(draft: Draft, fields: Fields, has_headers: bool = True) -> tuple[Target, ...]:
    """Read the destinations of a route."""
    targets = []
    routes = fields.objects("route")
    for item in routes:
        destination = item.object("destination")
        if destination is None:
            raise item.refuse("destination", "is required")
        target, weight = _read_destination(draft, destination), item.integer("weight")
        headers = _read_headers(item) if has_headers else {}
        backend = target.backend._replace(weight=1 if len(routes) == 1 else weight or 0, **headers)
        targets.append(target._replace(backend=backend))
    if not targets:
        raise fields.refuse("route", "is required")
    if not sum(item.backend.weight for item in targets):
        raise fields.refuse("route", "has no weight above 0")
    return tuple(targets)


def _read_destination(draft: Draft, fields: Fields) -> Target:
    host, written_port = read_host(fields, draft), fields.peek("port")
    port, subset = draft.read_port(fields, host.key, host.service), names.subset_name(fields.string("subset"))
    if host.name.partition(".")[0] == _EGRESS_GATEWAY:
        reason = "is Istio's egress gateway, which lictor does not run, so nothing answers there"
        hint = "without this route, sidecars call the hosts of a ServiceEntry themselves"
        fields.document.note(fields.path_of("host"), f"{reason}; {hint}", names.NOT_FOUND)
    number = written_port.get("number") if isinstance(written_port, dict) else written_port
    return Target(host, Backend(host.service, subset, port=port.name if port is not None else ""), number)


def _read_headers(fields: Fields) -> dict[str, Any]:
    headers = fields.object("headers")
    result: dict[str, Any] = {"request_headers": None, "response_headers": None}
    for name in ("request", "response"):
        changes = headers.object(name) if headers is not None else None
        if changes is not None:
            result[f"{name}_headers"] = HTTPHeaderModifiers(
                add=changes.mapping("add") or None,
                set=changes.mapping("set") or None,
                remove=changes.strings("remove") or None,
            )
            report_fixed_headers(changes, result[f"{name}_headers"], name == "request")
    return result


def _read_retries(fields: Fields) -> dict[str, Any]:
    retries = fields.object("retries")
    attempts = retries.integer("attempts") if retries is not None else None
    if retries is None or not attempts:
        if retries is not None and attempts == 0:
            retries.ignore("retryOn", "backoff")  # They have no effect in Istio either.
        return {}
    for name in ("retryIgnorePreviousHosts", "retryRemoteLocalities"):
        if retries.peek(name) is True:
            retries.ignore(name)  # Retries always prefer other instances, and then other localities.
    conditions_listed = [item.strip() for item in retries.string("retryOn").split(",") if item.strip()]
    statuses = [int(item) for item in conditions_listed if re.fullmatch(r"[1-5]\d\d", item)]
    conditions = [item for item in conditions_listed if not item.isdecimal() and item != "retriable-status-codes"]
    if not conditions_listed:
        conditions = list(_DEFAULT_RETRIES)
    return {
        "num_retries": attempts,
        "per_try_timeout": retries.duration("perTryTimeout"),
        "retry_backoff": retries.duration("backoff"),
        "retry_on": conditions or None,
        "retry_on_status_codes": statuses or None,
    }


def _read_fault(fields: Fields | None) -> HTTPFault | None:
    if fields is None:
        return None
    delay, abort = fields.object("delay"), fields.object("abort")
    fault = HTTPFault()
    if delay is not None and "fixedDelay" in delay:
        fault = HTTPFault(delay.duration("fixedDelay"), _read_percent(delay))
    if abort is not None and "httpStatus" in abort:
        fault = HTTPFault(fault.delay, fault.delay_percent, abort.integer("httpStatus") or 0, _read_percent(abort))
    elif abort is not None and "grpcStatus" in abort:
        if (name := abort.string("grpcStatus")) not in _GRPC_STATUSES:
            raise abort.refuse("grpcStatus", "must be the name of a gRPC status other than OK, such as UNAVAILABLE")
        fault = HTTPFault(fault.delay, fault.delay_percent, 0, _read_percent(abort), _GRPC_STATUSES.index(name) + 1)
    return fault if fault.delay or fault.status or fault.grpc_status else None


def _read_cors(cors: Fields | None) -> HTTPCors | None:
    """Read a CORS policy. Its origins are those of the extension lictor/cors, until `place_cors` converts them."""
    if cors is None:
        return None
    origins = cors.strings("allowOrigin")
    for item in cors.objects("allowOrigins"):
        exact, prefix, regex = item.string("exact"), item.string("prefix"), item.string("regex")
        if not (exact or prefix or regex):
            raise item.refuse("", "must have one of exact, prefix, regex")
        origins.append(exact or f"/{regex or re.escape(prefix) + '.*'}/")
    has_credentials = cors.flag("allowCredentials")
    if has_credentials and _allows_all_sites(cors, origins):
        has_credentials = False
        cors.document.note(cors.path_of("allowCredentials"), "has no counterpart for origins that match any site")
    return HTTPCors(
        allow_origins=origins,
        allow_methods=cors.strings("allowMethods") or None,
        allow_headers=cors.strings("allowHeaders") or None,
        expose_headers=cors.strings("exposeHeaders") or None,
        allow_credentials=has_credentials,
        max_age=cors.duration("maxAge"),
        forward_preflights=cors.string("unmatchedPreflights") != "IGNORE",
    )


def place_cors(draft: Draft, routes: Sequence[ReadRoute]) -> Iterator[ReadRoute]:
    """Yield the routes with their CORS policies in the form of entries.

    Outside Kubernetes, a policy for all requests to a route's services becomes their extension instead.
    """
    earlier = set[str]()
    for route in routes:
        cors, services = route.how.cors, dict.fromkeys(target.backend.service for target in route.targets)
        is_for_all = route.conditions == (RouteMatch(),) and bool(services) and earlier.isdisjoint(services)
        earlier.update(services)
        if cors is None:
            yield route
            continue
        if is_for_all and cors.forward_preflights and not draft.names.in_kubernetes:
            for service in services:
                draft.add_extension(route.fields.document, service, _compose_cors_extension(cors))
            cors = None
        else:
            patterns = [_origin_pattern(origin) for origin in cors.allow_origins or ()]
            cors = msgspec.structs.replace(cors, allow_origins=None, origin_patterns=patterns or None)
        yield route._replace(how=msgspec.structs.replace(route.how, cors=cors))


def _origin_pattern(origin: str) -> str:
    return ".*" if origin == "*" else parse_expression(origin) or re.escape(origin)


def _compose_cors_extension(cors: HTTPCors) -> EnvoyExtension:
    settings = {
        "Origins": cors.allow_origins,
        "Methods": cors.allow_methods,
        "Headers": cors.allow_headers,
        "ExposeHeaders": cors.expose_headers,
        "MaxAge": cors.max_age and format_duration(cors.max_age),
        "Credentials": cors.allow_credentials,
    }
    return EnvoyExtension(name="lictor/cors", arguments={name: value for name, value in settings.items() if value})


def _allows_all_sites(cors: Fields, origins: list[str]) -> bool:
    try:
        return Cors(origins=origins).allows_all_sites()
    except RegexpError as error:
        raise cors.refuse("allowOrigins", f"has an invalid regular expression: {error}") from None


def _read_percent(fields: Fields) -> float:
    share = fields.object("percentage")
    value = share.number("value") if share is not None else fields.number("percent")
    if value is None:
        fields.document.note(fields.path, "has no effect without a percentage, as in Istio")
    return value or 0.0
