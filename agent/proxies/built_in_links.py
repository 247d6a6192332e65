"""Joins the built-in proxies with their records in the monitor.

Such a proxy has no stream. It asks for its next snapshot as soon as it has applied one, which acknowledges that.
"""

import asyncio
import contextlib
from collections.abc import Collection, Iterator, Mapping, Sequence

from agent.proxies.monitoring.links import UP_TO_DATE, Observation, Progress, observe_snapshot
from agent.proxies.monitoring.monitor import ProxyMonitor
from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.monitoring.subjects import DataPlane, PlaneKind
from agent.proxies.snapshot_handle import ProxySnapshotHandle
from mesh.envoy.retention.excess import ListenerRules, describe_rules
from mesh.snapshot.parts import Snapshot
from model.scoped_ids import ScopedID

LINK_TIMEOUT = 8.0
"""Seconds after a response within which a running proxy sends its next request."""
_PLANE = DataPlane(PlaneKind.BUILT_IN)


class BuiltInLink:
    """Implements `agent.proxies.monitoring.links.ProxyLink`."""

    def __init__(self, handle: ProxySnapshotHandle) -> None:
        self.handle = handle
        self.record: ProxyRecord
        self.requests = 0
        """How many are waiting."""
        self.timer: asyncio.TimerHandle | None = None
        self._acknowledged: Snapshot | None = None
        self._has_newest = False
        self._noted_version = -1
        """That of the handle, to which `_has_newest` refers."""
        self._progress, self._answers = Progress(), 0
        self._version = ""
        self._closed: Mapping[str, int] = {}
        self._closed_ports: Collection[int] = ()
        """Those that the proxy says it has closed."""

    @property
    def handles(self) -> Sequence[ProxySnapshotHandle]:
        return (self.handle,)

    def note_request(self, version: str, closed_ports: Collection[int]) -> None:
        """Note the version of the snapshot that the proxy has, and the ports that it has closed."""
        self._answers += version != self._version
        self._version, self._closed_ports = version, closed_ports

    def note_snapshot(self, snapshot: Snapshot, version: int, is_acknowledged: bool) -> None:
        """Note the snapshot at a version of the handle, and whether the proxy's request shows that it has that."""
        self._has_newest, self._noted_version = is_acknowledged, version
        if is_acknowledged:
            self._acknowledged = snapshot

    def observe(self, now: float) -> Observation:
        # Only a waiting request learns of changes.
        is_delivered = self.requests > 0 and self._has_newest and self._noted_version == self.handle.version
        return self._progress.observe(observe_snapshot(self.handle, now), is_delivered, self._answers, now)

    def list_rules(self) -> ListenerRules | None:
        if self._acknowledged is None:
            return None
        rules = describe_rules(self._acknowledged)
        return {name: layout for name, layout in rules.items() if layout.port not in self._closed_ports}

    def close_listeners(self, ports: Mapping[str, int]) -> None:
        self._closed = ports
        self.handle.advance()  # That wakes its request.

    def list_ports_to_close(self) -> list[int]:
        """Return the ports that the proxy must keep closed. If its snapshot is up to date, it gets that instead."""
        is_fresh = observe_snapshot(self.handle, asyncio.get_running_loop().time()) is UP_TO_DATE
        return [] if is_fresh else sorted(self._closed.values())


class BuiltInLinks:
    """The links of all built-in proxies, by their clients; see `identify_client`."""

    def __init__(self, monitor: ProxyMonitor) -> None:
        self._monitor = monitor
        self._links: dict[str, BuiltInLink] = {}

    @contextlib.contextmanager
    def track(self, client: str, key: ScopedID, handle: ProxySnapshotHandle) -> Iterator[BuiltInLink]:
        """Count a proxy as connected for the duration of a request with a valid token, and a little longer."""
        link, monitor = self._links.get(client), self._monitor
        record = monitor.find_records(client).get("")
        subject = monitor.find_subject(key) or (record.subject if record is not None else None)
        if subject is None:
            yield BuiltInLink(handle)
            return
        if link is None:
            link = self._links[client] = BuiltInLink(handle)
            link.record = monitor.attach(client, "", subject, _PLANE, link, key)
        monitor.set_subject(link.record, subject)
        monitor.note_new_rules(link.record)
        link.handle, link.requests = handle, link.requests + 1
        try:
            yield link
        finally:
            link.requests -= 1
            if link.timer is not None:
                link.timer.cancel()
            link.timer = asyncio.get_running_loop().call_later(LINK_TIMEOUT, self._unlink_unused, client)

    def _unlink_unused(self, client: str) -> None:
        if (link := self._links.get(client)) is not None and not link.requests:
            self._monitor.detach(self._links.pop(client).record, link)

    def refuse(self, client: str, reason: str, closed_ports: Collection[int]) -> list[int] | None:
        """Note a refused request; returns the ports that the proxy must close, or None if its rules are unknown."""
        self._unlink_unused(client)
        record = self._monitor.find_records(client).get("")
        if record is None:
            return None
        self._monitor.note_refusal(record, reason, closed_ports)
        return None if record.reference is not None and record.reference.problem else sorted(record.closed.values())
