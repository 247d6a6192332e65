"""Decides whether a route or a setting for some callers applies to a proxy."""

from mesh.services.labels import KUBERNETES_NAMESPACE, POD_UID, metadata_key
from model.namespaces import spelled
from model.structs.catalog import NodeService
from model.structs.routing import CallerSelector

_APP_LABELS = ("app", "app.kubernetes.io/name", "k8s-app")


def selects_caller(selector: CallerSelector | None, proxy: NodeService) -> bool:
    """Return whether a selector matches a proxy or a gateway; None matches all."""
    if selector is None:
        return True
    meta = proxy.meta or {}
    if POD_UID not in meta:
        name = proxy.proxy.destination_service_name or proxy.service
        meta = {**dict.fromkeys(map(metadata_key, _APP_LABELS), name), **meta}
    if selector.namespaces and (meta.get(KUBERNETES_NAMESPACE) or spelled(proxy.namespace)) not in selector.namespaces:
        return False
    return all(meta.get(metadata_key(label)) == value for label, value in (selector.labels or {}).items())
