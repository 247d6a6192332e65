"""Finds and deletes what an uninstalled lictor has left in Kubernetes; see `kept_objects`."""

from typing import Any, NamedTuple

from kubernetes_controller.client.api import KubernetesApi

_OURS = "app.kubernetes.io/name=lictor"
_DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
_WEBHOOKS = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"


class Leftover(NamedTuple):
    """An object to delete: its path, and how it is shown."""

    path: str
    description: str


async def find_running_part(api: KubernetesApi, namespace: str) -> str:
    """Return an object which shows that lictor is still installed; "" if none does. Raises KubernetesError."""
    collections = {
        "MutatingWebhookConfiguration": _WEBHOOKS,  # In any namespace: the definitions are those of the whole cluster.
        "StatefulSet": f"/apis/apps/v1/namespaces/{namespace}/statefulsets",
    }
    for kind, path in collections.items():
        for item in await api.list_all(path, labelSelector=_OURS):
            return f"the {kind} {item['metadata']['name']}"
    return ""


async def list_leftovers(api: KubernetesApi, namespace: str) -> list[Leftover]:
    """Return the volumes, keys and definitions of an installation. Raises KubernetesError."""
    leftovers = []
    for kind in ("PersistentVolumeClaim", "Secret", "ConfigMap"):
        path = f"/api/v1/namespaces/{namespace}/{kind.lower()}s"
        for item in await api.list_all(path, labelSelector=_OURS):
            name = item["metadata"]["name"]
            leftovers.append(Leftover(f"{path}/{name}", f"{kind} {namespace}/{name}"))
    for definition in await api.list_all(_DEFINITIONS, labelSelector=_OURS):
        name, count = definition["metadata"]["name"], await _count_documents(api, definition["spec"])
        documents = f", and its {count} document{'s' if count > 1 else ''} in all namespaces" if count else ""
        leftovers.append(Leftover(f"{_DEFINITIONS}/{name}", f"CustomResourceDefinition {name}{documents}"))
    return leftovers


async def _count_documents(api: KubernetesApi, spec: dict[str, Any]) -> int:
    version = next(version["name"] for version in spec["versions"] if version["storage"])
    return len(await api.list_all(f"/apis/{spec['group']}/{version}/{spec['names']['plural']}"))
