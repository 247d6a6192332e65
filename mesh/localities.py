"""The distance between a caller and instances: in the same zone, in the same region, or elsewhere. Pure.

A zone lies in a region. If either side has no region, as in Kubernetes before 1.35, only the zones are compared.
"""

from collections.abc import Sequence

from model.errors import RpcError
from model.structs.catalog import CheckServiceNode, Locality
from model.structs.routing import PrioritizeByLocality, ServiceResolverFailoverPolicy

BY_LOCALITY = "order-by-locality"
"""The failover mode in which nearby targets come first."""
NEAR_FIRST = "failover"
"""The mode of `PrioritizeByLocality` in which other instances get calls only while no nearby one is healthy."""

UNKNOWN_LOCALITY = Locality()


def locality_of(row: CheckServiceNode) -> Locality:
    """Return the locality of an instance, its own or its node's; `UNKNOWN_LOCALITY` if neither has one."""
    locality = row.service.locality if row.service is not None else None
    if locality not in (None, UNKNOWN_LOCALITY):
        return locality or UNKNOWN_LOCALITY
    return (row.node.locality if row.node is not None else None) or UNKNOWN_LOCALITY


def distance(origin: Locality, target: Locality, regions: Sequence[str] = ()) -> int:
    """Return 0 for the same zone, 1 for the same region, then `regions` in their order, and the rest last."""
    if (
        target.zone
        and target.zone == origin.zone
        and (target.region == origin.region or "" in (target.region, origin.region))
    ):
        return 0
    if target.region and target.region == origin.region:
        return 1
    return 2 + (regions.index(target.region) if target.region in regions else len(regions))


def check_localities(nearness: PrioritizeByLocality | None, policy: ServiceResolverFailoverPolicy | None) -> None:
    """Raise RpcError unless the modes of locality settings are valid; each may be missing."""
    if policy is not None and policy.mode not in ("", "sequential", BY_LOCALITY):
        raise RpcError(f"Failover-policy mode must be one of '', 'sequential', or '{BY_LOCALITY}'")
    if nearness is not None and nearness.mode not in ("", "none", NEAR_FIRST):
        raise RpcError(f"Prioritize-by-locality mode must be one of '', 'none', or '{NEAR_FIRST}'")
