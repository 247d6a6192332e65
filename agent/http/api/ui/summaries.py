"""The UI's rows: one for each service, with counts of its instances and of the proxies that represent them."""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from model.kinds import CONNECT_PROXY, PASSING, SLEEPING, WARNING
from model.namespaces import Stored, namespace_fields
from model.structs.catalog import CheckServiceNode, GatewayService, HealthCheck, NodeService, ServiceRef

_EXTERNAL_SOURCE = "external-source"
MAX_REASON = 200
"""Maximum characters of a check's output in a row; the service's page shows all of it."""


class Summary:
    """The counts in one service's row. A check that several instances share (a node's) counts once."""

    def __init__(self, service: ServiceRef, peer: str = "") -> None:
        self.service = service
        self.peer = peer
        self.kind = ""
        self.datacenter = ""
        self.tags: set[str] = set()
        self.nodes: dict[str, None] = {}
        self.external_sources: dict[str, None] = {}
        self.instances = 0
        self.instance_ids: set[tuple[str, str]] = set()
        self.critical_ids: set[tuple[str, str]] = set()
        self.sleeping_ids: set[tuple[str, str]] = set()
        self.checks: dict[tuple[str, str], HealthCheck] = {}
        self.gateway: dict[str, Any] = {}
        self.proxy_modes: set[str] = set()
        self.native = self.with_gateway = False

    def add(self, service: NodeService, node: str, datacenter: str, checks: Iterable[HealthCheck]) -> None:
        """Count an instance."""
        self.kind, self.datacenter = service.kind, datacenter
        self.instances += 1
        self.instance_ids.add((node, service.id))
        self.tags.update(service.tags or ())
        self.nodes[node] = None
        self.native |= service.connect.native
        source = (service.meta or {}).get(_EXTERNAL_SOURCE)
        if source:
            self.external_sources[source] = None
        self.add_checks(checks, node, service.id)

    def add_checks(self, checks: Iterable[HealthCheck], node: str, instance_id: str) -> None:
        """Count the checks of an instance, or of its proxy."""
        for check in checks:
            self.checks[check.node, check.check_id] = check
            if check.status not in (PASSING, WARNING):
                self.critical_ids.add((node, instance_id))
            elif check.type == SLEEPING:
                self.sleeping_ids.add((node, instance_id))

    def row(self, explain: bool = False) -> dict[str, Any]:
        """Return the service's row for the UI; `explain` adds why it is not passing, and how many instances serve."""
        statuses = [check.status for check in self.checks.values()]
        passing, warning = statuses.count(PASSING), statuses.count(WARNING)
        return {
            **({"Kind": self.kind} if self.kind else {}),
            "Name": self.service.name,
            **namespace_fields(self.service.namespace),
            "Datacenter": self.datacenter,
            "Tags": sorted(self.tags) or None,
            "Nodes": sorted(self.nodes) or None,
            "ExternalSources": list(self.external_sources) or None,
            "InstanceCount": self.instances,
            "ChecksPassing": passing,
            "ChecksWarning": warning,
            "ChecksCritical": len(statuses) - passing - warning,
            "GatewayConfig": self.gateway,
            "TransparentProxy": self.proxy_modes == {"transparent"},
            "ConnectNative": self.native,
            **({"PeerName": self.peer} if self.peer else {}),
            **({"SleepingInstances": len(self.sleeping_ids & self.instance_ids)} if self.sleeping_ids else {}),
            **(self._explain() if explain and passing < len(statuses) else {}),
        }

    def _explain(self) -> dict[str, Any]:
        healthy = len(self.instance_ids - self.critical_ids)
        return {"Reason": explain_health(self.checks.values()), "HealthyInstances": healthy}

    def connected_row(self, explain: bool = False) -> dict[str, Any]:
        """Return the row, and whether proxies and gateways connect the service."""
        with_proxy = bool(self.proxy_modes)
        return {**self.row(explain), "ConnectedWithProxy": with_proxy, "ConnectedWithGateway": self.with_gateway}


def explain_health(checks: Iterable[HealthCheck]) -> str:
    """Return the name and output of the worst check; "" when all pass. Aliases only mirror other checks."""
    failing = [check for check in checks if check.status != PASSING]
    if not failing:
        return ""
    worst = min(failing, key=lambda check: (check.status == WARNING, check.type == "alias", not check.output))
    output = " ".join(worst.output[: 2 * MAX_REASON].split()) or "no output yet"
    return f"{worst.name or worst.check_id}: {output[:MAX_REASON]}{'…' * (len(output) > MAX_REASON)}"


def summarize(instances: Iterable[CheckServiceNode], gateways: Iterable[GatewayService] = ()) -> list[Summary]:
    """Return a summary for each service, in order of namespace, name and peer.

    A proxy has its own summary, and its checks also count towards the service it represents. `gateways` are the
    links from gateways to services.
    """
    summaries: dict[tuple[str, str, str], Summary] = {}
    gateways = list(gateways)
    gateway_services = {link.service for link in gateways}
    link_counts = Counter(link.gateway for link in gateways)

    def get_summary(namespace: Stored, name: str, peer: str) -> Summary:
        summary = summaries.get((namespace, name, peer))
        if summary is None:
            summary = summaries[namespace, name, peer] = Summary(ServiceRef(name, namespace), peer)
        return summary

    for instance in instances:
        service, node = instance.service, instance.node
        if service is None or node is None:
            continue
        own = get_summary(service.namespace, service.service, node.peer_name)
        own.add(service, node.node, node.datacenter, instance.checks or ())
        if service.kind == CONNECT_PROXY:
            destination = get_summary(service.namespace, service.proxy.destination_service_name, node.peer_name)
            destination.add_checks(instance.checks or (), node.node, service.proxy.destination_service_id)
            destination.proxy_modes.add(service.proxy.mode)
    for summary in (item for item in summaries.values() if not item.peer):
        summary.with_gateway = summary.instances > 0 and summary.service in gateway_services
        if count := link_counts[summary.service]:
            summary.gateway = {"AssociatedServiceCount": count}
    return [summaries[key] for key in sorted(summaries)]
