"""Clients of real agents that collect `evidence` about everything except single keys, each in a thread.

Writers raise a version number with a transaction that puts it into two keys and into the address of an instance of
`web`. So every read of the keys, of health, of a prepared query or of DNS reveals how old it is, and whether it is
atomic.
"""

from __future__ import annotations

import base64
import contextlib
import ipaddress
import json
import math
import random
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from dnslib import RCODE, DNSRecord

from tests.support.load import exchange
from tests.support.netns import Host
from tests.support.waiting import until
from tests.system.cluster.evidence import Evidence, Expiry, Sighting
from tests.system.cluster.faults import RECOVERY

DNS_PORT = 8600
TAKEOVER = 3.0
"""Seconds by which a server's response may be older than it says, while it does not know of a new leader."""
TTL = 2.0
TIMEOUT = 2.0
LONG_WAIT = 300
"""The wait time, in seconds, of a blocking query that must be woken."""
FIRST_ADDRESS = ipaddress.ip_address("10.200.0.0")
"""The permanent instance's address; the other instance's is this plus the version."""
WATCHES = (("keys", ""), ("keys", "consistent"), ("keys", "stale"), ("health", "stale"), ("health", "cached"))


class Witnesses:
    """A context manager that runs the clients on a host. `is_upgraded`: all agents support keys with a TTL."""

    def __init__(self, host: Host, servers: Sequence[str], client_agent: str, seed: int, is_upgraded: bool) -> None:
        self.evidence = Evidence()
        self._host = host
        self._servers = servers
        self._client_agent = client_agent
        self._chance = random.Random(seed)
        self._name = f"web{seed}"
        self._paths = {
            "keys": f"/v1/kv/{self._name}/?recurse",
            "health": f"/v1/health/service/{self._name}?passing",
            "query": f"/v1/query/{self._name}/execute?limit=5",
        }
        self._last_seen: dict[tuple[str, str], Sighting] = {}
        self._is_finished = threading.Event()
        self._is_closed = threading.Event()
        self._failures: list[BaseException] = []
        work = [self._advance] * 2 + [self._read] * 2 + [self._hold_lock] * 3 + [self._swap_setting] * 2
        self._workers = [self._thread(step, self._is_finished) for step in (*work, *[self._expire_key] * is_upgraded)]
        self._watchers = [self._thread(partial(self._watch, *watch), self._is_closed) for watch in WATCHES]

    def __enter__(self) -> Witnesses:
        service = {"ID": "always", "Service": self._name, "Address": str(FIRST_ADDRESS)}
        registration = {"Node": self._name, "Address": "10.201.0.1", "Service": service}
        query = {"Name": self._name, "Service": {"Service": self._name}}
        self._until(lambda: self._call("PUT", "/v1/catalog/register", registration))
        self._until(lambda: self._call("GET", self._paths["query"]) or self._call("POST", "/v1/query", query))
        for _ in range(2):  # A server stores how far the log is committed only with its next entry.
            version = self._until(self._advance)
        self._until_known(version, is_watched=False)
        self.evidence.sightings.clear()
        for thread in (*self._workers, *self._watchers):
            thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._is_finished.set()
        self._is_closed.set()

    def finish(self) -> None:
        """Stop writing; every agent and every waiting client must eventually see the last version."""
        self._is_finished.set()
        for thread in self._workers:
            thread.join(RECOVERY)
        if self._failures:
            raise self._failures[0]
        self._until_known(self._until(self._advance))
        self._until(lambda: self._call("GET", f"/v1/kv/{self._name}-ttl/?keys&consistent") is None)

    def check_restore(self) -> None:
        """Restore an earlier version from a snapshot; all must eventually see it, and the version after it."""
        evidence, self.evidence = self.evidence, Evidence()  # Versions fall now.
        version = self._until(self._advance)
        archive = self._until(lambda: self._call("GET", "/v1/snapshot", seconds=RECOVERY))
        self._until_known(self._until(self._advance))
        self._until(lambda: self._call("PUT", "/v1/snapshot", archive, seconds=RECOVERY) is not None)
        self._until_known(version)
        self._until_known(self._until(self._advance))
        self._is_closed.set()
        self._until(self._advance)
        for thread in self._watchers:
            thread.join(RECOVERY)
        if self._failures:
            raise self._failures[0]
        self.evidence = evidence

    # Plumbing

    def _thread(self, step: Callable[[], object], end: threading.Event) -> threading.Thread:
        def run() -> None:
            try:
                with self._host.inside():
                    while not end.wait(self._chance.uniform(0.02, 0.15)):
                        with contextlib.suppress(OSError):
                            step()
            except BaseException as error:
                self._failures.append(error)

        return threading.Thread(target=run, daemon=True)

    def _until(self, attempt: Callable[[], Any]) -> Any:

        def attempt_on_host() -> Any:
            with self._host.inside():
                return attempt()

        return until(attempt_on_host, RECOVERY, logs=lambda: f"watchers last saw {self._last_seen}", ignore=(OSError,))

    def _until_known(self, version: int, is_watched: bool = True) -> None:
        for agent in (*self._servers, self._client_agent):
            for look in (partial(self._look, "keys", "stale", agent), partial(self._resolve, "service", agent)):
                self._until(lambda look=look: look().version == version)  # type: ignore[misc]
        for watch in WATCHES if is_watched else ():
            self._until(lambda watch=watch: watch in self._last_seen and self._last_seen[watch].version == version)  # type: ignore[misc]

    def _choose_agent(self) -> str:
        return self._chance.choice((*self._servers, self._client_agent, self._client_agent))

    def _call(self, method: str, path: str, body: Any = None, agent: str = "", seconds: float = TIMEOUT) -> Any:
        """Return the response's JSON, or its bytes; None for 404 and 409. Raises OSError for other errors."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        status, response, headers = exchange(agent or self._choose_agent(), method, path, data, seconds)
        if status not in (200, 404, 409):
            raise ConnectionError(status, response)
        if status != 200:
            return None
        return json.loads(response) if headers.get_content_type() == "application/json" else response

    # Versions

    def _advance(self) -> int:
        """Write the next version by check-and-set, and return it; 0 if another client was quicker."""
        rows = self._call("GET", f"/v1/kv/{self._name}/a?consistent")
        index, version = (rows[0]["ModifyIndex"], int(base64.b64decode(rows[0]["Value"])) + 1) if rows else (0, 1)
        value = base64.b64encode(b"%d" % version).decode()
        service = {"ID": "versioned", "Service": self._name, "Address": str(FIRST_ADDRESS + version)}
        steps = [
            {"KV": {"Verb": "set", "Key": f"{self._name}/b", "Value": value}},
            {"Service": {"Verb": "set", "Node": self._name, "Service": service}},
            {"KV": {"Verb": "cas", "Key": f"{self._name}/a", "Value": value, "Index": index}},
        ]
        self.evidence.requested.setdefault(version, time.monotonic())
        if not self._call("PUT", "/v1/txn", steps):
            return 0
        self.evidence.acknowledged.append((time.monotonic(), version))
        self.evidence.wins.append(("version", index))
        return version

    def _read(self) -> None:
        agent, subject = self._choose_agent(), self._chance.choice((*self._paths, "DNS", "DNS"))
        if subject == "DNS":
            self._resolve(self._chance.choice(("service", "service", "query")), agent)
        else:
            self._look(subject, self._chance.choice(("", "consistent", "stale", "max_stale=1s")), agent)

    def _watch(self, subject: str, mode: str) -> None:
        last = self._last_seen.get((subject, mode))
        agent = self._client_agent if mode == "cached" else self._choose_agent()
        self._last_seen[subject, mode] = self._look(subject, mode, agent, last.index if last else 0)

    def _look(self, subject: str, mode: str, agent: str, index: int = 0) -> Sighting:
        """Read over HTTP, and record what was seen. Raises OSError."""
        path = f"{self._paths[subject]}&{mode}" + (f"&index={index}&wait={LONG_WAIT}s" if index else "")
        evidence, began = self.evidence, time.monotonic()
        status, body, headers = exchange(agent, "GET", path, timeout=2 * LONG_WAIT if index else TIMEOUT)
        if status not in (200, 404):
            raise ConnectionError(status, body)
        rows = json.loads(body) if status == 200 else []
        if subject == "keys":
            values = [int(base64.b64decode(row["Value"])) for row in rows]
            version = values[0] if len(values) == 2 and values[0] == values[1] else None
        else:
            instances = rows["Nodes"] if subject == "query" and rows else rows
            version = _version_of([row["Service"]["Address"] for row in instances])
        max_age = {"consistent": 0.0, "": TAKEOVER}.get(mode, math.inf)
        if "stale" in mode and agent != self._client_agent:  # Its last reply may have been in flight for long.
            age = int(headers["X-Consul-LastContact"]) / 1000
            max_age = TAKEOVER + (age if mode == "stale" else min(age, 1.0))
        reached = 0 if subject == "query" else int(headers["X-Consul-Index"])
        seen = Sighting(subject, version, began, time.monotonic(), max_age, reached, f"{agent} {mode}")
        if evidence is self.evidence:
            evidence.sightings.append(seen)
        return seen

    def _resolve(self, kind: str, agent: str) -> Sighting:
        began = time.monotonic()
        answer = DNSRecord.parse(
            DNSRecord.question(f"{self._name}.{kind}.consul").send(agent, DNS_PORT, timeout=TIMEOUT)
        )
        if answer.header.rcode == RCODE.SERVFAIL:
            raise ConnectionError(answer.header)
        seen = Sighting("DNS", _version_of([str(row.rdata) for row in answer.rr]), began, time.monotonic(), agent=agent)
        self.evidence.sightings.append(seen)
        return seen

    # Check-and-set, locks, and times to live

    def _swap_setting(self) -> None:
        number = self._chance.randrange(1000, 1 << 30)
        if self._chance.random() < 0.5:
            name, path = "autopilot", "/v1/operator/autopilot/configuration"
            current = self._call("GET", path)
            body = {**current, "MaxTrailingLogs": number}
        else:
            name, path = "entry", "/v1/config"
            current = self._call("GET", f"{path}/service-defaults/{self._name}") or {"ModifyIndex": 0}
            body = {"Kind": "service-defaults", "Name": self._name, "MaxInboundConnections": number}
        time.sleep(self._chance.uniform(0.0, 0.3))
        if self._call("PUT", f"{path}?cas={current['ModifyIndex']}", body):
            self.evidence.wins.append((name, current["ModifyIndex"]))

    def _hold_lock(self) -> None:
        """Take the lock and hold it for a while, through one agent, as `lictor lock` does.

        The session depends on nothing but its TTL, or also on the agent and has its TTL as lock delay.
        """
        agent, key = self._choose_agent(), f"/v1/kv/{self._name}-lock"
        alone = {"Node": self._name, "NodeChecks": [], "LockDelay": "0s"}
        settings = {"TTL": f"{TTL}s", **self._chance.choice((alone, {"LockDelay": f"{TTL}s"}))}
        safe_until = time.monotonic() + TTL
        session = self._call("PUT", "/v1/session/create", settings, agent)["ID"]
        held_since, end = math.inf, time.monotonic() + self._chance.choice((1.0, 2.0, 8.0))
        try:
            while (now := time.monotonic()) < min(safe_until, end) and not self._is_finished.is_set():
                if held_since == math.inf and self._call("PUT", f"{key}?acquire={session}", agent=agent):
                    held_since = time.monotonic()
                with contextlib.suppress(OSError):
                    if not self._call("PUT", f"/v1/session/renew/{session}", agent=agent):
                        break
                    safe_until = now + TTL
                time.sleep(0.2)
        finally:
            if held_since < (until := min(time.monotonic(), safe_until)):
                self.evidence.tenures.append((held_since, until))
        self._call("PUT", f"{key}?release={session}", agent=agent)
        self._call("PUT", f"/v1/session/destroy/{session}", agent=agent)

    def _expire_key(self) -> None:
        key, written = f"/v1/kv/{self._name}-ttl/{self._chance.getrandbits(32)}", time.monotonic()
        self._call("PUT", f"{key}?ttl={TTL}s", b"x")
        while self._call("GET", f"{key}?consistent"):
            if self._is_finished.wait(0.2):
                return
        self.evidence.expiries.append(Expiry(written, TTL, time.monotonic()))


def _version_of(addresses: list[str]) -> int | None:
    numbers = sorted(int(ipaddress.ip_address(address)) - int(FIRST_ADDRESS) for address in addresses)
    return numbers[1] if len(numbers) == 2 and numbers[0] == 0 else None
