"""Parses HCL 1, the language of configuration files, to plain dicts, lists, strings, numbers and booleans.

A body is a sequence of items, and an item is `key = value`, `key { … }` or `key "label" … { … }`. Blocks under one key
are merged:

- one block is an object, and several without labels are a list of objects;
- a label is a key of its own, so `key "a" {…}` and `key "b" {…}` are one object with the members `a` and `b`;
- lists are concatenated, too, and a list includes the blocks beside it;
- of several strings, numbers and booleans under one key the last one wins.

A text that begins with a brace is JSON, as HCL's own parser reads it: with the same rules for duplicate keys, and with
surplus commas.

Size and depth are bounded. Every error is an `HclError` that names the line and the column.
"""

import math
import re
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple, NoReturn

from model.budget import charge
from model.parsers.config_json import MAX_DEPTH, HclError, parse_json_text

MAX_HCL = 1 << 20
"""Maximum length of a text, in characters."""

_BLANK = re.compile(r"(?:[ \t\r\n]+|(?:\#|//)[^\n]*|/\*.*?\*/)+", re.DOTALL)
_COMMAS = re.compile(r'("(?:[^"\\]|\\.)*+"?)|(\[)(?:\s*+,)++|,(?=\s*+[\]},])', re.DOTALL)
"""Strings in JSON, which are preserved, and surplus commas."""
_IDENTIFIER = re.compile(r"[^\W\d][\w.\-]*")
_NUMBER = re.compile(r"-?(?:0x[0-9a-f]+|(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:e[+-]?[0-9]+)?)", re.IGNORECASE | re.ASCII)
_NUMBER_END = re.compile(r"[\w.]")
_HEREDOC = re.compile(r"<<(-?)(\w+)\n")
_HEREDOC_END = re.compile(r"^([ \t]*)(\w+)$", re.MULTILINE)
_PLAIN_CHARACTERS = re.compile(r'[^"\\\n$\x00]+')
_ESCAPE = re.compile(r"\\(?:([abfnrtv\\\"])|([0-7]{3})|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8}))")
_SIMPLE_ESCAPES = {
    "a": "\a",
    "b": "\b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "v": "\v",
    "\\": "\\",
    '"': '"',
}
_INT64 = 1 << 63
MAX_DIGITS = 100
"""Maximum digits of an integer; longer ones are not even computed."""


def parse_hcl(text: str, lenient: bool = False, in_order: bool = False) -> dict[str, Any]:
    """Parse HCL 1, or JSON if the text begins with a brace; `lenient` is that of `parse_json_text`. Raises HclError.

    With `in_order`, a repeated key of a plain value stands where it was last written, and `null` is such a value.
    """
    if len(text) > MAX_HCL:
        raise HclError(f"the text has {len(text)} characters; the limit is {MAX_HCL}")
    charge(len(text) / 10)
    text = text.removeprefix("\ufeff").replace("\r\n", "\n")
    if text.lstrip()[:1] == "{":
        return _parse_json(text, lenient, in_order)
    return _Parser(text, in_order).parse()


def _parse_json(text: str, lenient: bool, in_order: bool) -> dict[str, Any]:
    merge_pairs = partial(_merge_pairs, in_order=in_order)
    try:
        return parse_json_text(text, merge_pairs, lenient)
    except HclError:
        cleaned = _COMMAS.sub(r"\1\2", text)
        if cleaned == text:
            raise
    return parse_json_text(cleaned, merge_pairs, lenient)


def _merge_pairs(pairs: list[tuple[str, Any]], in_order: bool) -> dict[str, Any]:
    body: dict[str, Any] = {}
    for key, value in pairs:
        _merge_value(body, [key], value, in_order)
    return body


class _Token(NamedTuple):
    """A token: `kind` is "name", "text", "number" (all with a `value`), punctuation such as "{", or "end"."""

    kind: str
    value: Any
    at: int

    def __str__(self) -> str:
        if self.kind == "end":
            return "the end of the text"
        return repr(self.value) if self.kind in ("text", "number", "name") else f"'{self.kind}'"


def _fail(text: str, position: int, problem: str) -> NoReturn:
    line = text.count("\n", 0, position) + 1
    column = position - (text.rfind("\n", 0, position) + 1) + 1
    raise HclError(f"line {line}, column {column}: {problem}")


def _tokenize(text: str) -> Iterator[_Token]:
    """Yield the tokens of a text, with "end" as the last one. Raises HclError."""
    position = 0
    while True:
        if blank := _BLANK.match(text, position):
            position = blank.end()
        if position == len(text):
            yield _Token("end", None, position)
            return
        start, character = position, text[position]
        if character in "{}[]=,":
            position += 1
            yield _Token(character, character, start)
        elif character == '"':
            value, position = _parse_string(text, start)
            yield _Token("text", value, start)
        elif heredoc := _HEREDOC.match(text, position):
            value, position = _parse_heredoc(text, start, heredoc)
            yield _Token("text", value, start)
        elif number := _NUMBER.match(text, position):
            position = number.end()
            if _NUMBER_END.match(text, position):
                _fail(text, start, f"malformed number {text[start : position + 1]!r}")
            yield _Token("number", _parse_number(text, start, number.group()), start)
        elif identifier := _IDENTIFIER.match(text, position):
            position = identifier.end()
            yield _Token("name", identifier.group(), start)
        else:
            _fail(text, position, _explain_character(text, position))


def _explain_character(text: str, position: int) -> str:
    """Explain a character that begins no token."""
    if text.startswith("/*", position):
        return "the comment is not closed"
    if text.startswith("<<", position):
        return "a heredoc begins with '<<' or '<<-', its marker and a line break"
    if text[position] == ":":
        return "unexpected ':': use '=' between a key and its value"
    return f"unexpected character {text[position]!r}"


def _parse_number(text: str, position: int, digits: str) -> int | float:
    """Parse a number; a leading zero means octal. Raises HclError."""
    unsigned = digits.lstrip("-")
    if unsigned[:2].lower() != "0x" and not unsigned.isdigit():
        fraction = float(digits)
        if math.isinf(fraction):
            _fail(text, position, f"the number {digits[:40]} is too large")
        return fraction
    base = 16 if unsigned[:2].lower() == "0x" else 8 if unsigned[0] == "0" else 10
    if base == 8 and unsigned.strip("01234567"):
        _fail(text, position, f"malformed number {digits[:40]!r}: with a leading zero it is octal")
    value = int(digits, base) if len(digits) <= MAX_DIGITS else _INT64
    if not -_INT64 <= value < _INT64:
        _fail(text, position, f"the number {digits[:40]} does not fit into 64 bits")
    return value


def _parse_string(text: str, start: int) -> tuple[str, int]:
    """Parse a string in double quotes, and return its end. `${…}` stays unchanged. Raises HclError."""
    parts: list[str] = []
    position = start + 1
    while position < len(text):
        if plain := _PLAIN_CHARACTERS.match(text, position):
            parts.append(plain.group())
            position = plain.end()
        elif text[position] == '"':
            return _join_parts(parts), position + 1
        elif text[position] == "\\":
            value, position = _parse_escape(text, position)
            parts.append(value)
        elif text[position] == "$":
            end = _interpolation_end(text, position) if text.startswith("${", position) else position + 1
            parts.append(text[position:end])
            position = end
        elif text[position] == "\n":
            break
        else:
            _fail(text, position, f"unexpected character {text[position]!r}")
    _fail(text, start, "the string is not closed: a '\"' is missing on its line")


def _parse_escape(text: str, position: int) -> tuple[str, int]:
    match = _ESCAPE.match(text, position)
    if not match:
        _fail(text, position, f"unknown escape {text[position : position + 2]!r}")
    simple, octal, *hexadecimal = match.groups()
    if simple:
        return _SIMPLE_ESCAPES[simple], match.end()
    code = int(octal, 8) if octal else int(next(digits for digits in hexadecimal if digits), 16)
    if code > 0x10FFFF:
        _fail(text, position, f"{match.group()!r} is not a Unicode character")
    if 0x80 <= code < 0x100 and (octal or hexadecimal[0]):
        return chr(_BYTE_OFFSET + code), match.end()
    return "\ufffd" if 0xD800 <= code < 0xE000 else chr(code), match.end()


_BYTE_OFFSET = 0xDC00
"""Added to the byte of an octal or hexadecimal escape, to mark it among characters until the string is complete."""


def _join_parts(parts: list[str]) -> str:
    """Join the parts of a string; bytes that were written as escapes are decoded as UTF-8."""
    if not any(len(part) == 1 and _BYTE_OFFSET <= ord(part) < _BYTE_OFFSET + 0x100 for part in parts):
        return "".join(parts)
    raw = (
        bytes([ord(part) - _BYTE_OFFSET])
        if len(part) == 1 and _BYTE_OFFSET <= ord(part) < _BYTE_OFFSET + 0x100
        else part.encode("utf-8", "replace")
        for part in parts
    )
    return b"".join(raw).decode("utf-8", "replace")


def _interpolation_end(text: str, start: int) -> int:
    """Return the position after the closing brace of a `${`; braces and quotes inside do not end the outer string."""
    depth = 0
    for sign in re.compile(r"[{}]").finditer(text, start):
        depth += 1 if sign.group() == "{" else -1
        if not depth:
            return sign.end()
    _fail(text, start, "the '${' is not closed")


def _parse_heredoc(text: str, start: int, opening: re.Match[str]) -> tuple[str, int]:
    """Return the text before the closing marker, and the position after the marker.

    After `<<-`, the marker's indentation is removed if all lines have it.
    """
    indented, mark = opening.groups()
    closing = next((line for line in _HEREDOC_END.finditer(text, opening.end()) if line[2] == mark), None)
    if not closing:
        _fail(text, start, f"the heredoc is not closed: no line with {mark} alone")
    body, indentation = text[opening.end() : closing.start()], closing.group(1)
    if indented and indentation:
        *lines, last_line = body.split("\n")
        if all(line.startswith(indentation) for line in lines):
            body = "\n".join([*(line[len(indentation) :] for line in lines), last_line])
    return body if indented else body + indentation, closing.end()


class _Parser:
    """A recursive-descent parser, limited to `MAX_DEPTH` levels."""

    def __init__(self, text: str, in_order: bool) -> None:
        self._text = text
        self._in_order = in_order
        self._tokens = _tokenize(text)
        self._next = next(self._tokens)

    def parse(self) -> dict[str, Any]:
        """Parse the whole text."""
        return self._parse_body("end", 1)

    def _advance(self) -> _Token:
        token = self._next
        if token.kind != "end":
            self._next = next(self._tokens)
        return token

    def _fail_expected(self, expected: str) -> NoReturn:
        _fail(self._text, self._next.at, f"expected {expected}, found {self._next}")

    def _parse_body(self, end: str, depth: int) -> dict[str, Any]:
        """Parse items up to the token that ends them."""
        if depth > MAX_DEPTH:
            _fail(self._text, self._next.at, f"nested more than {MAX_DEPTH} levels deep")
        body: dict[str, Any] = {}
        while self._next.kind != end:
            self._parse_item(body, depth)
            if self._next.kind == ",":
                self._advance()
        self._advance()
        return body

    def _parse_item(self, body: dict[str, Any], depth: int) -> None:
        if self._next.kind not in ("name", "text"):
            self._fail_expected("a key")
        key = str(self._advance().value)
        labels: list[str] = []
        while self._next.kind in ("name", "text"):
            if depth + len(labels) >= MAX_DEPTH:
                _fail(self._text, self._next.at, f"nested more than {MAX_DEPTH} levels deep")
            labels.append(str(self._advance().value))
        if self._next.kind == "=" and not labels:
            self._advance()
            value = self._parse_value(depth)
        elif self._next.kind == "{":
            value = self._parse_value(depth + len(labels))
        else:
            self._fail_expected("'{' after the labels" if labels else f"'=' or '{{' after the key {key!r}")
        _merge_value(body, [key, *labels], value, self._in_order)

    def _parse_value(self, depth: int) -> Any:
        token = self._next
        if token.kind == "{":
            self._advance()
            return self._parse_body("}", depth + 1)
        if token.kind == "[":
            self._advance()
            return self._parse_list(depth + 1)
        if token.kind in ("text", "number") or token.value in ("true", "false"):
            self._advance()
            return token.value == "true" if token.kind == "name" else token.value
        return self._fail_expected("a value")

    def _parse_list(self, depth: int) -> list[Any]:
        if depth > MAX_DEPTH:
            _fail(self._text, self._next.at, f"nested more than {MAX_DEPTH} levels deep")
        items: list[Any] = []
        while self._next.kind != "]":
            if self._next.kind == ",":
                self._advance()
                continue
            items.append(self._parse_value(depth))
            if self._next.kind not in (",", "]"):
                self._fail_expected("',' or ']' in the list")
        self._advance()
        return items


def _merge_value(body: dict[str, Any], path: list[str], value: Any, in_order: bool) -> None:
    """Merge a value into whatever is already stored under its key and labels."""
    key, *labels = path
    existing = body.get(key)
    if labels and isinstance(existing, dict):
        _merge_value(existing, labels, value, in_order)
        return
    for label in reversed(labels):
        value = {label: value}
    is_plain = not (isinstance(existing, dict | list) or isinstance(value, dict | list))
    if in_order and is_plain:
        body.pop(key, None)
    if value is None:
        body.setdefault(key, None)
    elif existing is None or is_plain:
        body[key] = value
    else:
        # Values of other types are preserved, too: validation later rejects them by name.
        if not isinstance(existing, list):
            existing = body[key] = [existing]
        existing.extend(value if isinstance(value, list) else [value])
