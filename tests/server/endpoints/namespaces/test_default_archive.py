"""Archives of a state with namespaces: complete ones that others refuse, and those of `default` alone."""

import io
import tarfile
from typing import IO, Any, BinaryIO, cast

import pytest

from gossip.consul import client_tags
from gossip.core import Member, Status
from model.commands import CommandType
from model.compat.consul_support import RECORD_TYPES
from model.parsers.config_entry_input import parse_entry
from model.structs.acl import ACLAuthMethod, ACLAuthMethodBatchSetRequest, ACLPolicy, ACLPolicyBatchSetRequest
from model.structs.catalog import HealthCheck, NodeService, ServiceConnect
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.kv import DirEntry, KVSRequest
from model.structs.namespace import Namespace
from model.structs.operator import SnapshotRequest, SystemMetadataEntry, SystemMetadataRequest
from model.structs.queries import PreparedQuery, PreparedQueryRequest
from model.structs.session import Session, SessionRequest
from rpc.snapshot_stream import RESTORE, SAVE
from server.endpoints.mesh.entry_changes import copy_entry
from server.endpoints.operator.snapshot import handle_snapshot
from server.fsm import read_records
from server.query.writes import propose
from server.snapshot_archive import NAMESPACES, read_archive
from server.state.stash import list_stashed
from tests.server.endpoints.acl_server import refusal
from tests.server.endpoints.fake import FakeServer

SESSIONS = {"": "00000000-0000-4000-8000-000000000001", "shop": "00000000-0000-4000-8000-000000000002"}


async def write_entry(server: FakeServer, kind: str, name: str, **fields: Any) -> None:
    entry = parse_entry({"Kind": kind, "Name": name, **fields})
    await copy_entry(server, ConfigEntryRequest("upsert", "dc1", entry))


async def filled_server() -> FakeServer:
    """A server with equal names in `default` and `shop`."""
    server = FakeServer()
    server.raft.applied, server.raft.configuration_index = (100, 1), 1  # type: ignore[attr-defined]
    await server.call("Namespace.Write", row=Namespace(name="shop"))
    marker = SystemMetadataEntry(key="virtual-ips", value="true")
    await propose(server, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=marker))
    for namespace, session_id in SESSIONS.items():
        for op, key in (("set", "color"), ("set", "gone"), ("delete", "gone")):
            entry = DirEntry(key=key, value=namespace.encode() or b"own", namespace=namespace)
            await propose(server, CommandType.KVS, KVSRequest(op=op, dir_ent=entry))
        service = NodeService(id="web", service="web", connect=ServiceConnect(native=True), namespace=namespace)
        check = HealthCheck(node="n", check_id="c", service_id="web", status="passing", namespace=namespace)
        await propose(
            server, CommandType.REGISTER, RegisterRequest(node="n", address="a", service=service, check=check)
        )
        session = Session(id=session_id, node="n", namespace=namespace)
        await propose(server, CommandType.SESSION, SessionRequest(op="create", session=session))
        query = PreparedQuery(id=session_id, session=session_id)
        await propose(server, CommandType.PREPARED_QUERY, PreparedQueryRequest(op="create", query=query))
        await write_entry(server, "service-defaults", "web", Namespace=namespace, MaxRequestHeadersKB=9)
    return server


async def save(server: FakeServer, only_default: bool) -> IO[bytes]:
    _, archive = await handle_snapshot(server, SnapshotRequest(op=SAVE, only_default=only_default), io.BytesIO())
    with archive:
        return io.BytesIO(archive.read())


async def restore(archive: IO[bytes], server: FakeServer | None = None) -> FakeServer:
    server = server or FakeServer()
    archive.seek(0)
    await handle_snapshot(server, SnapshotRequest(op=RESTORE), archive)
    return server


def members(archive: IO[bytes]) -> list[str]:
    archive.seek(0)
    with tarfile.open(fileobj=archive) as tar:
        return tar.getnames()


async def test_a_complete_archive_has_a_file_before_the_state_that_others_refuse() -> None:
    archive = await save(await filled_server(), only_default=False)
    assert members(archive) == ["meta.json", NAMESPACES, "state.bin", "SHA256SUMS"]
    store = (await restore(archive)).store
    assert [store.kv.within(name).get("color")[0].value for name in SESSIONS] == [b"own", b"shop"]  # type: ignore[union-attr]


async def test_an_archive_with_namespaces_is_not_restored_while_an_agent_is_older() -> None:
    archive, server = await save(await filled_server(), only_default=False), FakeServer()
    server.lan = [Member("old", "10.0.0.1", 8301, client_tags("id", "dc1", "1.16.4:lictor-0.6.0"), Status.ALIVE)]
    assert "older lictor: old." in await refusal(restore(archive, server))
    assert not server.raft.commands


async def test_an_archive_of_default_has_no_trace_of_namespaces() -> None:
    archive = await save(await filled_server(), only_default=True)
    with read_archive(cast(BinaryIO, archive))[1] as state:
        content = state.read()
    assert members(archive) == ["meta.json", "state.bin", "SHA256SUMS"]
    assert {kind for kind, _ in read_records(io.BytesIO(content))[1]} <= RECORD_TYPES
    assert not [word for word in (b"shop", b"ns.", b"namespace", SESSIONS["shop"].encode()) if word in content]
    server = FakeServer()
    server.fsm.restore(io.BytesIO(content))
    store = server.store
    assert store.kv.get("color")[0].value == b"own" and len(list_stashed(store)) == 1  # type: ignore[union-attr]
    tables = (store.catalog.instances, store.catalog.checks, store.virtual_ips.assigned, store.sessions.rows)
    assert [len(table) for table in (*tables, store.queries.rows, store.config_entries.rows)] == [1] * 6


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        ([("shop", "web", "allow"), ("", "web", "deny")], [("web", "deny")]),
        ([("*", "*", "deny"), ("shop", "*", "allow")], [("*", "deny")]),
        ([("*", "*", "allow"), ("default", "*", "deny")], [("*", "deny")]),
        ([("shop", "web", "allow")], []),
    ],
)
async def test_intentions_keep_their_meaning_for_default(sources: list[tuple[str, ...]], expected: list[Any]) -> None:
    server = await filled_server()
    rows = [dict(zip(("Namespace", "Name", "Action"), source, strict=True)) for source in sources]
    await write_entry(server, "service-intentions", "db", Sources=rows)
    entries = (await restore(await save(server, only_default=True))).store.config_entries.list_kind(
        "service-intentions"
    )
    assert [(source.name, source.action) for entry in entries[0] for source in entry.sources] == expected


async def test_what_would_change_its_meaning_is_refused_by_name() -> None:
    server = await filled_server()
    await write_entry(server, "service-resolver", "db", Redirect={"Service": "db", "Namespace": "shop"})
    await write_entry(server, "service-intentions", "*", Namespace="*", Sources=[{"Name": "web", "Action": "deny"}])
    method = ACLAuthMethod(name="k8s", type="kubernetes", config={"MapNamespaces": True})
    await propose(server, CommandType.ACL_AUTH_METHOD, ACLAuthMethodBatchSetRequest([method]))
    denial = 'key_prefix "secret/" { policy = "deny" }'
    policies = [
        ACLPolicy(id="1", name="inside", rules=f'namespace_prefix "" {{ {denial} }}'),
        ACLPolicy(id="2", name="repeated", rules=f'{denial}\nnamespace_prefix "" {{ {denial} }}'),
        ACLPolicy(id="3", name="elsewhere", rules=f'namespace "shop" {{ {denial} }}'),
    ]
    await propose(server, CommandType.ACL_POLICY, ACLPolicyBatchSetRequest(policies=policies))
    text = await refusal(save(server, only_default=True))
    assert set(text.partition("namespaces: ")[2].rpartition(". ")[0].split("; ")) == {
        'policy inside (rules that are only in namespace_prefix "")',
        "auth method k8s (Config.MapNamespaces)",
        'the intentions to "*/*"',
        "service-resolver/db (Redirect.Namespace)",
    }
