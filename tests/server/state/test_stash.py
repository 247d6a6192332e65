"""Returning to Consul 1.16: it can restore an archive, and what it drops is recovered on the way back to lictor."""

import io
import logging
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import msgspec
import pytest

from model.codec.wire import Wire, fields_of, from_wire, pack_builtins, to_wire
from model.commands import CommandType
from model.compat.consul_support import ENTRY_KINDS, RECORD_TYPES, UNSUPPORTED_FIELDS, find_unsupported, without_dropped
from model.compat.log_formats import LogFormat
from model.compat.newer_fields import _NEWER
from model.parsers.config_entry_input import parse_entry
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthMethodBatchSetRequest,
    ACLBindingRule,
    ACLBindingRuleBatchSetRequest,
    ACLRole,
    ACLRoleBatchSetRequest,
    ACLTemplatedPolicy,
    ACLTemplatedPolicyVariables,
    ACLToken,
    ACLTokenBatchSetRequest,
)
from model.structs.api_gateway import BoundAPIGatewayConfigEntry, Condition, ResourceReference, Status
from model.structs.config_rpc import CONFIG_ENTRY_KINDS, ConfigEntryRequest, kind_of
from model.structs.operator import SnapshotRequest, SystemMetadataEntry, SystemMetadataRequest
from rpc.snapshot_stream import RESTORE, SAVE
from server.endpoints.mesh.entry_changes import copy_entry
from server.endpoints.operator.snapshot import handle_snapshot
from server.fsm import read_records
from server.leader.stash_recovery import StashRecovery
from server.query.context import ServerMember
from server.query.writes import propose
from server.snapshot_archive import ArchiveMeta, read_archive, write_archive
from server.state.stash import PREFIX, list_stashed
from server.state.store import Store
from tests.server.endpoints.fake import FakeServer

CONSUL_FIELDS = {
    line.partition(":")[0]: set(line.split()[1:])
    for line in Path(__file__).with_name("consul_fields.txt").read_text().splitlines()
}
SECRET = "5ec4e700-0000-0000-0000-000000000000"
DNS = [ACLTemplatedPolicy(template_name="builtin/dns")]
LISTENER = {"Name": "web", "Port": 8080, "Protocol": "http", "Default": {"JWT": {"Providers": [{"Name": "okta"}]}}}
RULE = {"Action": "allow", "HTTP": {"Header": [{"Name": "x-role", "Contains": "admin"}]}}
ENTRIES = [
    parse_entry({"Kind": "api-gateway", "Name": "edge", "Listeners": [LISTENER]}),
    parse_entry({"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Permissions": [RULE]}]}),
    parse_entry({"Kind": "rate-limit", "Name": "busy", "config": {"ReadRate": 1.5}, "Match": {"Key": "busy/"}}),
    parse_entry({"Kind": "file-system-certificate", "Name": "shop", "Certificate": "/c.pem", "PrivateKey": "/k.pem"}),
    BoundAPIGatewayConfigEntry("bound-api-gateway", "edge", None, {"shop": [ResourceReference("http-route", "shop")]}),
]
Records = list[tuple[int, Any]]


async def filled_server() -> FakeServer:
    """Return a server with every kind of entry, and with rows of which Consul drops fields."""
    server = FakeServer()
    plain = [
        from_wire(cls, {"Kind": kind, "Name": "plain"}) for kind, cls in CONFIG_ENTRY_KINDS.items() if kind != "mesh"
    ]
    for entry in (*plain, parse_entry({"Kind": "mesh"}), *ENTRIES):
        await copy_entry(server, ConfigEntryRequest("upsert", "dc1", entry))
    token = ACLToken(accessor_id="t", secret_id=SECRET, templated_policies=DNS)
    rule = ACLBindingRule(id="b", auth_method="m", bind_vars=ACLTemplatedPolicyVariables(name="web"))
    role = ACLRole(id="r", name="dns", templated_policies=DNS)
    await propose(server, CommandType.ACL_TOKEN, ACLTokenBatchSetRequest(tokens=[token]))
    await propose(server, CommandType.ACL_ROLE, ACLRoleBatchSetRequest(roles=[role]))
    await propose(server, CommandType.ACL_AUTH_METHOD, ACLAuthMethodBatchSetRequest([ACLAuthMethod(name="m")]))
    await propose(server, CommandType.ACL_BINDING_RULE, ACLBindingRuleBatchSetRequest([rule]))
    return server


def export(server: FakeServer) -> Records:
    state = io.BytesIO()
    server.fsm.export_archive()(state)
    state.seek(0)
    return list(read_records(state)[1])


def through_consul(records: Records, **changes: Any) -> Records:
    """Return the records as Consul would save them again, after `changes` to the gateway, the token and the role."""
    structs = {
        CommandType.ACL_TOKEN: ACLToken,
        CommandType.ACL_ROLE: ACLRole,
        CommandType.ACL_BINDING_RULE: ACLBindingRule,
    }
    result = []
    for kind, value in records:
        assert kind in RECORD_TYPES
        if kind == CommandType.CONFIG_ENTRY:
            entry = without_dropped(from_wire(ConfigEntryRequest, value).entry)
            assert kind_of(entry) in ENTRY_KINDS
            if (kind_of(entry), getattr(entry, "name", "")) == ("api-gateway", "edge"):
                entry = msgspec.structs.replace(entry, **changes.get("gateway", {}))
            value = to_wire(ConfigEntryRequest(entry=entry))
        elif kind in structs:
            row = without_dropped(from_wire(structs[CommandType(kind)], value))
            if isinstance(row, ACLRole) and changes.get("deletes_role"):
                continue
            value = to_wire(
                msgspec.structs.replace(row, **changes.get("token", {}) if isinstance(row, ACLToken) else {})
            )
        result.append((kind, value))
    return result


def encode(records: Records) -> bytes:
    return pack_builtins({"LastIndex": 100}) + b"".join(
        bytes((kind,)) + pack_builtins(value) for kind, value in records
    )


async def restore(records: Records, server: FakeServer | None = None) -> FakeServer:
    server, archive = server or FakeServer(), io.BytesIO()
    write_archive(archive, ArchiveMeta(100, 1, 0), lambda target: target.write(encode(records)) and None)
    archive.seek(0)
    await handle_snapshot(server, SnapshotRequest(op=RESTORE), archive)
    return server


def rows(store: Store, *ignored: str) -> list[Any]:
    tables = (store.config_entries.rows, store.acl.tokens, store.acl.roles, store.acl.rules, store.metadata.rows)
    return [
        msgspec.structs.replace(row, **{name: 0 for name in ignored if hasattr(row, name)})
        for table in tables
        for row in table.rows()
    ]


def stored_fields(kind: Any) -> Iterator[tuple[type[Wire], str, str]]:
    """Yield struct, attribute and name of all fields below a type, but not what is inside an unsupported one."""
    pending, seen = [kind], set()
    while pending:
        kind = pending.pop()
        pending += typing.get_args(kind)
        if isinstance(kind, type) and issubclass(kind, Wire) and kind not in seen:
            seen.add(kind)
            for field in fields_of(kind):
                if field.namespace_marker:
                    continue  # In an archive that Consul accepts, it means `default`: test_default_archive.py.
                yield kind, field.attribute, field.name
                if field.attribute not in UNSUPPORTED_FIELDS.get(kind, {}):
                    pending.append(field.kind)


def test_every_stored_field_is_known_to_consul_or_listed_as_unsupported() -> None:
    records = [record for part in Store().parts for record in part.records()]
    structs = [record.cls for record in records if record.kind in RECORD_TYPES - {CommandType.CONFIG_ENTRY}]
    fields = {field for cls in (*structs, *map(CONFIG_ENTRY_KINDS.get, ENTRY_KINDS)) for field in stored_fields(cls)}
    unsupported = {(cls, attribute) for cls, attributes in UNSUPPORTED_FIELDS.items() for attribute in attributes}
    unknown = {(cls, attribute) for cls, attribute, name in fields if name not in CONSUL_FIELDS.get(cls.__name__, ())}
    assert unknown == unsupported


def test_fields_that_earlier_releases_lack_are_unsupported_by_consul() -> None:
    for cls in _NEWER.keys() & UNSUPPORTED_FIELDS.keys():
        assert _NEWER[cls].keys() <= UNSUPPORTED_FIELDS[cls].keys()


def test_only_the_history_of_keys_is_left_out_of_archives() -> None:
    kinds = {record.kind for part in Store().parts for record in part.records()}
    assert kinds - RECORD_TYPES - {CommandType.NAMESPACE} == {CommandType.KV_HISTORY}


def test_a_limit_of_zero_counts_as_a_setting() -> None:
    check = {"Defaults": {"PassiveHealthCheck": {"EnforcingConsecutiveGatewayFailure": 0}}}
    [setting] = find_unsupported(parse_entry({"Kind": "service-defaults", "Name": "web", "UpstreamConfig": check}))
    assert setting.path == "UpstreamConfig.Defaults.PassiveHealthCheck.EnforcingConsecutiveGatewayFailure"


async def test_an_archive_has_only_the_kinds_of_entries_that_consul_knows() -> None:
    server = await filled_server()
    server.raft.applied, server.raft.configuration_index = (100, 1), 1  # type: ignore[attr-defined]
    _, archive = await handle_snapshot(server, SnapshotRequest(op=SAVE), io.BytesIO())
    with archive, read_archive(archive)[1] as state:
        entries = [from_wire(ConfigEntryRequest, value).entry for kind, value in read_records(state)[1] if kind == 22]
    assert set(map(kind_of, entries)) == ENTRY_KINDS
    assert not ENTRY_KINDS & {"rate-limit", "file-system-certificate"}
    assert not any(entry.services for entry in entries if isinstance(entry, BoundAPIGatewayConfigEntry))


def test_services_of_a_bound_gateway_are_read_with_structs_as_keys() -> None:
    packer = msgpack.Packer(use_bin_type=False)
    services = packer.pack_map_pairs([({"Name": "shop"}, [{"Kind": "http-route", "Name": "shop"}])])
    record = packer.pack("bound-api-gateway") + b"\x81\xa5Entry\x81\xa8Services" + services
    assert from_wire(ConfigEntryRequest, record).entry.services == {"shop": [ResourceReference("http-route", "shop")]}


async def test_the_stash_has_no_secret_of_a_token() -> None:
    server = FakeServer()
    server.fsm.restore(io.BytesIO(encode(export(await filled_server()))))
    [stashed] = [row for row in list_stashed(server.store) if row.key == f"{PREFIX}token/t"]
    content = msgspec.json.decode(f'"{stashed.value}"', type=bytes)
    assert b"builtin/dns" in content and SECRET.encode() not in content


@pytest.mark.parametrize("visits_consul", [False, True])
async def test_a_restore_brings_back_every_row_with_its_indexes(visits_consul: bool) -> None:
    original = await filled_server()
    records = export(original)
    restored = await restore(through_consul(records) if visits_consul else records)
    assert rows(restored.store) == rows(original.store)
    assert PREFIX.encode() not in restored.raft.commands[-1][1]  # So earlier releases apply the same state.


async def test_a_server_keeps_its_own_snapshots_without_a_stash() -> None:
    original, state = await filled_server(), io.BytesIO()
    original.fsm.snapshot()(state)
    assert rows(original.fsm.decode(io.BytesIO(state.getvalue()))[0]) == rows(original.store)


async def test_changes_made_in_consul_are_kept_and_the_lost_fields_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    changes = {"gateway": {"modify_index": 90, "meta": {"a": "b"}}, "token": {"modify_index": 91}, "deletes_role": True}
    with caplog.at_level(logging.WARNING):
        store = (await restore(through_consul(export(await filled_server()), **changes))).store
    gateway = store.config_entries.get("api-gateway", "edge")[0]
    assert (gateway.meta, gateway.listeners[0].default) == ({"a": "b"}, None)
    assert [token.templated_policies for token in store.acl.tokens.rows()] == [None]
    assert not store.acl.roles.rows() and not list_stashed(store)
    assert "api-gateway/edge has been changed since Consul dropped Listeners[0].Default" in caplog.text


async def test_a_gateway_with_a_new_status_still_gets_its_fields_back() -> None:
    status = Status([Condition(type="Accepted", status="True")])
    records = through_consul(export(await filled_server()), gateway={"modify_index": 90, "status": status, "hash": 7})
    gateway = (await restore(records)).store.config_entries.get("api-gateway", "edge")[0]
    assert (gateway.status, gateway.modify_index) == (status, 90)
    assert gateway.listeners[0].default.jwt.providers[0].name == "okta"


async def test_the_leader_empties_the_stash_once_all_servers_can_store_its_rows() -> None:
    original, server = await filled_server(), FakeServer()
    server.members.append(ServerMember("id-2", "old", "127.0.0.2:8300", "alive", log_format=LogFormat.RELEASE_0_3))
    await restore(through_consul(export(original)), server)
    recovery = StashRecovery(server)
    assert not await recovery.recover_all()
    assert server.store.config_entries.get("file-system-certificate", "shop")[0] is not None
    assert server.store.config_entries.get("rate-limit", "busy")[0] is None
    server.members.pop()
    assert await recovery.recover_all()
    changed = ("create_index", "modify_index", "hash")
    assert rows(server.store, *changed) == rows(original.store, *changed)


async def test_a_stashed_row_of_a_later_release_is_kept() -> None:
    later = FakeServer()
    row = SystemMetadataEntry(key=f"{PREFIX}new-kind/a", value="bmV3")
    await propose(later, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=row))
    server = await restore(export(later))
    assert await StashRecovery(server).recover_all()
    assert [(kept.key, kept.value) for kept in list_stashed(server.store)] == [(row.key, row.value)]
