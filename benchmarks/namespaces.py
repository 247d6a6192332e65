"""The cost of namespaces: the rows of `quick` among 1,000 of them, the memory of an empty one, and a large deletion."""

import asyncio
import base64
import json
import time
from typing import Any

from benchmarks import http, quick
from benchmarks.support.clusters import LictorCluster, request, running
from benchmarks.support.measure import Figure, resident_bytes

NAMESPACES = 1000
KEYS = 100_000
_BATCH = 128
_TOKEN = "00000000-0000-0000-0000-00000000aaaa"


def _put(cluster: LictorCluster, path: str, body: Any) -> None:
    status, text = request(cluster.http[0], "PUT", path, json.dumps(body).encode())
    if status != 200:
        raise RuntimeError(f"PUT {path}: {status} {text!r}")


def _create(cluster: LictorCluster, numbers: range) -> None:
    for number in numbers:
        _put(cluster, "/v1/namespace", {"Name": f"team-{number}"})


def _populate(cluster: LictorCluster) -> None:
    """Create the namespaces, each with a key and an instance."""
    _create(cluster, range(NAMESPACES))
    for number in range(NAMESPACES):
        instance = {"Node": f"host-{number // 100}", "Address": "10.0.0.1", "Service": {"Service": "web"}}
        _put(cluster, f"/v1/catalog/register?ns=team-{number}", instance)
        _put(cluster, f"/v1/kv/bench?ns=team-{number}", number)


def _measure_memory() -> Figure:
    """Return the memory of a namespace with its policy and its commands in the log."""
    acl = {"enabled": True, "tokens": {"initial_management": _TOKEN, "default": _TOKEN}}
    with running(LictorCluster(1, 0, acl=acl)) as cluster:
        _create(cluster, range(100))
        before = resident_bytes(cluster.pid(0))
        _create(cluster, range(100, 100 + NAMESPACES))
        return Figure(
            "an empty namespace", (resident_bytes(cluster.pid(0)) - before) / NAMESPACES / 1000, "kB", goal="10"
        )


def _longest_read(cluster: LictorCluster, path: str, seconds: float) -> tuple[float, float]:
    """Read a path until it is gone or the time is up; return the longest wait in milliseconds, and the seconds."""
    began, longest, status = time.perf_counter(), 0.0, 200
    while status == 200 and (started := time.perf_counter()) < began + seconds:
        status, _ = request(cluster.http[0], "GET", path)
        longest = max(longest, time.perf_counter() - started)
        time.sleep(0.001)
    return longest * 1000, time.perf_counter() - began


def _measure_deletion() -> list[Figure]:
    with running(LictorCluster(1, 0, **http.LIMITS)) as cluster:
        _create(cluster, range(1))
        value = base64.b64encode(b"x" * 100).decode()
        for start in range(0, KEYS, _BATCH):
            keys = range(start, min(start + _BATCH, KEYS))
            _put(cluster, "/v1/txn?ns=team-0", [{"KV": {"Verb": "set", "Key": f"k{n}", "Value": value}} for n in keys])
        at_rest, _ = _longest_read(cluster, "/v1/namespace/team-0", 2)
        request(cluster.http[0], "DELETE", "/v1/namespace/team-0")
        longest, seconds = _longest_read(cluster, "/v1/namespace/team-0", 120)
        return [
            Figure(f"deleting one with {KEYS:,} keys", seconds, "s"),
            Figure("the longest read meanwhile", longest, "ms", at_rest, "at rest", "50"),
        ]


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs three times as many rounds."""
    figures = [await asyncio.to_thread(_measure_memory), *await asyncio.to_thread(_measure_deletion)]
    return figures + await quick.run(full, _populate)
