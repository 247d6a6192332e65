"""All documents of a cluster as one request to the servers. Pure."""

import hashlib
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.documents.document import Problem, Reference
from mesh.documents.recorded_names import RecordingNames
from mesh.documents.translation import SourceDocument, read_reference

MAX_BYTES = (1 << 24) - (1 << 12)
"""Bytes of all documents; the servers refuse a request of more than 16 MiB as a whole."""
_NO_REFERENCE = Reference("", "", "", "")


class Submission(NamedTuple):
    """A request's body, and the documents at its positions."""

    body: bytes
    digest: bytes
    references: list[Reference]
    withheld: frozenset[int]
    """Positions of documents for which there was no room."""

    def problems(self, reported: Iterable[Mapping[str, Any]]) -> list[Problem]:
        """Return the problems of documents, from those in the servers' response."""
        reason = f"is among the largest documents, which together may have {MAX_BYTES} bytes"
        return [
            Problem(self.references[row["Position"]], row["Field"], row["Reason"], row["Refused"], code=row["Code"])
            for row in reported
            if row["Position"] >= 0 and row["Position"] not in self.withheld
        ] + [Problem(self.references[position], "", reason, refused=True) for position in sorted(self.withheld)]


def encode_submission(source: str, written: Sequence[SourceDocument], migrated: Container[Reference]) -> Submission:
    """Encode translated documents. The largest make room if they have to, so that they stop no others: they get a spec
    that the servers refuse, which leaves their earlier versions in force.
    """
    references = [read_reference(document.value) or _NO_REFERENCE for document in written]
    parts = []
    for document, reference in zip(written, references, strict=True):
        assert isinstance(document.names, RecordingNames)
        fields = {"Document": document.value, "Names": document.names.results, "Migrate": reference in migrated}
        parts.append(msgspec.json.encode(fields))
    size, withheld = sum(map(len, parts)) + len(parts), set[int]()
    for position in sorted(range(len(parts)), key=lambda position: len(parts[position]), reverse=True):
        if size <= MAX_BYTES:
            break
        value = written[position].value
        if "spec" in value:
            about = {key: value["metadata"].get(key) for key in ("name", "namespace", "creationTimestamp")}
            stub = {"apiVersion": value["apiVersion"], "kind": value["kind"], "metadata": about, "spec": "withheld"}
            size -= len(parts[position])
            parts[position] = msgspec.json.encode({"Document": stub})
            size += len(parts[position])
            withheld.add(position)
    body = msgspec.json.encode({"Source": source, "Prune": True, "Documents": list(map(msgspec.Raw, parts))})
    return Submission(body, hashlib.blake2b(body).digest(), references, frozenset(withheld))
