from contextlib import contextmanager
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
