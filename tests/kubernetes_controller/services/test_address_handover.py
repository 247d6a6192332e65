"""The steps in which a Pod's address passes to a new main service."""

import pytest

from kubernetes_controller.services.address_handover import AddressHandover
from kubernetes_controller.services.memberships import DRAIN, JOIN_TIMEOUT, OVERLAP, Membership

OLD, NEW, THIRD = (Membership(name, is_main=True) for name in ("old", "new", "third"))


def describe(handover):
    return {item.name: [name for _, name in item.handover] for item in handover.current}


def test_the_earlier_service_keeps_the_address_at_first_and_then_stays_known():
    handover = AddressHandover()
    assert handover.advance([OLD], 0) is None and handover.current == [OLD]
    assert handover.advance([NEW], 1) == JOIN_TIMEOUT and handover.joining == (NEW.key,)
    assert handover.advance([NEW], 10, [NEW.key]) == OVERLAP and not handover.joining
    assert describe(handover) == {"new": ["old", "new"], "old": ["old", "new"]}
    assert [(item.is_main, item.is_ready) for item in handover.current] == [(True, False), (False, False)]
    assert handover.advance([NEW], 10 + OVERLAP) == DRAIN
    assert describe(handover) == {"new": ["new", "old"], "old": ["new", "old"]}
    assert handover.advance([NEW], 10 + OVERLAP + DRAIN) is None and handover.current == [NEW]


def test_the_address_stays_while_the_pod_is_joining_or_changes_again():
    handover = AddressHandover()
    handover.advance([OLD], 0)
    handover.advance([NEW], 1)
    handover.advance([THIRD], 2, [NEW.key])
    assert handover.advance([THIRD], 2 + JOIN_TIMEOUT) == OVERLAP
    assert describe(handover)["third"] == ["old", "third", "new"]


def test_a_pod_that_leaves_the_catalog_keeps_no_service():
    handover = AddressHandover()
    handover.advance([OLD], 0)
    handover.advance([NEW], 1)
    assert handover.advance([], 2) is None and handover.current == []


def inherit(*memberships, handover):
    keys = tuple(("", name) for name in handover)
    return AddressHandover([item._replace(handover=keys) for item in memberships], 100)


def test_a_new_leader_repeats_the_step_that_it_finds():
    earlier = OLD._replace(is_main=False)
    handover = inherit(NEW, earlier, handover=["old", "new"])
    assert handover.advance([NEW], 100) == JOIN_TIMEOUT and handover.joining == (NEW.key,)
    assert describe(handover) == {"new": ["old", "new"], "old": ["old", "new"]}
    handover = inherit(NEW, earlier, handover=["new", "old"])
    assert handover.advance([NEW], 100) == DRAIN
    assert describe(handover) == {"new": ["new", "old"], "old": ["new", "old"]}
    assert handover.advance([NEW], 100 + DRAIN) is None and handover.current == [NEW]


@pytest.mark.parametrize(
    "found",
    [
        [OLD],
        [OLD, NEW._replace(handover=(OLD.key, NEW.key))],
        [OLD._replace(is_main=False, handover=(OLD.key, NEW.key))],
    ],
)
def test_a_new_leader_begins_a_handover_that_the_previous_one_has_not_written_whole(found):
    handover = AddressHandover(found, 100)
    assert handover.advance([NEW], 100) == JOIN_TIMEOUT
    assert describe(handover) == {"new": ["old", "new"], "old": ["old", "new"]}
