"""The steps that complete the calling parts of a draft, once it has all clusters that they lead to."""

from msgspec.structs import replace

from mesh.snapshot.calls.limits import add_call_limits, lift_default_limits
from mesh.snapshot.calls.on_demand import extend_timeouts, route_through_activator
from mesh.snapshot.draft import Draft
from mesh.snapshot.redelivery import add_safe_retries


def finish_calls(draft: Draft) -> None:
    """Add retries, limits and timeouts."""
    add_safe_retries(draft)
    add_call_limits(draft)
    lift_default_limits(draft)
    if draft.registration.activator_ports or any(cluster.wake_timeout for cluster in draft.clusters.values()):
        route_through_activator(draft)
        extend_timeouts(draft)
    if draft.routes and draft.mesh.validate_clusters:
        draft.routes.update({name: replace(table, validates_clusters=True) for name, table in draft.routes.items()})
    if (timeout := draft.settings.milliseconds("xds_fetch_timeout_ms")) is not None:
        draft.listeners[:] = [replace(item, initial_fetch_timeout=timeout) for item in draft.listeners]
        draft.clusters.update({name: replace(x, initial_fetch_timeout=timeout) for name, x in draft.clusters.items()})
