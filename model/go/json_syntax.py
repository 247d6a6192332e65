"""Explains invalid JSON with the errors of Go's decoder. Pure.

The parser proper is msgspec's, whose errors are its own; this scans a rejected text once more, like Go's scanner:
byte by byte, with the expected token at each.
"""

_SPACE = b" \t\r\n"
_DIGITS = b"0123456789"
_HEX = b"0123456789abcdefABCDEF"
_LITERALS = {ord("t"): b"true", ord("f"): b"false", ord("n"): b"null"}
_VALUE = "looking for beginning of value"
_KEY = "looking for beginning of object key string"


class _SyntaxError(Exception):
    """The text ends too early (`place` is None), or a byte is invalid at that position."""

    def __init__(self, place: int | None, where: str = "") -> None:
        super().__init__(where)
        self.place = place
        self.where = where


def syntax_error(raw: bytes) -> str:
    """Return Go's error for a body that is not JSON; "" when its first value is well formed."""
    if not raw.strip(_SPACE):
        return "EOF"
    try:
        _scan_value(raw)
    except _SyntaxError as problem:
        if problem.place is None:
            return "unexpected EOF"
        return f"invalid character {quote_byte(raw[problem.place])} {problem.where}"
    return ""


def quote_byte(byte: int) -> str:
    """Return a byte as Go's errors show it."""
    simple = {39: "\\'", 34: '"', 92: "\\\\", 7: "\\a", 8: "\\b", 9: "\\t", 10: "\\n", 11: "\\v", 12: "\\f", 13: "\\r"}
    if byte in simple:
        return f"'{simple[byte]}'"
    character = chr(byte)
    if character.isprintable():
        return f"'{character}'"
    return f"'\\x{byte:02x}'" if byte < 128 else f"'\\u{byte:04x}'"


def _scan_value(raw: bytes) -> None:
    """Scan the first value. An explicit stack of open brackets replaces recursion, so depth costs nothing."""
    open_brackets: list[int] = []
    position = _skip_space(raw, 0)
    while True:
        opening = raw[position] if position < len(raw) else None
        if opening in (ord("{"), ord("[")):
            closing = ord("}") if opening == ord("{") else ord("]")
            position = _skip_space(raw, position + 1)
            if _byte_at(raw, position) != closing:
                open_brackets.append(closing)
                position = _skip_key(raw, position) if closing == ord("}") else position
                continue
            position += 1
        else:
            position = _skip_scalar(raw, position)
        while open_brackets:
            position = _skip_space(raw, position)
            closing = open_brackets[-1]
            next_byte = _byte_at(raw, position)
            if next_byte == ord(","):
                position = _skip_space(raw, position + 1)
                position = _skip_key(raw, position) if closing == ord("}") else position
                break
            if next_byte != closing:
                raise _SyntaxError(
                    position, "after object key:value pair" if closing == ord("}") else "after array element"
                )
            open_brackets.pop()
            position += 1
        else:
            return


def _byte_at(raw: bytes, position: int) -> int:
    if position >= len(raw):
        raise _SyntaxError(None)
    return raw[position]


def _skip_space(raw: bytes, position: int) -> int:
    while position < len(raw) and raw[position] in _SPACE:
        position += 1
    return position


def _skip_key(raw: bytes, position: int) -> int:
    """Return the position after a key, its colon, and the space after it."""
    if _byte_at(raw, position) != ord('"'):
        raise _SyntaxError(position, _KEY)
    position = _skip_space(raw, _skip_string(raw, position + 1))
    if _byte_at(raw, position) != ord(":"):
        raise _SyntaxError(position, "after object key")
    return _skip_space(raw, position + 1)


def _skip_scalar(raw: bytes, position: int) -> int:
    """Return the position after a value that is not an object or array."""
    first = _byte_at(raw, position)
    if first == ord('"'):
        return _skip_string(raw, position + 1)
    if first in _LITERALS:
        return _skip_literal(raw, position, _LITERALS[first])
    if first == ord("-") or first in _DIGITS:
        return _skip_number(raw, position)
    raise _SyntaxError(position, _VALUE)


def _skip_literal(raw: bytes, position: int, word: bytes) -> int:
    for offset, expected in enumerate(word):
        if _byte_at(raw, position + offset) != expected:
            raise _SyntaxError(position + offset, f"in literal {word.decode()} (expecting '{chr(expected)}')")
    return position + len(word)


def _skip_string(raw: bytes, position: int) -> int:
    while True:
        byte = _byte_at(raw, position)
        if byte == ord('"'):
            return position + 1
        if byte < 32:
            raise _SyntaxError(position, "in string literal")
        position += 1
        if byte != ord("\\"):
            continue
        escape = _byte_at(raw, position)
        if escape == ord("u"):
            for digit_position in range(position + 1, position + 5):
                if _byte_at(raw, digit_position) not in _HEX:
                    raise _SyntaxError(digit_position, "in \\u hexadecimal character escape")
            position += 4
        elif escape not in b'bfnrt\\/"':
            raise _SyntaxError(position, "in string escape code")
        position += 1


def _skip_digits(raw: bytes, position: int, where: str) -> int:
    if _byte_at(raw, position) not in _DIGITS:
        raise _SyntaxError(position, where)
    while position < len(raw) and raw[position] in _DIGITS:
        position += 1
    return position


def _skip_number(raw: bytes, position: int) -> int:
    if raw[position] == ord("-"):
        position += 1
    if _byte_at(raw, position) == ord("0"):
        position += 1
    else:
        position = _skip_digits(raw, position, "in numeric literal")
    if position < len(raw) and raw[position] == ord("."):
        position = _skip_digits(raw, position + 1, "after decimal point in numeric literal")
    if position < len(raw) and raw[position] in b"eE":
        position += 1
        if position < len(raw) and raw[position] in b"+-":
            position += 1
        position = _skip_digits(raw, position, "in exponent of numeric literal")
    return position
