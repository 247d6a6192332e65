"""Checks whether lictor can be installed in a Kubernetes cluster: its version, nodes, and the user's permissions."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kubernetes_controller.client.api import KubernetesApi

REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"


class ClusterReport(NamedTuple):
    """The cluster's version, the number of ready nodes, and the kinds of objects that the user may not create."""

    version: tuple[int, int]
    ready_nodes: int
    forbidden: list[str]


async def inspect_cluster(api: KubernetesApi, documents: Iterable[Mapping[str, Any]]) -> ClusterReport:
    """Inspect a cluster before installing `documents`. Raises KubernetesError."""
    kinds = sorted({(document["apiVersion"].rpartition("/")[0], document["kind"]) for document in documents})
    version, nodes, *rights = await asyncio.gather(
        api.get("/version"), api.get("/api/v1/nodes"), *(_may_create(api, group, kind) for group, kind in kinds)
    )
    minor = "".join(character for character in version["minor"] if character.isdigit())
    return ClusterReport(
        (int(version["major"]), int(minor)),
        sum(_is_ready(node) for node in nodes.get("items") or ()),
        [kind for (_, kind), is_allowed in zip(kinds, rights, strict=True) if not is_allowed],
    )


def _is_ready(node: Mapping[str, Any]) -> bool:
    conditions = node.get("status", {}).get("conditions") or ()
    is_ready = any(item["type"] == "Ready" and item["status"] == "True" for item in conditions)
    return is_ready and not node.get("spec", {}).get("unschedulable")


async def _may_create(api: KubernetesApi, group: str, kind: str) -> bool:
    attributes = {"verb": "create", "group": group, "resource": f"{kind.lower()}s"}
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    }
    return bool((await api.create(REVIEWS, review)).get("status", {}).get("allowed"))
