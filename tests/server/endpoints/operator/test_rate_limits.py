"""`rate-limit` entries: validation, their effect on a server's limits, and expiry; also who may see the load."""

import asyncio
import io
from typing import Any

import pytest

from model.commands import CommandType, encode_command
from model.compat.log_formats import LogFormat
from model.errors import InvalidNamespace, LockOut, NamespaceNotFound, RpcError
from model.load import LOAD, USAGE, Usage
from model.parsers.config_entry_input import parse_entry
from model.structs.acl import ACLToken, ACLTokenBatchSetRequest
from model.structs.catalog_rpc import DCSpecificRequest, ServiceSpecificRequest
from model.structs.kv import KeyRequest
from model.structs.operator import LoadReport
from model.targets import describe_target
from rpc.messages import NOT_FORWARDED, OWN_CALL, ForwardingInfo
from server.acl.settings import AclSettings
from server.endpoints.operator.rate_limits import MAX_LIMITS, EntryWatch, remove_expired_limits
from server.query.context import ServerMember
from server.query.dispatch import dispatch
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import delete, put, refused
from tests.support.namespaces import create_command

RATES = {"ReadRate": 5.0, "WriteRate": None}
FROM_CONSUL = {
    "Kind": "rate-limit",
    "Name": "global",
    "config": {"ReadRate": 100, "WriteRate": 50.5, "priority": False, "excludeEndpoints": ["Health.Check"]},
    "CreateIndex": 0,
    "ModifyIndex": 0,
}
"""As the Go client writes it."""


def limit(name: str = "slow", config: dict[str, Any] | None = None, **match: str) -> dict[str, Any]:
    return {"Kind": "rate-limit", "Name": name, "config": config or RATES, "Match": match}


async def test_limits_follow_their_entry_even_after_a_restore() -> None:
    server = FakeServer()
    watch = EntryWatch(server.fsm, server.request_limits)
    await put(server, **FROM_CONSUL)
    await put(server, **limit(Key="app/"))
    await asyncio.sleep(0)
    assert [row.entry.name for row in server.request_limits.entries] == ["global", "slow"]
    snapshot = io.BytesIO()
    server.fsm.snapshot()(snapshot)
    await delete(server, "rate-limit", "slow")
    await asyncio.sleep(0)
    assert [row.entry.name for row in server.request_limits.entries] == ["global"]
    server.fsm.restore(io.BytesIO(snapshot.getvalue()))
    await asyncio.sleep(0)
    assert [row.entry.name for row in server.request_limits.entries] == ["global", "slow"]
    await delete(server, "rate-limit", "global")
    await asyncio.sleep(0)
    assert [row.entry.name for row in server.request_limits.entries] == ["slow"] and watch.topics


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        ({"Kind": "rate-limit", "Name": "slow", "config": RATES}, 'must have the name "global"'),
        ({"Kind": "rate-limit", "Name": "global"}, "config is required"),
        (limit("global", Key="a"), "needs a name of its own"),
        (limit("a/b", Key="a"), "needs a name of its own"),
        (limit(config={"ReadRate": -1}, Key="a"), "config.readRate must be a number"),
        (limit(config={"priority": True}, Key="a"), "config.readRate or config.writeRate is required"),
        (limit(Caller="somebody"), "Match.Caller must be the accessor ID of a token, or an IP address"),
        (limit(Method="KVS.Got"), 'no RPC method "KVS.Got"'),
        (limit(Method="Session.Renew"), "never limited"),
        ({**limit(Key="a"), "ExpirationTime": "1970-01-01T00:00:05Z"}, "has already passed"),
        ({"Kind": "rate-limit", "Name": "global", "config": {"WriteRate": 0}}, "would lock out all callers"),
        (limit(Caller="10.0.0.9"), "would lock you out"),
    ],
)
async def test_invalid_entries_are_rejected(raw: dict[str, Any], text: str) -> None:
    server = FakeServer()
    USAGE.set(Usage("10.0.0.9"))
    assert text in await refused(put(server, **raw))
    assert not server.store.config_entries.list_kind("rate-limit")[0]


async def test_an_operator_may_limit_other_callers_fully_and_itself_partly() -> None:
    server = FakeServer()
    USAGE.set(Usage("10.0.0.9"))
    await put(server, **limit(Caller="10.0.0.9", Key="app/"))
    await put(server, **limit("other", Caller="10.0.0.8"))
    for number in range(MAX_LIMITS - 2):
        await put(server, **limit(f"limit-{number}", Key=str(number)))
    assert "there are already" in await refused(put(server, **limit("last", Key="x")))
    await put(server, **limit("other", Caller="10.0.0.7"))


async def test_requests_are_counted_on_entry_except_an_agents_own_calls() -> None:
    server = FakeServer()
    EntryWatch(server.fsm, server.request_limits)
    await put(server, **limit("host", {"ReadRate": 0.0}, Caller="10.0.0.8"))
    await asyncio.sleep(0)

    async def read(passed: ForwardingInfo = NOT_FORWARDED, address: str = "10.0.0.8") -> Any:
        USAGE.set(Usage(address))
        return await dispatch(server, "KVS.Get", KeyRequest(key="a"), passed=passed)

    assert "retry in 60s" in await refused(read())
    for passed in (OWN_CALL, ForwardingInfo(final=True), ForwardingInfo(client="10.0.0.8")):
        assert (await read(passed)).index
    assert (await read(address="10.0.0.7")).index


async def test_servers_of_an_earlier_release_must_be_upgraded_first() -> None:
    server = FakeServer()
    server.members = [ServerMember("id-2", "old", "127.0.0.1:8300", "alive", log_format=LogFormat.RELEASE_0_3)]
    assert "need newer servers: upgrade old first" in await refused(put(server, **FROM_CONSUL))


async def test_a_limit_is_removed_when_it_expires() -> None:
    server = FakeServer()
    await put(server, **{**limit(Key="a"), "ExpirationTime": "2999-01-01T00:00:00Z"})
    await remove_expired_limits(server)
    assert server.store.config_entries.list_kind("rate-limit")[0]
    server.now_nanoseconds = lambda: 2**62 * 8  # type: ignore[method-assign]
    await remove_expired_limits(server)
    assert not server.store.config_entries.list_kind("rate-limit")[0]


async def test_the_load_names_tokens_by_their_accessors(monkeypatch: pytest.MonkeyPatch) -> None:
    server = FakeServer()
    monkeypatch.setattr(LOAD, "uses_tokens", True)
    monkeypatch.setattr(server.acl, "find_accessor", {"secret-a": "accessor-a"}.get)
    for secret in ("secret-a", "secret-b", ""):
        usage = Usage("10.0.0.1")
        usage.name("KVS.Get", "key=app/", secret)
        LOAD.add_usage(usage)
    report = await server.call("Operator.Load")
    assert isinstance(report, LoadReport)
    callers = {row.caller for row in report.rows or () if row.address == "10.0.0.1"}
    assert callers == {"accessor-a", "unknown token", "10.0.0.1"} and "secret" not in repr(report)


async def test_only_operators_see_the_load() -> None:
    server = FakeServer()
    server.acl.settings = AclSettings(enabled=True, default_allow=False)
    with pytest.raises(RpcError, match="lacks permission 'operator:read'"):
        await server.call("Operator.Load")


async def test_the_load_names_only_targets_that_the_token_may_read() -> None:
    server = await acl_server()
    await server.policy(
        "top", 'operator = "read" key_prefix "app/" { policy = "read" } service "web" { policy = "read" }'
    )
    token = await server.token("top")
    calls = [KeyRequest(key=key) for key in ("app/a", "vault/a", "x" * 60_000)]
    for args in (*calls, ServiceSpecificRequest(service_name="web"), ServiceSpecificRequest(service_name="db")):
        usage = Usage("10.0.0.2")
        usage.name("KVS.Get", describe_target(args), "")
        LOAD.add_usage(usage)

    async def targets(secret: str) -> set[str]:
        report = await server.call("Operator.Load", token=secret)
        return {row.target for row in report.rows if row.address == "10.0.0.2"}

    assert await targets(token.secret_id) == {"key=app/", "key=(hidden)", "service=web", "service=(hidden)"}
    assert await targets(ROOT) == {"key=app/", "key=vault/", f"key={'x' * 95}…", "service=web", "service=db"}


# Namespaces


async def _with_team() -> tuple[AclServer, str]:
    """Return a server with the namespace `shop`, and the secret of a token in it."""
    server = await acl_server()
    await server.raft.propose(create_command("shop"))
    token = ACLToken(accessor_id=server.uuid(), secret_id=server.uuid(), namespace="shop")
    await server.raft.propose(encode_command(CommandType.ACL_TOKEN, ACLTokenBatchSetRequest(tokens=[token])))
    return server, token.secret_id


@pytest.mark.parametrize(
    ("raw", "error"),
    [
        (limit(Namespace="gone"), NamespaceNotFound),
        (limit(Namespace="Shop"), InvalidNamespace),
        (limit(Namespace="*"), InvalidNamespace),
        (limit(config={"WriteRate": 0}, Namespace="default"), LockOut),
    ],
)
async def test_a_limit_needs_a_namespace_that_exists_and_leaves_the_operator_some_calls(
    raw: dict[str, Any], error: type[RpcError]
) -> None:
    server = FakeServer()
    await server.raft.propose(create_command("shop"))
    with pytest.raises(error):
        await put(server, **raw)
    await put(server, **limit(config={"WriteRate": 0}, Namespace="shop"))


async def test_a_call_without_a_namespace_is_counted_and_limited_for_that_of_its_token() -> None:
    server, secret = await _with_team()
    server.request_limits.apply_entries([parse_entry(limit(config={"ReadRate": 0.0}, Namespace="shop"))])

    async def read(token: str, namespace: str = "") -> Usage:
        USAGE.set(usage := Usage("10.0.0.3"))
        await dispatch(server, "Catalog.ListNodes", DCSpecificRequest(token=token, namespace=namespace))
        return usage

    assert 'the limit "slow"' in await refused(read(secret))
    assert 'the limit "slow"' in await refused(read(ROOT, "shop"))
    assert (await read(ROOT)).namespace == ""
    await read("", "shop")  # A stranger does not use up the team's rate.
    assert 'the limit "slow"' in await refused(read(secret, "default"))
    server.request_limits.apply_entries([])
    LOAD.add_usage(await read(secret))
    report = await server.call("Operator.Load", token=ROOT)
    assert {row.namespace for row in report.rows if row.address == "10.0.0.3"} == {"shop"}
