"""Translates the HTTP routes of a VirtualService."""

import re
from collections.abc import Iterable, Iterator, Set
from typing import Any, NamedTuple

from mesh.documents import names
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.matches import read_condition
from mesh.documents.routing import Backend, Route
from mesh.extensions.own import Cors
from model.go.durations import format_duration
from model.go.json import decode_base64
from model.go.regexp import RegexpError
from model.kinds import EntryKind
from model.structs.catalog import EnvoyExtension
from model.structs.routing import (
    HTTPDirectResponse,
    HTTPFault,
    HTTPHeaderModifiers,
    HTTPMirror,
    HTTPRedirect,
    ServiceResolverConfigEntry,
    ServiceResolverRedirect,
    ServiceRouteDestination,
)

_DEFAULT_RETRIES = ("connect-failure", "refused-stream", "unavailable", "cancelled")
"""Istio's default conditions for retries."""


Origin = tuple[str, str, int | None]
"""The namespace, the name and the port of a Kubernetes Service."""


class ReadRoute(NamedTuple):
    """A route with its fields, the gateways of each of its conditions, and the Service of each of its backends."""

    fields: Fields
    route: Route
    gateways: tuple[tuple[str, ...], ...]
    origins: tuple[Origin | None, ...]

    def at_gateway(self, *names: str) -> Route | None:
        """Return the route at a gateway, which may be "mesh" or have several names; None when it does not apply."""
        if not self.gateways:
            return self.route
        pairs = zip(self.route.matches, self.gateways, strict=True)
        matches = tuple(match for match, gateways in pairs if not gateways or not set(names).isdisjoint(gateways))
        return self.route._replace(matches=matches) if matches else None


def read_route(document: Document, draft: Draft, fields: Fields) -> ReadRoute | None:
    """Read a route, None when it has to be left out."""
    fields.ignore("name")
    if "delegate" in fields:
        document.note(fields.path_of("delegate"), "has no counterpart, so this route is left out")
        fields.ignore()
        return None
    alternatives = fields.objects("match")
    conditions_found = [condition for item in alternatives if (condition := read_condition(item)) is not None]
    if alternatives and not conditions_found:
        fields.ignore()
        return None
    redirect, response = fields.object("redirect"), fields.object("directResponse")
    rewrite = fields.object("rewrite")
    settings = ServiceRouteDestination(
        **_read_headers(fields),
        **_read_retries(fields),
        direct_response=_read_direct_response(response) if response is not None else None,
        fault=_read_fault(fields.object("fault")),
        host_rewrite=rewrite.string("authority") if rewrite is not None else "",
        mirrors=list(_read_mirrors(document, draft, fields)) or None,
        prefix_rewrite=rewrite.string("uri") if rewrite is not None else "",
        redirect=_read_redirect(redirect) if redirect is not None else None,
        request_timeout=fields.duration("timeout"),
    )
    backends = [] if settings.responds_directly else read_backends(document, draft, fields)
    matches = tuple(item.match for item in conditions_found)
    route = Route(matches, tuple(backend for backend, _ in backends), settings)
    gateways = tuple(item.gateways for item in conditions_found)
    return ReadRoute(fields, route, gateways, tuple(origin for _, origin in backends))


def _read_redirect(fields: Fields) -> HTTPRedirect:
    host, _, port = fields.string("authority").partition(":")
    if fields.peek("derivePort") == "FROM_REQUEST_PORT":
        fields.ignore("derivePort")  # This is the default.
    status = fields.integer("redirectCode") or 301
    if status not in (301, 302, 303, 307, 308):
        raise fields.refuse("redirectCode", "must be one of 301, 302, 303, 307, 308")
    return HTTPRedirect(
        scheme=fields.string("scheme"),
        host=host,
        port=fields.integer("port") or (int(port) if port.isdecimal() else 0),
        path=fields.string("uri"),
        whole=True,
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


def _read_mirrors(document: Document, draft: Draft, fields: Fields) -> Iterator[HTTPMirror]:
    """Yield the services that get copies of a route's requests, in any of the document's forms."""
    mirrors = [(item, item.object("percentage")) for item in fields.objects("mirrors")]
    destinations = [(item.object("destination"), share) for item, share in mirrors]
    for mirrored, share in [(fields.object("mirror"), fields.object("mirrorPercentage")), *destinations]:
        if mirrored is None:
            continue
        target, port, _ = _read_destination(document, draft, mirrored)
        if "subset" in mirrored:
            target = _add_subset_service(document, draft, target, mirrored.required("subset"))
        percent = share.number("value") if share is not None else None
        yield HTTPMirror(target, 100.0 if percent is None else percent, port=port)


def _add_subset_service(document: Document, draft: Draft, service: str, subset: str) -> str:
    """Add a virtual service that leads to a subset, and return its name: copies go to services only."""
    name = f"{service}-{subset}-copies"
    redirect = ServiceResolverRedirect(service=service, service_subset=subset)
    draft.add(document, ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=name, redirect=redirect))
    return name


def read_backends(document: Document, draft: Draft, fields: Fields) -> list[tuple[Backend, Origin | None]]:
    """Read the destinations of a route, each with the Kubernetes Service that it names."""
    backends = []
    routes = fields.objects("route")
    for item in routes:
        destination = item.object("destination")
        if destination is None:
            raise item.refuse("destination", "is required")
        service, port, origin = _read_destination(document, draft, destination)
        subset, weight = names.subset_name(destination.string("subset")), item.integer("weight")
        share = 1 if len(routes) == 1 else weight or 0
        backends.append((Backend(service, subset, share, port=port, **_read_headers(item)), origin))
    if not backends:
        raise fields.refuse("route", "is required")
    if not sum(item.weight for item, _ in backends):
        raise fields.refuse("route", "has no weight above 0")
    return backends


def _read_destination(document: Document, draft: Draft, fields: Fields) -> tuple[str, str, Origin | None]:
    """Read the service of a destination, its named port, and its Kubernetes Service."""
    host, written_port = fields.required("host"), fields.peek("port")
    service = draft.resolve_host(document, fields.path_of("host"), host)
    key = names.service_key(document.reference.namespace, host)
    port = draft.read_port(fields, key, service)
    number = written_port.get("number") if isinstance(written_port, dict) else written_port
    return service, port.name if port is not None else "", None if key is None else (*key, number)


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
    return result


def _read_retries(fields: Fields) -> dict[str, Any]:
    retries = fields.object("retries")
    attempts = retries.integer("attempts") if retries is not None else None
    if retries is None or not attempts:
        return {}
    conditions_listed = [item.strip() for item in retries.string("retryOn").split(",") if item.strip()]
    statuses = [int(item) for item in conditions_listed if re.fullmatch(r"[1-5]\d\d", item)]
    conditions = [item for item in conditions_listed if not item.isdecimal() and item != "retriable-status-codes"]
    if not conditions_listed:
        conditions = list(_DEFAULT_RETRIES)
    return {
        "num_retries": attempts,
        "per_try_timeout": retries.duration("perTryTimeout"),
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
    return fault if fault.delay or fault.status else None


def add_cors(document: Document, draft: Draft, fields: Fields, route: Route, earlier_services: Set[str]) -> None:
    """Add CORS as an extension of a route's services, if they receive no other requests.

    `earlier_services` are the services of the routes before it; nothing gets past a route without conditions.
    """
    services = list(dict.fromkeys(backend.service for backend in route.backends))
    cors = fields.object("corsPolicy")
    if cors is not None and not route.matches and earlier_services.isdisjoint(services):
        _add_cors(draft, cors, services)
    elif cors is not None:
        cors.report_unsupported("has no counterpart for some of a service's requests")


def _add_cors(draft: Draft, cors: Fields, services: Iterable[str]) -> None:
    origins = cors.strings("allowOrigin")
    for item in cors.objects("allowOrigins"):
        exact, prefix, regex = item.string("exact"), item.string("prefix"), item.string("regex")
        if not (exact or prefix or regex):
            raise item.refuse("", "must have one of exact, prefix, regex")
        origins.append(exact or f"/{regex or re.escape(prefix) + '.*'}/")
    settings = {
        "Origins": origins,
        "Methods": cors.strings("allowMethods"),
        "Headers": cors.strings("allowHeaders"),
        "ExposeHeaders": cors.strings("exposeHeaders"),
        "MaxAge": format_duration(cors.duration("maxAge")),
        "Credentials": cors.flag("allowCredentials"),
    }
    if settings["Credentials"] and _allows_all_sites(cors, origins):
        settings["Credentials"] = False
        cors.document.note(cors.path_of("allowCredentials"), "has no counterpart for origins that match any site")
    arguments = {name: value for name, value in settings.items() if value and value != "0s"}
    for service in services:
        draft.add_extension(cors.document, service, EnvoyExtension(name="lictor/cors", arguments=arguments))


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
