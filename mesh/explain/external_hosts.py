"""Explains calls to hosts outside the catalog, and to services that a proxy's `Egress` leaves out."""

import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec

from mesh.entries.external_hosts import ALL_NAMESPACES, NONE, UNSUPPORTED_TLS, covers, describe_plain_calls, lend_tls
from mesh.explain.facts import Call, CallPath, Cluster, InstanceQuery, Unknown
from mesh.explain.findings import Findings
from mesh.naming import split_label
from mesh.policies.selection import select, workload_of
from mesh.services.pod_addresses import has_pod_address
from mesh.snapshot.calls.callers import home_of
from mesh.snapshot.egress.hosts import Hosts, index_hosts, is_binding
from mesh.snapshot.egress.scope import EgressFilter, effective_egress
from model.kinds import CONNECT_PROXY, EntryKind
from model.namespaces import spelled
from model.structs.catalog import ConnectProxyConfig, NodeService, ServiceRef
from model.structs.config_entries import ExternalHost, ExternalTLS, MeshConfigEntry

MAX_PROXIES = 50
"""Maximum number of the caller's proxies whose `Egress` is checked."""


def resolve_host(call: Call, cluster: Cluster, findings: Findings) -> ServiceRef | None:
    """Return the service whose routes apply to a call, which may name a host; None if the findings say it all."""
    name = call.destination.name.lower()
    if call.peer or call.source_peer or "." not in name:
        return call.destination
    rows, hosts = cluster.instances(InstanceQuery(call.destination)), _list_hosts(cluster)
    covering = [(service, item) for service, item in hosts.by_service.items() if covers(item.host, name)]
    chain = cluster.chain(call.destination, CallPath())
    is_service = isinstance(rows, Unknown) or isinstance(chain, Unknown) or not chain.default
    if (
        (rows and not isinstance(rows, Unknown))
        or call.destination in hosts.by_service
        or (is_service and not covering)
    ):
        return call.destination
    proxy = next(_list_proxies(call, cluster), None)
    if proxy is None:
        return call.destination
    scope, is_home = _read_scopes(cluster)(proxy), home_of(proxy).__eq__
    covering.sort(key=lambda item: (not is_binding(item[1], is_home), -len(item[1].host), not is_home(item[1].owner)))
    for service, external in covering:
        destination = ServiceRef(*split_label(external.destination))
        if external.destination and hosts.is_linked(destination):
            findings.note("host-behind-gateway", f"Calls to {name} go through a terminating gateway, as {destination}")
            return destination
        if scope.visible_ports(external) and is_binding(external, is_home):
            return service
    if scope.passes_through or any(scope.visible_ports(item) for _, item in covering):
        lent = [call for _, item in covering for call in _list_lent_tls(item, hosts, scope, proxy)]
        if scope.passes_through and not has_pod_address(proxy):
            for external, number, _ in lent:
                findings.warn("host-without-tls", f"At {call.source}, {describe_plain_calls(external, number)}")
            lent = []
        encrypted = {number for _, number, _ in lent}
        _check_tls(name, [tls for _, _, tls in lent], findings)
        text = f"Calls of {call.source} to {name} go to the address that it dials; no route or rule applies to them"
        if encrypted:
            text += f", except that those to port {', '.join(map(str, sorted(encrypted)))} get TLS"
        findings.hidden("host-unseen", text, ADDRESS=name)
    elif covering:
        text = f"{name} is defined in {covering[0][1].owner}, but not exported to {call.source}, or not in its Egress"
        findings.fault("host-not-visible", text)
    else:
        findings.fault("host-unknown", f"{call.source} may call only known destinations, and {name} is not defined")
    return None


def _list_lent_tls(
    external: ExternalHost, hosts: Hosts, scope: EgressFilter, proxy: NodeService
) -> Iterator[tuple[ExternalHost, int, ExternalTLS]]:
    """Yield another namespace's host with each port at which that namespace lends TLS to a proxy, and that TLS."""
    is_home = home_of(proxy).__eq__
    own = (
        port for item in hosts.by_service.values() if is_binding(item, is_home) for port in scope.visible_ports(item)
    )
    taken = {port.number for port in own if port.protocol == "tcp" and not port.addresses}
    for port in scope.visible_ports(external):
        if port.number in taken or (tls := lend_tls(external, port, is_home)) is None:
            continue
        if not scope.passes_through or tls.lent_to == ALL_NAMESPACES:
            yield external, port.number, tls


def _check_tls(host: str, settings: Sequence[ExternalTLS], findings: Findings) -> None:
    if any(UNSUPPORTED_TLS in (tls.subject_alt_names or ()) for tls in settings):
        findings.fault("host-tls-unsupported", f"A rule asks for TLS to {host} that lictor lacks, so those calls fail")


def check_external_target(service: ServiceRef, cluster: Cluster, findings: Findings) -> bool:
    """Report where calls to a service go if it stands for an external host; returns whether it does."""
    if cluster.instances(InstanceQuery(service, connect=True)) not in ([], (), Unknown("unasked")):
        return False
    external = _list_hosts(cluster).by_service.get(service)
    if external is None:
        return False
    _check_tls(external.host, external.tls or (), findings)
    ports = "; ".join(_describe_ports(external))
    findings.note("external-host", f"The caller's proxy calls {external.host} itself, with no intention: {ports}")
    findings.hidden("host-unseen", f"Whether {external.host} responds was not tested", ADDRESS=external.host)
    return True


def check_egress(call: Call, cluster: Cluster, findings: Findings) -> None:
    """Report a service that the caller's proxy is not configured for."""
    service, scope_of = call.destination, _read_scopes(cluster)
    for proxy in itertools.islice(_list_proxies(call, cluster), MAX_PROXIES):
        is_declared = any(item.destination_name == service.name for item in proxy.proxy.upstreams or ())
        if is_declared or (scope := scope_of(proxy)).includes_service(service.namespace, service.name):
            continue
        text = f"The Egress of {call.source} does not include {service}, so calls"
        if scope.passes_through:
            text += " pass without the mesh: they fail at its name in virtual.consul, and wherever it requires the mesh"
            findings.hidden("outside-egress", text)
        else:
            findings.fault("outside-egress", f"{text} are refused")


def _describe_ports(external: ExternalHost) -> Iterator[str]:
    for port in external.ports or ():
        addresses = ", ".join(item.address for item in (port.endpoints or ())[:5]) or external.host
        place = "the dialed address" if port.resolution == NONE else addresses
        yield f"{port.protocol} at port {port.number} goes to {place}"


def _list_entries(cluster: Cluster, kind: str) -> Sequence[Any]:
    entries = cluster.list_entries(kind)
    return () if isinstance(entries, Unknown) else entries


def _list_hosts(cluster: Cluster) -> Hosts:
    return index_hosts(_list_entries(cluster, EntryKind.TERMINATING_GATEWAY))


def _list_proxies(call: Call, cluster: Cluster) -> Iterator[NodeService]:
    """Yield the caller's sidecars; where only entries are known, one without metadata."""
    source = call.source
    rows = cluster.instances(InstanceQuery(source, connect=True))
    unknown = NodeService(kind=CONNECT_PROXY, proxy=ConnectProxyConfig(destination_service_name=source.name))
    for service in [unknown] if isinstance(rows, Unknown) else [row.service for row in rows]:
        if service is not None and service.kind == CONNECT_PROXY:
            yield msgspec.structs.replace(service, namespace=source.namespace)


def _read_scopes(cluster: Cluster) -> Callable[[NodeService], EgressFilter]:
    entry, policies = cluster.entry(EntryKind.MESH, "mesh"), _list_entries(cluster, EntryKind.WORKLOAD_POLICY)
    mesh = entry if isinstance(entry, MeshConfigEntry) else MeshConfigEntry()
    return lambda proxy: EgressFilter(
        effective_egress(select(policies, workload_of(proxy))),
        spelled(proxy.namespace).__eq__,
        home_of(proxy).__eq__,
        mesh,
    )
