"""The scheduler: thresholds, TTLs, aliases, what a removed check leaves behind; and the rules about definitions."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from agent.checks import runner as runner_module
from agent.checks.alias import AliasContext, worst_result
from agent.checks.probe import ProbeContext, Result
from agent.checks.runner import CheckRunner
from agent.config.definitions.checks import check_kind, validate_definition
from model.codec.wire import Wire
from model.errors import NoLeader, RpcError
from model.go.durations import SECOND
from model.go.json import from_json
from model.scoped_ids import ScopedID, owner_key
from model.structs.catalog import CheckType, HealthCheck, Node, NodeService, NodeServiceList
from model.structs.catalog_rpc import IndexedHealthChecks, IndexedNodeServiceList
from rpc.caller import Caller
from tests.agent.checks.counterparts import a_check
from tests.support.waiting import until_async

Seen = list[tuple[str, str, str]]


class HereAndThere(Caller):
    """This agent's rows, and a fake cluster that serves the test's data."""

    def __init__(self) -> None:
        self.services: dict[ScopedID, NodeService] = {}
        self.checks: list[HealthCheck] = []
        self.definitions = {}
        self.changed = asyncio.Event()
        self.remote: IndexedHealthChecks | RpcError = IndexedHealthChecks(index=5)
        self.remote_changed = asyncio.Event()
        self.remote_node: Node | None = Node(node="far")
        self.asked: list[Any] = []

    def checks_of(self, service_id: ScopedID) -> list[HealthCheck]:
        return [check for check in self.checks if owner_key(check) == service_id]

    def alias_tokens(self, check_id):
        return ("",)

    async def wait_for_change(self, seconds: float) -> None:
        await self.changed.wait()
        self.changed.clear()

    async def call(self, method: str, args: Wire) -> Any:
        if method == "Catalog.NodeServiceList":
            rows = NodeServiceList(node=self.remote_node, services=list(self.services.values()))
            return IndexedNodeServiceList(node_services=rows)
        self.asked.append(args)
        if getattr(args, "min_query_index", 0):
            await self.remote_changed.wait()
            self.remote_changed.clear()
        if isinstance(self.remote, RpcError):
            raise self.remote
        return self.remote


@pytest.fixture
async def world() -> Any:
    """A runner, the updates it reported, and its environment."""
    around = HereAndThere()
    seen: Seen = []
    runner = CheckRunner(
        lambda check_id, *result: seen.append((str(check_id), *result)),
        AliasContext(around, ("Here", "an-id"), "dc1", around),
        ProbeContext(limit=10),
        lambda check_id: "was fine",
        lambda check_id, check: check,
    )
    yield runner, seen, around
    await runner.close()


async def test_a_ttl_check_expires_unless_it_is_updated(world: Any) -> None:
    runner, seen, _ = world
    runner.add(ScopedID("t"), a_check(Interval="", TTL="300ms"), "passing")
    assert runner.is_ttl(ScopedID("t"))
    assert runner.update_ttl(ScopedID("t"), "warning", "a longer output") == (
        "a longer o ... (captured 10 of 15 bytes)",
        0.3,
    )
    assert seen == [("t", "warning", "a longer o ... (captured 10 of 15 bytes)")]
    await until_async(lambda: len(seen) == 2)
    assert seen[1] == ("t", "critical", "TTL expired (last output before timeout follows): was fine")
    runner.remove(ScopedID("t"))
    assert not runner.is_ttl(ScopedID("t"))


async def test_the_remaining_ttl_is_honoured(world: Any) -> None:
    runner, seen, _ = world
    runner.add(ScopedID("t"), a_check(Interval="", TTL="1h"), "passing", remaining_ttl=0.05)
    await until_async(lambda: seen)
    assert seen == [("t", "critical", "TTL expired (last output before timeout follows): was fine")]


async def test_the_status_changes_only_when_a_threshold_is_reached(world: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    runner, seen, _ = world
    results = ["critical"] + ["passing"] * 2 + ["critical"] * 3 + ["passing"]
    pauses: list[float] = []

    async def probe(check: CheckType, tools: ProbeContext) -> Result:
        return results.pop(0), f"run {len(pauses)}"

    real_sleep = asyncio.sleep

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        await real_sleep(0 if len(pauses) < 8 else 3600)

    monkeypatch.setitem(runner_module.PROBES, "tcp", probe)
    monkeypatch.setattr(runner_module.asyncio, "sleep", sleep)
    check = a_check(TCP="x:1", Interval="7s", SuccessBeforePassing=2, FailuresBeforeWarning=2, FailuresBeforeCritical=3)
    runner.add(ScopedID("c"), check, "passing")
    while len(pauses) < 8:
        await real_sleep(0)
    reported = {output: status for _, status, output in seen}
    assert reported == {"run 1": "critical", "run 3": "passing", "run 5": "warning", "run 6": "critical"}
    assert 0 <= pauses[0] <= 7
    assert set(pauses[1:7]) == {7}


async def test_no_check_runs_more_often_than_once_a_second(world: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    runner, _, _ = world
    pauses: list[float] = []
    real_sleep = asyncio.sleep

    async def probe(check: CheckType, tools: ProbeContext) -> Result:
        raise RuntimeError("a bug")

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        await real_sleep(0 if len(pauses) < 3 else 3600)

    monkeypatch.setitem(runner_module.PROBES, "tcp", probe)
    monkeypatch.setattr(runner_module.asyncio, "sleep", sleep)
    runner.add(ScopedID("c"), a_check(TCP="x:1", Interval="10ms"), "critical")
    while len(pauses) < 3:
        await real_sleep(0)
    assert pauses[1:] == [1.0, 1.0]  # A bug in a probe does not stop its check.


async def test_an_alias_follows_a_local_service(world: Any) -> None:
    runner, seen, around = world
    runner.add(ScopedID("a"), from_json(CheckType, {"AliasService": "web"}), "critical")
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "critical", "Service web could not be found on node ")
    around.services[ScopedID("web")] = NodeService(id="web")
    around.changed.set()
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "passing", "No checks found.")
    around.checks = [HealthCheck(check_id="a", service_id="web", status="critical")]
    around.changed.set()
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "passing", "No checks found.")  # The alias ignores itself.
    around.checks.append(HealthCheck(check_id="b", name="disk", service_id="web", status="warning", output="full"))
    around.changed.set()
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "warning", 'Aliased check "disk" failing: full')


async def test_a_failing_node_check_fails_a_service_alias(world: Any) -> None:
    runner, seen, around = world
    around.services[ScopedID("web")] = NodeService(id="web")
    here = [HealthCheck(check_id="_node_maintenance", name="Node Maintenance Mode", status="critical", output="reboot")]
    around.checks = [*here, HealthCheck(check_id="c", service_id="web", status="passing")]
    runner.add(ScopedID("a"), from_json(CheckType, {"AliasService": "web"}), "critical")
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "critical", 'Aliased check "Node Maintenance Mode" failing: reboot')
    # Aliases of different services, which are checks of the node themselves, must not hold each other down.
    around.definitions[ScopedID("b")] = CheckType(alias_service="db")
    around.checks = [around.checks[1], HealthCheck(check_id="b", status="critical")]
    around.changed.set()
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "passing", "All checks passing.")

    serf = HealthCheck(check_id="serfHealth", name="Serf Health Status", status="critical", output="failed")
    well = HealthCheck(check_id="c", service_id="web", status="passing")
    around.remote = IndexedHealthChecks(health_checks=[well, serf], index=7)
    runner.add(ScopedID("far"), from_json(CheckType, {"AliasNode": "far", "AliasService": "web"}), "critical")
    await until_async(lambda: seen)
    assert seen.pop() == ("far", "critical", 'Aliased check "Serf Health Status" failing: failed')


async def test_an_alias_of_this_node_by_name_or_id_uses_local_state(world: Any) -> None:
    runner, seen, around = world
    around.checks = [HealthCheck(check_id="n", name="mem", status="critical", output="none")]
    runner.add(ScopedID("a"), from_json(CheckType, {"AliasNode": "hERE"}), "critical")
    runner.add(ScopedID("b"), from_json(CheckType, {"AliasNode": "an-id"}), "critical")
    await until_async(lambda: len(seen) == 2)
    assert {output for _, _, output in seen} == {'Aliased check "mem" failing: none'}
    assert not around.asked


async def test_an_alias_that_names_this_node_counts_its_serf_check(world: Any) -> None:
    runner, seen, _ = world
    runner.add(ScopedID("a"), from_json(CheckType, {"AliasNode": "here"}), "critical")
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "passing", "All checks passing.")


async def test_an_alias_of_another_node_waits_for_its_changes(world: Any) -> None:
    runner, seen, around = world
    around.services[ScopedID("db")] = NodeService(id="db")
    check = HealthCheck(check_id="x", name="disk", service_id="db", status="critical", output="full")
    others = [HealthCheck(status="warning"), HealthCheck(service_id="web", status="critical")]
    around.remote = IndexedHealthChecks(health_checks=[*others, check], index=7)
    runner.add(ScopedID("a"), from_json(CheckType, {"AliasNode": "far", "AliasService": "db"}), "critical")
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "critical", 'Aliased check "disk" failing: full')
    await until_async(lambda: len(around.asked) == 2)
    assert (around.asked[1].node, around.asked[1].min_query_index, around.asked[1].allow_stale) == ("far", 7, True)
    around.remote = IndexedHealthChecks(health_checks=[], index=8)
    around.services.clear()
    around.remote_changed.set()
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "critical", "Service db could not be found on node far")
    await until_async(lambda: len(around.asked) == 3)
    around.remote = NoLeader()
    around.remote_changed.set()
    await until_async(lambda: seen)
    assert len(around.asked) > 3, "a single failure changes nothing"
    assert seen.pop() == ("a", "critical", "Failure checking aliased node or service: No cluster leader")


async def test_an_alias_of_an_unknown_node_is_critical(world: Any) -> None:
    runner, seen, around = world
    around.remote_node = None
    runner.add(ScopedID("a"), from_json(CheckType, {"AliasNode": "nowhere"}), "critical")
    await until_async(lambda: seen)
    assert seen.pop() == ("a", "critical", "Node nowhere could not be found")


def test_the_worst_check_decides() -> None:
    rows = [
        HealthCheck(check_id=str(number), name=str(number), status=status, output="o")
        for number, status in enumerate(("passing", "warning", "critical", "passing"))
    ]
    assert worst_result(rows[:1]) == ("passing", "All checks passing.")
    assert worst_result(rows[:2]) == ("warning", 'Aliased check "1" failing: o')
    assert worst_result(rows) == ("critical", 'Aliased check "2" failing: o')


@pytest.mark.parametrize(
    ("fields", "kind"),
    [
        ({"TTL": "1s"}, "ttl"),
        ({"HTTP": "http://x"}, "http"),
        ({"TCP": "x:1"}, "tcp"),
        ({"UDP": "x:1"}, "udp"),
        ({"Args": ["x"]}, "script"),
        ({"Args": ["x"], "DockerContainerID": "c"}, "docker"),
        ({"GRPC": "x:1"}, "grpc"),
        ({"H2PING": "x:1"}, "h2ping"),
        ({"OSService": "x"}, "os_service"),
        ({"AliasService": "x"}, "alias"),
        ({"AliasNode": "x"}, "alias"),
        ({}, ""),
    ],
)
def test_the_kind_is_detected_and_requires_an_interval_or_ttl(fields: dict[str, Any], kind: str) -> None:
    check = from_json(CheckType, fields, style="agent")
    assert check_kind(check) == kind
    if kind not in ("ttl", "alias", ""):
        assert validate_definition(check).startswith("Interval must be > 0 for ")
        check = from_json(CheckType, {**fields, "Interval": "1s"}, style="agent")
    assert validate_definition(check) == ("" if kind else "TTL must be > 0 for TTL checks")


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"Interval": "1s", "TTL": "1s"}, "Interval and TTL cannot both be specified"),
        ({"AliasService": "x", "HTTP": "http://x", "Interval": "1s"}, "Interval cannot be set for Alias checks"),
        ({"AliasService": "x", "TTL": "1s"}, "TTL must be not be set for Alias checks"),
        ({"DockerContainerID": "x", "Interval": "1s"}, "TTL must be > 0 for TTL checks"),
        (
            {"TTL": "1s", "FailuresBeforeWarning": 1},
            "FailuresBeforeWarning can't be higher than FailuresBeforeCritical",
        ),
    ],
)
def test_contradictory_definitions_are_rejected(fields: dict[str, Any], problem: str) -> None:
    assert validate_definition(from_json(CheckType, fields, style="agent")) == problem


def test_h2ping_uses_tls_by_default() -> None:
    assert from_json(CheckType, {"H2PING": "x:1"}).h2ping_use_tls
    assert not from_json(CheckType, {"H2PING": "x:1", "H2PingUseTLS": False}).h2ping_use_tls
    assert from_json(CheckType, {"Interval": "1s"}).interval == SECOND


@pytest.mark.parametrize(("count", "interval", "spread"), [(2, 60, 0.25), (300, 60, 30), (300, 10, 10)])
async def test_first_runs_are_staggered_according_to_the_number_of_checks(
    world: Any, monkeypatch: pytest.MonkeyPatch, count: int, interval: int, spread: float
) -> None:
    runner, delays, all_wait = world[0], [], asyncio.Event()

    async def sleep(seconds: float) -> None:
        delays.append(seconds)
        if len(delays) == count:
            all_wait.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(runner_module.asyncio, "sleep", sleep)
    monkeypatch.setattr(runner_module.random, "random", lambda: 1.0)
    for number in range(count):
        runner.add(
            ScopedID(str(number)),
            CheckType(tcp="127.0.0.1:1", interval=interval * SECOND),
            "critical",
            immediately=True,
        )
    await asyncio.wait_for(all_wait.wait(), 60)
    assert set(delays) == {spread}


async def test_checks_that_are_due_wait_for_the_same_tick(world: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    runner, seen, _ = world
    real_sleep, timers = asyncio.sleep, []

    async def probe(check: CheckType, tools: ProbeContext) -> Result:
        return "passing", ""

    monkeypatch.setitem(runner_module.PROBES, "tcp", probe)
    monkeypatch.setattr(runner_module.asyncio, "sleep", lambda seconds: real_sleep(0))
    monkeypatch.setattr(asyncio.get_running_loop(), "call_at", lambda when, callback: timers.append(callback))
    for name in "abc":
        runner.add(ScopedID(name), a_check(TCP="x:1", Interval="10s"), "passing")
    for runs in (1, 2):
        for _ in range(100):
            await real_sleep(0)
        assert (len(seen), len(timers)) == (3 * runs, runs)
        timers[-1]()
    monkeypatch.undo()
