import pytest

from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.monitoring.subjects import DataPlane, PlaneKind, Subject
from mesh.envoy.retention.excess import describe_opaque
from model.structs.catalog import NodeService

OLD, NEW = {"public": describe_opaque("old")}, {"public": describe_opaque("new")}


class Link:
    def __init__(self, rules):
        self.rules, self.closed = rules, {}

    def list_rules(self):
        return self.rules

    def close_listeners(self, ports):
        self.closed = ports


@pytest.mark.parametrize(
    ("held", "presented", "stays_closed"),
    [(OLD, OLD, True), (OLD, {}, True), (OLD, None, True), ({}, {}, True), (OLD, NEW, False), ({}, NEW, False)],
)
def test_a_listener_that_another_server_has_updated_is_not_closed_for_its_earlier_rules(held, presented, stays_closed):
    record = ProxyRecord("client", "", Subject(NodeService(id="db-proxy")), DataPlane(PlaneKind.ENVOY), 0.0)
    record.held, record.closed, record.excess_since = held, {"public": 20000}, 1.0
    record.attach(link := Link(presented))
    assert link.closed == ({"public": 20000} if stays_closed else {})
    assert (record.excess_since is not None) == stays_closed
