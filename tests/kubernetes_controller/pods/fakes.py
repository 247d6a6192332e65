"""Fake servers and a fake Kubernetes API, with the identities that use them."""

from __future__ import annotations

from typing import Any, cast

from http_client.api.client import AsyncApiClient
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Namespace
from kubernetes_controller.pods.account_policies import AccountPolicies
from kubernetes_controller.pods.identities import ServiceOwners


class Servers:
    """Fake servers with binding rules."""

    def __init__(self, *rules: dict[str, Any]) -> None:
        self.rules = {str(number): {**rule, "ID": str(number)} for number, rule in enumerate(rules)}
        self.tokens: dict[str, str] = {}
        """The service of each token, by token ID."""

    async def put(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Make a rule."""
        made = self.rules[body["BindName"]] = {**body, "ID": body["BindName"]}
        return made

    async def get(self, path: str, **query: str) -> list[dict[str, Any]]:
        """All rules, or all tokens."""
        if path == "/v1/acl/tokens":
            return [
                {"AccessorID": key, "ServiceIdentities": [{"ServiceName": one}]} for key, one in self.tokens.items()
            ]
        return list(self.rules.values())

    async def call(self, method: str, path: str) -> None:
        """Delete one."""
        assert method == "DELETE"
        del (self.tokens if "/token/" in path else self.rules)[path.rpartition("/")[2]]


class ApiServer:
    """An API server with objects that no informer has seen yet."""

    def __init__(self, *names: str) -> None:
        self.names = names

    async def get(self, path: str) -> None:
        """An object."""
        if path.rpartition("/")[2] not in self.names:
            raise KubernetesError(404, "NotFound", "there is none")


def made(
    servers: Servers,
    *namespaces: str,
    method: str = "kubernetes",
    unheard: tuple[str, ...] = (),
) -> ServiceOwners:
    """What a controller knows of the servers."""
    watched = Informer(cast(KubernetesApi, ApiServer(*unheard)), "", Namespace)
    for name in namespaces:
        watched._store(("", name), Namespace(Metadata(name)))
    return ServiceOwners(cast(AsyncApiClient, servers), method, watched, "lictor")


def no_policies() -> AccountPolicies:
    """The policies of accounts without access control."""
    nothing = cast(Any, None)
    return AccountPolicies(nothing, "", nothing, nothing, lambda: False)
