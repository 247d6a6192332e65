"""The paths of peers across a restart of the agent."""

import time

import pytest

from agent.proxies.saved_paths import FILE, MAX_AGE, SavedPaths
from mesh.peer_targets import PeerShare, PeerTarget
from mesh.snapshot.parts import TrustBundle
from mesh.snapshot.peer_paths import PathHistory, PeerName, PeerPath, PeerPaths
from model.scoped_ids import ScopedID
from model.structs.catalog import ServiceRef
from model.structs.routing import ServiceResolverSubset

PROXY, WEB = (ScopedID("proxy", "shop"), True), ServiceRef("web", "shop")
TARGET = PeerTarget(WEB, (PeerShare(100.0, (ServiceResolverSubset(filter="primary in Service.Tags"),)),))
CURRENT = PeerPath(WEB, False, 6.0, name=PeerName("east", "web.example"), target=TARGET)
KEPT = PeerPath(WEB, False, 20.0, TrustBundle("east.consul", ("root",), "east"), "digest")


@pytest.fixture
def wait(tmp_path, monkeypatch):
    """Saves paths, of which the kept one has 15 seconds left; returns a function that lets time pass."""
    history, clock = PathHistory(), [1000.0]
    monkeypatch.setattr(time, "time", lambda: sum(clock))
    history.record(PeerPaths({CURRENT}, {KEPT}), 100)
    SavedPaths(tmp_path).save({PROXY: history}, 105)
    return clock.append


def test_the_time_without_an_agent_counts_towards_a_deadline(tmp_path, wait):
    wait(5)
    history = SavedPaths(tmp_path).take(PROXY, 0)
    assert [history.list_keepable(now) for now in (9, 10)] == [{WEB: {CURRENT, KEPT}}, {WEB: {CURRENT}}]
    assert not SavedPaths(tmp_path).take(PROXY, 0).list_keepable(0)


@pytest.mark.parametrize("seconds", [-1, MAX_AGE + 1])
def test_paths_of_an_unknown_or_great_age_are_not_kept(tmp_path, wait, seconds):
    wait(seconds)
    assert not SavedPaths(tmp_path).take(PROXY, 0).list_keepable(0)


def test_a_truncated_file_is_reported_and_ignored(tmp_path, wait, caplog):
    (tmp_path / FILE).write_bytes((tmp_path / FILE).read_bytes()[:-9])
    assert not SavedPaths(tmp_path).take(PROXY, 0).list_keepable(0)
    assert FILE in caplog.text


def test_an_agent_that_no_peer_calls_writes_no_file(tmp_path):
    SavedPaths(tmp_path).save({PROXY: PathHistory()}, 0)
    assert not list(tmp_path.iterdir())
