"""Sets owner references on the objects that the controller creates, so that Kubernetes removes them on uninstall.

Helm leaves the namespace behind, and manifests are rarely deleted with the flags that they were applied with.
"""

import logging

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.informer import Informer, Key
from kubernetes_controller.client.objects import Service, ServiceAccount
from kubernetes_controller.client.work_queue import WorkQueue
from kubernetes_controller.gateways import deployments
from kubernetes_controller.services.importer import LABEL, ROLE

log = logging.getLogger("lictor.kubernetes")

_RBAC = "rbac.authorization.k8s.io/v1"
_RIGHTS = "", ROLE
"""The key for the Role and its binding, alongside the keys of Services."""
Owners = list[dict[str, str]]


def owned_by(account: ServiceAccount | None) -> Owners:
    """Return the owner references to a service account; empty if there is no account."""
    if account is None:
        return []
    return [{"apiVersion": "v1", "kind": "ServiceAccount", "name": account.metadata.name, "uid": account.metadata.uid}]


class Ownership:
    """Gateways are owned by their service account, and our objects in the namespace `show_in` by our ClusterRole."""

    def __init__(
        self,
        api: KubernetesApi,
        services: Informer[Service],
        accounts: Informer[ServiceAccount],
        role: str,
        show_in: str,
    ) -> None:
        self._api = api
        self._services = services
        self._accounts = accounts
        self._role = role
        self._show_in = show_in
        self._home = api.access.namespace
        self._queue = WorkQueue[Key]("setting the owner of", self._adopt)

    async def run(self) -> None:
        """Set owners until cancelled."""
        if self._show_in:
            self._queue.add(_RIGHTS)
        with self._services.subscribe(self._service_changed):
            await self._queue.run()

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        if (
            after is not None
            and not after.metadata.owner_references
            and (self._is_gateway(after) or self._is_alias(after))
        ):
            self._queue.add(after.metadata.key)

    def _is_gateway(self, service: Service) -> bool:
        """Return whether a Service belongs to a Gateway whose Deployment is in the same namespace."""
        return service.metadata.namespace == self._home and deployments.APPLIED in service.metadata.annotations

    def _is_alias(self, service: Service) -> bool:
        return service.metadata.namespace == self._show_in and service.metadata.labels.get(LABEL) == "true"

    async def _adopt(self, key: Key) -> None:
        try:
            if key == _RIGHTS:
                base = f"/apis/{_RBAC}/namespaces/{self._show_in}"
                await self._set(await self._owned_by_role(), f"{base}/roles/{ROLE}", f"{base}/rolebindings/{ROLE}")
            elif (service := self._services.get(key)) is not None and self._is_gateway(service):
                owners = owned_by(self._accounts.get((self._home, deployments.ACCOUNT)))
                await self._set(owners, *deployments.object_paths(service))
            elif service is not None and self._is_alias(service):
                await self._set(await self._owned_by_role(), f"/api/v1/namespaces/{key[0]}/services/{key[1]}")
        except KubernetesError as error:
            if error.status not in (403, 404):  # The RBAC rules may be older, or third-party.
                raise
            log.info("an object will stay when lictor is removed: error=%s", error)

    async def _owned_by_role(self) -> Owners:
        role = await self._api.get(f"/apis/{_RBAC}/clusterroles/{self._role}")
        return [{"apiVersion": _RBAC, "kind": "ClusterRole", "name": self._role, "uid": role["metadata"]["uid"]}]

    async def _set(self, owners: Owners, *paths: str) -> None:
        for path in paths if owners else ():
            await self._api.merge(path, {"metadata": {"ownerReferences": owners}})
