"""Serf's queries: which members receive and answer them, and key rotation in a running pool."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip import wire
from gossip.core import Core, QueryReceived, SendPacket, Status
from gossip.keyring import Keyring, KeyringError
from gossip.serf import key_queries
from gossip.serf.key_queries import INSTALL, LIST, REMOVE, USE, encode_key
from gossip.serf.queries import Query, matches_filter
from gossip.wire import GossipError
from tests.gossip.network import Network
from tests.gossip.vectors import vectors

A, B = b"a" * 16, b"b" * 32


def ask(network: Network, core: Core, name: str, key: bytes = b"", relay: int = 0) -> Query:
    """Send a query and collect the responses."""
    query = core.start_query(name, key_queries.encode_request(key), relay, network.now, ack=True)
    network.run(5)
    return query


def test_filters_match_as_recorded() -> None:
    recorded = vectors("serf")["filter_match"]
    for case in recorded["cases"]:
        chosen = all(
            matches_filter(bytes.fromhex(one), recorded["self_name"], recorded["tags"]) for one in case["filters"]
        )
        assert chosen is case["passes"], case["name"]


@pytest.mark.parametrize("expression", ["(a+)+$", "(a|a)*b$", "(a*)*c"])
def test_pathological_expressions_finish_quickly(expression: str) -> None:
    rule = b"\x01" + wire.pack({"Expr": expression, "Tag": "role"})
    assert not matches_filter(rule, "n", {"role": "a" * 5000 + "!"})


@pytest.mark.parametrize("expression", ["(", "[z-a]", "a{1001}"])
def test_invalid_expressions_match_no_member(expression: str) -> None:
    assert not matches_filter(b"\x01" + wire.pack({"Expr": expression, "Tag": "role"}), "n", {"role": expression})


@given(st.binary(max_size=60))
def test_garbage_filters_match_no_member(rule: bytes) -> None:
    assert matches_filter(b"\x02" + rule, "n", {}) is False
    assert matches_filter(rule, "n", {}) in (True, False)


def test_a_query_is_handled_and_rebroadcast_once() -> None:
    recorded = vectors("serf")["query_dedup"]
    core = Network().member(recorded["self_name"])
    for step in recorded["steps"]:
        if step["ltime"] < 6 and step["id"] == 3:
            continue  # The recording has a buffer of 4, ours is 512: there it is too old.
        fields = {
            "Filters": [bytes.fromhex(one) for one in step["filters"]] or None,
            "Flags": step["flags"],
            "ID": step["id"],
            "LTime": step["ltime"],
            "Name": "load",
        }
        waiting = len(core.pool.queries)
        assert core.queries.on_query(wire.message(wire.QUERY, fields)) is step["delivered"], step
        assert len(core.pool.queries) - waiting == step["rebroadcast"], step
        assert core.queries.clock == step["query_clock_after"], step


def test_the_default_query_timeout_matches_the_recordings() -> None:
    network = Network()
    for case in vectors("serf")["default_query_timeout"]:
        core = network.member("n")
        object.__setattr__(core.pool.timing, "gossip_interval", case["gossip_interval_ns"] / 1e9)
        core.pool.serf.update({str(number): core.pool.serf["n"] for number in range(1, case["members"])})
        assert core.queries.default_timeout() * 1e9 == pytest.approx(case["timeout_ns"])
        object.__setattr__(core.pool.timing, "gossip_interval", 0.05)


def test_key_messages_match_those_of_real_members() -> None:
    recorded = {case["name"]: bytes.fromhex(case["wire"]) for case in vectors("serf")["messages"]}
    keys = vectors("serf")["live"]["encrypted"]["keys"]
    first, second = bytes.fromhex(keys[0]), bytes.fromhex(keys[1])
    assert key_queries.encode_request(first) == recorded["key_request"]
    assert key_queries.encode_request(b"") == recorded["key_request_list"]
    ring = Keyring([first, second])
    saved: list[list[bytes]] = []

    def answer(name: str, key: bytes = b"") -> bytes:
        return key_queries.handle_query(
            name, key_queries.encode_request(key), ring, lambda keys: saved.append(keys) or "", 700
        )  # type: ignore[func-returns-value]

    assert answer(LIST) == recorded["key_response_list"]
    assert answer(INSTALL, second) == recorded["key_response_ok"]
    assert answer(USE, b"x" * 16) == recorded["key_response_error"]
    assert saved == [[first, second]]


def test_an_oversized_key_list_is_truncated_with_a_notice() -> None:
    ring = Keyring([bytes((number,)) * 32 for number in range(60)])
    body = key_queries.handle_query(LIST, b"", ring, lambda keys: "", 700)
    report = key_queries.build_report(1, {"n": body})
    assert len(body) <= 700 and 5 < len(report.keys) < 20 and not report.error
    assert report.messages == {"n": f"truncated key list response, showing first {len(report.keys)} of 60 keys"}


def test_keys_rotate_without_interrupting_gossip() -> None:
    network = Network(1)
    pool = network.pool("a", "b", "c", "d", keys=(A,))
    steps = ((INSTALL, B), (USE, B), (REMOVE, A))
    for number, (name, key) in enumerate(steps):
        query = ask(network, pool[number % 4], name, key)
        report = key_queries.build_report(4, query.responses)
        assert not report.error and query.acks == {"a", "b", "c", "d"}, report
        pool[0].fire(f"after-{number}", b"", False)
        network.run(3)
        heard = [one.name for one in network.others if type(one).__name__ == "UserEvent"]
        assert heard.count(f"after-{number}") == 4
    report = key_queries.build_report(4, ask(network, pool[3], LIST).responses)
    assert report.keys == report.primary_keys == {encode_key(B): 4}
    network.run(20)
    assert all(member.status is Status.ALIVE for core in pool for member in core.members())
    assert sum(core.counters.undecipherable for core in pool) == 0


def test_errors_are_counted_by_member() -> None:
    network = Network(2)
    pool = network.pool("a", "b", "c", keys=(A,))
    report = key_queries.build_report(3, ask(network, pool[0], INSTALL, b"short").responses)
    assert report.messages == dict.fromkeys(("a", "b", "c"), "key size must be 16, 24 or 32 bytes")
    pool[2].settings.envelope.keyring.install(B)  # type: ignore[union-attr]
    report = key_queries.build_report(3, ask(network, pool[0], USE, B).responses)
    assert report.error == "2/3 nodes reported failure"
    assert report.messages == dict.fromkeys(("a", "b"), "Requested key is not in the keyring")
    report = key_queries.build_report(3, ask(network, pool[0], REMOVE, A).responses)  # Nobody can read c any more.
    assert report.messages == dict.fromkeys(("a", "b"), "Removing the primary key is not allowed")


def test_every_member_reports_that_encryption_is_off() -> None:
    network = Network(3)
    pool = network.pool("a", "b")
    for name, text in ((LIST, key_queries.NO_KEYS), (INSTALL, key_queries.NO_KEYRING)):
        report = key_queries.build_report(2, ask(network, pool[0], name, A).responses)
        assert report.messages == dict.fromkeys(("a", "b"), text) and report.error == "2/2 nodes reported failure"


def test_a_member_reports_that_it_cannot_store_its_keys() -> None:
    network = Network(4)
    a = network.member("a", A)
    b = network.member("b", A, save_keys=lambda keys: "disk full")
    network.exchange(b, a)
    network.run(3)
    report = key_queries.build_report(2, ask(network, a, INSTALL, B).responses)
    assert report.error == "1/2 nodes reported failure" and report.messages == {"b": "disk full"}


def test_an_unresponsive_member_is_counted_as_missing() -> None:
    network = Network(5)
    pool = network.pool("a", "b", "c", keys=(A,))
    network.lost = lambda sender, to: "10.0.0.3" in (sender[0], to[0])
    query = pool[0].start_query(LIST, key_queries.encode_request(b""), 0, network.now)
    network.run(3)
    assert key_queries.build_report(3, query.responses).error == "2/3 nodes reported success"


def test_responses_are_relayed_when_the_direct_path_fails() -> None:
    network = Network(6)
    pool = network.pool("a", "b", "c", "d", keys=(A,))
    # What d sends to a directly is lost; what others pass on is not.
    network.lost = lambda sender, to: (sender[0], to[0]) == ("10.0.0.4", "10.0.0.1")
    without = pool[0].start_query(LIST, key_queries.encode_request(b""), 0, network.now)
    network.run(1.5)
    relayed = pool[0].start_query(LIST, key_queries.encode_request(b""), 3, network.now)
    network.run(1.5)
    assert set(without.responses) == {"a", "b", "c"} and set(relayed.responses) == {"a", "b", "c", "d"}


def test_only_responses_to_members_are_relayed() -> None:
    core = Network().member("a")
    header = {"DestAddr": {"IP": bytes((10, 0, 0, 9)), "Port": 8301, "Zone": ""}, "DestName": "x"}
    response = wire.message(wire.QUERY_RESPONSE, {"From": "b", "ID": 1, "LTime": 1})
    core.queries.on_relay(wire.message(wire.RELAY, header) + response)
    assert not core.outbox
    with pytest.raises(GossipError, match="only query responses"):
        core.queries.on_relay(wire.message(wire.RELAY, header) + b"\x00\x80")


def test_a_non_member_cannot_respond() -> None:
    core = Network().member("a")
    query = core.start_query("load", b"", 0, 0.0)
    for fields in ({"ID": query.number, "LTime": query.ltime + 1}, {"ID": query.number ^ 1, "LTime": query.ltime}):
        core.queries.on_response({"From": "b", "Payload": b"x", **fields})
    assert query.responses == {}
    for text in ("first", "second"):
        core.queries.on_response({"From": "b", "Payload": text, "ID": query.number, "LTime": query.ltime})
    assert query.responses == {"b": b"first"}


def test_conflict_query_returns_the_names_owner() -> None:
    recorded = {case["name"]: case for case in vectors("serf")["messages"]}
    core = Network().member("a")
    assert core.queries._find_claimant("nobody") == bytes.fromhex(recorded["conflict_response_unknown"]["wire"])
    assert core.queries._find_claimant("a") is None
    network = Network()
    a, _ = network.pool("a", "b")
    fields: dict[str, Any] = wire.unpack((a.queries._find_claimant("b") or b"")[1:])
    assert sorted(fields) == sorted(recorded["conflict_response"]["fields"])
    assert (fields["Name"], fields["Status"], fields["Tags"]["id"]) == ("b", 1, "b")


@pytest.mark.parametrize(
    ("text", "place"),
    [("short", 4), ("a b=", 1), ("é", 0), ("abcde", 4)],
)
def test_invalid_base64_keys_are_rejected_with_the_position(text: str, place: int) -> None:
    with pytest.raises(KeyringError, match=f"illegal base64 data at input byte {place}"):
        key_queries.decode_key(text)


@given(st.binary(max_size=120))
def test_garbage_in_answers_counts_as_failure(payload: bytes) -> None:
    report = key_queries.build_report(1, {"b": payload})
    assert report.responded == 1
    if payload[:1] != b"\x08":
        assert report.failed == 1 and report.error == "1/1 nodes reported failure"


def test_queries_from_others_reach_the_matching_members() -> None:
    network = Network()
    a, *_ = network.pool("a", "b", "c")

    def ask_members(*members: str) -> dict[str, bytes]:
        query = a.start_query("work", b"how much?", 0, network.now, members=members)
        network.run(1)
        return query.responses

    assert ask_members("b", "a") == {"a": b"a", "b": b"b"}
    assert ask_members("c") == {"c": b"c"}
    assert ask_members("nobody") == {}
    payloads = [event.payload for event in network.others if isinstance(event, QueryReceived)]
    assert payloads == [b"how much?"] * 3


def test_no_response_is_sent_to_a_non_member_address() -> None:
    network = Network()
    a, _ = network.pool("a", "b")
    sent = len(a.outbox)
    fields = {"Addr": b"\x0a\x09\x09\x09", "Port": 53, "ID": 1, "LTime": 9, "Name": "work", "SourceNode": "nobody"}
    a.respond(QueryReceived("work", b"", fields), b"large")
    assert len(a.outbox) == sent
    a.respond(QueryReceived("work", b"", {**fields, "SourceNode": "b"}), b"large")
    (packet,) = a.outbox[sent:]
    assert isinstance(packet, SendPacket) and packet.address == ("10.0.0.2", 8301)


def test_the_events_of_one_packet_arrive_in_their_order() -> None:
    network = Network(1)
    sender, _ = network.pool("a", "b")
    for name in "123":
        sender.fire(name, b"", False)
    network.run(3)
    assert "".join(one.name for one in network.others if type(one).__name__ == "UserEvent") == "123123"
