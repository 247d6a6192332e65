"""Evaluates an RBAC message as Envoy does; it fails for any field that it does not know."""

import ipaddress
import re
from collections.abc import Mapping
from typing import Any, NamedTuple


class Attributes(NamedTuple):
    """What Envoy knows of a request: the caller's URI, headers and pseudo-headers, and the JWT filter's metadata.

    `names` are further URIs of its certificate, and `connection` has addresses and the server name by Envoy's fields.
    """

    identity: str
    headers: Mapping[str, str]
    metadata: Mapping[str, Any]
    names: tuple[str, ...] = ()
    connection: Mapping[str, str] = {}


def is_allowed(rules: Any, request: Attributes) -> bool:
    """Return whether rules let a request pass."""
    matches = any(
        any(_holds(item, request) for item in policy.principals)
        and any(_holds(item, request) for item in policy.permissions)
        for policy in rules.policies.values()
    )
    return bool(matches == (rules.action == rules.ALLOW))


def _holds(condition: Any, request: Attributes) -> bool:
    ((field, value),) = condition.ListFields()
    if field.name in ("and_ids", "and_rules", "or_ids", "or_rules"):
        ((_, items),) = value.ListFields()
        return (any if field.name.startswith("or") else all)(_holds(item, request) for item in items)
    if field.name in ("not_id", "not_rule"):
        return not _holds(value, request)
    if field.name == "authenticated":
        return any(_matches(value.principal_name, name) for name in (request.identity, *request.names))
    if field.name in ("direct_remote_ip", "remote_ip", "destination_ip"):
        block = ipaddress.ip_network((value.address_prefix, value.prefix_len.value))
        return ipaddress.ip_address(request.connection[field.name]) in block
    if field.name == "requested_server_name":
        return _matches(value, request.connection[field.name])
    if field.name == "url_path":
        return _matches(value.path, request.headers[":path"].partition("?")[0])
    if field.name == "header":
        text = request.headers.get(value.name, "" if value.treat_missing_header_as_empty else None)
        if text is None:
            return bool(value.present_match and value.invert_match)
        return bool((value.present_match or _matches(value.string_match, text)) != value.invert_match)
    if field.name == "sourced_metadata":
        found: Any = request.metadata
        for segment in value.metadata_matcher.path:
            found = found.get(segment.key) if isinstance(found, Mapping) else None
        return _matches_value(value.metadata_matcher.value, found)
    assert field.name == "any"
    return True


def _matches_value(matcher: Any, value: Any) -> bool:
    kind = matcher.WhichOneof("match_pattern")
    if kind == "list_match":
        return isinstance(value, list) and any(_matches_value(matcher.list_match.one_of, item) for item in value)
    if kind == "string_match":
        return isinstance(value, str) and _matches(matcher.string_match, value)
    assert kind == "present_match"
    return value is not None


def _matches(matcher: Any, text: str) -> bool:
    kind = matcher.WhichOneof("match_pattern")
    if kind == "safe_regex":
        return re.fullmatch(matcher.safe_regex.regex, text) is not None
    wanted = getattr(matcher, kind)
    if matcher.ignore_case:
        text, wanted = text.lower(), wanted.lower()
    tests = {"exact": text.__eq__, "prefix": text.startswith, "suffix": text.endswith, "contains": text.__contains__}
    return bool(tests[kind](wanted))
