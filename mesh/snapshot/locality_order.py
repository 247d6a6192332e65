"""Orders by locality: the endpoints of one service, and the targets of a failover."""

from collections.abc import Iterable

import msgspec

from mesh.localities import UNKNOWN_LOCALITY, distance
from mesh.snapshot.dependencies import Instances
from mesh.snapshot.parts import Endpoint
from model.structs.catalog import Locality
from model.structs.routing import ServiceResolverFailoverPolicy


def prioritize_endpoints(instances: Instances, locality: Locality) -> tuple[Endpoint, ...] | None:
    """Return the endpoints with priorities, so that distant ones get calls only while no nearby one is healthy.

    Endpoints of unknown locality count as distant; when the proxy's own locality is unknown, all are the same.
    """
    if not instances.endpoints or locality == UNKNOWN_LOCALITY:
        return instances.endpoints
    places = dict(instances.places)
    distances = {
        endpoint: distance(locality, places.get(endpoint, UNKNOWN_LOCALITY)) for endpoint in instances.endpoints
    }
    ranks = {
        endpoint_distance: rank for rank, endpoint_distance in enumerate(sorted(set(distances.values())))
    }  # Envoy allows no gaps.
    return tuple(
        msgspec.structs.replace(endpoint, priority=ranks[endpoint_distance])
        for endpoint, endpoint_distance in distances.items()
    )


def sort_targets(
    targets: Iterable[tuple[str, Instances]], locality: Locality, policy: ServiceResolverFailoverPolicy
) -> list[str]:
    """Return the IDs of targets sorted by their nearest instance, else in their given order."""

    def target_distance(target: tuple[str, Instances]) -> int:
        localities = [target_locality for _, target_locality in target[1].places] or [UNKNOWN_LOCALITY]
        return min(distance(locality, target_locality, policy.regions or ()) for target_locality in localities)

    return [key for key, _ in sorted(targets, key=target_distance)]
