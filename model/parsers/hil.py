"""The subset of HIL, the interpolation language of Consul's templates, that its fields use: `${name}` in a
string.

A string is parsed once; the caller interprets names and calls. `$${` stands for a literal `${`.
Operators and conditions are in `hil_expressions`.
"""

import re
from typing import NamedTuple

_EXPRESSION = re.compile(r"\s*([A-Za-z_][\w.-]*)\s*+(?:(\()\s*+(-?\d{1,18})?\s*\))?\s*", re.ASCII)


class HilError(ValueError):
    """An invalid template; the message gives the position."""


class Literal(NamedTuple):
    """Literal text."""

    text: str


class Expression(NamedTuple):
    """`${name}`, or `${name(argument)}` when it is a call; `column` counts characters from 1."""

    name: str
    is_call: bool
    argument: int | None
    column: int


TemplatePart = Literal | Expression


def parse_template(text: str) -> tuple[TemplatePart, ...]:
    """Parse a template into its parts. Raises HilError."""
    parts: list[TemplatePart] = []
    position = 0
    while True:
        start = text.find("${", position)
        if start < 0:
            parts.append(Literal(text[position:]))
            return tuple(parts)
        if start > position and text[start - 1] == "$":
            parts.append(Literal(text[position : start - 1] + "${"))
            position = start + 2
            continue
        parts.append(Literal(text[position:start]))
        end = text.find("}", start)
        if end < 0:
            raise HilError(f'parse error at 1:{len(text) + 1}: expected "}}" but found end of string')
        parts.append(_parse_expression(text[start + 2 : end], start + 3))
        position = end + 1


def _parse_expression(source: str, column: int) -> Expression:
    match = _EXPRESSION.fullmatch(source)
    if match is None:
        raise HilError(f"parse error at 1:{column}: invalid expression")
    argument = None if match[3] is None else int(match[3])
    return Expression(match[1], match[2] is not None, argument, column + match.start(1))
