"""What Ingresses need beyond the Gateway API. The controller asks for it in the HTTPRoutes that it generates."""

import itertools
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from mesh.documents.document import Document, Fields
from model.structs.api_gateway import HTTPHeaderFilter, HTTPHeaderMatch, HTTPRouteConfigEntry, HTTPRouteRule
from model.structs.routing import BackendTLS

NAME_MARK = "_ingress-"
"""Follows the name of the Ingress in that of such a route. No name in Kubernetes has an underscore."""
BACKEND_PROTOCOL = "lictor.io/ingress-backend-protocol"
"""The annotation of such a route. Its value is one of `PROTOCOLS`."""
HTTP, HTTPS, GRPC, GRPCS = PROTOCOLS = "HTTP", "HTTPS", "GRPC", "GRPCS"
EXCEPT = "NotRegularExpression"
"""The type of a condition that a header must not meet. A match may have several for one header."""
UNVERIFIED_TLS = BackendTLS(insecure_skip_verify=True)
"""An Ingress names no CA, and its backends mostly have certificates that they signed themselves."""
_CLIENT = "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"
_FORGEABLE = [
    *("X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Scheme", "Forwarded", "X-Scheme", "Proxy"),
    *("X-Original-Forwarded-For", "X-Original-Forwarded-Host"),
]
"""Other controllers overwrite these headers, so backends may trust them."""
_MOST_TRUSTED = ["X-Real-IP", *(f"X-Forwarded-{name}" for name in ("For", "Host", "Port", "Proto", "Client-Cert"))]


def _list_underscore_forms(header: str) -> list[str]:
    """Return the other names that CGI, WSGI and PHP take for a header's."""
    choices = [("-", "_") if character == "-" else (character,) for character in header]
    return ["".join(form) for form in itertools.product(*choices) if "_" in form]


_CLIENT_HEADERS = HTTPHeaderFilter(
    set={"X-Forwarded-For": _CLIENT, "X-Real-IP": _CLIENT},
    remove=[*_FORGEABLE, *(form for header in _MOST_TRUSTED for form in _list_underscore_forms(header))],
)


def read_backend_protocol(document: Document) -> str:
    """Return the protocol of the backends of an Ingress's route; "" for any other route."""
    protocol = document.annotations.get(BACKEND_PROTOCOL, "")
    if protocol and protocol not in PROTOCOLS:
        raise document.refuse(f"annotations[{BACKEND_PROTOCOL}]", f"must be one of {', '.join(PROTOCOLS)}")
    return str(protocol)


def is_exception(condition: Fields) -> bool:
    """Return whether a condition on a header has the type `EXCEPT`, which only an Ingress's route may have."""
    return condition.peek("type") == EXCEPT and BACKEND_PROTOCOL in condition.document.annotations


def read_exceptions(conditions: list[Fields]) -> Iterator[HTTPHeaderMatch]:
    """Translate those of the conditions that have the type `EXCEPT`."""
    for condition in filter(is_exception, conditions):
        condition.ignore("type")
        yield HTTPHeaderMatch("regex", condition.required("name"), condition.required("value"), invert=True)


def name_client(rule: HTTPRouteRule) -> HTTPRouteRule:
    """Return a rule whose backends get the client's address in place of what the client claims."""
    if rule.filters.redirect is not None:
        return rule
    return replace(rule, filters=replace(rule.filters, headers=[*(rule.filters.headers or ()), _CLIENT_HEADERS]))


def close_host(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec of a small route that stands in for one that cannot be served, so that no wider path does."""
    everything = {"matches": [{"path": {"type": "RegularExpression", "value": "/.*"}}]}
    return {"parentRefs": spec.get("parentRefs"), "hostnames": spec.get("hostnames"), "rules": [everything]}


def is_outdated(entry: object) -> bool:
    """Return whether an entry is an Ingress's route that a server before 0.9 has translated, without all this."""
    if not isinstance(entry, HTTPRouteConfigEntry) or NAME_MARK not in entry.name:
        return False
    filters = (rule.filters for rule in entry.rules or () if rule.filters.redirect is None)
    return any(_CLIENT_HEADERS not in (item.headers or ()) for item in filters)
