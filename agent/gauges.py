"""The gauges of an agent, which are read at the end of each metrics interval."""

import contextlib
import shutil
import time
from collections import Counter
from pathlib import Path

from agent.cluster.attachment.driver import Attachment
from agent.cluster.cache import Cache
from agent.config.version import CONSUL_VERSION
from agent.services.local_state import LocalState
from agent.telemetry.logs import internal_errors
from gossip.core import EventKind, MemberEvent, UserEvent
from gossip.driver import Event, Gossip
from model.kinds import CRITICAL, MAINTENANCE
from model.metrics import METRICS, Metrics
from model.namespaces import spelled
from rpc.security import TlsRules

MAX_CRITICAL_SERVICES = 200


def update_agent_gauges(
    local: LocalState, cache: Cache, gossip: Gossip | Attachment, rules: TlsRules, metrics: Metrics
) -> None:
    """Set the gauges of an agent."""
    version, _, pre = CONSUL_VERSION.partition("-")
    metrics.set_gauge("version", 1.0, version=version, pre_release=pre)
    metrics.set_gauge("agent.services", float(len(local.services)))
    metrics.set_gauge("agent.checks", float(len(local.checks)))
    metrics.set_gauge("agent.internal_errors", float(internal_errors.count))
    metrics.set_gauge("cache.entries_count", float(len(cache)))
    if isinstance(gossip, Attachment):
        metrics.set_gauge("agent.attached", float(gossip.is_attached))
    else:
        metrics.set_gauge("memberlist.health.score", float(gossip.core.health_score), network="lan")
    if rules.certificate_expiry:
        labels = {"datacenter": local.node.datacenter, "node": local.node.node}
        metrics.set_gauge("agent.tls.cert.expiry", float(round(rules.certificate_expiry - time.time())), **labels)
        metrics.set_gauge("agent.tls.cert.lifetime", rules.certificate_expiry - rules.certificate_start, **labels)
    critical = Counter(
        (check.service_name, spelled(check.namespace))
        for check in local.checks.values()
        if check.status == CRITICAL and check.service_name and check.type != MAINTENANCE
    )
    for (service, namespace), count in critical.most_common(MAX_CRITICAL_SERVICES):
        metrics.set_gauge("agent.checks.critical", float(count), service=service, namespace=namespace)


def update_disk_gauges(data_dir: Path, metrics: Metrics) -> None:
    """Set the gauges of the data directory's file system, in bytes."""
    with contextlib.suppress(OSError):
        usage = shutil.disk_usage(data_dir)
        metrics.set_gauge("host.disk.size", float(usage.total))
        metrics.set_gauge("host.disk.available", float(usage.free))


_MEMBER_COUNTERS = {
    kind: METRICS.counter(f"serf.member.{name}", network="lan")
    for kind, name in (
        (EventKind.JOIN, "join"),
        (EventKind.LEAVE, "left"),
        (EventKind.FAILED, "failed"),
        (EventKind.UPDATE, "update"),
    )
}
_EVENT_COUNTER = METRICS.counter("serf.events", network="lan")


def count_gossip_event(event: Event) -> None:
    """Count an event of the gossip pool."""
    if isinstance(event, MemberEvent):
        counter = _MEMBER_COUNTERS.get(event.kind)
        if counter is not None:
            counter.add()
    elif isinstance(event, UserEvent):
        _EVENT_COUNTER.add()
        METRICS.counter(f"serf.events.{event.name}", network="lan").add()


def count_initial_members(members: int) -> None:
    """Count the members that joined before the event handler was installed, including this node."""
    if members:
        _MEMBER_COUNTERS[EventKind.JOIN].add(members)
