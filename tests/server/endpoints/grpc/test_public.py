"""The gRPC services for agentless clients: floods, callers that do not read, and lagging followers."""

import asyncio
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

import pytest

from model.codec.protobuf import Message
from model.errors import ACLNotFound, NoLeader, RpcError, classify
from model.store.watches import Watch, WatchRegistry
from model.structs.acl import ACLToken
from rpc.grpc.server import Call, Handler, Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import EMPTY, call_error
from server.endpoints.grpc.connect_ca import connect_ca_calls
from server.endpoints.grpc.login import MAX_LOGINS, SERVICE, login_calls
from server.endpoints.grpc.public import read_settled, require_token, stream
from server.query.authorizer import ALLOW_ALL, Authorizer
from server.query.context import Context
from server.request_limits import RequestLimits
from tests.support.protobuf import field
from tests.support.waiting import until_async


class Reply(NamedTuple):
    text: str


class FakeCall:
    """A caller that reads only on demand."""

    def __init__(self, client: str = "10.0.0.1:999") -> None:
        self.token = "secret"
        self.client = client
        self.host = client.rpartition(":")[0]
        self.sent: list[bytes] = []
        self.status: Code | None = None
        self.reads = asyncio.Event()
        self.reads.set()

    def send(self, message: bytes) -> None:
        self.sent.append(message)

    def finish(self, code: Code = Code.OK, text: str = "") -> None:
        self.status = code

    async def drain(self) -> None:
        await self.reads.wait()

    def ask(self, method: Method, message: bytes = b"") -> Handler:
        handler = method(cast(Call, self))
        handler.on_message(message)
        return handler


def fake_context(**more: Any) -> Any:
    async def prepare(secret: str) -> None:
        pass

    acl = SimpleNamespace(settings=SimpleNamespace(enabled=False), ready=True, prepare=prepare)
    raft = SimpleNamespace(is_leader=True, has_caught_up=True)
    limits = SimpleNamespace(hold_timeout=60.0)
    tokens = SimpleNamespace(token_by_secret=lambda secret: object(), rights_topics=lambda secret: ())
    store = SimpleNamespace(watches=WatchRegistry(), acl=tokens, namespaces=SimpleNamespace(enabled=False))
    fsm = SimpleNamespace(store=store)
    return SimpleNamespace(acl=acl, raft=raft, limits=limits, fsm=fsm, request_limits=RequestLimits(), **more)


async def test_login_flood_of_one_address_is_limited() -> None:
    go_on = asyncio.Event()

    async def call(method: str, args: Any) -> ACLToken:
        await go_on.wait()
        return ACLToken(accessor_id="a", secret_id="s")

    login = login_calls(cast(Context, fake_context(call=call)))[f"{SERVICE}Login"]
    flood = [FakeCall(f"10.0.0.1:{port}") for port in range(MAX_LOGINS)]
    for caller in flood:
        caller.ask(login)
    await asyncio.sleep(0)
    last, other = FakeCall("10.0.0.1:5"), FakeCall("10.0.0.2:5")
    last.ask(login)
    other.ask(login)
    await until_async(lambda: last.status is not None)
    assert last.status is Code.RESOURCE_EXHAUSTED
    assert other.status is None
    go_on.set()
    await until_async(lambda: all(caller.status is Code.OK for caller in (*flood, other)))
    again = FakeCall("10.0.0.1:6")
    again.ask(login)
    await until_async(lambda: again.status is Code.OK)


async def test_caller_that_does_not_read_is_sent_the_newest_answer_only() -> None:
    context = fake_context()
    watches = context.fsm.store.watches
    state = 0

    def read(request: Any, watch: Watch) -> Reply:
        watch.track(("row",))
        return Reply(str(state))

    caller = FakeCall()
    handler = caller.ask(stream(context, "Test.Watch", EMPTY, Message(Reply, text=1), read))
    await until_async(lambda: watches.waiting_reads)
    caller.reads.clear()
    while state < 99:
        state += 1
        watches.fire([("row",)])
        await asyncio.sleep(0)
    caller.reads.set()
    await until_async(lambda: len(caller.sent) > 1 and watches.waiting_reads)
    assert caller.sent == [field(1, "0"), field(1, "99")]
    handler.on_close()
    await until_async(lambda: not watches.waiting_reads)


async def test_follower_retries_reads_of_rows_that_it_does_not_have_yet() -> None:
    context = fake_context()
    context.raft.is_leader = False
    looks = 0

    def read(authz: Authorizer) -> str:
        nonlocal looks
        looks += 1
        if looks < 3:
            raise ACLNotFound() if looks == 1 else CallError(Code.NOT_FOUND, "node not found")
        return "there" if authz is ALLOW_ALL else ""

    assert await read_settled(context, "secret", read) == "there"
    looks, context.raft.is_leader = 0, True
    with pytest.raises(RpcError):
        await read_settled(context, "secret", read)
    assert looks == 1


def test_forwarded_errors_keep_their_code_and_lose_their_prefix() -> None:
    error = call_error(classify(f"rpc error making call: rpc error making call: {ACLNotFound.TEXT}"))
    assert (error.code, error.text) == (Code.UNAUTHENTICATED, ACLNotFound.TEXT)
    assert call_error(NoLeader()).code is Code.UNAVAILABLE
    assert call_error(RpcError("raft apply failed")).code is Code.UNKNOWN


async def test_overlong_credential_is_rejected() -> None:
    login = login_calls(cast(Context, fake_context()))[f"{SERVICE}Login"]
    caller = FakeCall()
    caller.ask(login, field(1, "pods") + field(2, "x" * (65 << 10)))
    await until_async(lambda: caller.status is not None)
    assert caller.status is Code.INVALID_ARGUMENT


async def test_a_login_names_its_namespace_once_there_are_namespaces() -> None:
    named = []

    async def call(method: str, args: Any) -> ACLToken:
        named.append(args.auth.namespace)
        return ACLToken(accessor_id="a", secret_id="s")

    context = fake_context(call=call)
    login = login_calls(cast(Context, context))[f"{SERVICE}Login"]
    statuses = []
    for is_enabled, partition in ((False, "other"), (True, "default"), (True, "other")):
        context.fsm.store.namespaces.enabled = is_enabled
        caller = FakeCall()
        caller.ask(login, field(4, "shop") + field(5, partition))
        await until_async(lambda caller=caller: caller.status is not None)  # type: ignore[misc]
        statuses.append(caller.status)
    assert named == ["", "shop"] and statuses == [Code.OK, Code.OK, Code.INVALID_ARGUMENT]


async def test_roots_are_not_watched_without_the_mesh() -> None:
    methods = connect_ca_calls(fake_context(connect_enabled=False))
    call = FakeCall()
    call.ask(methods["/hashicorp.consul.connectca.ConnectCAService/WatchRoots"])
    await until_async(lambda: call.status)
    assert (call.status, call.sent) == (Code.FAILED_PRECONDITION, [])


def test_the_anonymous_token_is_no_token() -> None:
    context = fake_context()
    context.acl.settings.enabled = True
    with pytest.raises(CallError, match="must be provided"):
        require_token(context, "anonymous")(ALLOW_ALL)
