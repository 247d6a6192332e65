"""The CPU time of a client agent that runs 500 checks of one kind, compared with Consul over the same period.

Each check belongs to a service, passes, and runs every ten seconds on a new connection. HTTPS verifies a certificate
with a P-256 key. The checked servers run in this process.
"""

import asyncio
import contextlib
import tempfile
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

from aiohttp import web

from benchmarks.http import BELOW, put
from benchmarks.support.clusters import ConsulCluster, LictorCluster, running
from benchmarks.support.measure import Figure, precise_cpu_seconds
from tests.agent.checks.counterparts import certificate_for_loopback, grpc_server, http_server, server_context

CHECKS = 500
INTERVAL = 10
SETTLE_SECONDS = INTERVAL + 5
"""Until each check has run, and its status is in the catalog."""
KINDS = ("HTTP", "HTTPS", "TCP", "gRPC")


async def _respond(request: web.Request) -> web.Response:
    return web.json_response({"status": "ok"})


def _register(cluster: LictorCluster, check: dict[str, str]) -> None:
    for number in range(CHECKS):
        service = {"Name": f"s{number}", "Port": 80, "Check": {**check, "Interval": f"{INTERVAL}s"}}
        put(cluster.http[1], "/v1/agent/service/register", service)


def _list_problems(cluster: LictorCluster) -> list[str]:
    """Return the outputs of the checks that do not pass."""
    checks = cluster.json(1, "/v1/agent/checks").values()
    return [f"{cluster.label}: {check['Output']}" for check in checks if check["Status"] != "passing"]


def measure(kind: str, check: dict[str, str], seconds: float, settings: dict[str, Any]) -> Figure:
    """Return the CPU milliseconds for each second, in new clusters."""
    with contextlib.ExitStack() as stack:
        programs = [LictorCluster, ConsulCluster] if ConsulCluster.installed() else [LictorCluster]
        clusters = [stack.enter_context(running(program(1, 1, **settings))) for program in programs]
        for cluster in clusters:
            _register(cluster, check)
        time.sleep(SETTLE_SECONDS)
        began, before = time.monotonic(), [precise_cpu_seconds(cluster.pid(1)) for cluster in clusters]
        time.sleep(seconds)
        after, elapsed = [precise_cpu_seconds(cluster.pid(1)) for cluster in clusters], time.monotonic() - began
        for cluster in clusters:
            if problems := _list_problems(cluster):
                raise RuntimeError(f"{len(problems)} {kind} checks do not pass: {problems[0]}")
    ours, *theirs = ((end - start) / elapsed * 1e3 for start, end in zip(before, after, strict=True))
    other, label = (theirs[0], clusters[1].label) if theirs else (None, "")
    return Figure(f"{CHECKS} {kind} checks, CPU for each second", ours, "ms", other, label, BELOW)


async def run(full: bool) -> list[Figure]:
    """Return the results over two intervals, or with `full` over six."""
    return await table(INTERVAL * (6 if full else 2))


async def table(seconds: float, kinds: Collection[str] = KINDS) -> list[Figure]:
    """Return a row for each kind of check."""
    async with contextlib.AsyncExitStack() as stack:
        files = certificate_for_loopback(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lictor-bench-"))))
        plain_url = await stack.enter_async_context(http_server(_respond))
        secure_url = await stack.enter_async_context(http_server(_respond, server_context(files)))
        checks = {
            "HTTP": {"HTTP": f"{plain_url}/health"},
            "HTTPS": {"HTTP": f"{secure_url}/health", "TLSServerName": "localhost"},
            "TCP": {"TCP": plain_url.removeprefix("http://")},
            "gRPC": {"GRPC": await stack.enter_async_context(grpc_server({"": "SERVING"}))},
        }
        trust = {"enable_agent_tls_for_checks": True, "tls": {"defaults": {"ca_file": str(files.certificate)}}}
        return [
            await asyncio.to_thread(measure, kind, checks[kind], seconds, trust if kind == "HTTPS" else {})
            for kind in kinds
        ]
