"""Keys, sessions and the catalog in namespaces with equal names: what is read, who is woken, and what is stored."""

import io
import random
from itertools import pairwise

import msgspec
import pytest

from model.commands import CommandType
from model.errors import InvalidNamespace, NamespaceNotFound, NamespacesDisabled, NoLeader, RpcError
from model.go.durations import SECOND
from model.go.time import GoTime
from model.methods import METHODS
from model.store.watches import Watch
from model.structs.catalog import HealthCheck, NodeService
from model.structs.config_entries import LinkedService, TerminatingGatewayConfigEntry
from model.structs.kv import DirEntry, ExpireKeysRequest
from model.structs.operator import Retention
from model.structs.session import ServiceCheck, Session
from model.structs.txn import TxnKVOp, TxnOp
from server.fsm import Fsm
from server.query.registry import READS
from server.query.writes import propose
from server.raft.errors import LeadershipLost
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command, mark_command, purge_command
from tests.support.sampling import sample_size

NAMESPACES = ("default", "prod", "staging")
READ_ARGS = (
    ("KVS.Get", {"key": "a/1"}),
    ("KVS.List", {"key": "a/"}),
    ("KVS.ListKeys", {"prefix": ""}),
    ("Session.List", {}),
    ("Session.NodeSessions", {"node": "n1"}),
    ("Catalog.ListServices", {}),
    ("Catalog.ServiceList", {}),
    ("Catalog.NodeServiceList", {"node": "n1"}),
    ("Catalog.ServiceNodes", {"service_name": "web"}),
    ("Health.ServiceNodes", {"service_name": "web"}),
    ("Health.ServiceChecks", {"service_name": "web"}),
    ("Health.NodeChecks", {"node": "n1"}),
    ("Health.ChecksInState", {"state": "passing"}),
    ("Internal.NodeDump", {}),
    ("Internal.ServiceDump", {}),
)
FOR_ONE_NAMESPACE = ("KVS.Get", "KVS.ListKeys", "Catalog.ListServices")


async def make_server() -> FakeServer:
    server = FakeServer()
    for name in NAMESPACES[1:]:
        await server.raft.propose(create_command(name))
    return server


async def put(server, namespace, key, value=b"x", op="set", **fields):
    return await server.call("KVS.Apply", op=op, dir_ent=DirEntry(key=key, value=value, namespace=namespace, **fields))


async def register(server, namespace, name="web", node="n1", status="passing", port=80):
    await server.call(
        "Catalog.Register",
        node=node,
        address="10.0.0.1",
        skip_node_update=True,
        namespace=namespace,
        service=NodeService(service=name, port=port),
        check=HealthCheck(check_id=f"{name}-up", service_id=name, status=status),
    )


async def create_session(server, namespace, **fields):
    return await server.call("Session.Apply", op="create", session=Session(node="n1", namespace=namespace, **fields))


async def delete_namespace(server, name, limit=1000) -> int:
    await server.raft.propose(mark_command(name))
    steps = 1
    while await server.raft.propose(purge_command(name, limit)) is not None:
        steps += 1
    return steps


class Observation(Watch):
    """A read, and whether its watch has fired since."""

    def __init__(self, server, method, fields, namespace):
        super().__init__()
        self.read = lambda watch=None: READS[method](server, METHODS[method].args(namespace=namespace, **fields), watch)
        self.what, self.namespace, self.has_fired = (method, namespace), namespace, False
        self.reply = self.read(self)
        server.store.watches.add(self)

    def fire(self):
        self.has_fired = True


def observe(server):
    return [
        Observation(server, method, fields, namespace)
        for method, fields in READ_ARGS
        for namespace in (*NAMESPACES, "*")
        if namespace != "*" or method not in FOR_ONE_NAMESPACE
    ]


def rows_of(reply):
    return msgspec.structs.replace(reply, index=0)


async def change_at_random(server, chance) -> str | None:
    """Make one change; return its namespace, or None for one of what all share."""
    namespace, node, name = chance.choice(NAMESPACES), chance.choice(("n1", "n2")), chance.choice(("web", "db"))
    status, kind = chance.choice(("passing", "passing", "critical")), chance.randrange(12)
    had_node = server.store.catalog.has_node(node)
    if kind < 2:
        await put(server, namespace, f"a/{chance.randrange(3)}", chance.randbytes(1))
    elif kind == 2:
        await put(server, namespace, chance.choice(("a/1", "a/")), op=chance.choice(("delete", "delete-tree")))
    elif kind < 6:
        await register(server, namespace, name, node, status, chance.randrange(1, 3))
        return namespace if had_node else None
    elif kind == 6:
        await server.call("Catalog.Deregister", node=node, service_id=name, namespace=namespace)
    elif kind == 7:
        session = await create_session(server, namespace, service_checks=[ServiceCheck(f"{name}-up")])
        await put(server, namespace, "a/1", op="lock", session=session)
    elif kind < 10:
        check = HealthCheck(check_id="disk", status=status) if kind == 8 else None
        await server.call("Catalog.Register", node=node, address=f"10.0.0.{chance.randrange(1, 3)}", check=check)
        return None
    elif kind == 10:
        await server.call("Catalog.Deregister", node=node, check_id=chance.choice(("", "disk", "disk")))
        return None
    elif namespace != "default":
        await delete_namespace(server, namespace, 3)
        await server.raft.propose(create_command(namespace))
    return namespace


@pytest.mark.parametrize("seed", range(sample_size(3)))
async def test_a_change_wakes_the_watchers_of_what_it_changes_and_none_in_other_namespaces(seed):
    server, chance = await make_server(), random.Random(seed)
    for _ in range(100):
        observations = observe(server)
        try:
            changed = await change_at_random(server, chance)
        except RpcError as error:
            if "Missing" not in error.text and "critical" not in error.text:
                raise
            changed = "nothing"
        for seen in observations:
            server.store.watches.discard(seen)
            now = seen.read()
            if rows_of(now) != rows_of(seen.reply):
                assert seen.has_fired and now.index > seen.reply.index, seen.what
            if changed is not None and seen.namespace not in (changed, "*"):
                assert not seen.has_fired and rows_of(now) == rows_of(seen.reply), seen.what
    before, snapshot = [rows_of(seen.reply) for seen in observe(server)], io.BytesIO()
    server.fsm.snapshot()(snapshot)
    server.fsm.restore(io.BytesIO(snapshot.getvalue()))
    assert [rows_of(seen.reply) for seen in observe(server)] == before


async def test_equal_names_are_unrelated_and_nodes_are_shared():
    server = await make_server()
    await server.call("Catalog.Register", node="n1", address="10.0.0.1", check=HealthCheck(check_id="disk"))
    for port, namespace in enumerate(NAMESPACES, 1):
        await put(server, namespace, "k", namespace.encode())
        await register(server, namespace, port=port)
    for port, namespace in enumerate(NAMESPACES, 1):
        assert (await server.call("KVS.Get", key="k", namespace=namespace)).entries[0].value == namespace.encode()
        [row] = (await server.call("Health.ServiceNodes", service_name="web", namespace=namespace)).nodes
        assert (row.service.port, [check.check_id for check in row.checks]) == (port, ["disk", "web-up"])
    listed = await server.call("Catalog.NodeServices", node="n1", namespace="*")
    assert list(listed.node_services.services) == ["web", "prod/web", "staging/web"]
    await server.call("Catalog.Deregister", node="n1")
    assert not (await server.call("Catalog.ServiceList", namespace="*")).services


async def test_a_session_locks_and_follows_only_what_is_in_its_namespace():
    server = await make_server()
    for namespace in NAMESPACES:
        await register(server, namespace)
    session = await create_session(server, "prod", checks=["web-up"])
    with pytest.raises(RpcError, match="invalid session"):
        await put(server, "staging", "k", op="lock", session=session)
    assert await put(server, "prod", "k", op="lock", session=session)
    await server.call("Session.Apply", op="destroy", session=Session(id=session))
    await register(server, "default", status="critical")
    assert not (await server.call("Session.Renew", session_id=session)).sessions
    assert (await server.call("Session.Get", session_id=session, namespace="prod")).sessions
    await register(server, "prod", status="critical")
    assert not (await server.call("KVS.Get", key="k", namespace="prod")).entries[0].session


async def test_a_session_from_before_namespaces_keeps_its_check():
    server = FakeServer()
    await register(server, "")
    session = await create_session(server, "", service_checks=[ServiceCheck("web-up", "prod")])
    await server.raft.propose(create_command("prod"))
    await register(server, "default", status="critical")
    assert session not in server.store.sessions.rows


@pytest.mark.parametrize(
    ("namespace", "error"),
    [("none", NamespaceNotFound), ("staging", NamespaceNotFound), ("*", InvalidNamespace), ("Prod", InvalidNamespace)],
)
async def test_a_write_to_a_bad_namespace_is_refused_and_writes_nothing(namespace, error):
    server = await make_server()
    await register(server, "default")
    await server.raft.propose(mark_command("staging"))
    index = server.raft.index
    for write in (
        put(server, namespace, "k"),
        register(server, namespace, node="n2"),
        create_session(server, namespace),
    ):
        with pytest.raises(error):
            await write
    ops = [TxnOp(kv=TxnKVOp(DirEntry(key="k", namespace=name), "set")) for name in ("prod", namespace)]
    assert [failure.op_index for failure in (await server.call("Txn.Apply", ops=ops)).errors] == [1]
    assert server.raft.index == index


async def test_a_namespace_is_refused_until_they_are_enabled():
    with pytest.raises(NamespacesDisabled):
        await put(FakeServer(), "prod", "k")


async def test_only_commands_that_name_a_namespace_are_hidden_from_earlier_releases():
    server = await make_server()
    await put(server, "default", "k")
    await put(server, "prod", "k")
    assert [command[0] for _, command in server.raft.commands[-2:]] == [CommandType.KVS, CommandType.IN_NAMESPACE]
    with pytest.raises(NamespaceNotFound):
        Fsm().apply(1, 1, server.raft.commands[-1][1])


async def test_times_to_live_and_histories_follow_their_keys():
    server = await make_server()
    await server.call("Operator.RetentionSet", retention=Retention(key_history_bytes=1 << 20))
    await put(server, "default", "k", b"stays")
    await server.call("KVS.ApplyExpiring", op="set", dir_ent=DirEntry(key="k", namespace="prod"), ttl=SECOND)
    expiry = ExpireKeysRequest(limit=10, time=GoTime(server.store.kv.next_expiry))
    await propose(server, CommandType.KV_EXPIRY, expiry)

    async def operations(namespace):
        return [row.operation for row in (await server.call("KVS.History", key="k", namespace=namespace)).changes]

    assert [await operations(namespace) for namespace in NAMESPACES] == [["set"], ["expire", "set"], []]
    await delete_namespace(server, "prod")
    await server.raft.propose(create_command("prod"))
    assert [await operations(namespace) for namespace in NAMESPACES] == [["set"], [], []]


async def test_a_deleted_namespace_leaves_nothing_behind():
    server = await make_server()
    for number in range(30):
        await put(server, "prod", f"k{number}")
    await register(server, "prod")
    await create_session(server, "prod")
    assert await delete_namespace(server, "prod", limit=10) >= 6
    snapshot = io.BytesIO()
    server.fsm.snapshot()(snapshot)
    assert b"prod" not in snapshot.getvalue()


async def test_a_gateway_links_to_the_services_of_the_namespaces_that_it_names():
    server = await make_server()
    services = [LinkedService(name="*"), LinkedService(name="db", namespace="default")]
    entry = TerminatingGatewayConfigEntry(kind="terminating-gateway", name="gw", services=services, namespace="prod")
    server.store.config_entries.put(9, entry)
    for namespace in NAMESPACES:
        await register(server, namespace)
    gateway = NodeService(service="gw", kind="terminating-gateway", port=1, namespace="prod")
    await server.call("Catalog.Register", node="n1", skip_node_update=True, service=gateway)
    links = (await server.call("Catalog.GatewayServices", service_name="gw", namespace="prod")).services
    assert [(link.service.namespace, link.service.name) for link in links] == [("", "db"), ("prod", "web")]
    for namespace, expected in (("prod", ["gw"]), ("staging", [])):
        reply = await server.call("Health.ServiceNodes", service_name="web", connect=True, namespace=namespace)
        assert [row.service.id for row in reply.nodes or ()] == expected


@pytest.mark.parametrize(
    ("method", "namespace"), [("KVS.List", "prod"), ("KVS.List", "*"), ("KVS.History", "prod")], ids=str
)
async def test_the_index_rises_with_each_visible_step_of_a_deletion(method, namespace):
    server = await make_server()
    server.store.kv.history.configure(1, Retention(key_history_bytes=1 << 20))
    for key in ("a/1", "a/2", "a/3"):
        await put(server, "prod", key)

    async def read():
        fields = {"recurse": True} if method == "KVS.History" else {}
        reply = await server.call(method, key="a/", namespace=namespace, **fields)
        return reply.changes if fields else reply.entries, reply.index

    await server.raft.propose(mark_command("prod"))
    seen = [await read()]
    while await server.raft.propose(purge_command("prod", 1)) is not None:
        seen.append(await read())
    assert seen[0][0] and not seen[-1][0]
    for (rows, index), (next_rows, next_index) in pairwise(seen):
        assert next_index > index or (next_index == index and next_rows == rows)


@pytest.mark.parametrize("is_enabled", [False, True])
@pytest.mark.parametrize("method", ["KVS.Apply", "Txn.Apply"])
async def test_only_a_leader_with_the_latest_state_says_that_a_namespace_is_missing(method, is_enabled, monkeypatch):
    server = await make_server() if is_enabled else FakeServer()
    entry = DirEntry(key="k", namespace="new")
    fields = (
        {"op": "set", "dir_ent": entry}
        if method == "KVS.Apply"
        else {"ops": [TxnOp(kv=TxnKVOp(verb="set", dir_ent=entry))]}
    )

    async def find_no_majority(timeout):
        raise LeadershipLost

    async def catch_up(timeout):
        await server.raft.propose(create_command("new"))

    monkeypatch.setattr(server.raft, "read_barrier", find_no_majority)
    with pytest.raises(NoLeader):
        await server.call(method, **fields)
    monkeypatch.setattr(server.raft, "read_barrier", catch_up)
    await server.call(method, **fields)
    assert server.store.kv.within("new").get("k")[0] is not None


async def test_a_cached_history_loses_what_writes_in_another_namespace_displace():
    server = await make_server()
    server.store.kv.history.configure(1, Retention(key_history_bytes=1000))
    await put(server, "prod", "k")
    args = METHODS["KVS.History"].args(key="k", namespace="prod")
    query = server.reader.cache.find_query("KVS.History", args)
    assert query.read().value.changes
    for key in "abc":
        await put(server, "staging", key)
    assert query.reply.is_valid, "its watchers are not woken"
    assert not query.read().value.changes
    watcher = Observation(server, "KVS.History", {"key": "k"}, "prod")
    await delete_namespace(server, "prod")
    assert watcher.has_fired
