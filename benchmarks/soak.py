"""Memory of a server and a client agent under mixed churn: at the end, against that after a sixth of the time.

Names come and go for ever, while the number of live ones stays the same. It runs for a minute, with `--full` for an
hour, or for `LICTOR_SOAK_MINUTES`. Caches and timers need ten minutes to settle, so only long runs can meet the goal.
"""

import asyncio
import contextlib
import json
import os
import random
import socket
import struct
import time
from typing import Any

import aiohttp

from benchmarks.support.clusters import LictorCluster, eventually, request, running
from benchmarks.support.measure import Figure, resident_bytes

ROOT = "00000000-0000-0000-0000-00000000aaaa"
ACL = {"enabled": True, "default_policy": "deny", "tokens": dict.fromkeys(("initial_management", "agent", "dns"), ROOT)}
ROUNDS_PER_SECOND = 4
LIVE = 40
"""Rounds for which the rows of a round exist."""
SERVICES, INSTANCES = 20, 20
"""The services that stay, and the instances of each."""
SAMPLES = 30
SERVER, CLIENT = 0, 1


class Churn:
    """The programs that use a server and a client agent."""

    def __init__(self, cluster: LictorCluster, http: aiohttp.ClientSession, dns: socket.socket) -> None:
        self._cluster = cluster
        self._http = http
        self._dns = dns
        self._random = random.Random(1)
        self._deletions: dict[int, list[tuple[str, str, Any]]] = {}

    async def send(self, member: int, method: str, path: str, body: Any = None, status: int = 200) -> Any:
        """Return the JSON of a response. Raises RuntimeError if it has another status."""
        url, data = f"http://127.0.0.1:{self._cluster.http[member]}/v1/{path}", body and json.dumps(body)
        async with self._http.request(method, url, data=data) as response:
            text = await response.text()
        if response.status != status:
            raise RuntimeError(f"{method} {path}: {response.status} {text}")
        return json.loads(text) if text and status == 200 else None

    async def register(self, number: int, status: str = "passing") -> None:
        """Register an instance of a service that stays."""
        service = {"ID": f"i{number}", "Service": f"svc{number % SERVICES}", "Port": 80}
        check = {"CheckID": f"c{number}", "ServiceID": f"i{number}", "Status": status, "Output": str(time.time())}
        node = {"Node": f"node{number // SERVICES}", "Address": f"10.0.0.{number // SERVICES + 1}"}
        await self.send(SERVER, "PUT", "catalog/register", {**node, "Service": service, "Check": check})

    async def watch(self, member: int, path: str) -> None:
        """Repeat a blocking query for ever."""
        index = "0"
        while True:
            async with self._http.get(f"http://127.0.0.1:{self._cluster.http[member]}/v1/{path}&index={index}") as got:
                await got.read()
                index = got.headers["X-Consul-Index"]
            await asyncio.sleep(0.5)

    async def play(self, number: int) -> None:
        """Create the rows of a round, use them through either agent, and delete those of an earlier round."""
        member, name = number % 2, f"job{number}"
        token = await self._create(member, name, number)
        await self.register(self._random.randrange(SERVICES * INSTANCES), self._random.choice(("passing", "critical")))
        for option in ("", "cached", "stale", f"stale&token={token}", f"filter=Service.Port=={number}"):
            await self.send(member, "GET", f"health/service/{name}?{option}")
        await self.send(member, "GET", f"kv/{name}/none?stale", status=404)
        await self.send(member, "GET", f"catalog/nodes?filter={name}==", status=500)
        await self.send(member, "PUT", f"kv/{name}/denied?token={token}", 1, status=403)
        for path in (f"health/service/{name}?stale", f"kv/{name}/?recurse", f"catalog/service/{name}?cached"):
            await self._abandon(member, path)
        for asked in (name, name, f"no-{name}", *(f"svc{self._random.randrange(SERVICES)}" for _ in range(8))):
            self._ask(member, asked)
        for method, path, body in self._deletions.pop(number - LIVE, ()):
            await self.send(member, method, path, body)

    async def _create(self, member: int, name: str, number: int) -> str:
        """Create a node, services, a locked key, an intention and a token; return the token's secret."""
        node = {"Node": f"host-{name}", "Address": "10.1.0.1"}
        await self.send(member, "PUT", "catalog/register", {**node, "Service": {"Service": name, "Port": 80}})
        local = {"Name": f"local-{name}", "Port": 80, "Check": {"TTL": "1h"}}
        await self.send(member, "PUT", "agent/service/register", local)
        session = (await self.send(member, "PUT", "session/create", {"TTL": "1h", "LockDelay": "1s"}))["ID"]
        await self.send(member, "PUT", f"kv/{name}/lock?acquire={session}", "x" * 100)
        await self.send(member, "PUT", f"kv/app/{number % 50}", number + 1)
        entry = {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": "svc0", "Action": "allow"}]}
        await self.send(member, "PUT", "config", entry)
        token = await self.send(member, "PUT", "acl/token", {"ServiceIdentities": [{"ServiceName": name}]})
        self._deletions[number] = [
            ("PUT", "catalog/deregister", {"Node": node["Node"]}),
            ("PUT", f"agent/service/deregister/local-{name}", None),
            ("PUT", f"session/destroy/{session}", None),
            ("DELETE", f"kv/{name}/?recurse", None),
            ("DELETE", f"config/service-intentions/{name}", None),
            ("DELETE", f"acl/token/{token['AccessorID']}", None),
        ]
        return str(token["SecretID"])

    async def _abandon(self, member: int, path: str) -> None:
        """Begin a blocking query, and close its connection."""
        url = f"http://127.0.0.1:{self._cluster.http[member]}/v1/{path}"
        async with self._http.get(url) as response:
            await response.read()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.01), self._http.get(f"{url}&index={response.headers['X-Consul-Index']}"):
                pass

    def _ask(self, member: int, service: str) -> None:
        """Send a DNS query with a new cookie, and discard the responses so far."""
        question = bytes((len(service),)) + service.encode() + b"\7service\6consul\0"
        question += struct.pack("!HH", self._random.choice((1, 28, 33)), 1)
        cookie = struct.pack("!BHHIHHH", 0, 41, 1232, 0, 12, 10, 8) + self._random.randbytes(8)
        packet = struct.pack("!6H", 1, 0x100, 1, 0, 0, 1) + question + cookie
        self._dns.sendto(packet, ("127.0.0.1", self._cluster.dns[member]))
        with contextlib.suppress(BlockingIOError):
            while self._dns.recv(4096):
                pass


async def soak(seconds: float, cluster: LictorCluster) -> list[Figure]:
    """Churn for this long, print the memory now and then, and return its growth."""
    eventually(lambda: request(cluster.http[CLIENT], "PUT", f"/v1/session/create?token={ROOT}")[0] == 200, "the client")
    eventually(lambda: request(cluster.http[SERVER], "PUT", f"/v1/session/create?token={ROOT}")[0] == 200, "the server")
    samples: list[list[float]] = []
    with socket.socket(type=socket.SOCK_DGRAM) as dns:
        dns.setblocking(False)
        async with aiohttp.ClientSession(headers={"X-Consul-Token": ROOT}) as http, asyncio.TaskGroup() as tasks:
            churn = Churn(cluster, http, dns)
            for number in range(SERVICES * INSTANCES):
                await churn.register(number)
            paths = [f"health/service/svc{number}?passing" for number in range(SERVICES)]
            paths += ["health/state/any?stale", "catalog/services?stale", "kv/app/?recurse"]
            watchers = [tasks.create_task(churn.watch(member, path)) for path in paths for member in (SERVER, CLIENT)]
            began, rounds = time.monotonic(), 0
            while len(samples) < SAMPLES:
                await churn.play(rounds)
                rounds += 1
                await asyncio.sleep(began + rounds / ROUNDS_PER_SECOND - time.monotonic())
                while len(samples) < SAMPLES * min(1, (spent := time.monotonic() - began) / seconds) // 1:
                    samples.append([resident_bytes(pid) / 1e6 for pid in cluster.pids])
                    server, client = samples[-1]
                    print(
                        f"  {spent:5.0f} s, {rounds} rounds: server {server:.1f} MB, client {client:.1f} MB", flush=True
                    )
            for watcher in watchers:
                watcher.cancel()
    early = samples[SAMPLES // 6 - 1]
    return [
        Figure(f"memory of the {role}", samples[-1][member], "MB", early[member], "after a sixth", "at most 1.1")
        for member, role in enumerate(("server", "client agent"))
    ]


async def run(full: bool) -> list[Figure]:
    """Return the memory of both agents."""
    minutes = float(os.environ.get("LICTOR_SOAK_MINUTES", "60" if full else "1"))
    with running(LictorCluster(1, 1, acl=ACL)) as cluster:
        return await soak(60 * minutes, cluster)
