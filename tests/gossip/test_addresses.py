"""Member addresses, connection errors, and log lines about unknown senders."""

from __future__ import annotations

import asyncio
import errno

import pytest

from gossip.addresses import describe_error, resolve, split_target
from gossip.interface import Notice
from gossip.notices import MAX_SUBJECTS, REPEAT_INTERVAL, NoticeThrottle


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("10.0.0.1", ("10.0.0.1", 8301)),
        ("10.0.0.1:9", ("10.0.0.1", 9)),
        ("name/10.0.0.1:9", ("10.0.0.1", 9)),
        ("one.dc1/[::1]:9", ("::1", 9)),
        ("[::1]", ("::1", 8301)),
        ("::1", ("::1", 8301)),
        ("host:99999", ("host:99999", 8301)),
        ("host:x", ("host:x", 8301)),
        ("", ("", 8301)),
    ],
)
def test_targets_are_split_into_host_and_port(text: str, wanted: tuple[str, int]) -> None:
    assert split_target(text, 8301) == wanted


async def test_invalid_names_are_rejected() -> None:
    assert await resolve("127.0.0.1:5", 1) == [("127.0.0.1", 5)]
    for text in ("", "a..b", "x" * 300):
        with pytest.raises(OSError, match="lookup"):
            await resolve(text, 1)


def test_connection_errors_use_gos_wording() -> None:
    there = ("10.0.0.1", 8301)
    refused = ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed")
    assert describe_error(refused, there) == "dial tcp 10.0.0.1:8301: connect: connection refused"
    assert describe_error(TimeoutError(), there) == "dial tcp 10.0.0.1:8301: i/o timeout"
    assert describe_error(asyncio.IncompleteReadError(b"", None), there) == "EOF"
    assert describe_error(ValueError("merge refused"), there) == "merge refused"


def test_unknown_senders_cannot_flood_the_log() -> None:
    said: list[str] = []
    notices = NoticeThrottle(said.append)
    for _ in range(50):
        notices.report(Notice("knock", "a"), 1.0)
    notices.report(Notice("knock", "b"), 1.0)
    assert said == ["memberlist: knock"] * 2
    notices.report(Notice("knock", "a"), 1.0 + REPEAT_INTERVAL)
    assert len(said) == 3
    for number in range(10 * MAX_SUBJECTS):
        notices.report(Notice("knock", f"n{number}"), 2.0 + REPEAT_INTERVAL)
    assert len(said) <= 3 + MAX_SUBJECTS
