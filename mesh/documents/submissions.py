"""Parses submissions of documents, which are JSON. Pure."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.documents import consul
from mesh.documents.document import Reference
from mesh.documents.mirror import StoredMirror
from mesh.documents.rows import encode_document
from mesh.documents.state import (
    FILES,
    INTENTION_KINDS,
    Delta,
    DocumentId,
    StoredDocument,
    Submission,
    SubmissionProblem,
    Takeover,
)
from mesh.documents.translation import is_supported, read_reference, translate, translated_annotations
from mesh.entries.intentions import check_sources_unambiguous, check_sources_unqualified
from mesh.exports import ONLY_IN_PRIMARY
from model.codec.wire import MAX_DEPTH, is_nested_deeper
from model.errors import RpcError
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import NAMESPACES_IN_JSON, stored
from model.structs.config_rpc import ConfigEntry

MAX_DOCUMENT = 1 << 19
"""Maximum size of a document, with its resolved names."""


class SubmittedDocument(msgspec.Struct, frozen=True, rename="pascal"):
    """A submitted document, and its resolved names, if only the submitter can resolve them.

    It is decoded later: decoding all at once would block the process for half a second, even in a thread.
    """

    document: msgspec.Raw
    names: msgspec.Raw = msgspec.Raw(b"null")
    migrate: bool = False
    """Whether it takes over equal entries."""


class EntryName(msgspec.Struct, frozen=True, rename="pascal"):
    """An entry by its kind and name."""

    kind: str
    name: str


class PlacedEntryName(EntryName, frozen=True, rename="pascal"):
    """An entry of any namespace."""

    namespace: str = ""


class SubmittedDelta(msgspec.Struct, frozen=True, rename="pascal"):
    """A `mesh.documents.state.Delta`, with the positions of its documents."""

    documents: list[int] = []
    entries: list[PlacedEntryName] = []


class SubmissionBody(msgspec.Struct, frozen=True, rename="pascal"):
    """The body of a submission.

    `source` is "" for files and `kubernetes/NAME` for a cluster's documents, `owner` the name of an applied directory;
    `delete_makers_of` names entries to be removed with their documents. See `mesh.documents.state.Submission` for the
    rest.
    """

    source: str = FILES
    owner: str = ""
    documents: list[SubmittedDocument] = []
    delete: list[msgspec.Raw] = []
    delete_makers_of: list[EntryName] = []
    delta: SubmittedDelta | None = None
    prune: bool = False
    force: bool = False
    strict: bool = False
    dry_run: bool = False


class ParsedSubmission(NamedTuple):
    """A parsed submission.

    `problems` have the position of their document among the written ones, followed by the removed ones.
    """

    body: SubmissionBody
    submission: Submission
    positions: Mapping[DocumentId, int]
    problems: Sequence[tuple[int, SubmissionProblem]]


def parse_submission(
    raw: bytes, may_export: Callable[[DocumentId], bool] = lambda _: True, mirror: StoredMirror | None = None
) -> ParsedSubmission:
    """Parse a submission. Raises ValueError with the reason.

    `may_export` returns whether a document of `exported-services` may be written or deleted. The controller
    submits all its documents each time; those that the `mirror` has are not decoded again.
    """
    body: SubmissionBody = _decode(raw, SubmissionBody)
    if not (body.source == FILES or (body.source.startswith("kubernetes/") and body.source.isprintable())):
        raise ValueError('Source must be empty, or "kubernetes/" with the name of a cluster')
    if len(body.source) > 256 or len(body.owner) > 256:
        raise ValueError("Source and Owner may have 256 characters at most")
    parser = _SubmissionParser(body, may_export)
    for entry in body.delete_makers_of:
        parser.check_exports(-1, Reference(consul.NATIVE_GROUP, entry.kind, "", entry.name))
    for position, document in enumerate(body.documents):
        parser.add_document(position, document, mirror if body.source != FILES else None)
    for position, value in enumerate(body.delete, len(body.documents)):
        parser.add_removal(position, _decode(value, object))
    return parser.result()


def _decode(raw: bytes | msgspec.Raw, kind: Any) -> Any:
    try:
        return msgspec.json.decode(raw, type=kind)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"Request decode failed: {error}") from None


class _SubmissionParser:
    def __init__(self, body: SubmissionBody, may_export: Callable[[DocumentId], bool]) -> None:
        self._body = body
        self._may_export = may_export
        self._documents: dict[Reference, StoredDocument] = {}
        self._entries: dict[EntryKey, ConfigEntry] = {}
        self._removed: dict[Reference, StoredDocument] = {}
        self._removed_entries: list[EntryKey] = []
        self._migrated: set[Reference] = set()
        self._positions: dict[DocumentId, int] = {}
        self._problems: list[tuple[int, SubmissionProblem]] = []

    def _refuse(self, position: int, reference: Reference | None, reason: str) -> None:
        about = (self._body.source, reference) if reference is not None else None
        self._problems.append((position, SubmissionProblem(about, "", reason, refused=True)))

    def check_exports(self, position: int, reference: Reference) -> bool:
        """Refuse a document of `exported-services` that may not be changed; returns whether it is acceptable."""
        is_export = reference.kind in ("ExportedServices", EntryKind.EXPORTED_SERVICES)
        if is_export and not self._may_export((self._body.source, reference)):
            self._refuse(position, reference, f"is refused: {ONLY_IN_PRIMARY}")
            return False
        return True

    def _read_reference(self, position: int, value: Any) -> Reference | None:
        """Return the reference of a document; None for one that cannot be stored."""
        if isinstance(value, dict) and is_nested_deeper(value, MAX_DEPTH):
            self._refuse(position, None, "is nested too deeply")
            return None
        reference = read_reference(value)
        if (
            reference is not None
            and reference.group != consul.NATIVE_GROUP
            and is_supported(reference, self._body.source)
        ):
            return reference
        for problem in translate([value]).problems:
            problem_found = SubmissionProblem(
                (self._body.source, problem.document), problem.field, problem.reason, problem.refused, problem.code
            )
            self._problems.append((position, problem_found))
        return reference if reference is not None and reference.group == consul.NATIVE_GROUP else None

    def add_document(self, position: int, submitted: SubmittedDocument, mirror: StoredMirror | None) -> None:
        """Add a document, or a native entry. Raises ValueError."""
        known = None if mirror is None else mirror.find_document(bytes(submitted.document), bytes(submitted.names))
        reference: Reference | None
        if known is None:
            value, names = _decode(submitted.document, object), _decode(submitted.names, dict[str, Any] | None)
            reference = self._read_reference(position, value)
        else:
            reference, value, names = known[0], known[1].value, known[1].answers
        if reference is None or not self.check_exports(position, reference):
            return
        if (self._body.source, reference) in self._positions:
            self._refuse(position, reference, "is defined more than once")
            return
        self._positions[self._body.source, reference] = position
        if reference.kind in INTENTION_KINDS and (self._body.source == FILES or NAMESPACES_IN_JSON.get()):
            try:
                for entry in translate([value]).entries:
                    if self._body.source == FILES:  # Those of a cluster are narrowed when they are translated.
                        check_sources_unambiguous(entry.entry)
                    if NAMESPACES_IN_JSON.get():
                        check_sources_unqualified(entry.entry)
            except RpcError as error:
                self._refuse(position, reference, f"is not valid: {error.text}")
                return
        if reference.group == consul.NATIVE_GROUP and (
            reference.kind != EntryKind.SERVICE_INTENTIONS or not self._body.owner
        ):
            for entry in translate([value]).entries:
                self._entries[entry.key] = entry.entry
            return
        document = StoredDocument(_strip_metadata(value), names, self._body.owner)
        if known is None and (size := len(encode_document(document).encode("utf-8", "surrogatepass"))) > MAX_DOCUMENT:
            self._refuse(position, reference, f"has {size} bytes, but may have at most {MAX_DOCUMENT}")
            return
        self._documents[reference] = document
        if submitted.migrate:
            self._migrated.add(reference)

    def add_removal(self, position: int, value: Any) -> None:
        """Add the removal of a document, whose content does not matter."""
        reference = read_reference(value)
        if reference is None:
            self._read_reference(position, value)
            return
        if not self.check_exports(position, reference):
            return
        if reference.group == consul.NATIVE_GROUP and NAMESPACES_IN_JSON.get() and consul.names_other_namespace(value):
            self._refuse(position, reference, f"is not valid: {consul.ONLY_IN_DEFAULT}")
            return
        self._positions[self._body.source, reference] = position
        self._removed[reference] = StoredDocument(value)
        if reference.group == consul.NATIVE_GROUP:
            self._removed_entries.append(EntryKey(reference.kind, reference.name))

    def result(self) -> ParsedSubmission:
        body = self._body
        is_empty = not (self._documents or self._entries or any(item.refused for _, item in self._problems))
        if (
            body.source == FILES and is_empty and not (body.delete or body.delete_makers_of)
        ):  # With `prune`, everything would be removed.
            self._refuse(-1, None, "No configuration entries or documents found")
        takeover = Takeover.SAME
        if body.source != FILES:
            takeover = Takeover.NEVER
        elif body.force:
            takeover = Takeover.ALWAYS
        elif body.owner:
            takeover = Takeover.SHOWN
        submission = Submission(
            source=body.source,
            owner=body.owner,
            documents=self._documents,
            entries=self._entries,
            removed=self._removed,
            removed_entries=self._removed_entries,
            abandoned=[EntryKey(item.kind, item.name) for item in body.delete_makers_of],
            prune=body.prune,
            partly=body.source != FILES,
            takeover=takeover,
            migrated=frozenset(self._migrated),
            delta=self._read_delta(body.delta) if body.delta is not None and body.source != FILES else None,
        )
        return ParsedSubmission(body, submission, self._positions, self._problems)

    def _read_delta(self, delta: SubmittedDelta) -> Delta:
        positions = set(delta.documents)
        documents = {reference for (_, reference), position in self._positions.items() if position in positions}
        return Delta(documents, [EntryKey(item.kind, item.name, stored(item.namespace)) for item in delta.entries])


def _strip_metadata(value: Mapping[str, Any]) -> dict[str, Any]:
    """Return a document without metadata that only Kubernetes needs, and that changes all the time."""
    content = {key: item for key, item in value.items() if key != "status"}
    if not isinstance(value.get("metadata"), dict):  # A native entry, or an IstioOperator.
        return content
    metadata = {key: value["metadata"].get(key) for key in ("name", "namespace", "creationTimestamp")}
    if value.get("kind") in ("WorkloadEntry", "Server", "Namespace"):  # Other documents select by them.
        metadata["labels"] = value["metadata"].get("labels")
    annotations = value["metadata"].get("annotations")
    if isinstance(annotations, dict):
        metadata["annotations"] = translated_annotations(annotations)
    return {**content, "metadata": {key: item for key, item in metadata.items() if item}}
