"""Translates documents into configuration entries."""

import logging
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from mesh.dialects import with_kubernetes_dialect
from mesh.documents import consul, kubernetes, smi
from mesh.documents.compat.enforcement import Enforcement
from mesh.documents.compat.kinds import KINDS as OLDER_KINDS
from mesh.documents.compat.kinds import IntentionsTranslator
from mesh.documents.document import UNSAFE, Document, DocumentRefused, Problem, Reference
from mesh.documents.draft import PARTIAL_KINDS, Draft, DraftEntry, SharedState, Translator, overlay_part
from mesh.documents.gateway_api import kinds, listeners
from mesh.documents.gateway_api.ingress_routes import BACKEND_PROTOCOL
from mesh.documents.intentions import Baseline
from mesh.documents.istio import mesh_config, plugins, security, services, telemetry
from mesh.documents.istio.service_entries import report_unselected
from mesh.documents.istio.traffic.destinations import add_common_rules
from mesh.documents.linkerd import authorizations, egress, profiles, servers, settings
from mesh.documents.linkerd.annotations import traffic_annotations
from mesh.documents.names import Names
from mesh.documents.namespaces import LabelledEntries, from_labels, spell_labels
from mesh.documents.restrictions import finish_restrictions
from mesh.documents.stages import report_flaws
from mesh.documents.timeouts import Timeouts
from mesh.entries.plan import key_of, write_sort_key
from mesh.entries.validation import normalize_entry
from mesh.services.labels import DEFAULT_INBOUND_POLICY
from model.errors import RpcError
from model.names import EntryKey
from model.structs.config_rpc import ConfigEntry

log = logging.getLogger("lictor.documents")

INTERNAL_ERROR = "cannot be translated because of an error in lictor"


def _translate_config_map(document: Document, draft: Draft) -> None:
    if settings.has_settings(document):
        settings.translate_config_map(document, draft)
    elif mesh_config.is_class_defaults(document):
        document.note("data", "has no effect: lictor does not patch the Deployments and Services of its gateways")
        document.fields.ignore()
    else:
        (mesh_config if mesh_config.is_mesh_config(document) else listeners).translate_config_map(document, draft)


TRANSLATORS: dict[tuple[str, str], Translator] = {
    # Order matters: later kinds need the definitions of earlier ones.
    ("", "ConfigMap"): _translate_config_map,
    **mesh_config.KINDS,
    **kubernetes.KINDS,
    **consul.KINDS,
    **services.KINDS,
    **profiles.KINDS,
    **smi.KINDS,
    **authorizations.SERVER_KINDS,
    **{
        kind: authorizations.with_server_parents(translator) if kind[1] in ("HTTPRoute", "GRPCRoute") else translator
        for kind, translator in kinds.KINDS.items()
    },
    **authorizations.KINDS,
    **egress.KINDS,
    **security.KINDS,
    **telemetry.KINDS,
    **plugins.KINDS,
}
"""The translator of each kind, by the group of its apiVersion and its name."""
_ORDER = {kind: number for number, kind in enumerate(TRANSLATORS)}


class SourceDocument(NamedTuple):
    """A document as written, its names, and its source, within which it refers to others.

    With `as_intentions`, a security document is translated by `mesh.documents.compat`.
    """

    value: Any
    names: Names
    source: str = ""
    as_intentions: bool = False
    is_earlier: bool = False
    """See `Document.is_earlier`."""


class Entry(NamedTuple):
    """A configuration entry in its stored form, and the documents that generate it.

    A `shared` one has only the documents' part: overlay it on the existing entry. `overruled` names callers whose
    manual intentions make the documents ineffective. `applied` has the positions of documents that restrict calls, and
    must not be refused.
    """

    key: EntryKey
    entry: ConfigEntry
    documents: tuple[Reference, ...]
    positions: tuple[int, ...]
    shared: bool
    overruled: tuple[str, ...] = ()
    applied: tuple[int, ...] = ()
    is_amendment: bool = False

    def overlay_on(self, present: ConfigEntry | None) -> ConfigEntry:
        """Return the entry to write in place of the existing one."""
        return overlay_part(self.entry, present) if self.shared and present is not None else self.entry


class Translation(NamedTuple):
    """The result of a translation.

    Entries are in a valid write order; problems are in document order.
    """

    entries: tuple[Entry, ...]
    problems: tuple[Problem, ...]


def translate(documents: Iterable[Any], names: Names | None = None, as_intentions: bool = False) -> Translation:
    """Translate documents into configuration entries, all together.

    `documents` are as parsed from YAML or JSON. They refer to one another (a VirtualService to the subsets of a
    DestinationRule, a route to its gateway), so pass all of them at once. Invalid content never raises an exception.
    """
    resolver = names or Names()
    entries, problems = translate_all([SourceDocument(item, resolver, "", as_intentions) for item in documents])
    unsafe = {problem.position for problem in problems if problem.code == UNSAFE}
    return Translation(
        tuple(entry for entry in entries if unsafe.isdisjoint(entry.positions)),
        tuple(problem._replace(refused=True) if problem.code == UNSAFE else problem for problem in problems),
    )


def translate_all(
    documents: Iterable[SourceDocument], baseline: Baseline = Baseline(), ignores_conflicts: bool = False
) -> Translation:
    """Translate documents of several sources together, on top of the baseline without them.

    With `ignores_conflicts` it finds what each document is about: entries list all of theirs, and may be invalid.
    """
    result, older = [], set()
    by_reference: dict[tuple[str, Reference], Document] = {}
    for position, written in enumerate(documents):
        document = _read_document(written.value, position, written.names)
        document.is_earlier = written.is_earlier
        result.append(document)
        if written.as_intentions and document.reference[:2] in OLDER_KINDS:
            older.add(document)
        if document.problems:
            continue
        if (written.source, document.reference) in by_reference:
            document.refuse("", "is defined more than once").report()
        else:
            by_reference[written.source, document.reference] = document
    shared = SharedState(baseline._replace(entries=LabelledEntries(baseline.entries)), ignores_conflicts)
    drafts = {source: Draft(shared) for source, _ in by_reference}
    enforcement = Enforcement(shared)
    translators = {source: IntentionsTranslator(draft, enforcement) for source, draft in drafts.items()}
    for (source, reference), document in sorted(by_reference.items(), key=lambda item: _translation_order(item[1])):
        drafts[source].names = document.names
        _translate(
            document, drafts[source], translators[source] if document in older else TRANSLATORS.get(reference[:2])
        )
    for draft in drafts.values():
        servers.compose_servers(draft)
        report_unselected(draft)
        add_common_rules(draft)
        telemetry.add_mesh_defaults(draft)
    draft = Draft(shared)
    finish_restrictions(draft, shared, enforcement)
    draft.finish()
    Timeouts(draft, shared).finish()
    parts = [part._replace(entry=from_labels(part.entry)) for part in shared.parts.values()]
    parts.sort(key=lambda part: write_sort_key(key_of(part.entry)))
    entries = [entry for part in parts if (entry := _finish_entry(part, shared)) is not None]
    problems = (
        problem._replace(reason=spell_labels(problem.reason)) if document.names.in_kubernetes else problem
        for document in result
        for problem in document.problems
    )
    return Translation(tuple(entries), tuple(problems))


def read_reference(value: Any) -> Reference | None:
    """Return the reference of a document; None for an invalid one."""
    document = _read_document(value, 0, Names())
    return None if document.problems else document.reference


def translated_annotations(annotations: Mapping[str, Any]) -> dict[str, Any]:
    """Return the annotations that translators read; no others are stored with a document."""
    names = *security.ANNOTATIONS, DEFAULT_INBOUND_POLICY, BACKEND_PROTOCOL
    named = {key: annotations[key] for key in names if key in annotations}
    return named | traffic_annotations(annotations)


def is_supported(reference: Reference, source: str = "") -> bool:
    """Return whether a document can generate entries. Services and Pods can only be resolved by their cluster."""
    kind = reference.group, reference.kind
    return kind in TRANSLATORS and (bool(source) or kind not in kubernetes.KINDS or kind[1] == "Namespace")


def _translation_order(document: Document) -> tuple[int, ...]:
    return _ORDER.get(document.reference[:2], -1), *services.order_within_kind(document)


def _read_document(value: Any, position: int, names: Names) -> Document:
    """Return a document with its reference; if it is invalid, that is recorded in its problems."""
    unknown = Document({}, Reference("", "document", "", f"#{position + 1}"), position, names)
    if not isinstance(value, dict) or not all(isinstance(key, str) for key in value):
        unknown.refuse("", "is not an object").report()
        return unknown
    if "apiVersion" not in value:
        return consul.native_document(value, position, names)
    metadata = value.get("metadata")
    metadata = metadata if isinstance(metadata, dict) else {}
    if value.get("kind") == mesh_config.OPERATOR:  # istioctl needs no name.
        metadata = {"name": mesh_config.CONFIG_MAP, **metadata}
    texts = {"apiVersion": value["apiVersion"], "kind": value.get("kind"), "metadata.name": metadata.get("name")}
    for field, text in texts.items():
        if not isinstance(text, str) or not text:
            unknown.refuse(field, "is required").report()
            return unknown
    namespace = metadata.get("namespace")
    group = texts["apiVersion"].rpartition("/")[0]
    reference = Reference(
        group, texts["kind"], namespace if isinstance(namespace, str) and namespace else "default", metadata["name"]
    )
    body = {key: item for key, item in value.items() if key not in ("apiVersion", "kind", "metadata", "status")}
    document = Document(body, reference, position, names)
    if isinstance(annotations := metadata.get("annotations"), dict):
        document.annotations = annotations
    if isinstance(labels := metadata.get("labels"), dict):
        document.labels = {key: text for key, text in labels.items() if isinstance(key, str) and isinstance(text, str)}
    return document


def _translate(document: Document, draft: Draft, translator: Translator | None) -> None:
    reference = document.reference
    try:
        if translator is None and reference.group == consul.NATIVE_GROUP:
            what = f"{reference.kind!r} is not a kind of configuration entry" if reference.kind else "Kind is missing"
            raise document.refuse("", f"is not valid: {what}, and without apiVersion it is not a document")
        if translator is None:
            document.note("", f"is of a kind without counterpart ({reference.group or 'core'})")
            return
        translator(document, draft)
        document.fields.report_unread()
    except DocumentRefused as refusal:
        refusal.report()
    except Exception as error:
        if not document.names.is_applied():
            raise
        log.exception("cannot translate a document: %s", reference)  # The cluster's other documents must go on.
        document.refuse("", f"{INTERNAL_ERROR}: {type(error).__name__}").report()
    report_flaws(document, draft)


def _finish_entry(part: DraftEntry, state: SharedState) -> Entry | None:
    """Return an entry in its stored form, unless entry validation rejects it."""
    key = key_of(part.entry)
    try:
        entry = (
            part.entry
            if state.ignores_conflicts
            else normalize_entry(part.entry, consul.has_namespaces(part.documents))
        )
    except RpcError as error:
        # Applied documents have checked their own parts.
        for document in [item for item in part.documents if item not in state.applied] or part.documents:
            is_entry = document.reference.group == consul.NATIVE_GROUP
            what = "is not valid" if is_entry else f"generates an invalid entry {key}"
            document.refuse("", f"{what}: {error.text}").report()
        return None
    documents = part.documents
    if any(consul.is_of_other_mesh(item.reference) for item in documents):
        entry = with_kubernetes_dialect(entry)
    return Entry(
        key_of(entry),
        entry,
        tuple(item.reference for item in documents),
        tuple(item.position for item in documents),
        key.kind in PARTIAL_KINDS and all(item.reference.group != consul.NATIVE_GROUP for item in documents),
        part.overruled,
        tuple(item.position for item in documents if item in state.applied),
        part.is_amendment,
    )
