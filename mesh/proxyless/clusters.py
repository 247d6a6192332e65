"""Translates the clusters of a target, and their endpoints."""

import functools
import hashlib
import ipaddress
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.endpoint.v3 import endpoint_pb2
from envoy.extensions.clusters.aggregate.v3 import cluster_pb2 as aggregate_pb2
from envoy.extensions.transport_sockets.tls.v3 import tls_pb2
from msgspec.structs import replace

from mesh import naming
from mesh.envoy.messages import ADS, named_config
from mesh.envoy.resource import CLUSTER, ENDPOINTS
from mesh.extensions import own
from mesh.extensions.rules import KINDS
from mesh.proxyless.resources import TLS_SOCKET, ResourceKey, encode, tls_context
from mesh.requests import HashPolicy
from mesh.services.native import HTTP2_PROTOCOLS
from mesh.snapshot.endpoints import is_address, is_ip_address
from mesh.snapshot.parts import ClientTls, Cluster, Endpoint, OutlierDetection, port_protocol
from mesh.snapshot.traffic import subset_balancing
from model.go.weak_decode import decode_ignoring_unknown
from model.structs.routing import ServiceResolverSubset

_HASHING = ("ring_hash", "maglev")
_NO_LIMIT = (1 << 31) - 1
_CLOSED_PORT = Endpoint("127.0.0.1", 0)
"""Java's library takes an empty list for an error, and would keep calling the last instances."""
_DEFAULT = Cluster(naming.NO_CLUSTER)


class GrpcClusters:
    """Collects the resources of the clusters that routes lead to."""

    def __init__(
        self,
        clusters: Iterable[Cluster],
        endpoints: Mapping[str, tuple[Endpoint, ...]],
        peers: Collection[str],
        library: str = "",
    ) -> None:
        self._clusters = {cluster.name: _apply_extensions(cluster) for cluster in (*clusters, _DEFAULT)}
        self._endpoints = {**endpoints, naming.NO_CLUSTER: ()}
        self._peers = peers
        self._no_endpoints = (_CLOSED_PORT,) if "Java" in library else ()
        self._names: dict[str, str] = {}
        self.resources: dict[ResourceKey, bytes] = {}
        self.fallbacks: dict[ResourceKey, bytes] = {}
        self.problems: list[str] = []

    def add(self, name: str) -> str:
        """Add a cluster of the snapshot, and return its name for gRPC."""
        if name not in self._names:
            cluster = self._clusters.get(name, _DEFAULT)
            self._names[name] = self._add_failover(cluster) if cluster.failover else self._add_instances(cluster)
        return self._names[name]

    def find_hash_policies(self, name: str) -> tuple[HashPolicy, ...]:
        """Return a cluster's own; gRPC takes them only from routes."""
        cluster = self._clusters.get(name, _DEFAULT)
        return self.find_hash_policies(cluster.failover[0]) if cluster.failover else cluster.balancing.hash_on

    def _add_failover(self, cluster: Cluster) -> str:
        """Older libraries use the aggregate's own TLS and balancer for its members, and without TLS plain text."""
        members = [self._clusters[name] for name in cluster.failover]
        local = [item.tls for item in members if item.tls is not None and item.tls.mesh and not item.tls.peer]
        identities = tuple(identity for tls in local for identity in tls.identities)
        tls = ClientTls(local[0].server_name if local else "", identities or (naming.NO_CLUSTER,))
        # Each has members of its own: grpcio omits one that another aggregate has, too.
        variant = hashlib.sha256(cluster.name.encode()).hexdigest()[:12]
        names = dict.fromkeys(self._add_instances(member, variant) for member in members)
        config = aggregate_pb2.ClusterConfig(clusters=list(names))
        aggregate = replace(members[0], name=naming.cluster_variant(cluster.name, "aggregate"), tls=tls)
        return self._store(aggregate, cluster_type=named_config("envoy.clusters.aggregate", config))

    def _add_instances(self, cluster: Cluster, variant: str = "") -> str:
        if obstacle := self._find_obstacle(cluster):
            self.problems.append(f"{cluster.service} gets no calls: {obstacle}")
            return self.add(naming.NO_CLUSTER)
        self.problems += (f"{setting} of {cluster.service} has no effect" for setting in _list_ignored(cluster))
        known = self._endpoints.get(cluster.name) if cluster.discovery == "endpoints" else cluster.endpoints
        cluster = replace(cluster, name=naming.cluster_variant(cluster.name, variant))
        if known and cluster.has_unproxied and all(item.is_unproxied for item in known):
            cluster = replace(cluster, name=naming.outside_cluster(cluster.name), tls=None)
        endpoints, name = self._select_endpoints(cluster, known or ()), cluster.name
        if endpoints and not is_ip_address(endpoints[0].address):
            assignment = {"cluster_name": name, "endpoints": [{"lb_endpoints": [_member(endpoints[0], 1)]}]}
            return self._store(cluster, type="LOGICAL_DNS", load_assignment=assignment)
        resources = self.fallbacks if known is None else self.resources
        resources[ENDPOINTS, name] = _assignment(
            name, endpoints or self._no_endpoints, cluster.balancing.policy in _HASHING
        )
        return self._store(cluster, type="EDS", eds_cluster_config={"eds_config": ADS})

    def _find_obstacle(self, cluster: Cluster) -> str:
        tls = cluster.tls
        if cluster.discovery == "original-destination":
            return "it has no addresses of its own"
        if tls is not None and not tls.mesh:
            return "gRPC gets no TLS settings for hosts outside the mesh"
        if tls is not None and tls.peer and tls.peer not in self._peers:
            return f"the peer {tls.peer} is newer than the bootstrap file; restart the program"
        return ""

    def _select_endpoints(self, cluster: Cluster, endpoints: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
        """Return those that gRPC can call: some with IP addresses, or one with a host name."""

        def keep(kept: Iterable[Endpoint], reason: str) -> tuple[Endpoint, ...]:
            if len(kept := tuple(kept)) < len(endpoints):
                self.problems.append(f"{'part of ' if kept else ''}{cluster.service} gets no calls: {reason}")
            return kept

        if (tls := cluster.tls) is not None:
            endpoints = keep((item for item in endpoints if not item.is_unproxied), "some Pods are not in the mesh")
            natives = [item for item in endpoints if item.is_native]
            if any(protocol.startswith(port_protocol("")) for protocol in tls.alpn):
                endpoints = keep(natives, "gRPC cannot name a port to a proxy")
            elif cluster.protocol not in HTTP2_PROTOCOLS and len(natives) < len(endpoints):
                self.problems.append(f"the proxies of {cluster.service} need the protocol grpc for gRPC's handshake")
        addresses = [item for item in endpoints if is_ip_address(item.address) and item.port]
        names = [item for item in endpoints if not is_address(item.address) and item.port]
        return keep(addresses or names[:1], "gRPC needs IP addresses or a single host name, with ports")

    def _store(self, cluster: Cluster, **fields: Any) -> str:
        balancing, tls = cluster.balancing, cluster.tls
        if tls is not None:
            context = tls_pb2.UpstreamTlsContext(
                common_tls_context=tls_context(tls.peer, tls.identities), sni=tls.server_name
            )
            fields["transport_socket"] = named_config(TLS_SOCKET, context)
        if balancing.policy in _HASHING:
            sizes = {"minimum_ring_size": balancing.minimum_ring_size, "maximum_ring_size": balancing.maximum_ring_size}
            fields["lb_policy"] = "RING_HASH"
            fields["ring_hash_lb_config"] = {key: {"value": size} for key, size in sizes.items() if size}
        if (requests := cluster.limits.requests) is not None or not cluster.has_default_limits:
            limit = _NO_LIMIT if requests is None else min(requests, _NO_LIMIT)
            fields["circuit_breakers"] = {"thresholds": [{"max_requests": {"value": limit}}]}
        self.resources[CLUSTER, cluster.name] = encode(cluster_pb2.Cluster(name=cluster.name, **fields))
        return cluster.name


def _apply_extensions(cluster: Cluster) -> Cluster:
    """Return a cluster with the effects of the extensions that gRPC can follow, and with only the others left."""
    decoded = {x: decode_ignoring_unknown(KINDS[x.name], json.loads(x.arguments)) for x in cluster.extensions}
    others = []
    for extension, arguments in sorted(decoded.items(), key=lambda pair: bool(getattr(pair[1], "subset", ""))):
        if isinstance(arguments, own.Balancer):
            subset = ServiceResolverSubset(load_balancer=arguments.load_balancer)
            cluster = replace(cluster, balancing=subset_balancing(subset, None))
        elif isinstance(arguments, own.Limits) and arguments.max_requests:
            other_limit = arguments.max_connections or arguments.max_pending_requests or arguments.max_retries
            limits = replace(cluster.limits, requests=arguments.max_requests)
            cluster = replace(cluster, limits=replace(limits, connections=other_limit or limits.connections))
        else:
            others.append(extension)
    return replace(cluster, extensions=tuple(others))


def _list_ignored(cluster: Cluster) -> Iterator[str]:
    if cluster.balancing.policy not in ("", "round_robin", *_HASHING):
        yield f"the balancer {cluster.balancing.policy}"
    if cluster.outliers is not None and replace(cluster.outliers, max_ejection_percent=None) != OutlierDetection():
        yield "the ejection after consecutive failures"
    if cluster.limits.connections or cluster.limits.pending_requests:
        yield "a limit on connections, pending requests or retries"
    if cluster.connect_timeout != _DEFAULT.connect_timeout and not cluster.wake_timeout:
        yield "ConnectTimeout"
    yield from (f"the extension {extension.name}" for extension in cluster.extensions)


@functools.lru_cache(256)
def _assignment(name: str, endpoints: tuple[Endpoint, ...], is_hashing: bool) -> bytes:
    """Round robin knows only the weights of localities, so each weight of endpoints gets one."""
    unique: dict[object, Endpoint] = {}  # A second one with the same address would invalidate all.
    for endpoint in sorted(endpoints, key=lambda item: item.priority):
        address = ipaddress.ip_address(endpoint.address)
        unique.setdefault((getattr(address, "ipv4_mapped", None) or address, endpoint.port), endpoint)
    groups: dict[tuple[int, int], list[Endpoint]] = {}
    for endpoint in unique.values():
        groups.setdefault((endpoint.priority, 1 if is_hashing else endpoint.weight), []).append(endpoint)
    priorities = sorted({priority for priority, _ in groups})  # They must have no gaps.
    localities = [
        {
            "locality": {"sub_zone": f"{priority}-{weight}"},
            "priority": priorities.index(priority),
            "load_balancing_weight": {"value": 1 if is_hashing else weight * len(members)},
            "lb_endpoints": [_member(item, item.weight if is_hashing else 1) for item in members],
        }
        for (priority, weight), members in groups.items()
    ]
    return encode(endpoint_pb2.ClusterLoadAssignment(cluster_name=name, endpoints=localities))


def _member(endpoint: Endpoint, weight: int) -> dict[str, Any]:
    address = {"socket_address": {"address": endpoint.address, "port_value": endpoint.port}}
    return {"endpoint": {"address": address}, "load_balancing_weight": {"value": weight}}
