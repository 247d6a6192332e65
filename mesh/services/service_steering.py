"""How a Kubernetes Service steers the calls to its address. The controller records that with each instance."""

import msgspec

from mesh.services.unproxied_pods import is_unproxied
from model.structs.catalog import NodeService

STEERING = "service_steering"
"""The key of an `InstanceSteering` in the `Config` of a proxy, or as JSON in the `Meta` of a Pod without one."""


class InstanceSteering(msgspec.Struct, frozen=True, omit_defaults=True):
    """The settings of a Service, and Kubernetes' hints for one of its endpoints."""

    is_local: bool = False
    """`internalTrafficPolicy: Local`: it gets only the calls of its own node."""
    by_client: bool = False
    """`sessionAffinity: ClientIP`: all calls of a Pod go to the same instance."""
    prefers_node: bool = False
    """`trafficDistribution: PreferSameNode`."""
    zones: tuple[str, ...] = ()
    """The zones whose calls it should get, by the Service's traffic distribution or topology aware routing."""
    node_address: str = ""


NO_STEERING = InstanceSteering()


def read_steering(instance: NodeService | None) -> InstanceSteering:
    """Return the steering of a proxy, or of a Pod without one."""
    if instance is None:
        return NO_STEERING
    try:
        if recorded := (instance.proxy.config or {}).get(STEERING):
            return msgspec.convert(recorded, InstanceSteering)
        if (text := (instance.meta or {}).get(STEERING)) and is_unproxied(instance):
            return msgspec.json.decode(text, type=InstanceSteering)
    except msgspec.DecodeError:
        pass  # The controller has not written it.
    return NO_STEERING
