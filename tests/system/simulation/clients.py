"""The clients of a story: they write, read, wait for changes and hold locks through any agent, and keep a record."""

import asyncio
import contextlib
import math
from typing import Any

from agent.cluster.cache import WAIT
from kv.client import Lock, LockError, Semaphore, Timing
from model.errors import QueryNotFound
from model.structs.kv import DirEntry
from tests.system.simulation import reads, writes
from tests.system.simulation.datacenter import Datacenter
from tests.system.simulation.history import History, Observation, Operation, Tenure
from tests.system.simulation.interfaces import Response
from tests.system.simulation.machines import Machine, ServerMachine
from tests.system.simulation.model import Key, Session
from tests.system.simulation.network import CAUSE
from tests.system.simulation.reads import Read
from tests.system.simulation.scope import DENIED
from tests.system.simulation.writes import Write

MAX_STALE = 0.5
MODES = ("", "", "consistent", "stale", f"max_stale={MAX_STALE}s")
LONG_WAIT = 600.0
"""The wait, in seconds, of a client that must be woken: longer than any story."""


class Clients:
    """Makes requests, and records them in `history`. `favourites` get more than their share."""

    def __init__(self, datacenter: Datacenter) -> None:
        self.datacenter = datacenter
        self.dice = datacenter.dice
        self.history = History(datacenter.log)
        self.favourites: list[Machine] = []
        self.last_seen: list[Observation | None] = []
        """The last observation of each watching client."""
        self._loop = datacenter.loop

    def choose_agent(self) -> Machine:
        """Return an agent to ask."""
        return self.dice.choice(
            self.favourites if self.favourites and self.dice.random() < 0.4 else self.datacenter.agents
        )

    def choose_mode(self, read: Read) -> str:
        """Return a consistency mode for a read."""
        if read.request.method == "DNS":
            return "dns"
        return "cached" if read.is_cacheable and self.dice.random() < 0.4 else self.dice.choice(MODES)

    async def write(self, write: Write, agent: Machine | None = None) -> Any:
        """Make a write, and return its outcome; None if that is unknown."""
        agent = agent or self.choose_agent()
        operation = Operation(write, agent.name, self._loop.now)
        self.history.operations.append(operation)
        cause = CAUSE.set(operation if write.has_command else None)
        try:
            response = await self.datacenter.request(agent, write.request)
        except ConnectionError:
            return None
        finally:
            CAUSE.reset(cause)
        assert response.status in (200, 404, 409, 500) or (response.status in DENIED and self.datacenter.has_acls), (
            write.request,
            response.body,
        )
        operation.ended, operation.outcome = self._loop.now, write.read_outcome(response)
        return operation.outcome

    async def read(
        self, read: Read, mode: str, agent: Machine | None = None, index: int = 0, wait: float = 0.0
    ) -> Observation | None:
        """Make a read; None if there was no response, or an error."""
        agent, request = agent or self.choose_agent(), read.request
        options = [*([mode] if mode and mode != "dns" else ()), *([f"index={index}&wait={wait}s"] if index else ())]
        if options:
            request = request.with_parameters(*options)
        if mode == "cached" and not read.blocks:
            request = request._replace(cache_control="max-age=1")
        began = self._loop.now
        try:
            response = await self.datacenter.request(agent, request)
        except ConnectionError:
            return None
        if response.body == QueryNotFound.TEXT.encode():  # With `?cached` the status is 500; its headers mean nothing.
            response = Response(404, response.body)
        if response.status in (410, 500):
            return None
        max_age = self._find_max_age(read, mode, agent, response, began)
        view = None if response.status in DENIED else read.view(response)
        seen = Observation(read, mode, agent.name, began, self._loop.now, response, view, max_age, index, wait)
        self.history.observations.append(seen)
        return seen

    def _find_max_age(self, read: Read, mode: str, agent: Machine, response: Response, began: float) -> float:
        """Return the seconds by which a response may be stale, according to the request and the response itself."""
        dns = self.datacenter.dns
        contact = response.header(b"X-Consul-LastContact")
        age = (int(contact) + 1) / 1000 if contact else math.inf
        if mode in ("", "consistent"):
            return 0.0
        if response.status in DENIED:
            return math.inf  # An error does not tell its age.
        if mode == "dns":
            age = math.inf if dns.use_cache else dns.max_stale if dns.allow_stale else 0.0
        elif mode == "cached":
            age += int(response.header(b"Age") or 0) + WAIT * 17 / 16 if read.blocks else 1.0
        elif mode != "stale":
            age = min(age, MAX_STALE)
        if mode == "cached" or not isinstance(agent, ServerMachine):
            # An agent counts a cached reply's age from its arrival.
            age += self.datacenter.network.find_longest_delay(began - age)
        return age

    async def watch(self, read: Read) -> None:
        """Wait for one change after the other, as clients of Consul do."""
        mode, index = self.choose_mode(read), 0
        agent = self.dice.choice((self.choose_agent(), self.datacenter.client))
        processes = agent.processes
        number = len(self.last_seen)
        self.last_seen.append(None)
        while True:
            stays = mode == "cached" or (agent is self.datacenter.client and self.dice.random() < 0.7)  # At its view.
            if not stays or not agent.is_up:
                agent = self.choose_agent()
            if mode == "cached" and agent.processes is not processes:
                processes, index = agent.processes, 0  # Another cache may be behind.
            seen = await self.read(read, mode, agent, index, self.dice.choice((LONG_WAIT, LONG_WAIT, LONG_WAIT, 0.5)))
            if seen is None:
                await asyncio.sleep(self.dice.uniform(0.05, 0.5))
                continue
            self.last_seen[number] = seen
            if seen.response.index <= index:
                await asyncio.sleep(0.2)
            index = seen.response.index if seen.response.index >= index and not seen.is_denied else 0


class Holder:
    """Takes a lock or a semaphore again and again with `kv.client`, for which it is the `KvApi`, through one agent.

    Its sessions either depend on nothing but their TTL, or also on their agent and have their TTL as lock delay.
    """

    lease = 0.0
    TTL = 0.5
    TIMING = Timing(wait=LONG_WAIT, retry=0.25, renew=0.25, renew_again=0.1)

    def __init__(self, clients: Clients, limit: int, uses_client_agent: bool) -> None:
        self._uses_client_agent = uses_client_agent
        self._clients = clients
        self._limit = limit
        self._agent = clients.choose_agent()

    async def run(self) -> None:
        """Contend until cancelled."""
        dice, loop = self._clients.dice, self._clients.datacenter.loop
        while True:
            self._agent = self._clients.datacenter.client if self._uses_client_agent else self._clients.choose_agent()
            settings: dict[str, Any] = {"ttl": f"{self.TTL}s", "timing": self.TIMING}
            lock = (
                Lock(self, "lock", **settings)
                if self._limit == 1
                else Semaphore(self, "slots", self._limit, **settings)
            )
            try:
                with contextlib.suppress(OSError, LockError):
                    requested = loop.now
                    if await lock.acquire(4.0):
                        await self._hold(
                            lock, Tenure(lock.key, self._limit, requested, loop.now), dice.choice((0.1, 0.5, 3.0))
                        )
            finally:
                lock._tasks.cancel()  # As when the program ends.
            await asyncio.sleep(dice.uniform(0.0, 0.2))

    async def _hold(self, lock: Lock | Semaphore, tenure: Tenure, seconds: float) -> None:
        if not lock.is_held:
            return
        self._clients.history.tenures.append(tenure)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await lock.lost.wait()
        finally:
            tenure.ended = self._clients.datacenter.loop.now
        if self._clients.dice.random() < 0.85:
            await lock.release()

    async def _write(self, write: Write) -> Any:
        outcome = await self._clients.write(write, self._agent)
        if outcome is None:
            raise ConnectionError
        return outcome

    async def _read(self, read: Read, index: int, wait: float) -> tuple[list[DirEntry], int]:
        seen = await self._clients.read(read, "", self._agent, index, wait)
        if seen is None:
            raise ConnectionError
        entries = [
            DirEntry(key=name, value=value.encode(), flags=flags, session=session, modify_index=modified)
            for name, (value, flags, session, *_, modified) in seen.view.items()
        ]
        return entries, seen.response.index

    async def create_session(self, name: str, ttl: str, behavior: str) -> str:
        session = Session("n0", behavior=behavior, ttl=self.TTL)
        if self._limit == 1 and self._clients.dice.random() < 0.5:
            session = Session(self._agent.name, ("serfHealth",), lock_delay=self.TTL, ttl=self.TTL)
        return str(await self._write(writes.create_session(session, name)))

    async def renew_session(self, session: str) -> bool:
        return bool(await self._write(writes.renew_session(session)))

    async def destroy_session(self, session: str) -> None:
        await self._write(writes.destroy_session(session))

    async def get(self, key: str, index: int = 0, wait: float = 0.0) -> tuple[DirEntry | None, int]:
        entries, index = await self._read(reads.key(key), index, wait)
        return entries[0] if entries else None, index

    async def list(self, prefix: str, index: int = 0, wait: float = 0.0) -> tuple[list[DirEntry], int]:
        return await self._read(reads.tree(prefix), index, wait)

    async def acquire(self, key: str, value: bytes, flags: int, session: str) -> bool:
        return bool(await self._write(writes.put_key(key, Key(value.decode(), flags, session), verb="acquire")))

    async def release(self, key: str, value: bytes, flags: int, session: str) -> bool:
        return bool(await self._write(writes.put_key(key, Key(value.decode(), flags, session), verb="release")))

    async def cas(self, key: str, value: bytes, flags: int, index: int) -> bool:
        return bool(await self._write(writes.put_key(key, Key(value.decode(), flags), index)))

    async def delete_cas(self, key: str, index: int) -> bool:
        return bool(await self._write(writes.delete_key(key, index)))
