"""Thousands of Envoys: the memory of an idle stream, and the cost of a change that affects every proxy.

This process simulates the Envoys. The streams belong to fifty proxies with the same upstream, to which an instance is
added. The baseline is the bare HTTP/2 work for the same number and size of messages, without sockets.
"""

import asyncio
import time

from benchmarks.http import put
from benchmarks.support.clusters import LictorCluster, running
from benchmarks.support.measure import Figure, precise_cpu_seconds, resident_bytes
from benchmarks.support.simulated_envoys import SimulatedEnvoy, open_call, until_all
from eventloop.open_files import raise_file_limit
from mesh.envoy.bootstrap.config import DEFAULT_ADMIN, Address, Bootstrap, compose_bootstrap
from rpc.grpc.connection import Connection

PROXIES = 50
QUIET = 1.0
"""Seconds in which the agent reads the last acknowledgements."""


def _bare(messages: int, size: int) -> float:
    """CPU seconds of HTTP/2 alone for messages on as many connections."""
    client = open_call("")
    connections = [Connection() for _ in range(min(messages, 500))]
    for one in connections:
        one.receive(client)
        one.output()
    begin = time.process_time()
    for one in connections:
        one.send(1, bytes(size))
        one.output()
    return (time.process_time() - begin) * messages / len(connections)


async def run(full: bool) -> list[Figure]:
    """Measure 5,000 streams with `full`, otherwise 1,000."""
    return await table(5000 if full else 1000)


async def table(count: int, proxies: int = PROXIES) -> list[Figure]:
    """Return the figures for `count` streams that belong to `proxies` proxies."""
    raise_file_limit()
    envoys, tasks = list[SimulatedEnvoy](), list[asyncio.Task[None]]()
    with running(LictorCluster(1)) as cluster:
        port, pid, agent = cluster.http[0], cluster.pid(0), Address("127.0.0.1", cluster.grpc[0])

        async def connect(total: int) -> None:
            for number in range(len(envoys), total):
                options = Bootstrap(f"p{number % proxies}-sidecar-proxy", "p", "dc1", agent, DEFAULT_ADMIN)
                envoys.append(SimulatedEnvoy(compose_bootstrap(options)))
                tasks.append(asyncio.create_task(envoys[-1].run(cluster.grpc, number)))
                await until_all(envoys[-20:-19], lambda envoy: envoy.is_ready)  # Not all at once.
            await until_all(envoys, lambda envoy: envoy.is_ready)
            await asyncio.sleep(QUIET)

        upstream = {"Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 9000}]}}
        for number in range(proxies):
            put(port, "/v1/agent/service/register", {"Name": f"p{number}", "Connect": {"SidecarService": upstream}})
        put(port, "/v1/agent/service/register", {"Name": "db", "Port": 1, "Connect": {"SidecarService": {}}})
        await connect(proxies)  # Excludes one-time allocations.
        before = resident_bytes(pid)
        await connect(proxies + count)
        held = (resident_bytes(pid) - before) / count

        used, begin, received = precise_cpu_seconds(pid), time.monotonic(), envoys[0].received_bytes
        node = {"Node": "far", "Address": "192.0.2.1"}
        proxy = {"Service": "db-sidecar-proxy", "Kind": "connect-proxy", "Port": 2}
        put(port, "/v1/catalog/register", node | {"Service": proxy | {"Proxy": {"DestinationServiceName": "db"}}})
        await until_all(envoys, lambda envoy: envoy.last_response > begin)
        await asyncio.sleep(QUIET)
        spent = precise_cpu_seconds(pid) - used
        for task in tasks:
            task.cancel()
    wall, size = max(envoy.last_response for envoy in envoys) - begin, envoys[0].received_bytes - received
    return [
        Figure(f"memory of an idle stream ({count})", held / 1024, "KB", goal="below 15"),
        Figure(
            "CPU of a change for all of them", spent, "s", _bare(count, size), "HTTP/2 alone", goal="below 1 at 5,000"
        ),
        Figure("until the last has heard of it", wall, "s"),
    ]
