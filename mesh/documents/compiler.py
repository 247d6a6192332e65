"""Compiles the documents of a cluster, manual entries, and a change of either into the resulting entries. Pure.

A change is translated together with all documents that it may meet, so that the order in which they were written does
not matter.
"""

import contextlib
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

import msgspec

from mesh.chains import CIRCULAR
from mesh.documents import corrections
from mesh.documents.compat import earlier_entries, forms, handover
from mesh.documents.dependencies import Dependencies, TooFewDocuments
from mesh.documents.document import UNSAFE
from mesh.documents.draft import ConflictingFields, merge_parts
from mesh.documents.generated_entries import GeneratedEntries, age_key, generate_entries
from mesh.documents.graph import DocumentGraph
from mesh.documents.intentions import Baseline, keep_denials
from mesh.documents.manual_changes import find_conflicts, remove_documented, without_settings
from mesh.documents.namespaces import label_of
from mesh.documents.state import (
    FILES,
    MADE_IN,
    MADE_OF,
    MAX_MARK_LENGTH,
    NO_NAMESPACE,
    ORIGIN,
    OWNER,
    DocumentId,
    Outcome,
    Record,
    Rejected,
    State,
    StoredDocument,
    Submission,
    SubmissionProblem,
    Takeover,
    extract_manual_entries,
    find_removed_documents,
)
from mesh.documents.translation import Entry
from mesh.entries.defaults import keep_declared
from mesh.entries.intentions import copy_intentions
from mesh.entries.plan import (
    Change,
    PlanError,
    are_equivalent,
    key_of,
    plan_changes,
    plan_without_routes,
    strip_server_fields,
    write_sort_key,
)
from mesh.entries.references import chained_services
from model.kinds import ROUTING_KINDS, EntryKind
from model.names import EntryKey
from model.namespaces import qualified
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntry

MAX_ROUNDS = 100
"""Maximum number of translation passes; each omits the documents that the previous one rejected."""
MAX_SINGLE_ROUNDS = 10
"""Passes after which a namespace whose documents still fail has all its changes refused, so that others go on."""
_LEADING_KINDS = (*ROUTING_KINDS, EntryKind.INGRESS_GATEWAY)


def compile_entries(
    state: State,
    submission: Submission,
    may_write: Callable[[ConfigEntry], bool] = lambda entry: True,
    readable: Container[str] | None = None,
    graph: DocumentGraph | None = None,
) -> Outcome:
    """Find the changes that bring a cluster in line with a submission and with all earlier ones.

    `may_write` returns whether the submitter may write an entry: only then are other submitters' unfinished changes
    completed. Problems describe only the entries of `default` and of the `readable` namespaces, by default all.
    `graph` is that of the state, if the caller keeps one. Raises Rejected.
    """
    dependencies = Dependencies(state, submission, graph)
    readable = state.namespaces if readable is None else readable
    while True:
        with contextlib.suppress(TooFewDocuments):
            return _Compilation(dependencies, state.entries, may_write, readable).run()


class _Drop(NamedTuple):
    """The entry for whose change another one is removed, and the problems of the other's documents."""

    cause: EntryKey
    problems: Sequence[SubmissionProblem]


class _Compilation:
    """One attempt of `compile_entries`, with the documents that it is known to depend on."""

    def __init__(
        self,
        dependencies: Dependencies,
        all_entries: Mapping[EntryKey, ConfigEntry],
        may_write: Callable[[ConfigEntry], bool],
        readable: Container[str],
    ) -> None:
        state, submission = dependencies.narrow()
        self._dependencies = dependencies
        self._all_entries = all_entries
        """Every step must fit these, also where they are unrelated to the translation."""
        self._readable = readable
        self._state = state
        self._submission = submission
        self._may_write = may_write
        removed = find_removed_documents(state)
        self._before = {item: stored for item, stored in state.documents.items() if item not in removed}
        """The documents before the submission."""
        self._documents = dict(self._before)
        """The documents after the submission."""
        self._cache: dict[int, tuple[ConfigEntry, ConfigEntry]] = {}
        self._manual = extract_manual_entries(state, self._comparable)
        written = {(submission.source, item) for item in (*submission.documents, *submission.removed)}
        self._affected = {key for key, item in state.records.items() if not written.isdisjoint(item.documents)}
        self._affected |= {*submission.entries, *submission.removed_entries, *submission.abandoned}
        """The entries that the submission may affect."""
        self._problems: list[SubmissionProblem] = []
        self._remaining: list[str] = []
        self._refused_names: set[str] = set()
        """Names of refused documents."""
        self._frozen: set[EntryKey] = set()
        """Entries that stay unchanged, since they or one of their documents are refused."""
        self._dropped: dict[EntryKey, _Drop] = {}
        """Entries that are removed, since they would keep another namespace from changing its service."""
        self._undroppable: set[EntryKey] = set()
        """Those of them that manual entries need."""
        self._unusable: dict[str, str] = {}
        """See `Baseline.unusable`."""
        intentions = sorted(key for key in all_entries if key.kind == EntryKind.SERVICE_INTENTIONS)
        self._spellings = {_fold(key): key for key in intentions}
        self._inherited: set[EntryKey] = set()
        """New intentions whose manual part is copied from the entry that spells their destination in another case."""

    def run(self) -> Outcome:
        """Find the changes. Raises Rejected, TooFewDocuments."""
        previous = self._generate(self._before)
        self._apply_entries()
        unknown = self._remove_unknown()
        self._apply_documents()
        self._raise_if_refused()
        generated, candidates = previous, dict(self._documents)
        for number in range(MAX_ROUNDS):
            if number > MAX_SINGLE_ROUNDS:
                self._restore_namespaces(generated, candidates)
            generated, candidates = self._generate(self._documents), dict(self._documents)
            affected = self._find_affected(previous, generated) | unknown | self._dropped.keys()
            self._affected |= affected
            has_inherited = self._inherit_intentions(generated)
            if self._take_over_entries(generated, affected) or has_inherited:
                generated = self._generate(self._documents)
            if self._restore_refused(generated, previous):
                continue
            desired = self._compose_desired(generated, affected)
            pending = {key for key, entry in desired.items() if not self._is_stored(key, entry)}
            replaced, interim = self._prepare_handover(generated, desired, affected)
            try:
                changes = self._plan_changes(desired, affected)
            except PlanError as error:
                if not self._drop_foreign_routes(error, generated):
                    # No route gives way to a change that is refused all the same.
                    self._dropped = {key: x for key, x in self._dropped.items() if x.cause not in error.reasons}
                    self._exclude_documents(error, generated)
                continue
            ages = {key: min(item.positions, default=0) for key, item in generated.entries.items()}
            changes = handover.order_changes(changes, ages, bool(replaced))
            outcome = self._compose_outcome(generated, desired, changes, affected)
            is_complete = not replaced and pending <= {change.key for change in changes}
            records = {**outcome.records, **interim}
            return outcome._replace(records=records, is_handover=bool(replaced), is_complete=is_complete)
        self._add_problem([None], "the documents have too many conflicts")
        raise Rejected(self._problems, self._affected)

    def _generate(self, documents: Mapping[DocumentId, StoredDocument]) -> GeneratedEntries:
        """Translate documents on top of the manual entries. Raises TooFewDocuments."""
        state = self._state
        baseline = Baseline(
            self._manual, state.default_allow, self._unusable, state.for_all_namespaces, state.has_namespaces
        )
        generated = generate_entries(documents, baseline)
        self._dependencies.check(documents, generated)
        return generated

    def _comparable(self, entry: ConfigEntry) -> ConfigEntry:
        """Return `entry_plan.strip_server_fields`, cached for each entry: there may be thousands."""
        cached = self._cache.get(id(entry))
        if cached is None:
            cached = self._cache[id(entry)] = entry, strip_server_fields(entry)
        return cached[1]

    def _is_stored(self, key: EntryKey, entry: ConfigEntry | None) -> bool:
        """Return whether the cluster has an entry as it is; for None, whether it has none."""
        present = self._state.entries.get(key)
        if entry is None or present is None:
            return entry is present
        return self._comparable(entry) == self._comparable(present)

    def _add_problem(self, documents: Iterable[DocumentId | None], reason: str) -> None:
        self._problems += [SubmissionProblem(document, "", reason, refused=True) for document in documents]

    def _raise_if_refused(self) -> None:
        if not self._submission.partly and any(problem.refused for problem in self._problems):
            raise Rejected(tuple(dict.fromkeys(self._problems)), self._affected)

    def _is_submitted(self, document: DocumentId | None) -> bool:
        return (
            document is not None
            and document[0] == self._submission.source
            and document[1] in self._submission.documents
        )

    # The submission's content

    def _apply_entries(self) -> None:
        """Apply the manual entries that the submission writes and removes."""
        submission, by_hand = self._submission, self._manual
        for key in submission.removed_entries:
            by_hand.pop(key, None)
        forced = not submission.owner or submission.takeover == Takeover.ALWAYS
        for key, entry in submission.entries.items():
            present = self._state.entries.get(key)
            theirs = _meta(present).get(OWNER, "")
            if submission.owner:
                entry = msgspec.structs.replace(entry, meta={**_meta(entry), OWNER: submission.owner})
            if (
                not forced
                and present is not None
                and theirs not in ("", submission.owner)
                and strip_server_fields(entry) != self._comparable(present)
            ):
                self._add_problem([None], f"{key} was applied with -owner={theirs}; -force takes it over")
            by_hand[key] = keep_declared(entry, present)
        if submission.owner:
            for key in [key for key, entry in by_hand.items() if self._is_own(entry) and key not in submission.entries]:
                if submission.prune:
                    del by_hand[key]
                else:
                    self._remaining.append(str(key))

    def _remove_unknown(self) -> set[EntryKey]:
        """Remove and return the entries that an earlier release generated from documents removed now."""
        submission = self._submission
        unknown = {(submission.source, reference): stored for reference, stored in submission.removed.items()}
        unknown = {item: stored for item, stored in unknown.items() if item not in self._state.documents}
        if not unknown:
            return set()
        generated = generate_entries({**self._documents, **unknown}, Baseline())
        result = set()
        for key in generated.entries.keys() & self._manual.keys() - self._state.records.keys():
            item = generated.entries[key]
            if item.shared or generated.documents(key).isdisjoint(unknown):
                continue
            manual = self._manual[key]
            if isinstance(manual, ServiceIntentionsConfigEntry) and all(
                row.name != "*" for row in manual.sources or ()
            ):
                continue  # No release generated it from documents.
            if are_equivalent(item.entry, self._manual[key]):
                del self._manual[key]
                result.add(key)
            else:
                kind, name, _ = key
                reason = f"may have created the entry {kind}/{name}, which has since changed and is kept"
                about = min(generated.documents(key) & unknown.keys())
                hint = f"lictor config delete -kind={kind} -name={name} removes it"
                self._problems.append(SubmissionProblem(about, "", f"{reason}: {hint}"))
        return result

    def _apply_documents(self) -> None:
        submission, documents = self._submission, self._documents
        source, owner = submission.source, submission.owner
        for reference in submission.removed:
            documents.pop((source, reference), None)
        for key in submission.abandoned:
            record = self._state.records.get(key)
            owned = [item for item in (record.documents if record is not None else ()) if item[0] == source]
            if not owned:
                self._add_problem([None], f"no stored document generated the entry {key}")
            for item in owned:
                documents.pop(item, None)
            self._manual.pop(key, None)
        for item in [item for item, stored in documents.items() if item[0] == source and stored.owner == owner]:
            if item[1] not in submission.documents and (owner or source != FILES):
                if submission.prune:
                    del documents[item]
                else:
                    self._remaining.append(str(item[1]))
        policies = set(
            forms.find_policy_documents(self._state, submission, self._before, self._manual, self._may_write)
        )
        for reference, stored in submission.documents.items():
            existing = documents.get((source, reference))
            theirs = existing.owner if existing is not None else ""
            if owner and theirs not in ("", owner) and submission.takeover < Takeover.ALWAYS:
                self._add_problem([(source, reference)], f"was applied with -owner={theirs}; -force takes it over")
            # A document that is written individually keeps its directory as its owner.
            documents[source, reference] = stored._replace(
                owner=owner or theirs,
                is_policy=reference in policies,
                is_corrected=corrections.is_corrected(source, stored, existing),
            )

    def _find_affected(self, previous: GeneratedEntries, generated: GeneratedEntries) -> set[EntryKey]:
        """Return the entries that the submission covers, and those that it changes."""
        submission = self._submission
        written = {(submission.source, reference) for reference in (*submission.documents, *submission.removed)}
        written |= self._before.keys() - self._documents.keys()
        old, new = previous.entries, generated.entries
        return {*submission.entries, *submission.removed_entries, *submission.abandoned} | {
            key
            for key in old.keys() | new.keys()
            if (key in old) != (key in new)
            or old[key].entry != new[key].entry
            or not written.isdisjoint(previous.documents(key) | generated.documents(key))
        }

    # The manual part

    def _is_own(self, entry: ConfigEntry) -> bool:
        """Return whether an entry has the mark of the submission's source."""
        meta, source = _meta(entry), self._submission.source
        if source == FILES:
            return not entry.namespace and bool(self._submission.owner) and meta.get(OWNER) == self._submission.owner
        return meta.get(ORIGIN) == "kubernetes" and meta.get(MADE_IN, _cluster_name(source)) == _cluster_name(source)

    def _find_other_spelling(self, key: EntryKey) -> EntryKey | None:
        """Return the stored intentions whose destination differs only in case from that of new ones.

        They cover all spellings only while they are alone: beside them, either entry could hide the other's denials.
        """
        return None if key in self._all_entries else self._spellings.get(_fold(key))

    def _inherit_intentions(self, generated: GeneratedEntries) -> bool:
        """Let a cluster's new intentions for `web` start from the manual ones for `Web`; returns whether any do.

        Files are refused instead, but that would leave the denials of a cluster's documents without effect.
        """
        count = len(self._inherited)
        for key in generated.entries.keys() - self._manual.keys() - self._inherited if self._submission.partly else ():
            other = self._find_other_spelling(key)
            entry = self._manual.get(other) if other and other not in self._state.records else None
            if isinstance(entry, ServiceIntentionsConfigEntry) and key == _fold(key):
                self._manual[key] = copy_intentions(entry, key.name)
                self._inherited.add(key)
        return len(self._inherited) > count

    def _take_over_entries(self, generated: GeneratedEntries, affected: AbstractSet[EntryKey]) -> bool:
        """Drop manual parts that documents replace now; returns whether that changes anything."""
        changed = False
        keys = affected & generated.entries.keys()
        earlier = earlier_entries.find_generated_intentions(
            keys, self._manual, self._documents, self._state, self._submission
        )
        for key in affected & generated.entries.keys() & self._manual.keys() - self._submission.entries.keys():
            by_hand = self._manual[key]
            remaining = None if key in earlier else self._remaining_manual_part(generated.entries[key], by_hand)
            if remaining is by_hand:
                continue
            changed = True
            if remaining is None or _is_empty(remaining):
                del self._manual[key]
            else:
                self._manual[key] = remaining
        return changed

    def _remaining_manual_part(self, generated: Entry, by_hand: ConfigEntry) -> ConfigEntry | None:
        """Return the manual part that remains of an entry that documents generate now."""
        takeover, is_new = self._submission.takeover, generated.key not in self._state.records
        if generated.is_amendment:
            return by_hand
        if is_new and self._is_own(by_hand):
            return None  # An earlier release generated it from documents.
        if generated.shared:
            if takeover >= Takeover.SHOWN:
                return (
                    remove_documented(generated.entry, by_hand)
                    if any(find_conflicts(generated.entry, by_hand))
                    else by_hand
                )
            return (
                earlier_entries.without_equal_extensions(generated.entry, by_hand) if is_new and takeover else by_hand
            )
        if takeover == Takeover.ALWAYS:
            return None
        if isinstance(by_hand, ServiceIntentionsConfigEntry):  # The manual part must survive the document's removal.
            return keep_denials(by_hand) if takeover == Takeover.SHOWN else by_hand
        if takeover == Takeover.SHOWN:
            return None
        is_taken = takeover == Takeover.SAME or self._submission.migrated.issuperset(generated.documents)
        return None if is_taken and are_equivalent(generated.entry, by_hand) else by_hand

    # The merged result

    def _compose_desired(
        self, generated: GeneratedEntries, affected: AbstractSet[EntryKey]
    ) -> dict[EntryKey, ConfigEntry | None]:
        """Return the desired entries, None for those to be removed; all others stay."""
        state, submission = self._state, self._submission
        desired: dict[EntryKey, ConfigEntry | None] = {}
        for key, item in generated.entries.items():
            if key in self._frozen:
                continue
            if key.namespace and key.namespace not in state.namespaces:
                text = f"is for the namespace {key.namespace!r} of lictor, which does not exist or is being deleted"
                documents = filter(self._is_submitted, sorted(generated.documents(key)))
                self._problems += [SubmissionProblem(item, "", text, True, NO_NAMESPACE) for item in documents]
                desired[key] = None
                continue
            try:
                desired[key] = self._merge_entry(generated, item)
            except ConflictingFields as reason:
                if key in affected:  # Otherwise it has changed since, independently of this submission.
                    text = f"generates the entry {key}, which already exists and {reason}"
                    self._add_problem(
                        generated.documents(key), text if submission.partly else f"{text}; -force takes it over"
                    )
        self._raise_if_refused()
        for key in state.records.keys() - generated.entries.keys() - self._frozen:
            desired[key] = self._manual.get(key)
            if (
                key.kind == EntryKind.SERVICE_INTENTIONS
                and key in self._manual
                and key in affected
                and not submission.partly
            ):
                text = f"{key} is kept, as it was created by hand or by an earlier release"
                hint = f"lictor config delete -kind={key.kind} -name={key.name} removes it"
                self._problems.append(SubmissionProblem(None, "", f"{text}: {hint}"))
        for key in (state.entries.keys() | self._manual.keys()) - state.records.keys() - generated.entries.keys():
            by_hand = self._manual.get(key)
            if key in self._inherited:  # Its documents were refused.
                continue
            if by_hand is not state.entries.get(key):
                desired[key] = by_hand
            elif submission.prune and submission.source != FILES and self._is_abandoned(by_hand):
                desired[key] = None
        return desired | dict.fromkeys(self._dropped.keys() - self._undroppable)

    def _merge_entry(self, generated: GeneratedEntries, item: Entry) -> ConfigEntry:
        """Merge the documented and the manual part of an entry. Raises ConflictingFields with the reason."""
        by_hand = self._manual.get(item.key)
        if item.key.kind == EntryKind.SERVICE_INTENTIONS and item.overruled:
            if not self._submission.partly:
                raise ConflictingFields(f"disagrees about {', '.join(item.overruled)}")
            # The documents' denials still apply.
            text = f"cannot close {item.key.name}, as intentions made by hand disagree about"
            self._add_problem(generated.documents(item.key), f"{text} {', '.join(item.overruled)}")
        if by_hand is None:
            return self._add_marks(generated, item)
        if item.key.kind == EntryKind.SERVICE_INTENTIONS:
            return item.entry
        if item.shared:
            if fields := list(find_conflicts(item.entry, by_hand)):
                raise ConflictingFields(f"has another {', '.join(fields)}")
            entry, protocol = item.overlay_on(by_hand), str(getattr(by_hand, "protocol", ""))
            if protocol and item.key in self._submission.entries:  # It was just written, so a conflict is reported.
                entry = msgspec.structs.replace(entry, protocol=protocol)
            return entry
        if item.key.kind == EntryKind.SERVICE_RESOLVER:
            try:
                return merge_parts(by_hand, item.entry)
            except ConflictingFields as field:
                raise ConflictingFields(f"has another {field}") from None
        if self._submission.partly and not self._submission.migrated.issuperset(item.documents):
            raise ConflictingFields("must not be taken over: consul.hashicorp.com/migrate-entry")
        raise ConflictingFields("has different content")

    def _add_marks(self, generated: GeneratedEntries, item: Entry) -> ConfigEntry:
        """Return an entry without a manual part, with the marks of its documents' source."""
        documents = [generated.ids[position] for position in item.positions]
        sources = {source for source, _ in documents}
        marks: dict[str, str] = {}
        if sources == {FILES}:
            owners = {self._documents[item].owner for item in documents}
            marks = {OWNER: owner} if len(owners) == 1 and (owner := min(owners)) else {}
        elif len(sources) == 1:
            references = ", ".join(str(reference) for _, reference in documents)[:MAX_MARK_LENGTH]
            marks = {ORIGIN: "kubernetes", MADE_IN: _cluster_name(min(sources)), MADE_OF: references}
        return msgspec.structs.replace(item.entry, meta={**_meta(item.entry), **marks} or None)

    def _is_abandoned(self, entry: ConfigEntry | None) -> bool:
        """Return whether an earlier release generated an entry from documents that are gone."""
        meta = _meta(entry)
        references = set(meta.get(MADE_OF, "").split(", "))
        return meta.get(MADE_IN) == _cluster_name(self._submission.source) and references.isdisjoint(
            self._refused_names
        )

    def _prepare_handover(
        self, generated: GeneratedEntries, desired: dict[EntryKey, ConfigEntry | None], affected: set[EntryKey]
    ) -> tuple[list[EntryKey], dict[EntryKey, Record]]:
        """Make the entries that new policies replace change together with those, or else not at all.

        Returns the entries that are replaced now, and the records of the interim policies that it adds to `desired`.
        """
        replaced, present = [], self._state.entries
        for key, successors in handover.find_successors(self._state, generated).items():
            if key not in desired or key not in present or self._is_stored(key, desired[key]):
                continue
            if key in self._affected and all(item in desired for item in successors):
                replaced.append(key)
                affected.update((key, *successors))
            else:
                for item in {key, *(item for item in successors if item not in self._affected)}:
                    desired.pop(item, None)
        records = {}
        # Only Kubernetes' controller submits again at once, which removes them.
        for key, policy in handover.compose_interim_policies(
            self._state, generated, replaced if self._submission.partly else ()
        ):
            desired[key_of(policy)] = policy
            affected.add(key_of(policy))
            records[key_of(policy)] = Record(None, (None, self._comparable(policy)), self._state.records[key].documents)
        return replaced, records

    def _plan_changes(
        self, desired: Mapping[EntryKey, ConfigEntry | None], affected: AbstractSet[EntryKey]
    ) -> list[Change]:
        """Plan the changes in their order, including unfinished earlier ones where that is possible."""
        present, datacenter = self._all_entries, self._state.datacenter
        documented = {key: entry for key, entry in desired.items() if key in self._state.records and key in affected}
        desired = {key: entry for key, entry in desired.items() if entry is None or not self._is_stored(key, entry)}

        clashes = {
            key: f"its name differs only in case from {other}: use that spelling, or delete that entry first"
            for key, entry in desired.items()
            if entry is not None and key not in self._inherited and (other := self._find_other_spelling(key))
            if desired.get(other, entry) is not None
        }
        if reasons := {key: reason for key, reason in clashes.items() if key in affected}:
            raise PlanError(reasons, {})

        def plan_keys(keys: Sequence[EntryKey]) -> list[Change]:
            written = {key: entry for key in keys if (entry := desired[key]) is not None}
            obsolete = [key for key in keys if desired[key] is None and key in present]
            related = self._state.entries if self._dependencies.covers(keys) else present
            return plan_changes(related, written, obsolete, datacenter, self._readable)

        affected_keys = [key for key in desired if key in affected]
        others = [
            key
            for key in desired
            if key not in affected
            and key not in clashes
            and (entry := desired[key] if desired[key] is not None else present.get(key)) is not None
            and self._may_write(entry)
        ]
        if others:
            try:
                return plan_keys([*affected_keys, *others])
            except PlanError:
                pass
        try:
            return plan_keys(affected_keys)
        except PlanError as error:
            wanted = {key: desired[key] for key in affected_keys}
            return plan_without_routes(error, present, wanted, documented, datacenter, self._readable)

    # Refused documents

    def _restore_refused(self, generated: GeneratedEntries, previous: GeneratedEntries) -> bool:
        """Handle documents that cannot be translated; returns whether earlier versions replace some of them."""
        refused = generated.refused
        self._problems += [item for item in generated.problems if item.refused and self._is_submitted(item.document)]
        if not self._submission.partly:
            self._problems += [
                item for item in generated.problems if item.refused and item.document not in previous.refused
            ]
            earlier = set(previous.problems)
            self._problems += [
                item._replace(refused=True)
                for item in generated.problems
                if item.code == UNSAFE and (self._is_submitted(item.document) or item not in earlier)
            ]
            self._raise_if_refused()
        changed = [item for item in refused if self._is_submitted(item) and self._restore_document(item)]
        if changed:
            return True
        # The entries of a document stay while it cannot be translated: otherwise what it denies would be allowed.
        for key, record in self._state.records.items():
            if blocking := sorted(refused & record.documents):
                self._frozen.add(key)
                written = [item for item in generated.documents(key) - record.documents if self._is_submitted(item)]
                self._add_problem(written, f"cannot change {key} while {blocking[0][1]} is refused")
        self._raise_if_refused()
        return False

    def _restore_document(self, document: DocumentId) -> bool:
        """Restore the earlier version of a document; returns whether that is a change."""
        self._refused_names.add(str(document[1]))
        previous = self._before.get(document)
        if self._documents.get(document) == previous:
            return False
        if previous is None:
            del self._documents[document]
        else:
            self._documents[document] = previous
        return True

    def _restore_namespaces(self, generated: GeneratedEntries, candidates: Mapping[DocumentId, StoredDocument]) -> None:
        """Restore all documents of the namespaces in which some `candidates` were restored, except restricting ones."""
        namespaces = {item[1].namespace for item, stored in candidates.items() if self._documents.get(item) != stored}
        applied = {item for key in generated.entries for item in generated.applied_documents(key)}
        changed = [item for item, stored in self._documents.items() if stored != self._before.get(item)]
        for item in changed:
            if item[1].namespace in namespaces and item not in applied and self._restore_document(item):
                self._add_problem([item], "is refused, as too many changes in its namespace contradict one another")

    def _drop_foreign_routes(self, error: PlanError, generated: GeneratedEntries) -> bool:
        """Remove other Kubernetes namespaces' routes that contradict a service's change; returns whether any do."""
        records, source, count = self._state.records, self._submission.source, len(self._dropped)

        def authors(key: EntryKey) -> frozenset[DocumentId]:
            return generated.documents(key) | (records[key].documents if key in records else frozenset())

        for key, involved in error.involved.items() if source != FILES else ():
            if CIRCULAR in error.reasons[key] and key in generated.entries and key not in self._dropped:
                continue  # Of routes that lead to one another, each would displace the other at every submission.
            service, owners = ServiceRef(key.name, key.namespace), {item.namespace for _, item in authors(key)}
            others = {EntryKey(kind, item.name, item.namespace) for item in involved for kind in _LEADING_KINDS}
            for other in sorted(others - self._dropped.keys() - self._manual.keys()) if owners else ():
                documents, is_own = authors(other), other[1:] == key[1:]
                leads_here = service in chained_services(self._state.entries.get(other))
                is_foreign = all(origin == source and item.namespace not in owners for origin, item in documents)
                # What depends on a dropped entry has to go before it.
                if documents and (
                    leads_here or is_own if key in self._dropped else leads_here and is_foreign and not is_own
                ):
                    text = f"leads to {qualified(key.name, key.namespace)}, which has changed: {error.reasons[key]}"
                    problems = [SubmissionProblem(item, "", text, refused=True) for item in sorted(documents)]
                    self._dropped[other] = _Drop(self._dropped[key].cause if key in self._dropped else key, problems)
        if len(self._dropped) == count:
            self._undroppable |= self._dropped.keys() & error.reasons.keys()
        return len(self._dropped) > count

    def _exclude_documents(self, error: PlanError, generated: GeneratedEntries) -> None:
        """Exclude the newest document of each entry that is refused. Raises Rejected.

        A document that restricts calls is kept, and its service gets rules for whole connections instead.
        """
        limited = set(self._unusable)
        for key, reason in error.reasons.items():
            text = f"generates the entry {key}, which is refused: {reason}"
            if not self._submission.partly:
                submitted = sorted(filter(self._is_submitted, generated.documents(key)))
                self._add_problem(submitted or [None], text if submitted else f"{key}: {reason}")
                continue
            if not generated.documents(key) <= self._documents.keys():
                continue  # One was just excluded for another entry; the next round shows whether that helps.
            documents = sorted(
                generated.documents(key),
                key=lambda document: age_key((document, self._documents[document])),
                reverse=True,
            )
            applied = generated.applied_documents(key)
            changed = [item for item in documents if self._documents[item] != self._before.get(item)]
            if (
                applied
                and key.kind.startswith("service-")
                and label_of(key) not in limited
                and applied.issuperset(changed[:1])
            ):
                self._unusable.setdefault(label_of(key), f"the entry {key} is refused: {reason}")
                continue
            newest = next((item for item in documents if item not in applied and self._restore_document(item)), None)
            self._add_problem([newest] if newest is not None else documents, text)
            if newest is None:
                self._frozen.add(key)
        self._raise_if_refused()

    def _compose_outcome(
        self,
        generated: GeneratedEntries,
        desired: Mapping[EntryKey, ConfigEntry | None],
        changes: Sequence[Change],
        affected: AbstractSet[EntryKey],
    ) -> Outcome:
        state = self._state
        written = {change.key for change in changes}
        removed = {change.key for change in changes if change.after is None}
        records: dict[EntryKey, Record | None] = {}
        for key, entry in desired.items():
            existing, present = state.records.get(key), state.entries.get(key)
            if entry is None or key not in generated.entries:
                if existing is not None and (key in written or entry is None or self._is_stored(key, entry)):
                    records[key] = None
                continue
            by_hand, final = self._manual.get(key), self._comparable(entry)
            current = self._comparable(present) if present is not None else None
            before = (None, current) if key in removed else () if current == final else (current,)
            record = Record(
                self._comparable(by_hand) if by_hand is not None else None,
                (*before, final),
                generated.documents(key),
            )
            if key in written or existing != record:
                records[key] = record
        documents = {row: self._documents.get(row) for row in state.documents.keys() | self._documents.keys()}
        notes = [row for row in generated.problems if self._is_submitted(row.document)]
        dropped = [problem for item in self._dropped.values() for problem in item.problems]
        return Outcome(
            {row: stored for row, stored in documents.items() if stored != state.documents.get(row)},
            records,
            changes,
            tuple(dict.fromkeys([*dropped, *self._problems, *notes])),
            [
                key
                for key, entry in sorted(desired.items(), key=lambda item: write_sort_key(item[0]))
                if entry is not None and key in affected and key not in written
            ],
            self._remaining,
            {key: row for key in affected if (row := desired.get(key) or state.entries.get(key)) is not None},
        )


def _fold(key: EntryKey) -> EntryKey:
    return key._replace(name=key.name.lower())


def _meta(entry: ConfigEntry | None) -> dict[str, str]:
    return getattr(entry, "meta", None) or {}


def _cluster_name(source: str) -> str:
    """Return the name of the Kubernetes cluster in a source."""
    return source.partition("/")[2]


def _is_empty(entry: ConfigEntry) -> bool:
    return bool(strip_server_fields(entry) == strip_server_fields(without_settings(entry)))
