"""Real servers under load: a zone is lost and returns, a read replica serves, and a new fleet replaces the old one."""

import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from agent.config.version import VERSION
from tests.support.process import Agent
from tests.system.cluster.fleet import Fleet
from tests.system.upgrade.load import Load


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    try:
        yield fleet
    finally:
        for agent in fleet.agents.values():
            agent.stop(signal.SIGKILL)


def assert_written(agent: Agent, load: Load) -> None:
    assert set(agent.json("GET", "/v1/kv/load/?keys&consistent")) >= set(load.written) != set()


def count_waiting_reads(server: Agent) -> float:
    gauges = server.json("GET", "/v1/agent/metrics")["Gauges"]
    return sum(gauge["Value"] for gauge in gauges if gauge["Name"].endswith("rpc.queries_blocking"))


def test_a_zone_is_lost_and_returns(fleet: Fleet, capsys: pytest.CaptureFixture[str]) -> None:
    for zone in "abc":
        fleet.start(f"{zone}1", bootstrap_expect=3, node_meta={"zone": zone})
    replica = fleet.start("replica", bootstrap_expect=3, read_replica=True)
    client = fleet.start("client", server=False)
    fleet.configure("-redundancy-zone-tag=zone")
    for zone in "abc":
        fleet.start(f"{zone}2", node_meta={"zone": zone})
    client.until(lambda: fleet.state()["OptimisticFailureTolerance"] == 4 and fleet.state()["Healthy"])
    assert sorted(fleet.types().values()) == ["read-replica", *3 * ["zone-standby"], *3 * ["zone-voter"]]
    assert [name[0] for name in fleet.voters()] == ["a", "b", "c"]
    shown = client.cli("operator", "autopilot", "state").stdout
    assert "Read Replicas:\n" in shown and "Redundancy Zones:\n   a:\n      Failure Tolerance: 1\n" in shown

    state = fleet.state()
    lost = state["Servers"][state["Leader"]]["RedundancyZone"]
    load = Load(client)
    with load.running():
        load.go_on()
        for name in (f"{lost}1", f"{lost}2"):
            fleet.agents[name].stop(signal.SIGKILL)
        client.until(lambda: "zone-extra-voter" in fleet.types().values() and len(fleet.voters()) == 3)
        client.until(lambda: fleet.state()["FailureTolerance"] == 1)
        assert lost not in [name[0] for name in fleet.voters()]
        failed = len(load.failed)
        for name in (f"{lost}1", f"{lost}2"):
            fleet.agents[name].start()
        client.until(lambda: [name[0] for name in fleet.voters()] == ["a", "b", "c"])
        load.go_on()
    with capsys.disabled():
        print(f"\nzone lost: {load}")
    # The outcome of a write that a killed server had received is unknown.
    assert len(load.failed) == failed <= 3, load.failed
    assert_written(client, load)
    key = max(load.written)
    replica.until(lambda: replica.request("GET", f"/v1/kv/{key}?raw&stale") == (200, load.written[key]))
    index = replica.json("GET", f"/v1/kv/{key}")[0]["ModifyIndex"]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(replica.request, "GET", f"/v1/kv/{key}?raw&index={index}&wait=1m")
        replica.until(lambda: count_waiting_reads(replica) == 1)
        assert client.request("PUT", f"/v1/kv/{key}", b"anew")[0] == 200
        assert waiting.result() == (200, b"anew")


def test_a_new_fleet_replaces_the_old_one(fleet: Fleet, capsys: pytest.CaptureFixture[str]) -> None:
    old = [fleet.start(f"old{number}", bootstrap_expect=3, node_meta={"build": "1.9.0"}) for number in (1, 2, 3)]
    client = fleet.start("client", server=False)
    fleet.configure("-upgrade-version-tag=lictor-version")
    client.until(lambda: fleet.state()["Upgrade"]["TargetVersion"] == VERSION)
    fleet.configure("-upgrade-version-tag=build")
    load = Load(client)
    with load.running():
        for number in (1, 2):
            fleet.start(f"new{number}", node_meta={"build": "1.10.0"})
        client.until(lambda: len(fleet.state()["Upgrade"]["TargetVersionNonVoters"]) == 2)
        load.go_on(400)  # Longer than the stabilization time.
        assert (fleet.state()["Upgrade"]["Status"], fleet.voters()) == ("await-new-voters", ["old1", "old2", "old3"])
        fleet.start("new3", node_meta={"build": "1.10.0"})
        client.until(lambda: "await-server-removal" in client.cli("operator", "autopilot", "state").stdout)
        assert fleet.voters() == ["new1", "new2", "new3"]
        for server in old:
            assert server.cli("leave").returncode == 0
        client.until(lambda: fleet.state()["Upgrade"]["Status"] == "idle")
        load.go_on()
    with capsys.disabled():
        print(f"\nfleet replaced: {load}")
    assert load.failed == []
    assert_written(client, load)
