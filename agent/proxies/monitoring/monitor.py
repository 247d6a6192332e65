"""Looks at every proxy of this agent from time to time, and more often at those that are not up to date."""

import asyncio
import contextlib
import logging
import math
import secrets
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from agent.proxies.monitoring.links import UP_TO_DATE, Observation, ProxyLink
from agent.proxies.monitoring.records import REFUSAL_MEMORY, ProxyRecord, combine_statuses
from agent.proxies.monitoring.references import Reference
from agent.proxies.monitoring.storage import RecordFile
from agent.proxies.monitoring.subjects import DataPlane, PlaneKind, Subject
from agent.proxies.pod_members import find_pod_key
from agent.proxies.snapshots import ProxySnapshots
from agent.proxies.states import Delivery, Standing, find_state, may_miss_denials
from agent.proxies.unregistered_proxies import CombinedProxyRegistry
from agent.services.local_state import LocalState, with_owner
from eventloop.change_counter import ChangeCounter
from eventloop.fairness import Slices
from eventloop.imports import import_in_thread
from mesh.envoy.retention.excess import ListenerRules
from mesh.services.central_defaults import defaults_name
from mesh.services.native import is_grpc_program
from mesh.signatures import Signer
from model.acl.authorizer import ALLOW_ALL
from model.kinds import PROXY_KINDS
from model.scoped_ids import ScopedID, service_key
from model.structs.proxy_status import (
    OUTDATED_CHECK,
    ProxyAddress,
    ProxyStatus,
    SyncState,
    compose_outdated_check,
)

log = logging.getLogger("lictor.agent.proxy")

SCAN_INTERVAL, WATCH_INTERVAL, HURRIED_INTERVAL = 5.0, 1.0, 0.2
"""Seconds between two looks: at every proxy, at one that is not up to date, and at one that a client is waiting for."""
REFERENCE_DELAY = 4.0
"""Seconds before today's rules are composed for a proxy. Most reconnect or log in again by then."""


class ProxyMonitor:
    """The records of all proxies that this agent configures, or has configured."""

    def __init__(
        self,
        snapshots: ProxySnapshots,
        registry: CombinedProxyRegistry,
        local: LocalState,
        data_dir: Path | None,
        list_tokens: Callable[[], Sequence[str]],
        find_cluster_key: Callable[[], bytes | None] | None = None,
    ) -> None:
        """`list_tokens` returns tokens to read rules with, first the agent's. Servers sign with the cluster's key."""
        self.snapshots, self._registry, self._local = snapshots, registry, local
        self._list_tokens = list_tokens
        self._file = RecordFile(data_dir)
        self._find_key = find_cluster_key or (lambda: self._file.key)
        self._signer = Signer()
        self.on_new_key: list[Callable[[], None]] = []
        self._records: dict[str, dict[str, ProxyRecord]] = {}
        """By client and label."""
        self._by_address: dict[ProxyAddress, list[ProxyRecord]] = {}
        self._watched: dict[ProxyRecord, None] = {}
        """Those that are looked at more often."""
        self._has_work = asyncio.Event()
        self._needs_saving = self._can_translate = False
        self.changes = ChangeCounter()
        """Counts the changes of `list_statuses`."""
        for record in self._file.load(asyncio.get_running_loop().time()):
            self._insert(record)

    @property
    def signer(self) -> Signer:
        """Signs what proxies present when they reconnect."""
        if self._signer.use_key(self._find_key()):
            for callback in self.on_new_key:
                callback()
        return self._signer

    # For the connections of data planes

    def find_subject(self, key: ScopedID) -> Subject | None:
        """Return the registration with a key of the agent's registry, if there is one."""
        if (registered := self._local.registered.get(key)) is not None:
            return Subject(registered, takes_defaults=self._local.has_central_defaults)
        catalogued = self._registry.catalogued
        pod = catalogued.find_pod(key)
        service = pod.main if pod is not None else self._registry.services.get(key)
        if service is None:
            return None
        further = list(pod.further) if pod is not None and pod.further else None
        node = catalogued.node_of(key)
        return Subject(service, node, catalogued.node_address(key) or "", pod is not None, further, bool(node))

    def find_records(self, client: str) -> Mapping[str, ProxyRecord]:
        """Return the records of a client by their labels."""
        return self._records.get(client, {})

    def attach(
        self, client: str, label: str, subject: Subject, plane: DataPlane, link: ProxyLink, key: ScopedID | None
    ) -> ProxyRecord:
        """Give a proxy's record a link. `key` is None if the link's token is refused."""
        record = self.find_records(client).get(label)
        if record is None:
            record = ProxyRecord(client, label, subject, plane, asyncio.get_running_loop().time())
            for other in self._by_address.get(_list_addresses(record)[0], ()):  # Its snapshot may be as old.
                if other.closed and not other.is_obsolete:
                    record.closed = other.closed
            self._insert(record)
        self.set_subject(record, subject)
        record.key, record.plane = key, plane
        record.attach(link)
        self._note_return(record)
        self.watch(record)
        return record

    def detach(self, record: ProxyRecord, link: ProxyLink) -> None:
        """Undo `attach`."""
        record.detach(link, asyncio.get_running_loop().time())
        self.watch(record)

    def note_refusal(self, record: ProxyRecord, reason: str, closed_ports: Collection[int] = ()) -> None:
        """Note a refused request of a proxy that gets no link for it, and the ports that the proxy has closed."""
        record.refusal = Observation(Standing.REFUSED, Delivery.ACKNOWLEDGED, reason)
        record.seen_at = asyncio.get_running_loop().time()
        record.held = {name: layout for name, layout in record.held.items() if layout.port not in closed_ports}
        self._note_return(record)
        self.watch(record)

    def _note_return(self, record: ProxyRecord) -> None:
        """Report a record again, unless what it says may be about rules that its proxy no longer has."""
        if record.is_obsolete and not record.is_in_review:
            record.is_obsolete = False
            self.changes.advance()

    def set_subject(self, record: ProxyRecord, subject: Subject) -> None:
        """Note the current registration of a proxy."""
        if subject != record.subject:
            self._unlist(record)
            record.subject = subject
            self._list(record)
            self.watch(record)

    def watch(self, record: ProxyRecord) -> None:
        """Look at a record soon."""
        self._watched[record] = None
        self._has_work.set()
        self.note_new_rules(record)

    def note_answer(self, record: ProxyRecord) -> None:
        """Note that a proxy has said which rules it has. Call this before it is sent anything else."""
        if record.is_in_review:
            record.read_rules()
            self._note_return(record)
        self.note_new_rules(record)

    def note_new_rules(self, record: ProxyRecord) -> None:
        """Note that a proxy has been sent something, or has acknowledged it."""
        self._needs_saving |= not record.subject.node

    # For reports

    @property
    def has_registrations(self) -> bool:
        """Whether a proxy or a gRPC program is registered with this agent."""
        return any(item.kind in PROXY_KINDS or is_grpc_program(item) for item in self._local.services.values())

    def list_records(self) -> list[ProxyRecord]:
        """Return all records."""
        return [record for records in self._records.values() for record in records.values()]

    def list_statuses(self) -> Iterator[tuple[ProxyAddress, ProxyStatus]]:
        """Yield the status of each registration; the node of this agent's own ones is ""."""
        for address in list(self._by_address):
            if (status := self.find_status(address)) is not None:
                yield address, status

    def find_status(self, address: ProxyAddress) -> ProxyStatus | None:
        """Return the status of a registration; None if no proxy has connected for it."""
        if (combined := combine_statuses(self._by_address.get(address, ()))) is None:
            return None
        record, status = combined
        for service in record.subject.further or ():
            if (service.id, service.namespace) == (address.id, address.namespace):
                return replace(status, id=service.id, namespace=service.namespace, service=defaults_name(service))
        return status

    def inspect(self, address: ProxyAddress) -> ProxyStatus | None:
        """Return the status of a registration as of now."""
        for record in list(self._by_address.get(address, ())):
            self._look(record, asyncio.get_running_loop().time())
        return self.find_status(address)

    def forget(self, addresses: Collection[ProxyAddress]) -> None:
        """Forget some proxies of other nodes that are not connected here, once they no longer try."""
        for address in addresses:
            for record in list(self._by_address.get(address, ())):
                if not record.links and address == _list_addresses(record)[0]:
                    record.is_obsolete = True
                    self.changes.advance()
                    self.watch(record)

    # Looking

    async def run(self) -> None:
        """Watch until cancelled."""
        clock, next_scan = asyncio.get_running_loop().time, 0.0
        while True:
            is_scan = clock() >= next_scan
            if is_scan:
                next_scan = clock() + SCAN_INTERVAL
                _ = self.signer  # It may have a new key.
            await self.look_at(self.list_records() if is_scan else list(self._watched))
            if is_scan and self._needs_saving:
                await self.save()
            self._has_work.clear()
            is_hurried = any(record.awaited_index > record.status.index and record.links for record in self._watched)
            pause = HURRIED_INTERVAL if is_hurried else WATCH_INTERVAL if self._watched else math.inf
            await asyncio.sleep(HURRIED_INTERVAL)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(min(clock() + pause - HURRIED_INTERVAL, next_scan)):
                    await self._has_work.wait()

    async def save(self) -> None:
        """Write the records of this agent's own proxies."""
        self._needs_saving = False
        await self._file.save([record for record in self.list_records() if not record.subject.node])

    async def look_at(self, records: Collection[ProxyRecord]) -> None:
        """Bring the statuses of some records up to date, and act on them."""
        clock, slices = asyncio.get_running_loop().time, Slices()
        for record in records:
            if record.unsure_since is not None and record.plane.kind is PlaneKind.ENVOY and not self._can_translate:
                with contextlib.suppress(ImportError):  # After a restart, no Envoy may have connected yet.
                    await import_in_thread("mesh.envoy.shared_calls")
                    await import_in_thread("mesh.envoy.shared_envoy")
                    self._can_translate = True
            if self.find_records(record.client).get(record.label) is record:
                try:
                    self._look(record, clock())
                except Exception:
                    log.exception("cannot check whether a proxy is up to date: proxy=%s", record.subject.service.id)
            if slices.is_over:
                await slices.pause()

    def _look(self, record: ProxyRecord, now: float) -> None:
        if record.is_in_review:
            record.read_rules()
        observation = record.observe(now)
        if observation is UP_TO_DATE and record.status.state == SyncState.CURRENT and record not in self._watched:
            return
        if record.links:
            self._note_return(record)
        elif not record.is_obsolete and self._has_successor(record):
            record.is_obsolete = True
            self.changes.advance()
        self._note_second_process(record, now)
        if self._is_over(record, now):
            self._remove(record)
            return
        excessive = []
        is_catching_up = record.unsure_since is not None and observation.delivery is Delivery.UNDER_WAY
        if is_catching_up or may_miss_denials(observation.standing, observation.delivery):  # It may fail again.
            excessive = record.compare(self._read_reference(record, now), now)
        else:
            record.stop_comparing()
        closed, earlier = record.closed, record.status
        action = record.act(observation, excessive, now)
        is_current = find_state(observation.standing, observation.delivery) is SyncState.CURRENT
        handles = record.links[-1].handles if record.links else ()
        is_awaited = record.awaited_index > earlier.index
        has_index = is_awaited and is_current and not any(map(self.snapshots.is_busy, handles))
        if record.describe(observation, action, has_index, now):
            self.changes.advance()
            if not record.is_obsolete:
                _log_change(record, earlier)
        if record.closed is not closed:
            self.note_new_rules(record)
        if not record.subject.node:
            self._divert(service_key(record.subject.service))
        if observation is UP_TO_DATE and record.awaited_index <= record.status.index:
            self._watched.pop(record, None)
        else:
            self._watched[record] = None

    def _has_successor(self, record: ProxyRecord) -> bool:
        """Return whether another client is served for the same registration, as after a new login."""
        others = self._by_address[_list_addresses(record)[0]]
        return any(other.links and other.status.state not in ("", SyncState.DISCONNECTED) for other in others)

    def _note_second_process(self, record: ProxyRecord, now: float) -> None:
        """Tell a process that runs beside its successor from one that has only changed its token."""
        others = self._by_address[_list_addresses(record)[0]]
        has_outlived = any(record.is_retrying_beside(other, now) for other in others)
        if has_outlived != record.has_outlived_successor:
            record.has_outlived_successor = has_outlived
            self.changes.advance()

    def _is_over(self, record: ProxyRecord, now: float) -> bool:
        """Return whether a record can go: its proxy no longer connects, and it is obsolete or has no registration.

        Only the leader knows whether a proxy of another node is still registered; see `forget`.
        """
        if record.links or record.is_refused(now):
            return False
        if record.is_obsolete:
            return True
        is_registered = record.subject.node or service_key(record.subject.service) in self._local.registered
        return not is_registered and now > record.seen_at + REFUSAL_MEMORY

    def _read_reference(self, record: ProxyRecord, now: float) -> ListenerRules | None:
        """Return today's rules for a proxy; None while they are unknown, or not needed yet."""
        if record.unsure_since is None:
            record.unsure_since = now
        # One whose token was refused only once has probably logged in again, as another client.
        last_sign = record.seen_at if not record.links and record.is_refused(now) else now
        if last_sign < record.unsure_since + REFERENCE_DELAY or not record.read_rules():
            return None
        if record.plane.kind is PlaneKind.ENVOY and not self._can_translate:
            return None
        self._follow_registration(record)
        subject, key = record.subject, service_key(record.subject.service)
        if record.reference is None or record.reference.subject is not subject:
            if record.reference is not None:
                record.reference.close()
            ports = {layout.port for layout in record.held.values()}
            label = record.label or str(key)
            record.reference = Reference(self.snapshots, subject, record.plane, label, ports, record.last_results)
        tokens = [self._local.service_token(key)] if not subject.node and key in self._local.registered else []
        own = self._list_tokens()
        return record.reference.read([*tokens, *own], own[0], now)

    def _follow_registration(self, record: ProxyRecord) -> None:
        """Keep the subject of a proxy up to date whose link no longer does."""
        service, node = record.subject.service, record.subject.node
        if record.links and record.key is not None:
            return
        if node and record.catalog_entry is None:
            stack, secret = contextlib.ExitStack(), secrets.token_hex(16)  # No client can have the same key.
            tracking = self._registry.catalogued.track(
                node, service_key(service), secret, ALLOW_ALL, find_pod_key(service)
            )
            record.catalog_entry = stack.enter_context(tracking), stack
        subject = self.find_subject(record.catalog_entry[0] if record.catalog_entry else service_key(service))
        if subject is not None and defaults_name(subject.service) == defaults_name(service):
            self.set_subject(record, subject)

    def _divert(self, key: ScopedID) -> None:
        """Give one of this agent's registrations its critical check, or take that away."""
        status, service = self.find_status(ProxyAddress("", *key)), self._local.services.get(key)
        check_id = ScopedID(OUTDATED_CHECK + key.id, key.namespace)
        is_wanted = service is not None and status is not None and status.is_diverted
        if service is not None and is_wanted and check_id not in self._local.checks:
            check = compose_outdated_check(self._local.node.node, service)
            self._local.put_check(with_owner(check, service), None, self._local.service_token(key))
        elif not is_wanted and check_id in self._local.checks:
            self._local.remove_check(check_id)

    def _insert(self, record: ProxyRecord) -> None:
        self._records.setdefault(record.client, {})[record.label] = record
        self._list(record)
        self._watched[record] = None

    def _remove(self, record: ProxyRecord) -> None:
        record.stop_comparing()
        self._unlist(record)
        self._watched.pop(record, None)
        del self._records[record.client][record.label]
        if not self._records[record.client]:
            del self._records[record.client]
        self.note_new_rules(record)
        if not record.subject.node:
            self._divert(service_key(record.subject.service))

    def _list(self, record: ProxyRecord) -> None:
        for address in _list_addresses(record):
            self._by_address.setdefault(address, []).append(record)
        self.changes.advance()

    def _unlist(self, record: ProxyRecord) -> None:
        for address in _list_addresses(record):
            self._by_address[address].remove(record)
            if not self._by_address[address]:
                del self._by_address[address]
        self.changes.advance()


def _list_addresses(record: ProxyRecord) -> list[ProxyAddress]:
    """Return where a proxy's registrations are in the catalog, the main one first."""
    subject = record.subject
    return [ProxyAddress(subject.node, item.id, item.namespace) for item in (subject.service, *(subject.further or ()))]


def _log_change(record: ProxyRecord, earlier: ProxyStatus) -> None:
    status = record.status
    if opened := set(earlier.closed_ports or ()).difference(status.closed_ports or ()):
        log.info("ports of a proxy are open again: proxy=%s ports=%s", status.id, sorted(opened))
    if closed := set(status.closed_ports or ()).difference(earlier.closed_ports or ()):
        text = "closed ports of a proxy whose rules admit a denied call: proxy=%s ports=%s reason=%s"
        log.warning(text, status.id, sorted(closed), status.reason)
    elif status.is_diverted and not earlier.is_diverted:
        text = "leading callers away from a proxy whose rules admit a denied call: proxy=%s reason=%s"
        log.warning(text, status.id, status.reason)
