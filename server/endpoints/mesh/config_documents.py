"""Documents of other meshes, stored as they were written, and the entries compiled from them.

Documents and records are rows of the system's metadata, which every release preserves and replicates, Consul too.
They are written before the entries, so that the next writer sees what a crashed server left unfinished.
"""

import asyncio
import contextlib
import pickle
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from eventloop.memory import release_gradually
from eventloop.offload import Unanswered, run_or_offload
from mesh.documents.consul import ONLY_IN_DEFAULT
from mesh.documents.state import Outcome, Rejected, State, SubmissionProblem
from mesh.documents.submissions import (
    DOCUMENTS,
    ENTRIES,
    ParsedSubmission,
    decode_generating_documents,
    decode_rows,
    document_key,
    encode_document,
    encode_record,
    parse_submission,
    record_key,
)
from mesh.entries.plan import Change, format_entry, key_of
from model.acl.authorizer import Access
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import InvalidNamespace, PermissionDenied, RpcError
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, NAMESPACES_IN_JSON
from model.store.watches import Watch
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import (
    ConfigDocument,
    ConfigDocumentsRequest,
    ConfigDocumentsResponse,
    ConfigEntryListAllRequest,
    ConfigEntryRequest,
    IndexedConfigDocuments,
    kind_of,
)
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.compat.older_servers import require_current_servers
from server.endpoints.mesh.config_entries import check_overrides
from server.endpoints.mesh.entry_rights import authorize_entry, can_read, require_entry, require_read
from server.query.authorizer import Authorizer, scope
from server.query.context import Context
from server.query.registry import WRITES, read, write
from server.query.writes import propose
from server.state.config_entries import EVERY_DESTINATION
from server.state.store import Store

MAX_ATTEMPTS = 10
"""Maximum compilation attempts when entries change concurrently."""

BATCH_SIZE = 100
"""Rows of metadata that are proposed concurrently."""
_BYTES_PER_COST = 3
"""Bytes of documents and records that are compiled for one unit of the event loop's budget."""


class _ConcurrentChange(Exception):
    """An entry was changed concurrently."""


@write("ConfigEntry.ApplyDocuments")
async def apply_documents(context: Context, args: ConfigDocumentsRequest) -> ConfigDocumentsResponse:
    """Write and delete documents, and update the entries compiled from all of them. Raises RpcError."""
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
    try:
        submitted = await asyncio.to_thread(parse_submission, args.body)
    except ValueError as error:
        raise RpcError(str(error)) from None
    if not submitted.body.dry_run:
        _require_any_right(authz, "write")
    if _is_refused(submitted, [problem for _, problem in submitted.problems]):
        return await _reply(submitted, None, [])
    written: list[Change] = []
    async with contextlib.nullcontext() if submitted.body.dry_run else context.document_edits:
        for _ in range(MAX_ATTEMPTS):
            await context.raft.read_barrier()  # Apply everything that an earlier leader committed.
            try:
                outcome, rows = await _compile(context, authz, submitted, len(args.body))
            except Rejected as rejected:
                for key in rejected.concerned:
                    with _redact_entry_name(authz, key):
                        require_read(authz, key.kind, key.name)
                return await _reply(submitted, None, rejected.problems)
            _check_rights(context.fsm.store, authz, submitted, outcome)
            problems = [*outcome.problems, *await _find_invalid_overrides(outcome)]
            if _is_refused(submitted, problems):
                return await _reply(submitted, None, problems)
            if submitted.body.dry_run:
                return await _reply(submitted, outcome, problems)
            if not submitted.submission.partly and any(map(_has_newer_denials, _submitted_entries(outcome))):
                require_current_servers(
                    context, "policies that deny by patterns, negations or ports", LogFormat.RELEASE_0_7
                )
            try:
                rejections = await _write_outcome(context, args.token, submitted, outcome, rows, written)
            except _ConcurrentChange:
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
    """Return the stored documents and their entries, if the token may read all of these."""
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    rows, index = context.fsm.store.metadata.list_all(watch)
    if namespace not in ("", ANY_NAMESPACE):
        return IndexedConfigDocuments(documents=[], index=index)
    try:
        entries_by_document = decode_generating_documents((row.key, row.value) for row in rows)
    except ValueError as error:
        raise RpcError(str(error)) from None
    seen = [
        ConfigDocument(source, *reference, entries=[str(key) for key in sorted(entries)] or None)
        for (source, reference), entries in sorted(entries_by_document.items())
        if (
            all(can_read(authz, key.kind, key.name) for key in entries)
            if entries
            else authz.allowed("operator", "read")
        )
    ]
    return IndexedConfigDocuments(
        documents=seen, index=index, results_filtered_by_acls=len(seen) < len(entries_by_document)
    )


def _is_refused(submitted: ParsedSubmission, problems: Sequence[SubmissionProblem]) -> bool:
    """Return whether the submission is rejected as a whole; with `strict`, every problem counts."""
    is_partial = submitted.submission.partly
    return not is_partial and any(problem.refused or submitted.body.strict for problem in problems)


Rows = Mapping[str, str | None]
"""Rows of metadata by their keys; None for one to delete."""


async def _compile(context: Context, authz: Authorizer, submitted: ParsedSubmission, size: int) -> tuple[Outcome, Rows]:
    """Compile all documents: return the changes, with the rows of documents and records. `size` is that of the
    request. Raises Rejected, RpcError.
    """
    from mesh.documents.compiler import compile_entries  # Only needed here; each child would import it anew.

    store = context.fsm.store

    def compile_pickled() -> bytes:
        try:
            documents, records = decode_rows((row.key, row.value) for row in store.metadata.rows.rows())
        except ValueError as error:
            raise RpcError(str(error)) from None
        entries, _ = store.config_entries.list_kind()
        present = {key_of(entry): entry for entry in entries if kind_of(entry) != EntryKind.BOUND_API_GATEWAY}
        widest = store.config_entries.rows.get(EVERY_DESTINATION)
        sources = (widest.sources if widest is not None else None) or ()
        state = State(documents, records, present, context.acl.settings.allows_connections, context.datacenter, sources)
        outcome = compile_entries(state, submitted.submission, lambda entry: _may_write(store, authz, entry))
        rows = {
            document_key(item): None if document is None else encode_document(document)
            for item, document in outcome.documents.items()
        }
        rows |= {record_key(key): encode_record(item) for key, item in outcome.records.items() if item is not None}
        return pickle.dumps((outcome, rows), pickle.HIGHEST_PROTOCOL)

    size += sum(len(row.value) for row in store.metadata.rows.rows())
    try:
        raw = await run_or_offload(compile_pickled, size / _BYTES_PER_COST)
    except Unanswered as error:
        raise RpcError(f"the documents cannot be compiled: {error}") from None
    result: tuple[Outcome, Rows] = await asyncio.to_thread(pickle.loads, raw)
    return result


def _may_write(store: Store, authz: Authorizer, entry: Any) -> bool:
    try:
        authorize_entry(store, authz, entry)
    except RpcError:
        return False
    return True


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
        if is_submitted or can_read(authz, key.kind, key.name):
            raise
        raise PermissionDenied(f"this concerns a {key.kind} entry that the token may not read") from None


def _check_rights(store: Store, authz: Authorizer, submitted: ParsedSubmission, outcome: Outcome) -> None:
    """Raise RpcError unless the token may write all changes, or read them in a dry run."""
    submission = submitted.submission
    own_documents = {(submission.source, reference) for reference in submission.documents}

    def hiding_name(key: EntryKey) -> contextlib.AbstractContextManager[None]:
        record = outcome.records.get(key)
        is_made = record is not None and not own_documents.isdisjoint(record.documents)
        return _redact_entry_name(authz, key, is_made or key in submission.entries or key in submission.removed_entries)

    if submitted.body.dry_run:
        for key in {*outcome.concerned, *(change.key for change in outcome.changes)}:
            with hiding_name(key):
                require_read(authz, key.kind, key.name)
        return
    for change in outcome.changes:
        with hiding_name(change.key):
            if change.before is not None:
                require_entry(store, authz, change.before)
            if change.after is not None:
                authorize_entry(store, authz, change.after)
    for key, entry in outcome.concerned.items():
        with hiding_name(key):
            require_entry(store, authz, entry)
    if outcome.documents and not outcome.concerned:  # Others may come to depend on them.
        authz.require("operator", "write")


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


def _explain_refusal(outcome: Outcome, key: EntryKey, error: RpcError) -> list[SubmissionProblem]:
    """Return the problems of the documents whose entry was rejected."""
    record = outcome.records.get(key)
    reason = f"generates the entry {key}, which is refused: {error.text}"
    if record is None or not record.documents:
        return [SubmissionProblem(None, "", f"{key}: {error.text}", refused=True)]
    return [SubmissionProblem(document, "", reason, refused=True) for document in sorted(record.documents)]


async def _find_invalid_overrides(outcome: Outcome) -> list[SubmissionProblem]:
    """Return the problems that only Envoy's own fields reveal.

    Such entries would be stored, and then rejected repeatedly.
    """
    problems = []
    for change in outcome.changes:
        if change.key in outcome.concerned and change.after is not None:
            try:
                await check_overrides(change.after)
            except RpcError as error:
                problems += _explain_refusal(outcome, change.key, error)
    return problems


async def _write_outcome(
    context: Context, token: str, submitted: ParsedSubmission, outcome: Outcome, rows: Rows, written: list[Change]
) -> list[SubmissionProblem]:
    """Write documents and records, then entries, which are appended to `written`; return the non-fatal rejections.

    Raises _ConcurrentChange, and RpcError for an entry that is rejected. Work that other writers left unfinished never
    stops a submission.
    """
    # Delete last: otherwise a denial that moves to another document would be missing in between.
    await _write_rows(context, {key: text for key, text in rows.items() if text is not None})
    await _write_rows(context, {key: None for key, text in rows.items() if text is None})
    problems = []
    finished_records: dict[str, str | None] = {
        record_key(key): None for key, record in outcome.records.items() if record is None
    }
    for change in outcome.changes:
        record = outcome.records.get(change.key)
        try:
            if not await _write_entry(context, token, change):
                raise _ConcurrentChange
        except RpcError as error:
            if not submitted.submission.partly and change.key in outcome.concerned:
                raise
            problems += _explain_refusal(outcome, change.key, error)
            finished_records.pop(
                record_key(change.key), None
            )  # What could not be deleted still belongs to the documents.
            continue
        written.append(change)
        # An entry that returns to its former state was changed by hand: it is not an unfinished change.
        if record is not None:
            finished_records[record_key(change.key)] = encode_record(record._replace(made=record.made[-1:]))
    await _write_rows(context, finished_records)
    return problems


async def _write_rows(context: Context, rows: Rows) -> None:
    """Write metadata rows, and delete those without a value; batched, so that they share log flushes."""
    assert all(key.startswith((DOCUMENTS, ENTRIES)) for key in rows)
    items = list(rows.items())
    for start in range(0, len(items), BATCH_SIZE):
        requests = [
            SystemMetadataRequest(
                op="delete" if text is None else "upsert", entry=SystemMetadataEntry(key=key, value=text or "")
            )
            for key, text in items[start : start + BATCH_SIZE]
        ]
        await asyncio.gather(*(propose(context, CommandType.SYSTEM_METADATA, request) for request in requests))


async def _write_entry(context: Context, token: str, change: Change) -> bool:
    """Write or delete an entry through the ordinary endpoint; False when it was changed concurrently."""
    index = change.before.modify_index if change.before is not None else 0
    if change.after is None:
        request = ConfigEntryRequest(op="delete-cas", entry=change.before, token=token, namespace=DEFAULT_NAMESPACE)
        return bool((await WRITES["ConfigEntry.Delete"](context, request)).deleted)
    entry = msgspec.structs.replace(change.after, modify_index=index)
    return bool(
        await WRITES["ConfigEntry.Apply"](
            context, ConfigEntryRequest(op="upsert-cas", entry=entry, token=token, namespace=DEFAULT_NAMESPACE)
        )
    )


async def _reply(
    submitted: ParsedSubmission, outcome: Outcome | None, problems: Sequence[SubmissionProblem]
) -> ConfigDocumentsResponse:
    """Return the result of a submission; without an outcome nothing was written."""
    return ConfigDocumentsResponse(await asyncio.to_thread(_encode_reply, submitted, outcome, problems))


def _encode_reply(submitted: ParsedSubmission, outcome: Outcome | None, problems: Sequence[SubmissionProblem]) -> bytes:
    positioned = [
        (submitted.positions.get(problem.document, -1) if problem.document is not None else -1, problem)
        for problem in problems
    ]
    positioned = [*submitted.problems, *positioned]

    def name_fields(key: EntryKey) -> dict[str, str]:
        return {"Kind": key.kind, "Name": key.name}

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
