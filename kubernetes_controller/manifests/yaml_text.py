"""Writes readable YAML: in the given order, with comments.

Parts may depend on a condition, or be repeated. That is evaluated here, or left to Helm as an `Expression` or a
`Loop`: so the manifests and the chart are the same text.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

T = TypeVar("T")

_PLAIN_SCALAR = re.compile(r"[A-Za-z/][A-Za-z0-9_./ (),-]*[A-Za-z0-9)]|[A-Za-z]")
_RESERVED_WORD = re.compile(r"(?i)true|false|yes|no|on|off|null|y|n")
_MAX_INLINE_LIST = 60
"""Maximum characters in a single-line list."""


class Commented(NamedTuple):
    """A value with a comment above it."""

    comment: str
    value: Any


class Expression(NamedTuple):
    """An expression in Helm's template language."""

    text: str

    def __str__(self) -> str:
        return f"{{{{ {self.text} }}}}"


Condition = bool | Expression


class Conditional(NamedTuple):
    """A part that depends on a condition, with an optional alternative."""

    condition: Condition
    value: Any
    otherwise: Any = None

    def or_else(self, default: Any) -> "Conditional":
        """Return the part with an alternative."""
        return self._replace(otherwise=default)


UNSET = Conditional(False, None)
"""A part that only the chart's values can set."""


class Loop(NamedTuple, Generic[T]):
    """A list that only Helm can expand: the actions that open its `range`, and an item template."""

    actions: tuple[str, ...]
    item: T

    def lines(self) -> Iterator[str]:
        """Yield the lines that begin the loop."""
        return (f"{{{{- {action} }}}}" for action in self.actions)


def items_for(items: tuple[T, ...] | Loop[T], compose: Callable[[T], Any]) -> list[Any]:
    """Return one list item for each of `items`."""
    return [Loop(items.actions, compose(items.item))] if isinstance(items, Loop) else list(map(compose, items))


def entries_of(mapping: Expression | None) -> dict[Any, Any]:
    """Return the entries of one of Helm's mappings of strings, to be merged into another mapping."""
    if mapping is None:
        return {}
    loop = Loop((f"range $name, $text := {mapping.text}",), Expression("toJson (toString $text)"))
    return {Expression("toJson $name"): loop}


def documents_for(items: tuple[T, ...] | Loop[T], compose: Callable[[T], Iterable[str]]) -> Iterator[str]:
    """Yield documents for each of `items`."""
    if isinstance(items, Loop):
        yield from (f"{line}\n" for line in items.lines())
        yield from compose(items.item)
        yield "{{- end }}\n"
    else:
        for item in items:
            yield from compose(item)


def documents_if(condition: Condition, documents: Iterable[str]) -> Iterator[str]:
    """Yield documents that depend on a condition."""
    if isinstance(condition, Expression):
        yield f"{{{{- if {condition.text} }}}}\n"
        yield from documents
        yield "{{- end }}\n"
    elif condition:
        yield from documents


def _conditional_lines(part: Conditional, lines: Callable[[Any], Iterator[str]]) -> Iterator[str]:
    """Yield the lines of a conditional part."""
    if not isinstance(part.condition, Expression):
        chosen = part.value if part.condition else part.otherwise
        yield from lines(chosen) if chosen is not None else ()
        return
    yield f"{{{{- if {part.condition.text} }}}}"
    yield from lines(part.value)
    if part.otherwise is not None:
        yield "{{- else }}"
        yield from lines(part.otherwise)
    yield "{{- end }}"


def document(comment: str, value: Mapping[str, Any]) -> str:
    """Return one document, with a comment at its head."""
    return "\n".join(("---", *_comment(comment), *_lines(value))) + "\n"


def _comment(text: str) -> Iterator[str]:
    for line in text.splitlines():
        yield f"# {line}".rstrip()


def _lines(value: Any) -> Iterator[str]:
    """Yield the lines of a value, without indentation."""
    if isinstance(value, Mapping) and value:
        for key, item in value.items():
            yield from _entry_lines(f"{_scalar(key)}:", item)
    elif isinstance(value, Sequence) and not isinstance(value, str | Expression) and value:
        for item in value:
            if isinstance(item, Loop):
                yield from (*item.lines(), *_lines([item.item]), "{{- end }}")
            else:
                yield from _conditional_lines(item, _item_lines) if isinstance(item, Conditional) else _item_lines(item)
    else:
        yield _scalar(value)


def _entry_lines(head: str, item: Any) -> Iterator[str]:
    if isinstance(item, Conditional):
        yield from _conditional_lines(item, lambda chosen: _entry_lines(head, chosen))
        return
    if isinstance(item, Loop):
        yield from (*item.lines(), *_entry_lines(head, item.item), "{{- end }}")
        return
    if isinstance(item, Commented):
        yield from _comment(item.comment)
        item = item.value
    if isinstance(item, str) and "\n" in item.rstrip("\n") and item.endswith("\n"):
        yield f"{head} |"
        yield from (f"  {line}" for line in item.splitlines())
    elif short := _inline_list(item):
        yield f"{head} {short}"
    elif isinstance(item, (Mapping, Sequence)) and not isinstance(item, str | Expression) and item:
        yield head
        yield from (f"  {line}" for line in _lines(item))
    else:
        yield f"{head} {_scalar(item)}"


def _inline_list(item: Any) -> str:
    """Return a list of a few words in one line; "" for any other value."""
    if (
        not isinstance(item, Sequence)
        or isinstance(item, str | Expression)
        or not all(isinstance(word, str) for word in item)
    ):
        return ""
    words = [f'"{word}"' if "," in word and _PLAIN_SCALAR.fullmatch(word) else _scalar(word) for word in item]
    text = f"[{', '.join(words)}]"
    return text if len(text) <= _MAX_INLINE_LIST and item else ""


def _item_lines(item: Any) -> Iterator[str]:
    if isinstance(item, Commented):
        yield from _comment(item.comment)
        item = item.value
    first = True
    for line in _lines(item):
        yield f"- {line}" if first else f"  {line}"
        first = False


def _scalar(value: Any) -> str:
    """Return a scalar, quoted unless it is unambiguous as is; JSON is valid YAML."""
    if (
        isinstance(value, str)
        and _PLAIN_SCALAR.fullmatch(value)
        and not _RESERVED_WORD.fullmatch(value)
        and ": " not in value
    ):
        return value
    if isinstance(value, str):
        return f'"{"".join(map(_escape_character, value))}"'
    return str(value) if isinstance(value, Expression) else json.dumps(value)


def _escape_character(character: str) -> str:
    """Escape a character between double quotes."""
    if character in '"\\':
        return "\\" + character
    if character == "\n":
        return "\\n"
    if " " <= character <= "~":
        return character
    return f"\\u{ord(character):04x}" if ord(character) < 1 << 16 else f"\\U{ord(character):08x}"
