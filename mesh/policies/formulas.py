"""Boolean formulas that simplify as they are built, so that what is known decides as much as it can."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Term:
    """A condition that cannot be evaluated yet; `content` is whatever its evaluator needs."""

    content: Any = None


@dataclass(frozen=True, slots=True)
class Not:
    """The negation of a formula."""

    operand: "Term | Junction"


@dataclass(frozen=True, slots=True)
class Junction:
    """Formulas of which all must hold, or one."""

    needs_all: bool
    operands: tuple["Term | Not | Junction", ...]


Formula = bool | Term | Not | Junction
UNKNOWN = Term()
"""A condition that nothing can evaluate; see `assume`."""


def all_of(formulas: Iterable[Formula]) -> Formula:
    """Return the conjunction; True without any."""
    return _join(True, formulas)


def any_of(formulas: Iterable[Formula]) -> Formula:
    """Return the disjunction; False without any."""
    return _join(False, formulas)


def _join(needs_all: bool, formulas: Iterable[Formula]) -> Formula:
    operands: list[Term | Not | Junction] = []
    for formula in formulas:
        if isinstance(formula, bool):
            if formula != needs_all:
                return formula
        elif isinstance(formula, Junction) and formula.needs_all == needs_all:
            operands += formula.operands
        else:
            operands.append(formula)
    if len(operands) > 1:
        return Junction(needs_all, tuple(operands))
    return operands[0] if operands else needs_all


def negate(formula: Formula) -> Formula:
    """Return the negation."""
    if isinstance(formula, bool):
        return not formula
    return formula.operand if isinstance(formula, Not) else Not(formula)


def push_negations(formula: Formula, is_negated: bool = False) -> Formula:
    """Return a formula, or its negation, in a form where only terms are negated."""
    if isinstance(formula, Not):
        return push_negations(formula.operand, not is_negated)
    if isinstance(formula, Junction):
        return _join(formula.needs_all != is_negated, (push_negations(item, is_negated) for item in formula.operands))
    return negate(formula) if is_negated else formula


def assume(formula: Formula, result: bool) -> Formula:
    """Replace each `UNKNOWN` by the value that brings a formula closer to `result`."""
    if isinstance(formula, Not):
        return negate(assume(formula.operand, not result))
    if isinstance(formula, Junction):
        return _join(formula.needs_all, (assume(operand, result) for operand in formula.operands))
    return result if formula is UNKNOWN else formula


def find_necessary(formula: Formula, is_wanted: Callable[[Any], bool], is_negated: bool = False) -> list[Any] | None:
    """Return the contents of some wanted terms of which one holds whenever a formula does; None if there are none."""
    if isinstance(formula, bool):
        return [] if formula == is_negated else None
    if isinstance(formula, Term):
        return [formula.content] if not is_negated and is_wanted(formula.content) else None
    if isinstance(formula, Not):
        return find_necessary(formula.operand, is_wanted, not is_negated)
    parts = [find_necessary(operand, is_wanted, is_negated) for operand in formula.operands]
    if formula.needs_all != is_negated:
        return next((part for part in parts if part is not None), None)
    return None if None in parts else [content for part in parts for content in part or ()]


def may_hold(formula: Formula, depth: int = 10) -> bool:
    """Return whether some values of its terms make a formula true; also True if `depth` terms do not settle that."""
    if isinstance(formula, bool) or not depth:
        return formula is not False
    term = formula
    while not isinstance(term, Term):
        term = term.operand if isinstance(term, Not) else term.operands[0]
    return any(may_hold(_substitute(formula, term, value), depth - 1) for value in (True, False))


def _substitute(formula: Formula, term: Term, value: bool) -> Formula:
    if isinstance(formula, Not):
        return negate(_substitute(formula.operand, term, value))
    if isinstance(formula, Junction):
        return _join(formula.needs_all, (_substitute(item, term, value) for item in formula.operands))
    return value if formula == term else formula
