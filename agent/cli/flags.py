"""Parses flags as Go does (`-flag value`, `-flag=value`, `--flag`, `-flag=false`), but also after arguments."""

from collections.abc import Callable, Sequence
from typing import Any

from agent.cli.command import FORMAT, JSON_FORMAT, Flag
from agent.cli.errors import CommandError
from model.go.booleans import BOOLEANS, TRUE

HELP = ("h", "help")
_HELP_IN_DATA = ("-h", "-help", "--help")
"""The spellings that request the help even in the place of data."""


class UsageError(Exception):
    """The command line is invalid; the text is the reason. An empty text requests the help."""


class Flags:
    """Parsed flags by name, and the arguments after them."""

    def __init__(self, values: dict[str, Any], arguments: list[str], words: list[str]) -> None:
        self.values = values
        self.arguments = arguments
        self.words = words

    def __getitem__(self, name: str) -> Any:
        return self.values[name]


def parse(
    words: list[str], definitions: tuple[Flag, ...], child: bool = False, mixed: bool = False, names: Sequence[str] = ()
) -> Flags:
    """Split words into flags and arguments; `child`, `mixed` and `names` are those of the `Command`.

    After the first argument, only the command's own flags are flags: a value such as -5 is an argument, as in Go.
    Raises UsageError for unknown flags, invalid values, and a flag where `names` expects "data".
    """
    by_name = {flag.name: flag for flag in definitions}
    values = default_values(definitions)
    remaining = list(words)
    arguments: list[str] = []
    while remaining and not (child and arguments):
        word = remaining.pop(0)
        if word == "--" and (remaining or mixed or not arguments):
            break
        name, has_value, value = word.removeprefix("-").removeprefix("-").partition("=")
        may_be_data = bool(arguments) and "data" in names[len(arguments) : len(arguments) + 1]
        is_known = name in by_name or (word in _HELP_IN_DATA if may_be_data else name in HELP)
        if not word.startswith("-") or word == "-" or (arguments and not mixed and not is_known):
            arguments.append(word)
            continue
        if may_be_data and name in by_name:
            raise UsageError(
                f"{word} may be a flag or the data: put flags first, and -- before data that begins with -"
            )
        if not name or name.startswith("-"):
            raise UsageError(f"bad flag syntax: {word}")
        flag = by_name.get(name)
        if flag is None:
            if name in HELP:
                raise UsageError("")
            from model.suggestion import suggest

            raise UsageError(f"flag provided but not defined: -{name}{suggest(name, by_name, '-')}")
        if flag.kind == "bool":
            if has_value and value not in BOOLEANS:
                raise UsageError(f'invalid boolean value "{value}" for -{name}: parse error')
            values[name] = not has_value or value in TRUE
            continue
        if not has_value:
            if not remaining:
                raise UsageError(f"flag needs an argument: -{name}")
            value = remaining.pop(0)
        _set_value(flag, value, values)
    return Flags(values, arguments + remaining, list(words))


def default_values(definitions: tuple[Flag, ...]) -> dict[str, Any]:
    """Return the values of flags that are not set."""
    empty: dict[str, Callable[[], Any]] = {"list": list, "map": dict}
    return {flag.name: empty[flag.kind]() if flag.kind in empty else flag.default for flag in definitions}


def _set_value(flag: Flag, value: str, values: dict[str, Any]) -> None:
    """Parse and store the value of one flag. Raises UsageError."""
    try:
        if flag.kind == "list":
            values[flag.name].append(value)
        elif flag.kind == "map":
            key, equals, item = value.partition("=")
            if not equals:
                raise ValueError(f"missing '=' in {value!r}, it must be key=value")
            values[flag.name][key] = item
        else:
            values[flag.name] = _PARSERS[flag.kind](value)
    except ValueError as error:
        from model.go.durations import add_duration_hint

        problem = add_duration_hint(str(error))
        raise UsageError(f'invalid value "{value}" for flag -{flag.name}: {problem}') from None


def _parse_int(text: str, limit: int = 1 << 63) -> int:
    """Parse an integer as Go does: decimal, or with 0x, 0o, 0b or a leading 0 in another base."""
    digits = text[1:] if text[:1] in ("+", "-") else text
    old_octal = digits[:1] == "0" and digits.replace("_", "").isdigit()
    if len(text) > 80 or not digits[:1].isdigit() or not digits.isascii():
        raise ValueError("parse error")
    try:
        number = int(text, 8 if old_octal else 0)
    except ValueError:
        raise ValueError("parse error") from None
    if not -limit <= number < limit:
        raise ValueError("value out of range")
    return number


def _parse_count(text: str) -> int:
    if text[:1] in ("+", "-"):
        raise ValueError("parse error")
    return _parse_int(text, 1 << 64)


def _parse_duration(text: str) -> int:
    from model.go.durations import parse_duration

    return parse_duration(text)


_PARSERS: dict[str, Callable[[str], Any]] = {
    "int": _parse_int,
    "count": _parse_count,
    "duration": _parse_duration,
    "text": str,
}
"""The parsers of flags' values; all raise ValueError."""


def limit_arguments(flags: Flags, allowed: int = 0, prefix: str = "") -> None:
    """Raise CommandError, whose text begins with `prefix`, if there are more arguments than allowed."""
    if len(flags.arguments) > allowed:
        raise CommandError(f"{prefix}Too many arguments (expected {allowed}, got {len(flags.arguments)})")


def check_format(flags: Flags, definitions: tuple[Flag, ...] = (FORMAT,)) -> None:
    """Convert the value of -format, if the command has it, to lower case. Raises CommandError for an unknown format."""
    for flag in {FORMAT, JSON_FORMAT}.intersection(definitions):
        formats = flag.names.strip("|").split("|")
        if flags["format"].lower() not in formats:
            raise CommandError(f'Invalid format "{flags["format"]}": must be {" or ".join(formats)}')
        flags.values["format"] = flags["format"].lower()


def read_size(flags: Flags, name: str) -> int:
    """Return the bytes in a flag such as `16MB`. Raises CommandError."""
    import re

    size = re.fullmatch(r"([0-9]{1,12})(?:([KMG])I?)?B?", flags[name].upper())
    if size is None:
        raise CommandError(f"-{name} must be a size such as 16MB, or 0, not {flags[name]!r}")
    return int(size[1]) << {None: 0, "K": 10, "M": 20, "G": 30}[size[2]]
