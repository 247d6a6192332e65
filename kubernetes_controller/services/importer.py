"""Imports the cluster's other services into Kubernetes: each as a Service that is an alias of its DNS name.

As in consul-k8s: `db` on a VM is `db` for Pods, and resolves to `db.service.consul`. Services that Kubernetes
itself registered are left out, and a Service that this module did not create is never touched.
"""

import asyncio
import json
import logging
import re
from collections.abc import Iterable, Mapping
from typing import Any

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Service
from kubernetes_controller.client.work_queue import WorkQueue
from kubernetes_controller.ownership import RBAC_V1, ClusterRoleOwner
from mesh.services.labels import SYNTHETIC

log = logging.getLogger("lictor.kubernetes")

LABEL = "consul"
"""The label of imported Services; consul-k8s uses the same one, so its Services can be taken over."""
ROLE = "lictor-services"
"""The Role and RoleBinding by which they are written."""
_NAME = re.compile(r"[a-z]([a-z0-9-]{0,61}[a-z0-9])?")
BLOCKING_WAIT = "55s"
RETRY_INTERVAL = 3.0


def dns_aliases(names: Iterable[str]) -> dict[str, str]:
    """Return DNS names by the names of the Services that are their aliases."""
    lower = {name.lower() for name in names}
    return {name: f"{name}.service.consul" for name in lower if _NAME.fullmatch(name) and name != "consul"}


class ServiceImporter:
    """Keeps the aliases in one namespace."""

    def __init__(
        self,
        api: KubernetesApi,
        cluster: AsyncApiClient,
        services: Informer[Service],
        namespace: str,
        tag: str,
        owner: ClusterRoleOwner,
    ) -> None:
        self._api = api
        self._cluster = cluster
        self._services = services
        self._namespace = namespace
        self._owner = owner
        # Exclude proxies, Pods, and services registered by the catalog sync.
        tagged = f"{json.dumps(tag)} in ServiceTags"
        self._filter = f'ServiceKind == "" and NodeMeta["{SYNTHETIC}"] != "true" and not {tagged}'
        self._path = f"/api/v1/namespaces/{namespace}/services"

    async def run(self) -> None:
        """Sync until cancelled."""
        await self._services.synced.wait()
        index = 0
        while True:
            try:
                catalog, index = await self._cluster.blocking_get(
                    "/v1/catalog/services", index, BLOCKING_WAIT, filter=self._filter
                )
                await self._sync(dns_aliases(catalog or ()))
            except (ApiError, KubernetesError) as error:
                log.warning("cannot create Services for the catalog's services: error=%s", error)
                index = 0
                await asyncio.sleep(RETRY_INTERVAL)

    async def adopt_orphans(self) -> None:
        """Set the owner of the Role, its binding, and aliases without one, such as consul-k8s', until cancelled."""
        queue = WorkQueue[tuple[str, str]]("setting the owner of", lambda key: self._adopt(*key))
        queue.add(("roles", ROLE))
        queue.add(("rolebindings", ROLE))

        def on_change(before: Service | None, after: Service | None) -> None:
            if after is not None and self._is_orphan(after):
                queue.add(("services", after.metadata.name))

        with self._services.subscribe(on_change):
            await queue.run()

    async def _adopt(self, plural: str, name: str) -> None:
        if plural != "services":
            await self._owner.adopt(f"/apis/{RBAC_V1}/namespaces/{self._namespace}/{plural}/{name}")
        elif self._is_orphan(self._services.get((self._namespace, name))):  # It may have been replaced meanwhile.
            await self._owner.adopt(f"{self._path}/{name}")

    def _is_orphan(self, service: Service | None) -> bool:
        return service is not None and self._is_alias(service) and not service.metadata.owner_references

    def _is_alias(self, service: Service) -> bool:
        return service.metadata.namespace == self._namespace and service.metadata.labels.get(LABEL) == "true"

    async def _sync(self, hosts: Mapping[str, str]) -> None:
        present = {
            service.metadata.name: service
            for service in self._services
            if service.metadata.namespace == self._namespace
        }
        for name, service in present.items():
            if self._is_alias(service) and name not in hosts:
                await self._api.delete(f"{self._path}/{name}")
        for name, host in hosts.items():
            existing = present.get(name)
            if existing is None:
                await self._create(name, host)
            elif self._is_alias(existing) and existing.spec.external_name != host:
                await self._api.merge(f"{self._path}/{name}", {"spec": {"externalName": host}})

    async def _create(self, name: str, host: str) -> None:
        owners = await self._owner.fetch_references()
        body: dict[str, Any] = {
            "metadata": {"name": name, "labels": {LABEL: "true"}, "ownerReferences": owners},
            "spec": {"type": "ExternalName", "externalName": host},
        }
        try:
            await self._api.create(self._path, body)
        except KubernetesError as error:
            if error.status != 409:  # It was created just now.
                raise
