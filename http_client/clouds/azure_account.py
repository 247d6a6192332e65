"""Finds the endpoints of an Azure cloud, and an access token for one of its services."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from http_client.clouds.api_requests import request_json
from http_client.clouds.errors import CloudError
from model.go.errors import go_text

_INSTANCE_METADATA_URL = "http://169.254.169.254/metadata"


class AzureCloud(NamedTuple):
    """The endpoints of an Azure cloud: the login and resource manager URLs, and the storage domain."""

    login: str
    manager: str
    storage: str


CLOUDS = {
    "azurepubliccloud": AzureCloud(
        "https://login.microsoftonline.com/", "https://management.azure.com/", "core.windows.net"
    ),
    "azurechinacloud": AzureCloud(
        "https://login.chinacloudapi.cn/", "https://management.chinacloudapi.cn/", "core.chinacloudapi.cn"
    ),
    "azuregermancloud": AzureCloud(
        "https://login.microsoftonline.de/", "https://management.microsoftazure.de/", "core.cloudapi.de"
    ),
    "azureusgovernmentcloud": AzureCloud(
        "https://login.microsoftonline.us/", "https://management.usgovcloudapi.net/", "core.usgovcloudapi.net"
    ),
}
CUSTOM_CLOUD = "azurestackcloud"
"""A private cloud: AZURE_ENVIRONMENT_FILEPATH names the file with its endpoints."""


def select_cloud(name: str, env: Mapping[str, str]) -> AzureCloud:
    """Return a cloud by name; for "", the one set in the environment, or the public cloud. Raises CloudError."""
    name = (name or env.get("AZURE_ENVIRONMENT") or "AzurePublicCloud").lower()
    if name != CUSTOM_CLOUD:
        if name not in CLOUDS:
            raise CloudError(f"environment: unknown value {name!r}")
        return CLOUDS[name]
    path = env.get("AZURE_ENVIRONMENT_FILEPATH", "")
    try:
        endpoints = json.loads(Path(path).read_text())
        return AzureCloud(
            str(endpoints["activeDirectoryEndpoint"]),
            str(endpoints["resourceManagerEndpoint"]),
            str(endpoints.get("storageEndpointSuffix") or ""),
        )
    except OSError as error:
        raise CloudError(f"cannot read AZURE_ENVIRONMENT_FILEPATH: {go_text(error)}") from None
    except (KeyError, TypeError, ValueError):
        raise CloudError(f"{path} does not describe one of Azure's clouds") from None


def request_token(cloud: AzureCloud, resource: str, settings: Mapping[str, str], env: Mapping[str, str]) -> str:
    """Return a token for a service, as the configured application or else as the instance. Raises CloudError.

    `settings` may have `tenant_id`, `client_id` and `secret_access_key`.
    """

    def value(key: str, *variables: str) -> str:
        return settings.get(key) or next((env[name] for name in variables if env.get(name)), "")

    tenant = value("tenant_id", "ARM_TENANT_ID", "AZURE_TENANT_ID")
    client = value("client_id", "ARM_CLIENT_ID", "AZURE_CLIENT_ID")
    secret = value("secret_access_key", "ARM_CLIENT_SECRET", "AZURE_CLIENT_SECRET")
    file = env.get("AZURE_FEDERATED_TOKEN_FILE", "")
    if tenant and client and (secret or file):
        fields = {"grant_type": "client_credentials", "client_id": client, "resource": resource}
        login = cloud.login
        if secret:
            fields["client_secret"] = secret
        else:  # A Kubernetes Pod authenticates with its federated token.
            login = env.get("AZURE_AUTHORITY_HOST") or login
            fields["client_assertion_type"] = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
            fields["client_assertion"] = _read_token_file(file)
        url = f"{login.rstrip('/')}/{quote(tenant, safe='')}/oauth2/token"
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        return _parse_token(request_json(url, headers, urlencode(fields).encode()))
    return request_instance_token(resource, {"client_id": client} if client else {})


def request_instance_token(resource: str, identity: Mapping[str, str]) -> str:
    """Return a token of this instance; `identity` may select one by `client_id` or `object_id`. Raises CloudError."""
    return _parse_token(_request_metadata("identity/oauth2/token", {"resource": resource, **identity}))


def describe_instance() -> dict[str, Any]:
    """Return the `compute` metadata of this instance. Raises CloudError."""
    return _request_metadata("instance/compute", {})


def _request_metadata(path: str, query: Mapping[str, str]) -> dict[str, Any]:
    url = f"{_INSTANCE_METADATA_URL}/{path}?{urlencode({'api-version': '2018-02-01', **query})}"
    return request_json(url, {"Metadata": "true"})


def _parse_token(response: Mapping[str, Any]) -> str:
    token = response.get("access_token")
    if not isinstance(token, str):
        raise CloudError("Azure's response has no access token")
    return token


def _read_token_file(file: str) -> str:
    try:
        return Path(file).read_text().strip()
    except (OSError, ValueError) as error:
        raise CloudError(f"cannot read AZURE_FEDERATED_TOKEN_FILE: {go_text(error)}") from None
