"""Prevents untrusted text from controlling the terminal: names, check output and errors are escaped.

All command output passes through `escape_output`, even when piped, since pipes often end at a terminal. It lets line
breaks through, so single-line text also needs `printable`. Raw values go to the stream's `buffer`.
"""

import contextlib
import os
import re
import sys
from collections.abc import Iterator
from typing import Any, TextIO, cast

_INVISIBLE = "\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ud800-\udfff\ufeff"
"""DEL and C1, bidirectional and other format controls, line separators, and bytes that were not UTF-8."""
_OWN = os.urandom(12).hex()
"""Follows the ESC of lictor's own control sequences until they are written. Other text cannot guess it."""
_IN_LINE = re.compile(f"[\x00-\x1f{_INVISIBLE}](?!{_OWN})")
_IN_TEXT = re.compile(f"[\x00-\x08\x0b\x0c\x0e-\x1f{_INVISIBLE}](?!{_OWN})|\r(?!\n)")
_OWN_SEQUENCE = re.compile(f"\x1b{_OWN}\\[[0-9;]*[A-Za-z]")


def _escape(match: re.Match[str]) -> str:
    """Return a character's escape sequence. For characters that may occur in JSON, it is the equivalent JSON escape."""
    character = match[0]
    return repr(character)[1:-1] if character < " " else f"\\u{ord(character):04x}"


def printable(text: str) -> str:
    """Return text for one line or cell, with all control characters escaped."""
    return _IN_LINE.sub(_escape, text)


def printable_lines(text: str) -> str:
    """Return text with all control characters escaped, except line breaks and tabs."""
    return _IN_TEXT.sub(_escape, text)


def control_sequence(code: str) -> str:
    """Return a control sequence, such as `1m` for bold, that is not escaped. See `accepts_control`."""
    return f"\x1b{_OWN}[{code}"


def accepts_control(stream: TextIO) -> bool:
    """Return whether a stream of `escape_output` ends at a terminal that understands control sequences."""
    return isinstance(stream, _EscapingStream) and stream.isatty() and os.environ.get("TERM") != "dumb"


def visible_length(text: str) -> int:
    """Return the number of characters in a text, without those of `control_sequence`."""
    return len(_OWN_SEQUENCE.sub("", text) if "\x1b" in text else text)


def shorten(text: str, width: int) -> str:
    """Return at most `width` characters; an ellipsis marks the cut."""
    return text if len(text) <= width else f"{text[: width - 1]}…"


class _EscapingStream:
    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        self._stream.write(printable_lines(text).replace(_OWN, ""))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextlib.contextmanager
def escape_output() -> Iterator[None]:
    """Escape the control characters in all text that is written to standard output and standard error."""
    stdout, stderr = (cast(TextIO, _EscapingStream(stream)) for stream in (sys.stdout, sys.stderr))
    with contextlib.redirect_stdout(stdout), contextlib.redirect_stderr(stderr):
        yield
