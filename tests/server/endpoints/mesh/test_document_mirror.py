"""A leader decodes only the rows that have changed, with the result of decoding all.

`LICTOR_CHANGE_SEEDS=100` runs more random series.
"""

import os
from random import Random
from typing import Any

import msgspec
import pytest

from mesh.documents import compiler, mirror, rows, submissions
from mesh.documents.mirror import StoredMirror
from mesh.documents.rows import decode_rows
from mesh.entries.plan import plan_changes
from model.commands import CommandType
from model.errors import RpcError
from model.parsers.config_entry_input import parse_entry
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.leader.loop import LeaderLoop
from server.query.writes import propose
from tests.kubernetes_controller.documents.random_documents import random_document, random_entry
from tests.server.endpoints.fake import FakeServer
from tests.support.sampling import sample_size

SEEDS = sample_size(int(os.environ.get("LICTOR_CHANGE_SEEDS", "4")))
CHANGES = 40
NAMES = {'["is_applied"]': True}


def route(host: str, timeout: str = "1s", **fields: Any) -> dict[str, Any]:
    spec = {"hosts": [host], "http": [{"timeout": timeout, "route": [{"destination": {"host": host}}]}], **fields}
    return {"apiVersion": "networking.istio.io/v1", "kind": "VirtualService", "metadata": {"name": host}, "spec": spec}


async def submit(server: FakeServer, *documents: Any, **body: Any) -> Any:
    """Return the response; with a `Source`, the documents are all those of a cluster."""
    names = {"Names": NAMES} if "Source" in body else {}
    body["Documents"] = [{"Document": document, **names} for document in documents]
    return msgspec.json.decode((await server.call("ConfigEntry.ApplyDocuments", body=msgspec.json.encode(body))).body)


async def write_row(server: FakeServer, key: str, value: str | None) -> None:
    """Write a row as another leader would have."""
    entry = SystemMetadataEntry(key=key, value=value or "")
    request = SystemMetadataRequest(op="delete" if value is None else "upsert", entry=entry)
    await propose(server, CommandType.SYSTEM_METADATA, request)


def describe(kept: StoredMirror) -> Any:
    graph = {name: getattr(value, "__dict__", value) for name, value in vars(kept.graph).items()}
    return kept.documents, kept.records, kept.entries, graph


def mirror_anew(server: FakeServer) -> StoredMirror:
    fresh = StoredMirror()
    list(fresh.update(server.store.metadata.rows, server.store.config_entries.rows))
    return fresh


async def change_randomly(server: FakeServer, random: Random, files: dict[Any, Any], cluster: dict[Any, Any]) -> Any:
    group, kind, path, spec = random_document(random, ["default", "default", "shop"])
    metadata = dict(zip(("namespace", "name"), path.split("/"), strict=True))
    document = {"apiVersion": f"{group}/v1", "kind": kind, "metadata": metadata, "spec": spec}
    if (chance := random.random()) < 0.1:
        return await server.call("ConfigEntry.Apply", op="upsert", entry=parse_entry(random_entry(random)))
    if chance < 0.15 and (entries := server.store.config_entries.rows.rows()):
        return await server.call("ConfigEntry.Delete", op="delete", entry=random.choice(entries))
    if chance < 0.2 and (stored := list(server.store.metadata.rows.with_prefix(rows.DOCUMENTS))):
        return await write_row(server, random.choice(stored).key, None)
    if chance < 0.35 and files:
        return await submit(server, Delete=[files.pop(random.choice(sorted(files)))])
    if chance < 0.55:
        cluster[kind, path] = document
        if len(cluster) > 4:
            del cluster[random.choice(sorted(cluster))]
        return await submit(server, *cluster.values(), Source="kubernetes/here", Prune=True, Delta={})
    files[kind, path] = document
    return await submit(server, document, DryRun=chance > 0.95)


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_random_changes_give_what_decoding_all_gives(seed: int) -> None:
    keeping, forgetting = FakeServer(), FakeServer()
    series = [(server, Random(seed), {}, {}) for server in (keeping, forgetting)]
    for _ in range(CHANGES):
        forgetting.document_mirror, replies = None, []
        for arguments in series:
            try:
                reply = await change_randomly(*arguments)
            except RpcError as error:
                reply = error.text
            replies.append(reply)
        assert replies[0] == replies[1]
        assert keeping.store.config_entries.rows.rows() == forgetting.store.config_entries.rows.rows()
        assert keeping.store.metadata.rows.rows() == forgetting.store.metadata.rows.rows()
    await submit(keeping, route("last"), DryRun=True)
    assert describe(keeping.document_mirror) == describe(mirror_anew(keeping))


async def test_a_change_decodes_and_checks_only_what_it_concerns(monkeypatch: pytest.MonkeyPatch) -> None:
    server, decoded, checked = FakeServer(), [], set()
    await submit(server, *map(route, "abc"))
    monkeypatch.setattr(mirror, "decode_rows", lambda pairs: decoded.extend(pairs) or decode_rows(pairs))
    monkeypatch.setattr(compiler, "plan_changes", lambda *given: checked.update(given[0]) or plan_changes(*given))
    assert (await submit(server, route("b", "2s")))["Changes"]
    assert (
        {key.rstrip('"]')[-1] for key, _ in decoded if key != rows.COMPLETE} == {key.name for key in checked} == {"b"}
    )


async def test_the_unchanged_documents_of_a_cluster_are_not_parsed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    server, parsed, read_reference = FakeServer(), [], submissions.read_reference
    await submit(server, *map(route, "abc"), Source="kubernetes/here")
    monkeypatch.setattr(submissions, "read_reference", lambda value: parsed.append(value) or read_reference(value))
    reply = await submit(server, route("a"), route("b", "2s"), route("c"), Source="kubernetes/here")
    assert parsed == [route("b", "2s")] and len(reply["Changes"]) == 1


async def test_nothing_is_kept_of_deleted_documents() -> None:
    server = FakeServer()
    await submit(server, *map(route, "abc"))
    await submit(server, Delete=list(map(route, "abc")))
    assert describe(server.document_mirror) == describe(StoredMirror()) and not server.document_mirror._by_text


async def test_a_leader_that_steps_down_keeps_no_documents() -> None:
    server: Any = FakeServer()
    await submit(server, route("a"))
    assert server.document_mirror is not None
    LeaderLoop(server, server.raft, lambda *_: None).on_leadership_change(False)
    assert server.document_mirror is None


async def test_a_large_document_is_left_to_the_compilation_and_still_counts() -> None:
    server = FakeServer()
    await submit(server, route("a", padding="x" * 70_000))
    assert not server.document_mirror.documents
    other = {**route("a", "2s"), "metadata": {"name": "other"}}
    assert "already does" in str((await submit(server, other))["Problems"])


async def test_a_row_of_a_later_version_refuses_changes_until_it_is_gone() -> None:
    server, key = FakeServer(), f'{rows.DOCUMENTS}["","group","kind","default","new"]'
    await submit(server, route("a"))
    await write_row(server, key, "{}")
    for _ in range(2):
        with pytest.raises(RpcError, match="cannot be read by this version"):
            await submit(server, route("b"))
    await write_row(server, key, None)
    assert (await submit(server, route("b")))["Changes"]


async def test_an_update_that_writes_overtake_is_completed_by_the_next() -> None:
    server, kept = FakeServer(), StoredMirror()
    await submit(server, *map(route, "abc"))
    tables = server.store.metadata.rows, server.store.config_entries.rows
    steps = kept.update(*tables)
    next(steps), next(steps)
    await submit(server, route("a", "2s"), route("d"), Delete=[route("c")])
    list(steps), list(kept.update(*tables))
    assert describe(kept) == describe(mirror_anew(server))
