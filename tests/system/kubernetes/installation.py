"""Installs lictor on a Kubernetes cluster, and inspects the result."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR

VM = "10.244.200.1"


def manifests(*values: str) -> str:
    return subprocess.run(
        [LICTOR, "kubernetes", "manifests", *values], capture_output=True, text=True, check=True
    ).stdout


def entry(kind: str, name: str, spec: dict[str, Any]) -> str:
    """A configuration entry as a document."""
    about = {"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": kind, "metadata": {"name": name}}
    return json.dumps({**about, "spec": spec})


def rolled_out(kubernetes: ControlPlane, kind: str, name: str, namespace: str = "default") -> None:
    """Wait until all Pods of a Deployment or StatefulSet are ready, and only those of its newest revision are left."""

    def done() -> bool:
        found = kubernetes.get(kind, name, "-n", namespace)
        status, wanted = found["status"], found["spec"]["replicas"]
        counts = [status.get(key, 0) for key in ("readyReplicas", "updatedReplicas", "replicas")]
        return counts == [wanted] * 3 and status.get("observedGeneration") == found["metadata"]["generation"]

    kubernetes.until(done, f"{kind} {name} is rolled out")


def pod_of(kubernetes: ControlPlane, name: str, namespace: str = "default") -> str:
    found = kubernetes.get("pods", "-l", f"app={name}", "-n", namespace)
    return str(next(one["metadata"]["name"] for one in found if "deletionTimestamp" not in one["metadata"]))


def condition(kubernetes: ControlPlane, kind: str, name: str) -> Any:
    return kubernetes.get(kind, name)["status"]["conditions"][0]
