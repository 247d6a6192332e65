"""What the mesh costs at 1,000 requests a second with mutual TLS: cores and memory of a proxy, and added latency.

Responses have 1,000 bytes. Requests are sent on a schedule and timed from it, so that queueing counts; each takes the
next idle connection of 16. A call passes two proxies, or a host's shared Envoy twice.
"""

import collections
import contextlib
import functools
import select
import socket
import statistics
import time
from typing import NamedTuple

from agent.proxies.envoy_binary import find_envoy
from benchmarks.http import counterpart, put
from benchmarks.sidecars import CLIENTS, Processes, ProxyPath, answers, builtin, mesh, register
from benchmarks.support.clusters import LictorCluster, eventually, running
from benchmarks.support.http_load import answer_end
from benchmarks.support.measure import Figure, alternate, memory_together, percentile, precise_cpu_seconds
from tests.support.process import free_ports

RATE = 1000
_GET = b"GET /1000 HTTP/1.1\r\nHost: web\r\n\r\n"


class Cost(NamedTuple):
    """The cores used by all proxies on a path, and latency percentiles in milliseconds."""

    cores: float
    p50: float
    p99: float


def send_at_rate(port: int, total: int) -> list[float]:
    """Return the seconds from when each request was due until its response. Raises OSError, RuntimeError."""
    with contextlib.ExitStack() as stack:
        address = "127.0.0.1", port
        idle = collections.deque(stack.enter_context(socket.create_connection(address, 30)) for _ in range(CLIENTS))
        busy: dict[socket.socket, tuple[float, bytearray]] = {}
        began, sent, latencies = time.perf_counter(), 0, list[float]()
        while len(latencies) < total:
            due, may_send = began + sent / RATE, sent < total and bool(idle)
            if may_send and time.perf_counter() >= due:
                busy[connection := idle.popleft()] = due, bytearray()
                connection.sendall(_GET)
                sent += 1
                continue
            ready = select.select(busy, (), (), max(0.0, due - time.perf_counter()) if may_send else 30)[0]
            if not ready and not may_send:
                raise TimeoutError(f"no response through port {port}")
            for connection in ready:
                due, response = busy[connection]
                response += (data := connection.recv(65536))
                if data and answer_end(bytes(response)) is None:
                    continue
                if not data or not response.startswith(b"HTTP/1.1 200"):
                    raise RuntimeError(f"refused: {response[:200]!r}")
                latencies.append(time.perf_counter() - due)
                del busy[connection]
                idle.append(connection)
    return latencies


async def _measure(way: ProxyPath, total: int) -> Cost:
    before = sum(map(precise_cpu_seconds, way.pids))
    latencies = send_at_rate(way.port, total + 10 * CLIENTS)[10 * CLIENTS :]  # The first ones wait for connections.
    cores = (sum(map(precise_cpu_seconds, way.pids)) - before) / (total + 10 * CLIENTS) * RATE
    return Cost(cores, percentile(latencies, 0.5) * 1e3, percentile(latencies, 0.99) * 1e3)


def _start_host_envoy(plane: LictorCluster, app: int, processes: Processes) -> ProxyPath:
    put(plane.http[0], "/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    (port,) = free_ports(1)
    register(plane, "web", app)
    register(plane, "caller", 1, {"web": port})
    pid = processes.envoy(plane, "-host")
    eventually(lambda: answers(port), "the Envoy of the host")
    return ProxyPath(port, (pid,))


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs more and longer rounds."""
    return await (table(7, 5000) if full else table(5, 2000))


async def table(turns: int, requests: int) -> list[Figure]:
    """Return the medians over `turns` rounds of `requests` requests each."""
    with contextlib.ExitStack() as stack:
        _, app = stack.enter_context(counterpart("bare"))
        plane, other = (stack.enter_context(running(LictorCluster(1))) for _ in range(2))
        processes = stack.enter_context(Processes())
        ways = {"built-in proxy, TCP": builtin(plane, app, processes)}
        if find_envoy():
            sidecars = mesh(plane, app, processes)
            ways |= {"Envoy for each service, TCP": sidecars.tcp, "Envoy for each service, HTTP": sidecars.http}
            ways["Envoy for the host, HTTP"] = _start_host_envoy(other, app, processes)
        measures = [functools.partial(_measure, way, requests) for way in (ProxyPath(app, ()), *ways.values())]
        direct, *costs = (
            Cost(*map(statistics.median, zip(*results, strict=True))) for results in await alternate(measures, turns)
        )
        return [
            figure
            for (name, way), cost in zip(ways.items(), costs, strict=True)
            for figure in (
                Figure(f"{name}: CPU at each end of the call", cost.cores / 2 * 1000, "millicores"),
                Figure(f"{name}: memory of a proxy", memory_together(way.pids[-1:]) / 1e6, "MB"),
                Figure(f"{name}: latency, median", cost.p50, "ms", direct.p50, "direct"),
                Figure(f"{name}: latency, p99", cost.p99, "ms", direct.p99, "direct"),
            )
        ]
