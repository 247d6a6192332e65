"""Translates Istio's conditions on requests."""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from mesh.documents.document import Fields
from model.structs.routing import (
    ServiceRouteHTTPMatch,
    ServiceRouteHTTPMatchHeader,
    ServiceRouteHTTPMatchQueryParam,
)

_LEFT_OUT = "has no counterpart, so this match is left out"


class Condition(NamedTuple):
    """One match of a route, and its gateways as the document names them; none means all gateways."""

    match: ServiceRouteHTTPMatch
    gateways: tuple[str, ...]


def read_condition(fields: Fields) -> Condition | None:
    """Read one match of a route.

    Returns None when a condition has no counterpart: the match must not cover more requests than it should.
    """
    fields.ignore("name", "statPrefix")
    gateways = tuple(fields.strings("gateways"))
    for name in ("port", "sourceLabels", "sourceNamespace"):
        if name in fields:
            fields.document.note(fields.path_of(name), _LEFT_OUT)
            fields.ignore()
            return None
    method = fields.object("method")
    methods = [method.required("exact")] if method is not None and "exact" in method else None
    if method is not None and methods is None:
        fields.document.note(method.path, "has a counterpart for exact only, so this match is left out")
        fields.ignore()
        return None
    headers = _read_headers(fields, "headers") + _read_headers(fields, "withoutHeaders", invert=True)
    for name in ("authority", "scheme"):
        pseudo = fields.object(name)
        if pseudo is not None:
            headers.append(ServiceRouteHTTPMatchHeader(name=f":{name}", **_read_string_match(pseudo)))
    match = ServiceRouteHTTPMatch(
        **_read_path(fields), methods=methods, header=headers or None, query_param=_read_parameters(fields) or None
    )
    return Condition(match, gateways)


def _read_path(fields: Fields) -> dict[str, Any]:
    ignores_case = fields.flag("ignoreUriCase")
    uri = fields.object("uri")
    if uri is None:
        return {}
    match = _read_string_match(uri)
    if not ignores_case or "regex" in match:  # In Istio it has no effect on a regex.
        return {f"path_{kind}": text for kind, text in match.items() if kind != "present"}
    ((kind, text),) = match.items()
    pattern = re.escape(str(text)) + (".*" if kind == "prefix" else "")
    return {"path_regex": f"(?i){pattern}"}


def _read_string_match(fields: Fields) -> dict[str, Any]:
    """Read whichever of exact, prefix and regex is set."""
    for kind in ("exact", "prefix", "regex"):
        if kind in fields:
            return {kind: fields.string(kind)}
    raise fields.refuse("", "must have one of exact, prefix, regex")


def _read_headers(fields: Fields, name: str, invert: bool = False) -> list[ServiceRouteHTTPMatchHeader]:
    return [
        ServiceRouteHTTPMatchHeader(name=header, invert=invert, **condition)
        for header, condition in _read_conditions(fields.object(name))
    ]


def _read_parameters(fields: Fields) -> list[ServiceRouteHTTPMatchQueryParam]:
    result = []
    for name, condition in _read_conditions(fields.object("queryParams")):
        if "prefix" in condition:
            condition = {"regex": re.escape(condition["prefix"]) + ".*"}
        result.append(ServiceRouteHTTPMatchQueryParam(name=name, **condition))
    return result


def _read_conditions(fields: Fields | None) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the conditions on headers or parameters; an empty one only requires their presence."""
    if fields is None:
        return
    for name in fields.names():
        condition = fields.object(name)
        yield name, _read_string_match(condition) if condition is not None and condition.names() else {"present": True}
