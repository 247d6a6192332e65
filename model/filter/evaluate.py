"""Compiles filter expressions for structs: valid selectors, applicable comparisons, and their results."""

import contextlib
import functools
import re
import typing
from collections.abc import Callable
from typing import Any

from model.codec.wire import OWN_NAMESPACE, Field, Wire, fields_of, unwrap
from model.filter import grammar
from model.filter.errors import FilterError
from model.filter.grammar import And, Comparison, Not, Tree
from model.go.booleans import FALSE, TRUE
from model.go.regexp import RegexpError, compile_regexp
from model.go.time import GoTime
from model.namespaces import spelled

Predicate = Callable[[Any], bool]

_UNFILTERABLE = frozenset(
    ("CreateIndex", "ModifyIndex", "Definition", "SidecarService", "PeerMeta", "Hash", "Locality", "ServiceLocality")
)
"""Fields that filters cannot select, in any struct."""
_MISSING = object()
MAX_PATTERNS = 32
"""Maximum regular expressions in one filter; fewer than the cache holds."""
_INTEGER = re.compile(
    r"[+-]?(?:0[xX](?:_?[0-9a-fA-F])+|0[bB](?:_?[01])+|0[oO](?:_?[0-7])+|0(?:_?[0-7])*|[1-9](?:_?[0-9])*)"
)
_MAX_DIGITS = 100
_OUT_OF_RANGE = 1 << 64


@functools.lru_cache(maxsize=128)
def compile_filter(expression: str, cls: type[Wire]) -> Predicate:
    """Compile an expression to a function that returns whether a struct of type `cls` matches.

    Selectors are the Go names of fields. Raises FilterError with Consul's text.
    """
    tree = grammar.parse(expression)
    if _count_patterns(tree) > MAX_PATTERNS:
        raise FilterError(f"the expression has more than {MAX_PATTERNS} regular expressions")
    return _compile(tree, cls)


def _count_patterns(tree: Tree) -> int:
    """Return the number of regular expressions in an expression."""
    if isinstance(tree, Comparison):
        return tree.operator in (grammar.MATCHES, grammar.NOT_MATCHES)
    return sum(map(_count_patterns, (tree.operand,) if isinstance(tree, Not) else tree.operands))


def _compile(tree: Tree, cls: type[Wire]) -> Predicate:
    if isinstance(tree, Comparison):
        return _compile_match(tree, cls, 0)
    if isinstance(tree, Not):
        operand = _compile(tree.operand, cls)
        return lambda row: not operand(row)
    operands = [_compile(part, cls) for part in tree.operands]
    if isinstance(tree, And):
        return lambda row: all(test(row) for test in operands)
    return lambda row: any(test(row) for test in operands)


def _selector_error(match: Comparison, depth: int) -> FilterError:
    return FilterError(f'Selector "{".".join(match.selector[: depth + 1])}" is not valid')


def _is_selectable(field: Field) -> bool:
    if field.name in _UNFILTERABLE or field.hidden or field.kind in (Any, GoTime, bytes):
        return False
    return not (typing.get_origin(field.kind) is dict and _type_argument(field.kind, 1) is Any)


def _type_argument(kind: Any, position: int) -> Any:
    return unwrap(typing.get_args(kind)[position], [])[0]


def _compile_match(match: Comparison, kind: Any, depth: int) -> Predicate:
    """Compile the test for a value of type `kind`, reached after `depth` parts of the selector."""
    origin = typing.get_origin(kind)
    if depth == len(match.selector):
        return _compile_operator(match, kind, origin)
    if isinstance(kind, type) and issubclass(kind, Wire):
        name = match.selector[depth]
        field = next((field for field in fields_of(kind) if field.name == name and _is_selectable(field)), None)
        if field is None:
            raise _selector_error(match, depth)
        attribute, inner = field.attribute, _compile_match(match, field.kind, depth + 1)
        optional_struct = field.optional and isinstance(field.kind, type) and issubclass(field.kind, Wire)

        if field.namespace_marker is OWN_NAMESPACE:
            return lambda row: inner(spelled(getattr(row, attribute)))

        def test_field(row: Any) -> bool:
            value = getattr(row, attribute)
            if value is None and optional_struct:
                return _missing_key_result(match)
            return inner(value)

        return test_field
    if origin is list and not _is_scalar(_type_argument(kind, 0)):
        inner = _compile_match(match, _type_argument(kind, 0), depth)
        return lambda rows: any(inner(row) for row in rows or ())
    if origin is dict:
        name = match.selector[depth]
        inner = _compile_match(match, _type_argument(kind, 1), depth + 1)

        def test_value(values: Any) -> bool:
            value = (values or {}).get(name, _MISSING)
            return _missing_key_result(match) if value is _MISSING else inner(value)

        return test_value
    raise _selector_error(match, depth)


def _missing_key_result(match: Comparison) -> bool:
    """Return the result of a comparison with a missing key."""
    return match.operator not in (grammar.EQUAL, grammar.IN, grammar.IS_NOT_EMPTY)


def _is_scalar(kind: Any) -> bool:
    return kind in (str, int, bool, float)


def _compile_operator(match: Comparison, kind: Any, origin: Any) -> Predicate:
    operator = match.operator
    test: Predicate | None = None
    if kind is str:
        test = _compile_string_operator(match)
    elif kind in (int, float, bool):
        if operator in (grammar.EQUAL, grammar.NOT_EQUAL):
            expected = _parse_value(match, kind)
            test = lambda value: value == expected  # noqa: E731
    elif origin in (list, dict):
        if operator in (grammar.IS_EMPTY, grammar.IS_NOT_EMPTY):
            test = lambda values: not values  # noqa: E731
        elif operator in (grammar.IN, grammar.NOT_IN) and (origin is dict or _is_scalar(_type_argument(kind, 0))):
            element = str if origin is dict else _type_argument(kind, 0)
            member = match.value if element is str else _parse_value(match, element)
            test = lambda values: member in (values or ())  # noqa: E731
    if test is None:
        raise FilterError(f'Invalid match operator "{operator}" for selector "{".".join(match.selector)}"')
    if operator in (grammar.NOT_EQUAL, grammar.NOT_IN, grammar.IS_NOT_EMPTY, grammar.NOT_MATCHES):
        positive = test
        return lambda value: not positive(value)
    return test


def _compile_string_operator(match: Comparison) -> Predicate | None:
    expected = match.value
    if match.operator in (grammar.EQUAL, grammar.NOT_EQUAL):
        return lambda text: bool(text == expected)
    if match.operator in (grammar.IN, grammar.NOT_IN):
        return lambda text: expected in text
    if match.operator in (grammar.MATCHES, grammar.NOT_MATCHES):
        try:
            compile_regexp(expected)
        except RegexpError as error:
            raise FilterError(f'Failed to compile regular expression "{expected}": {error}') from None
        # Looked up for each row: compiled patterns are cached and bounded in one place, not once per filter.
        return lambda text: compile_regexp(expected).matches(text)
    return None


def _parse_value(match: Comparison, kind: Any) -> int | float | bool:
    """Parse the value of a comparison with a number or a boolean."""
    text, problem = match.value, "invalid syntax"
    if kind is bool:
        if text in TRUE:
            return True
        if text in FALSE:
            return False
        function = "ParseBool"
    elif kind is int:
        if _INTEGER.fullmatch(text):
            sign = -1 if text.startswith("-") else 1
            digits = text.lstrip("+-")
            octal = len(digits) > 1 and digits[0] == "0" and digits[1] in "01234567_"
            value = sign * int(digits, 8 if octal else 0) if len(digits) <= _MAX_DIGITS else _OUT_OF_RANGE
            if -(1 << 63) <= value < _OUT_OF_RANGE:
                return value
            problem = "value out of range"
        function = "ParseInt"
    else:
        function = "ParseFloat"
        if text == text.strip():
            with contextlib.suppress(ValueError):
                return float(text)
    raise FilterError(
        f'Failed to coerce value "{text}" for selector "{".".join(match.selector)}": '
        f'strconv.{function}: parsing "{text}": {problem}'
    )
