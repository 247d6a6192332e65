"""Validates expressions in the Common Expression Language (CEL), as far as Envoy supports it.

Envoy rejects a whole listener for one expression that it cannot compile, so only a known subset is accepted.
"""

import re

from model.go.regexp import RegexpError, compile_regexp

MAX_LENGTH = 1000
_MAX_DEPTH = 15
_MAX_PROGRAM = 80
"""The size of a regular expression, as estimated; Envoy's limit is 100."""
_ATTRIBUTES = (
    *("request", "response", "connection", "upstream", "source", "destination"),
    *("metadata", "filter_state", "upstream_filter_state", "xds"),
)
_CONSTANTS = ("true", "false", "null")
_FUNCTIONS = frozenset(("bool", "double", "duration", "has", "int", "size", "timestamp", "uint"))
_METHODS = frozenset(("contains", "endsWith", "matches", "startsWith"))
_OPERATORS = frozenset(("==", "!=", "<", "<=", ">", ">=", "in", "+", "-", "*", "/", "%"))
_TOKEN = re.compile(
    r"""\s*(r'[^'\n]*'|r"[^"\n]*"|'(?:[^'\\\n]|\\[\\'"nrt])*'|"(?:[^"\\\n]|\\[\\'"nrt])*"|"""
    r"[0-9]{1,18}(?:\.[0-9]{1,18}|u)?|[A-Za-z_]\w*|&&|\|\||[=!<>]=|[-+*/%<>!?:.,()\[\]])",
    re.ASCII,
)


class _Invalid(Exception):
    """The reason why an expression is not accepted."""


def expression_problem(text: str) -> str:
    """Return why Envoy may not accept an expression; "" if it does."""
    if len(text) > MAX_LENGTH:
        return f"is longer than {MAX_LENGTH} characters"
    if ")%" in text or not all(letter.isprintable() or letter in "\n\t" for letter in text):
        return 'must not contain ")%" or control characters'  # The first ends a variable of Envoy's formats.
    try:
        parser = _Parser(text)
        parser.expression(0)
        parser.expect("")
    except _Invalid as error:
        return str(error)
    return ""


def _is_string(token: str) -> bool:
    return token.endswith(("'", '"'))


def _check_pattern(token: str) -> None:
    if not _is_string(token):
        raise _Invalid("needs a string as the argument of matches()")
    pattern = token[2:-1] if token[0] == "r" else re.sub(r"""\\([\\'"])""", r"\1", token[1:-1])
    wide = len(re.findall(r"(?<!\\)\.|\[\^|\\[A-Za-z]", pattern))
    if not pattern.isascii() or re.search(r"\{|\(\?[^:]|\\[pPx]", pattern) or len(pattern) + 10 * wide > _MAX_PROGRAM:
        raise _Invalid("has a regular expression that may be too large for Envoy")
    try:
        compile_regexp(pattern)
    except RegexpError as error:
        raise _Invalid(f"has an invalid regular expression: {error}") from None


class _Parser:
    """A recursive descent that builds nothing. `depth` is an upper bound of the depth in the syntax tree."""

    def __init__(self, text: str) -> None:
        text, position = text.strip(), 0
        tokens = []
        while position < len(text):
            if (match := _TOKEN.match(text, position)) is None:
                raise _Invalid(f"is not valid at {text[position : position + 20].strip()!r}")
            tokens.append(match[1])
            position = match.end()
        self._tokens = ["", "", *reversed(tokens)]
        self._deepest = 0

    def _accept(self, *tokens: str) -> bool:
        is_next = self._tokens[-1] in tokens
        if is_next:
            self._tokens.pop()
        return is_next

    def expect(self, token: str) -> None:
        if not self._accept(token):
            raise self._unexpected(self._tokens[-1])

    def _unexpected(self, token: str) -> _Invalid:
        return _Invalid(f"is not valid at {token[:20]!r}" if token else "is incomplete")

    def _deepen(self, depth: int) -> None:
        self._deepest = max(self._deepest, depth)
        if depth > _MAX_DEPTH:
            raise _Invalid("is nested too deeply")

    def expression(self, depth: int) -> None:
        self._deepen(depth)
        self._condition(depth)
        if self._accept("?"):
            self._condition(depth + 1)
            self.expect(":")
            self.expression(depth + 1)

    def _condition(self, depth: int) -> None:
        """Parse operands of && and ||, which form a flat list."""
        deepest = self._deepest
        while True:
            self._deepest = depth
            self._operand(depth)
            while self._accept(*_OPERATORS):
                self._deepen(self._deepest + 1)
                self._operand(depth + 1)
            deepest = max(deepest, self._deepest)
            if not self._accept("&&", "||"):
                break
        self._deepest = deepest

    def _operand(self, depth: int) -> None:
        self._accept("!", "-")
        self._primary(depth + 1)
        while self._tokens[-1] in (".", "["):
            self._deepen(self._deepest + 1)
            if self._tokens.pop() == "[":
                self.expression(depth + 1)
                self.expect("]")
            else:
                self._member(depth + 1)

    def _member(self, depth: int) -> None:
        name = self._tokens.pop()
        if not name.isidentifier() or name in ("in", *_CONSTANTS):
            raise self._unexpected(name)
        if not self._accept("("):
            return
        if name == "matches":
            _check_pattern(self._tokens.pop())
        elif name in _METHODS:
            self.expression(depth)
        elif name != "size":
            raise _Invalid(f"calls {name[:40]}(), which Envoy does not have")
        self.expect(")")

    def _primary(self, depth: int) -> None:
        token = self._tokens.pop()
        if token == "(":
            self.expression(depth)
            self.expect(")")
        elif token == "[":
            while not self._accept("]"):
                self.expression(depth)
                if self._tokens[-1] != "]":
                    self.expect(",")
        elif token.isidentifier() and self._accept("("):
            self._call(token, depth)
        elif token.isidentifier() and token not in _ATTRIBUTES and token not in _CONSTANTS:
            raise _Invalid(f"reads {token[:40]}, which is not an attribute in Envoy")
        elif not (token.isidentifier() or token[:1].isdigit() or _is_string(token)):
            raise self._unexpected(token)

    def _call(self, name: str, depth: int) -> None:
        if name not in _FUNCTIONS:
            raise _Invalid(f"calls {name[:40]}(), which Envoy does not have")
        if name != "has":
            self.expression(depth)
        else:
            self._primary(depth + 1)
            self.expect(".")
            while True:
                self._deepen(self._deepest + 1)
                if not (field := self._tokens.pop()).isidentifier() or field in ("in", *_CONSTANTS):
                    raise self._unexpected(field)
                if not self._accept("."):
                    break
        self.expect(")")
