import pytest

from agent.proxies.monitoring.links import observe_refusal
from agent.proxies.monitoring.records import ProxyRecord, combine_statuses
from agent.proxies.monitoring.subjects import DataPlane, PlaneKind, Subject
from mesh.envoy.retention.excess import describe_opaque
from model.structs.catalog import NodeService
from model.structs.proxy_status import ProxyStatus

OLD, NEW = {"public": describe_opaque("old")}, {"public": describe_opaque("new")}


class Link:
    handles = ()

    def __init__(self, rules):
        self.rules, self.closed = rules, {}

    def list_rules(self):
        return self.rules

    def close_listeners(self, ports):
        self.closed = ports


def closed_record(held):
    record = ProxyRecord("client", "", Subject(NodeService(id="db-proxy")), DataPlane(PlaneKind.ENVOY), 0.0)
    record.held, record.closed, record.excess_since = held, {"public": 20000}, 1.0
    record.status = ProxyStatus(state="disconnected", is_diverted=True)
    return record


@pytest.mark.parametrize(
    ("held", "presented", "stays_closed"),
    [(OLD, OLD, True), (OLD, {}, True), (OLD, None, True), ({}, {}, True), (OLD, NEW, False), ({}, NEW, False)],
)
def test_a_listener_that_another_server_has_updated_is_not_closed_for_its_earlier_rules(held, presented, stays_closed):
    record = closed_record(held)
    record.attach(link := Link(presented))
    assert link.closed == ({"public": 20000} if stays_closed else {})
    assert (record.excess_since is not None) == stays_closed
    assert record.status.is_diverted == stays_closed


def test_the_same_holds_if_envoy_presents_its_listeners_only_after_it_has_been_linked():
    record = closed_record(OLD)
    record.attach(link := Link(None))
    assert record.is_in_review
    link.rules = NEW
    record.read_rules()
    assert not (record.is_in_review or link.closed or record.status.is_diverted) and record.excess_since is None


def test_an_excess_that_has_closed_nothing_yet_is_forgotten_too():
    record = closed_record(OLD)
    record.closed = {}
    record.attach(Link(NEW))
    assert record.excess_since is None


@pytest.mark.parametrize(("held", "stays_closed"), [(OLD, False), ({}, True)])
def test_a_removal_that_was_never_delivered_is_dropped_once_the_caller_is_allowed_again(held, stays_closed):
    record = closed_record(held)
    record.act(observe_refusal("ACL not found"), record.compare(OLD, 30.0), 30.0)
    assert bool(record.closed) == stays_closed


def record_with(is_linked=True, has_outlived_successor=False, **status):
    record = ProxyRecord("client", "", Subject(NodeService(id="db-proxy")), DataPlane(PlaneKind.ENVOY), 0.0)
    record.links = [Link(OLD)] if is_linked else []
    record.has_outlived_successor, record.status = has_outlived_successor, ProxyStatus(**status)
    return record


@pytest.mark.parametrize(
    ("second", "state", "index"),
    [
        (record_with(state="current", index=7), "current", 7),
        (record_with(state="behind"), "behind", 9),
        (record_with(state="rejecting"), "rejecting", 9),
        (record_with(False, state="disconnected"), "current", 9),
        (record_with(False, True, state="disconnected"), "behind", 9),
        (record_with(False, True, state="disconnected", is_diverted=True, admits_denied=True), "behind", 9),
        (record_with(False, True, state="disconnected", is_diverted=True, closed_ports=[20000]), "behind", 9),
    ],
)
def test_a_registration_is_current_only_if_every_process_is(second, state, index):
    _, status = combine_statuses([record_with(state="current", index=9), second])
    assert (status.state, status.index) == (state, index)


@pytest.mark.parametrize(("node", "stays_closed"), [("", True), ("k1", False)])
def test_a_refused_proxy_with_other_rules_is_a_second_process_unless_it_can_reach_other_servers(node, stays_closed):
    record = closed_record(OLD)
    record.subject, record.refusal = Subject(record.subject.service, node), observe_refusal("ACL not found")
    record.attach(link := Link(NEW))
    assert (bool(link.closed), record.excess_since is not None) == (stays_closed, stays_closed)
