"""Translates the rules of an AuthorizationPolicy into access rules for one service, where intentions can say the same.

Where a translation is not exact, a rule that denies matches more requests, and one that allows matches fewer.
"""

import itertools
import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.computed_headers import Claim, Computed, Port, compose_header, parse_pattern
from mesh.documents.compat.access import ALLOW_NOTHING, AccessRule, compose_permission
from mesh.documents.compat.tokens import Issuer
from mesh.documents.document import Document
from mesh.documents.draft import Draft
from mesh.documents.istio.policy_conditions import Rule, RuleCondition
from mesh.documents.policies.callers import (
    ACCOUNT_KEYS,
    ANY_IDENTITY,
    gateways_of_account,
    identity_pattern,
    report_other_namespaces,
)
from mesh.entries.permissions import check_permissions
from mesh.entries.traffic import methods_problem
from mesh.intentions import PLAIN_CALLERS, WILDCARD
from mesh.policies import conditions as keys
from mesh.policies.paths import normalized_forms
from model.errors import RpcError
from model.structs.intentions import (
    IntentionHTTPHeaderPermission,
    IntentionHTTPPermission,
    IntentionJWTClaimVerification,
    IntentionJWTProvider,
    IntentionJWTRequirement,
    IntentionPermission,
)

MAX_PERMISSIONS = 1000
"""Maximum number of permissions that one rule may need for each of its sources."""
MAX_POLICY_PERMISSIONS = 20_000
"""Maximum number of rules and permissions that one policy may need for a service."""
_CLAIMS = {keys.AUDIENCES: ("aud",), keys.PRESENTER: ("azp",)}


class Destination(NamedTuple):
    """The properties of a service that a rule's translation depends on.

    Tokens from its `issuers` are valid there; they are None if a workload policy may have others.
    """

    issuers: tuple[Issuer, ...] | None = None
    has_requests: bool = False
    """Whether its protocol is request-based."""


class NeedsPolicy(Exception):
    """Intentions cannot say what a rule says."""


class _Match(NamedTuple):
    """The parts of a permission: `http` has its fields except the `headers`."""

    http: tuple[tuple[str, Any], ...] = ()
    headers: tuple[IntentionHTTPHeaderPermission, ...] = ()
    provider: str = ""
    claims: tuple[IntentionJWTClaimVerification, ...] = ()


_NO_REQUEST = _Match(headers=(IntentionHTTPHeaderPermission(name=":method", present=True, invert=True),))


def translate_rules(
    document: Document, draft: Draft, rules: Sequence[Rule], allows: bool, destination: Destination
) -> list[AccessRule]:
    """Return the access rules of a policy. Raises NeedsPolicy and DocumentRefused."""
    result, size = [ALLOW_NOTHING] if allows else [], 0
    for rule in rules:
        for source, operation in itertools.product(rule.sources, rule.operations):
            built = _RuleBuilder(document, draft, [*source, *operation, *rule.common], allows, destination).build()
            result += [built] if built is not None else []
            size += max(1, len(built.requests) if built is not None else 0)
            if size > MAX_POLICY_PERMISSIONS:
                raise NeedsPolicy
    return result


def _attribute(condition: RuleCondition) -> str:
    return condition.key.partition("[")[0]


def _names(condition: RuleCondition) -> tuple[str, ...]:
    """Return the name of a condition's header, or the path of its claim."""
    key = keys.parse_key(condition.key)
    return _CLAIMS.get(condition.key) or (key.names if key is not None else ())


class _RuleBuilder:
    def __init__(
        self,
        document: Document,
        draft: Draft,
        conditions: Sequence[RuleCondition],
        allows: bool,
        destination: Destination,
    ) -> None:
        self._document = document
        self._draft = draft
        self._conditions = conditions
        self._allows = allows
        self._destination = destination
        self._is_for_requests = any(_attribute(item) in keys.HTTP_KEYS for item in conditions)
        self._sources = [WILDCARD]
        self._excepted: list[str] = []
        self._is_for_anyone = allows
        self._matches = [_Match()]

    def build(self) -> AccessRule | None:
        """Return the rule for requests that meet all conditions; None if it matches none."""
        for condition in self._conditions:
            if not condition.key:
                if not self._allows:
                    raise self._document.refuse(condition.field, f"{condition.reason}, and without it more is denied")
                condition.report(self._document, True)
                return None
            try:
                self._add(condition)
            except NeedsPolicy:
                if not (self._allows and self._document.names.in_kubernetes):
                    raise
                return None  # As in the release that stored it, until the controller submits it again.
        if not self._matches and not self._allows and self._is_for_requests:
            self._matches = [_NO_REQUEST]  # It still denies connections whose requests cannot be read.
        if set(self._sources) <= set(self._excepted) or not self._matches:
            return None
        is_for_connections = _Match() in self._matches and not (self._allows and self._is_for_requests)
        permissions = () if is_for_connections else tuple(map(self._compose_permission, self._matches))
        return AccessRule(self._allows, tuple(self._sources), permissions, tuple(self._excepted), self._is_for_anyone)

    def _compose_permission(self, match: _Match) -> IntentionPermission:
        fields = dict(match.http)
        if any(header.name == ":path" for header in match.headers) and fields.keys() <= {"methods"}:
            fields["path_prefix"] = "/"  # Proxies normalize paths only for permissions that have one.
        http = IntentionHTTPPermission(**fields, header=list(match.headers) or None)
        provider = IntentionJWTProvider(match.provider, list(match.claims) or None)
        permission = compose_permission(
            self._allows,
            http if http != IntentionHTTPPermission() else IntentionHTTPPermission(path_prefix="/"),
            IntentionJWTRequirement([provider]) if match.provider else None,
        )
        try:
            check_permissions("", "", [permission])
        except RpcError:
            raise NeedsPolicy from None
        return permission

    def _add(self, condition: RuleCondition) -> None:
        if condition.key in ACCOUNT_KEYS:
            self._restrict_callers(condition)
            return
        alternatives = self._translate(condition)
        if len(alternatives) * len(self._matches) > MAX_PERMISSIONS:
            raise NeedsPolicy
        self._matches = [
            _Match(
                (*first.http, *second.http),
                (*first.headers, *second.headers),
                first.provider or second.provider,
                (*first.claims, *second.claims),
            )
            for first in self._matches
            for second in alternatives
            if not (first.provider and second.provider and first.provider != second.provider)
        ]

    def _may_overmatch(self, condition: RuleCondition) -> bool:
        """Return whether it is safe for a condition's values to match too much, rather than too little."""
        return condition.holds != self._allows

    def _translate(self, condition: RuleCondition) -> list[_Match]:
        """Return the matches, one of which a request must meet."""
        if _attribute(condition) in keys.TOKEN_KEYS:
            return self._translate_tokens(condition)
        if condition.key == keys.PORT:
            return self._translate_ports(condition)
        if condition.key == keys.PATH:
            return _translate_paths(self._with_normalized_paths(condition))
        if condition.key == keys.HOST:
            port = "(:[0-9]+)?" if self._may_overmatch(condition) else ""
            hosts = "|".join(f"{_expression(host.lower())}{port}" for host in condition.values)
            header = IntentionHTTPHeaderPermission(
                name=":authority", regex=f"(?i)({hosts})", invert=not condition.holds
            )
            return [_Match(headers=(header,))]
        if condition.key == keys.METHOD and condition.holds and not methods_problem(condition.values):
            return [_Match(http=(("methods", list(condition.values)),))]
        if _attribute(condition) not in (keys.METHOD, keys.HEADER):
            raise NeedsPolicy
        (name,) = _names(condition) or (":method",)
        headers = tuple(_header_matches(name, condition, self._may_overmatch(condition)))
        if condition.holds:
            return [_Match(headers=(header,)) for header in headers]
        if not self._allows or name.startswith(":") or headers[0].present:
            return [_Match(headers=headers)]
        # A permission that allows needs the header for an inverted comparison; Istio does not.
        is_absent = IntentionHTTPHeaderPermission(name=name, present=True, invert=True)
        return [_Match(headers=headers), _Match(headers=(is_absent,))]

    def _with_normalized_paths(self, condition: RuleCondition) -> RuleCondition:
        """Return a condition that also has the normalized forms of its paths, where that denies more."""
        condition.report_normalized(self._document, self._allows)
        forms = (form for value in condition.values for form in normalized_forms(value))
        return condition._replace(values=(*condition.values, *(forms if self._may_overmatch(condition) else ())))

    # Callers

    def _restrict_callers(self, condition: RuleCondition) -> None:
        callers = self._find_callers(condition)
        if condition.holds:  # It needs an identity.
            self._excepted.append(PLAIN_CALLERS)
            if WILDCARD not in callers:
                common = set(callers)
                self._sources = callers if WILDCARD in self._sources else [x for x in self._sources if x in common]
        elif WILDCARD in callers:  # Only callers without an identity remain.
            self._sources = [] if PLAIN_CALLERS in self._excepted else [PLAIN_CALLERS]
        else:
            self._excepted += callers

    def _find_callers(self, condition: RuleCondition) -> list[str]:
        patterns = [item for value in condition.values if (item := identity_pattern(condition.key, value))]
        if not ANY_IDENTITY.isdisjoint(patterns):
            return [WILDCARD]
        self._is_for_anyone = False
        callers = self._document.names.callers(patterns)
        if callers is None or (WILDCARD in callers.possible and not condition.holds):
            raise NeedsPolicy
        if any(gateways_of_account(self._draft, pattern) for pattern in patterns):
            raise NeedsPolicy
        if not self._may_overmatch(condition):
            report_other_namespaces(self._document, condition.field, patterns)
        return list(callers.possible)

    # Ports and tokens

    def _computed(self, condition: Claim | Port, holds: bool) -> IntentionHTTPHeaderPermission:
        return compose_header(Computed(condition, holds), assumed=not self._allows)

    def _translate_ports(self, condition: RuleCondition) -> list[_Match]:
        if not (self._is_for_requests or self._destination.has_requests):
            raise NeedsPolicy
        return [_Match(headers=(self._computed(Port(tuple(map(int, condition.values))), condition.holds),))]

    def _translate_tokens(self, condition: RuleCondition) -> list[_Match]:
        if self._destination.issuers is None:
            raise NeedsPolicy
        claims = [claim for issuer in self._destination.issuers if (claim := _claim_of(issuer, condition)).values]
        if not condition.holds:
            lacking = {claim.provider: self._computed(claim, False) for claim in claims}
            matches = [_Match(headers=tuple(lacking.values()))]
            for name in () if self._allows else (issuer.provider for issuer in self._destination.issuers):
                if lacking.keys() - {name}:  # Another issuer's token must not exempt this one from a denial.
                    matches.append(_Match(headers=(lacking[name],) if name in lacking else (), provider=name))
            return matches
        if not claims:
            reason = "matches no request without a RequestAuthentication for such tokens"
            if not self._allows:
                raise self._document.refuse(condition.field, reason)
            self._document.note(condition.field, reason)
        return [match for claim in claims for match in self._claim_matches(claim)]

    def _claim_matches(self, claim: Claim) -> Iterator[_Match]:
        """Yield the matches for a claim: plain verifications where possible, which every proxy release supports."""
        if claim.path == ("sub",) and WILDCARD in claim.values:  # Earlier releases assume every valid token has one.
            yield _Match(headers=(compose_header(Computed(claim, True), assumed=True),), provider=claim.provider)
            return
        exact = [value for value in claim.values if parse_pattern(value).kind == "exact"]
        for value in exact:
            if not claim.split or (self._allows and " " not in value):
                yield _Match(provider=claim.provider, claims=(IntentionJWTClaimVerification(list(claim.path), value),))
        if others := tuple(value for value in claim.values if claim.split or value not in exact):
            header = self._computed(msgspec.structs.replace(claim, values=others), True)
            yield _Match(headers=(header,), provider=claim.provider)


def _claim_of(issuer: Issuer, condition: RuleCondition) -> Claim:
    """Return a condition on the tokens of one issuer; it has no values if none of them can match."""
    if path := _names(condition):
        return Claim(issuer.provider, path, condition.values, ".".join(path) in issuer.split_claims)
    subjects = (subject for value in condition.values for subject in _subjects(f"{issuer.issuer}/", value))
    return Claim(issuer.provider, ("sub",), tuple(dict.fromkeys(subjects)))


def _subjects(start: str, principal: str) -> Iterator[str]:
    """Yield the patterns of subjects that match a principal's pattern when they follow `start`."""
    kind, text = parse_pattern(principal)
    subjects = []
    if kind == "any" or (kind == "prefix" and start.startswith(text)):
        yield WILDCARD
    elif kind == "suffix":
        yield principal
        ends = range(1, min(len(text), len(start) + 1))
        subjects = [text[end:] for end in ends if text[end - 1] == "/" and start.endswith(text[:end])]
    elif text.startswith(start) and text != start:
        subjects = [principal.removeprefix(start)]
    for subject in subjects:
        if subject.startswith(WILDCARD) or (kind == "suffix" and subject.endswith(WILDCARD)):
            raise NeedsPolicy
        yield subject


def _expression(value: str, anything: str = ".") -> str:
    """Convert a pattern to a regular expression; `anything` matches one character of the wildcard."""
    kind, text = parse_pattern(value)
    text = re.escape(text)
    return {"any": f"{anything}+", "suffix": f"{anything}*{text}", "prefix": f"{text}{anything}*"}.get(kind, text)


def _path_expression(value: str, anything: str = ".") -> str:
    """Like `_expression`, for a path, which may be a template: {*} is one segment, {**} any number of them."""
    parts = re.split(r"(\{\*\*?\})", value)
    if len(parts) == 1:
        return _expression(value, anything)
    operators = {"{**}": f"{anything}*", "{*}": "[^/]+" if anything == "." else "[^/?]+"}
    return "".join(operators.get(part) or re.escape(part) for part in parts)


def _translate_paths(condition: RuleCondition) -> list[_Match]:
    if not condition.holds:
        # The header includes the query string.
        paths = "|".join(_path_expression(value, "[^?]") for value in condition.values)
        header = IntentionHTTPHeaderPermission(name=":path", regex=rf"(?:{paths})(?:\?.*)?", invert=True)
        return [_Match(headers=(header,))]
    matches = []
    for value in condition.values:
        kind, text = parse_pattern(value)
        if kind == "any":
            path = "path_prefix", "/"
        elif kind == "suffix" or not text.startswith("/") or "{*" in value:
            path = "path_regex", _path_expression(value)
        else:
            path = f"path_{kind}", text
        matches.append(_Match(http=(path,)))
    return matches


def _header_matches(name: str, condition: RuleCondition, is_wide: bool) -> Iterator[IntentionHTTPHeaderPermission]:
    """Yield the matches for a header's values. Prefixes and suffixes avoid regexes, which need valid UTF-8."""
    patterns = list(map(parse_pattern, dict.fromkeys(condition.values)))
    exact = [pattern.text for pattern in patterns if pattern.kind == "exact"]
    fields: list[dict[str, Any]] = [{kind: text} for kind, text in patterns if kind in ("prefix", "suffix")]
    if exact:
        fields.append({"exact": exact[0]} if len(exact) == 1 else {"regex": "|".join(map(re.escape, exact))})
    if WILDCARD in condition.values:
        fields = [{"present": True} if is_wide else {"regex": ".+"}]
    return (IntentionHTTPHeaderPermission(name=name, invert=not condition.holds, **item) for item in fields)
