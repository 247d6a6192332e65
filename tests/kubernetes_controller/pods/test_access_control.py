"""The auth method of a Kubernetes cluster."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.pods.access_control import Reviewer, allow_logins

FORMER = {
    "AuthMethod": "kubernetes",
    "Description": "A service account is the service of its name",
    "BindType": "service",
    "BindName": "${serviceaccount.name}",
    "Selector": 'serviceaccount.name != "default"',
}


class Servers:
    """Fake servers that store objects by path."""

    def __init__(self) -> None:
        self.there: dict[str, Any] = {"/v1/acl/token/00000000-0000-0000-0000-000000000002": {}}

    async def get(self, path: str, **query: str) -> Any:
        """What is at a path."""
        return self.there.get(path)

    async def call(self, method: str, path: str) -> None:
        """Delete a binding rule."""
        assert method == "DELETE"
        self.there["/v1/acl/binding-rules"].remove({**FORMER, "ID": path.rpartition("/")[2]})

    async def put(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Write something that has a name."""
        self.there[path if path.endswith(str(body.get("Name"))) else f"{path}/{body.get('Name')}"] = body
        return {**body, "ID": "1"}


def test_two_kubernetes_clusters_never_share_an_auth_method() -> None:
    async def run() -> None:
        servers = Servers()
        cluster = cast(AsyncApiClient, servers)
        await allow_logins(cluster, "kubernetes", "here", Reviewer("https://a", "ca", "token"))
        await allow_logins(cluster, "kubernetes", "here", Reviewer("https://a", "ca", "renewed"))
        with pytest.raises(ApiError, match=r"already exists.*-auth-method"):
            await allow_logins(cluster, "kubernetes", "there", Reviewer("https://b", "ca", "token"))
        assert servers.there["/v1/acl/auth-method/kubernetes"]["Config"]["ServiceAccountJWT"] == "renewed"
        assert servers.there["/v1/acl/auth-method/kubernetes"]["Config"]["AccountIdentities"]
        await allow_logins(cluster, "kubernetes", "here", Reviewer("https://a", "ca", "token"), has_accounts=False)
        assert "AccountIdentities" not in servers.there["/v1/acl/auth-method/kubernetes"]["Config"]

    asyncio.run(run())


def test_rules_from_an_earlier_version_no_longer_grant_a_service() -> None:
    async def run() -> None:
        servers = Servers()
        described = "Service accounts of Kubernetes, kept by lictor's controller"
        path, config = "/v1/acl/auth-method/kubernetes", {"Host": "https://a", "CACert": "ca"}
        servers.there[path] = {"Name": "kubernetes", "Description": described, "Config": config}
        other = {**FORMER, "BindName": "web", "ID": "2"}
        servers.there["/v1/acl/binding-rules"] = [{**FORMER, "ID": "1"}, other]
        cluster = cast(AsyncApiClient, servers)
        with pytest.raises(ApiError, match="already exists"):
            await allow_logins(cluster, "kubernetes", "there", Reviewer("https://a", "another", "token"))
        await allow_logins(cluster, "kubernetes", "here", Reviewer("https://a", "ca", "token"))
        assert "cluster here" in servers.there[path]["Description"]
        assert servers.there["/v1/acl/binding-rules"] == [other]

    asyncio.run(run())
