"""Names that do not exist are denied in batches, with the resolver's bytes, and only while they do not exist."""

import asyncio
import math
import random
from functools import partial
from typing import Any

import msgspec
import pytest
from dnslib import EDNS0, DNSRecord, EDNSOption
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.cluster.client import Client, ClientConfig
from agent.config.settings import Config, DnsConfig
from agent.dns import missing_names, wire
from agent.dns.answer import Resolver
from agent.dns.missing_names import MissingNames, NameSource
from model.compat.log_formats import LogFormat
from model.errors import NoLeader, RpcError
from model.go.durations import SECOND
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import MAX_CATALOG_NAMES, CatalogName, MissingNamesRequest, MissingNamesResponse
from rpc.replies import bare_query, key_of
from server.endpoints.discovery import missing_names as endpoint
from server.query.call_metrics import CALL_METRICS
from server.query.dispatch import dispatch
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.random_writes import NODES, SERVICES, WRITE, write
from tests.support.namespaces import create_command
from tests.support.sampling import sample_size
from tests.support.waiting import until_async

METHOD = "Internal.MissingNames"
SUBNET = EDNS0(udp_len=1232, opts=[EDNSOption(10, b"12345678"), EDNSOption(8, b"\0\1\x18\0\xc0\0\2")])


@pytest.fixture(autouse=True, scope="module")
def fixed_serial() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("time.time", lambda: 1_700_000_000.0)
        yield


def question(name: str, kind: str = "A", *more: Any) -> bytes:
    record = DNSRecord.question(name, kind)
    record.add_ar(*more)
    return bytes(record.pack())


class World:
    """The missing names of a client agent, or of the server itself."""

    def __init__(self, server: FakeServer | None = None, token: str = "", is_server: bool = False, **dns: Any) -> None:
        self.server = server or FakeServer()
        self.token = token
        self.config = Config("node1", dns=DnsConfig(**dns), alt_domain="Example.org", recursors=["127.0.0.1:1"])
        self.batches: list[MissingNamesRequest] = []
        self.calls: list[bytes] = []
        self.recorded: dict[bytes, Any] = {}
        find_now = partial(self.server.reader.read_now, METHOD) if is_server else None
        source = NameSource(lambda args: self.find(args), find_now, self._record)
        self.missing = MissingNames(source, lambda: self.token, self.config, self._has_namespaces)

    def _has_namespaces(self) -> bool:
        return self.server.store.namespaces.enabled

    def _record(self, method: str, args: Any, reply: Any) -> None:
        self.recorded[key_of(method, bare_query(args))] = reply

    async def find(self, args: MissingNamesRequest) -> MissingNamesResponse:
        self.batches.append(args)
        return await dispatch(self.server, METHOD, args)

    async def call(self, method: str, args: Any) -> Any:
        self.calls.append(key_of(method, bare_query(args)))
        return await dispatch(self.server, method, args)

    def submit(self, packet: bytes) -> asyncio.Future[bytes | None]:
        response = asyncio.get_running_loop().create_future()
        self.missing.submit(packet, lambda found, seconds: response.set_result(found))
        return response

    async def ask(self, *packets: bytes) -> list[bytes | None]:
        responses = [self.submit(packet) for packet in packets]
        self.missing.flush()
        return await asyncio.gather(*responses)

    async def resolve(self, packet: bytes) -> bytes | None:
        namespace = "default" if self._has_namespaces() else ""
        resolver = Resolver(self, self.config, token=self.token, namespace=namespace)
        return (await resolver.resolve(packet, True, "127.0.0.1")).packet

    async def denies(self, name: str) -> bool:
        """Return whether a name is denied in a batch, which must be what the resolver does."""
        self.missing.expire()
        (response,) = await self.ask(packet := question(name))
        assert response is None or response == await self.resolve(packet)
        return response is not None

    async def register(self, service: str, node: str = "n1", **fields: Any) -> None:
        row = NodeService(id=service, service=service, port=80, **fields)
        token = ROOT if self.server.acl.enabled else ""
        await self.server.call("Catalog.Register", node=node, address="10.0.0.1", service=row, token=token)


NAMES = [
    *(f"{tag}{name}.service{scope}" for name in SERVICES for tag in ("", "X.", "y.") for scope in ("", ".dc1", ".dc2")),
    *(f"{name}.node" for name in (*NODES, "11111111", "n1.example.com")),
    *(f"{name}.web.service" for name in ("port", "http.port", "_http._tcp", "web.service.consul")),
    *("_web._tcp", "_web._x.service", "_tcp.service", "web.connect", "web.query", "web.service.other.peer"),
    *("service", "dc1", "dc2", "nowhere", "service.nowhere", "a.example.com", "ns", "hostmaster", "a.b.NS"),
]


@settings(max_examples=sample_size(24), deadline=None)
@given(st.lists(WRITE, min_size=1, max_size=6), st.booleans(), st.booleans(), st.randoms(use_true_random=True))
def test_a_denial_equals_the_resolvers_response_after_any_writes(
    writes: list[tuple[Any, ...]], is_server: bool, has_namespaces: bool, rng: random.Random
) -> None:
    async def run() -> None:
        world = World(is_server=is_server)
        world.server.elsewhere["dc2"] = []
        if has_namespaces:
            await world.server.raft.propose(create_command("shop"))
        for one in writes:
            await write(world.server, *one)
            world.missing.expire()
            packets = [
                question(
                    f"{name}.{rng.choice(('consul', 'consul', 'ConSul', 'example.org'))}",
                    rng.choice(("A", "A", "AAAA", "SRV", "TXT", "MX", "SOA", "NS")),
                    *rng.choice(((), (SUBNET,))),
                )
                for name in NAMES
            ]
            responses = await world.ask(*packets)
            assert any(responses)
            for packet, response in zip(packets, responses, strict=True):
                assert response is None or response == await world.resolve(packet), DNSRecord.parse(packet)

    asyncio.run(run())


@pytest.mark.parametrize("is_server", [False, True])
async def test_each_usual_form_is_denied_until_it_exists(is_server: bool) -> None:
    world = World(is_server=is_server)
    names = ["web.service.consul", "v1.WEB.service.dc1.consul", "_web._v1.service.consul", "n1.node.consul"]
    assert all([await world.denies(name) for name in (*names, "dc2.consul", "a.example.com.consul")])
    await world.register("Web", tags=["V1"])
    world.server.elsewhere["dc2"] = []
    assert not any([await world.denies(name) for name in (*names, "dc2.consul")])
    assert await world.denies("v2.web.service.consul")
    assert bool(world.batches) != is_server, "a server needs no call"


async def test_what_a_token_may_not_read_is_denied_like_what_does_not_exist() -> None:
    server = await acl_server()
    policy = await server.policy("dns", 'service "web" { policy = "read" } node "n1" { policy = "read" }')
    world = World(server, (await server.token("dns")).secret_id)
    await world.register("web")
    await world.register("web", "n2", tags=["secret"])
    await world.register("db")
    assert not await world.denies("web.service.consul") and not await world.denies("n1.node.consul")
    assert all([await world.denies(f"{name}.consul") for name in ("db.service", "secret.web.service", "n2.node")])
    await server.policy("dns", 'service_prefix "" { policy = "read" } node "n1" { policy = "read" }', id=policy.id)
    assert not await world.denies("db.service.consul")
    world.token = "20000000-0000-4000-8000-000000000002"
    world.missing.reload(world.config)
    assert not await world.denies("other.service.consul"), "an unknown token gets the resolver's error"


async def test_a_name_is_looked_up_in_its_namespace() -> None:
    world = World()
    await world.server.raft.propose(create_command("shop"))
    await world.register("web", namespace="shop")
    assert await world.denies("web.service.consul") and await world.denies("web.service.other.ns.consul")
    assert not await world.denies("web.service.shop.ns.consul")


async def test_no_service_is_denied_while_a_sameness_group_may_have_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint, "default_group_index", lambda store, watch: 7)
    assert not await World().denies("web.service.consul")


async def test_queries_share_a_call_but_never_one_that_began_before_them() -> None:
    world, may_reply = World(), asyncio.Event()
    find = world.find

    async def find_slowly(args: MissingNamesRequest) -> MissingNamesResponse:
        reply = await find(args)
        await may_reply.wait()
        return reply

    world.find = find_slowly
    first = world.submit(question("web.service.consul"))
    world.missing.flush()
    await until_async(lambda: world.batches)
    await world.register("web")
    later = [world.submit(question(f"{name}.service.consul")) for name in ("web", *range(MAX_CATALOG_NAMES))]
    world.missing.flush()
    may_reply.set()
    assert await first is not None
    found, *denied = await asyncio.gather(*later)
    assert found is None and all(denied)
    assert [len(args.names) for args in world.batches] == [1, MAX_CATALOG_NAMES, 1]


async def test_a_bounded_number_of_existing_names_is_not_asked_about_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(missing_names, "MAX_PRESENT", 4)
    world = World()
    await world.register("web", tags=[f"t{number}" for number in range(10)])
    for number in range(10):
        for name in (f"t{number}.web.service.consul", f"T{number}.web.service.consul"):
            assert await world.ask(question(name)) == [None]
    assert len(world.batches) == 10 and len(world.missing._present) <= 4


@pytest.mark.parametrize("problem", ["error", "connection", "silence", "age", "declined", "short"])
async def test_without_a_usable_reply_the_resolver_answers(problem: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(missing_names, "PATIENCE", 0.01)
    monkeypatch.setattr(missing_names, "FIRST_PAUSE", 600.0)
    world = World(max_stale=5)

    async def find(args: MissingNamesRequest) -> MissingNamesResponse:
        world.batches.append(args)
        if problem == "silence":
            await asyncio.Event().wait()
        if problem in ("error", "connection"):
            raise NoLeader() if problem == "error" else ConnectionResetError()
        missing = {"age": [True], "declined": None, "short": []}[problem]
        return MissingNamesResponse(missing=missing, last_contact=6 * SECOND if problem == "age" else 0)

    world.find = find
    assert not await world.denies("a.service.consul") and not await world.denies("b.service.consul")
    assert len(world.batches) == 1, "it pauses"


async def test_the_leader_is_asked_without_allow_stale() -> None:
    world = World(is_server=True, allow_stale=False)
    assert await world.denies("a.service.consul") and not world.batches
    world.server.raft.is_leader = False
    assert not await world.denies("a.service.consul")
    assert [args.allow_stale for args in world.batches] == [False]


@pytest.mark.parametrize("setting", ["use_cache", "disable_compression"])
async def test_some_settings_leave_all_names_to_the_resolver(setting: str) -> None:
    assert not await World(**{setting: True}).denies("a.service.consul")


async def test_a_server_declines_while_it_counts_each_read(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(is_server=True)
    world.server.request_limits.configure("enforcing", 100.0, math.inf)
    assert not await world.denies("a.service.consul")
    monkeypatch.setattr(CALL_METRICS, "enabled", {"health.service"})
    assert not await World(is_server=True).denies("a.service.consul")


async def test_a_server_refuses_too_many_names() -> None:
    with pytest.raises(RpcError, match="Names: at most"):
        await FakeServer().call(METHOD, names=[CatalogName(service="a")] * (MAX_CATALOG_NAMES + 1))


async def test_the_resolvers_reads_have_a_last_reply_for_an_outage() -> None:
    server = await acl_server()
    world = World(server, ROOT)
    for name in ("v1.Web.service.consul", "N1.node.consul", "nowhere.consul"):
        assert await world.denies(name)
    assert len(world.calls) == 3 and set(world.calls) == set(world.recorded)


async def test_damaged_queries_get_the_resolvers_response() -> None:
    world = World(is_server=True)
    whole = question("a.service.consul", "A", SUBNET)
    with_pointer = b"\1a\0" + whole[3:12] + b"\xc0\0" + bytes((0, wire.A, 0, 1))
    world.config = msgspec.structs.replace(world.config, recursors=[])
    world.missing.reload(world.config)
    for at in range(len(whole)):
        flipped = (whole[:at] + bytes((whole[at] ^ bit,)) + whole[at + 1 :] for bit in (1, 2, 8, 0x20, 0x80, 0xC0))
        for packet in (whole[:at], whole + bytes(at), with_pointer, *flipped):
            (response,) = await world.ask(packet)
            assert response is None or response == await world.resolve(packet), packet


@pytest.mark.parametrize(
    ("log_format", "rate", "is_called"),
    [(LogFormat.RELEASE_0_9, 0, True), (LogFormat.RELEASE_0_8, 0, False), (LogFormat.RELEASE_0_9, 100, False)],
)
async def test_a_client_agent_calls_only_current_servers_and_without_a_rate_limit(
    log_format: LogFormat, rate: float, is_called: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def call(address: str, method: str, args: Any) -> MissingNamesResponse:
        return MissingNamesResponse(missing=[])

    client = Client(ClientConfig("node", "id", rate=rate))
    client._log_formats = {"127.0.0.1:1": log_format}
    client.router.update(client._log_formats)
    monkeypatch.setattr(client.pool, "call", call)
    assert ((await client.find_missing_names(MissingNamesRequest())).missing is not None) == is_called
