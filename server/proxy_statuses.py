"""What the agents have told the leader about their proxies. Sans-IO; times are from a monotonic clock, in seconds."""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from model.names import NodeName, ServiceName
from model.namespaces import Stored, stored
from model.structs.proxy_status import ProxyAddress, ProxyStatus, SyncState, WantedIndex

ProxyKey = tuple[NodeName, str, Stored]
"""The node, the ID, and the namespace of a proxy."""
PROXY_KEY = "lictor-proxy-key"
"""The system metadata with the secret for `mesh.signatures`."""
WANTED_TTL = 30.0
"""Seconds for which agents are asked to confirm an index after a client has last waited for it."""
MAX_WANTED = 64
"""The most services for which different indexes are asked; beyond that, all proxies are."""


def key_of(node: str, proxy_id: str, namespace: Stored) -> ProxyKey:
    """Return the key of a proxy."""
    return NodeName(node), proxy_id, namespace


class Silence(NamedTuple):
    """Since when no agent has reported a registered proxy, and whether it may have missed a denial meanwhile."""

    since: float
    may_admit_denied: bool = False


@dataclass(slots=True)
class Reporter:
    """One agent, and its current series of reports."""

    name: str
    series: str
    heard_at: float
    is_complete: bool = False
    """Whether it has sent all its proxies once."""
    rows: dict[ProxyKey, ProxyStatus] = field(default_factory=dict)
    departed: dict[ProxyKey, ProxyAddress] = field(default_factory=dict)
    """Its rows of other nodes' proxies that are not connected to it."""


class ProxyStatusTable:
    """The statuses by agent and by proxy. A Pod's proxy may be in the reports of several servers."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.has_news = asyncio.Event()
        """Set when a proxy's critical check has to change, or agents have to be asked."""
        self.clear()

    def clear(self) -> None:
        """Forget everything, at the start of a leadership."""
        self.reporters: dict[NodeName, Reporter] = {}
        self._by_proxy: dict[ProxyKey, list[Reporter]] = {}
        self._wanted: dict[str, tuple[int, float]] = {}
        """By service in lower case, or "" for all: an index, and when that was last asked for."""
        self.unheard: dict[ProxyKey, Silence] = {}
        self.counts: dict[str, int] = {}
        """The number of proxies by state, as of the leader's last look."""
        self.admitting_denied = 0
        self.lacking_roots: dict[NodeName, int] = {}
        """By node, how many proxies a revocation of roots is waiting for."""

    def begin_report(self, agent: str, series: str, is_first: bool) -> Reporter | None:
        """Return the agent of a report; None if that builds on reports which this table has not got."""
        if is_first:
            self.remove_reporter(NodeName(agent))
            self.reporters[NodeName(agent)] = Reporter(agent, series, 0.0)
        reporter = self.reporters.get(NodeName(agent))
        if reporter is None or reporter.series != series:
            return None
        reporter.heard_at = self.clock()
        return reporter

    def remove_reporter(self, name: NodeName) -> None:
        """Forget an agent with its rows."""
        if (reporter := self.reporters.pop(name, None)) is not None:
            for key in list(reporter.rows):
                self.remove(reporter, key)

    def put(self, reporter: Reporter, status: ProxyStatus) -> None:
        """Add or replace an agent's row."""
        key = key_of(status.node, status.id, stored(status.namespace))
        earlier = reporter.rows.get(key)
        if earlier is None:
            self._by_proxy.setdefault(key, []).append(reporter)
        reporter.rows[key] = status
        reporter.departed.pop(key, None)
        if status.state == SyncState.DISCONNECTED and key[0] != NodeName(reporter.name):
            reporter.departed[key] = ProxyAddress(status.node, status.id, key[2])
        was_diverted = earlier is not None and earlier.is_diverted
        was_lost = key in self.unheard and self.unheard[key].may_admit_denied
        if was_diverted or was_lost or any(other.rows[key].is_diverted for other in self._by_proxy[key]):
            self.has_news.set()

    def remove(self, reporter: Reporter, key: ProxyKey) -> None:
        """Remove an agent's row, if it has that."""
        reporter.departed.pop(key, None)
        if reporter.rows.pop(key, None) is not None:
            others = [other for other in self._by_proxy.pop(key) if other is not reporter]
            if others:
                self._by_proxy[key] = others

    def list_reporters(self, key: ProxyKey) -> list[Reporter]:
        """Return the agents that have a row for a proxy."""
        return self._by_proxy.get(key, [])

    def list_keys(self) -> list[ProxyKey]:
        """Return all proxies that have rows."""
        return list(self._by_proxy)

    def want_index(self, service: str, index: int) -> None:
        """Have the proxies of a service, or all, confirmed up to an index."""
        service = ServiceName(service) if len(self._wanted) < MAX_WANTED else ""
        earlier, _ = self._wanted.get(service, (0, 0.0))
        self._wanted[service] = max(index, earlier), self.clock()
        if index > earlier:
            self.has_news.set()

    def list_wanted(self) -> Iterator[WantedIndex]:
        """Yield the indexes that clients are waiting for."""
        for service, (index, asked_at) in list(self._wanted.items()):
            if self.clock() > asked_at + WANTED_TTL:
                del self._wanted[service]
            else:
                yield WantedIndex(index, service)
