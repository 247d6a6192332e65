"""Reads files with configuration entries, and with documents that translate to entries."""

import contextlib
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from agent.cli.errors import CommandError
from model.go.errors import go_text
from model.parsers.config_json import HclError, decode_text, parse_json_text
from model.parsers.hcl import parse_hcl
from model.parsers.yaml_text import YamlError, parse_yaml

MAX_INPUT = 1 << 24
"""Maximum file size in bytes."""
EXTENSIONS = (".hcl", ".json", ".yaml", ".yml")
"""The extensions of files in a directory that are read."""
_YAML = re.compile(r"(?:[ \t\r]*(?:#.*)?\n)*[ \t]*(---|\[|- |[A-Za-z]+:\s|\{(?s:.*)\n---)")
"""Matches the start of YAML, of a JSON list, or of JSON objects separated by `---`; none is valid HCL."""


class SourceDocument(NamedTuple):
    """A document of a file. `line_of` returns the line of a field; None for HCL and JSON."""

    file: str
    value: Any
    line_of: Callable[[str], int] | None = None

    @property
    def is_entry(self) -> bool:
        """Whether it is a configuration entry, not a document that translates to entries."""
        return isinstance(self.value, dict) and "apiVersion" not in self.value

    def locate(self, field: str = "") -> str:
        """Return the location of a field as `FILE:LINE`."""
        return self.file if self.line_of is None else f"{self.file}:{self.line_of(field)}"

    def child(self, path: str, value: Any) -> "SourceDocument":
        """Return a document nested in this one."""
        find = self.line_of
        return self._replace(
            value=value,
            line_of=None if find is None else lambda field: find(f"{path}.{field}" if field else path),
        )


def read_text(name: str) -> str:
    """Read a file, or standard input for "-". Raises CommandError."""
    try:
        if name == "-":
            raw = sys.stdin.buffer.read(MAX_INPUT + 1)
        else:
            with Path(name).open("rb") as file:
                raw = file.read(MAX_INPUT + 1)
        if len(raw) > MAX_INPUT:
            raise CommandError(f"Failed to load {name}: it is larger than {MAX_INPUT} bytes")
        return decode_text(raw)
    except (OSError, ValueError) as error:
        raise CommandError(f"Failed to load {name}: {go_text(error)}") from None


def read_documents(name: str) -> list[SourceDocument]:
    """Read the documents of a file (HCL, JSON or YAML). Raises CommandError."""
    text = read_text(name)
    try:
        if not name.lower().endswith((".yaml", ".yml")) and not _YAML.match(text):
            documents = [SourceDocument(name, parse_hcl(text))]
            _check_repeated_keys(text, name)
        else:
            documents = [SourceDocument(name, item.value, item.line_of) for item in parse_yaml(text)]
    except (HclError, YamlError) as error:
        raise CommandError(f"Failed to load {name}: {error}") from None
    return [item for document in documents for item in _flatten(document)]


def _check_repeated_keys(text: str, file: str) -> None:
    """Warn of JSON that means something else to Consul, which takes only the last value of a key.

    Raises CommandError for lists: joining them may admit more callers, and taking the last may drop a denial.
    """

    def check_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        values: dict[str, Any] = {}
        for key, value in pairs:
            if values.setdefault(key, value) == value:
                continue
            if isinstance(values[key], list):
                raise CommandError(f"Error: {file} has two lists named {key!r}; write them as one")
            if isinstance(value, dict):
                print(f"Warning: {file} repeats a key; all values of {key!r} apply, not only the last", file=sys.stderr)
        return values

    with contextlib.suppress(HclError):  # It is not JSON.
        parse_json_text(text, check_object)


def _flatten(document: SourceDocument) -> Iterator[SourceDocument]:
    """Yield the items of a list, or of a Kubernetes list (`kind: List`); others unchanged."""
    value, path = document.value, ""
    if isinstance(value, dict) and str(value.get("kind")).endswith("List") and isinstance(value.get("items"), list):
        value, path = value["items"], "items"
    if not isinstance(value, list):
        yield document
        return
    for number, item in enumerate(value):
        yield from _flatten(document.child(f"{path}[{number}]", item))


def read_directory(directory: str) -> list[SourceDocument]:
    """Read the documents in all files below a directory. Raises CommandError."""
    top = Path(directory)
    if not top.exists():
        raise CommandError(f"Error: {directory} does not exist")
    if top.is_file():
        return read_documents(directory)
    files = [
        path
        for path in sorted(top.rglob("*"))
        if path.suffix.lower() in EXTENSIONS
        and path.is_file()
        and not any(part.startswith(".") for part in path.relative_to(top).parts)
    ]
    documents = [document for path in files for document in read_documents(str(path))]
    if not documents:
        raise CommandError(f"Error: {directory} has no entries: no files that end in {', '.join(EXTENSIONS)}")
    return documents
