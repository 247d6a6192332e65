"""Decides about a call without Envoy, from as much as is known about it."""

import ipaddress
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from mesh.computed_headers import parse_pattern
from mesh.intentions import PLAIN_CALLERS, WILDCARD, IntentionLike
from mesh.policies import conditions as keys
from mesh.policies.authorization import AttributeMatch, Policy
from mesh.policies.decision import NO_ALLOWANCE, Evaluator, IntentionResult, PolicyResult, evaluate, find_denials
from mesh.policies.formulas import UNKNOWN, Formula, any_of
from mesh.policies.identities import matches, matches_name, matches_peer, name_patterns
from mesh.policies.rules import compile_policies, named_ports, port_numbers
from mesh.policies.selection import Policies, default_action, select, workload_of
from mesh.services.labels import ACCOUNT, KUBERNETES_NAMESPACE
from model.budget import charge
from model.go.regexp import RegexpError, compile_regexp
from model.namespaces import spelled
from model.structs.catalog import NodeService, ServiceRef

PLAIN = ServiceRef(PLAIN_CALLERS)
"""The source of calls without a certificate."""


class Call(NamedTuple):
    """What is known about a call; None means unknown.

    `account` is `NAMESPACE/NAME`, or "" if the certificate has none. `peer_domain` is the trust domain of a peer's
    service. `attributes` are by the keys of conditions, and `headers` by their names in lower case.
    """

    source: ServiceRef | None = None
    account: str | None = None
    peer_domain: str = ""
    attributes: Mapping[str, str] = {}
    headers: Mapping[str, str] | None = None
    has_token: bool | None = None

    def matches(self, condition: AttributeMatch, values: Sequence[str]) -> Formula:
        """Return whether the attribute of a condition matches one of some values."""
        charge(3 * len(values) + sum(map(len, values)) / 20)
        attribute = condition.attribute
        if attribute in keys.IDENTITY_KEYS:
            return any_of(self._matches_identity(attribute, value) for value in values)
        if attribute in keys.TOKEN_KEYS:
            return False if self.has_token is False else UNKNOWN
        if attribute in (keys.HEADER, keys.HEADER_REGEX):
            if self.headers is None or condition.names[0].startswith(":"):
                return UNKNOWN
            if (actual := self.headers.get(condition.names[0].lower())) is None:
                return False
        elif (actual := self.attributes.get(attribute.removesuffix(".regex"))) is None:
            return UNKNOWN
        return any_of(_matches_text(attribute, value, actual) for value in values)

    def _matches_identity(self, attribute: str, value: str) -> Formula:
        source = self.source
        if source is None or source is PLAIN:
            return UNKNOWN if source is None else False
        if self.peer_domain:
            return matches_peer(attribute, value, self.peer_domain)
        is_match = partial(matches_name, attribute, value)
        if attribute in (keys.SERVICE, keys.TRUST_DOMAIN) or value == WILDCARD or self.account == "":
            return is_match(spelled(source.namespace), source.name)
        if attribute == keys.SERVICE_WITHOUT_ACCOUNT:
            return UNKNOWN if self.account is None and is_match(spelled(source.namespace), source.name) else False
        if self.account is None:
            return False if name_patterns(attribute, value) is None else UNKNOWN
        return is_match(*self.account.split("/", 1))


def call_from(source: ServiceRef, instance: NodeService) -> Call:
    """Return a call from an instance or its proxy. That of a Pod has the Pod's account."""
    namespace, account = ((instance.meta or {}).get(key) for key in (KUBERNETES_NAMESPACE, ACCOUNT))
    return Call(source, f"{namespace}/{account}" if namespace and account else "")


def _matches_text(attribute: str, value: str, actual: str) -> Formula:
    if attribute in keys.ADDRESS_KEYS:
        try:
            address = ipaddress.ip_address(actual)
        except ValueError:
            return UNKNOWN
        return (getattr(address, "ipv4_mapped", None) or address) in ipaddress.ip_network(value, strict=False)
    if attribute in (keys.PATH_REGEX, keys.HEADER_REGEX):
        return UNKNOWN  # Python's engine may take exponential time.
    if attribute == keys.PATH and keys.is_template(value):
        try:
            return compile_regexp(f"^{keys.template_expression(value)}$").matches(actual)
        except RegexpError:  # It is too long.
            return UNKNOWN
    if attribute == keys.HOST:
        value, actual = value.lower(), actual.lower()
    return (attribute, value) == (keys.HEADER, WILDCARD) or matches(parse_pattern(value), actual)


def intention_result(intention: IntentionLike | None, default_allow: bool, is_http: bool = False) -> IntentionResult:
    """Return the result of the intention that decides about a caller; None if there is none."""
    if intention is None:
        return IntentionResult(default_allow)
    needs_token = intention.action == "allow" and bool(getattr(intention, "jwt", None))
    needs_requests = bool(intention.permissions) or (needs_token and not is_http)
    is_allowed: Formula = (UNKNOWN if is_http else False) if needs_requests else intention.action == "allow"
    return IntentionResult(
        is_allowed,
        is_named=is_allowed if intention.source_name != WILDCARD else False,
        is_forbidden=intention.action == "deny" and intention.destination_name != WILDCARD,
    )


def find_connection_denial(policies: Sequence[Policy], port: int, call: Call, intentions: IntentionResult) -> str:
    """Return the reason for which a connection must be refused, or "". What is unknown about it counts against it."""
    result = evaluate(policies, Evaluator(call.matches, port))
    return next((reason for reason, _ in find_denials(result, intentions)), "")


def find_dry_run_denial(policies: Sequence[Policy], port: int, call: Call) -> str:
    """Return the reason for which the policies in a dry run would refuse a connection, or "".

    As in Istio, they are evaluated by themselves: an enforced policy or an intention that allows the call is no help.
    """
    dry_run = [policy for policy in policies if policy.dry_run and policy.action != "audit"]
    evaluator = Evaluator(call.matches, port)
    matched = [policy for policy in dry_run if evaluator.is_matched(policy) is True]
    if denial := next((policy.name for policy in matched if policy.action != "allow"), ""):
        return denial
    return NO_ALLOWANCE if not matched and any(policy.action == "allow" for policy in dry_run) else ""


def find_instance_denial(
    entries: Policies, instance: NodeService, call: Call, intention: IntentionLike | None, default_allow: bool
) -> str:
    """Like `find_connection_denial`, for a connection to any port of an instance that some of the entries select."""
    selected = select(entries, workload_of(instance))
    action, policies = default_action(selected), compile_policies(selected, named_ports(instance))
    intentions = intention_result(intention, action == "allow" if action else default_allow)
    denials = (find_connection_denial(policies, port, call, intentions) for port in port_numbers(instance))
    return next(filter(None, denials), "")


def possible_evaluator(call: Call, port: int = 0, is_http: bool = True) -> Evaluator:
    """Return an evaluator for which stays open what depends on the unknown, or on an authorization service."""
    return Evaluator(call.matches, port, is_http, lambda policy: UNKNOWN, UNKNOWN)


def is_allowed(policies: PolicyResult, intentions: IntentionResult) -> bool | None:
    """Return whether a call is allowed; None if that depends on what is unknown."""
    is_denied = any_of(condition for _, condition in find_denials(policies, intentions))
    return not is_denied if isinstance(is_denied, bool) else None


def may_deny(policies: Sequence[Policy]) -> bool:
    """Return whether policies may deny a call that intentions allow."""
    return bool(find_connection_denial(policies, 0, Call(), IntentionResult(True)))
