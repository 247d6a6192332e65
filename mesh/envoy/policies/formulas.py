"""Translates formulas into the policies of Envoy's access control.

A policy there is a pair of conditions: a principal and a permission. Only the first knows the caller, and only the
second the destination. So a formula with both kinds of terms is multiplied out into several policies.
"""

import itertools
import math
from collections.abc import Iterable, Mapping
from typing import Any

from mesh.policies.formulas import Formula, Junction, Not, Term, all_of, any_of, negate

MAX_POLICIES = 256
"""The limit on the policies that multiplying out one conjunction may give."""
_DESTINATION_FIELDS = frozenset(("destination_ip", "requested_server_name"))
_PRINCIPAL, _PERMISSION = ("and_ids", "or_ids", "ids", "not_id"), ("and_rules", "or_rules", "rules", "not_rule")


def from_message(condition: Mapping[str, Any]) -> Formula:
    """Convert a principal or a permission; the content of each term is one without operators."""
    for conjunction, disjunction, operands, negation in (_PRINCIPAL, _PERMISSION):
        if conjunction in condition:
            return all_of(map(from_message, condition[conjunction][operands]))
        if disjunction in condition:
            return any_of(map(from_message, condition[disjunction][operands]))
        if negation in condition:
            return negate(from_message(condition[negation]))
    return True if "any" in condition else Term(condition)


def denying_rules(denials: Iterable[tuple[str, Formula]]) -> dict[str, Any]:
    """Return the rules that deny a call if one of the named conditions holds. Raises ValueError for too many."""
    denials = list(denials)
    try:
        return {"action": "DENY", "policies": named_policies(denials)}
    except ValueError:
        is_allowed = negate(any_of(condition for _, condition in denials))
        return {"action": "ALLOW", "policies": named_policies([("allowed", is_allowed)])}


def named_policies(conditions: Iterable[tuple[str, Formula]]) -> dict[str, Any]:
    """Return policies of which one matches if one of the named conditions holds. Raises ValueError."""
    return {
        f"{name} {number + 1}" if number else name: {
            "principals": [_to_message(principal, _PRINCIPAL)],
            "permissions": [_to_message(permission, _PERMISSION)],
        }
        for name, condition in conditions
        for number, (principal, permission) in enumerate(_separate(condition))
    }


def _kinds(formula: Formula) -> set[bool]:
    """Return, for the terms of a formula, whether they are about the destination."""
    if isinstance(formula, Term):
        return {not _DESTINATION_FIELDS.isdisjoint(formula.content)}
    if isinstance(formula, Not):
        return _kinds(formula.operand)
    return set().union(*map(_kinds, formula.operands)) if isinstance(formula, Junction) else set()


def _separate(formula: Formula) -> list[tuple[Formula, Formula]]:
    """Return pairs of a principal and a permission whose disjunction equals a formula."""
    if formula is False:
        return []
    if len(kinds := _kinds(formula)) < 2:
        return [(True, formula) if True in kinds else (formula, True)]
    if isinstance(formula, Not) and isinstance(formula.operand, Junction):
        inner = formula.operand
        formula = (any_of if inner.needs_all else all_of)(map(negate, inner.operands))
    assert isinstance(formula, Junction)
    factors = list(map(_separate, formula.operands))
    if not formula.needs_all:
        return list(itertools.chain.from_iterable(factors))
    if math.prod(map(len, factors)) > MAX_POLICIES:
        raise ValueError("too many rules that allow and that deny have connection.sni or destination.ip")
    return [
        (all_of(pair[0] for pair in pairs), all_of(pair[1] for pair in pairs)) for pairs in itertools.product(*factors)
    ]


def _to_message(formula: Formula, fields: tuple[str, str, str, str]) -> Any:
    conjunction, disjunction, operands, negation = fields
    if isinstance(formula, bool):
        return {"any": True} if formula else {negation: {"any": True}}
    if isinstance(formula, Not):
        return {negation: _to_message(formula.operand, fields)}
    if isinstance(formula, Term):
        return formula.content
    messages = [_to_message(operand, fields) for operand in formula.operands]
    return {conjunction if formula.needs_all else disjunction: {operands: messages}}
