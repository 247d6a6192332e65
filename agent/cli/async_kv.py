"""Implements the KV and session API for `kv.client`: coroutines over the command line's blocking HTTP client."""

import asyncio
import contextlib
import json
import threading
from collections.abc import Callable
from typing import Any, TypeVar

from agent.cli.client import ApiClient, ApiError
from kv.client import LockError
from model.go.json import from_json
from model.structs.kv import DirEntry

T = TypeVar("T")
RETRY_INTERVAL = 1.0
"""Seconds before a failed watch is retried."""


async def run_in_daemon_thread(work: Callable[[], T]) -> T:
    """Run a blocking call in a daemon thread. On cancellation, the thread does not delay the exit."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def resolve_future(result: T | None, error: BaseException | None) -> None:
        if not future.done():
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(result)  # type: ignore[arg-type]

    def run() -> None:
        result, error = None, None
        try:
            result = work()
        except BaseException as caught:
            error = caught
        with contextlib.suppress(RuntimeError):  # The loop is closed, so the result is not needed.
            loop.call_soon_threadsafe(resolve_future, result, error)

    threading.Thread(target=run, daemon=True).start()
    return await future


class HttpKv:
    """Implements `kv.client.KvApi` over HTTP. A failing watch is retried `retries` times."""

    def __init__(self, api: ApiClient, retries: int = 0) -> None:
        self._api = api
        self._retries = retries

    async def _call(
        self, method: str, path: str, params: dict[str, Any], body: bytes | None = None, allow_missing: bool = False
    ) -> tuple[Any, int]:
        """Send a request; returns result and index. Raises OSError for server errors, LockError for client errors."""
        try:
            status, raw, headers = await run_in_daemon_thread(lambda: self._api.request(method, path, params, body))
        except ApiError as error:
            raise ConnectionError(str(error)) from None
        text = raw.decode("utf-8", "replace").strip()
        if status == 404 and allow_missing:
            raw = b"null"
        elif status >= 500:
            raise OSError(f"Unexpected response code: {status} ({text})")
        elif status != 200:
            raise LockError(f"Unexpected response code: {status} ({text})")
        index = headers.get("X-Consul-Index", "")
        return json.loads(raw) if raw.strip() else None, int(index) if index.isdigit() else 0

    async def _watch(self, path: str, params: dict[str, Any], index: int, wait: float) -> tuple[list[DirEntry], int]:
        if index:
            params = {**params, "index": index, "wait": f"{max(1, int(wait * 1000))}ms"}
        failures = 0
        while True:
            try:
                rows, now = await self._call("GET", path, params, allow_missing=True)
                break
            except OSError:
                failures += 1
                if not index or failures > self._retries:
                    raise
                await asyncio.sleep(RETRY_INTERVAL)
        return [from_json(DirEntry, row, unknown="ignore") for row in rows or ()], now if now >= index else 0

    async def create_session(self, name: str, ttl: str) -> str:
        """Create a session and return its ID."""
        body = json.dumps({"Name": name, "TTL": ttl}).encode()
        return str((await self._call("PUT", "/v1/session/create", {}, body))[0]["ID"])

    async def renew_session(self, session: str) -> bool:
        """Renew a session's TTL; returns False if the session does not exist."""
        return (await self._call("PUT", f"/v1/session/renew/{session}", {}, allow_missing=True))[0] is not None

    async def destroy_session(self, session: str) -> None:
        """Destroy a session."""
        await self._call("PUT", f"/v1/session/destroy/{session}", {})

    async def get(self, key: str, index: int = 0, wait: float = 0.0) -> tuple[DirEntry | None, int]:
        """Return a key and its index; with an `index`, wait up to `wait` seconds for a change."""
        rows, now = await self._watch(f"/v1/kv/{key}", {"consistent": True}, index, wait)
        return (rows[0] if rows else None), now

    async def list(self, prefix: str, index: int = 0, wait: float = 0.0) -> tuple[list[DirEntry], int]:
        """Return all keys with a prefix and the index; waits like `get`."""
        return await self._watch(f"/v1/kv/{prefix}", {"consistent": True, "recurse": True}, index, wait)

    async def _write(self, method: str, key: str, params: dict[str, Any], value: bytes | None) -> bool:
        return bool((await self._call(method, f"/v1/kv/{key}", params, value))[0])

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
