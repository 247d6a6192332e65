"""Walks every combination of the tables, and checks the promises that they have to keep."""

from itertools import product

import pytest

from agent.proxies.states import (
    FEEDS,
    GRACE_PERIOD,
    Access,
    Action,
    Delivery,
    Feed,
    ProxyCondition,
    Registered,
    Standing,
    choose_action,
    find_standing,
    find_state,
)
from model.structs.proxy_status import SyncState

FACTS = list(product(Registered, Access, (False, True)))
LINKS = list(product(Standing, Delivery))
FOLLOWED = {(Standing.SERVED, item) for item in (Delivery.ACKNOWLEDGED, Delivery.UNDER_WAY, Delivery.REJECTED)}
"""Those in which a denial is on its way to the proxy."""


def test_every_standing_occurs_and_has_a_feed():
    assert {find_standing(*facts) for facts in FACTS} == set(Standing) == FEEDS.keys()


@pytest.mark.parametrize(("registered", "access", "has_lost_namespace"), FACTS)
def test_a_proxy_gets_only_what_its_token_and_registration_allow(registered, access, has_lost_namespace):
    feed = FEEDS[find_standing(registered, access, has_lost_namespace)]
    if has_lost_namespace:
        assert feed is Feed.REMOVAL
    elif access is Access.REFUSED or registered in (Registered.NO, Registered.WITHOUT_DEFAULTS):
        assert feed is Feed.NOTHING
    else:
        assert feed is (Feed.EVERYTHING if access is Access.GRANTED else Feed.OWN_REPLIES)


@pytest.mark.parametrize(("standing", "delivery"), LINKS)
def test_only_a_proxy_that_gets_and_acknowledges_everything_is_current(standing, delivery):
    is_current = standing in (Standing.SERVED, Standing.DRAINING) and delivery is Delivery.ACKNOWLEDGED
    assert (find_state(standing, delivery) is SyncState.CURRENT) == is_current


@pytest.mark.parametrize(("standing", "delivery"), LINKS)
@pytest.mark.parametrize("seconds", [None, 0.0, GRACE_PERIOD - 0.1])
def test_nothing_closes_without_a_lasting_denial(standing, delivery, seconds):
    expected = Action.SERVE if (standing, delivery) in FOLLOWED else Action.KEEP
    assert choose_action(ProxyCondition(standing, delivery, seconds)) is expected


@pytest.mark.parametrize(("standing", "delivery"), LINKS)
def test_a_lasting_denial_closes_a_proxy_that_is_not_being_updated(standing, delivery):
    first, later = (choose_action(ProxyCondition(standing, delivery, item)) for item in (GRACE_PERIOD, 3600.0))
    if (standing, delivery) in FOLLOWED:
        assert first is later is Action.SERVE
    else:
        assert (first, later) == (Action.DIVERT if delivery is Delivery.NO_CONNECTION else Action.CLOSE, Action.DIVERT)
