"""A client of Google Cloud Storage. Blocking.

Source: https://cloud.google.com/storage/docs/json_api/v1/objects (insert, list, delete).
"""

import os
from collections.abc import Iterator, Mapping
from typing import BinaryIO, TypeVar
from urllib.parse import quote, urlencode

import msgspec

from agent.snapshot_agent.buckets import MAX_PAGES, TokenCache, send_to_store
from http_client.clouds.api_requests import check_endpoint
from http_client.clouds.errors import CloudError
from http_client.clouds.google_account import request_token

API = "https://storage.googleapis.com"
"""CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE overrides it, as for gcloud; so does STORAGE_EMULATOR_HOST, as for Google's
libraries, which also turns credentials off."""
SCOPE = "https://www.googleapis.com/auth/devstorage.read_write"
T = TypeVar("T")


class _Object(msgspec.Struct):
    name: str
    size: int = 0


class _Page(msgspec.Struct, rename="camel"):
    items: list[_Object] | None = None
    next_page_token: str = ""


class GoogleBucket:
    """Implements `Bucket`."""

    def __init__(self, bucket: str, env: Mapping[str, str]) -> None:
        """Check the endpoint. Raises CloudError."""
        emulator = env.get("STORAGE_EMULATOR_HOST", "")
        if emulator and "://" not in emulator:
            emulator = f"http://{emulator}"
        endpoint = emulator or env.get("CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE") or API
        base = check_endpoint("Google Cloud Storage", endpoint).removesuffix("/storage/v1")
        path = f"storage/v1/b/{quote(bucket, safe='')}/o"
        self._url, self._upload_url = f"{base}/{path}", f"{base}/upload/{path}"
        self._tokens = None if emulator else TokenCache(lambda: request_token(SCOPE, env))

    def put(self, key: str, source: BinaryIO) -> None:
        """Upload a file in a single request, which supports the maximum object size."""
        size = source.seek(0, os.SEEK_END)
        source.seek(0)
        response = self._send("POST", self._upload_url, {"uploadType": "media", "name": key}, source)
        stored = _decode(self._upload_url, response, _Object)
        if stored.size != size:
            raise CloudError(f"Error querying {self._upload_url}: {stored.size} of {size} bytes were stored")

    def list(self, prefix: str) -> Iterator[str]:
        """Iterate over the names of the objects with a prefix."""
        query = {"prefix": prefix, "fields": "nextPageToken,items/name"}
        for _ in range(MAX_PAGES):
            page = _decode(self._url, self._send("GET", self._url, query), _Page)
            yield from (item.name for item in page.items or ())
            if not page.next_page_token:
                return
            query["pageToken"] = page.next_page_token

    def delete(self, key: str) -> None:
        """Delete an object."""
        self._send("DELETE", f"{self._url}/{quote(key, safe='')}", {})

    def _send(self, method: str, url: str, query: Mapping[str, str], source: BinaryIO | None = None) -> bytes:
        headers = {"Authorization": self._tokens.authorization()} if self._tokens is not None else {}
        if source is not None:
            headers["Content-Type"] = "application/octet-stream"
        if query:
            url += f"?{urlencode(query, quote_via=quote)}"
        return send_to_store(method, url, headers, source=source)[1]


def _decode(url: str, body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind, strict=False)  # Sizes are strings.
    except (ValueError, msgspec.MsgspecError, RecursionError) as error:
        raise CloudError(f"Error querying {url}: unexpected response: {error}") from None
