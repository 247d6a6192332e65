"""A Pod, and settings for injecting its proxy."""

from __future__ import annotations

from typing import Any

from kubernetes_controller.annotation_names import PREFIX
from kubernetes_controller.pods.injection import Injection

INJECTION = Injection(image="lictor:1", servers="10.0.0.1,10.0.0.2", auth_method="kubernetes")


def pod(**annotations: str) -> dict[str, Any]:
    notes = {PREFIX + name.replace("_", "-"): value for name, value in annotations.items()}
    container = {
        "name": "web",
        "image": "web",
        "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": {"httpGet": {"path": "/ready?now", "port": "http"}},
        "unknownField": 1,
    }
    return {
        "metadata": {"annotations": notes},
        "spec": {"containers": [container], "initContainers": [{"name": "first"}]},
    }
