"""Translates Linkerd's annotations on routes and Services: retries, timeouts and circuit breaking."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.traffic.hosts import Host, port_protocol, require_http
from mesh.documents.routing import Backend, Route
from model.go.durations import MINUTE, SECOND, format_duration
from model.structs.catalog import EnvoyExtension
from model.structs.routing import ServiceRouteDestination

RETRY, TIMEOUT, BALANCER = "retry.linkerd.io/", "timeout.linkerd.io/", "balancer.linkerd.io/"
NO_TIMEOUT = -1
GRPC_CONDITIONS = ("cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable")
_RETRY_FIELDS = ("num_retries", "per_try_timeout", "retry_on", "retry_on_status_codes")
_STATUSES = re.compile(r"([45][0-9]{2})(?:-([45][0-9]{2}))?")
_ACCRUAL = f"{BALANCER}failure-accrual"


def traffic_annotations(annotations: Mapping[str, Any]) -> dict[str, str]:
    """Return the annotations that are translated here."""
    return {name: str(value) for name, value in annotations.items() if str(name).startswith((RETRY, TIMEOUT, BALANCER))}


def annotation_fields(document: Document) -> Fields:
    """Return a document's annotations about traffic; the caller reports those that stay unread."""
    return Fields(traffic_annotations(document.annotations), "metadata.annotations", document)


def read_settings(fields: Fields) -> ServiceRouteDestination:
    """Read the retries and timeouts."""
    return ServiceRouteDestination(
        **_read_retries(fields),
        request_timeout=fields.duration(f"{TIMEOUT}request"),
        idle_timeout=fields.duration(f"{TIMEOUT}idle"),
    )


def _read_retries(fields: Fields) -> dict[str, Any]:
    conditions, statuses = list[str](), set[int]()
    for word in _read_words(fields, f"{RETRY}http"):
        if word in ("5xx", "gateway-error"):
            conditions.append(word)
        elif match := _STATUSES.fullmatch(word):
            statuses.update(range(int(match[1]), int(match[2] or match[1]) + 1))
        else:
            raise fields.refuse(f"{RETRY}http", f"must have 5xx, gateway-error, statuses or ranges, not {word[:64]!r}")
    for word in _read_words(fields, f"{RETRY}grpc"):
        if word not in GRPC_CONDITIONS:
            raise fields.refuse(f"{RETRY}grpc", f"must have some of {', '.join(GRPC_CONDITIONS)}, not {word[:64]!r}")
        conditions.append(word)
    if timeout := fields.duration(f"{RETRY}timeout"):
        conditions.append("reset")  # This is Envoy's condition for an attempt that takes too long.
        reason = "also limits the last attempt, which in Linkerd may take longer"
        fields.document.note(fields.path_of(f"{RETRY}timeout"), reason)
    if not conditions and not statuses:
        fields.report_unsupported("has no effect without a condition for retries", f"{RETRY}limit")
        return {}
    limit = _read_count(fields, f"{RETRY}limit", 1)
    settings = (limit, timeout, conditions or None, sorted(statuses) or None)
    return dict(zip(_RETRY_FIELDS, settings, strict=True)) if limit else {}


def _read_words(fields: Fields, name: str) -> list[str]:
    return [word.strip().lower() for word in fields.string(name).split(",") if word.strip()]


def _read_count(fields: Fields, name: str, default: int) -> int:
    text = fields.string(name, str(default))
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise fields.refuse(name, "must be a whole number")
    return int(text)


def with_settings(how: ServiceRouteDestination, layers: Iterable[ServiceRouteDestination]) -> ServiceRouteDestination:
    """Return a route's settings with the first retries and timeouts of `layers` where it has none of its own.

    Without any, a request has no time limit, as in Linkerd.
    """
    if how.responds_directly:
        return how
    for layer in layers:
        retries = {} if how.has_retries else {name: getattr(layer, name) for name in _RETRY_FIELDS}
        timeouts = {name: getattr(how, name) or getattr(layer, name) for name in ("request_timeout", "idle_timeout")}
        how = msgspec.structs.replace(how, **retries, **timeouts)
    return msgspec.structs.replace(how, request_timeout=how.request_timeout or NO_TIMEOUT)


def add_service_settings(document: Document, draft: Draft, host: Host) -> None:
    """Add the annotations of a Service. Its routes inherit them, and ports without routes get one for them."""
    fields = annotation_fields(document)
    is_grpc = f"{RETRY}grpc" in fields and f"{RETRY}http" not in fields
    settings = read_settings(fields)
    if _ACCRUAL in fields:
        draft.add_extension(
            document, host.service, EnvoyExtension(name="lictor/ejection", arguments=_read_accrual(fields))
        )
    fields.report_unread()
    if settings == ServiceRouteDestination():
        return
    draft.route_settings[host.service] = settings
    for port in (host.ports[number] for number in request_ports(draft, host)):
        require_http(document, draft, host, port.name, "grpc" if is_grpc else "")
        route = Route((), (Backend(host.service, port=port.name),), with_settings(settings, ()))
        draft.add_routes(document, host.service, [(route,)], port, is_fallback=True)


def request_ports(draft: Draft, host: Host) -> list[int]:
    """Return the ports that are declared to speak HTTP, and the default port unless it is declared not to."""
    protocols = {number: port_protocol(draft, host, number) for number in host.ports}
    return [number for number, name in protocols.items() if name == "http" or not (name or host.port_for(number))]


def _read_accrual(fields: Fields) -> dict[str, Any]:
    if fields.string(_ACCRUAL) != "consecutive":
        raise fields.refuse(_ACCRUAL, "has no counterpart other than consecutive")
    shortest = fields.duration(f"{_ACCRUAL}-consecutive-min-penalty") or SECOND
    longest = fields.duration(f"{_ACCRUAL}-consecutive-max-penalty") or MINUTE
    return {
        "Failures": max(1, _read_count(fields, f"{_ACCRUAL}-consecutive-max-failures", 7)),
        "Interval": format_duration(min(shortest, 10 * SECOND)),
        "Time": format_duration(shortest),
        "MaxTime": format_duration(max(shortest, longest)),
        "MaxPercent": 100,
    }
