"""Decides about all calls of a caller at once, for the topology, `intention check` and the like.

As in Consul, an intention with permissions counts as allowing some calls, and a caller has the tokens that an intention
requires. So only a few traits of each rule matter, and equal results are shared by many services.
"""

import functools
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from mesh.intentions import WILDCARD, IntentionLike
from mesh.policies.authorization import AttributeMatch, Authorization, Permission, Policy, PolicyMatch, Rule
from mesh.policies.conditions import SOURCE_IP
from mesh.policies.decision import Atom, Evaluator, Facts, IsFrom, decide
from mesh.policies.formulas import Formula, Term
from mesh.policies.rules import compile_policies
from mesh.policies.selection import Policies, default_action

_SOME_REQUESTS = (Permission("allow"), Permission("deny"))
_SOME_CALLS, _SOME_PORTS = (PolicyMatch((((AttributeMatch(SOURCE_IP, values=("",)),),),)),), (0,)
"""Rules and ports that stay open, as `_know_only_caller` evaluates nothing of them."""
ANY_PROVIDER = Authorization("", "", policy_providers=("*",))
"""For evaluating a policy by itself, without knowing which tokens the others have verified."""


def summarize(intention: IntentionLike | None, default_allow: bool, policies: tuple[Policy, ...] = ()) -> bool | None:
    """Return whether a caller's calls are allowed, or None if some are.

    `intention` is the first that matches it, and `policies` come from `simplify_policies`.
    """
    if intention is None:
        return _summarize(None, default_allow, policies)
    is_wildcard = intention.source_name == WILDCARD, intention.destination_name == WILDCARD
    return _summarize((intention.action, bool(intention.permissions), *is_wildcard), default_allow, policies)


@functools.lru_cache(1024)
def _summarize(traits: tuple[str, bool, bool, bool] | None, default: bool, policies: tuple[Policy, ...]) -> bool | None:
    rules: tuple[Rule, ...] = ()
    if traits is not None:
        action, has_permissions, *is_wildcard = traits
        source, destination = (WILDCARD if item else "service" for item in is_wildcard)
        rules = (Rule(source, destination, action=action, permissions=_SOME_REQUESTS if has_permissions else ()),)
    return decide(Authorization("", "", rules, default, policies=policies), True, _know_only_caller).is_allowed


def _know_only_caller(atom: Atom) -> Formula:
    return isinstance(atom, IsFrom) or Term(atom)


def simplify_policies(policies: Sequence[Policy], facts: Facts, port: int) -> Iterator[Policy]:
    """Yield for each enforced policy a nameless one that matches all, some or none of a caller's calls to a port."""
    evaluator = Evaluator(msgspec.structs.replace(ANY_PROVIDER, port=port), True, facts)
    for policy in policies:
        if not policy.dry_run and (is_selected := evaluator.selects_port(policy)) is not False:
            is_match = evaluator.matches_policy(policy)
            rules = (PolicyMatch(),) if is_match is True else _SOME_CALLS if is_match else ()
            ports = None if is_selected is True else _SOME_PORTS
            yield Policy("", policy.action, rules, ports, is_fallback=policy.is_fallback)


def may_deny(policies: Sequence[Policy]) -> bool:
    """Return whether policies may deny a call that intentions allow."""
    return bool(decide(Authorization("", "", policies=tuple(policies)), False, Term).denials)


def restricts_calls(entries: Policies, ports: Mapping[str, int] | None = None) -> bool:
    """Like `may_deny`, for the entries that select an instance with these named ports; None if they are unknown."""
    policies = compile_policies(entries, ports or {})
    if ports is None:
        policies = tuple(msgspec.structs.replace(policy, ports=None) for policy in policies)
    return default_action(entries) == "deny" or may_deny(policies)
