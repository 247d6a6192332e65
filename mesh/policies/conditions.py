"""The keys of a policy's conditions, and the forms of their values.

Source: Istio's reference of AuthorizationPolicy and of its conditions.
"""

import re
from typing import NamedTuple

SOURCE_IP, REMOTE_IP, DESTINATION_IP = "source.ip", "remote.ip", "destination.ip"
PRINCIPAL, NAMESPACE, ACCOUNT = "source.principal", "source.namespace", "source.serviceAccount"
TRUST_DOMAIN, SERVICE = "source.trustDomain", "source.service"
SERVICE_WITHOUT_ACCOUNT = "source.serviceWithoutAccount"
PORT, SERVER_NAME = "destination.port", "connection.sni"
METHOD, HOST, PATH, PATH_REGEX = "request.method", "request.host", "request.path", "request.path.regex"
HEADER, HEADER_REGEX = "request.headers", "request.headers.regex"
REQUEST_PRINCIPAL, AUDIENCES = "request.auth.principal", "request.auth.audiences"
PRESENTER, CLAIM = "request.auth.presenter", "request.auth.claims"

ADDRESS_KEYS = frozenset((SOURCE_IP, REMOTE_IP, DESTINATION_IP))
SERVICE_KEYS = frozenset((SERVICE, SERVICE_WITHOUT_ACCOUNT))
IDENTITY_KEYS = SERVICE_KEYS | {PRINCIPAL, NAMESPACE, ACCOUNT, TRUST_DOMAIN}
TOKEN_KEYS = frozenset((REQUEST_PRINCIPAL, AUDIENCES, PRESENTER, CLAIM))
HTTP_KEYS = TOKEN_KEYS | {METHOD, HOST, PATH, PATH_REGEX, HEADER, HEADER_REGEX}
_KEYS = ADDRESS_KEYS | IDENTITY_KEYS | HTTP_KEYS | {PORT, SERVER_NAME}
_KEY = re.compile(r"([A-Za-z.]+)((?:\[[^\[\]]+\])*)")
_SEGMENT, _SEGMENTS = "{*}", "{**}"


class Key(NamedTuple):
    """A key such as `request.auth.claims[a][b]`: its attribute, and the names in brackets."""

    attribute: str
    names: tuple[str, ...] = ()


def parse_key(key: str) -> Key | None:
    """Return the parts of a key; None if there is no such key."""
    match = _KEY.fullmatch(key)
    if match is None or match[1] not in _KEYS:
        return None
    names = tuple(match[2][1:-1].split("][")) if match[2] else ()
    is_valid = bool(names) if match[1] == CLAIM else len(names) == (match[1] in (HEADER, HEADER_REGEX))
    return Key(match[1], names) if is_valid else None


def is_known(attribute: str) -> bool:
    """Return whether this release knows an attribute; servers of a later one may accept more."""
    return attribute in _KEYS


def is_template(path: str) -> bool:
    """Return whether a path has `{*}`, which is one segment, or `{**}`, which is any number of them."""
    return _SEGMENT in path or _SEGMENTS in path


def template_problem(path: str) -> str:
    """Return what is wrong with a template, or ""."""
    segments = path.split("/")
    operators = [segment for segment in segments if segment in (_SEGMENT, _SEGMENTS)]
    if any(re.search("[*{}]", segment) for segment in segments if segment not in (_SEGMENT, _SEGMENTS)):
        return "a template has *, { and } only in segments that are {*} or {**}"
    return "{**} must be the last operator of a template" if _SEGMENTS in operators[:-1] else ""


def template_expression(path: str) -> str:
    """Return the regular expression for the paths that match a template."""
    operators = {_SEGMENT: "[^/]+", _SEGMENTS: ".*"}
    return "/".join(operators.get(segment) or re.escape(segment) for segment in path.split("/"))
