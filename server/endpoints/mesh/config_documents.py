"""ConfigEntry: submitting and listing the documents of other meshes, with the permissions for their entries."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from eventloop.fairness import Slices
from eventloop.imports import import_in_thread
from eventloop.memory import release_gradually
from mesh.documents.consul import ONLY_IN_DEFAULT
from mesh.documents.rows import decode_generating_documents, document_key
from mesh.documents.state import FILES, DocumentId, Outcome, Rejected, SubmissionProblem
from mesh.entries.plan import Change, format_entry, key_of
from model.acl.authorizer import Access
from model.compat.log_formats import LogFormat
from model.errors import InvalidNamespace, PermissionDenied, RpcError
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, NAMESPACES_IN_JSON, stored
from model.store.watches import Watch
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import (
    ConfigDocument,
    ConfigDocumentsRequest,
    ConfigDocumentsResponse,
    ConfigEntry,
    ConfigEntryListAllRequest,
    ConfigEntryRequest,
    IndexedConfigDocuments,
)
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.compat.newer_fields import require_known_fields
from server.compat.older_servers import require_current_servers
from server.endpoints.mesh.config_entries import check_overrides, write_as_named
from server.endpoints.mesh.entry_changes import check_audit
from server.endpoints.mesh.entry_rights import (
    authorize_entry,
    can_read,
    can_read_all,
    is_own_policy,
    require_entry,
    require_read,
)
from server.endpoints.mesh.policy_support import find_former_policies, find_policy_obstacle, report_former_policies
from server.endpoints.mesh.selector_remarks import find_idle_policies, find_missed_services
from server.endpoints.mesh.stored_documents import (
    MAX_ATTEMPTS,
    ConcurrentChange,
    compile_documents,
    explain_refusal,
    list_writable_namespaces,
    write_outcome,
    write_unchecked,
)
from server.query.authorizer import Authorizer, is_foreign, scope
from server.query.context import Context
from server.query.registry import WRITES, read, write
from server.state.store import Store

if TYPE_CHECKING:
    from mesh.documents.submissions import ParsedSubmission


@write("ConfigEntry.ApplyDocuments")
async def apply_documents(context: Context, args: ConfigDocumentsRequest) -> ConfigDocumentsResponse:
    """Write and delete documents, and update the entries compiled from them. Raises RpcError."""
    namespace, authz = scope(context, args, args.namespace)
    if namespace:
        raise InvalidNamespace(ONLY_IN_DEFAULT)
    previous = NAMESPACES_IN_JSON.set(context.fsm.store.namespaces.enabled)
    try:
        return await _apply_documents(context, authz, args)
    finally:
        NAMESPACES_IN_JSON.reset(previous)


async def _apply_documents(
    context: Context, authz: Authorizer, args: ConfigDocumentsRequest
) -> ConfigDocumentsResponse:
    _require_any_right(authz, "read")
    await import_in_thread("mesh.documents.submissions")  # With all translators, which most servers never need.
    from mesh.documents.submissions import parse_submission

    may_export = partial(_may_export, context.fsm.store, args)
    try:
        submitted = await asyncio.to_thread(parse_submission, args.body, may_export, context.document_mirror)
    except ValueError as error:
        raise RpcError(str(error)) from None
    if not submitted.body.dry_run:
        _require_any_right(authz, "write")
    if _is_refused(submitted, [problem for _, problem in submitted.problems]):
        return await _reply(submitted, None, [])
    if obstacle := await find_policy_obstacle(context, submitted.submission, args.token):
        submitted = submitted._replace(submission=submitted.submission._replace(prefers_policies=False))
    written: list[Change] = []
    former: set[DocumentId] = set()  # Of all attempts: one that fails has already stored the documents.
    async with contextlib.nullcontext() if submitted.body.dry_run else context.document_edits:
        for _ in range(MAX_ATTEMPTS):
            await context.raft.read_barrier()  # Apply everything that an earlier leader committed.
            try:
                may_write = partial(_may_write, context.fsm.store, authz, submitted.body.dry_run)
                readable = {name for name in list_writable_namespaces(context.fsm.store) if _reads_all(authz, name)}
                size = len(args.body)
                outcome, rows = await compile_documents(context, submitted.submission, may_write, size, readable)
            except Rejected as rejected:
                for key in (key for key in rejected.concerned if not _owns(context.fsm.store, authz, key)):
                    with _redact_entry_name(authz, key):
                        require_read(authz, *key)
                return await _reply(submitted, None, rejected.problems)
            await _check_rights(context.fsm.store, authz, submitted, outcome)
            idle = await find_idle_policies(context.fsm.store, submitted.submission, outcome)
            missed = await find_missed_services(context.fsm.store, submitted.submission)
            former |= await find_former_policies(context.fsm.store, outcome)
            remarks = [*idle, *missed, *report_former_policies(former, obstacle)]
            outcome = outcome._replace(problems=[*outcome.problems, *remarks])
            explicit = _find_explicit_entries(submitted, outcome)
            problems = [*outcome.problems, *await _find_invalid_entries(context, outcome, explicit)]
            if _is_refused(submitted, problems):
                return await _reply(submitted, None, problems)
            if submitted.body.dry_run:
                return await _reply(submitted, outcome, problems)
            if not submitted.submission.partly and any(map(_has_newer_denials, _submitted_entries(outcome))):
                require_current_servers(
                    context, "policies that deny by patterns, negations or ports", LogFormat.RELEASE_0_7
                )
            if outcome.is_handover:
                require_current_servers(context, "workload policies in place of intentions", LogFormat.RELEASE_0_7)
            try:
                write_change = partial(_write_entry, context, authz, args.token, explicit)
                rejections = await write_outcome(context, write_change, submitted.submission, outcome, rows, written)
            except ConcurrentChange:
                continue
            changed = {change.key for change in written}
            unchanged = [key for key in outcome.unchanged if key not in changed]
            outcome = outcome._replace(changes=written, unchanged=unchanged)
            reply = await _reply(submitted, outcome, [*outcome.problems, *rejections])
            parts = submitted.submission.documents, outcome.documents, outcome.records, outcome.concerned
            release_gradually([*written, *(item for part in parts for item in part.values())])
            return reply
    raise RpcError("the same configuration entries keep being modified concurrently; try again")


@read("ConfigEntry.ListDocuments")
def list_documents(context: Context, args: ConfigEntryListAllRequest, watch: Watch | None) -> IndexedConfigDocuments:
    """Return the stored documents and their entries, if the token may read all of these.

    Outside `default`, only the documents with an entry in that namespace are listed.
    """
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    rows, index = context.fsm.store.metadata.list_all(watch)
    try:
        entries_by_document = decode_generating_documents((row.key, row.value) for row in rows)
    except ValueError as error:
        raise RpcError(str(error)) from None
    if namespace not in ("", ANY_NAMESPACE):
        entries_by_document = {
            item: keys for item, keys in entries_by_document.items() if any(key.namespace == namespace for key in keys)
        }
    seen = [
        ConfigDocument(source, *reference, entries=[str(key) for key in sorted(entries)] or None)
        for (source, reference), entries in sorted(entries_by_document.items())
        if (all(can_read(authz, *key) for key in entries) if entries else authz.allowed("operator", "read"))
    ]
    is_filtered = len(seen) < len(entries_by_document)
    if is_foreign(namespace, authz):  # The flag must not tell what exists there.
        is_filtered = not _reads_all(authz, namespace)
    return IndexedConfigDocuments(documents=seen, index=index, results_filtered_by_acls=is_filtered)


def _may_export(store: Store, args: ConfigDocumentsRequest, document: DocumentId) -> bool:
    """Return whether a submission may change a document of `exported-services`.

    A Kubernetes cluster keeps one that it has stored already: a refusal would prune it, and end the exports.
    """
    source, _ = document
    return not args.refuses_exports or (source != FILES and bool(store.metadata.value(document_key(document))))


def _is_refused(submitted: "ParsedSubmission", problems: Sequence[SubmissionProblem]) -> bool:
    """Return whether the submission is rejected as a whole; with `strict`, every problem counts."""
    is_partial = submitted.submission.partly
    return not is_partial and any(problem.refused or submitted.body.strict for problem in problems)


def _may_write(store: Store, authz: Authorizer, is_dry_run: bool, entry: Any) -> bool:
    if is_dry_run and isinstance(entry, WorkloadPolicyConfigEntry) and not authz.allowed_some("intention", "write"):
        return can_read(authz, *key_of(entry))  # It is for a later write with another token.
    try:
        authorize_entry(store, authz, entry)
    except RpcError:
        return False
    return True


def _owns(store: Store, authz: Authorizer, key: EntryKey, entry: ConfigEntry | None = None) -> bool:
    """Return whether the stored and the new version of an entry, whichever exist, are policies for own services."""
    versions = [item for item in (store.config_entries.rows.get(key), entry) if item is not None]
    return bool(versions) and not authz.allows_all and all(is_own_policy(store, authz, item) for item in versions)


def _reads_all(authz: Authorizer, namespace: str) -> bool:
    return can_read_all(authz.within(stored(namespace)), "")


def _require_any_right(authz: Authorizer, access: Access) -> None:
    """Raise RpcError, before parsing, if a token has none of the permissions that a submission may need."""
    if not any(authz.allowed_some(resource, access) for resource in ("service", "intention")):
        authz.require("mesh", access)


@contextlib.contextmanager
def _redact_entry_name(authz: Authorizer, key: EntryKey, is_submitted: bool = False) -> Iterator[None]:
    """Hide the name in a denial for an entry that the token may not read, unless its own documents generate it."""
    try:
        yield
    except RpcError:
        if is_submitted or can_read(authz, *key):
            raise
        raise PermissionDenied(f"this concerns a {key.kind} entry that the token may not read") from None


async def _check_rights(store: Store, authz: Authorizer, submitted: "ParsedSubmission", outcome: Outcome) -> None:
    """Raise RpcError unless the token may write all changes, or read them in a dry run."""
    submission = submitted.submission
    own_documents = {(submission.source, reference) for reference in submission.documents}

    def hiding_name(key: EntryKey) -> contextlib.AbstractContextManager[None]:
        record = outcome.records.get(key)
        is_made = record is not None and not own_documents.isdisjoint(record.documents)
        return _redact_entry_name(authz, key, is_made or key in submission.entries or key in submission.removed_entries)

    changes, slices = defaultdict[EntryKey, list[Change]](list), Slices()
    for change in outcome.changes:  # An entry may be removed, and written again.
        changes[change.key].append(change)
    entries = {**outcome.concerned, **{change.key: change.after for change in outcome.changes}}
    for key in dict.fromkeys((*changes, *entries)):
        if slices.is_over:
            await slices.pause()
        if key not in submission.entries and _owns(store, authz, key, entries[key]):
            continue
        with hiding_name(key):
            if submitted.body.dry_run:
                require_read(authz, *key)
            else:
                _require_write(store, authz, changes[key], outcome.concerned.get(key))
    if submitted.body.dry_run:
        return
    if outcome.documents and not outcome.concerned:  # Others may come to depend on them.
        authz.require("operator", "write")


def _require_write(store: Store, authz: Authorizer, changes: Sequence[Change], concerned: ConfigEntry | None) -> None:
    """Raise RpcError unless a token may make the changes of one entry, and write the version that is `concerned`."""
    for change in changes:
        if change.before is not None:
            require_entry(store, authz, change.before)
        if change.after is not None:
            authorize_entry(store, authz, change.after)
    if concerned is not None:
        require_entry(store, authz, concerned)


def _submitted_entries(outcome: Outcome) -> Iterator[Any]:
    """Yield the changed entries that a submission covers and that documents generate."""
    return (item.after for item in outcome.changes if item.key in outcome.concerned and outcome.records.get(item.key))


def _has_newer_denials(entry: Any) -> bool:
    """Return whether an entry denies by pseudo-headers, which releases before 0.7 would drop when they compile it."""
    sources = (entry.sources or ()) if isinstance(entry, ServiceIntentionsConfigEntry) else ()
    return any(
        header.name.startswith(":") and header.name != ":authority"
        for source in sources
        for permission in source.permissions or ()
        if permission.action == "deny" and permission.http is not None
        for header in permission.http.header or ()
    )


def _find_explicit_entries(submitted: "ParsedSubmission", outcome: Outcome) -> set[EntryKey]:
    """Return the entries in which a submission can put intentions into audit mode.

    In others, a manual one only returns when a policy's rule for its caller is removed, which must not be refused.
    """
    return set(submitted.submission.entries) | {
        change.key
        for change in outcome.changes
        if (record := outcome.records.get(change.key))
        and any(
            reference.kind in ("ServiceIntentions", EntryKind.SERVICE_INTENTIONS) for _, reference in record.documents
        )
    }


async def _find_invalid_entries(context: Context, outcome: Outcome, explicit: set[EntryKey]) -> list[SubmissionProblem]:
    """Return the problems that only Envoy's own fields reveal, and those of audit mode.

    Such entries would be stored, and then rejected repeatedly.
    """
    problems = []
    for change in outcome.changes:
        if change.key in outcome.concerned and change.after is not None:
            try:
                await check_overrides(change.after)
                if change.key in explicit:
                    await check_audit(context, change.after)
            except RpcError as error:
                problems += explain_refusal(outcome, change.key, error)
    return problems


async def _write_entry(
    context: Context, authz: Authorizer, token: str, explicit: set[EntryKey], change: Change
) -> bool:
    """Write or delete an entry with the permissions of a token; False when it was changed concurrently."""
    if _owns(context.fsm.store, authz, change.key, change.after):
        if change.after is not None:
            require_known_fields(context, change.after)
        return await write_unchecked(context, change)
    index = change.before.modify_index if change.before is not None else 0
    if change.after is None:
        request = ConfigEntryRequest(op="delete-cas", entry=change.before, token=token, namespace=DEFAULT_NAMESPACE)
        return bool((await WRITES["ConfigEntry.Delete"](context, request)).deleted)
    entry = msgspec.structs.replace(change.after, modify_index=index)
    request = ConfigEntryRequest(op="upsert-cas", entry=entry, token=token, namespace=DEFAULT_NAMESPACE)
    return await write_as_named(context, request, checks_audit=change.key in explicit)


async def _reply(
    submitted: "ParsedSubmission", outcome: Outcome | None, problems: Sequence[SubmissionProblem]
) -> ConfigDocumentsResponse:
    """Return the result of a submission; without an outcome nothing was written."""
    return ConfigDocumentsResponse(await asyncio.to_thread(_encode_reply, submitted, outcome, problems))


def _encode_reply(
    submitted: "ParsedSubmission", outcome: Outcome | None, problems: Sequence[SubmissionProblem]
) -> bytes:
    positioned = [
        (submitted.positions.get(problem.document, -1) if problem.document is not None else -1, problem)
        for problem in problems
    ]
    positioned = [*submitted.problems, *positioned]

    def name_fields(key: EntryKey) -> dict[str, str]:
        return {"Kind": key.kind, "Name": key.name, **({"Namespace": key.namespace} if key.namespace else {})}

    body: dict[str, Any] = {
        "Written": outcome is not None and not submitted.body.dry_run,
        "Problems": [
            {
                "Position": position,
                "Document": str(problem.document[1]) if problem.document is not None else "",
                "Field": problem.field,
                "Reason": problem.reason,
                "Refused": problem.refused,
                "Code": problem.code,
            }
            for position, problem in positioned
        ],
    }
    if outcome is not None:
        body["Changes"] = [
            msgspec.Raw(  # One at a time, as encoding blocks other threads.
                msgspec.json.encode(
                    {
                        **name_fields(change.key),
                        "Before": None if change.before is None else format_entry(change.before),
                        "After": None if change.after is None else format_entry(change.after),
                    }
                )
            )
            for change in outcome.changes
        ]
        body["Unchanged"] = [name_fields(key) for key in outcome.unchanged]
        body["Left"] = list(outcome.left)
    return msgspec.json.encode(body)
