"""Translates Linkerd's annotations on routes and Services: retries, timeouts and circuit breaking."""

import re
from collections.abc import Mapping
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
_PREFIXES = (RETRY, TIMEOUT, BALANCER, "balancer.alpha.linkerd.io/")
NO_TIMEOUT = -1
GRPC_CONDITIONS = ("cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable")
_RETRY_FIELDS = ("num_retries", "per_try_timeout", "retry_on", "retry_on_status_codes")
_STATUSES = re.compile(r"([45][0-9]{2})(?:-([45][0-9]{2}))?")
ACCRUAL = f"{BALANCER}failure-accrual"


def traffic_annotations(annotations: Mapping[str, Any]) -> dict[str, str]:
    """Return the annotations that are translated here."""
    return {name: str(value) for name, value in annotations.items() if str(name).startswith(_PREFIXES)}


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


def with_settings(
    how: ServiceRouteDestination, annotated: ServiceRouteDestination, inherited: ServiceRouteDestination | None = None
) -> ServiceRouteDestination:
    """Return a rule's settings together with those that are `annotated` on its route, or `inherited` from its Service.

    As in Linkerd, a timeout in an annotation overrides the rule's own, and a rule with any timeout inherits none.
    Without any, a request has no time limit.
    """
    if how.responds_directly:
        return how
    inherited = inherited or ServiceRouteDestination()
    retrying = next((settings for settings in (how, annotated, inherited) if settings.has_retries), how)
    request_timeout = annotated.request_timeout or how.request_timeout
    idle_timeout = annotated.idle_timeout or how.idle_timeout
    if not request_timeout and not idle_timeout:
        request_timeout, idle_timeout = inherited.request_timeout, inherited.idle_timeout
    retries = {name: getattr(retrying, name) for name in _RETRY_FIELDS}
    return msgspec.structs.replace(
        how, **retries, request_timeout=request_timeout or NO_TIMEOUT, idle_timeout=idle_timeout
    )


def add_service_settings(document: Document, draft: Draft, host: Host) -> None:
    """Add the annotations of a Service. Its routes inherit them, and ports without routes get one for them."""
    fields = annotation_fields(document)
    is_grpc = f"{RETRY}grpc" in fields and f"{RETRY}http" not in fields
    settings, has_breaker = read_settings(fields), ACCRUAL in fields
    has_routes = settings != ServiceRouteDestination()
    if has_breaker:
        draft.add_extension(
            document, host.service, EnvoyExtension(name="lictor/ejection", arguments=_read_accrual(fields))
        )
    fields.report_unread()
    if not has_routes and not has_breaker:
        return
    if has_routes:
        draft.route_settings[host.service] = settings
    for port in (host.ports[number] for number in request_ports(draft, host)):
        require_http(document, draft, host, port.name, "grpc" if is_grpc else "")
        if has_routes:
            route = Route((), (Backend(host.service, port=port.name),), with_settings(settings, settings))
            draft.add_routes(document, host.service, [(route,)], port, is_fallback=True)


def request_ports(draft: Draft, host: Host) -> list[int]:
    """Return the ports that are declared to speak HTTP, and the default port unless it is declared not to."""
    protocols = {number: port_protocol(draft, host, number) for number in host.ports}
    return [number for number, name in protocols.items() if name == "http" or not (name or host.port_for(number))]


def _read_accrual(fields: Fields) -> dict[str, Any]:
    mode, path = fields.string(ACCRUAL), fields.path_of(ACCRUAL)
    if mode not in ("consecutive", "unified"):
        raise fields.refuse(ACCRUAL, "must be consecutive or unified")
    if mode == "unified":
        fields.document.note(path, "counts only consecutive failures: success rates and the status 429 have no effect")
    fields.document.note(
        path, "sends no probe: after its penalty, an instance gets calls until it fails as often again"
    )
    shortest = fields.duration(f"{ACCRUAL}-consecutive-min-penalty") or SECOND
    longest = fields.duration(f"{ACCRUAL}-consecutive-max-penalty") or MINUTE
    return {
        "Failures": max(1, _read_count(fields, f"{ACCRUAL}-consecutive-max-failures", 7)),
        "Interval": format_duration(min(shortest, 10 * SECOND)),
        "Time": format_duration(shortest),
        "MaxTime": format_duration(max(shortest, longest)),
        "MaxPercent": 100,
    }
