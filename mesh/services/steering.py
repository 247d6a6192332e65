"""How a Kubernetes Service steers the calls to its address. The controller records that in each Pod's sidecar."""

import msgspec

from model.structs.catalog import NodeService

STEERING = "service_steering"
"""The key in the `Config` of a proxy, with an `InstanceSteering`."""


class InstanceSteering(msgspec.Struct, frozen=True, omit_defaults=True):
    """The settings of a Service, and Kubernetes' hints for one of its endpoints."""

    is_local: bool = False
    """`internalTrafficPolicy: Local`: it gets only the calls of its own node."""
    by_client: bool = False
    """`sessionAffinity: ClientIP`: all calls of a Pod go to the same instance."""
    prefers_node: bool = False
    """`trafficDistribution: PreferSameNode`."""
    zones: tuple[str, ...] = ()
    """The zones whose calls it should get, by `trafficDistribution` or by topology aware routing."""


NO_STEERING = InstanceSteering()


def read_steering(proxy: NodeService | None) -> InstanceSteering:
    """Return the steering of an instance in the mesh."""
    recorded = (proxy.proxy.config or {}).get(STEERING) if proxy is not None else None
    if not recorded:
        return NO_STEERING
    try:
        return msgspec.convert(recorded, InstanceSteering)
    except msgspec.ValidationError:
        return NO_STEERING
