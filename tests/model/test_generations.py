"""Which generation of a datacenter an agent follows."""

import pytest

from model.generations import Generation, KnownGenerations, create_generation, parse_generation

ORIGINAL, COPY, PROMOTED, LATER = Generation(), Generation(5, True), Generation(5), Generation(9)


@pytest.mark.parametrize(
    ("own", "theirs", "for_client", "for_server"),
    [
        (ORIGINAL, None, "", ""),
        (ORIGINAL, ORIGINAL, "", ""),
        (ORIGINAL, COPY, "nobody follows", "nobody follows"),
        (ORIGINAL, PROMOTED, "", "has replaced this server's"),
        (COPY, ORIGINAL, "belongs to the original", "belongs to the original"),
        (COPY, PROMOTED, "", ""),
        (PROMOTED, COPY, "", ""),
        (LATER, PROMOTED, "has replaced", "has replaced"),
        (None, COPY, "", ""),
    ],
)
def test_refusals_in_the_own_datacenter(own, theirs, for_client, for_server):
    for is_server, expected in ((False, for_client), (True, for_server)):
        known = KnownGenerations("dc1", is_server, {"dc1": own} if own else {})
        refusal = known.explain_refusal("DC1", theirs)
        assert expected in refusal and bool(refusal) == bool(expected)


def test_a_client_only_moves_forward_and_never_to_a_copy():
    known, seen = KnownGenerations("dc1", False, {"dc1": ORIGINAL}), []
    known.on_change.append(lambda: seen.append(known.own))
    for generation in (COPY, None, PROMOTED, COPY, ORIGINAL, LATER, PROMOTED):
        known.follow("dc1", generation)
    assert seen == [PROMOTED, LATER]


def test_a_server_follows_other_datacenters_but_not_its_own():
    known = KnownGenerations("dc1", True, {"dc1": ORIGINAL})
    known.follow("dc1", PROMOTED), known.follow("dc2", PROMOTED), known.follow("dc3", COPY)
    assert known.by_datacenter == {"dc1": ORIGINAL, "dc2": PROMOTED}
    known.forget("dc1"), known.forget("dc2")
    assert known.by_datacenter == {"dc1": ORIGINAL}


def test_a_new_generation_is_later_even_if_the_clock_is_behind():
    assert create_generation(10**16, True) == Generation(10**16 + 1, True)


@pytest.mark.parametrize("text", ["", "0", "-1", "01", "5-cop", "5 ", "1" * 18])
def test_other_text_is_no_generation(text):
    assert parse_generation(text) is None
