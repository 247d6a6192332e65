"""When the stores of `snapshot agent` get snapshots, and which ones they keep."""

import asyncio
import logging
import os
import random
import threading
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any, BinaryIO
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from agent.snapshot_agent import daemon as snapshot_agent
from agent.snapshot_agent.schedule import Outcome, Schedule
from agent.snapshot_agent.settings import SnapshotSettings
from agent.snapshot_agent.storage import BucketStore, DirectoryStore, SnapshotStore, rotate
from http_client.clouds.api_requests import ErrorResponse

HOUR, RETRY, START = 3600, 30, 1_000_000
OLD = 10**18
SAVED, REFUSED = Outcome(True), Outcome(False, "refused")


def test_only_the_store_that_failed_is_retried() -> None:
    schedule = Schedule("ab", HOUR, RETRY)
    schedule.record_snapshot(START, {"a": SAVED, "b": REFUSED}, START)
    assert schedule.time_until_due(START) == RETRY and schedule.find_due(START + RETRY) == ["b"]
    assert (schedule.failures, schedule.problem) == (1, "refused")
    schedule.record_snapshot(START + RETRY, {"b": SAVED}, START + RETRY)
    assert schedule.find_due(START + HOUR - 1) == [] and schedule.find_due(START + HOUR) == ["a"]
    assert (schedule.failures, schedule.problem) == (0, "")


def test_a_failed_rotation_is_reported_and_triggers_no_extra_snapshot() -> None:
    schedule = Schedule("a", HOUR, RETRY)
    schedule.record_snapshot(START, {"a": Outcome(True, "cannot delete")}, START)
    assert (schedule.time_until_due(START), schedule.failures, schedule.problem) == (HOUR, 0, "cannot delete")


def test_a_wrong_clock_does_not_stop_the_backups() -> None:
    schedule = Schedule("a", HOUR, RETRY)
    schedule.record_listing("a", [START - 600, START + 99 * HOUR], START)
    assert schedule.time_until_due(START) == HOUR - 600
    assert schedule.find_due(START - 24 * HOUR) == ["a"]


@pytest.mark.parametrize("value", [b"", b"\xff", b"[1]", b'{"a": "now"}'])
def test_a_foreign_value_of_the_lock_is_ignored(value: bytes) -> None:
    schedule = Schedule("a", HOUR, RETRY)
    schedule.load(value)
    assert schedule.find_due(START) == ["a"]


@pytest.mark.parametrize("seed", range(20))
def test_snapshots_are_an_interval_apart_whatever_fails_or_restarts(seed: int) -> None:
    chance = random.Random(seed)
    stores: dict[str, list[int]] = {"healthy": [], "unlistable": [], "flaky": [], "loses responses": []}
    now, lock_value = START, b""
    while now < START + 48 * HOUR:
        schedule = Schedule(stores, HOUR, RETRY)
        schedule.load(lock_value)
        for _ in range(chance.randrange(1, 10)):
            for store in schedule.find_unlisted(now):
                schedule.record_listing(store, None if store == "unlistable" else stores[store], now)
            outcomes = {}
            for store in schedule.find_due(now):
                fails = store in ("flaky", "loses responses") and chance.random() < 0.7
                if not (fails and store == "flaky"):
                    stores[store].append(now)
                outcomes[store] = REFUSED if fails else SAVED
            schedule.record_snapshot(now, outcomes, now)
            lock_value = schedule.dump()
            now += min(schedule.time_until_due(now), chance.randrange(1, HOUR))
    gaps = {store: {later - earlier for earlier, later in pairwise(times)} for store, times in stores.items()}
    assert gaps["healthy"] == gaps["unlistable"] == gaps["loses responses"] == {HOUR}
    assert min(gaps["flaky"]) >= HOUR and max(gaps["flaky"]) < 2 * HOUR


def test_an_object_that_cannot_be_deleted_blocks_no_other() -> None:
    bucket = Mock()
    bucket.list.return_value = [f"consul-{OLD + number}.snap" for number in range(1, 7)]
    bucket.delete.side_effect = [ErrorResponse("locked", 403), ErrorResponse("gone", 404), None, OSError("reset"), None]
    assert rotate(BucketStore("bucket", bucket), 1, OLD + 6) == "locked (and 1 more)"
    assert [call.args[0] for call in bucket.delete.call_args_list] == bucket.list.return_value[:5]


def test_files_from_the_future_do_not_displace_the_new_snapshot(tmp_path: Path) -> None:
    for number in (1, 2, 9):
        (tmp_path / f"consul-{OLD + number}.snap").touch()
    assert rotate(DirectoryStore(str(tmp_path)), 1, OLD + 2) == ""
    assert sorted(file.name for file in tmp_path.iterdir()) == [f"consul-{OLD + 2}.snap", f"consul-{OLD + 9}.snap"]


@pytest.fixture
def make_daemon(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """Return a function that creates an hourly agent for some stores, without a cluster and without pauses."""

    def download(_api: object, file: BinaryIO, _write: object) -> None:
        file.write(b"snapshot")

    def make(*stores: SnapshotStore) -> Any:
        options = SnapshotSettings(retain=2, service="snapshots")
        settings: Any = SimpleNamespace(interval=HOUR, snapshot=options, deregister_after="")
        daemon = snapshot_agent._SnapshotDaemon(
            settings, Mock(), snapshot_agent.SnapshotSaver(settings, Mock(), list(stores))
        )
        daemon._registration = Mock(report=AsyncMock())
        return daemon

    monkeypatch.setattr(snapshot_agent, "download", download)
    monkeypatch.setattr(snapshot_agent, "ATTEMPT_PAUSE", 0)
    monkeypatch.setattr(snapshot_agent, "RETRY_INTERVAL", 0.01)
    return make


def make_lock() -> Any:
    return SimpleNamespace(value=b"", lost=asyncio.Event(), set_value=AsyncMock())


async def test_a_failing_store_costs_the_healthy_one_no_history(
    make_daemon: Callable[..., Any], tmp_path: Path
) -> None:
    older, old = (tmp_path / f"consul-{time.time_ns() - hours * HOUR * 10**9}.snap" for hours in (2, 1))
    older.touch()
    old.touch()
    daemon = make_daemon(DirectoryStore(str(tmp_path)), DirectoryStore(str(tmp_path / "not-mounted")))
    async with asyncio.timeout(60):
        for _ in range(2):  # It gives up after three failures, and obtains the lock again.
            await daemon._lead(make_lock())
        await asyncio.gather(*(job.task for job in daemon._jobs.values()))  # The disk may be slower than six failures.
    assert old.exists() and not older.exists() and len(os.listdir(tmp_path)) == 2
    assert {call.args[0] for call in daemon._registration.report.call_args_list} == {"critical"}


async def test_an_agent_reports_a_failed_rotation_and_keeps_its_lock(
    make_daemon: Callable[..., Any], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / f"consul-{OLD + 1}.snap").mkdir()
    (tmp_path / f"consul-{OLD + 1}.snap.partial").mkdir()
    for number in (2, 3):
        (tmp_path / f"consul-{OLD + number}.snap").touch()
    daemon, lock = make_daemon(DirectoryStore(str(tmp_path))), make_lock()
    daemon._registration.report.side_effect = lambda *_: lock.lost.set()
    with caplog.at_level(logging.INFO, "lictor"):
        await daemon._lead(lock)
    status, output = daemon._registration.report.call_args.args
    assert status == "critical" and "cannot delete old snapshots: " in output and f"consul-{OLD + 1}.snap" in output
    assert "Failed to rotate snapshots: " in caplog.text and "Failed to save" not in caplog.text
    assert not (tmp_path / f"consul-{OLD + 2}.snap").exists() and len(os.listdir(tmp_path)) == 4


@pytest.mark.parametrize(("method", "task"), [("save", "saving a snapshot"), ("list_names", "listing its snapshots")])
async def test_an_unresponsive_store_is_reported_and_delays_no_other(
    make_daemon: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, method: str, task: str
) -> None:
    monkeypatch.setattr(snapshot_agent, "LISTING_WAIT", 0.01)
    monkeypatch.setattr(snapshot_agent, "HEARTBEAT_INTERVAL", 0.05)
    released, silent = threading.Event(), Mock(list_names=Mock(return_value=[]))
    silent.name = "silent"
    getattr(silent, method).side_effect = lambda *_: released.wait(60) and None
    daemon, lock = make_daemon(silent, DirectoryStore(str(tmp_path))), make_lock()
    daemon._settings.interval = 0.05
    msgspec.structs.force_setattr(daemon._settings.snapshot, "retain", 0)
    leading = asyncio.create_task(daemon._lead(lock))
    async with asyncio.timeout(60):
        while len(os.listdir(tmp_path)) < 5:
            await asyncio.sleep(0.01)
    status, output = daemon._registration.report.call_args.args
    assert status == "critical" and f"silent: {task} has not finished" in output
    assert getattr(silent, method).call_count == 1
    lock.lost.set()
    await leading
    released.set()
    await asyncio.gather(*(job.task for job in daemon._jobs.values()))
    assert {(tmp_path / name).read_bytes() for name in os.listdir(tmp_path)} == {b"snapshot"}
