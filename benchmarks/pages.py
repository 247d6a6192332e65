"""The cost of an open UI page to the agent in requests, bytes and CPU time, compared with Consul's UI.

Both show the same page and talk to the same lictor agent, so they differ only in their requests. Consul's UI comes from
a `consul` on the PATH; without one, only lictor's is measured. Needs Chromium and Playwright (`.[test]`).
"""

import asyncio
import json
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from aiohttp import ClientSession, ClientTimeout, web

from benchmarks.support.clusters import Cluster, LictorCluster, eventually, request, running
from benchmarks.support.measure import Figure, precise_cpu_seconds
from tests.support.process import free_ports

SERVICES, INSTANCES = 200, 5
CHANGES = 20
PAUSE = 0.25
"""Seconds between two changes."""
SETTLED = 2.0
"""Seconds without a change after which a page counts as loaded."""
PAGES = {"the list of services": "dc1/services", "a service's instances": "dc1/services/service-000/instances"}
UNITS = ("requests", "kB", "ms of CPU")
FLAGS = ("--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-sync")


def body_of(service: int, instance: int, version: int = 0) -> bytes:
    """Return the body of a registration."""
    name = f"service-{service:03}"
    check = {"CheckID": f"{name}-{instance}", "Name": "answers", "Status": "passing", "ServiceID": f"{name}-{instance}"}
    row = {"ID": f"{name}-{instance}", "Service": name, "Port": 80, "Tags": [f"v{version}"]}
    node = {"Node": f"node-{instance}", "Address": f"10.0.0.{instance + 1}"}
    return json.dumps({**node, "Service": row, "Check": check}).encode()


class CountingProxy:
    """A counting proxy between browser and agent: API requests go to the agent, page requests to `ui`."""

    def __init__(self, agent: int, ui: int) -> None:
        self.requests = self.bytes = 0
        self._agent, self._ui = agent, ui

    @asynccontextmanager
    async def serve(self) -> AsyncIterator[int]:
        """Serve requests on a free port; yields the port."""
        [port] = free_ports(1)
        async with ClientSession(timeout=ClientTimeout(total=None), auto_decompress=False) as self._session:
            runner = web.ServerRunner(web.Server(self._pass_on), shutdown_timeout=0.1)
            await runner.setup()
            await web.TCPSite(runner, "127.0.0.1", port).start()
            try:
                yield port
            finally:
                await runner.cleanup()

    async def _pass_on(self, asked: web.BaseRequest) -> web.StreamResponse:
        counted = asked.path.startswith("/v1/")
        self.requests += counted
        url = f"http://127.0.0.1:{self._agent if counted else self._ui}{asked.raw_path}"
        async with self._session.request(asked.method, url, headers=asked.headers, data=await asked.read()) as answer:
            kept = {name: value for name, value in answer.headers.items() if name != "Transfer-Encoding"}
            response = web.StreamResponse(status=answer.status, headers=kept)
            await response.prepare(asked)
            async for piece in answer.content.iter_any():
                self.bytes += len(piece) * counted
                await response.write(piece)
            return response


@contextmanager
def consuls_ui() -> Iterator[int | None]:
    """Run a Consul to serve its UI; yields the port."""
    if (program := shutil.which("consul")) is None:
        yield None
        return
    port, server, lan, wan = free_ports(4)
    ports = (f"-http-port={port}", f"-server-port={server}", f"-serf-lan-port={lan}", f"-serf-wan-port={wan}")
    unused = ("-dns-port=-1", "-grpc-port=-1", "-grpc-tls-port=-1", "-log-level=err")
    process = subprocess.Popen((program, "agent", "-dev", *ports, *unused), stdout=subprocess.DEVNULL)
    try:
        eventually(lambda: request(port, "GET", "/ui/")[0] == 200, "Consul's UI")
        yield port
    finally:
        process.terminate()
        process.wait(60)


async def change(port: int) -> None:
    """Keep changing an instance that every page shows."""
    for version in range(1, CHANGES + 1):
        await asyncio.to_thread(request, port, "PUT", "/v1/catalog/register", body_of(0, 0, version))
        await asyncio.sleep(PAUSE)


async def costs(browser: Any, cluster: Cluster, pid: int, ui: int, path: str, idle: float) -> list[float]:
    """Return requests, kB and CPU ms for opening a page, then for each change while it is open.

    `idle` is the CPU time in seconds that the changes take with no page open.
    """
    between = CountingProxy(cluster.http[0], ui)
    async with between.serve() as port:
        context = await browser.new_context()
        page = await context.new_page()
        found = []
        began = precise_cpu_seconds(pid)
        await page.goto(f"http://127.0.0.1:{port}/ui/{path}")
        await page.get_by_text("service-000").first.wait_for(timeout=120_000)
        await asyncio.sleep(SETTLED)
        found += [between.requests, between.bytes / 1000, (precise_cpu_seconds(pid) - began) * 1000]
        between.requests = between.bytes = 0
        began = precise_cpu_seconds(pid)
        await change(cluster.http[0])
        used = max(0.0, precise_cpu_seconds(pid) - began - idle)
        found += [between.requests / CHANGES, between.bytes / 1000 / CHANGES, used * 1000 / CHANGES]
        await context.close()
    return found


async def run(full: bool) -> list[Figure]:
    from playwright.async_api import async_playwright

    figures = []
    with running(LictorCluster(1, ui_config={"enabled": True})) as cluster, consuls_ui() as theirs:
        agent = cluster.http[0]
        for service in range(SERVICES):
            for instance in range(INSTANCES):
                request(agent, "PUT", "/v1/catalog/register", body_of(service, instance))
        process = cluster.processes[0]
        assert process is not None
        began = precise_cpu_seconds(process.pid)
        await change(agent)
        idle = precise_cpu_seconds(process.pid) - began
        async with async_playwright() as playwright:
            browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=list(FLAGS))
            for name, path in PAGES.items():
                ours = await costs(browser, cluster, process.pid, agent, path, idle)
                other = await costs(browser, cluster, process.pid, theirs, path, idle) if theirs else [None] * len(ours)
                for at, value in enumerate(ours):
                    when = "each change while it is open" if at >= len(UNITS) else "opened"
                    figures.append(Figure(f"{name}, {when}", value, UNITS[at % len(UNITS)], other[at], "Consul's UI"))
            await browser.close()
    return figures
