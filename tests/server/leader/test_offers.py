"""The steps in which a peer learns of another path to a service."""

import math

from mesh.snapshot.peer_paths import CALLER_DELAY, GATEWAY_DELAY, LAST_CALLER_DELAY
from model.structs.catalog import CheckServiceNode, NodeService, PeeringServiceMeta, ServiceConnect
from server.leader.offers import OfferedPath, OfferHistory

DIRECT = OfferedPath(False, "web"), ["web"], ["svc/web", "gateway"]
RELAYED = OfferedPath(True, "web"), ["web"], ["gateway"]
REDIRECTED = OfferedPath(False, "next"), ["next"], ["svc/next", "gateway"]
RELAYED_TO_NEXT = OfferedPath(True, "next"), ["web", "next"], ["svc/next", "gateway", "gateway/routes"]


def tell(history, offer, now):
    path, names, identities = offer
    connect = ServiceConnect(peer_meta=PeeringServiceMeta(sni=names, spiffe_id=identities))
    (row,) = history.choose(path, [CheckServiceNode(service=NodeService(connect=connect))], now)
    return row.service.connect.peer_meta.sni, row.service.connect.peer_meta.spiffe_id, history.next_deadline


def test_a_new_server_name_is_announced_before_callers_use_it():
    history = OfferHistory()
    assert tell(history, DIRECT, -1) == (*DIRECT[1:], math.inf)
    assert tell(history, REDIRECTED, 0) == (["web", "web", "next"], DIRECT[2], CALLER_DELAY)
    assert tell(history, REDIRECTED, CALLER_DELAY) == (*REDIRECTED[1:], math.inf)


def test_callers_of_further_ports_return_to_the_exported_name_only_after_the_gateways():
    """Until a gateway has the deletion of a redirect, it leads that name to the redirect's target."""
    history = OfferHistory()
    tell(history, RELAYED_TO_NEXT, -1)
    assert tell(history, DIRECT, 0) == (*RELAYED_TO_NEXT[1:], GATEWAY_DELAY)
    assert tell(history, DIRECT, GATEWAY_DELAY) == (*DIRECT[1:], math.inf)


def test_a_second_change_gets_its_own_delay_but_further_ones_hold_nothing_back_for_ever():
    history = OfferHistory()
    tell(history, DIRECT, -1)
    tell(history, RELAYED, 0)
    assert tell(history, REDIRECTED, CALLER_DELAY - 1)[2] == 2 * CALLER_DELAY - 1
    assert tell(history, REDIRECTED, CALLER_DELAY)[1:] == (DIRECT[2], 2 * CALLER_DELAY - 1)
    assert tell(history, RELAYED, 2 * CALLER_DELAY - 2)[1:] == (DIRECT[2], 2 * CALLER_DELAY)
    assert tell(history, REDIRECTED, 2 * CALLER_DELAY) == (*REDIRECTED[1:], math.inf)


def test_callers_accept_a_slow_gateway_for_a_while_after_a_first_router():
    history = OfferHistory()
    tell(history, DIRECT, -1)
    assert tell(history, RELAYED, 0) == (*DIRECT[1:], CALLER_DELAY)
    both = ["gateway", "svc/web", "gateway/moving"]
    assert tell(history, RELAYED, CALLER_DELAY) == (["web"], both, LAST_CALLER_DELAY)
    assert tell(history, RELAYED, LAST_CALLER_DELAY) == (*RELAYED[1:], math.inf)
    assert tell(history, DIRECT, LAST_CALLER_DELAY) == (*DIRECT[1:], math.inf)


def test_a_change_that_is_undone_does_not_shorten_the_next_delay():
    history = OfferHistory()
    for now, offer in enumerate((DIRECT, RELAYED, DIRECT)):
        assert tell(history, offer, now)[:2] == DIRECT[1:]
    assert tell(history, RELAYED, 10) == (*DIRECT[1:], 10 + CALLER_DELAY)
