"""Implements the KV and session API for `kv.client`: coroutines over the command line's blocking HTTP client."""

import asyncio
import json
from typing import Any

from eventloop.threads import run_detached
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError, ApiResponse, blocking_params, status_error
from kv.client import LockError
from model.errors import AgentLeaving, classify
from model.go.json import from_json
from model.membership import LEASE_HEADER
from model.structs.kv import DirEntry

RETRY_INTERVAL = 1.0
"""Seconds before a failed watch is retried."""


def _decode(response: ApiResponse) -> Any:
    return json.loads(response.body) if response.status == 200 and response.body.strip() else None


class HttpKv:
    """Implements `kv.client.KvApi` over HTTP. A failing watch is retried `retries` times."""

    def __init__(self, api: ApiClient, retries: int = 0) -> None:
        self._api = api
        self._retries = retries
        self.lease = 0.0

    async def _request(
        self, method: str, path: str, params: dict[str, Any], body: bytes | None = None, allow_missing: bool = False
    ) -> ApiResponse:
        """Send a request. Raises OSError for server errors, LockError for client errors."""
        try:
            response = await run_detached(lambda: self._api.request(method, path, params, body))
        except ApiError as error:
            raise ConnectionError(str(error)) from None
        if response.status == 200 or (response.status == 404 and allow_missing):
            return response
        raise (OSError if response.status >= 500 else LockError)(str(status_error(response.status, response.body)))

    async def _watch(self, path: str, params: dict[str, Any], index: int, wait: float) -> tuple[list[DirEntry], int]:
        blocking = blocking_params(index, f"{max(1, int(wait * 1000))}ms")
        failures = 0
        while True:
            try:
                response = await self._request("GET", path, {**params, **blocking}, allow_missing=True)
                break
            except OSError:
                failures += 1
                if not wait or failures > self._retries:
                    raise
                blocking = {}  # A retry returns at once, so that the failures of separate outages do not add up.
                await asyncio.sleep(RETRY_INTERVAL)
        return [from_json(DirEntry, row, unknown="ignore") for row in _decode(response) or ()], response.next_index(
            index
        )

    async def create_session(self, name: str, ttl: str, behavior: str) -> str:
        """Create a session and return its ID."""
        body = json.dumps({"Name": name, "TTL": ttl, "Behavior": behavior}).encode()
        response = await self._request("PUT", "/v1/session/create", {}, body)
        lease = response.head.get(LEASE_HEADER) or ""
        self.lease = float(lease) if lease.isdecimal() else 0.0
        return str(_decode(response)["ID"])

    async def renew_session(self, session: str) -> bool:
        """Renew a session's TTL; returns False if the session does not exist, or is about to end with its agent."""
        try:
            response = await self._request("PUT", f"/v1/session/renew/{session}", {}, allow_missing=True)
        except OSError as error:
            if isinstance(classify(str(error)), AgentLeaving):
                return False
            raise
        return _decode(response) is not None

    async def destroy_session(self, session: str) -> None:
        """Destroy a session."""
        await self._request("PUT", f"/v1/session/destroy/{session}", {})

    async def get(self, key: str, index: int = 0, wait: float = 0.0) -> tuple[DirEntry | None, int]:
        """Return a key and its index; with an `index`, wait up to `wait` seconds for a change."""
        rows, now = await self._watch(f"/v1/kv/{key}", {"consistent": True}, index, wait)
        return (rows[0] if rows else None), now

    async def list(self, prefix: str, index: int = 0, wait: float = 0.0) -> tuple[list[DirEntry], int]:
        """Return all keys with a prefix and the index; waits like `get`."""
        return await self._watch(f"/v1/kv/{prefix}", {"consistent": True, "recurse": True}, index, wait)

    async def _write(self, method: str, key: str, params: dict[str, Any], value: bytes | None) -> bool:
        return bool(_decode(await self._request(method, f"/v1/kv/{key}", params, value)))

    async def acquire(self, key: str, value: bytes, flags: int, session: str) -> bool:
        """Lock a key; returns False if another session holds it or its lock delay has not passed."""
        return await self._write("PUT", key, {"acquire": session, "flags": flags}, value)

    async def release(self, key: str, value: bytes, flags: int, session: str) -> bool:
        """Unlock a key; returns False if the session does not hold it."""
        return await self._write("PUT", key, {"release": session, "flags": flags}, value)

    async def cas(self, key: str, value: bytes, flags: int, index: int) -> bool:
        """Write a key if its modify index is `index`, or, with 0, if it does not exist."""
        return await self._write("PUT", key, {"cas": str(index), "flags": flags}, value)

    async def delete_cas(self, key: str, index: int) -> bool:
        """Delete a key if its modify index is `index`."""
        return await self._write("DELETE", key, {"cas": str(index)}, None)
