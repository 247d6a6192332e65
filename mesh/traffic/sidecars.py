"""The Sidecar documents that narrow transparent proxies to the services that they were seen to call."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from mesh import naming
from mesh.entries.external_hosts import is_host_name
from mesh.entries.references import chained_services
from mesh.lookup import bind_lookup
from mesh.policies import selection
from mesh.policies.index import PolicyIndex
from mesh.services.central_defaults import TRANSPARENT, resolve_defaults
from mesh.services.labels import APP_LABELS, KUBERNETES_NAMESPACE, MAIN_SERVICE, POD_UID
from mesh.services.unproxied_pods import REGISTRY, SERVICE_NAME
from mesh.snapshot.egress.hosts import index_hosts
from mesh.traffic.access import destination_of, source_of
from mesh.traffic.verdicts import SuggestedSidecar
from model.budget import charge
from model.kinds import CHAIN_KINDS, CONNECT_PROXY, ROUTING_KINDS, EntryKind
from model.names import EntryKey
from model.namespaces import DEFAULT_NAMESPACE, split_namespace, stored
from model.structs.catalog import NodeService, ServiceRef
from model.structs.traffic import TrafficPair

KINDS = (*CHAIN_KINDS, EntryKind.PROXY_DEFAULTS, EntryKind.TERMINATING_GATEWAY, EntryKind.WORKLOAD_POLICY)
"""The kinds of entries that a suggestion depends on."""


class _NoSuggestion(Exception):
    """The reason why a service gets no document."""


class SidecarAdvisor:
    """Suggests documents, given the entries of `KINDS` and the instances of all namespaces."""

    def __init__(self, entries: Mapping[EntryKey, Any], instances: Sequence[NodeService]) -> None:
        charge(10 * len(entries) + 20 * len(instances))
        self._lookup = bind_lookup(entries.get)
        self._policies = PolicyIndex(item for key, item in entries.items() if key.kind == EntryKind.WORKLOAD_POLICY)
        gateways = (item for key, item in entries.items() if key.kind == EntryKind.TERMINATING_GATEWAY)
        self._external = index_hosts(gateways).by_service
        self._leading_to: defaultdict[ServiceRef, set[ServiceRef]] = defaultdict(set)
        self._routers: set[ServiceRef] = set()
        """The virtual services that hold some callers' own routes for an upstream."""
        for key, entry in entries.items():
            for target in chained_services(entry) if key.kind in ROUTING_KINDS else ():
                self._leading_to[target].add(ServiceRef(key.name, key.namespace))
            if key.kind == EntryKind.SERVICE_DEFAULTS and entry.upstream_config is not None:
                for upstream, name in (entry.upstream_config.routers or {}).items():
                    (namespace, service), router = split_namespace(upstream), ServiceRef(name, key.namespace)
                    self._leading_to[router].add(ServiceRef(service, stored(namespace or key.namespace)))
                    self._routers.add(router)
        pods = [(item, item.meta) for item in instances if item.meta and KUBERNETES_NAMESPACE in item.meta]
        self._unproxied = {_kubernetes_host(meta) for item, meta in pods if item.service == REGISTRY}
        self._kubernetes_hosts = {
            ServiceRef(item.service, item.namespace): _kubernetes_host(meta)
            for item, meta in pods
            if meta.get(SERVICE_NAME) == item.service
        }
        self._proxies: defaultdict[ServiceRef, list[NodeService]] = defaultdict(list)
        self._labelled: defaultdict[tuple[str, str, str | None], set[str]] = defaultdict(set)
        """The services by namespace, label and value."""
        main_pods = {meta.get(POD_UID) for _, meta in pods if MAIN_SERVICE in meta} - {None}
        for proxy in (item for item in instances if item.kind == CONNECT_PROXY):
            meta = proxy.meta or {}
            if MAIN_SERVICE in meta or meta.get(POD_UID) not in main_pods:  # A Pod calls as its main service.
                self._proxies[proxy.destination].append(proxy)
                for label in APP_LABELS:
                    self._labelled[proxy.namespace, label, _workload(proxy).label(label)].add(proxy.destination.name)

    def suggest(
        self, services: Iterable[ServiceRef], pairs: Sequence[TrafficPair], reporting: Mapping[ServiceRef, int]
    ) -> Iterator[SuggestedSidecar]:
        """Yield a result for each service with transparent proxies. `reporting` has the seconds of their reports."""
        calls: dict[ServiceRef, set[ServiceRef]] = {}
        for pair in pairs:
            if not pair.source_peer and not pair.source_datacenter:
                calls.setdefault(source_of(pair), set()).add(destination_of(pair))
            if not pair.destination_peer and not pair.destination_datacenter:
                calls.setdefault(destination_of(pair), set())
        for service in services:
            charge(100 + 20 * len(self._proxies[service]))
            default = resolve_defaults(self._lookup, service.name, (), namespace=service.namespace).mode
            if not (
                proxies := [item for item in self._proxies[service] if (item.proxy.mode or default) == TRANSPARENT]
            ):
                continue
            try:
                if service not in reporting:
                    raise _NoSuggestion("Not all of its proxies report, or ACLs hide some calls or entries.")
                if service not in calls:
                    raise _NoSuggestion("No call from or to it was observed.")
                document, reason = self._compose(service, proxies, calls[service]), ""
            except _NoSuggestion as error:
                document, reason = None, str(error)
            yield SuggestedSidecar(service.name, service.namespace, document, reporting.get(service, 0), reason)

    def _compose(self, service: ServiceRef, proxies: list[NodeService], called: set[ServiceRef]) -> dict[str, Any]:
        workloads = list(map(_workload, proxies))
        home = max(item.kubernetes_namespace for item in workloads)
        if service.namespace and not home:
            raise _NoSuggestion("A Sidecar cannot select hosts in this namespace: write a workload-policy with Egress.")
        policies = [self._policies.select(item) for item in workloads]
        if any(item and (item.hosts or item.external_hosts) for item in map(selection.egress, policies)):
            raise _NoSuggestion("It is narrowed already, so its other calls are not counted.")
        hosts = {item.host for item in self._external.values()}  # Not all calls to them are counted.
        hosts |= {self._name_host(item, service, bool(home)) for item in self._list_dialed(called)}
        spec: dict[str, Any] = {"workloadSelector": {"labels": self._find_label(service, workloads)}}
        if mode := max(map(selection.outbound_policy, policies)):  # The document replaces the one that has set it.
            spec["outboundTrafficPolicy"] = {"mode": mode.upper().replace("-", "_")}
            hosts |= self._unproxied if home and mode == selection.REGISTRY_ONLY else set()
        charge(2 * len(hosts))
        spec["egress"] = [{"hosts": [f"*/{host}" for host in sorted(hosts)] or ["~/*"]}]
        metadata = {"name": service.name, "namespace": home or DEFAULT_NAMESPACE}
        return {"apiVersion": "networking.istio.io/v1", "kind": "Sidecar", "metadata": metadata, "spec": spec}

    def _list_dialed(self, called: set[ServiceRef]) -> set[ServiceRef]:
        """Return the services that a caller may have dialed: calls are counted where routes and redirects lead."""
        found, pending = set(called), list(called)
        while pending:
            charge(10)
            earlier = self._leading_to[pending.pop()] - found
            found |= earlier
            pending += earlier
        return {item for item in found if item not in self._routers and item not in self._external}

    def _name_host(self, service: ServiceRef, caller: ServiceRef, is_pod: bool) -> str:
        if "." in service.name or not is_host_name(service.name):
            raise _NoSuggestion(f"A Sidecar cannot name {service.name}: write a workload-policy with Egress.")
        # The document for a Pod in `default` may be written from a file, where Kubernetes' names lead to `default`.
        if is_pod and service in self._kubernetes_hosts and (caller.namespace or not service.namespace):
            return self._kubernetes_hosts[service]
        return f"{service.name}.service.{f'{service.namespace}.ns.' if service.namespace else ''}consul"

    def _find_label(self, service: ServiceRef, workloads: list[selection.Workload]) -> dict[str, str]:
        for label in sorted(APP_LABELS):
            value, *others = {item.label(label) for item in workloads}
            if value and not others and self._labelled[service.namespace, label, value] == {service.name}:
                return {label: value}
        raise _NoSuggestion(f"None of the labels {', '.join(sorted(APP_LABELS))} selects just its instances.")


def _workload(proxy: NodeService) -> selection.Workload:
    return selection.Workload(proxy.destination.name, proxy.namespace, proxy.meta or {})


def _kubernetes_host(meta: Mapping[str, str]) -> str:
    return naming.kubernetes_host(meta.get(SERVICE_NAME, ""), meta[KUBERNETES_NAMESPACE])
