"""Parses YAML to plain dicts, lists, strings, numbers and booleans, with the line of every value.

Unquoted words are read as in YAML 1.2: `yes`, `on` and `12:30` are strings, only `true` and `false` are booleans.
Size, depth and the number of values are bounded, including values repeated by aliases. Errors give the position.
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

MAX_YAML = 16 << 20
"""Maximum length of a text, in characters."""
MAX_DEPTH = 64
MAX_VALUES = 200_000
"""Maximum values in one text; aliases count each time."""

_WHOLE = re.compile(r"[-+]?[0-9]{1,100}")
_PREFIXED = re.compile(r"0x[0-9a-fA-F]{1,16}|0o[0-7]{1,22}")
_FRACTION = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]{1,4})?")
_BOOLEANS = {"true": True, "True": True, "TRUE": True, "false": False, "False": False, "FALSE": False}
_NULLS = ("", "~", "null", "Null", "NULL")


class YamlError(ValueError):
    """Invalid or oversized YAML; the message gives the position."""


class YamlDocument(NamedTuple):
    """One document of a text: its value, and the line of each field by its path, such as `spec.http[0].route`."""

    value: Any
    lines: dict[str, int]

    def line_of(self, path: str) -> int:
        """Return the line of a field, or of its nearest existing parent."""
        while path and path not in self.lines:
            path = path[: max(path.rfind("."), path.rfind("["), 0)]
        return self.lines[path]


def parse_yaml(text: str) -> list[YamlDocument]:
    """Parse the documents of a text, without empty ones. Raises YamlError."""
    import yaml

    if len(text) > MAX_YAML:
        raise YamlError(f"the text has {len(text)} characters; the limit is {MAX_YAML}")
    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    constructor = _Constructor()
    try:
        documents = [constructor.construct_document(node) for node in yaml.compose_all(text, Loader=loader)]
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        location = f"line {mark.line + 1}, column {mark.column + 1}: " if mark is not None else ""
        raise YamlError(f"{location}{error.problem or error.context}") from None
    except yaml.YAMLError as error:
        raise YamlError(str(error).splitlines()[0]) from None
    except RecursionError:
        raise YamlError("nested too deeply") from None
    return [document for document in documents if document.value is not None]


class _Constructor:
    """Converts nodes to values, and counts them."""

    def __init__(self) -> None:
        self._remaining = MAX_VALUES
        self._lines: dict[str, int] = {}

    def construct_document(self, node: Any) -> YamlDocument:
        self._lines = {"": node.start_mark.line + 1}
        return YamlDocument(self._construct(node, "", 1), self._lines)

    def _construct(self, node: Any, path: str, depth: int) -> Any:
        self._remaining -= 1
        if self._remaining < 0:
            raise YamlError(f"there are more than {MAX_VALUES} values")
        if depth > MAX_DEPTH:
            raise _error_at(node, "nested too deeply")
        if node.id == "scalar":
            return node.value if node.style else _parse_scalar(node.value)
        if node.id == "sequence":
            items = []
            for number, item in enumerate(node.value):
                self._lines[f"{path}[{number}]"] = item.start_mark.line + 1
                items.append(self._construct(item, f"{path}[{number}]", depth + 1))
            return items
        return self._construct_mapping(node, path, depth)

    def _construct_mapping(self, node: Any, path: str, depth: int) -> dict[str, Any]:
        mapping: dict[str, Any] = {}
        inherited: dict[str, Any] = {}
        for key, value_node in node.value:
            if key.id != "scalar":
                raise _error_at(key, "a key must be a string")
            if key.value == "<<" and not key.style:
                for other in self._merge_sources(value_node, path, depth):
                    inherited = {**other, **inherited}
                continue
            if key.value in mapping:
                raise _error_at(key, f"the key {key.value[:64]!r} appears twice")
            inner = f"{path}.{key.value}" if path else key.value
            self._lines[inner] = key.start_mark.line + 1
            mapping[key.value] = self._construct(value_node, inner, depth + 1)
        return {**inherited, **mapping}

    def _merge_sources(self, node: Any, path: str, depth: int) -> Iterator[dict[str, Any]]:
        """Yield the mappings that `<<` refers to."""
        for source in node.value if node.id == "sequence" else [node]:
            if source.id != "mapping":
                raise _error_at(source, "<< needs a mapping")
            yield self._construct(source, path, depth + 1)


def _error_at(node: Any, problem: str) -> YamlError:
    mark = node.start_mark
    return YamlError(f"line {mark.line + 1}, column {mark.column + 1}: {problem}")


def _parse_scalar(text: str) -> Any:
    """Convert an unquoted word to its value."""
    if text in _NULLS:
        return None
    if text in _BOOLEANS:
        return _BOOLEANS[text]
    if _WHOLE.fullmatch(text):
        return int(text)
    if _PREFIXED.fullmatch(text):
        return int(text, 0)
    if _FRACTION.fullmatch(text):
        return float(text)
    return text
