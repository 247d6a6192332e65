"""A document in the form of Kubernetes resources, and access to its fields.

`Fields` records which fields are read. The rest is reported at the end, so a field that a translator does not support
is reported to the user instead of being dropped.
"""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from mesh.documents.names import Names
from model.go.durations import DurationError, parse_duration

MAX_PROBLEMS = 50
"""Maximum number of problems that are reported for one document."""
UNSUPPORTED = "has no counterpart"
DENIES_MORE = "DeniesMore"
"""The code of problems that make a document deny more than it specifies."""
NO_EFFECT = "NoEffect"
"""The code of problems because of which a document does not do what it says."""
UNSAFE = "Unsafe"
"""The code of problems that reject a document when it is written, but not once it is stored."""
UNKNOWN = "is not a known field"


class Reference(NamedTuple):
    """The identity of a document. `group` is its apiVersion without the version, such as networking.istio.io."""

    group: str
    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace + '/' if self.namespace else ''}{self.name}".strip() or "entry"


class Problem(NamedTuple):
    """A part of a document that could not be translated into entries.

    `field` is its path, such as `spec.http[0].fault`, `position` the document's index. When `refused`, the
    whole document was not translated, since the rest of it would have a different meaning.
    """

    document: Reference
    field: str
    reason: str
    refused: bool = False
    position: int = 0
    code: str = ""
    """The reason in the terms of the document's own API, such as BackendNotFound."""

    def __str__(self) -> str:
        return f"{self.document}: {self.field + ' ' if self.field else ''}{self.reason}"


class Flaw(NamedTuple):
    """A reason why a restriction may not hold as it is written; `mesh.documents.stages` decides what follows from it.

    If the translation denies more in that place already, `stricter` says so.
    """

    field: str
    reason: str
    stricter: str = ""


class DocumentRefused(Exception):
    """A document cannot be translated as it is written. Whoever catches this decides what to report."""

    def __init__(self, document: "Document", field: str, reason: str) -> None:
        super().__init__(reason)
        self.document = document
        self.field = field
        self.reason = reason

    def report(self) -> None:
        """Make it the reason for which its document is refused."""
        document = self.document
        document.problems.append(Problem(document.reference, self.field, self.reason, True, document.position))


@contextlib.contextmanager
def reporting_refusal() -> Iterator[None]:
    """Report a refusal, and go on with other documents."""
    try:
        yield
    except DocumentRefused as refusal:
        refusal.report()


class Document:
    """A document and its fields. Its problems and flaws are only ever added to."""

    def __init__(
        self, value: Mapping[str, Any], reference: Reference, position: int, names: Names | None = None
    ) -> None:
        self.reference = reference
        self.names = names or Names()
        """Resolves its references to services."""
        self.position = position
        """Its position among the translated documents."""
        self.annotations: Mapping[str, Any] = {}
        self.labels: Mapping[str, str] = {}
        self.is_earlier = False
        """Whether it keeps the meaning that it had before 0.9; see `mesh.documents.corrections`."""
        self.problems: list[Problem] = []
        self.flaws: list[Flaw] = []
        self.fields = Fields(value, "", self)

    def reject(self, field: str, reason: str, stricter: str = "") -> None:
        """Record a `Flaw`. The translation continues, as an earlier release may have stored the document."""
        self.flaws.append(Flaw(field, reason, stricter))

    def reject_unknown(self) -> None:
        """Reject the fields that are still unread: a misspelled one may be meant to restrict calls."""
        self.fields.reject_unknown()

    def spec(self) -> "Fields":
        """Return the fields under `spec`, which is required."""
        spec = self.fields.object("spec")
        if spec is None:
            raise self.refuse("spec", "is required")
        return spec

    def note(self, field: str, reason: str, code: str = "") -> None:
        """Record that a field is left out."""
        problem = Problem(self.reference, field, reason, False, self.position, code)
        is_first_of_code = bool(code) and all(item.code != code for item in self.problems)
        if (len(self.problems) < MAX_PROBLEMS or is_first_of_code) and problem not in self.problems:
            self.problems.append(problem)

    def refuse(self, field: str, reason: str) -> DocumentRefused:
        """Return the exception that says why the document cannot be translated."""
        return DocumentRefused(self, field, reason)


class Fields:
    """One object of a document. Every method reads a field; one of a wrong type raises DocumentRefused."""

    def __init__(self, value: Mapping[str, Any], path: str, document: Document) -> None:
        self.path = path
        self.document = document
        self._unread = {key: item for key, item in value.items() if item is not None}
        self._inner: list[Fields] = []

    def __contains__(self, name: str) -> bool:
        """Return whether there is an unread field of this name."""
        return name in self._unread

    def copy(self) -> "Fields":
        """Return the same unread fields, to be read a second time."""
        return Fields(self._unread, self.path, self.document)

    def names(self) -> list[str]:
        """Return the names of the unread fields."""
        return list(self._unread)

    def path_of(self, name: str) -> str:
        """Return the path of a field."""
        return f"{self.path}.{name}" if self.path else name

    def peek(self, name: str) -> Any:
        """Return the raw value of a field, which stays unread."""
        return self._unread.get(name)

    def raw(self, name: str) -> Any:
        """Return the raw value of a field, None when it is missing."""
        return self._unread.pop(name, None)

    def _get_typed(self, name: str, kinds: type | tuple[type, ...], expected: str) -> Any:
        value = self.raw(name)
        if value is not None and (not isinstance(value, kinds) or (isinstance(value, bool) and kinds is not bool)):
            raise self.refuse(name, f"must be {expected}")
        return value

    def string(self, name: str, default: str = "") -> str:
        """Return a string."""
        return self._get_typed(name, str, "a text") or default

    def required(self, name: str) -> str:
        """Return a required string."""
        value = self.string(name)
        if not value:
            raise self.refuse(name, "is required")
        return value

    def flag(self, name: str) -> bool:
        """Return a boolean."""
        return bool(self._get_typed(name, bool, "true or false"))

    def number(self, name: str) -> float | None:
        """Return a number, None when it is missing."""
        value = self._get_typed(name, (int, float), "a number")
        if value is None:
            return None
        if not abs(value) < 1 << 53:  # Also catches infinity and NaN.
            raise self.refuse(name, "is out of range")
        return float(value)

    def integer(self, name: str) -> int | None:
        """Return an integer of 0 or more, None when it is missing."""
        value = self._get_typed(name, int, "a whole number")
        if value is not None and not 0 <= value < 1 << 31:
            raise self.refuse(name, "is out of range")
        return None if value is None else int(value)

    def duration(self, name: str) -> int:
        """Return the nanoseconds of a duration such as 1.5s; 0 when it is missing."""
        text = self.string(name)
        try:
            nanoseconds = parse_duration(text) if text else 0
        except DurationError:
            raise self.refuse(name, f"must be a duration such as 5s, not {text[:64]!r}") from None
        if nanoseconds < 0:
            raise self.refuse(name, "must not be negative")
        return nanoseconds

    def object(self, name: str) -> "Fields | None":
        """Return an object, None when it is missing."""
        value = self._get_typed(name, dict, "an object")
        return None if value is None else self._child(value, name)

    def objects(self, name: str) -> "list[Fields]":
        """Return a list of objects."""
        items = self._get_typed(name, list, "a list") or []
        for number, item in enumerate(items):
            if not isinstance(item, dict):
                raise self.refuse(f"{name}[{number}]", "must be an object")
        return [self._child(item, f"{name}[{number}]") for number, item in enumerate(items)]

    def _child(self, value: Mapping[str, Any], name: str) -> "Fields":
        return self.attach(Fields(value, self.path_of(name), self.document))

    def attach(self, inner: "Fields") -> "Fields":
        """Return `inner`, whose unread fields now count among these."""
        self._inner.append(inner)
        return inner

    def strings(self, name: str) -> list[str]:
        """Return a list of strings."""
        items = self._get_typed(name, list, "a list") or []
        for number, item in enumerate(items):
            if not isinstance(item, str):
                raise self.refuse(f"{name}[{number}]", "must be a string")
        return list(items)

    def mapping(self, name: str) -> dict[str, str]:
        """Return a map of strings."""
        items = self._get_typed(name, dict, "an object") or {}
        for key, value in items.items():
            if not isinstance(value, str):
                raise self.refuse(f"{name}.{key}", "must be a string")
        return dict(items)

    def ignore(self, *names: str) -> None:
        """Ignore fields that have no meaning for the translation; without names, all unread ones."""
        for name in names or tuple(self._unread):
            self._unread.pop(name, None)
        if not names:
            self._inner.clear()

    def report_unsupported(self, reason: str = UNSUPPORTED, *names: str) -> None:
        """Report fields that have no effect, if they exist; without names, this whole object."""
        for name in names:
            if self.raw(name) is not None:
                self.document.note(self.path_of(name), reason)
        if not names:
            self.document.note(self.path, reason)
            self.ignore()

    def refuse(self, name: str, reason: str) -> DocumentRefused:
        """Return the exception that says why a field prevents the translation."""
        return self.document.refuse(self.path_of(name) if name else self.path, reason)

    def reject_unknown(self) -> None:
        """Like `Document.reject_unknown`, for this object only."""
        for field in list(self.unread_paths()):
            self.document.reject(field, UNKNOWN)
        self.ignore()

    def report_unread(self) -> None:
        """Report every unread field."""
        for path in self.unread_paths():
            self.document.note(path, UNSUPPORTED)

    def unread_paths(self) -> Iterator[str]:
        """Yield the paths of all unread fields, including nested ones."""
        yield from map(self.path_of, self._unread)
        for inner in self._inner:
            yield from inner.unread_paths()
