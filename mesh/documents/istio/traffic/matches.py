"""Translates Istio's conditions on requests."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from mesh.documents.document import Fields
from mesh.documents.istio.added_labels import read_own_labels
from model.structs.routing import (
    ServiceRouteHTTPMatch,
    ServiceRouteHTTPMatchHeader,
    ServiceRouteHTTPMatchQueryParam,
)

LEFT_OUT = "has no counterpart, so this match is left out"
MESH = "mesh"
"""The gateway name that stands for all sidecars."""


class Origin(NamedTuple):
    """Where calls come from, and the port number that they were made to; empty fields match all."""

    gateways: tuple[str, ...] = ()
    port: int = 0
    labels: Mapping[str, str] = {}
    namespace: str = ""


class RouteMatch(NamedTuple):
    """One match of an HTTP route."""

    match: ServiceRouteHTTPMatch = ServiceRouteHTTPMatch()
    origin: Origin = Origin()


def read_origin(fields: Fields) -> Origin:
    """Read the conditions that the matches of all kinds of routes have."""
    gateways, port = tuple(fields.strings("gateways")), fields.integer("port") or 0
    return Origin(gateways, port, read_own_labels(fields, "sourceLabels"), fields.string("sourceNamespace"))


def read_condition(fields: Fields) -> RouteMatch | None:
    """Read one match of a route.

    Returns None when a condition has no counterpart: the match must not cover more requests than it should.
    """
    fields.ignore("name", "statPrefix")
    origin = read_origin(fields)
    method = fields.object("method")
    methods = [method.required("exact")] if method is not None and "exact" in method else None
    headers = _read_headers(fields, "headers") + _read_headers(fields, "withoutHeaders", invert=True)
    pseudo_headers = {name: fields.object(name) for name in ("authority", "scheme")}
    for name, pseudo in {**pseudo_headers, "method": None if methods else method}.items():
        if pseudo is not None:
            headers.append(ServiceRouteHTTPMatchHeader(name=f":{name}", **_read_string_match(pseudo)))
    match = ServiceRouteHTTPMatch(
        **_read_path(fields), methods=methods, header=headers or None, query_param=_read_parameters(fields) or None
    )
    if unknown := fields.names():
        fields.document.note(fields.path_of(unknown[0]), LEFT_OUT)
        fields.ignore()
        return None
    return RouteMatch(match, origin)


def _read_path(fields: Fields) -> dict[str, Any]:
    ignores_case = fields.flag("ignoreUriCase")
    uri = fields.object("uri")
    if uri is None:
        return {}
    match = _read_string_match(uri)
    path = {f"path_{kind}": text for kind, text in match.items() if kind != "present"}
    has_case = match.get("exact", match.get("prefix", "/")) != "/"  # In Istio it has no effect on a regex.
    return {**path, "case_insensitive": ignores_case and has_case}


def _read_string_match(fields: Fields) -> dict[str, Any]:
    """Read whichever of exact, prefix and regex is set."""
    for kind in ("exact", "prefix", "regex"):
        if kind in fields:
            text = fields.string(kind)
            return {kind: text} if text else {"present": True} if kind == "prefix" else {"regex": "^$"}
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
