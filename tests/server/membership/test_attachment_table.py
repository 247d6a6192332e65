"""When the leader fails an agent without gossip, and which of two claims wins."""

import pytest

from gossip.attached_members import compose_member
from gossip.core import Status
from model.errors import DuplicateAgent, RpcError
from model.membership import FAILURE_TIMEOUT, AttachmentClaim, Detachment
from server.membership.attachment_table import MAX_POSTPONEMENT, SURGE, AttachmentTable

ONE, TWO = ("one", 1), ("two", 1)


def describe(name, node_id="", **tags):
    return compose_member(name, node_id or name, "10.0.0.1", "dc1", tags)


class Leader:
    def __init__(self):
        self.now, self.changes, self.reporting = 0.0, [], {ONE, TWO}
        self.table = AttachmentTable(lambda: self.now)
        self.table.on_change = lambda member: self.changes.append((member.name, member.status))

    def attach(self, reporter=ONE, name="a", node_id="", process="p", attempt=1, **fields):
        self.table.begin_report(reporter, True)
        claim = AttachmentClaim(name, node_id or name, process=process, attempt=attempt, **fields)
        return self.table.attach(reporter, claim, describe(name, node_id))

    def wait(self, seconds):
        for _ in range(round(seconds * 2)):
            self.now += 0.5
            for reporter in self.reporting:
                self.table.begin_report(reporter, False)
            self.table.tick(len(self.table))

    def assert_fails_after(self, seconds):
        self.wait(seconds - 0.5)
        assert self.table.find("a").status is Status.ALIVE
        self.wait(0.5)
        assert self.changes[-1] == ("a", Status.FAILED)


@pytest.fixture
def leader():
    return Leader()


def test_the_timeout_begins_with_the_last_heartbeat(leader):
    assert leader.attach()
    leader.wait(100)
    leader.table.detach(Detachment("A", "p", 1, idle=8))
    leader.assert_fails_after(FAILURE_TIMEOUT - 8)
    assert leader.attach(attempt=2) and leader.changes[-1] == ("a", Status.ALIVE)


def test_an_agent_may_be_attached_until_its_stream_is_seen_to_end(leader):
    """A copy of it must not start while it moves to another server, or a new leader has not heard of it."""
    table = leader.table
    assert table.may_be_attached("a")
    table.load(describe("a"))
    table.is_loaded = True
    assert table.may_be_attached("a") and not table.is_held("a") and not table.may_be_attached("b")
    leader.attach()
    table.detach(Detachment("a", "p", 1))
    assert not table.may_be_attached("a")
    leader.attach(attempt=2)
    leader.reporting.remove(ONE)
    leader.wait(5)
    assert table.may_be_attached("a") and not table.is_held("a")
    leader.wait(FAILURE_TIMEOUT)
    assert not table.may_be_attached("a")


def test_the_agents_of_a_lost_server_get_the_whole_timeout(leader):
    leader.attach()
    leader.reporting.remove(ONE)
    leader.assert_fails_after(FAILURE_TIMEOUT + 0.5)
    assert not leader.table.begin_report(ONE, False)


def test_a_new_leader_waits_and_does_not_count_its_own_pause(leader):
    leader.table.load(describe("a"))
    leader.now += 100
    leader.assert_fails_after(FAILURE_TIMEOUT - 0.5)


def test_a_renewal_outlasts_a_later_report_of_silence(leader):
    leader.attach()
    assert leader.table.extend("a")
    leader.table.detach(Detachment("a", "p", 1, idle=8))
    leader.assert_fails_after(FAILURE_TIMEOUT)
    assert not leader.table.extend("a")


def test_late_news_of_an_older_stream_changes_nothing(leader):
    leader.attach(ONE, attempt=1)
    assert not leader.attach(TWO, attempt=2)
    for reporter, attempt in ((("one", 2), 1), (("two", 0), 2)):
        with pytest.raises(RpcError, match="newer stream"):
            leader.attach(reporter, attempt=attempt)
    leader.table.detach(Detachment("a", "p", 1))
    leader.reporting.remove(ONE)
    leader.wait(100)
    assert leader.changes == [("a", Status.ALIVE)]


def test_a_live_agent_keeps_its_name_and_its_id(leader):
    leader.attach()
    with pytest.raises(RpcError, match="the name A belongs to the live node"):
        leader.attach(name="A", node_id="other")
    with pytest.raises(RpcError, match="another live node has the ID"):
        leader.attach(name="b", node_id="a")
    assert not leader.table.leave("a", "copy") and leader.table.force_leave("a", prune=True)
    assert leader.changes == [("a", Status.ALIVE)]
    assert leader.table.leave("a", "p") and leader.attach(name="b", node_id="a")


def test_a_restarted_agent_takes_its_place_but_a_copy_does_not(leader):
    leader.attach()
    with pytest.raises(DuplicateAgent):
        leader.attach(TWO, process="copy")
    leader.table.detach(Detachment("a", "p", 1))
    with pytest.raises(DuplicateAgent):
        leader.attach(TWO, process="copy", is_duplicate=True)
    leader.attach(TWO, process="restarted")
    assert leader.changes == [("a", Status.ALIVE)]


def test_failures_wait_for_a_surge_of_returns_but_not_forever(leader):
    leader.table.load(describe("a"))
    for attempt in range(int(FAILURE_TIMEOUT + MAX_POSTPONEMENT) - 1):
        for number in range(SURGE):
            leader.attach(name=f"n{number}", attempt=attempt)
        leader.wait(1)
    leader.assert_fails_after(1)


def test_a_failed_agent_is_reaped_when_it_has_asked_for_that(leader):
    leader.table.load(describe("a", rc_tm="10s"))
    for seconds, status in ((FAILURE_TIMEOUT + 9, Status.FAILED), (1, Status.NONE)):
        leader.wait(seconds)
        leader.table.reap("a", is_registered=True)
        assert leader.changes[-1] == ("a", status)
    leader.table.reap("a", is_registered=False)
    assert not leader.table


def test_an_agent_that_is_lost_after_a_surge_gets_no_more_time(leader):
    for attempt in (1, 2):
        for name in ("a", *map(str, range(1000))):
            leader.attach(name=name, attempt=attempt)
    leader.wait(5)
    leader.table.detach(Detachment("a", "p", 2))
    leader.assert_fails_after(FAILURE_TIMEOUT)


def test_a_new_leader_of_a_thousand_agents_waits_longer_for_the_first(leader):
    for name in (*map(str, range(999)), "a"):
        leader.table.load(describe(name))
    leader.assert_fails_after(53)
