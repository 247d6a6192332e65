"""`exec`: jobs are parsed or rejected."""

import asyncio
import base64
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent import remote_exec
from agent.remote_exec import InvalidJob, Job, parse_announcement, parse_job, read_chunks


@pytest.mark.parametrize(
    ("body", "job"),
    [
        ({"Command": "uptime", "Args": None, "Wait": 5}, Job(["/bin/sh", "-c", "uptime"], heartbeat=0.1)),
        ({"Command": "", "Args": ["ls", "-l"]}, Job(["ls", "-l"])),
        ({"Script": base64.b64encode(b"echo 1\n").decode()}, Job([], b"echo 1\n")),
    ],
)
def test_valid_jobs_are_parsed(body: dict[str, Any], job: Job, monkeypatch) -> None:
    monkeypatch.setenv("SHELL", "/usr/sbin/nologin")
    assert parse_job(json.dumps(body).encode()) == job


@pytest.mark.parametrize(
    "raw", [b"", b"[]", b"{}", b'{"Args": "ls"}', b'{"Args": [1]}', b'{"Script": "?"}', b'{"Command": "a\\u0000b"}']
)
def test_invalid_jobs_are_rejected(raw: bytes) -> None:
    with pytest.raises(InvalidJob):
        parse_job(raw)


@given(st.binary(max_size=80))
def test_hostile_events_and_jobs_are_only_refused(raw: bytes) -> None:
    for parse in (parse_job, parse_announcement):
        try:
            parse(raw)
        except InvalidJob:
            continue


async def collected(*pieces: bytes) -> list[bytes]:
    source = asyncio.StreamReader(limit=1 << 22)
    for piece in pieces:
        source.feed_data(piece)
    source.feed_eof()
    return [chunk async for chunk in read_chunks(source, 60)]


async def test_output_comes_in_pieces_and_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    assert await collected() == []
    assert await collected(b"hello\n") == [b"hello\n"]
    assert b"".join(await collected(b"x" * 10_000)) == b"x" * 10_000
    monkeypatch.setattr(remote_exec, "MAX_OUTPUT", 10_000)
    pieces = await collected(b"x" * 50_000)
    assert b"".join(pieces) == b"x" * 10_000 + b"\n(further output was dropped)\n"
    assert all(len(piece) < 2 * remote_exec.CHUNK_SIZE for piece in pieces)


async def test_a_silent_command_shows_that_it_still_runs() -> None:
    source = asyncio.StreamReader()
    stream = read_chunks(source, 0.01)
    assert await anext(stream) == b""
    source.feed_data(b"late")
    source.feed_eof()
    assert [chunk async for chunk in stream if chunk] == [b"late"]
