"""Keyring operations without encryption, and distances between nodes, over HTTP and on the command line."""

from collections.abc import Iterator

import pytest

from tests.support.process import Agent, dev_agent, free_ports

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent"), ports={"serf_wan": free_ports(1)[0]}) as running:
        yield running


def test_every_member_reports_that_there_is_no_keyring(agent: Agent) -> None:
    status, text = agent.request("GET", "/v1/operator/keyring")
    assert status == 500 and text.startswith(b"4 errors occurred:\n\t* WAN error: 1/1 nodes reported failure\n")
    assert b"\t* node1: Keyring is empty (encryption not enabled)\n\n" in text
    status, text = agent.request("GET", "/v1/operator/keyring?local-only=true")
    assert status == 500 and text.startswith(b"2 errors occurred:\n\t* dc1 (LAN) error")
    for method in ("POST", "PUT", "DELETE"):
        status, text = agent.request(method, "/v1/operator/keyring", {"Key": KEY})
        assert status == 500 and b"No keyring to modify" in text


@pytest.mark.parametrize(
    ("method", "query", "text"),
    [
        ("GET", "?relay-factor=6", b"must be in range: [0, 5]"),
        ("GET", "?relay-factor=-1", b"must be in range: [0, 5]"),
        ("GET", "?relay-factor=x", b"Error parsing relay factor"),
        ("GET", "?local-only=perhaps", b"Error parsing local-only"),
        ("PUT", "?local-only=1", b"can only be used with GET"),
    ],
)
def test_invalid_keyring_parameters_return_400(agent: Agent, method: str, query: str, text: bytes) -> None:
    status, answer = agent.request(method, f"/v1/operator/keyring{query}", None if method == "GET" else {"Key": "x"})
    assert status == 400 and text in answer


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("-list",), "gossip is not encrypted"),
        ((f"-install={KEY}",), "No keyring to modify"),
        ((), "Exactly one of"),
        (("-list", "-use=x"), "Exactly one of"),
        (("-list", "-relay-factor=6"), "Relay factor"),
        (("-use=x", "-local-only"), "-local-only"),
    ],
)
def test_failed_keyring_commands_report_the_reason(agent: Agent, words: tuple[str, ...], reason: str) -> None:
    refused = agent.cli("keyring", *words)
    assert refused.returncode == 1 and reason in refused.stderr


def test_rtt_is_estimated_from_lan_or_wan_coordinates(agent: Agent) -> None:
    for name, x in (("east", 0.1), ("west", 0.25)):
        agent.json("PUT", "/v1/catalog/register", {"Node": name, "Address": "10.0.0.1"})
        coordinate = {"Vec": [x, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Height": 1e-5}
        agent.json("PUT", "/v1/coordinate/update", {"Node": name, "Coord": coordinate})
    for name in ("east", "west"):
        agent.until(lambda name=name: agent.json("GET", f"/v1/coordinate/node/{name}"))  # type: ignore[misc]
    shown = agent.cli("rtt", "east", "west")
    assert shown.stdout == "Estimated east <-> west rtt: 150.020 ms (using LAN coordinates)\n"
    shown = agent.cli("rtt", "-wan", "node1.dc1")
    assert shown.stdout.startswith("Estimated node1.dc1 <-> node1.dc1 rtt: 0.020 ms (using WAN")
    for words, reason in (
        ((), "One or two node names"),
        (("east", "nobody"), 'Could not find a coordinate for node "nobody"'),
        (("-wan", "east"), "<node>.<datacenter>"),
        (("-wan", "east.dc9"), "Could not find a coordinate"),
    ):
        refused = agent.cli("rtt", *words)
        assert refused.returncode == 1 and reason in refused.stderr
