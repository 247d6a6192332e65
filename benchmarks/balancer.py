"""Balancing in the kernel: the CPU time of `connect()`, and how long a failed instance still gets connections.

It needs root, and runs in a network and a cgroup of its own. The instance that fails is registered with one client
agent and the balancer follows another, so the failure passes through the servers' log.
"""

import errno
import json
import os
import socket
import statistics
import struct
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.support.clusters import LictorCluster, eventually, request, running
from benchmarks.support.measure import Figure, precise_cpu_seconds
from tests.system.balancer.host import Host, own_host

ADDRESS = "240.0.0.1"
PORT = 8000
ALL, PROBE = 80, 81
"""Dialed ports. Only the instance that fails has the second, so a refusal shows that the service's table is new."""
BATCH = 200


async def run(full: bool) -> list[Figure]:
    """Measure with 3, 1,000 and 5,000 instances."""
    if os.geteuid():
        print("skipped: it needs root")
        return []
    with tempfile.TemporaryDirectory() as folder, own_host(Path(folder)) as host:
        return measure(host, servers=3, sizes=(3, 1000, 5000), failures=100 if full else 20, rounds=20)


def measure(host: Host, servers: int, sizes: Sequence[int], failures: int, rounds: int) -> list[Figure]:
    """Return the figures for a service that grows to each of the sizes."""
    figures = []
    with running(LictorCluster(servers, clients=2)) as cluster, socket.create_server(("", PORT)) as listener:
        near, far = cluster.http[-2:]
        _put(far, "config", {"Kind": "service-defaults", "Name": "web", "Meta": {"balance-ports": "80, 81=probe"}})
        ports = [{"Name": "probe", "Port": PORT, "Default": True}]
        check = {"TTL": "1h", "Status": "passing"}
        _put(far, "agent/service/register", {"Name": "web", "Ports": ports, "Check": check})
        with host.balancer(near) as balancer:
            pids = {"the balancer": balancer.pid, "its agent": cluster.pid(servers)}
            for previous, size in zip((1, *sizes), sizes, strict=False):
                _grow(host, far, previous, size)
                figures += _measure_connect(host, listener, size, rounds)
                before = {name: precise_cpu_seconds(pid) for name, pid in pids.items()}
                with host.inside():
                    delays = [_measure_failure(far, listener) for _ in range(failures)]
                for name, pid in pids.items():
                    used = (precise_cpu_seconds(pid) - before[name]) * 1000 / (2 * failures)
                    figures.append(Figure(f"{size} instances: CPU time of a change, {name}", used, "ms"))
                for name, delay in (("median", statistics.median(delays)), ("worst", max(delays))):
                    figures.append(Figure(f"{size} instances: a failure applies, {name}", delay, "ms", goal="100 ms"))
    return figures


def _put(port: int, path: str, body: Any = None) -> None:
    eventually(lambda: request(port, "PUT", f"/v1/{path}", json.dumps(body).encode())[0] == 200, path)


def _grow(host: Host, port: int, previous: int, size: int) -> None:
    """Add instances. All have one address, so that the direct connections cost TCP the same."""
    for start in range(previous, size, 40):
        operations: list[Any] = []
        for node in (f"node-{number}" for number in range(start, min(start + 40, size))):
            operations += [
                {"Node": {"Verb": "set", "Node": {"Node": node, "Address": "127.0.0.1"}}},
                {"Service": {"Verb": "set", "Node": node, "Service": {"ID": "web", "Service": "web", "Port": PORT}}},
                {"Check": {"Verb": "set", "Check": {"Node": node, "CheckID": "alive", "Status": "passing"}}},
            ]
        _put(port, "txn", operations)
    eventually(lambda: f"={ALL}:{size}," in host.log.read_text(), "the balancer")
    with host.inside(), socket.socket() as client:
        eventually(lambda: client.connect_ex((ADDRESS, 1)) == errno.ECONNREFUSED, "the first table")


def _create_socket() -> socket.socket:
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return client


def _measure_connect(host: Host, listener: socket.socket, size: int, rounds: int) -> list[Figure]:
    """Alternate between sockets outside the cgroup, balanced ones, and ones inside it that dial directly."""
    direct = "127.0.0.1", PORT
    times: tuple[list[int], ...] = [], [], []
    for _ in range(rounds):
        outside = [_create_socket() for _ in range(BATCH)]
        with host.inside():
            triples = [(client, _create_socket(), _create_socket()) for client in outside]
        for clients in triples:
            for client, address, samples in zip(clients, (direct, (ADDRESS, ALL), direct), times, strict=True):
                with client:
                    start = time.thread_time_ns()
                    client.connect(address)
                    samples.append(time.thread_time_ns() - start)
                    listener.accept()[0].close()
    plain, balanced, other = (statistics.median(samples) / 1000 for samples in times)
    return [
        Figure(f"{size} instances: connect()", balanced, "µs", plain, "direct", "3 µs more"),
        Figure(f"{size} instances: connect() to another address", other, "µs", plain, "direct"),
    ]


def _measure_failure(port: int, listener: socket.socket) -> float:
    """Return the milliseconds from before the agent is told of a failure until the instance gets no connection."""

    def is_reached() -> bool:
        with _create_socket() as client:
            if client.connect_ex((ADDRESS, PROBE)):
                return False
            listener.accept()[0].close()
            return True

    time.sleep(0.3)
    start = time.perf_counter()
    _put(port, "agent/check/fail/service:web")
    while is_reached():
        if time.perf_counter() - start > 60:
            raise TimeoutError("the failed instance still gets connections")
        time.sleep(0.001)
    delay = time.perf_counter() - start
    _put(port, "agent/check/pass/service:web")
    eventually(is_reached, "the recovery")
    return delay * 1000
