"""The hook that keeps Helm from deleting the Secrets and the ConfigMap that the charts of 0.8 and earlier had."""

from collections.abc import Iterator
from typing import Any

from kubernetes_controller.controller import NAME as CONTROLLER
from kubernetes_controller.manifests import parts
from kubernetes_controller.manifests.values import SECRET, TemplateValues
from kubernetes_controller.manifests.yaml_text import document
from kubernetes_controller.on_demand.plans import SIZES

NAME = "lictor-protect"
FORMER_OBJECTS = (("Secret", SECRET), ("ConfigMap", SIZES), ("Secret", CONTROLLER))
"""By the annotation of the last one, the chart tells that the hook has run."""
DEADLINE = 240
"""Seconds after which the Job fails, as when the image cannot be pulled; Helm waits for 300."""


def documents(values: TemplateValues) -> Iterator[str]:
    """Yield the Job, and its permissions."""

    def hook(version: str, kind: str, weight: int, **fields: Any) -> str:
        annotations = {
            "helm.sh/hook": "pre-upgrade",
            "helm.sh/hook-weight": str(weight),
            "helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded",
        }
        metadata = {**parts.metadata(NAME, values.namespace, NAME), "annotations": annotations}
        return document("", {"apiVersion": version, "kind": kind, "metadata": metadata, **fields})

    rules = [parts.rule("", "core", f"{kind.lower()}s", "patch", [name]) for kind, name in FORMER_OBJECTS]
    yield hook("v1", "ServiceAccount", 0)
    yield hook(f"{parts.RBAC}/v1", "Role", 0, rules=rules)
    yield hook(
        f"{parts.RBAC}/v1",
        "RoleBinding",
        1,
        roleRef={"apiGroup": parts.RBAC, "kind": "Role", "name": NAME},
        subjects=[{"kind": "ServiceAccount", "name": NAME, "namespace": values.namespace}],
    )
    container = {
        "name": "protect",
        **parts.image(values),
        "args": ["kubernetes", "protect", f"-namespace={values.namespace}"],
        "resources": values.controller_pods.resources.or_else({"requests": {"cpu": "50m", "memory": "96Mi"}}),
        "securityContext": parts.CONTAINER_SECURITY,
    }
    pod = {
        "serviceAccountName": NAME,
        "restartPolicy": "Never",
        **parts.pull_secrets(values),
        **parts.node_choice(values.controller_pods),
        "securityContext": parts.POD_SECURITY,
        "containers": [container],
    }
    template = {"metadata": {"labels": parts.labels(NAME)}, "spec": pod}
    spec = {"activeDeadlineSeconds": DEADLINE, "ttlSecondsAfterFinished": 600, "template": template}
    yield hook("batch/v1", "Job", 2, spec=spec)
