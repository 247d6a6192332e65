"""Real Envoys in a large mesh: some that call each other all the time, and callers in each form, side by side."""

import asyncio
import contextlib
import json
import os
import re
import signal
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

import aiohttp

from agent.proxies.envoy_binary import find_envoy
from benchmarks.sidecars import Processes, answers
from benchmarks.support.clusters import eventually, request
from benchmarks.support.large_mesh import LargeMesh
from benchmarks.support.measure import Figure, alternate, precise_cpu_seconds, resident_bytes
from mesh.envoy.bootstrap.config import FIRST_CALLS_SETTING, SHORT_TAGS_SETTING, Address, compose_bootstrap
from tests.support.process import free_ports

_REDIRECTION = """table ip virtual { chain out { type nat hook output priority -100
    ip daddr 240.0.0.0/4 meta l4proto tcp redirect
}
}"""
"""A call to a virtual address reaches the Envoy whose outbound listener has the dialed port."""
_ALL_SHORT, _FIRST_CALL = "all services, short tags", "loaded on first call"
_FORMS = {
    "all services, all tags": {},
    _ALL_SHORT: {SHORT_TAGS_SETTING: True},
    _FIRST_CALL: {SHORT_TAGS_SETTING: True, FIRST_CALLS_SETTING: True},
}
_BURST = 5
"""Calls to each service in a burst."""


class _Envoy(NamedTuple):
    pid: int
    upstream: int
    outbound: int
    admin: int


def redirect_virtual_addresses() -> None:
    """Set up the calling thread's network namespace, which must be one of its own, for `compare_forms`."""
    subprocess.run(["ip", "route", "add", "240.0.0.0/4", "dev", "lo", "src", "127.0.0.1"], check=True)
    subprocess.run(["nft", "-f", "-"], input=_REDIRECTION, text=True, check=True)


class RealEnvoys:
    """The sidecars of further services, whose program is at the port `app`."""

    def __init__(self, mesh: LargeMesh, processes: Processes, app: int) -> None:
        self._mesh, self._processes, self._app = mesh, processes, app
        self.calling: list[_Envoy] = []
        self.calls: Counter[bool] = Counter()
        """By their success."""

    async def _add_service(self, callers: Sequence[int] = ()) -> int:
        mesh, service = self._mesh, self._mesh.services
        mesh.services += 1
        await mesh.define(service)
        if mesh.mix.intentions:
            sources = [{**mesh.name(caller), "Action": "allow"} for caller in (service, *callers)]
            await mesh.put("config", {"Kind": "service-intentions", **mesh.name(service), "Sources": sources})
        return service

    async def _start(self, service: int, settings: Mapping[str, object], has_upstream: bool = False) -> _Envoy:
        mesh = self._mesh
        instance, (public, upstream, outbound, admin) = mesh.compose(service), free_ports(4)
        proxy = instance[1]["Service"]
        proxy["Port"] = public
        proxy["Proxy"] |= {"LocalServicePort": self._app, "TransparentProxy": {"OutboundListenerPort": outbound}}
        if has_upstream:
            target = {f"Destination{key}": value for key, value in mesh.name(service).items()}
            proxy["Proxy"]["Upstreams"] = [{**target, "LocalBindPort": upstream}]
        await mesh.register(instance)
        options = (await mesh.log_in(instance))._replace(admin=Address("127.0.0.1", admin), settings=settings)
        words = ("--config-yaml", json.dumps(compose_bootstrap(options)), "--disable-hot-restart", "--concurrency", "1")
        envoy = _Envoy(self._processes.spawn(str(find_envoy()), *words), upstream, outbound, admin)
        await asyncio.to_thread(eventually, lambda: request(admin, "GET", "/ready")[0] == 200, "a real Envoy", 600)
        return envoy

    async def start_calling(self, count: int) -> None:
        """Start the sidecars of one service, which call each other through their upstream listeners from now on."""
        service = await self._add_service()
        self.calling = [await self._start(service, self._mesh.mix.settings, True) for _ in range(count)]
        for port in (envoy.upstream for envoy in self.calling):
            eventually(lambda: all(answers(port) for _ in range(2 * count)), "the real Envoys", 600)  # noqa: B023
        self._mesh.tasks += (asyncio.create_task(self._keep_calling(envoy.upstream)) for envoy in self.calling)

    async def _keep_calling(self, port: int) -> None:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=30)) as http:
            while True:
                self.calls[await _call(http, "127.0.0.1", port)] += 1
                await asyncio.sleep(0.05)

    def find_server(self) -> int:
        """Return the server that configures the first of the calling ones."""
        clusters = request(self.calling[0].admin, "GET", "/clusters")[1].decode()
        port = re.findall(r"local_agent::[\d.]+:(\d+)::rq_active::[1-9]", clusters)[0]
        return self._mesh.cluster.grpc.index(int(port))

    async def compare_forms(self, seconds: float) -> list[Figure]:
        """Start a caller in each form, and let it dial services with real sidecars. All are stopped afterwards."""
        mesh, figures = self._mesh, list[Figure]()
        caller = await self._add_service()
        services = [await self._add_service([caller]) for _ in range(mesh.mix.called)]
        callees = [await self._start(service, _FORMS[_FIRST_CALL]) for service in services]
        addresses = [await mesh.find_virtual_address(service) for service in services]
        callers, delays = dict[str, _Envoy](), dict[str, list[float]]()
        for form, settings in _FORMS.items():
            envoy = callers[form] = await self._start(caller, settings)
            goal = {_ALL_SHORT: "15", _FIRST_CALL: "3"}.get(form, "")
            figures.append(Figure(f"a real Envoy, {form}: its start", precise_cpu_seconds(envoy.pid), "s", goal=goal))
            delays[form] = [await _time_call(address, envoy.outbound) for address in addresses]
            memory, goal = resident_bytes(envoy.pid) / 1e6, "85" if form == _FIRST_CALL else ""
            figures.append(Figure(f"a real Envoy, {form}: its memory", memory, "MB", goal=goal))
        for name, summarize in (("median", statistics.median), ("slowest", max)):
            lazy, eager = (1000 * summarize(delays[form]) for form in (_FIRST_CALL, _ALL_SHORT))
            figures.append(Figure(f"a first call, {name}", lazy, "ms", eager, "with all", "100 ms more"))
        for protocol, is_http in (("HTTP", True), ("TCP", False)):
            for address in [x for x, y in zip(addresses, services, strict=True) if mesh.is_http(y) == is_http][:1]:
                loads = [partial(_cost, callers[form], address, seconds / 5) for form in (_FIRST_CALL, _ALL_SHORT)]
                lazy, eager = map(statistics.median, await alternate(loads, 5))
                figures.append(
                    Figure(f"later requests, {protocol}: caller's CPU", lazy, "µs", eager, "with all", "1.1")
                )
        fresh = await self._start(caller, _FORMS[_FIRST_CALL])
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http:
            results = await asyncio.gather(*(_call(http, x, fresh.outbound) for x in addresses * _BURST))
        figures.append(Figure("a burst of first calls: lost", results.count(False), "", len(results), "in all", "none"))
        for envoy in (fresh, *callers.values(), *callees):
            os.kill(envoy.pid, signal.SIGKILL)
        return figures


async def _call(http: aiohttp.ClientSession, address: str, port: int) -> bool:
    with contextlib.suppress(aiohttp.ClientError, TimeoutError):
        async with http.get(f"http://{address}:{port}/100") as response:
            return len(await response.read()) == 100 and response.status == 200
    return False


async def _time_call(address: str, port: int) -> float:
    """Return the seconds of a call on a new connection. Raises RuntimeError."""
    async with aiohttp.ClientSession() as http:
        began = time.monotonic()
        if not await _call(http, address, port):
            raise RuntimeError(f"a first call to {address} has failed")
        return time.monotonic() - began


async def _cost(envoy: _Envoy, address: str, seconds: float) -> float:
    """Return an Envoy's CPU microseconds for a request, among 16 connections."""
    words = "wrk", "-t1", "-c16", f"-d{max(1, round(seconds))}s", f"http://{address}:{envoy.outbound}/100"
    before = precise_cpu_seconds(envoy.pid)
    output = await asyncio.to_thread(subprocess.check_output, words, text=True)
    return (precise_cpu_seconds(envoy.pid) - before) / int(re.findall(r"(\d+) requests in", output)[0]) * 1e6
