"""The owners of the objects that the controller creates, with which Kubernetes removes them on uninstall.

Helm leaves the namespace behind, and manifests are rarely deleted with the flags that they were applied with.
An object gets its owner in the request that creates it: during an uninstall, the controller recreates what
Kubernetes has just removed, and may lose its permissions before a second request.
"""

import logging

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.objects import ServiceAccount

log = logging.getLogger("lictor.kubernetes")

RBAC_V1 = "rbac.authorization.k8s.io/v1"
Owners = list[dict[str, str]]


def owned_by(account: ServiceAccount | None) -> Owners:
    """Return the owner references to a service account; empty if there is no account."""
    if account is None:
        return []
    return [{"apiVersion": "v1", "kind": "ServiceAccount", "name": account.metadata.name, "uid": account.metadata.uid}]


class ClusterRoleOwner:
    """Our ClusterRole, as the owner of objects in other namespaces."""

    def __init__(self, api: KubernetesApi, name: str) -> None:
        self._api = api
        self._name = name
        self._owners: Owners = []

    async def fetch_references(self) -> Owners:
        """Return the references to the role as it was last seen; empty if it never was. Raises KubernetesError.

        Kubernetes removes an object whose owner is already gone, too.
        """
        try:
            uid = (await self._api.get(f"/apis/{RBAC_V1}/clusterroles/{self._name}"))["metadata"]["uid"]
            self._owners = [{"apiVersion": RBAC_V1, "kind": "ClusterRole", "name": self._name, "uid": uid}]
        except KubernetesError as error:
            if not _is_denied_or_missing(error):
                raise
            if not self._owners:
                log.info("an object will stay when lictor is removed: error=%s", error)
        return self._owners

    async def adopt(self, path: str) -> None:
        """Make the role the owner of an object that something else has created. Raises KubernetesError."""
        try:
            if owners := await self.fetch_references():
                await self._api.merge(path, {"metadata": {"ownerReferences": owners}})
        except KubernetesError as error:
            if not _is_denied_or_missing(error):
                raise
            log.info("an object will stay when lictor is removed: error=%s", error)


def _is_denied_or_missing(error: KubernetesError) -> bool:
    return error.status in (403, 404)  # The RBAC rules may be older, or third-party.
