"""Concurrent writes: every acknowledged write is present afterwards, as if they had run in sequence."""

import asyncio
import io
import json
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import pytest

from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.structs.acl import ACLAuthMethod, ACLBindingRule, ACLLink, ACLPolicy, ACLRole, ACLToken
from model.structs.catalog import HealthCheck, NodeService
from model.structs.config_entries import ServiceConfigEntry
from model.structs.connect import CAConfiguration
from model.structs.intentions import Intention
from model.structs.kv import DirEntry
from model.structs.operator import SnapshotRequest
from model.structs.queries import PreparedQuery, ServiceQuery
from model.structs.session import Session
from model.structs.txn import TxnKVOp, TxnOp
from rpc.snapshot_stream import RESTORE
from server.certificate_authority.authority import CertificateAuthority
from server.endpoints.operator.snapshot import handle_snapshot
from server.query.registry import WRITES
from server.snapshot_archive import ArchiveMeta, write_archive
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.endpoints.fake import FakeServer

N = 20
Call = Callable[[AclServer, int], Awaitable[Any]]


class Case(NamedTuple):
    """`call(server, number)` writes one of N things; `found(server)` says how many of them are there afterwards."""

    call: Call
    found: Callable[[AclServer], int]


def intentions(server: AclServer) -> int:
    entries, _ = server.store.config_entries.list_kind("service-intentions")
    return len({source.name for entry in entries for source in entry.sources or ()})


def intention(op: str) -> Call:
    async def write(server: AclServer, number: int) -> None:
        row = Intention(source_name=f"s{number}", destination_name="web", action="allow")
        await server.call("Intention.Apply", op=op, intention=row, token=ROOT)

    return write


async def txn(server: AclServer, number: int) -> None:
    operation = TxnKVOp(verb="set", dir_ent=DirEntry(key=f"t{number}", value=b"x"))
    reply = await server.call("Txn.Apply", ops=[TxnOp(kv=operation)], token=ROOT)
    assert not reply.errors


async def document(server: AclServer, number: int) -> None:
    server.add_consul_agent()  # So that all documents share one entry.
    caller = {"source": {"principals": [f"td/ns/default/sa/s{number}"]}}
    policy = {
        "apiVersion": "security.istio.io/v1",
        "kind": "AuthorizationPolicy",
        "metadata": {"name": f"p{number}"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "rules": [{"from": [caller]}]},
    }
    body = json.dumps({"Documents": [{"Document": policy}]}).encode()
    await server.call("ConfigEntry.ApplyDocuments", body=body, token=ROOT)


CASES = {
    "ConfigEntry.ApplyDocuments": Case(document, lambda server: intentions(server) - 1),
    "Intention.Apply": Case(intention("upsert"), intentions),
    "Intention.Apply, with IDs": Case(intention("create"), intentions),
    "ConfigEntry.Apply": Case(
        lambda server, n: server.call(
            "ConfigEntry.Apply", entry=ServiceConfigEntry(kind="service-defaults", name=f"s{n}"), token=ROOT
        ),
        lambda server: len(server.store.config_entries.list_kind("service-defaults")[0]),
    ),
    "KVS.Apply": Case(
        lambda server, n: server.call("KVS.Apply", op="set", dir_ent=DirEntry(key=f"k{n}", value=b"x"), token=ROOT),
        lambda server: len(server.store.kv.entries),
    ),
    "Txn.Apply": Case(txn, lambda server: len(server.store.kv.entries)),
    "Session.Apply": Case(
        lambda server, n: server.call("Session.Apply", op="create", session=Session(node="n1"), token=ROOT),
        lambda server: len(server.store.sessions.rows),
    ),
    "PreparedQuery.Apply": Case(
        lambda server, n: server.call(
            "PreparedQuery.Apply",
            op="create",
            query=PreparedQuery(name=f"q{n}", service=ServiceQuery(service="web")),
            token=ROOT,
        ),
        lambda server: len(server.store.queries.rows),
    ),
    "Catalog.Register": Case(
        lambda server, n: server.call(
            "Catalog.Register",
            node="n1",
            address="10.0.0.1",
            service=NodeService(service=f"s{n}"),
            check=HealthCheck(name=f"c{n}"),
            token=ROOT,
        ),
        lambda server: min(len(server.store.catalog.instances), len(server.store.catalog.checks)),
    ),
    "ACL.PolicySet": Case(
        lambda server, n: server.policy(f"p{n}", 'key "a" { policy = "read" }'),
        lambda server: sum(row.name.startswith("p") for row in server.store.acl.policies),
    ),
    "ACL.RoleSet": Case(
        lambda server, n: server.call("ACL.RoleSet", role=ACLRole(name=f"r{n}"), token=ROOT),
        lambda server: len(server.store.acl.roles),
    ),
    "ACL.TokenSet": Case(
        lambda server, n: server.token(description=f"of {n}"),
        lambda server: sum(row.description.startswith("of ") for row in server.store.acl.tokens),
    ),
}
ELSEWHERE = {
    "ACL.AuthMethodSet": "asks the method's issuer; its writing is that of policies",
    "ACL.BindingRuleSet": "below, with deletions",
    "ACL.Login": "makes a token as ACL.TokenSet does",
    "ACL.LoginHoldSet": "one at a time, and only in place of the hold that it names",
    "ACL.OIDCAuthURL": "writes nothing",
    "ACL.OIDCCallback": "makes a token as ACL.TokenSet does",
    "ACL.TokenClone": "makes a token as ACL.TokenSet does",
    "ACL.BootstrapTokens": "below: one of them",
    **dict.fromkeys(
        ("Cluster.Invite", "Cluster.Revoke", "Cluster.RecordRemoval", "Cluster.Join", "Cluster.SidecarToken"),
        "reads and writes one at a time",
    ),
    "Cluster.Promote": "one at a time: a repeated promotion changes nothing",
    "Cluster.SetBackup": "replaces what one host has told",
    **dict.fromkeys(("ConnectCA.Revoke", "ConnectCA.Rotate"), "one at a time, with the other changes of roots"),
    **dict.fromkeys(("ConnectCA.RevocationStatus", "ConnectCA.RootProgress"), "stores nothing"),
    "ConnectCA.ConfigurationSet": "below: one root after the other",
    "FederationState.Apply": "replaces what one datacenter has told",
    "Peering.GenerateToken": "one at a time: an earlier token of the same name is void",
    "Peering.Establish": "replaces the whole",
    "Peering.ExchangeSecret": "one at a time: the secret of a token is good for the last who used it",
    "Coordinate.Update": "waits for the next batch, the last one counts",
    **dict.fromkeys(("Membership.ForceLeave", "Membership.Leave", "Membership.Report"), "never waits"),
    **dict.fromkeys(("ProxyStatus.List", "ProxyStatus.Report"), "stores nothing"),
    "KVS.ApplyExpiring": "is KVS.Apply",
    "Namespace.Write": "replaces the whole, one at a time",
    "Operator.RetentionSet": "replaces the whole",
    "Operator.FeatureGateSet": "one at a time: each reads the row that it replaces",
    "Operator.AutopilotSetConfiguration": "replaces the whole, or compares",
    "Session.Renew": "writes nothing",
    "Cluster.HostStatus": "writes nothing",
    "Internal.AssignManualServiceVIPs": "replaces the whole when it is applied",
    **dict.fromkeys(
        ("ConnectCA.CreateJWTKey", "ConnectCA.RotateJWTKey", "ConnectCA.SignJWT"),
        "tests/server/spiffe/test_jwt_keys.py",
    ),
    "ConnectCA.Sign": "writes nothing but a serial number",
    "AutoConfig.InitialConfiguration": "makes a token as ACL.TokenSet does",
    "AutoEncrypt.Sign": "writes nothing but a serial number",
    "ConnectCA.SignIntermediate": "writes nothing but a serial number",
}
READING = ("ACL.ReplicationStatus", "Operator.TransferLeader")
REMOVING = ("Delete", "Deregister", "Logout", "RaftRemovePeer")


def test_every_write_endpoint_is_covered() -> None:
    known = {name.partition(",")[0] for name in CASES} | set(ELSEWHERE) | set(READING)
    missing = [name for name in WRITES if name not in known and not any(part in name for part in REMOVING)]
    assert not missing, "fire them at the same time, or say why that loses nothing"


@pytest.mark.parametrize("name", CASES)
async def test_no_concurrent_write_is_lost(name: str) -> None:
    server, case = await acl_server(), CASES[name]
    if name == "Session.Apply":
        await server.call("Catalog.Register", node="n1", address="10.0.0.1", token=ROOT)
    await asyncio.gather(*(case.call(server, number) for number in range(N)))
    assert case.found(server) == N


async def test_changes_and_deletions_of_intentions_with_ids_leave_the_others_alone() -> None:
    server = await acl_server()

    async def write(op: str, source: str, identifier: str = "", action: str = "allow") -> Any:
        row = Intention(id=identifier, source_name=source, destination_name="web", action=action)
        return await server.call("Intention.Apply", op=op, intention=row, token=ROOT)

    ids = [await write("create", f"s{number}") for number in range(N)]
    await asyncio.gather(
        *(write("delete", "", identifier) for identifier in ids[::2]),
        *(write("update", f"s{2 * n + 1}", identifier, "deny") for n, identifier in enumerate(ids[1::2])),
    )
    entry, _ = server.store.config_entries.get("service-intentions", "web")
    assert {(one.name, one.action) for one in entry.sources} == {(f"s{n}", "deny") for n in range(1, N, 2)}
    await asyncio.gather(*(write("delete", "", identifier) for identifier in ids[1::2]))
    assert server.store.config_entries.get("service-intentions", "web")[0] is None


async def raced(server: AclServer, delete: Awaitable[Any], update: Awaitable[Any]) -> None:
    """Delete and update something concurrently: if the deletion comes first, the update fails."""
    _, changed = await asyncio.gather(delete, update, return_exceptions=True)
    assert isinstance(changed, RpcError), changed


async def test_a_concurrent_update_does_not_resurrect_a_deleted_row() -> None:
    server = await acl_server()
    acl = server.store.acl
    policy = await server.policy("p", "")
    role = await server.call("ACL.RoleSet", role=ACLRole(name="r", policies=[ACLLink(id=policy.id)]), token=ROOT)
    token = await server.token("p")
    query = PreparedQuery(name="q", service=ServiceQuery(service="web"))
    query_id = await server.call("PreparedQuery.Apply", op="create", query=query, token=ROOT)
    query = PreparedQuery(id=query_id, name="q", service=ServiceQuery(service="db"))

    call = server.call
    await raced(
        server,
        call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT),
        call("ACL.TokenSet", acl_token=ACLToken(accessor_id=token.accessor_id), token=ROOT),
    )
    await raced(
        server,
        call("ACL.RoleDelete", role_id=role.id, token=ROOT),
        call("ACL.RoleSet", role=ACLRole(id=role.id, name="r"), token=ROOT),
    )
    await raced(
        server,
        call("ACL.PolicyDelete", policy_id=policy.id, token=ROOT),
        call("ACL.PolicySet", policy=ACLPolicy(id=policy.id, name="p"), token=ROOT),
    )
    await raced(
        server,
        call("PreparedQuery.Apply", op="delete", query=query, token=ROOT),
        call("PreparedQuery.Apply", op="update", query=query, token=ROOT),
    )
    assert acl.token(token.accessor_id)[0] is acl.policy(policy.id)[0] is acl.role(role.id)[0] is None
    assert query_id not in server.store.queries.rows


async def test_an_accessor_id_is_assigned_only_once() -> None:
    server = await acl_server()
    accessor = "20000000-0000-4000-8000-000000000002"
    wanted = ACLToken(accessor_id=accessor)
    calls = (server.call("ACL.TokenSet", acl_token=wanted, create=True, token=ROOT) for _ in range(N))
    made = await asyncio.gather(*calls, return_exceptions=True)
    winners = [one for one in made if isinstance(one, ACLToken)]
    assert len(winners) == 1
    assert server.store.acl.token(accessor)[0] == winners[0]


async def test_concurrent_updates_of_one_token_all_succeed() -> None:
    server = await acl_server()
    token = await server.token()
    wanted = [ACLToken(accessor_id=token.accessor_id, description=str(number)) for number in range(N)]
    made = await asyncio.gather(*(server.call("ACL.TokenSet", acl_token=one, token=ROOT) for one in wanted))
    assert len({one.secret_id for one in made}) == 1


async def test_the_bootstrap_token_is_created_only_once() -> None:
    server = await acl_server(initial_management="")
    made = await asyncio.gather(*(server.call("ACL.BootstrapTokens") for _ in range(N)), return_exceptions=True)
    assert sum(isinstance(one, ACLToken) for one in made) == 1


async def test_concurrent_root_changes_are_serialized() -> None:
    server = await acl_server()

    async def apply(kind: int, request: Any) -> Any:
        return await server.raft.propose(encode_command(CommandType(kind), request))

    authority = CertificateAuthority("dc1", lambda: server.store, apply, server.uuid)
    await asyncio.gather(*(authority.initialize() for _ in range(3)))
    assert len(server.store.connect_ca.roots) == 1
    sizes = (384, 521, 256)
    wanted = [CAConfiguration(provider="consul", config={"PrivateKeyBits": bits}) for bits in sizes]
    await asyncio.gather(*(authority.configure(one) for one in wanted))
    roots = sorted(server.store.connect_ca.roots, key=lambda root: root.create_index)
    assert [root.private_key_bits for root in roots] == [256, *sizes]
    assert [root.active for root in roots] == [False, False, False, True]


async def test_deleting_a_method_deletes_rules_created_concurrently() -> None:
    server = await acl_server()
    method = ACLAuthMethod(name="m", type="jwt", config={})
    server.store.acl.methods.put(method)
    server.store.journal.commit()
    rule = ACLBindingRule(auth_method="m", bind_type="service", bind_name="web")
    await asyncio.gather(
        *(server.call("ACL.BindingRuleSet", binding_rule=rule, token=ROOT) for _ in range(N)),
        server.call("ACL.AuthMethodDelete", auth_method_name="m", token=ROOT),
        return_exceptions=True,
    )
    assert not len(server.store.acl.rules)


async def test_a_restore_waits_for_a_write_validated_against_the_old_state() -> None:
    server = FakeServer()
    archive = io.BytesIO()
    write_archive(archive, ArchiveMeta(1, 1, 0), server.fsm.export(), 0.0)
    archive.seek(0)
    async with server.edits:
        restore = asyncio.create_task(handle_snapshot(server, SnapshotRequest(op=RESTORE), archive))
        await asyncio.wait([restore], timeout=0.2)
        assert not server.raft.commands
    await restore
    assert len(server.raft.commands) == 1
