"""Parses filter expressions to a tree of comparisons.

Source: the public description of Consul's filtering, and the recorded texts of its errors, which name the furthest
position of the parser and everything that was expected there. To produce the same errors, the grammar mirrors the
inferred structure of Consul's: ordered choices that try each form in sequence. Results are memoized by rule and
position, which keeps the work linear.
"""

import re
from collections.abc import Callable
from typing import NamedTuple, TypeVar

from model.filter.errors import FilterError

MAX_LENGTH = 16 << 10
MAX_DEPTH = 40

EQUAL, NOT_EQUAL = "Equal", "Not Equal"
IN, NOT_IN = "In", "Not In"
IS_EMPTY, IS_NOT_EMPTY = "Is Empty", "Is Not Empty"
MATCHES, NOT_MATCHES = "Matches", "Not Matches"


class Comparison(NamedTuple):
    """A comparison of a selected field with a value."""

    selector: tuple[str, ...]
    operator: str
    value: str = ""


class Not(NamedTuple):
    """A negated expression."""

    operand: "Tree"


class And(NamedTuple):
    """Expressions joined by `and`."""

    operands: tuple["Tree", ...]


class Or(NamedTuple):
    """Expressions joined by `or`."""

    operands: tuple["Tree", ...]


Tree = Comparison | Not | And | Or
T = TypeVar("T")
ParseResult = tuple[T, int] | None
"""The result of a rule and its end; None when it does not match."""

_SPACE = "[ \\t\\r\\n]"
_SPACES = re.compile(r"[ \t\r\n]+")
_IDENTIFIER = re.compile(r"[a-zA-Z][a-zA-Z0-9_]*")
_INTEGER = re.compile(r"0|[1-9][0-9]*")
_FRACTION = re.compile(r"\.[0-9]+")
_SELECTOR_OPERATORS = (
    (("==",), EQUAL, False),
    (("!=",), NOT_EQUAL, False),
    (("contains",), IN, True),
    (("not", "contains"), NOT_IN, True),
    (("matches",), MATCHES, True),
    (("not", "matches"), NOT_MATCHES, True),
)


def parse(text: str) -> Tree:
    """Parse an expression. Raises FilterError."""
    if len(text) > MAX_LENGTH:
        raise FilterError(f"the expression is longer than {MAX_LENGTH} characters")
    return _Parser(text).parse()


class _Parser:
    """The state of one parse: the furthest position, what was expected there, and the errors of rules."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._furthest = 0
        self._expected: set[str] = set()
        self._errors: dict[str, None] = {}
        self._memo: dict[tuple[str, int], ParseResult[object]] = {}
        self._depth = 0

    def parse(self) -> Tree:
        """Parse the whole text."""
        result = self._or(self._skip_space(0))
        if result is not None:
            tree, position = result
            position = self._skip_space(position)
            if position == len(self._text) and not self._errors:
                return tree
            if position < len(self._text):
                self._fail(position, "EOF")
        if self._errors:
            raise FilterError("\n".join(self._errors))
        expected = sorted(self._expected - {"EOF"}) + ["EOF"] * ("EOF" in self._expected)
        listed = " or ".join([", ".join(expected[:-1]), expected[-1]] if len(expected) > 1 else expected)
        raise FilterError(f"{self._format_position(self._furthest)}: no match found, expected: {listed}")

    def _format_position(self, position: int) -> str:
        line = self._text.count("\n", 0, position) + 1
        column = position - (self._text.rfind("\n", 0, position) + 1) + 1
        return f"{line}:{column} ({len(self._text[:position].encode('utf-8', 'surrogateescape'))})"

    def _fail(self, position: int, expected: str) -> None:
        if position > self._furthest:
            self._furthest = position
            self._expected.clear()
        if position == self._furthest:
            self._expected.add(expected)

    def _add_error(self, position: int, rule: str, text: str) -> None:
        self._errors[f'{self._format_position(position)}: rule "{rule}": {text}'] = None

    def _memoize(self, rule: str, position: int, work: Callable[[int], ParseResult[T]]) -> ParseResult[T]:
        key = (rule, position)
        if key not in self._memo:
            self._depth += 1
            if self._depth > MAX_DEPTH * 3:
                raise FilterError("the expression is nested too deeply")
            self._memo[key] = work(position)
            self._depth -= 1
        return self._memo[key]  # type: ignore[return-value]

    # Words and space

    def _word(self, position: int, word: str) -> int | None:
        if self._text.startswith(word, position):
            return position + len(word)
        quoted = word.replace('"', '\\"')
        self._fail(position, f'"{quoted}"')
        return None

    def _space(self, position: int) -> int | None:
        match = _SPACES.match(self._text, position)
        end = match.end() if match else position
        self._fail(end, _SPACE)
        return end if match else None

    def _skip_space(self, position: int) -> int:
        end = self._space(position)
        return position if end is None else end

    def _words(self, position: int, words: tuple[str, ...]) -> int | None:
        """Parse words, each preceded by whitespace."""
        for word in words:
            after = self._space(position)
            end = None if after is None else self._word(after, word)
            if end is None:
                return None
            position = end
        return position

    # Expressions

    def _or(self, position: int) -> ParseResult[Tree]:
        return self._memoize("or", position, lambda start: self._chain(start, self._and, "or", Or))

    def _and(self, position: int) -> ParseResult[Tree]:
        return self._memoize("and", position, lambda start: self._chain(start, self._not, "and", And))

    def _chain(
        self,
        position: int,
        operand: Callable[[int], ParseResult[Tree]],
        word: str,
        combine: Callable[[tuple[Tree, ...]], Tree],
    ) -> ParseResult[Tree]:
        operands: list[Tree] = []
        end = position
        start: int | None = position
        while start is not None:
            result = operand(start)
            if result is None:
                break
            operands.append(result[0])
            end = result[1]
            after = self._words(end, (word,))
            start = None if after is None else self._space(after)
        if not operands:
            return None
        return operands[0] if len(operands) == 1 else combine(tuple(operands)), end

    def _not(self, position: int) -> ParseResult[Tree]:
        return self._memoize("not", position, self._negation)

    def _negation(self, position: int) -> ParseResult[Tree]:
        end = self._word(position, "not")
        after = None if end is None else self._space(end)
        operand = None if after is None else self._not(after)
        return (Not(operand[0]), operand[1]) if operand is not None else self._grouping(position)

    def _grouping(self, position: int) -> ParseResult[Tree]:
        start = self._word(position, "(")
        inside = None if start is None else self._or(self._skip_space(start))
        if inside is None:
            return self._comparison(position)
        closing = self._skip_space(inside[1])
        end = self._word(closing, ")")
        if end is None:
            self._add_error(closing, "grouping", "Unmatched parentheses")
            return None
        return inside[0], end

    # Comparisons

    def _comparison(self, position: int) -> ParseResult[Tree]:
        selector = self._selector(position)
        if selector is not None:
            path, after = selector
            for words, operator, spaced in _SELECTOR_OPERATORS:
                end = self._words(after, words) if spaced else self._word(self._skip_space(after), words[0])
                if end is None:
                    continue
                start = self._space(end) if spaced else self._skip_space(end)
                value = None if start is None else self._value(start)
                if value is not None:
                    return Comparison(path, operator, value[0]), value[1]
            for form, operator in ((("is", "empty"), IS_EMPTY), (("is", "not", "empty"), IS_NOT_EMPTY)):
                end = self._words(after, form)
                if end is not None:
                    return Comparison(path, operator), end
        value = self._value(position)
        if value is None:
            return None
        for membership, operator in ((("in",), IN), (("not", "in"), NOT_IN)):
            end = self._words(value[1], membership)
            start = None if end is None else self._space(end)
            result = None if start is None else self._selector(start)
            if result is not None:
                return Comparison(result[0], operator, value[0]), result[1]
        return None

    def _selector(self, position: int) -> ParseResult[tuple[str, ...]]:
        return self._memoize("selector", position, self._path)

    def _path(self, position: int) -> ParseResult[tuple[str, ...]]:
        first = self._identifier(position)
        if first is None:
            return None
        names, position = [first[0]], first[1]
        while True:
            dot = self._word(position, ".")
            segment = self._identifier(dot) if dot is not None else self._index(position)
            if segment is None:
                return tuple(names), position
            names.append(segment[0])
            position = segment[1]

    def _identifier(self, position: int) -> ParseResult[str]:
        match = _IDENTIFIER.match(self._text, position)
        if match is None:
            self._fail(position, "[a-zA-Z]")
            return None
        self._fail(match.end(), "[a-zA-Z0-9_]")
        return match[0], match.end()

    def _index(self, position: int) -> ParseResult[str]:
        start = self._word(position, "[")
        if start is None:
            return None
        start = self._skip_space(start)
        key = self._string(start)
        if key is None:
            self._add_error(start, "index", "Invalid index")
            return None
        closing = self._skip_space(key[1])
        end = self._word(closing, "]")
        if end is None:
            self._add_error(closing, "index", "Unclosed index expression")
            return None
        return key[0], end

    # Values

    def _value(self, position: int) -> ParseResult[str]:
        return self._memoize("value", position, self._any_value)

    def _any_value(self, position: int) -> ParseResult[str]:
        selector = self._selector(position)
        if selector is not None:
            return ".".join(selector[0]), selector[1]
        return self._number(position) or self._string(position)

    def _number(self, position: int) -> ParseResult[str]:
        sign = self._word(position, "-")
        start = position if sign is None else sign
        whole = _INTEGER.match(self._text, start)
        if whole is None:
            self._fail(start, '"0"')
            self._fail(start, "[1-9]")
            return None
        fraction = _FRACTION.match(self._text, whole.end())
        end = fraction.end() if fraction else whole.end()
        if end < len(self._text) and self._text[end] not in " \t\r\n)":
            self._add_error(end, "number", "Invalid number literal")
            return None
        return self._text[position:end], end

    def _string(self, position: int) -> ParseResult[str]:
        for quote in ("`", '"'):
            start = self._word(position, quote)
            if start is None:
                continue
            end = self._text.find(quote, start)
            if end < 0:
                self._add_error(len(self._text), "string", "Unterminated string literal")
                return None
            inside = self._text[start:end]
            if quote == "`":
                return inside.replace("\r", ""), end + 1
            unquoted = unquote(inside)
            if unquoted is None:
                self._add_error(position, "string", "invalid syntax")
                return None
            return unquoted, end + 1
        return None


_ESCAPE = re.compile(
    r"\\(?:([abfnrtv\\\"])|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|([0-7]{3}))", re.ASCII
)
_SIMPLE = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "\\": "\\", '"': '"'}


def unquote(quoted: str) -> str | None:
    """Decode the contents of a double-quoted Go string; None for an invalid one."""
    if "\n" in quoted:
        return None
    pieces: list[bytes] = []
    position = 0
    while True:
        backslash = quoted.find("\\", position)
        if backslash < 0:
            pieces.append(quoted[position:].encode("utf-8", "surrogateescape"))
            return b"".join(pieces).decode("utf-8", "surrogateescape")
        pieces.append(quoted[position:backslash].encode("utf-8", "surrogateescape"))
        match = _ESCAPE.match(quoted, backslash)
        if match is None:
            return None
        simple, byte, short, long, octal = match.groups()
        if simple:
            pieces.append(_SIMPLE[simple].encode())
        elif byte or octal:
            number = int(byte, 16) if byte else int(octal, 8)
            if number > 255:
                return None
            pieces.append(bytes((number,)))
        else:
            code = int(short or long, 16)
            if code > 0x10FFFF or 0xD800 <= code < 0xE000:
                return None
            pieces.append(chr(code).encode())
        position = match.end()
