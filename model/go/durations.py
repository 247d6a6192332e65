"""Go's durations: integers of nanoseconds, and strings such as `1h2m3.5s`.

Source: the documented grammar of Go's `time.ParseDuration` and the output of `Duration.String`.
"""

import re

NANOSECOND = 1
MICROSECOND = 1_000
MILLISECOND = 1_000_000
SECOND = 1_000_000_000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE

_UNITS = {
    "ns": NANOSECOND,
    "us": MICROSECOND,
    "µs": MICROSECOND,  # micro sign
    "μs": MICROSECOND,  # Greek mu
    "ms": MILLISECOND,
    "s": SECOND,
    "m": MINUTE,
    "h": HOUR,
}
_PART = re.compile(r"(\d*)(?:\.(\d*))?([^\d.]*)", re.ASCII)
_LIMIT = 1 << 63
_MAX_LENGTH = 4096


_HINT = 'it must be numbers with units, such as "10s" or "1h30m"'


class DurationError(ValueError):
    """An invalid duration; the message is Go's."""


def parse_duration(text: str) -> int:
    """Return the nanoseconds of a string such as `300ms` or `-1.5h`; raises DurationError."""
    remaining = text
    negative = remaining[:1] == "-"
    if remaining[:1] in ("-", "+"):
        remaining = remaining[1:]
    if remaining == "0":
        return 0
    if not remaining or len(text) > _MAX_LENGTH:
        raise _invalid(text)
    total = 0
    while remaining:
        match = _PART.match(remaining)
        assert match is not None
        whole, fraction, unit = match[1], match[2], match[3]
        if not whole and not fraction:
            raise _invalid(text)
        if not unit:
            raise DurationError(f"time: missing unit in duration {_quote(text)}")
        scale = _UNITS.get(unit)
        if scale is None:
            raise DurationError(f"time: unknown unit {_quote(unit)} in duration {_quote(text)}")
        total += int(whole or "0") * scale
        if fraction:
            total += _fraction_nanoseconds(scale, fraction)
        if total > _LIMIT or (total == _LIMIT and not negative):
            raise _invalid(text)
        remaining = remaining[match.end() :]
    return -total if negative else total


def _invalid(text: str) -> DurationError:
    return DurationError(f"time: invalid duration {_quote(text)}")


def add_duration_hint(problem: str) -> str:
    """Append the duration syntax to an error about a duration, as Go's message does not explain it."""
    return f"{problem}; {_HINT}" if ' duration "' in problem and _HINT not in problem else problem


def _fraction_nanoseconds(unit: int, fraction: str) -> int:
    """Return the nanoseconds of the digits after the decimal point.

    Computed as in Go: with floats, using as many digits as fit in 63 bits.
    """
    value, scale = 0, 1.0
    for digit in fraction:
        next_value = value * 10 + int(digit)
        if value > (_LIMIT - 1) // 10 or next_value > _LIMIT:
            break
        value, scale = next_value, scale * 10
    return int(float(value) * (float(unit) / scale))


def format_duration(nanoseconds: int) -> str:
    """Format a duration as Go does: `1h0m0s`, `1.5s`, `150ms`, `0s`."""
    if nanoseconds == 0:
        return "0s"
    sign = "-" if nanoseconds < 0 else ""
    value = abs(nanoseconds)
    if value < MICROSECOND:
        return f"{sign}{value}ns"
    if value < MILLISECOND:
        return f"{sign}{_decimal(value, MICROSECOND)}µs"
    if value < SECOND:
        return f"{sign}{_decimal(value, MILLISECOND)}ms"
    minutes, remainder = divmod(value, MINUTE)
    hours, minutes = divmod(minutes, 60)
    text = f"{_decimal(remainder, SECOND)}s"
    if hours:
        return f"{sign}{hours}h{minutes}m{text}"
    return f"{sign}{minutes}m{text}" if minutes else sign + text


def _decimal(value: int, unit: int) -> str:
    whole, remainder = divmod(value, unit)
    if not remainder:
        return str(whole)
    digits = len(str(unit)) - 1
    return f"{whole}.{remainder:0{digits}d}".rstrip("0")


def _quote(text: str) -> str:
    escaped = (
        f"\\{letter}"
        if letter in '"\\'
        else letter
        if " " <= letter < "\x80"
        else "".join(f"\\x{byte:02x}" for byte in letter.encode("utf-8", "surrogateescape"))
        for letter in text
    )
    return f'"{"".join(escaped)}"'
