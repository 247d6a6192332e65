"""Sends a Pod's redirected calls where kube-proxy would have sent them; see `mesh.services.service_steering`. Pure.

Zones are few, so the shared calls ask for the caller's. Nodes are many, and proxies would share little if that were
asked. So a cluster that depends on the node is only marked there, and each proxy hides it behind a copy of its own.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from mesh.requests import HashPolicy
from mesh.services.labels import KUBERNETES_NAMESPACE
from mesh.snapshot.calls.callers import OwnLocality
from mesh.snapshot.dependencies import Endpoints, Instances
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import Balancing, Cluster, Endpoint, InstanceSelection
from model.structs.routing import ServiceResolverSubset

_BY_CLIENT = Balancing("ring_hash", hash_on=(HashPolicy("source_ip"),))
_EndpointList = tuple[Endpoint, ...] | None


def is_steered(draft: Draft, instances: Instances) -> bool:
    """Return whether a draft is for the redirected calls of Pods, and a Service steers those to its instances."""
    return bool(instances.steering) and draft.is_shared and KUBERNETES_NAMESPACE in (draft.service.meta or ())


def steer_cluster(
    draft: Draft, cluster: Cluster, instances: Instances, subset: ServiceResolverSubset, port: str
) -> tuple[Cluster, _EndpointList]:
    """Return a cluster for which `is_steered` holds, and its endpoints. A load balancer of its entries stays."""
    settings = [item.settings for item in instances.steering]
    if any(item.by_client for item in settings) and cluster.balancing == Balancing():
        cluster = replace(cluster, balancing=_BY_CLIENT)
    if any(item.is_local or item.prefers_node for item in settings):
        return replace(cluster, by_node=InstanceSelection(subset.filter, subset.only_passing, port)), ()
    if any(item.zones for item in settings):
        return cluster, _choose_endpoints(instances, "", draft.ask(OwnLocality()).zone)
    return cluster, instances.endpoints


def steer_by_node(draft: Draft, clusters: Sequence[Cluster]) -> Iterator[tuple[Cluster, _EndpointList]]:
    """Yield the shared clusters that are `by_node`, each with its endpoints for the draft's proxy."""
    registration = draft.registration
    for cluster in clusters:
        assert cluster.by_node is not None
        query = Endpoints(
            cluster.service,
            draft.datacenter,
            filter=cluster.by_node.filter,
            only_passing=cluster.by_node.only_passing,
            port=cluster.by_node.port,
            namespace=cluster.namespace,
        )
        yield cluster, _choose_endpoints(draft.instances(query), registration.node_address, registration.locality.zone)


def _choose_endpoints(instances: Instances, node_address: str, zone: str) -> _EndpointList:
    """Return the endpoints for a caller. A hint that leaves it none is ignored, as it is by kube-proxy."""
    steered = instances.steering
    on_node = tuple(item.endpoint for item in steered if item.settings.node_address == node_address)
    if any(item.settings.is_local for item in steered):
        return on_node
    if on_node and all(item.settings.prefers_node for item in steered):
        return on_node
    in_zone = tuple(item.endpoint for item in steered if zone in item.settings.zones)
    if in_zone and all(item.settings.zones for item in steered):
        return in_zone
    return instances.endpoints
