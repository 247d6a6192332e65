"""What the conditions on a caller's identity mean for the mesh's certificates.

A caller of this cluster has the principal `cluster.local/ns/NAMESPACE/sa/NAME`: that of its Kubernetes account if its
certificate has one, else that of its service. A peer's service has only its trust domain, and the principal `*`.
"""

import re
from typing import NamedTuple

from mesh.computed_headers import Pattern, parse_pattern
from mesh.naming import ACCOUNT_DOMAIN
from mesh.policies import conditions as keys
from model.wildcards import matches_wildcards

_ANY = Pattern("any", "")
_Glob = list[str] | None
"""The literals between wildcards, which match no slash; None for any name."""


class NamePatterns(NamedTuple):
    """Envoy's regular expressions for a namespace, and for a name in it."""

    namespace: str
    name: str


def name_patterns(attribute: str, value: str) -> NamePatterns | None:
    """Return the local accounts that a value matches, or the services for their keys; None if there are none."""
    globs = _name_globs(attribute, value)
    return None if globs is None else NamePatterns(*map(_expression, globs))


def matches_name(attribute: str, value: str, namespace: str, name: str) -> bool:
    """Return whether an account or a service is among the `name_patterns` of a value."""
    globs = _name_globs(attribute, value)
    return globs is not None and all(map(_matches_glob, globs, (namespace, name)))


def _name_globs(attribute: str, value: str) -> tuple[_Glob, _Glob] | None:
    if attribute == keys.NAMESPACE:  # Here alone, Istio accepts an asterisk anywhere.
        return None if "/" in value else (re.split(r"\*+", value), None)
    if attribute == keys.TRUST_DOMAIN:
        return (None, None) if matches(parse_pattern(value), ACCOUNT_DOMAIN) else None
    if attribute == keys.PRINCIPAL:
        return _principal_globs(parse_pattern(value))
    namespace, _, name = value.partition("/")
    return _glob(parse_pattern(namespace)), _glob(parse_pattern(name))


def _principal_globs(pattern: Pattern) -> tuple[_Glob, _Glob] | None:
    literals = (ACCOUNT_DOMAIN, "ns", None, "sa", None)
    segments = [Pattern("exact", text) for text in pattern.text.split("/")]
    rest = [_ANY] * (len(literals) - len(segments))
    if pattern.kind == "any":
        segments = [_ANY, *rest]
    elif pattern.kind == "prefix":
        segments = [*segments[:-1], Pattern("prefix", segments[-1].text), *rest]
    elif pattern.kind == "suffix":
        segments = [*rest, Pattern("suffix", segments[0].text), *segments[1:]]
    if len(segments) != len(literals):
        return None
    if not all(text is None or matches(segment, text) for segment, text in zip(segments, literals, strict=True)):
        return None
    return _glob(segments[2]), _glob(segments[4])


def _glob(pattern: Pattern) -> _Glob:
    text = pattern.text
    return {"exact": [text], "prefix": [text, ""], "suffix": ["", text], "any": None}[pattern.kind]


def _expression(glob: _Glob) -> str:
    return "[^/]+" if glob is None else "[^/]*".join(map(re.escape, glob))


def _matches_glob(glob: _Glob, text: str) -> bool:
    if glob is None:
        return bool(text) and "/" not in text
    return matches_wildcards(glob, text) and text.count("/") == "".join(glob).count("/")


def matches_peer(attribute: str, value: str, trust_domain: str) -> bool:
    """Return whether a value matches the services of a peer."""
    if attribute == keys.TRUST_DOMAIN:
        return matches(parse_pattern(value), trust_domain)
    return (attribute, value) == (keys.PRINCIPAL, "*")


def may_match_domain(principal: str, trust_domain: str) -> bool:
    """Return whether a value may match some principals of a federated trust domain."""
    (kind, text), start = parse_pattern(principal), f"{trust_domain}/"
    return kind in ("any", "suffix") or text.startswith(start) or (kind == "prefix" and start.startswith(text))


def matches(pattern: Pattern, text: str) -> bool:
    """Return whether a string matches a pattern."""
    if pattern.kind == "prefix":
        return text.startswith(pattern.text)
    if pattern.kind == "suffix":
        return text.endswith(pattern.text)
    return bool(text) if pattern.kind == "any" else text == pattern.text
