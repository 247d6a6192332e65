"""The gauges that only a server has."""

import heapq
import math
import time

from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY, read_age
from gossip.core import Status
from model.metrics import Metrics
from model.namespaces import ANY_NAMESPACE, DEFAULT_PARTITION, Stored, spelled
from server.certificate_authority.roots import find_issuer
from server.server import Server
from server.spiffe.rows import diagnose_bundle, list_trust_domains
from server.state.store import Store

MAX_NAMESPACE_LABELS = 200
"""The namespaces that get a series of their own in each gauge; every series costs time at each export."""


def update_server_gauges(server: Server, metrics: Metrics) -> None:
    """Set the gauges of a server."""
    raft = server.raft
    is_leader = raft.is_leader
    store = server.fsm.store
    metrics.set_gauge("server.isLeader", float(is_leader))
    metrics.set_gauge("raft.peers", float(len(raft.servers)))
    metrics.set_gauge("raft.applied_index", float(raft.applied_index))
    metrics.set_gauge("raft.last_index", float(raft.last_index))
    metrics.set_gauge("rpc.queries_blocking", float(store.watches.waiting_reads + server.views.sources.subscriptions))
    metrics.set_gauge("members.attached", float(len(server.agent_streams)))
    health = server.autopilot.health(server.config.node_id) if is_leader else None
    metrics.set_gauge("autopilot.healthy", float(health.healthy) if health is not None else math.nan)
    metrics.set_gauge(
        "autopilot.failure_tolerance", float(health.failure_tolerance) if health is not None else math.nan
    )
    if is_leader:
        _update_leader_gauges(server, metrics)


def _update_leader_gauges(server: Server, metrics: Metrics) -> None:
    """Set the gauges of the cluster, which only the leader reports."""
    datacenter = server.datacenter
    store = server.fsm.store
    servers = sum(member.status is Status.ALIVE for member in server.lan_servers())
    metrics.set_gauge("members.servers", float(servers), datacenter=datacenter)
    metrics.set_gauge("members.clients", float(server.count_clients()), datacenter=datacenter)
    update_state_gauges(store, datacenter, metrics)
    _update_peering_gauges(server, metrics)
    metrics.set_gauge("session_ttl.active", float(len(server.session_timers)))
    lock = store.kv.entries.get(DEFAULT_LOCK_KEY)
    if lock is not None and (age := read_age(lock.value or b"", time.time())) is not None:
        metrics.set_gauge("backup.age", age.seconds)
        metrics.set_gauge("backup.interval", age.interval)
    for entry in list_trust_domains(store)[0]:
        since = diagnose_bundle(store, entry, time.time()).failing_since
        metrics.set_gauge("mesh.trust_domain.staleness", float(since and round(time.time() - since)), domain=entry.name)
    root = store.connect_ca.active_root()
    if root is not None:
        seconds_left = float(round(root.not_after.unix - time.time()))
        metrics.set_gauge("mesh.active-root-ca.expiry", seconds_left)
        issuer = find_issuer(root)
        signing_seconds_left = (
            seconds_left if issuer is None else float(round(issuer.not_valid_after_utc.timestamp() - time.time()))
        )
        metrics.set_gauge("mesh.active-signing-ca.expiry", signing_seconds_left)


def update_state_gauges(store: Store, datacenter: str, metrics: Metrics) -> None:
    """Set the gauges of the state's size: by namespace once they are enabled, and then they add up to the total."""
    catalog = store.catalog
    metrics.set_gauge("state.nodes", float(len(catalog.nodes)), datacenter=datacenter)
    catalogs = {catalog.namespace: catalog, **catalog.others}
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
    metrics.set_gauge("state.peerings", float(len(peerings)), datacenter=server.datacenter)
    for peering in peerings:
        status = server.peer_streams.get(peering.id)
        labels = {"peer_id": peering.id, "peer_name": peering.name}
        exported = len(status.exported_services or ()) if status is not None else 0
        metrics.set_gauge("peering.exported_services", float(exported), **labels)
        metrics.set_gauge("peering.healthy", float(status is not None), **labels)
