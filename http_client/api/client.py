"""The API client for the event loop."""

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from http_client.api.protocol import Address, ApiConfig, ApiError, ApiResponse, Params, blocking_params
from http_client.client import ConnectionPool, send
from http_client.request import SAFE_METHODS
from http_client.response import ExchangeError

T = TypeVar("T")

TIMEOUT = 90.0
"""Seconds to wait for a response; blocking queries must be shorter."""
CONNECT_TIMEOUT = 3.0
MAX_RESPONSE_BYTES = 1 << 30
MAX_ERROR_LENGTH = 1000


class UnreachableError(ApiError):
    """No agent responded; `reason` is why the last one did not."""

    def __init__(self, address: Address, reason: str) -> None:
        super().__init__(f"{address}: {reason}")
        self.reason = reason


class AsyncApiClient:
    """Sends each request to the first agent that responds. All requests raise UnreachableError if none does."""

    def __init__(
        self, config: ApiConfig, timeout: float = TIMEOUT, max_bytes: int = MAX_RESPONSE_BYTES, keep_alive: bool = True
    ) -> None:
        """With `keep_alive`, connections are reused until `close`."""
        self._config = config
        self._timeout = timeout
        self._max_bytes = max_bytes
        self._tls = config.load_tls() if any(address.scheme == "https" for address in config.agents) else None
        self._pool = ConnectionPool(self._tls, CONNECT_TIMEOUT) if keep_alive else None

    async def close(self) -> None:
        if self._pool is not None:
            self._pool.close()

    async def get(self, path: str, **params: Any) -> Any:
        """Return a path's JSON; None if it does not exist."""
        return await self.call("GET", path, params)

    async def put(self, path: str, body: Any = None, **params: Any) -> Any:
        return await self.call("PUT", path, params, body)

    async def call(self, method: str, path: str, params: Params | None = None, body: Any = None) -> Any:
        """Return the JSON in the response. Raises ApiError for error statuses."""
        return await self._send(method, path, params, body, lambda response: _decode(method, path, response))

    async def get_items(self, path: str, **params: Any) -> list[msgspec.Raw]:
        """Return the items of a long list, to be decoded one by one."""
        kind = list[msgspec.Raw]
        return await self._send("GET", path, params, None, lambda response: _decode("GET", path, response, kind) or [])

    async def blocking_get(self, path: str, index: int, wait: str, **params: Any) -> tuple[Any, int]:
        """Return a path's JSON once it has changed since `index`, or after `wait`; and the index for the next query."""

        def read(response: ApiResponse) -> tuple[Any, int]:
            return _decode("GET", path, response), response.next_index(index)

        return await self._send("GET", path, {**params, **blocking_params(index, wait)}, None, read)

    async def request(self, method: str, path: str, params: Params | None = None, body: Any = None) -> ApiResponse:
        """Return the response, with any status."""
        return await self._send(method, path, params, body, lambda response: response)

    async def _send(
        self, method: str, path: str, params: Params | None, body: Any, read: Callable[[ApiResponse], T]
    ) -> T:
        """Try each agent until `read` can decode its response, or until one may have received a write."""
        data = b"" if body is None else msgspec.json.encode(body)
        failure = ApiError("no server addresses are configured")
        may_repeat = True

        def on_send() -> None:
            nonlocal may_repeat
            may_repeat = method in SAFE_METHODS

        for address in self._config.agents:
            request = self._config.compose_request(address, method, path, params, data)
            try:
                async with (
                    asyncio.timeout(self._timeout),
                    send(
                        request, self._tls, socket_path=address.socket_path, pool=self._pool, on_send=on_send
                    ) as response,
                ):
                    content = await response.read(self._max_bytes)
                return read(ApiResponse(response.status, content, response.head))
            except (ExchangeError, TimeoutError, msgspec.DecodeError) as error:
                failure = UnreachableError(address, str(error) or "timeout")
                self._config.agents.mark_failed(address)
                if not may_repeat:
                    break
        raise failure


def _decode(method: str, path: str, response: ApiResponse, kind: Any = Any) -> Any:
    """Return a response's JSON. Raises DecodeError, and ApiError with the agent's own words."""
    if response.status == 404 and method == "GET":
        return None
    if response.status >= 400:
        raise ApiError(response.text[:MAX_ERROR_LENGTH] or f"{path} answered with {response.status}", response.status)
    return msgspec.json.decode(response.body, type=kind) if response.body.strip() else None
