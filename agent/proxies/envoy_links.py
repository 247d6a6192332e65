"""Joins the proxies of one Envoy's stream with their records in the monitor."""

import asyncio
from collections.abc import Mapping, Sequence, Set
from typing import TYPE_CHECKING, Protocol

from msgspec.structs import replace

from agent.proxies.monitoring.links import UP_TO_DATE, Observation, Progress, observe_refusal, observe_snapshot
from agent.proxies.monitoring.monitor import ProxyMonitor
from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.monitoring.subjects import DataPlane, Subject, issue_ticket, read_ticket
from agent.proxies.snapshot_handle import ProxySnapshotHandle
from agent.proxies.snapshot_sources import ServedProxy
from agent.proxies.states import Delivery, Standing
from mesh import naming
from mesh.envoy.delta.stream import DeltaStream
from mesh.envoy.resource import FILTER, LISTENER, ROOTS, SECRET, Resource, Resources, with_resources, with_version
from mesh.envoy.retention.excess import ListenerRules
from mesh.extensions.plugins import LACKS_CODE
from mesh.proxy_code import NOT_SERVED
from mesh.services.central_defaults import defaults_name
from mesh.snapshot.parts import Snapshot
from model.scoped_ids import ScopedID

if TYPE_CHECKING:
    from mesh.envoy.retention.history import ChainHistory

_UNREGISTERED = Observation(Standing.UNREGISTERED, Delivery.UNDER_WAY, "it is no longer registered")

_WASM_FAILURE = "Unable to create Wasm"
"""Envoy's words for a module that it cannot load, which name neither the extension nor the file."""


class EnvoyStream(Protocol):
    """A stream, as its links see it."""

    delta: DeltaStream
    history: "ChainHistory"
    problems: dict[str, str]
    answers: int
    snapshots: Mapping[str, Snapshot]
    """Those that it was given last."""

    @property
    def is_delivered(self) -> bool:
        """Whether Envoy has answered everything that was composed for it."""

    def refresh(self) -> None:
        """Build the resources again."""

    def list_failed_plugins(self, owner: str) -> list[str]:
        """See `DeltaXdsStream`."""

    def translation_problems(self, label: str) -> tuple[str, ...]:
        """See `DeltaXdsStream`."""


class _Link:
    """Implements `agent.proxies.monitoring.links.ProxyLink`."""

    __slots__ = ("_progress", "_ticket", "closed", "label", "owner", "proxy", "record", "stream")

    def __init__(self, stream: EnvoyStream, label: str, owner: str, proxy: ServedProxy) -> None:
        self.stream, self.label, self.owner, self.proxy = stream, label, owner, proxy
        self.record: ProxyRecord
        self.closed: Mapping[str, int] = {}
        self._progress = Progress()
        self._ticket: tuple[Subject, bytes | None, str] | None = None
        """The last one, after what it was made of."""

    def issue_ticket(self, key: bytes | None) -> str:
        subject = self.record.subject
        if self._ticket is None or self._ticket[0] is not subject or self._ticket[1] != key:
            self._ticket = subject, key, issue_ticket(subject, self.proxy.client, key)
        return self._ticket[2]

    @property
    def handles(self) -> Sequence[ProxySnapshotHandle]:
        return (self.proxy.handle,) if self.proxy.handle is not None else ()

    def observe_composition(self, now: float) -> Observation:
        if self.proxy.refusal:
            return observe_refusal(self.proxy.refusal)
        return observe_snapshot(self.proxy.handle, now) if self.proxy.handle is not None else _UNREGISTERED

    def observe(self, now: float) -> Observation:
        composed, stream = self.observe_composition(now), self.stream
        if composed.standing is Standing.REFUSED:
            return composed
        if not stream.snapshots and self.record.refusal is not None and self.record.is_refused(now):
            return self.record.refusal  # A token that lacks a right is refused only once there is something to send.
        if composed.delivery is not Delivery.STALLED and (rejection := self._find_rejection()):
            ports = stream.history.list_closed_ports(self.owner)
            return Observation(composed.standing, Delivery.REJECTED, rejection, ports)
        return self._progress.observe(composed, stream.is_delivered, stream.answers, now)

    def _find_rejection(self) -> str:
        if NOT_SERVED in self.stream.translation_problems(self.label):
            return NOT_SERVED
        snapshot = self.stream.snapshots.get(self.label)
        plugins = self.stream.list_failed_plugins(self.owner)
        plugins += (text for text in (snapshot.problems if snapshot is not None else ()) if text.endswith(LACKS_CODE))
        for kind, reason in self.stream.problems.items():
            if kind == FILTER and plugins:
                continue
            if not self.owner or self.stream.history.is_rejected(kind, self.owner):
                text = f"Envoy rejects a {kind.rpartition('.')[2]}: {reason}"
                is_wasm = kind == LISTENER and _WASM_FAILURE in reason and not plugins
                return f"builtin/wasm cannot load its module, so {text}" if is_wasm else text
        return "; ".join(plugins)

    def list_rules(self) -> ListenerRules | None:
        return self.stream.history.list_held(self.owner, is_trusted=not self.proxy.refusal)

    def close_listeners(self, ports: Mapping[str, int]) -> None:
        self.closed = ports
        self.stream.refresh()


class EnvoyLinks:
    """The links of one stream, by the labels of their proxies."""

    __slots__ = ("_links", "_monitor", "_plane", "_presented", "_stream", "_ticketed")

    def __init__(self, monitor: ProxyMonitor, stream: EnvoyStream, plane: DataPlane) -> None:
        self._monitor, self._stream, self._plane = monitor, stream, plane
        self._links: dict[str, _Link] = {}
        self._presented: dict[str, str] = {}
        """By owner, a version of its CAs that Envoy has presented, and that may have a ticket."""
        self._ticketed: dict[str, Resource] = {}
        """The last secrets with tickets."""

    def __bool__(self) -> bool:
        return bool(self._links)

    def find_label(self, key: ScopedID) -> str | None:
        """Return the label of the proxy that has a key in the agent's registry; None if the stream has none."""
        return next((label for label, link in self._links.items() if link.proxy.key == key), None)

    def note_secrets(self, versions: Mapping[str, str]) -> None:
        """Note the versions of the secrets that Envoy has when it reconnects."""
        self._presented = {
            owner: version for name, version in versions.items() if (owner := self._find_owner(name)) is not None
        }

    def _find_owner(self, secret: str) -> str | None:
        """Return the owner of a secret that carries a ticket; None for any other secret."""
        owner, _, name = secret.partition("~") if self._plane.is_shared else ("", "", secret)
        return owner if name.startswith(ROOTS) else None

    def update(self, proxies: Mapping[str, ServedProxy]) -> bool:
        """Link exactly those of some proxies that are known; returns whether a ticket may have to change."""
        has_changed = False
        for label, link in list(self._links.items()):
            if label not in proxies or proxies[label].client != link.proxy.client:
                self._monitor.detach(self._links.pop(label).record, link)
        for label, proxy in proxies.items():
            current = self._find_current(proxy)
            if (known := self._links.get(label)) is None:
                has_changed |= self._link(label, proxy, current)
                continue
            if bool(known.proxy.refusal) != bool(proxy.refusal):
                self._monitor.watch(known.record)
            known.proxy, known.record.key = proxy, None if proxy.refusal else proxy.key
            if current is not None and current != known.record.subject:
                self._monitor.set_subject(known.record, current)
                has_changed = True
        return has_changed

    def _find_current(self, proxy: ServedProxy) -> Subject | None:
        """Return a proxy's registration, if its token may write that."""
        subject = self._monitor.find_subject(proxy.key) if proxy.key is not None and not proxy.refusal else None
        if subject is None or proxy.authorizer is None:
            return None
        service = subject.service
        return (
            subject
            if proxy.authorizer.within(service.namespace).allowed("service", "write", defaults_name(service))
            else None
        )

    def _link(self, label: str, proxy: ServedProxy, subject: Subject | None) -> bool:
        """Link a proxy. Without a registration, it has to be known from before, or to bring a ticket."""
        link = _Link(self._stream, label, naming.owner_name(label) if self._plane.is_shared else "", proxy)
        if subject is None and (record := self._monitor.find_records(proxy.client).get(label)) is not None:
            subject = record.subject
        if subject is None and (version := self._presented.get(link.owner)):
            subject = read_ticket(version, proxy.client, self._monitor.signer)
        if subject is None:
            return False
        plane = replace(self._plane, network=proxy.network) if proxy.network is not None else self._plane
        key = None if proxy.refusal else proxy.key
        link.record = self._monitor.attach(proxy.client, label, subject, plane, link, key)
        self._links[label] = link
        self._presented.pop(link.owner, None)
        return True

    def refuse(self, reason: str) -> None:
        """Note that the token of the whole stream is refused."""
        for link in self._links.values():
            link.proxy, link.record.key = link.proxy._replace(refusal=reason), None

    def note_answer(self) -> None:
        """Note that Envoy has presented its listeners, or answered for them."""
        for link in self._links.values():
            self._monitor.note_answer(link.record)

    def note_rejection(self) -> None:
        """Note that Envoy has rejected something."""
        for link in self._links.values():
            self._monitor.watch(link.record)

    def list_closed(self, has_snapshots: bool) -> Set[str]:
        """Return the listeners that Envoy must not have. A snapshot that is up to date is sent instead."""
        closed: set[str] = set()
        for link in self._links.values():
            if not link.closed:
                continue
            if not has_snapshots or link.observe_composition(asyncio.get_running_loop().time()) is not UP_TO_DATE:
                closed.update(link.closed, map(naming.front_listener, link.closed))
        return closed

    def add_tickets(self, resources: Resources) -> Resources:
        """Return resources in which the CAs of each proxy of another node have its ticket in their versions."""
        remote = {link.owner: link for link in self._links.values() if link.record.subject.node}
        if not remote:
            return resources
        key, earlier, self._ticketed = self._monitor.signer.key, self._ticketed, {}
        for name, secret in resources[SECRET].items():
            if (owner := self._find_owner(name)) is not None and owner in remote:
                version = secret.version + remote[owner].issue_ticket(key)
                is_known = name in earlier and earlier[name].version == version
                self._ticketed[name] = earlier[name] if is_known else with_version(secret, version)
        return {**resources, SECRET: with_resources(resources[SECRET], self._ticketed)}

    def close(self) -> None:
        """Leave the records without these links."""
        self.update({})
