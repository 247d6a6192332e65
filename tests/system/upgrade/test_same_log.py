"""A log keeps its meaning: later versions reject the same commands as a release did, and reach the same state.

While a cluster is upgraded, servers of two versions apply the same log, and afterwards it is read again.
LICTOR_UPGRADE_FROM names a checkout of a release, LICTOR_UPGRADE_RELEASE its commit, LICTOR_LOGS how many further logs
are tried with it (1000).
"""

import gzip
import io
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import msgspec
import pytest

from model.commands import CommandType
from model.structs.operator import ServiceVirtualIP
from server.fsm import load_records
from server.state.store import Store
from tests.system.upgrade.random_log import LOGS, VERSIONS, random_log, replayed
from tests.system.upgrade.replay import replay

*EARLIER, LATEST = VERSIONS
OLDER = os.environ.get("LICTOR_UPGRADE_FROM", "")


def rows(state: bytes) -> Iterator[tuple[CommandType, Any]]:
    """What a snapshot holds, without what later versions add to it or number differently."""
    store = Store()
    load_records(store, io.BytesIO(state))
    for part in store.parts:
        for record in part.records():
            for row in record.rows():
                if record.kind == CommandType.CONFIG_ENTRY and hasattr(row, "hash"):
                    row = msgspec.structs.replace(row, hash=0)
                elif isinstance(row, ServiceVirtualIP):
                    row = msgspec.structs.replace(row, create_index=0, modify_index=0)
                yield record.kind, row


def check(log: list[bytes], refused: list[int], state: bytes) -> None:
    """Replay a log and compare."""
    refused_now, state_now = replay(log)
    assert refused_now == refused
    assert list(rows(state_now)) == list(rows(state))


@pytest.mark.parametrize("release", [*EARLIER, pytest.param(LATEST, marks=pytest.mark.smoke)])
def test_logs_of_releases_replay_to_the_same_state(release: str) -> None:
    kept = msgpack.unpackb(gzip.decompress((LOGS / f"{release}.msgpack.gz").read_bytes()))
    assert any(refused for _, refused, _ in kept)
    for log, refused, state in kept:
        check(log, refused, state)


@pytest.mark.skipif(not OLDER, reason="needs a checkout of a release in LICTOR_UPGRADE_FROM")
def test_further_random_logs_replay_to_the_same_state() -> None:
    release = os.environ["LICTOR_UPGRADE_RELEASE"]
    logs = [list(random_log(seed, release)) for seed in range(1000, 1000 + int(os.environ.get("LICTOR_LOGS", "1000")))]
    for log, (refused, state) in zip(logs, replayed(Path(OLDER), logs), strict=True):
        check(log, refused, state)
