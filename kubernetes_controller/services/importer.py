"""Imports the cluster's other services into Kubernetes: each as a Service that is an alias of its DNS name.

As in consul-k8s: `db` on a VM is `db` for Pods, and resolves to `db.service.consul`. Services that Kubernetes
itself registered are left out, and a Service that this module did not create is never touched.
"""

import json
import re
from collections.abc import Iterable
from typing import Any

from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.objects import Service
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.ownership import RBAC_V1, ClusterRoleOwner
from mesh.services.labels import SYNTHETIC

LABEL = "consul"
"""The label of imported Services; consul-k8s uses the same one, so its Services can be taken over."""
ROLE = "lictor-services"
"""The Role and RoleBinding by which they are written."""
_NAME = re.compile(r"[a-z]([a-z0-9-]{0,61}[a-z0-9])?")
_CATALOG = "/v1/catalog/services"
BLOCKING_WAIT = "20s"


def dns_aliases(names: Iterable[str]) -> dict[str, str]:
    """Return DNS names by the names of the Services that are their aliases."""
    lower = {name.lower() for name in names}
    return {name: f"{name}.service.consul" for name in lower if _NAME.fullmatch(name) and name != "consul"}


class ServiceImporter:
    """Keeps the aliases in one namespace."""

    def __init__(self, context: ControllerContext, owner: ClusterRoleOwner) -> None:
        """`owner` also adopts the Role, its binding, and aliases without an owner, such as consul-k8s'."""
        self._api = context.api
        self._services = context.informers.services
        self._namespace = context.settings.show_in
        self._owner = owner
        # Exclude proxies, Pods, and services registered by the catalog sync.
        tagged = f"{json.dumps(context.settings.options.tag)} in ServiceTags"
        query = f'ServiceKind == "" and NodeMeta["{SYNTHETIC}"] != "true" and not {tagged}'
        self._path = f"/api/v1/namespaces/{self._namespace}/services"
        context.watch_query(_CATALOG, self._sync, BLOCKING_WAIT, [self._services.synced.wait], filter=query)
        self._orphans = context.reconciler.add("setting the owner of", self._adopt)
        self._orphans.add_all([("roles", ROLE), ("rolebindings", ROLE)])
        self._orphans.watch(self._services, self._service_changed)

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        if after is not None and self._is_orphan(after):
            self._orphans.add(("services", after.metadata.name))

    async def _adopt(self, key: tuple[str, str]) -> None:
        plural, name = key
        if plural != "services":
            await self._owner.adopt(f"/apis/{RBAC_V1}/namespaces/{self._namespace}/{plural}/{name}")
        elif self._is_orphan(self._services.get((self._namespace, name))):  # It may have been replaced meanwhile.
            await self._owner.adopt(f"{self._path}/{name}")

    def _is_orphan(self, service: Service | None) -> bool:
        return service is not None and self._is_alias(service) and not service.metadata.owner_references

    def _is_alias(self, service: Service) -> bool:
        return service.metadata.namespace == self._namespace and service.metadata.labels.get(LABEL) == "true"

    async def _sync(self, catalog: Iterable[str] | None) -> None:
        hosts = dns_aliases(catalog or ())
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
