"""All documents of a cluster as one request to the servers. Pure."""

import hashlib
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from kubernetes_controller.documents.incremental import ResolvedDocument
from mesh.documents.document import DENIES_MORE, Problem, Reference
from mesh.documents.gateway_api.ingress_routes import NAME_MARK, close_host
from mesh.documents.names import Names
from mesh.documents.recorded_names import RecordedResults, RecordingNames
from mesh.documents.state import Delta
from mesh.documents.submissions import MAX_DOCUMENT, PlacedEntryName, SubmittedDelta
from mesh.documents.translation import SourceDocument, translate_all

MAX_BYTES = (1 << 24) - (1 << 12)
"""Maximum total bytes of documents; the servers reject any request larger than 16 MiB."""
_METADATA = ("name", "namespace", "creationTimestamp", "annotations")
_RULE_FIELDS = {
    "AuthorizationPolicy": "rules",
    "GatewayPolicy": "default",
    "PeerAuthentication": "mtls",
    "RequestAuthentication": "jwtRules",
    "ServiceIntentions": "sources",
    "TrafficTarget": "sources",
}
"""The kinds that restrict calls, each with a field that has its rules."""
_SCOPE_FIELDS = ("action", "destination", "selector", "targetRef", "targetRefs")
_MAX_SCOPE_BYTES = 1 << 12


class EncodedSubmission(NamedTuple):
    """A request's body, and the documents at its positions."""

    body: bytes
    digest: bytes
    references: list[Reference]
    withheld: Mapping[int, str]
    """Why there was no room for some documents, by their positions."""

    def with_delta(self, delta: Delta) -> bytes:
        """Return the body with what the servers need to translate only some documents, if there is room for that."""
        positions = [position for position, reference in enumerate(self.references) if reference in delta.documents]
        entries = [PlacedEntryName(*key) for key in delta.entries]
        body = b'%b,"Delta":%b}' % (self.body[:-1], msgspec.json.encode(SubmittedDelta(positions, entries)))
        return body if len(body) <= MAX_BYTES else self.body

    def problems(self, reported: Iterable[Mapping[str, Any]]) -> list[Problem]:
        """Return the problems of documents, from those in the servers' response."""
        problems, closed = [], set()
        for row in (row for row in reported if row["Position"] >= 0):
            position = row["Position"]
            if position not in self.withheld:
                reference = self.references[position]
                problems.append(Problem(reference, row["Field"], row["Reason"], row["Refused"], code=row["Code"]))
            elif row["Code"] == DENIES_MORE:
                closed.add(position)
        for position, reason in sorted(self.withheld.items()):
            problem = Problem(self.references[position], "", reason, refused=True)
            closure = problem._replace(reason=f"{reason}, so it allows nothing", refused=False, code=DENIES_MORE)
            if _is_of_ingress(problem.document.name):
                closure = closure._replace(reason=f"{reason}, so its host is closed")
                closed.add(position)
            problems.append(closure if position in closed else problem)
        return problems


def encode_submission(
    source: str, written: Sequence[ResolvedDocument], migrated: Container[Reference], names: Names | None = None
) -> EncodedSubmission:
    """Encode translated documents, whose references `names` resolves.

    Oversized documents, and if necessary the largest ones in the largest namespace, are withheld so that they do not
    block the others: they get a spec that the servers reject. A policy then closes its services, and other documents
    stay in force as they were. The route of an Ingress is replaced by one that closes its host.
    """
    references = [document.reference for document in written]
    parts = [_encode(item.value, item.results, item.reference in migrated) for item in written]
    sizes, totals = list(map(len, parts)), Counter[str]()
    for reference, size in zip(references, sizes, strict=True):
        totals[reference.namespace] += size
    total, withheld = sum(sizes) + len(sizes), dict[int, str]()
    order = [(size > MAX_DOCUMENT, totals[item.namespace], size) for item, size in zip(references, sizes, strict=True)]
    for position in sorted(range(len(parts)), key=order.__getitem__, reverse=True):
        size, value = sizes[position], written[position].value
        if size <= MAX_DOCUMENT and total <= MAX_BYTES:
            break
        if "spec" in value:
            stub, recorder = _withhold(value), RecordingNames(names or Names())
            translate_all([SourceDocument(stub, recorder)])
            parts[position] = _encode(stub, recorder.results, False)
            total += len(parts[position]) - size
            withheld[position] = (
                f"has {size} bytes, but may have at most {MAX_DOCUMENT}"
                if size > MAX_DOCUMENT
                else f"is among the largest documents, which together may have {MAX_BYTES} bytes"
            )
    body = msgspec.json.encode({"Source": source, "Prune": True, "Documents": list(map(msgspec.Raw, parts))})
    return EncodedSubmission(body, hashlib.blake2b(body).digest(), references, withheld)


def _encode(value: Any, results: RecordedResults, migrates: bool) -> bytes:
    return msgspec.json.encode({"Document": value, "Names": results, "Migrate": migrates})


def _is_of_ingress(name: str) -> bool:
    return NAME_MARK in name


def _withhold(value: Mapping[str, Any]) -> dict[str, Any]:
    """Return a small placeholder for a document; for a policy, only its scope is kept."""
    kind, spec = value["kind"], value["spec"]
    stub: Any = "withheld"
    if _is_of_ingress(value["metadata"]["name"]):
        stub = close_host(spec)
    elif kind in _RULE_FIELDS and isinstance(spec, dict):
        scope = {key: spec[key] for key in _SCOPE_FIELDS if key in spec}
        if len(msgspec.json.encode(scope)) <= _MAX_SCOPE_BYTES:
            stub = {**scope, _RULE_FIELDS[kind]: "withheld"}
    about = {key: item for key, item in value["metadata"].items() if key in _METADATA}
    return {"apiVersion": value["apiVersion"], "kind": kind, "metadata": about, "spec": stub}
