"""Evaluates HIL templates with strings, numbers, booleans, their operators, and `condition ? a : b`.

A template is evaluated while it is parsed, so both branches of a condition must be valid, as in HIL.
The rules for types are HIL's too: Consul crashes when it restores a prepared query that it cannot evaluate.
"""

import math
import operator
import re
from collections.abc import Callable, Mapping
from decimal import Decimal

from model.go.booleans import parse_boolean
from model.parsers.hil import HilError

Value = str | int | float | bool

MAX_DEPTH = 32
_TOKEN = re.compile(r"\s*+([A-Za-z_][\w.-]*+|\d++(?:\.\d++)?|[=!<>]=|&&|\|\||.|$)", re.ASCII | re.DOTALL)
_SPECIAL = re.compile(r"\$[${]")
_SPECIAL_IN_QUOTES = re.compile(r'\$[${]|\\.|"', re.DOTALL)
_ESCAPES = {"$$": "$", '\\"': '"', "\\\\": "\\", "\\n": "\n"}
_INTEGER = re.compile(r"[+-]?\d{1,19}", re.ASCII)
_NUMBER = re.compile(r"[+-]?\d{1,300}+(\.\d++)?", re.ASCII)
_INTEGER_LIMIT = 1 << 63
_LEVELS = ("||", "&&", "== !=", "< <= > >=", "+ -", "* / %")
_PRECEDENCE = {symbol: level for level, symbols in enumerate(_LEVELS) for symbol in symbols.split()}
_COMPARISONS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_ON_FLOATS = {"+": operator.add, "-": operator.sub, "*": operator.mul, "/": operator.truediv, **_COMPARISONS}
_ON_INTEGERS: dict[str, Callable[[int, int], int]] = {
    **_COMPARISONS,
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": lambda left, right: abs(left) // abs(right) * (1 if (left < 0) == (right < 0) else -1),
    "%": lambda left, right: abs(left) % abs(right) * (-1 if left < 0 else 1),
}


class Evaluator:
    """One evaluation of a template. Each function takes an integer. No string may exceed `max_length` characters."""

    def __init__(
        self, text: str, variables: Mapping[str, str], functions: Mapping[str, Callable[[int], str]], max_length: int
    ) -> None:
        self._text = text
        self._variables = variables
        self._functions = functions
        self._max_length = max_length
        self._position = 0
        self._depth = 0

    def evaluate(self) -> str:
        """Return the template's value. Raises HilError."""
        return self._string(_SPECIAL)

    def _string(self, special: re.Pattern[str]) -> str:
        result = ""
        while True:
            found = special.search(self._text, self._position)
            if found is None and special is _SPECIAL_IN_QUOTES:
                raise self._error("unterminated string")
            result += self._text[self._position : found.start() if found else None]
            if len(result) > self._max_length:
                raise self._error(f"the result would be longer than {self._max_length} characters")
            self._position = found.end() if found else len(self._text)
            if found is None or found[0] == '"':
                return result
            if found[0] == "${":
                result += _to_string(self._expression())
                self._expect("}")
            elif found[0] in _ESCAPES:
                result += _ESCAPES[found[0]]
            else:
                raise self._error(f"invalid escape sequence {found[0]!r}")

    def _expression(self) -> Value:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise self._error(f"more than {MAX_DEPTH} nested expressions")
        value = self._operation(0)
        if self._accept("?"):
            if_true = self._expression()
            self._expect(":")
            if_false = self._expression()
            if isinstance(if_true, str):
                if_true = self._convert(if_true, type(if_false))
            else:
                if_false = self._convert(if_false, type(if_true))
            value = if_true if self._to_boolean(value) else if_false
        self._depth -= 1
        return value

    def _operation(self, level: int) -> Value:
        """Evaluate operands that are joined by operators of at least this level of precedence."""
        value = self._signed_operand()
        while (symbol := self._peek()[0]) in _PRECEDENCE and _PRECEDENCE[symbol] >= level:
            self._expect(symbol)
            value = self._apply(symbol, value, self._operation(_PRECEDENCE[symbol] + 1))
        return value

    def _signed_operand(self) -> Value:
        signs = []
        while sign := self._accept("!", "-"):
            signs.append(sign)
        value = self._operand()
        for sign in reversed(signs):
            value = not self._to_boolean(value) if sign == "!" else self._apply("-", 0, value)
        return value

    def _operand(self) -> Value:
        token, self._position = self._peek()
        if token == '"':
            return self._string(_SPECIAL_IN_QUOTES)
        if token == "(":
            value = self._expression()
            self._expect(")")
            return value
        if token in self._functions and self._accept("("):
            argument = self._to_integer(self._expression())
            self._accept(",")
            self._expect(")")
            return self._functions[token](argument)
        if token in self._variables:
            return self._variables[token]
        if token in ("true", "false"):
            return token == "true"
        if number := _NUMBER.fullmatch(token):
            return float(token) if number[1] else self._to_integer(int(token))
        raise self._error(f"expected a value, variable or function but found {token!r}")

    def _apply(self, symbol: str, left: Value, right: Value) -> Value:
        if symbol in ("&&", "||"):
            operands = self._to_boolean(left), self._to_boolean(right)
            return all(operands) if symbol == "&&" else any(operands)
        if symbol in ("==", "!="):
            return (left == self._convert(right, type(left))) == (symbol == "==")
        has_float = isinstance(left, float) or isinstance(right, float)
        if has_float and symbol not in _ON_FLOATS:
            raise self._error(f"{symbol!r} needs integers")
        try:
            if has_float:
                value: Value = _ON_FLOATS[symbol](self._to_float(left), self._to_float(right))
                return value
            result = _ON_INTEGERS[symbol](self._to_integer(left), self._to_integer(right))
        except ZeroDivisionError:
            raise self._error("division by zero") from None
        if isinstance(result, bool):
            return result
        return (result + _INTEGER_LIMIT) % (2 * _INTEGER_LIMIT) - _INTEGER_LIMIT  # Go's integers wrap around.

    def _convert(self, value: Value, kind: type[Value]) -> Value:
        if kind is bool:
            return self._to_boolean(value)
        if kind is float:
            return self._to_float(value)
        return self._to_integer(value) if kind is int else _to_string(value)

    def _to_integer(self, value: Value) -> int:
        if isinstance(value, str) and _INTEGER.fullmatch(value):
            value = int(value)
        if isinstance(value, bool | str) or not -_INTEGER_LIMIT <= value < _INTEGER_LIMIT:
            raise self._error(f"{_to_string(value)[:80]!r} is not an integer")
        return int(value)

    def _to_float(self, value: Value) -> float:
        if isinstance(value, bool) or (isinstance(value, str) and not _NUMBER.fullmatch(value)):
            raise self._error(f"{_to_string(value)[:80]!r} is not a number")
        return float(value)

    def _to_boolean(self, value: Value) -> bool:
        result = parse_boolean(_to_string(value))
        if result is None or not isinstance(value, bool | str):
            raise self._error(f"{_to_string(value)[:80]!r} is not a boolean")
        return result

    def _peek(self) -> tuple[str, int]:
        """Return the next token and its end; "" at the end of the template."""
        found = _TOKEN.match(self._text, self._position)
        assert found is not None
        return found[1], found.end()

    def _accept(self, *symbols: str) -> str:
        """Consume and return the next token if it is one of `symbols`; otherwise return ""."""
        token, end = self._peek()
        if token not in symbols:
            return ""
        self._position = end
        return token

    def _expect(self, symbol: str) -> None:
        if not self._accept(symbol):
            raise self._error(f"expected {symbol!r} but found {self._peek()[0]!r}")

    def _error(self, reason: str) -> HilError:
        return HilError(f"1:{self._position}: {reason}")


def _to_string(value: Value) -> str:
    if isinstance(value, float) and math.isfinite(value):  # The shortest form, as Go writes it.
        number = Decimal(repr(value)).normalize()
        exponent = number.adjusted()
        return f"{number:f}" if -4 <= exponent < 6 else f"{number.scaleb(-exponent):f}e{exponent:+03}"
    return str(value).lower() if isinstance(value, bool) else str(value)
