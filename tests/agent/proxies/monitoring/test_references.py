from contextlib import contextmanager, nullcontext
from types import SimpleNamespace

import pytest

from agent.proxies.monitoring.references import Reference
from agent.proxies.monitoring.subjects import DataPlane, PlaneKind, Subject
from agent.proxies.states import UNREADABLE_TIMEOUT
from mesh.snapshot.dependencies import Intentions
from model.errors import ACLNotFound, PermissionDenied
from model.structs.catalog import NodeService


class RefusingSnapshots:
    def __init__(self, errors):
        self.errors = errors

    @contextmanager
    def track_stand_in(self, stand_in, on_change, reads_http):
        followed = SimpleNamespace(source=SimpleNamespace(error=self.errors[stand_in.token]))
        yield SimpleNamespace(snapshot=None, follower=SimpleNamespace(sources={Intentions("db", "dc1"): followed}))


@pytest.mark.parametrize(("agent_error", "rules"), [(PermissionDenied("no right"), {}), (ACLNotFound(), None)])
def test_rules_that_an_agent_may_never_read_admit_nobody_but_a_lost_token_is_an_outage(agent_error, rules):
    errors = {"registration": ACLNotFound(), "agent": agent_error, "": PermissionDenied("no right")}
    subject = Subject(NodeService(id="db-proxy"))
    reference = Reference(RefusingSnapshots(errors), subject, DataPlane(PlaneKind.ENVOY), "", (), {})
    results = [reference.read(list(errors), "agent", second) for second in range(1, int(UNREADABLE_TIMEOUT) + 60)]
    assert results[: int(UNREADABLE_TIMEOUT)] == [None] * int(UNREADABLE_TIMEOUT)
    assert results[-50:] == [rules] * 50


def test_rules_stay_known_while_each_snapshot_is_outdated_before_a_thread_has_translated_it(monkeypatch):
    handle, started = SimpleNamespace(snapshot=None, follower=SimpleNamespace(sources={})), set()

    def describe_in_thread(self, snapshot):
        is_done = snapshot in started
        started.add(snapshot)
        return {"public": snapshot} if is_done else None

    monkeypatch.setattr(Reference, "_describe", describe_in_thread)
    snapshots = SimpleNamespace(track_stand_in=lambda *_: nullcontext(handle))
    reference = Reference(snapshots, Subject(NodeService(id="db-proxy")), DataPlane(PlaneKind.ENVOY), "", (), {})
    results = []
    for second in range(1, 7):
        handle.snapshot = second
        results.append(reference.read(["agent"], "agent", second))
    assert [rules and rules["public"] for rules in results] == [None, 1, 1, 3, 3, 5]
