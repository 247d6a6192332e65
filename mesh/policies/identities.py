"""What the conditions on a caller's identity mean for the mesh's certificates.

A caller of this cluster has the principal `cluster.local/ns/NAMESPACE/sa/NAME`: that of its Kubernetes account if its
certificate has one, else that of its service. A peer's service has only its trust domain, and the principal `*`.
"""

import re
from typing import NamedTuple

from mesh.computed_headers import Pattern, parse_pattern
from mesh.naming import ACCOUNT_DOMAIN
from mesh.policies import conditions as keys

_ANY = Pattern("any", "")


class NamePatterns(NamedTuple):
    """Regular expressions for a namespace, and for a name in it."""

    namespace: str
    name: str

    def match(self, namespace: str, name: str) -> bool:
        """Return whether both match."""
        return bool(re.fullmatch(self.namespace, namespace) and re.fullmatch(self.name, name))


def name_patterns(attribute: str, value: str) -> NamePatterns | None:
    """Return the local accounts that a value matches, or the services for their keys; None if there are none."""
    if attribute == keys.NAMESPACE:  # Here alone, Istio accepts an asterisk anywhere.
        parts = map(re.escape, re.sub(r"\*+", "*", value).split("*"))
        return None if "/" in value else NamePatterns("[^/]*".join(parts), _expression(_ANY))
    if attribute == keys.TRUST_DOMAIN:
        is_local = matches(parse_pattern(value), ACCOUNT_DOMAIN)
        return NamePatterns(_expression(_ANY), _expression(_ANY)) if is_local else None
    if attribute == keys.PRINCIPAL:
        return _principal_patterns(parse_pattern(value))
    namespace, _, name = value.partition("/")
    return NamePatterns(_expression(parse_pattern(namespace)), _expression(parse_pattern(name)))


def _principal_patterns(pattern: Pattern) -> NamePatterns | None:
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
    return NamePatterns(_expression(segments[2]), _expression(segments[4]))


def _expression(pattern: Pattern) -> str:
    forms = {"exact": "{}", "prefix": "{}[^/]*", "suffix": "[^/]*{}", "any": "[^/]+"}
    return forms[pattern.kind].format(re.escape(pattern.text))


def matches_peer(attribute: str, value: str, trust_domain: str) -> bool:
    """Return whether a value matches the services of a peer."""
    if attribute == keys.TRUST_DOMAIN:
        return matches(parse_pattern(value), trust_domain)
    return (attribute, value) == (keys.PRINCIPAL, "*")


def matches(pattern: Pattern, text: str) -> bool:
    """Return whether a string matches a pattern."""
    if pattern.kind == "prefix":
        return text.startswith(pattern.text)
    if pattern.kind == "suffix":
        return text.endswith(pattern.text)
    return bool(text) if pattern.kind == "any" else text == pattern.text
