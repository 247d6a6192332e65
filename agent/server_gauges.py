"""The gauges that only a server has."""

import heapq
import itertools
import math
import time
from collections import Counter

from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY, read_age
from agent.telemetry.expiries import update_expiry_gauges
from gossip.core import Status
from model.kinds import CRITICAL, MAINTENANCE, SERF_HEALTH, EntryKind
from model.metrics import Metrics
from model.namespaces import ANY_NAMESPACE, DEFAULT_PARTITION, Stored, spelled
from model.structs.catalog import HealthCheck
from model.structs.peering import ACTIVE, ESTABLISHING
from model.structs.proxy_status import SyncState
from server.autopilot.rules import failure_tolerance
from server.certificate_authority.roots import find_issuer
from server.expiries import list_expiries
from server.server import Server
from server.spiffe.rows import diagnose_bundle, list_trust_domains
from server.state.store import Store

MAX_NAMESPACE_LABELS = 200
"""The namespaces that get a series of their own in each gauge; every series costs time at each export."""
MAX_UNHEALTHY = 200
"""The most failed nodes, and the most critical instances, that get a series."""


def update_server_gauges(server: Server, metrics: Metrics) -> None:
    """Set the gauges of a server."""
    raft = server.raft
    is_leader = raft.is_leader
    store = server.fsm.store
    metrics.set_gauge("server.isLeader", float(is_leader))
    metrics.set_gauge("raft.peers", float(len(raft.servers)))
    metrics.set_gauge("raft.applied_index", float(raft.applied_index))
    metrics.set_gauge("raft.last_index", float(raft.last_index))
    metrics.set_gauge("raft.fsm.lastRestoreDuration", raft.last_restore_seconds * 1000.0)
    metrics.set_gauge("rpc.queries_blocking", float(store.watches.waiting_reads + server.views.sources.subscriptions))
    metrics.set_gauge("members.attached", float(len(server.agent_streams)))
    observations = server.autopilot.observations
    is_known = is_leader or bool(observations)
    metrics.set_gauge("autopilot.healthy", float(server.autopilot.all_healthy) if is_known else math.nan)
    metrics.set_gauge("autopilot.failure_tolerance", failure_tolerance(observations) if is_known else math.nan)
    servers = sum(member.status is Status.ALIVE for member in server.lan_servers())
    metrics.set_gauge("members.servers", float(servers), datacenter=server.datacenter)
    metrics.set_gauge("members.clients", float(server.count_clients()), datacenter=server.datacenter)
    metrics.set_gauge("session_ttl.active", float(len(server.session_timers) if is_leader else 0))
    update_state_gauges(store, server.datacenter, metrics)
    if is_leader:
        _update_leader_gauges(server, metrics)
    else:
        metrics.set_gauge("mesh.active-root-ca.expiry", math.nan)
        metrics.set_gauge("mesh.active-signing-ca.expiry", math.nan)


def _update_leader_gauges(server: Server, metrics: Metrics) -> None:
    """Set the gauges that only the leader reports."""
    store = server.fsm.store
    _update_peering_gauges(server, metrics)
    _update_health_gauges(store, metrics)
    update_expiry_gauges([*list_expiries(store), *server.ca.list_expiries()], metrics)
    for state in SyncState:
        metrics.set_gauge("mesh.proxies", float(server.proxy_statuses.counts.get(state, 0)), state=state.value)
    metrics.set_gauge("mesh.proxies_admitting_denied", float(server.proxy_statuses.admitting_denied))
    lock = store.kv.entries.get(DEFAULT_LOCK_KEY)
    if lock is not None and (age := read_age(lock.value or b"", time.time())) is not None:
        metrics.set_gauge("backup.age", age.seconds)
        metrics.set_gauge("backup.interval", age.interval)
    for entry in list_trust_domains(store)[0]:
        since = diagnose_bundle(store, entry, time.time()).failing_since
        metrics.set_gauge("mesh.trust_domain.staleness", float(since and round(time.time() - since)), domain=entry.name)
    root = store.connect_ca.active_root()
    if root is not None:
        begin, end = root.not_before.unix, root.not_after.unix
        metrics.set_gauge("mesh.active-root-ca.expiry", float(round(end - time.time())))
        if (issuer := find_issuer(root)) is not None:
            begin, end = issuer.not_valid_before_utc.timestamp(), issuer.not_valid_after_utc.timestamp()
        metrics.set_gauge("mesh.active-signing-ca.expiry", float(round(end - time.time())))
        metrics.set_gauge("mesh.active-signing-ca.lifetime", end - begin)


def _update_health_gauges(store: Store, metrics: Metrics) -> None:
    """Set the gauges of failed nodes and critical services. The catalog also has hosts that cannot be scraped."""
    failed = [check.node for check in store.catalog.own_checks_in_state(CRITICAL) if check.check_id == SERF_HEALTH]
    for node in failed[:MAX_UNHEALTHY]:
        metrics.set_gauge("catalog.node_failed", 1.0, node=node)
    critical = Counter(
        (check.service_name, spelled(check.namespace), check.node)
        for part in (store.catalog, *store.catalog.others.values())
        for check in itertools.islice(filter(_is_of_service, part.own_checks_in_state(CRITICAL)), MAX_UNHEALTHY)
    )
    for (service, namespace, node), count in itertools.islice(critical.items(), MAX_UNHEALTHY):
        metrics.set_gauge("catalog.checks_critical", float(count), service=service, namespace=namespace, node=node)


def _is_of_service(check: HealthCheck) -> bool:
    return bool(check.service_name) and check.type != MAINTENANCE


def update_state_gauges(store: Store, datacenter: str, metrics: Metrics) -> None:
    """Set the gauges of the state's size: those of services and keys by namespace, once these are enabled."""
    catalog = store.catalog
    metrics.set_gauge("state.nodes", float(len(catalog.nodes)), datacenter=datacenter)
    catalogs = {catalog.namespace: catalog, **catalog.others}
    metrics.set_gauge("state.peerings", float(len(store.peerings.list_all()[0])), datacenter=datacenter)
    for entry_kind in EntryKind:
        count = store.config_entries.count_kind(entry_kind)
        metrics.set_gauge("state.config_entries", float(count), datacenter=datacenter, kind=entry_kind.value)
    mesh_counts = Counter(catalog.count_mesh_instances())
    for part in catalog.others.values():
        if part.instances:
            mesh_counts.update(part.count_mesh_instances())
    for kind, count in mesh_counts.items():
        metrics.set_gauge("state.connect_instances", float(count), datacenter=datacenter, kind=kind)
    billable = sum(part.count_billable_instances() for part in catalogs.values())
    metrics.set_gauge("state.billable_service_instances", float(billable), datacenter=datacenter)
    for name, counts in (
        ("state.services", {namespace: part.service_count for namespace, part in catalogs.items()}),
        ("state.service_instances", {namespace: len(part.instances) for namespace, part in catalogs.items()}),
        ("state.kv_entries", {table.namespace: len(table.entries) for table in store.kv.tables()}),
    ):
        if not store.namespaces.enabled:
            metrics.set_gauge(name, float(counts[""]), datacenter=datacenter)
            continue
        for namespace, count in _merge_small_namespaces(counts).items():
            labels = {"datacenter": datacenter, "namespace": spelled(namespace), "partition": DEFAULT_PARTITION}
            metrics.set_gauge(name, float(count), **labels)


def _merge_small_namespaces(counts: dict[Stored, int]) -> dict[Stored, int]:
    """Return the counts of `default` and of the largest namespaces, and the sum of the others under "*"."""
    if len(counts) <= MAX_NAMESPACE_LABELS:
        return counts
    names: list[Stored] = ["", *heapq.nlargest(MAX_NAMESPACE_LABELS, counts, key=counts.__getitem__)]
    kept = {name: counts[name] for name in names}
    return {**kept, ANY_NAMESPACE: sum(counts.values()) - sum(kept.values())}


def _update_peering_gauges(server: Server, metrics: Metrics) -> None:
    peerings, _ = server.fsm.store.peerings.list_all()
    for peering in peerings:
        status = server.peer_streams.get(peering.id) or server.ended_peer_streams.get(peering.id)
        labels = {"peer_id": peering.id, "peer_name": peering.name}
        exported = len(status.exported_services or ()) if status is not None else 0
        metrics.set_gauge("peering.exported_services", float(exported), **labels)
        is_down = peering.state in (ACTIVE, ESTABLISHING) and peering.id not in server.peer_streams
        metrics.set_gauge("peering.disconnected", float(is_down), **labels)
        metrics.set_gauge("peering.healthy", float(peering.id in server.peer_streams), **labels)
