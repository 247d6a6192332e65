"""From a client agent's view to the table, a change costs what it is, and the result is that of a new start."""

import json
import random
from collections.abc import AsyncIterator
from typing import Any

import pytest

from agent.balancer import selection
from agent.balancer.instances import InstanceList, MissingBlockError
from agent.balancer.plan import Plan, Service
from agent.balancer.selection import Entry
from agent.cluster.views import rows as view_rows
from agent.http.server import HttpServer
from model.go.json import decode_json
from model.structs.catalog import Weights
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from tests.agent.balancer.shares import list_shares
from tests.agent.cluster.views.pair import Pair, connected
from tests.agent.http.transport.world import World
from tests.server.endpoints.acl_server import ROOT
from tests.support.sampling import sample_size

WEB = "240.0.0.1"
PATH = "/v1/health/service/web?wait=1ms"
TOKEN = {"X-Consul-Token": ROOT}
POLICY = {"Name": "closed", "Selector": {"Labels": {"tier": "back"}}, "DefaultAction": "deny"}


class Balancer:
    """A plan that reads from an agent, and the rows that the kernel would have."""

    def __init__(self, world: World, ports: str = "80", policies: Any = ()) -> None:
        self.world, self.index, self.instances = world, 0, InstanceList()
        self.service = Service(Entry("web", meta={"balance-ports": ports}), WEB, self.instances, False)
        self.plan = Plan([])
        self.plan.services, self.plan.policies = {"web": self.service}, policies
        self.plan.with_intentions, self.plan.transparent_proxies = set(), []
        self.table: Any = None
        self.rows: dict[bytes, bytes] = {}

    async def read(self, query: str = "&blocks") -> bytes:
        head, _, body = (await self.world.fresh(f"{PATH}&index={self.index}{query}", TOKEN)).partition(b"\r\n\r\n")
        self.instances.read(body)
        self.index = int(head.partition(b"X-Consul-Index: ")[2].split()[0])
        return body

    def write(self, *only: Service) -> int:
        """Return the number of rows written."""
        if (table := self.plan.take_changes(only or None).get(WEB)) is None:
            return 0
        keys, table.changed = table.changed if table is self.table else {*self.rows, *table.rows}, set()
        self.rows = {key: row for key, row in (self.rows | {key: table.rows.get(key) for key in keys}).items() if row}
        self.table = table
        return len(keys)


@pytest.fixture
async def pair(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    monkeypatch.setattr(view_rows, "MAX_RUN", 4)
    async with connected() as pair:
        yield pair


@pytest.fixture
async def world(pair: Pair) -> World:
    world = World()
    world.agent.delegate = pair.client
    world.http = HttpServer(world.agent, pair.client.views)
    world.responses = world.http.responses
    return world


@pytest.mark.parametrize("size", [20, 200])
async def test_a_failure_costs_the_same_among_any_number(pair: Pair, world: World, size: int, monkeypatch) -> None:
    for number in range(size):
        await pair.register(f"n{number}", "web", port=1 + number)
    balancer, seen, find_weight = Balancer(world), [], selection._find_weight
    await balancer.read()
    assert balancer.write() > size
    monkeypatch.setattr(selection, "_find_weight", lambda instance: seen.append(instance) or find_weight(instance))
    await pair.register("n7", "web", status="critical", port=8)
    assert 0 < (await balancer.read()).count(b'"Checks"') <= view_rows.MAX_RUN
    assert balancer.write(balancer.service) == 3 and len(seen) == 2
    assert {port for *_, port in list_shares(balancer.rows)} == set(range(1, size + 1)) - {8}
    assert json.loads(await balancer.read())["Rows"] == {} and balancer.write() == 0


async def test_a_request_for_blocks_shares_no_response_with_other_indexes(pair: Pair, world: World) -> None:
    await pair.register("n", "web")
    assert world.ask(f"{PATH}&index=1&blocks", TOKEN) is None


async def test_a_block_that_the_reader_lacks_is_noticed(pair: Pair, world: World) -> None:
    await pair.register("n", "web")
    balancer, other = Balancer(world), Balancer(world)
    await balancer.read()
    await pair.register("n", "web", status="critical")
    await other.read()
    balancer.index, before = other.index, dict(balancer.instances.rows)
    with pytest.raises(MissingBlockError):
        await balancer.read()
    assert balancer.instances.rows == before


@pytest.mark.parametrize("seed", range(sample_size(3)))
async def test_random_changes_give_the_table_of_a_new_start(pair: Pair, world: World, seed: int) -> None:
    rng, balancer, ports = random.Random(seed), Balancer(world), "80"
    policy = decode_json(WorkloadPolicyConfigEntry, json.dumps(POLICY).encode())
    outcomes = set()
    for _ in range(150):
        for node in (f"n{rng.randrange(16)}" for _ in range(rng.randint(1, 3))):
            if rng.random() < 0.25:
                await pair.server.call("Catalog.Deregister", node=node, token=ROOT)
                continue
            await pair.register(
                node,
                "web",
                status=rng.choice(["passing", "passing", "warning", "critical"]),
                address=rng.choice(["", "10.0.0.1", "10.0.0.2", "fd00::1", "db.example"]),
                port=rng.randint(1, 3),
                weights=Weights(passing=rng.choice([1, 1, 7, 65535]), warning=rng.randint(0, 1)),
                meta={"tier": "back" if rng.random() < 0.1 else "front"},
            )
        if rng.random() < 0.1:
            balancer.service.entry = Entry("web", meta={"balance-ports": (ports := rng.choice(["80", "80,81", "x"]))})
            balancer.plan.policies = rng.choice([[], [policy]])
        try:
            await balancer.read("&blocks" if rng.random() < 0.9 else "")  # As an agent of release 0.7 responds.
        except MissingBlockError:
            balancer.index = 0
            await balancer.read()
        if rng.random() < 0.7:
            balancer.write(balancer.service)
            fresh = Balancer(world, ports, balancer.plan.policies)
            await fresh.read("")
            fresh.write()
            assert balancer.instances.rows == fresh.instances.rows
            assert list_shares(balancer.rows) == pytest.approx(list_shares(fresh.rows), abs=1e-8)
            messages = {item.plan._messages[WEB].partition("such as")[0] for item in (balancer, fresh)}
            assert len(messages) == 1
            outcomes.add(bool(fresh.rows))
    assert outcomes == {True, False}
