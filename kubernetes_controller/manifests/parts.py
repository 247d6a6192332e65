"""Parts that several documents have in common."""

from collections.abc import Mapping, Sequence
from typing import Any

from kubernetes_controller.kept_objects import KEEP_ANNOTATIONS, KEEP_LABEL
from kubernetes_controller.manifests.values import SECRET, PodValues, TemplateValues, Volume
from kubernetes_controller.manifests.yaml_text import Commented, Conditional, Loop, document, entries_of, items_for
from kubernetes_controller.pods.placement import LINUX, anti_affinity, spread_over_zones

NAME, COMPONENT = "app.kubernetes.io/name", "app.kubernetes.io/component"
RBAC = "rbac.authorization.k8s.io"


def metadata(name: str, namespace: str = "", component: str = "") -> dict[str, Any]:
    """Return name, namespace (none for cluster-scoped objects) and labels."""
    result: dict[str, Any] = {"name": name}
    if namespace:
        result["namespace"] = namespace
    return {**result, "labels": labels(component)}


def kept_metadata(name: str) -> dict[str, Any]:
    """Return the metadata of a cluster-scoped object that stays when lictor is uninstalled."""
    return {"name": name, "labels": labels() | KEEP_LABEL, "annotations": KEEP_ANNOTATIONS}


def labels(component: str = "") -> dict[str, str]:
    """Return the labels by which our objects are found."""
    return {NAME: "lictor", **({COMPONENT: component} if component else {})}


def rule(comment: str, groups: str, resources: str, verbs: str, names: Sequence[str] = ()) -> Commented:
    """Return a rule of a role, with a comment. Lists are space-separated; the core group is called `core`."""
    fields: dict[str, Any] = {
        "apiGroups": ["" if group == "core" else group for group in groups.split()],
        "resources": resources.split(),
        "verbs": verbs.split(),
    }
    if names:
        fields["resourceNames"] = list(names)
    return Commented(comment, fields)


def role_with_binding(
    comment: str,
    name: str,
    account_namespace: str,
    rules: Sequence[Commented] | Conditional,
    namespace: str = "",
    account: str = "",
) -> str:
    """Return a role and its binding to a service account, in one namespace or the whole cluster. Both are called
    `name`.
    """
    kind = "Role" if namespace else "ClusterRole"
    object_metadata = metadata(name, namespace)
    role = {"apiVersion": f"{RBAC}/v1", "kind": kind, "metadata": object_metadata, "rules": rules}
    return document(comment, role) + binding("", kind, name, account or name, account_namespace, namespace)


def binding(comment: str, kind: str, role: str, account: str, account_namespace: str, namespace: str = "") -> str:
    """Return the binding of a role to a service account."""
    name = f"{account}-{role.partition(':')[2]}" if ":" in role else role
    return document(
        comment,
        {
            "apiVersion": f"{RBAC}/v1",
            "kind": f"{'Role' if namespace else 'ClusterRole'}Binding",
            "metadata": metadata(name, namespace),
            "roleRef": {"apiGroup": RBAC, "kind": kind, "name": role},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": account_namespace}],
        },
    )


def account(comment: str, name: str, namespace: str) -> str:
    """Return a service account."""
    return document(comment, {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata(name, namespace)})


def service(
    comment: str, name: str, namespace: str, component: str, ports: Mapping[str, tuple[int, int]], **extra: Any
) -> str:
    """Return a Service; `ports` maps each name to the Service's port and the target port."""
    port_entries = []
    for key, (port, target) in ports.items():
        udp = {"protocol": "UDP"} if key.endswith("udp") else {}
        port_entries.append({"name": key, "port": port, "targetPort": target, **udp})
    spec = {**extra, "selector": labels(component), "ports": port_entries}
    object_metadata = metadata(name, namespace, component)
    return document(comment, {"apiVersion": "v1", "kind": "Service", "metadata": object_metadata, "spec": spec})


def budget(comment: str, name: str, namespace: str, component: str, may_evict_unready: bool = False) -> str:
    """Return a PodDisruptionBudget that lets only one Pod at a time be evicted."""
    spec = {
        "maxUnavailable": 1,
        "selector": {"matchLabels": labels(component)},
        "unhealthyPodEvictionPolicy": Conditional(may_evict_unready, "AlwaysAllow"),
    }
    object_metadata = metadata(name, namespace, component)
    return document(
        comment, {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": object_metadata, "spec": spec}
    )


def image(values: TemplateValues) -> dict[str, Any]:
    """Return the fields of a container that runs lictor."""
    return {"image": values.image, "imagePullPolicy": values.pull_policy, "command": ["lictor"]}


def pull_secrets(values: TemplateValues) -> dict[str, Any]:
    """Return the field with which a Pod pulls the image."""
    names = items_for(values.pull_secrets, lambda name: {"name": name})
    return {"imagePullSecrets": Conditional(values.has_pull_secrets, names)}


def node_choice(pods: PodValues) -> dict[str, Any]:
    """Return the fields that say on which nodes Pods may run."""
    return {"nodeSelector": {**LINUX, **entries_of(pods.node_selector)}, "tolerations": pods.tolerations}


def placement(pods: PodValues, component: str, needs_own_node: bool = False) -> dict[str, Any]:
    """Return the fields that say where a component's Pods run: by default apart, and in different zones."""
    return {
        **node_choice(pods),
        "affinity": pods.affinity.or_else(anti_affinity(labels(component), needs_own_node)),
        "topologySpreadConstraints": pods.spread.or_else(spread_over_zones(labels(component))),
        "priorityClassName": pods.priority_class,
    }


def pod_metadata(pods: PodValues, component: str, annotations: Mapping[str, Any] = {}) -> dict[str, Any]:
    """Return the metadata of a component's Pods."""
    return {
        "labels": {**entries_of(pods.labels), **labels(component)},
        "annotations": {**annotations, **entries_of(pods.annotations)},
    }


def user_mounts(volumes: tuple[Volume, ...] | Loop[Volume]) -> list[Any]:
    """Return the mounts of `user_volumes`."""
    return items_for(
        volumes, lambda item: {"name": f"files-{item.name}", "mountPath": f"{USER_FILES}/{item.name}", "readOnly": True}
    )


def user_volumes(volumes: tuple[Volume, ...] | Loop[Volume]) -> list[Any]:
    """Return the volumes for the Secrets and ConfigMaps that a user has named."""
    return items_for(
        volumes,
        lambda item: {
            "name": f"files-{item.name}",
            "secret": Conditional(item.is_secret, {"secretName": item.name}),
            "configMap": Conditional(item.is_config_map, {"name": item.name}),
        },
    )


def claim_template(name: str, size: str, values: TemplateValues) -> dict[str, Any]:
    """Return the template of a StatefulSet's volumes."""
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
        "storageClassName": Conditional(values.names_storage, values.storage_class),
    }
    return {"metadata": {"name": name}, "spec": spec}


KEEP_CLAIMS = {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"}}
"""The field with which a StatefulSet's volumes outlive it."""
USER_FILES = "/consul/userconfig"
"""Where the volumes that users name are mounted, as in consul-k8s."""
CONTAINER_SECURITY = {
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
}
"""The security context of our containers."""
POD_SECURITY = {
    "runAsNonRoot": True,
    "runAsUser": 100,
    "runAsGroup": 1000,
    "fsGroup": 1000,
    "seccompProfile": {"type": "RuntimeDefault"},
}
"""The security context of our Pods."""
AUTHORITY_FILE = "/etc/lictor/servers/ca.crt"
"""The path of the servers' CA certificate in Pods that have the following volume and mount."""
AUTHORITY_VOLUME = {"name": "servers", "secret": {"secretName": SECRET, "items": [{"key": "ca.crt", "path": "ca.crt"}]}}
TOKEN_FILE = "/etc/lictor/servers/token"
TOKEN_VOLUME = {
    "name": "servers",
    "secret": {"secretName": SECRET, "items": [{"key": key, "path": key} for key in ("ca.crt", "token")]},
}
"""In place of the volume above, for Pods that also need the management token."""
AUTHORITY_MOUNT = {"name": "servers", "mountPath": "/etc/lictor/servers", "readOnly": True}


def field_variable(name: str, path: str) -> dict[str, Any]:
    """Return an environment variable that is set from a field of the Pod."""
    return {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}
