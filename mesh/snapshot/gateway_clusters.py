"""The clusters by which gateways lead to the services of their datacenter."""

from typing import Any

from mesh.load_balancers import HASHING
from mesh.snapshot.dependencies import Endpoints, Entries
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import Cluster, Endpoint, OutlierDetection
from mesh.snapshot.traffic import compose_balancing, reachable_instances
from model.go.durations import SECOND
from model.structs.catalog import ServiceRef
from model.structs.routing import ServiceResolverConfigEntry, ServiceResolverSubset

OUTLIERS = OutlierDetection(max_ejection_percent=50)
"""A gateway skips endpoints that keep failing. By default Envoy would skip none in a small cluster."""


def list_entries(draft: Draft, kind: str) -> dict[ServiceRef, Any] | None:
    """Return the entries of a kind in all namespaces, by their services; None while they are unknown."""
    entries = draft.require(Entries(kind, draft.datacenter, namespace=draft.every_namespace))
    return None if entries is None else {ServiceRef(entry.name, entry.namespace): entry for entry in entries}


def subset_endpoints(draft: Draft, service: ServiceRef, subset: ServiceResolverSubset) -> tuple[Endpoint, ...] | None:
    """Return the proxies of a local service's subset; None if they are unknown."""
    dependency = Endpoints(
        service.name,
        draft.datacenter,
        filter=subset.filter,
        only_passing=subset.only_passing,
        namespace=service.namespace,
    )
    return reachable_instances(draft, dependency).endpoints


def local_cluster(
    name: str, service: ServiceRef, resolver: ServiceResolverConfigEntry | None, timeout: float
) -> Cluster:
    """Return a mesh gateway's cluster for the connections to a local service that request a server name."""
    own_timeout = resolver.connect_timeout / SECOND if resolver is not None else 0
    balancer = resolver.load_balancer if resolver is not None else None
    is_hashing = balancer is not None and balancer.policy in HASHING  # That needs to read requests.
    return Cluster(
        name,
        service.name,
        connect_timeout=own_timeout or timeout,
        outliers=OUTLIERS,
        balancing=compose_balancing(None if is_hashing else balancer),
        namespace=service.namespace,
    )
