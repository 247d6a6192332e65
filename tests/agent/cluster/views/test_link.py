"""Views cost what has changed, keep rights exact, and leave to calls what they cannot answer."""

import asyncio
import io
from collections.abc import AsyncIterator

import msgspec
import pytest

from agent.cluster.views import link
from model.errors import AccessDenied, RpcError
from model.go.durations import SECOND
from model.go.time import GoTime
from model.structs.catalog import ServiceConnect
from rpc import views
from rpc.frames import encode_frame
from server.endpoints.views import sources, streams
from tests.agent.cluster.views.pair import Pair, connected
from tests.server.endpoints.acl_server import ROOT
from tests.server.endpoints.mesh.entries import entry
from tests.support.waiting import until_async

HEALTH, WEB = "Health.ServiceNodes", {"service_name": "web"}
READ_WEB = 'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }'
READ_N0 = 'service "web" { policy = "read" }\nnode "n0" { policy = "read" }'


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    async with connected() as pair:
        for number in range(10):
            await pair.register(f"n{number}", "web", tags=[f"v{number % 2}"])
        yield pair


async def test_a_change_is_sent_once_for_all_tokens_and_filters(pair: Pair) -> None:
    tokens = [await pair.reader(f"p{number}", READ_WEB) for number in range(3)]
    narrow = ({}, {"service_tags": ["v1"], "tag_filter": True}, {"filter": '"v0" in Service.Tags'})
    watchers = [await pair.watch(HEALTH, **WEB, **more, token=token) for token in tokens for more in narrow]
    before = await pair.read(HEALTH, **WEB)
    assert pair.rows_sent == 10
    await pair.register("n3", "web", status="critical", tags=["v1"])
    replies = await asyncio.gather(*watchers)
    assert [len(reply.nodes) for reply in replies] == [10, 5, 5] * 3
    assert (pair.rows_sent, pair.calls) == (11, [])
    assert [old is new for old, new in zip(before.nodes, replies[0].nodes, strict=True)].count(False) == 1


async def test_a_change_costs_the_server_the_rows_that_changed(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(10):
        await pair.put(f"app/{number}")
    reads = ((HEALTH, WEB), ("Health.ChecksInState", {"state": "any"}), ("KVS.List", {"key": "app/"}))
    watchers = [await pair.watch(method, **fields) for method, fields in reads]
    keys, read = [], sources.Source._read
    monkeypatch.setattr(sources.Source, "_read", lambda source, key: (keys.append(key[-2:]), read(source, key)))
    await pair.register("n3", "web", status="critical", tags=["v1"])
    await pair.put("app/3", b"new")
    await asyncio.gather(*watchers)
    assert sorted(keys) == [("app/3",), ("n3", "web"), ("n3", "web")]


async def test_nothing_of_a_hidden_row_reaches_the_agent(pair: Pair) -> None:
    token = await pair.reader("one", READ_N0)
    watcher = await pair.watch(HEALTH, **WEB, token=token)
    await pair.server.call("Catalog.Deregister", node="n5", token=ROOT)
    await pair.register("secret", "web")
    await watcher
    reply = await pair.read(HEALTH, **WEB, token=token)
    assert [row.node.node for row in reply.nodes] == ["n0"]
    assert reply.results_filtered_by_acls
    assert (pair.rows_sent, pair.calls) == (1, [])


async def test_a_token_leaves_a_shared_view_with_the_first_row_that_it_may_not_see(pair: Pair) -> None:
    token = await pair.reader("most", READ_WEB + '\nnode "secret" { policy = "deny" }')
    watchers = [await pair.watch(HEALTH, **WEB, token=one) for one in (ROOT, token)]
    await pair.register("secret", "web")
    assert [len(reply.nodes) for reply in await asyncio.gather(*watchers)] == [11, 10]


async def test_a_deleted_token_stops_waiting_at_once(pair: Pair) -> None:
    await pair.server.policy("web", READ_WEB)
    token = await pair.server.token("web")
    watcher, other = await pair.watch(HEALTH, **WEB, token=token.secret_id), await pair.watch(HEALTH, **WEB)
    await pair.server.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    with pytest.raises(AccessDenied):
        await watcher
    assert not other.done()


async def test_an_expired_token_gets_no_further_change(pair: Pair) -> None:
    await pair.server.policy("web", READ_WEB)
    token = await pair.server.token("web", expiration_time=GoTime(int(pair.server.now) + 3600))
    watcher = await pair.watch(HEALTH, **WEB, token=token.secret_id)
    pair.server.now += 3601
    await pair.register("late", "web")
    with pytest.raises(AccessDenied):
        await watcher
    assert pair.rows_sent == 10


async def test_a_read_sees_every_write_that_was_acknowledged_before_it(pair: Pair) -> None:
    index = (await pair.read(HEALTH, **WEB)).index
    pair.is_open.clear()
    await pair.register("first", "web")
    await asyncio.sleep(0.01)  # Its round is on the way.
    await pair.register("second", "web")
    reading = asyncio.create_task(pair.read(HEALTH, **WEB, min_query_index=index))
    await asyncio.sleep(0)
    pair.is_open.set()
    assert len((await reading).nodes) == 12


async def test_a_slow_agent_costs_bounded_memory_and_gets_a_new_start(pair: Pair, monkeypatch) -> None:
    monkeypatch.setattr(sources, "MIN_BACKLOG", 4)
    await pair.read(HEALTH, **WEB)
    pair.is_open.clear()
    (source,) = pair.streams.sources._sources.values()
    (view,) = source.followers
    for number in range(30):
        await pair.register(f"passing-{number}", "web")
        source.refresh(streams.Slices())  # As the round of another agent would.
        await pair.server.call("Catalog.Deregister", node=f"passing-{number}", token=ROOT)
        assert len(view.changed or ()) <= 4
    pair.is_open.set()
    assert len((await pair.read(HEALTH, **WEB)).nodes) == 10
    assert [update.is_new_start for message in pair.messages for update in message.updates].count(True) == 2


async def test_an_invalid_filter_is_refused_without_waiting(pair: Pair) -> None:
    index = (await pair.read(HEALTH, **WEB)).index
    with pytest.raises(RpcError, match="NoSuchField"):
        await pair.read(HEALTH, **WEB, filter="NoSuchField == 1", min_query_index=index)


async def test_many_new_subscriptions_take_several_rounds(pair: Pair) -> None:
    replies = await asyncio.gather(*(pair.read(HEALTH, service_name=f"s{number}") for number in range(150)))
    assert [reply.nodes for reply in replies] == [None] * 150
    assert (max(len(message.attached) for message in pair.messages), pair.calls) == (streams.NEW_PER_ROUND, [])


async def test_the_first_read_of_a_watcher_begins_its_view(pair: Pair) -> None:
    await pair.read(HEALTH, **WEB, min_query_index=0)
    assert (pair.rows_sent, pair.calls) == (0, [HEALTH])
    await pair.read(HEALTH, **WEB, min_query_index=0, max_query_time=60 * SECOND)
    assert (pair.rows_sent, pair.calls) == (10, [HEALTH])


@pytest.mark.parametrize("keep", [link.KEEP, 0.02])
async def test_a_wait_ends_with_the_same_index_and_no_rows(pair: Pair, monkeypatch, keep: float) -> None:
    monkeypatch.setattr(link, "LIVENESS_DELAY", 0.02)
    await pair.watch(HEALTH, **WEB)
    monkeypatch.setattr(link, "KEEP", keep)  # With a short one, the read gets its timer from a sweep.
    index = (await pair.read(HEALTH, **WEB)).index
    reply = await pair.read(HEALTH, **WEB, min_query_index=index, max_query_time=SECOND // 10)
    assert (reply.index, len(reply.nodes), pair.rows_sent, pair.calls) == (index, 10, 10, [])


async def test_a_restore_returns_the_lower_index_at_once(pair: Pair) -> None:
    state = io.BytesIO()
    pair.server.fsm.snapshot()(state)
    await pair.register("later", "web")
    watcher = await pair.watch(HEALTH, **WEB)
    state.seek(0)
    pair.server.fsm.restore(state)
    assert len((await watcher).nodes) == 10
    await until_async(lambda: not len(pair.streams.sources))
    assert pair.streams.sources.size == 0


async def test_stale_reads_go_on_as_calls_while_the_server_has_no_leader(pair: Pair, monkeypatch) -> None:
    monkeypatch.setattr(streams, "RECHECK", 0.01)
    watcher, raft = await pair.watch(HEALTH, **WEB, allow_stale=True), pair.server.raft
    raft.is_leader, raft.known_leader, raft.last_contact = False, None, 10.0
    await pair.blocked_at_server()
    raft.is_leader, raft.last_contact = True, 0.0
    await pair.register("later", "web")
    assert len((await watcher).nodes) == 11
    await until_async(lambda: not pair.client.views._link.is_suspended)
    assert len((await pair.read(HEALTH, **WEB)).nodes) == 11
    assert (pair.rows_sent, pair.calls) == (11, [HEALTH])


async def test_the_last_reply_of_a_view_outlives_the_servers(pair: Pair) -> None:
    await pair.read(HEALTH, **WEB)
    await pair.listener.stop()
    reply = await pair.read(HEALTH, **WEB, allow_stale=True, min_query_index=0)
    assert (len(reply.nodes), reply.known_leader) == (10, False)


async def test_a_server_without_views_gets_blocking_queries(pair: Pair) -> None:
    pair.listener.serve_views = None
    watcher = await pair.watch(HEALTH, **WEB)
    await pair.blocked_at_server()
    await pair.register("later", "web")
    assert len((await watcher).nodes) == 11


@pytest.mark.parametrize(
    ("module", "limit"),
    [(link, "MAX_BYTES"), (link, "MAX_SELECTIONS"), (sources, "MAX_ROWS"), (sources, "LIST_BUDGET")],
)
async def test_a_read_beyond_a_limit_is_a_call(pair: Pair, monkeypatch, module, limit: str) -> None:
    monkeypatch.setattr(module, limit, 0)
    assert len((await pair.read(HEALTH, **WEB)).nodes) == 10
    assert pair.calls == [HEALTH]


@pytest.mark.parametrize(("name", "limit"), [("must_count_read", lambda *_: True), ("slow_addresses", {"127.0.0.1"})])
async def test_reads_that_a_server_counts_are_calls(pair: Pair, monkeypatch, name: str, limit) -> None:
    await pair.read(HEALTH, **WEB)
    monkeypatch.setattr(pair.server.request_limits, name, limit)
    await pair.read(HEALTH, **WEB)
    assert pair.calls == [HEALTH]


async def test_unused_views_are_dropped_at_both_ends(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "LIVENESS_DELAY", 0.02)
    await pair.watch(HEALTH, **WEB)
    await pair.read("Health.ChecksInState", state="any")
    monkeypatch.setattr(link, "KEEP", 0.0)
    await until_async(lambda: len(pair.streams.sources) == len(pair.client.views._link._views) == 1)
    assert len(pair.client.views._link._subscriptions) == pair.streams.sources.subscriptions == 1
    pair.tasks[0].cancel()
    await until_async(lambda: pair.client.views._link is None and not len(pair.streams.sources))
    assert pair.streams.sources.size == 0


@pytest.mark.parametrize(
    "data",
    [
        b"\xff\xff\xff\xff",
        b"\0\0\0\1\xc1",
        encode_frame(views.Request(1, [views.Subscribe(1, HEALTH, bytes(views.MAX_ARGUMENTS))])),
        encode_frame(views.Request(1, sync=[1] * (streams.MAX_QUEUED + 1))),
    ],
    ids=["large", "not msgpack", "long arguments", "too many"],
)
async def test_invalid_requests_end_the_stream(pair: Pair, data: bytes) -> None:
    stream = await pair.client.pool.open_stream(pair.client.router.servers[0], views.METHOD)
    await stream.write(data)
    assert await stream.read() == b""


async def test_a_subscription_with_unknown_criteria_is_refused(pair: Pair) -> None:
    stream = await pair.client.pool.open_stream(pair.client.router.servers[0], views.METHOD)
    narrower = msgspec.msgpack.encode({"ServiceName": "web", "Token": ROOT, "OnlyNewThings": True})
    asked = [
        views.Subscribe(1, HEALTH, narrower),
        views.Subscribe(2, "ACL.TokenList", b""),
        views.Subscribe(3, HEALTH, b"?"),
    ]
    await stream.write(encode_frame(views.Request(1, asked)))
    await stream.read()
    assert (pair.messages[0].ended, pair.rows_sent) == ([1, 2, 3], 0)


@pytest.mark.parametrize("kind", ["terminating-gateway", "ingress-gateway"])
@pytest.mark.parametrize("gone", ["link", "gateway"])
async def test_a_watcher_is_told_that_a_gateway_no_longer_serves_a_service(pair: Pair, kind: str, gone: str) -> None:
    asked = {**WEB, "connect" if kind == "terminating-gateway" else "ingress": True}
    services = {"Services": [{"Name": "web"}]}
    linked = entry(
        Kind=kind, Name="gate", **services if "connect" in asked else {"Listeners": [{"Port": 1, **services}]}
    )
    await pair.register("n0", "native", connect=ServiceConnect(native=True))
    await pair.register("edge", "gate", "gate", kind=kind)
    await pair.server.call("ConfigEntry.Apply", op="upsert", entry=linked, token=ROOT)
    before, watcher = await pair.read(HEALTH, **asked), await pair.watch(HEALTH, **asked)
    if gone == "link":
        await pair.server.call("ConfigEntry.Delete", op="delete", entry=linked, token=ROOT)
    else:
        await pair.server.call("Catalog.Deregister", node="edge", token=ROOT)
    after = await watcher
    assert (len(after.nodes or ()), after.index > before.index) == (len(before.nodes) - 1, True)
    assert after == await pair.server.call(HEALTH, **asked, token=ROOT)
