"""Reads a rule of an AuthorizationPolicy as lists of conditions: a request matches if it meets all in any one list."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from mesh.documents.document import UNKNOWN, UNSUPPORTED, Fields

MAX_PERMISSIONS = 1000
"""Maximum number of permissions that one rule may need for each of its sources."""
_SOURCE = {
    "principals": "source.principal",
    "namespaces": "source.namespace",
    "serviceAccounts": "source.serviceaccount",
    "requestPrincipals": "request.auth.principal",
}
_UNSUPPORTED_SOURCE = (
    "ipBlocks",
    "notIpBlocks",
    "remoteIpBlocks",
    "notRemoteIpBlocks",
    "trustDomains",
    "notTrustDomains",
)
_OPERATION = {"paths": "path", "methods": "method", "hosts": "host", "ports": "destination.port"}
_KEYS = {*_SOURCE.values(), "destination.port"}
"""Keys of `when` that are the names of attributes."""
_CLAIM_KEYS = {"request.auth.audiences": "aud", "request.auth.presenter": "azp"}
_EMPTY = "must not be empty"
_HEADER = re.compile(r"request\.headers\[(.+)\]")
_CLAIM = re.compile(r"request\.auth\.claims((?:\[[^\[\]]+\])+)")


class Condition(NamedTuple):
    """The condition that a request's `attribute` matches one of `values`, or none of them if `holds` is false.

    The attribute is "" for a `field` without a counterpart. `key` is the name of a header, or the path of a claim.
    """

    field: str
    attribute: str = ""
    values: tuple[str, ...] = ()
    holds: bool = True
    key: tuple[str, ...] = ()
    reason: str = UNSUPPORTED
    """What is wrong with a field without an attribute."""


def read_conditions(rule: Fields) -> list[list[Condition]]:
    """Return a list of conditions for each pair of a rule's sources and operations. Raises DocumentRefused."""
    empty = [item for name in ("from", "to") if rule.peek(name) == [] for item in _reject(rule, name, _EMPTY)]
    sources = [_read_part(item, "source", _SOURCE) for item in rule.objects("from")] or [[]]
    operations = [_read_part(item, "operation", _OPERATION) for item in rule.objects("to")] or [[]]
    common = [condition for item in rule.objects("when") for condition in _read_when(item)]
    common += [*empty, *_read_unknown(rule)]
    if len(sources) * len(operations) > MAX_PERMISSIONS:
        raise rule.refuse("", "has too many combinations of sources and operations")
    return [[*source, *operation, *common] for source in sources for operation in operations]


def _read_part(item: Fields, name: str, attributes: dict[str, str]) -> list[Condition]:
    fields = item.object(name)
    if fields is None:
        raise item.refuse(name, "is required")
    conditions = [
        Condition(fields.path_of(field), attribute, tuple(values), holds)
        for positive, attribute in attributes.items()
        for field, holds in ((positive, True), (f"not{positive[0].upper()}{positive[1:]}", False))
        if (values := fields.strings(field))
    ]
    unsupported = _UNSUPPORTED_SOURCE if name == "source" else ()
    conditions += [Condition(fields.path_of(field)) for field in unsupported if fields.raw(field) not in (None, [])]
    conditions += _read_unknown(fields)
    return [*(conditions or _reject(item, name, _EMPTY)), *_read_unknown(item)]


def _read_when(fields: Fields) -> Iterator[Condition]:
    text, values, others = fields.required("key"), fields.strings("values"), fields.strings("notValues")
    if not values and not others:
        raise fields.refuse("values", "is required")
    attribute, key = text if text in _KEYS else "", tuple[str, ...]()
    if header := _HEADER.fullmatch(text):
        attribute, key = "header", (header[1],)
    elif claim := _CLAIM.fullmatch(text):
        attribute, key = "claim", tuple(claim[1][1:-1].split("]["))
    elif text in _CLAIM_KEYS:
        attribute, key = "claim", (_CLAIM_KEYS[text],)
    for listed, holds in ((values, True), (others, False)):
        if listed:
            yield Condition(fields.path_of("key"), attribute, tuple(listed), holds, key)
    yield from _read_unknown(fields)


def _read_unknown(fields: Fields) -> list[Condition]:
    conditions = []
    for name in fields.names():
        _reject(fields, name, UNKNOWN)
        if fields.raw(name) != []:
            conditions.append(Condition(fields.path_of(name), reason=UNKNOWN))
    return conditions


def _reject(fields: Fields, name: str, reason: str) -> list[Condition]:
    """Reject an invalid field. In an applied policy it becomes a condition instead, so the other rules apply."""
    if fields.document.is_applied:
        return [Condition(fields.path_of(name), reason=reason)]
    fields.document.reject(fields.path_of(name), reason)
    return []
