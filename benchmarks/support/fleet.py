"""A fleet that never stands still: its instances and keys, those who change them, and those who listen.

It lives in a server and a client agent with ACLs, TLS and a gossip key. Instances are registered at the server;
keys are written, and everybody listens, through the client agent.
"""

import asyncio
import base64
import contextlib
import json
import os
import random
import socket
import struct
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from typing import Any, NamedTuple

import aiohttp

from benchmarks.support.clusters import MAX_CONNECTIONS, LictorCluster, eventually, request, running
from benchmarks.support.measure import cpu_with_ended_children

SERVER, CLIENT = 0, 1
"""The members of the cluster."""
TOKENS = 20
PREFIXES, KEYS = 20, 50
"""The number of prefixes, and of keys below each."""
LISTENERS = ("scrape", "templates", "routers", "keys", "dns")
"""The usual kinds of listeners: see `Fleet.listeners`."""
START_SECONDS = 300.0
Job = Coroutine[Any, Any, None]
_ROOT = "00000000-0000-0000-0000-00000000bbbb"
_RULES = (
    'service_prefix "svc" { policy = "read" } node_prefix "" { policy = "read" } key_prefix "app" { policy = "read" }'
)
_SELECTIONS = ("", "", "&tag=v1", "&filter=Service.Meta.version!=%221.0%22")


class Size(NamedTuple):
    """The number of services, and of the instances of each. A node has ten instances."""

    services: int = 100
    instances: int = 30


@contextlib.contextmanager
def secured(cluster: LictorCluster) -> Iterator[LictorCluster]:
    """Run a new cluster of a server and a client agent, with ACLs, TLS and a gossip key."""
    with contextlib.closing(cluster):
        for words in (("ca", "create"), ("cert", "create", "-server"), ("cert", "create", "-client")):
            subprocess.run([*cluster.program, "tls", *words], cwd=cluster.folder, check=True, stdout=subprocess.DEVNULL)
        key = base64.b64encode(os.urandom(32)).decode()
        for member, role in ((SERVER, "server"), (CLIENT, "client")):
            files = {
                "ca_file": f"{cluster.folder}/consul-agent-ca.pem",
                "cert_file": f"{cluster.folder}/dc1-{role}-consul-0.pem",
                "key_file": f"{cluster.folder}/dc1-{role}-consul-0-key.pem",
            }
            checks = dict.fromkeys(("verify_incoming", "verify_outgoing", "verify_server_hostname"), True)
            tokens = {"agent": _ROOT, "default": _ROOT, **({"initial_management": _ROOT} if member == SERVER else {})}
            cluster.configure(
                member,
                encrypt=key,
                retry_interval="1s",
                limits={"http_max_conns_per_client": MAX_CONNECTIONS},
                acl={"enabled": True, "default_policy": "deny", "tokens": tokens},
                tls={"internal_rpc": files | checks},
            )
        with running(cluster):
            eventually(lambda: request(cluster.http[CLIENT], "PUT", "/v1/kv/ready", b"1")[0] == 200, "the first write")
            yield cluster


async def every(rate: float, step: Callable[[], Awaitable[None]], times: float = float("inf")) -> None:
    """Run `step` `rate` times a second, one after the other; late ones are caught up on."""
    due = time.monotonic()
    while times > 0:
        await step()
        due, times = due + 1 / rate, times - 1
        await asyncio.sleep(max(0.0, due - time.monotonic()))


class Fleet:
    """The writers and listeners of a `secured` cluster. A rejected write raises RuntimeError."""

    def __init__(self, cluster: LictorCluster, http: aiohttp.ClientSession, size: Size, seed: int) -> None:
        self.counts: Counter[str] = Counter()
        """The "writes" so far, and the listeners' "responses" and "errors"."""
        self.waits: list[float] = []
        """Seconds from the first change after a watcher's response until its next one."""
        self._cluster, self._http, self._size, self._random = cluster, http, size, random.Random(seed)
        self._total = size.services * size.instances
        self._tokens: list[str] = []
        self._changes: defaultdict[str, list[float]] = defaultdict(list)
        """When each service and prefix was changed."""
        self._failing: set[int] = set()
        self._deployed: list[int] = []
        self._starting = 0
        """Watchers that have had no response yet."""

    def cpu_seconds(self) -> list[float]:
        """Return the CPU time so far of the server and of the client agent."""
        return [cpu_with_ended_children(pid) for pid in self._cluster.pids]

    async def fill(self) -> None:
        """Create the tokens, instances and keys."""
        await self._put("acl/policy", {"Name": "reader", "Rules": _RULES})
        for _ in range(TOKENS):
            self._tokens.append((await self._put("acl/token", {"Policies": [{"Name": "reader"}]}))["SecretID"])
        for first in range(0, self._total, 50):
            numbers = range(first, min(first + 50, self._total))
            await asyncio.gather(*(self._put("catalog/register", self._instance(number)) for number in numbers))
        for prefix in range(PREFIXES):
            await asyncio.gather(*(self._put(f"kv/app{prefix}/k{key}", "x" * 100) for key in range(KEYS)))

    @contextlib.asynccontextmanager
    async def playing(self, jobs: Iterable[Job]) -> AsyncIterator[None]:
        """Run writers and listeners during the block, which begins when each watcher has had its first response."""
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(job) for job in jobs]
            await asyncio.sleep(0)
            async with asyncio.timeout(START_SECONDS):
                while self._starting:
                    await asyncio.sleep(0.05)
            yield
            for task in tasks:
                task.cancel()

    # Writers

    def writers(self) -> list[Job]:
        """Return the usual writers, which make 24 changes a second."""
        return [every(10, self.flap), every(4, self._deploy), every(10, self._write_key)]

    async def flap(self) -> None:
        """Make an instance fail, or recover."""
        number = self._random.randrange(self._total)
        self._failing ^= {number}
        instance = self._instance(number, "critical" if number in self._failing else "passing", f"at {time.time()}")
        await self._change(self._service(number), "catalog/register", instance)

    async def _deploy(self) -> None:
        """Add an instance, or remove the oldest of those that were added."""
        number = self._total + self._random.randrange(self._total)
        if len(self._deployed) <= 10 and number not in self._deployed:
            self._deployed.append(number)
            await self._change(self._service(number), "catalog/register", self._instance(number))
        else:
            number = self._deployed.pop(0)
            gone = {"Node": self._instance(number)["Node"], "ServiceID": f"i{number}"}
            await self._change(self._service(number), "catalog/deregister", gone)

    async def _write_key(self) -> None:
        prefix = f"app{self._random.randrange(PREFIXES)}"
        await self._change(prefix, f"kv/{prefix}/k{self._random.randrange(KEYS)}", self._random.random(), CLIENT)

    def _service(self, number: int) -> str:
        return f"svc{number // self._size.instances % self._size.services}"

    def _instance(self, number: int, status: str = "passing", output: str = "") -> dict[str, Any]:
        node, name = number % max(1, self._total // 10), f"i{number}"
        return {
            "Node": f"node{node}",
            "Address": f"10.{node // 250 % 250}.0.{node % 250 + 1}",
            "NodeMeta": {"rack": f"r{node % 8}"},
            "Service": {
                "ID": name,
                "Service": self._service(number),
                "Port": 2000 + number % 60_000,
                "Tags": ["http", f"v{number % 2}"],
                "Meta": {"version": f"1.{number % 3}"},
            },
            "Check": {"CheckID": f"c{number}", "Name": "alive", "ServiceID": name, "Status": status, "Output": output},
        }

    async def _change(self, topic: str, path: str, body: object, member: int = SERVER) -> None:
        self._changes[topic].append(time.monotonic())
        await self._put(path, body, member)
        self.counts["writes"] += 1

    async def _put(self, path: str, body: object, member: int = SERVER) -> Any:
        url = f"http://127.0.0.1:{self._cluster.http[member]}/v1/{path}"
        async with self._http.put(url, data=json.dumps(body), headers={"X-Consul-Token": _ROOT}) as response:
            if response.status != 200:
                raise RuntimeError(f"PUT {path}: {response.status} {await response.text()}")
            return await response.json()

    # Listeners

    def listeners(self, kind: str) -> list[Job]:
        """Return the listeners of a kind. Raises ValueError for an unknown one.

        scrape     a metrics scraper: the list of services, and the health of each, stale
        templates  three template daemons for each service: passing instances, half of them with a tag or a filter
        few        four such daemons in all
        routers    two load balancers: all checks of the cluster, in one blocking query each
        keys       100 watchers of prefixes
        dns        200 queries a second, each with a new cookie and random letter case
        """
        services = [f"svc{number}" for number in range(self._size.services)]
        match kind:
            case "scrape":
                health = [self._watch(f"health/service/{name}?stale", 0, name) for name in services]
                return [self._watch("catalog/services?stale", 0, pause=1), *health]
            case "templates" | "few":
                count = 4 if kind == "few" else 3 * len(services)
                return [self._template(self._random.choice(services), number) for number in range(count)]
            case "routers":
                return [self._watch("health/state/any?stale", token, pause=1) for token in range(2)]
            case "keys":
                prefixes = [f"app{number % PREFIXES}" for number in range(100)]
                return [self._watch(f"kv/{name}/?recurse", number // 5, name) for number, name in enumerate(prefixes)]
            case "dns":
                return [self._resolve(services)]
        raise ValueError(f"there are no listeners of the kind {kind}")

    def _template(self, service: str, number: int) -> Job:
        """Return a watcher. The waits of those that select are not counted: not every change concerns them."""
        selection = _SELECTIONS[number % len(_SELECTIONS)]
        return self._watch(
            f"health/service/{service}?passing{selection}", number % TOKENS, "" if selection else service
        )

    async def _watch(self, path: str, token: int, topic: str = "", pause: float = 0) -> None:
        """Repeat a blocking query, `pause` seconds after each response, and note the waits for changes of `topic`."""
        url, headers = (
            f"http://127.0.0.1:{self._cluster.http[CLIENT]}/v1/{path}",
            {"X-Consul-Token": self._tokens[token]},
        )
        changes, index, seen = self._changes[topic], 0, 0
        self._starting += 1
        while True:
            async with self._http.get(f"{url}&wait=2m&index={index}", headers=headers) as response:
                await response.read()
            if response.status != 200:
                self.counts["errors"] += 1
                await asyncio.sleep(1)
                continue
            self.counts["responses"] += 1
            if not index:
                self._starting -= 1
            elif seen < len(changes):
                self.waits.append(time.monotonic() - changes[seen])
            index, seen = int(response.headers["X-Consul-Index"]), len(changes)
            if pause:
                await asyncio.sleep(pause)

    async def _resolve(self, services: list[str]) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as resolver:
            resolver.setblocking(False)
            resolver.connect(("127.0.0.1", self._cluster.dns[CLIENT]))

            async def ask() -> None:
                resolver.send(self._question(self._random.choice(services)))
                with contextlib.suppress(BlockingIOError):
                    while response := resolver.recv(4096):
                        self.counts["errors" if response[3] & 0xF else "responses"] += 1

            await every(200, ask)

    def _question(self, service: str) -> bytes:
        """Return a query for A, AAAA or SRV records, as a resolver sends it. dnslib would take too much of the CPU."""
        chance = self._random
        name = "".join(chance.choice((letter, letter.upper())) for letter in f"{service}.service.consul")
        labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
        header = struct.pack("!6H", chance.randrange(1 << 16), 0x100, 1, 0, 0, 1)
        cookie = struct.pack("!BHHIHHH", 0, 41, 1232, 0, 12, 10, 8) + chance.randbytes(8)
        return header + labels + struct.pack("!BHH", 0, chance.choice((1, 1, 28, 33)), 1) + cookie


@contextlib.asynccontextmanager
async def fleet_in(cluster: LictorCluster, size: Size, seed: int = 1) -> AsyncIterator[Fleet]:
    """Fill a `secured` cluster with a fleet."""
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0),
        timeout=aiohttp.ClientTimeout(total=START_SECONDS),
        headers={"Accept-Encoding": "identity"},
    ) as http:
        fleet = Fleet(cluster, http, size, seed)
        await fleet.fill()
        yield fleet
