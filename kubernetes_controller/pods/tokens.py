"""The tokens with which Pods have logged in. A login says which Pod it is, but may claim to be any."""

import json
import re
from typing import Any

from eventloop.fairness import checkpoint
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.pods.identities import ServiceOwners
from model.errors import ACLNotFound

Token = dict[str, Any]


class PodTokens:
    """Deletes stale tokens, and brings those up to date that were issued before accounts had policies."""

    def __init__(self, cluster: AsyncApiClient, identities: ServiceOwners, pods: Informer[Pod]) -> None:
        self._cluster = cluster
        self._identities = identities
        self._pods = pods
        self._unlinked: dict[str, dict[str, list[str]]] = {}
        """The service identities of the tokens that lack their account's policy, by UID of the Pod and accessor."""

    async def _list(self) -> list[Token]:
        method = self._identities.method
        return list(await self._cluster.get("/v1/acl/tokens", authmethod=method) or ()) if method else []

    async def find_unlinked(self) -> None:
        """Read which tokens lack their account's policy. Raises ApiError."""
        await self._note_unlinked(await self._list())

    async def _note_unlinked(self, tokens: list[Token]) -> None:
        prefix, unlinked = f"{self._identities.method}-account-", dict[str, dict[str, list[str]]]()
        for token in tokens:
            await checkpoint()
            if not any(link["Name"].startswith(prefix) for link in token.get("Policies") or ()):
                pod, _ = _claimed_proxy(token)
                if pod is not None:
                    unlinked.setdefault(pod.uid, {})[token["AccessorID"]] = _services(token)
        self._unlinked = unlinked

    async def link_policy(self, pod: Pod, policy: str) -> None:
        """Add the policy of a Pod's account to its tokens that lack it. Raises ApiError.

        Only a token whose service identities prove that it comes from the Pod's namespace gets it.
        """
        for accessor, services in self._unlinked.get(pod.metadata.uid, {}).items():
            if services and all(self._identities.owner(name) == pod.metadata.namespace for name in services):
                try:
                    token = await self._cluster.get(f"/v1/acl/token/{accessor}")
                except ApiError as error:
                    if isinstance(error.cause, ACLNotFound):
                        continue
                    raise
                if token is None:
                    continue
                links = [*(token.get("Policies") or ()), {"ID": policy}]
                await self._cluster.put(f"/v1/acl/token/{accessor}", {**token, "Policies": links})
        self._unlinked.pop(pod.metadata.uid, None)

    async def delete_stale(self) -> None:
        """Delete the tokens left behind by proxies that could not log out. Raises ApiError.

        Those are the tokens of Pods that are gone, all but the last of a proxy that was restarted, and those for
        services that belong to another namespace now.
        """
        in_use: set[tuple[str, ...]] = set()
        tokens = await self._list()
        await self._note_unlinked(tokens)
        for token in sorted(tokens, key=lambda token: int(token["CreateIndex"]), reverse=True):
            await checkpoint()
            pod, number = _claimed_proxy(token)
            if pod is None:
                continue
            # A login must not revoke a token that has other rights.
            services = _services(token)
            proxy = pod.uid, number, *services, *sorted(link["ID"] for link in token.get("Policies") or ())
            present = self._pods.get(pod.key)
            is_gone = present.metadata.uid != pod.uid if present is not None else await self._pods.is_gone(pod.key)
            is_foreign = any(self._identities.owner_of(service, pod.namespace) for service in services)
            if is_gone or is_foreign or proxy in in_use:
                await self._cluster.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
            in_use.add(proxy)


def _services(token: Token) -> list[str]:
    return sorted(identity["ServiceName"] for identity in token.get("ServiceIdentities") or ())


def _claimed_proxy(token: Token) -> tuple[Metadata | None, str]:
    """Return the Pod that a login named in its metadata, and the number of its proxy."""
    match = re.match(r"[^{]*+(\{.*\})", token.get("Description", ""))
    try:
        metadata = json.loads(match[1]) if match else {}
    except ValueError:
        metadata = {}
    namespace, slash, name = str(metadata.get("pod", "")).partition("/")
    pod = Metadata(name=name, namespace=namespace, uid=str(metadata.get("pod-uid", ""))) if slash else None
    return pod, str(metadata.get("proxy", "0"))
