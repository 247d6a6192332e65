"""What is known about one call, for the decisions that are made without Envoy."""

import ipaddress
from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

import msgspec

from mesh.computed_headers import parse_pattern
from mesh.intentions import EVERY_SERVICE, WILDCARD, covers, find_intention
from mesh.naming import federated_peer, is_federated
from mesh.policies import conditions as keys
from mesh.policies.authorization import Authorization
from mesh.policies.decision import INTENTIONS, Atom, Decision, HasValue, IsApproved, IsFrom, IsRequest, decide
from mesh.policies.formulas import Formula, Term, any_of
from mesh.policies.identities import matches, matches_name, matches_peer, may_match_domain, name_patterns
from mesh.requests import JwtRequirement, RequestMatch
from mesh.services.labels import ACCOUNT, KUBERNETES_NAMESPACE
from model.budget import charge
from model.go.regexp import RegexpError, compile_regexp
from model.namespaces import spelled
from model.structs.catalog import NodeService, ServiceRef

_ALL_REQUESTS = (RequestMatch(), RequestMatch(path_prefix="/"))


class CallFacts(NamedTuple):
    """What is known about a call; None means unknown.

    `account` is `NAMESPACE/NAME`, or "" if the certificate has none. `peer_domain` is the trust domain of the source's
    `peer`. `attributes` are by the keys of conditions, and `headers` by their names in lower case.
    """

    source: ServiceRef | None = None
    account: str | None = None
    peer: str = ""
    peer_domain: str | None = None
    attributes: Mapping[str, str] = {}
    headers: Mapping[str, str] | None = None
    has_token: bool | None = None
    principal: str | None = None
    """Only for a caller from a federated trust domain."""

    def decide(self, authorization: Authorization, is_http: bool = False) -> Decision:
        """Decide about the call. Of many intentions, only the first for its source is evaluated."""
        if self.source is not None and len(authorization.rules) > 1:
            rule = find_intention(authorization.rules, self.source, None, self.peer, authorization.has_namespaces)
            authorization = msgspec.structs.replace(authorization, rules=(rule,) if rule else ())
        return decide(authorization, is_http, self.evaluate)

    def depends_on_account(self, authorization: Authorization, is_http: bool = False) -> bool:
        """Return whether the caller's account is unknown, and the decision depends on it."""
        if self.account is not None:
            return False
        decision, without_account = (call.decide(authorization, is_http) for call in (self, self._replace(account="")))
        return decision.is_allowed is None and decision.denials != without_account.denials

    def find_audit_denial(self, authorization: Authorization) -> str:
        """Return why intentions in audit mode, or policies in a dry run, would refuse an allowed connection, or ""."""
        if authorization.audit_rules is not None and self.decide(authorization.enforce_audited()).refusal:
            return INTENTIONS
        return self.decide(authorization.enforce_dry_runs()).refusal if authorization.policies else ""

    def evaluate(self, atom: Atom) -> Formula:
        """Return whether an atom holds. What is unknown remains a term, which is equal for equal conditions."""
        match atom:
            case IsFrom(peer, source) if self.source is not None:
                return peer == self.peer and (source is None or covers(source, self.source))
            case IsRequest(match) if match in _ALL_REQUESTS:
                return True
            case JwtRequirement() if self.has_token is False:
                return False
            case IsApproved(policy):
                return Term(policy.name)
            case HasValue(attribute, names, values, provider):
                charge(3 * len(values) + sum(map(len, values)) / 20)
                results = ((value, self._matches(attribute, names, value)) for value in values)
                return any_of(
                    Term(HasValue(attribute, names, (value,), provider)) if result is None else result
                    for value, result in results
                )
        return Term(atom)

    def _matches(self, attribute: str, names: tuple[str, ...], value: str) -> bool | None:
        if attribute in keys.IDENTITY_KEYS:
            return self._matches_identity(attribute, value)
        if attribute in keys.TOKEN_KEYS:
            return False if self.has_token is False else None
        if attribute in (keys.HEADER, keys.HEADER_REGEX):
            if self.headers is None or names[0].startswith(":"):
                return None
            if (actual := self.headers.get(names[0].lower())) is None:
                return False
        elif (actual := self.attributes.get(attribute.removesuffix(".regex"))) is None:
            return None
        return _matches_text(attribute, value, actual)

    def _matches_identity(self, attribute: str, value: str) -> bool | None:
        if (source := self.source) is None:
            return None
        if is_federated(self.peer) and attribute == keys.PRINCIPAL and value != WILDCARD:
            if self.principal is not None:
                return matches(parse_pattern(value), self.principal)
            return None if may_match_domain(value, self.peer_domain or "") else False
        if self.peer:
            is_unknown = attribute == keys.TRUST_DOMAIN and self.peer_domain is None
            return None if is_unknown else matches_peer(attribute, value, self.peer_domain or "")
        is_match = partial(matches_name, attribute, value)
        if attribute in (keys.SERVICE, keys.TRUST_DOMAIN) or value == WILDCARD or self.account == "":
            return is_match(spelled(source.namespace), source.name)
        if attribute == keys.SERVICE_WITHOUT_ACCOUNT:
            return None if self.account is None and is_match(spelled(source.namespace), source.name) else False
        if self.account is None:
            return False if name_patterns(attribute, value) is None else None
        return is_match(*self.account.split("/", 1))


def call_from(source: ServiceRef, instance: NodeService) -> CallFacts:
    """Return a call from an instance or its proxy. That of a Pod has the Pod's account."""
    namespace, account = ((instance.meta or {}).get(key) for key in (KUBERNETES_NAMESPACE, ACCOUNT))
    return CallFacts(source, f"{namespace}/{account}" if namespace and account else "")


def federated_call(trust_domain: str, path: str) -> CallFacts:
    """Return a call with a certificate from a federated trust domain."""
    return CallFacts(EVERY_SERVICE, "", federated_peer(trust_domain), trust_domain, principal=trust_domain + path)


def _matches_text(attribute: str, value: str, actual: str) -> bool | None:
    if attribute in keys.ADDRESS_KEYS:
        try:
            address = ipaddress.ip_address(actual)
        except ValueError:
            return None
        return (getattr(address, "ipv4_mapped", None) or address) in ipaddress.ip_network(value, strict=False)
    if attribute in (keys.PATH_REGEX, keys.HEADER_REGEX):
        return _matches_expression(value, actual)
    if attribute == keys.PATH and keys.is_template(value):
        return _matches_expression(keys.template_expression(value), actual)
    if attribute == keys.HOST:
        value, actual = value.lower(), actual.lower()
    return (attribute, value) == (keys.HEADER, WILDCARD) or matches(parse_pattern(value), actual)


def _matches_expression(expression: str, actual: str) -> bool | None:
    try:
        return compile_regexp(f"^(?:{expression})$").matches(actual)
    except RegexpError:  # It is too long.
        return None
