"""A Kubernetes API server for tests of Gateways."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from kubernetes_controller.client.api import KubernetesError, WatchEvent
from kubernetes_controller.client.kubeconfig import Access
from kubernetes_controller.client.objects import Metadata, ServiceAccount
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.pods.injection import Injection
from tests.kubernetes_controller.harness import (
    create_context,
)

INJECTION = Injection(image="lictor", servers="s")
ACCOUNT = ServiceAccount(Metadata(name="lictor-gateway", namespace="lictor", uid="account-1"))


def create_gateway_context(api: Any, *fakes: Any, **settings: Any) -> ControllerContext:
    """The context of an installation with gateways."""
    context = create_context(api, *fakes, **{"gateways": True, **settings})
    context.informers.accounts._store(ACCOUNT.metadata.key, ACCOUNT)
    return context


class Api:
    """Accepts everything except objects with the label `bad`."""

    access = Access("", None, lambda: "", "lictor")

    def __init__(self) -> None:
        self.applied: list[str] = []
        self.bodies: list[dict[str, Any]] = []
        self.deleted: list[str] = []
        self.statuses: dict[str, Any] = {}

    async def apply(self, path: str, body: dict[str, Any]) -> None:
        if "bad" in body["metadata"]["labels"]:
            raise KubernetesError(422, "Invalid", "bad is no label")
        self.applied.append(path)
        self.bodies.append(body)

    async def delete(self, path: str) -> None:
        self.deleted.append(path)

    async def merge(self, path: str, body: dict[str, Any]) -> None:
        self.statuses[path.split("/")[-2]] = body["status"]

    async def watch(self, path: str, kind: type[Any], **options: str) -> AsyncIterator[WatchEvent[Any]]:
        yield WatchEvent("SYNCED", None)
        await asyncio.Event().wait()
