"""Documents of other meshes, stored as they were written, and the entries compiled from them.

Documents and records are rows of the system's metadata, which every release preserves and replicates, Consul too.
They are written before the entries, so that the next writer sees what a crashed server left unfinished.
"""

import asyncio
import contextlib
import pickle
from collections.abc import Awaitable, Callable, Container, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from eventloop.fairness import Slices
from eventloop.imports import import_in_thread
from eventloop.offload import FALLBACK_BUDGET, Unanswered, run_or_offload
from mesh.documents.rows import (
    COMPLETE,
    DOCUMENTS,
    ENTRIES,
    TRANSLATION_VERSION,
    document_key,
    encode_document,
    encode_record,
    record_key,
)
from mesh.documents.state import (
    Outcome,
    Rejected,
    State,
    Submission,
    SubmissionProblem,
    Takeover,
    find_narrow_policies,
)
from mesh.entries.plan import Change
from mesh.entries.validation import normalize_entry
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, NAMESPACES_IN_JSON, stored
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import (
    ConfigEntryRequest,
)
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.compat.older_servers import find_older_servers
from server.endpoints.mesh.entry_changes import write_entry
from server.query.context import Context
from server.query.writes import propose
from server.state.config_entries import EVERY_DESTINATION
from server.state.store import Store

if TYPE_CHECKING:
    from mesh.documents.mirror import StoredMirror

MAX_ATTEMPTS = 10
"""Maximum compilation attempts when entries change concurrently."""

BATCH_SIZE = 100
"""Rows of metadata that are proposed concurrently."""
_BYTES_PER_COST = 3
"""Bytes of documents and records that are compiled for one unit of the event loop's budget."""
_MAX_MIRRORED = 1 << 16
"""Bytes of the largest row that is decoded on the event loop. Each compilation decodes the larger ones itself."""

Rows = Mapping[str, str | None]
"""Rows of metadata by their keys; None for one to delete."""
T = TypeVar("T")


class ConcurrentChange(Exception):
    """An entry was changed concurrently."""


def has_documents(store: Store) -> bool:
    """Return whether any document is stored."""
    return store.metadata.rows.has_prefix(DOCUMENTS)


async def _prepare_mirror(context: Context) -> "StoredMirror":
    """Decode the changed rows in this process, in short steps: what a child process decodes ends with it.

    Rows may change again meanwhile, so this only saves work for `_read_state`.
    """
    await import_in_thread("mesh.documents.mirror")
    from mesh.documents.mirror import StoredMirror

    store, mirror, slices = context.fsm.store, context.document_mirror or StoredMirror(), Slices()
    context.document_mirror = mirror if context.raft.is_leader else None
    with contextlib.suppress(ValueError):  # `_read_state` reports it.
        for _ in mirror.update(store.metadata.rows, store.config_entries.rows, _MAX_MIRRORED):
            if slices.is_over:
                await slices.pause()
    return mirror


def _read_state(context: Context, mirror: "StoredMirror") -> State:
    """Return the stored documents, and what they are compiled with. Raises RpcError."""
    store = context.fsm.store
    try:
        for _ in mirror.update(store.metadata.rows, store.config_entries.rows):
            pass
    except ValueError as error:
        raise RpcError(str(error)) from None
    documents, records, present = mirror.documents, mirror.records, mirror.entries
    namespaces = list_writable_namespaces(store)
    if any(key.namespace and key.namespace not in namespaces for key in present):
        present = {key: entry for key, entry in present.items() if not key.namespace or key.namespace in namespaces}
    widest = store.config_entries.rows.get(EVERY_DESTINATION)
    sources = (widest.sources if widest is not None else None) or ()
    default_allow = context.acl.settings.allows_connections
    state = State(documents, records, present, default_allow, context.datacenter, sources, store.namespaces.enabled)
    return state._replace(namespaces=namespaces, is_complete=_is_complete(store))


def _is_complete(store: Store) -> bool:
    row = store.metadata.rows.get(COMPLETE)
    return row is not None and row.value == TRANSLATION_VERSION


def list_writable_namespaces(store: Store) -> set[str]:
    """Return the namespaces besides `default` that can have entries, with `*` for the intentions to all."""
    names = {row.name for row in store.namespaces.rows.rows() if stored(row.name) and row.deleted_at is None}
    return names | {ANY_NAMESPACE} if store.namespaces.enabled else names


async def _offload(context: Context, work: Callable[[], T], size: int) -> T:
    """Run work on all stored documents, and `size` more bytes. Raises RpcError."""
    for row in context.fsm.store.metadata.rows.iter_range(""):
        size += len(row.value)
        if size / _BYTES_PER_COST > FALLBACK_BUDGET:  # More makes no difference.
            break
    try:
        return await run_or_offload(work, size / _BYTES_PER_COST)
    except Unanswered as error:
        raise RpcError(f"the documents cannot be compiled: {error}") from None


async def compile_documents(
    context: Context, submission: Submission, may_write: Callable[[Any], bool], size: int, readable: Container[str] = ()
) -> tuple[Outcome, Rows]:
    """Compile a submission: return the changes, with the rows of documents and records. `size` is that of the
    request; see `compile_entries` for the rest. Raises Rejected, RpcError.
    """
    await import_in_thread("mesh.documents.compiler")  # Before the fork, or each child would import it anew.
    from mesh.documents.compiler import compile_entries

    mirror = await _prepare_mirror(context)

    def compile_pickled() -> bytes:
        outcome = compile_entries(_read_state(context, mirror), submission, may_write, readable, mirror.graph)
        rows = {
            document_key(item): None if document is None else encode_document(document)
            for item, document in outcome.documents.items()
        }
        rows |= {record_key(key): encode_record(item) for key, item in outcome.records.items() if item is not None}
        return pickle.dumps((outcome, rows), pickle.HIGHEST_PROTOCOL)

    raw = await _offload(context, compile_pickled, size)
    result: tuple[Outcome, Rows] = await asyncio.to_thread(pickle.loads, raw)
    return result


async def write_outcome(
    context: Context,
    write_change: Callable[[Change], Awaitable[bool]],
    submission: Submission,
    outcome: Outcome,
    rows: Rows,
    written: list[Change],
) -> list[SubmissionProblem]:
    """Write documents and records, then entries, which are appended to `written`; return the non-fatal rejections.

    Raises ConcurrentChange, and RpcError for an entry that is rejected. Work that other writers left unfinished never
    stops a submission.
    """
    is_idle = outcome.is_complete and not (rows or outcome.records or outcome.changes)
    unfinished = {COMPLETE: None} if not is_idle and context.fsm.store.metadata.rows.get(COMPLETE) else {}
    # Delete last: otherwise a denial that moves to another document would be missing in between.
    await _write_rows(context, {**unfinished, **{key: text for key, text in rows.items() if text is not None}})
    await _write_rows(context, {key: None for key, text in rows.items() if text is None})
    problems = []
    finished_records: dict[str, str | None] = {
        record_key(key): None for key, record in outcome.records.items() if record is None
    }
    for change in outcome.changes:
        record = outcome.records.get(change.key)
        try:
            if not await write_change(change):
                raise ConcurrentChange
        except RpcError as error:
            if not submission.partly and change.key in outcome.concerned:
                raise
            problems += explain_refusal(outcome, change.key, error)
            finished_records.pop(
                record_key(change.key), None
            )  # What could not be deleted still belongs to the documents.
            continue
        written.append(change)
        # An entry that returns to its former state was changed by hand: it is not an unfinished change.
        if record is not None:
            finished_records[record_key(change.key)] = encode_record(record._replace(made=record.made[-1:]))
    store = context.fsm.store
    # An older server would leave the row in place when it leads.
    is_complete = outcome.is_complete and not problems and not find_older_servers(context, LogFormat.RELEASE_0_8)
    if is_complete and has_documents(store) and not _is_complete(store):
        finished_records[COMPLETE] = TRANSLATION_VERSION
    await _write_rows(context, finished_records)
    if not is_idle:
        await _prepare_mirror(context)  # It must not keep what was deleted.
    return problems


async def _write_rows(context: Context, rows: Rows) -> None:
    """Write metadata rows, and delete those without a value; batched, so that they share log flushes."""
    assert all(key.startswith((DOCUMENTS, ENTRIES, COMPLETE)) for key in rows)
    items = list(rows.items())
    for start in range(0, len(items), BATCH_SIZE):
        requests = [
            SystemMetadataRequest(
                op="delete" if text is None else "upsert", entry=SystemMetadataEntry(key=key, value=text or "")
            )
            for key, text in items[start : start + BATCH_SIZE]
        ]
        await asyncio.gather(*(propose(context, CommandType.SYSTEM_METADATA, request) for request in requests))


def explain_refusal(outcome: Outcome, key: EntryKey, error: RpcError) -> list[SubmissionProblem]:
    """Return the problems of the documents whose entry was rejected."""
    record = outcome.records.get(key)
    reason = f"generates the entry {key}, which is refused: {error.text}"
    if record is None or not record.documents:
        return [SubmissionProblem(None, "", f"{key}: {error.text}", refused=True)]
    return [SubmissionProblem(document, "", reason, refused=True) for document in sorted(record.documents)]


async def extend_to_namespaces(context: Context) -> set[str]:
    """Compile the stored documents again now that namespaces are enabled, so that policies hold for their callers.

    It needs no permission, as it changes only intentions, and as any submission would. Returns the services whose
    policies still cover only `default`. Raises RpcError.
    """
    nothing = Submission(partly=True, takeover=Takeover.NEVER)
    previous = NAMESPACES_IN_JSON.set(True)
    try:
        async with context.document_edits:
            for _ in range(MAX_ATTEMPTS):
                await context.raft.read_barrier()
                with contextlib.suppress(ConcurrentChange, Rejected):
                    outcome, rows = await compile_documents(context, nothing, _is_intentions, 0)
                    await write_outcome(context, partial(write_unchecked, context), nothing, outcome, rows, [])
                    break
            return await list_narrow_policies(context)
    finally:
        NAMESPACES_IN_JSON.reset(previous)


async def list_narrow_policies(context: Context) -> set[str]:
    """Return the services whose policies say nothing yet about the callers of other namespaces. Raises RpcError."""
    if not has_documents(context.fsm.store):
        return set()
    mirror = await _prepare_mirror(context)
    return await _offload(context, lambda: find_narrow_policies(_read_state(context, mirror)), 0)


def _is_intentions(entry: Any) -> bool:
    return isinstance(entry, ServiceIntentionsConfigEntry)


async def write_unchecked(context: Context, change: Change) -> bool:
    """Write or delete an entry without a token; False when it was changed concurrently."""
    index = change.before.modify_index if change.before is not None else 0
    op, entry = ("delete-cas", change.before) if change.after is None else ("upsert-cas", change.after)
    entry = msgspec.structs.replace(normalize_entry(entry, True), modify_index=index)
    return await write_entry(context, ConfigEntryRequest(op=op, datacenter=context.datacenter, entry=entry))
