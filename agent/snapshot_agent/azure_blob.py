"""A client of Azure Blob Storage. Blocking.

Source: https://learn.microsoft.com/rest/api/storageservices/ (Put Block, Put Block List, List Blobs, Delete Blob,
Authorize with Shared Key).
"""

import base64
import hmac
import re
from collections.abc import Iterator, Mapping
from email.utils import formatdate
from typing import BinaryIO, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

from agent.snapshot_agent.buckets import MAX_PAGES, TokenCache, parse_xml, read_parts, send_to_store
from http_client.clouds.api_requests import check_endpoint
from http_client.clouds.azure_account import request_token, select_cloud
from http_client.clouds.errors import CloudError
from model.go.json import decode_base64

API_VERSION = "2019-07-07"
"""The newest version that private clouds also support."""
RESOURCE = "https://storage.azure.com/"
"""The audience of access tokens for storage, in all of Azure's clouds."""
_ACCOUNT_NAME = re.compile(r"[a-z0-9]{3,24}")


class AzureBlobSettings(NamedTuple):
    """A container, and either its account's key or a service principal; with neither, the host's identity is used."""

    account_name: str
    container_name: str
    account_key: str = ""
    environment: str = ""
    endpoint: str = ""
    tenant_id: str = ""
    service_principal_id: str = ""
    service_principal_secret: str = ""


class AzureContainer:
    """Implements `Bucket`."""

    def __init__(self, settings: AzureBlobSettings, env: Mapping[str, str]) -> None:
        """Check the settings. Raises CloudError."""
        self._account = settings.account_name
        if not _ACCOUNT_NAME.fullmatch(self._account):
            raise CloudError("Azure's account_name must have 3 to 24 lower-case letters and digits")
        if settings.service_principal_secret and not (settings.service_principal_id and settings.tenant_id):
            raise CloudError("Azure's service_principal_secret needs service_principal_id and tenant_id")
        if settings.service_principal_secret and settings.account_key:
            raise CloudError("Azure's account_key cannot be combined with a service principal")
        try:
            self._key = decode_base64(settings.account_key.strip())
        except ValueError:
            raise CloudError("Azure's account_key is not in base64") from None
        cloud = select_cloud(settings.environment, env)
        if not settings.endpoint and not cloud.storage:
            raise CloudError("the file of AZURE_ENVIRONMENT_FILEPATH has no storageEndpointSuffix")
        endpoint = check_endpoint("Azure", settings.endpoint or f"{self._account}.blob.{cloud.storage}")
        self._url = f"{endpoint}/{quote(settings.container_name, safe='')}"
        principal = {
            "tenant_id": settings.tenant_id,
            "client_id": settings.service_principal_id,
            "secret_access_key": settings.service_principal_secret,
        }
        self._tokens = TokenCache(lambda: request_token(cloud, RESOURCE, principal, env))

    def put(self, key: str, source: BinaryIO) -> None:
        """Upload a file in blocks. The blob appears with the last request; Azure discards uncommitted blocks."""
        blocks = []
        for number, part in enumerate(read_parts(source)):
            block = base64.b64encode(b"%06d" % number).decode()
            self._send("PUT", key, {"comp": "block", "blockid": block}, part)
            blocks.append(f"<Latest>{block}</Latest>")
        document = f'<?xml version="1.0" encoding="utf-8"?><BlockList>{"".join(blocks)}</BlockList>'
        self._send("PUT", key, {"comp": "blocklist"}, document.encode())

    def list(self, prefix: str) -> Iterator[str]:
        """Iterate over the names of the blobs with a prefix."""
        query = {"restype": "container", "comp": "list", "prefix": prefix}
        for _ in range(MAX_PAGES):
            fields = parse_xml(self._url, self._send("GET", "", query), "EnumerationResults")
            yield from (text for name, text in fields if name == "Name")
            query["marker"] = dict(fields).get("NextMarker", "")
            if not query["marker"]:
                return

    def delete(self, key: str) -> None:
        """Delete a blob."""
        self._send("DELETE", key, {})

    def _send(self, method: str, key: str, query: Mapping[str, str], body: bytes = b"") -> bytes:
        url = f"{self._url}/{quote(key)}" if key else self._url
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": API_VERSION}
        if self._key:
            resource = f"/{self._account}{urlsplit(url).path}"
            signature = sign_request(self._key, method, resource, query, headers, len(body))
            headers["Authorization"] = f"SharedKey {self._account}:{signature}"
        else:
            headers["Authorization"] = self._tokens.authorization()
        if query:
            url += f"?{urlencode(query, quote_via=quote)}"
        return send_to_store(method, url, headers, body)[1]


def sign_request(
    key: bytes, method: str, resource: str, query: Mapping[str, str], headers: Mapping[str, str], size: int
) -> str:
    """Return the Shared Key signature of a request whose `headers` all begin with `x-ms-`. Pure."""
    # Of the eleven standard headers that are signed, only Content-Length is sent.
    standard = ("", "", str(size or ""), *[""] * 8)
    lines = (
        method,
        *standard,
        *(f"{name}:{value}" for name, value in sorted(headers.items())),
        resource,
        *(f"{name}:{value}" for name, value in sorted(query.items())),
    )
    return base64.b64encode(hmac.digest(key, "\n".join(lines).encode(), "sha256")).decode()
