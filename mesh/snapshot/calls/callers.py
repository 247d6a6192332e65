"""Decides whether a route or a setting for some callers applies to a proxy."""

from mesh.policies.selection import workload_of
from model.namespaces import spelled
from model.structs.catalog import NodeService
from model.structs.routing import CallerSelector


def selects_caller(selector: CallerSelector | None, proxy: NodeService) -> bool:
    """Return whether a selector matches a proxy or a gateway; None matches all."""
    if selector is None or (workload := workload_of(proxy)) is None:
        return selector is None
    if (
        selector.namespaces
        and (workload.kubernetes_namespace or spelled(workload.namespace)) not in selector.namespaces
    ):
        return False
    return all(workload.label(name) == value for name, value in (selector.labels or {}).items())
