"""The filter chains of a transparent proxy for the addresses of one service."""

from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from mesh import naming
from mesh.requests import WeightedCluster
from mesh.services.pod_addresses import has_pod_address
from mesh.snapshot.calls.extensions import cluster_extensions
from mesh.snapshot.dependencies import Instances
from mesh.snapshot.draft import Draft, destination_of
from mesh.snapshot.parts import ClientTls, Cluster, Endpoint, FilterChain, TcpProxy, port_protocol
from mesh.snapshot.upstreams import Upstreams
from model.structs.catalog import Upstream

MAX_PORT_NUMBERS = 256
"""Maximum number of port numbers of one service; where a scheduler assigns them, each instance has its own."""


def compose_address_chains(
    draft: Draft, trust_domain: str, upstream: Upstream, instances: Instances
) -> list[FilterChain]:
    """Return the chains for the virtual and the direct addresses of an upstream's instances."""
    chains = _virtual_address_chains(draft, trust_domain, upstream, instances) if instances.virtual else []
    if instances.direct or instances.pods.handovers:
        chains += _direct_chains(draft, trust_domain, upstream, instances)
    return chains


def select_ip_version(chains: tuple[FilterChain, ...], version: int) -> tuple[FilterChain, ...]:
    """Return those of some services' chains that connections by one version of IP can reach.

    Envoy rejects a listener without chains, so one remains in any case.
    """
    selected = (chain for chain in chains if version in (chain.pod_ip_versions or _list_ip_versions(chain.addresses)))
    return tuple(selected) or chains[:1]


def _list_ip_versions(addresses: Sequence[str]) -> tuple[int, ...]:
    return tuple(sorted({6 if ":" in address else 4 for address in addresses}))


def _ports_by_number(draft: Draft, service: str, ports: Sequence[tuple[str, int]]) -> dict[int, str]:
    """Return the names of ports by their numbers; if there are too many, those of the names with the fewest."""
    by_number = {number: name for name, number in reversed(ports)}
    if len(by_number) <= MAX_PORT_NUMBERS:
        return by_number
    draft.add_problem(
        f"{service} has too many port numbers to reach each directly: name its ports in upstreams (DestinationPort)"
    )
    counts = Counter(by_number.values())
    return dict(sorted(by_number.items(), key=lambda item: (counts[item[1]], item[0]))[:MAX_PORT_NUMBERS])


def _virtual_address_chains(
    draft: Draft, trust_domain: str, upstream: Upstream, instances: Instances
) -> list[FilterChain]:
    """Return the chains for a service's virtual address: one for each named port, and the default one."""
    upstreams = Upstreams(draft, trust_domain)
    chains = upstreams.filter_chains(upstream, instances.virtual)
    config = {key: value for key, value in (upstream.config or {}).items() if key != "protocol"}
    for number, name in _ports_by_number(draft, upstream.destination_name, instances.ports).items():
        port_upstream = msgspec.structs.replace(upstream, destination_port=name, config=config)
        found = upstreams.filter_chains(port_upstream, instances.virtual, 0 if name else number)
        if not found:  # No service at all, rather than the default port.
            stat_prefix = naming.unknown_port_stats(destination_of(upstream))
            found = [FilterChain(TcpProxy(()), stat_prefix, addresses=instances.virtual)]
        if name:
            chains = [chain for chain in chains if chain.port != number]
        chains += (msgspec.structs.replace(found[0], port=number), *(x for x in found[1:] if x.port == number))
    return chains


def _direct_chains(draft: Draft, trust_domain: str, upstream: Upstream, instances: Instances) -> Iterator[FilterChain]:
    """Yield the chains for calls to single instances by their own addresses, as for a replicated database.

    The Pods that take calls at any port share one. The other instances have one for each named port, and a default.
    """
    service = destination_of(upstream)
    name, namespace = service.name, service.namespace
    server_name = naming.service_sni(service, draft.datacenter, trust_domain)
    identity = naming.service_uri(service, draft.datacenter, trust_domain)
    stat_prefix = naming.upstream_stats(service, draft.datacenter)
    chain = None if upstream.destination_peer else draft.require(draft.local_chain(service))
    tls = ClientTls(server_name, (identity,), versions=draft.tls_versions(incoming=False))
    timeout = Upstreams(draft, trust_domain).direct_connect_timeout(upstream, chain)

    def add_cluster(cluster: str, tls: ClientTls, port: str = "", proxy_port: int = 0) -> tuple[WeightedCluster]:
        draft.add_cluster(
            Cluster(
                cluster,
                name,
                "original-destination",
                connect_timeout=timeout,
                tls=msgspec.structs.replace(tls, alpn=(port_protocol(port),) if port else ()),
                namespace=namespace,
                extensions=cluster_extensions(draft, (chain and chain.envoy_extensions) or (), port=port),
                port=proxy_port,
            )
        )
        return (WeightedCluster(cluster),)

    pods = instances.pods
    addresses = tuple(address for address in instances.direct if address in pods.addresses)
    finds_pods = has_pod_address(draft.service)  # Only the Envoys of such Pods are known to be recent enough.
    # Envoy does not get its table of Pods together with its chains, so each service of a handover has its chain.
    handed_over = tuple(address for address, _ in pods.handovers) if finds_pods else ()
    if addresses or handed_over:
        cluster = naming.pod_cluster(server_name)
        members = (member for _, handover in pods.handovers for member in handover)
        identities = {identity, *(naming.service_uri(member, draft.datacenter, trust_domain) for member in members)}
        to_pods = msgspec.structs.replace(tls, identities=tuple(sorted(identities)))
        handler = TcpProxy(add_cluster(cluster, to_pods, proxy_port=pods.proxy_port), sends_port=True)
        if finds_pods:
            draft.endpoints[cluster] = tuple(Endpoint(address, pods.proxy_port) for address in addresses)
            versions = _list_ip_versions((*addresses, *handed_over))
            yield FilterChain(handler, stat_prefix, pods=cluster, other_ports=pods.open_ports, pod_ip_versions=versions)
        else:
            yield FilterChain(handler, stat_prefix, addresses=addresses, other_ports=pods.open_ports)
    if others := tuple(address for address in instances.direct if address not in pods.addresses):
        for number, port in ((0, ""), *_ports_by_number(draft, name, instances.direct_ports).items()):
            handler = TcpProxy(add_cluster(naming.direct_cluster(server_name, port), tls, port))
            yield FilterChain(handler, stat_prefix, addresses=others, port=number)
