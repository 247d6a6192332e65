"""What stays when lictor is uninstalled, until `lictor kubernetes purge` deletes it.

Whatever a process fills is created by that process. Were it in the manifests, a replacement would empty it.
"""

from typing import Any

from kubernetes_controller.client.api import KubernetesApi, KubernetesError

NAME_LABEL = {"app.kubernetes.io/name": "lictor"}
KEEP_LABEL = {"lictor.io/keep": "true"}
"""Lets `kubectl delete` leave out these objects of the manifests."""
HELM_POLICY = "helm.sh/resource-policy"
KEEP_ANNOTATIONS = {
    HELM_POLICY: "keep",
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}
"""What keeps Helm, Argo CD and Flux from deleting an object."""
_METADATA = {
    "labels": NAME_LABEL | KEEP_LABEL,
    "annotations": {**KEEP_ANNOTATIONS, "argocd.argoproj.io/compare-options": "IgnoreExtraneous"},
}


def object_path(kind: str, namespace: str, name: str) -> str:
    """Return the path of a Secret or a ConfigMap."""
    return f"/api/v1/namespaces/{namespace}/{kind.lower()}s/{name}"


async def read_or_create(api: KubernetesApi, kind: str, namespace: str, name: str) -> dict[str, Any]:
    """Return a Secret or a ConfigMap; one that is missing is created empty. Raises KubernetesError."""
    path = object_path(kind, namespace, name)
    if (found := await api.find(path)) is not None:
        return found
    # Unlike POST, this request can be permitted for one name only. It leaves the data of a faster process alone.
    return await api.apply(path, {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, **_METADATA}})


async def mark_as_kept(api: KubernetesApi, kind: str, namespace: str, name: str) -> bool:
    """Protect an object that the manifests of 0.8 or earlier had; returns whether it exists. Raises KubernetesError."""
    try:
        await api.merge(object_path(kind, namespace, name), {"metadata": _METADATA})
    except KubernetesError as error:
        if error.status != 404:
            raise
        return False
    return True
