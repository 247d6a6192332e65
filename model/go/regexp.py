"""Regular expressions with Go's syntax, semantics and error texts, by RE2.

Patterns come from untrusted requests, so matching takes linear time whatever the pattern (Python's own engine can
take years), and the memory of a pattern's program and states is bounded.
"""

import functools
import re

MAX_LENGTH = 1000
MAX_MEMORY = 512 << 10
"""Maximum bytes of one pattern, including its states during matching."""
CACHE_SIZE = 128
"""Compiled patterns in the cache."""
_GO_MESSAGES = {
    "missing )": "missing closing )",
    "missing ]": "missing closing ]",
    "no argument for repetition operator": "missing argument to repetition operator",
    "bad repetition operator": "invalid nested repetition operator",
    "invalid repetition size": "invalid repeat count",
    "bad repetition size": "invalid repeat count",
    "trailing \\": "trailing backslash at end of expression",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid named capture group": "invalid named capture",
    "pattern too large - compile failed": "expression too large",
}
"""Maps RE2's error messages to Go's."""
_RE2_ERROR = re.compile(r"(missing \)|unexpected \)|missing \]|[^:]+)(?:: (.*))?", re.DOTALL)


class RegexpError(ValueError):
    """An invalid regular expression; the text is Go's."""


class Regexp:
    """A compiled pattern. Strings may hold bytes that are not UTF-8, as surrogates."""

    __slots__ = ("_compiled",)

    def __init__(self, pattern: str) -> None:
        if len(pattern) > MAX_LENGTH:
            raise RegexpError("error parsing regexp: expression is too long")
        import re2  # 2 MB, which most agents never need.

        options = re2.Options()
        options.max_mem = MAX_MEMORY
        options.log_errors = False
        try:
            self._compiled = re2.compile(_encode(pattern), options)
        except re2.error as error:
            raise RegexpError(_go_error(error, pattern)) from None

    def matches(self, text: str) -> bool:
        """Return whether the pattern matches anywhere in a string."""
        return self._compiled.search(_encode(text)) is not None

    def groups(self, text: str) -> tuple[str, ...]:
        """Return the first match and its groups ("" for those that did not match); () without a match."""
        match = self._compiled.search(_encode(text))
        if match is None:
            return ()
        return tuple((part or b"").decode("utf-8", "surrogateescape") for part in (match[0], *match.groups()))


@functools.lru_cache(maxsize=CACHE_SIZE)
def compile_regexp(pattern: str) -> Regexp:
    """Compile a pattern of Go's syntax. Raises RegexpError."""
    return Regexp(pattern)


def _encode(text: str) -> bytes:
    """Encode as UTF-8; a lone surrogate that stands for no byte becomes `?`, which can only come from a JSON
    escape.
    """
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        return text.encode("utf-8", "replace")


def _go_error(error: Exception, pattern: str) -> str:
    raw_message = error.args[0] if error.args else ""
    text = raw_message.decode("utf-8", "replace") if isinstance(raw_message, bytes) else str(raw_message)
    match = _RE2_ERROR.fullmatch(text)
    problem, detail = (match[1], match[2]) if match else (text, None)
    if problem == "expression too large" or problem.startswith("pattern too large"):
        return "error parsing regexp: expression too large"
    quoted_part = detail if detail is not None else "" if problem.startswith("trailing") else pattern
    return f"error parsing regexp: {_GO_MESSAGES.get(problem, problem)}: `{quoted_part}`"
