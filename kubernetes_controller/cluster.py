"""Client for the cluster's HTTP API."""

import asyncio
import ssl
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlencode

import msgspec

from http_client.client import ConnectionPool, send
from http_client.request import Request, Tls
from http_client.response import ExchangeError

REQUEST_TIMEOUT = 90.0
"""Seconds to wait for a response; longer than any blocking query."""
MAX_RESPONSE_BYTES = 1 << 30
_Result = tuple[Any, str]
"""The JSON, and the index of its last change."""


class ClusterError(Exception):
    """The cluster rejected a request; status 0 means that no server is reachable."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class ClusterApi:
    """Client that tries each server in turn until one responds."""

    def __init__(
        self,
        addresses: Sequence[str],
        tls: ssl.SSLContext | None = None,
        server_name: str = "",
        token: str = "",
    ) -> None:
        """`addresses` are URLs."""
        self._addresses = list(addresses)
        self._token = token
        self._pool = ConnectionPool(Tls(tls, server_name) if tls is not None else None, connect_timeout=3)

    async def close(self) -> None:
        """Close all connections."""
        self._pool.close()

    async def get(self, path: str, **query: str) -> Any:
        """Return a path's JSON; None for 404. Raises ClusterError."""
        return await self.call("GET", path, **query)

    async def get_items(self, path: str) -> list[msgspec.Raw]:
        """Return the items of a long list, to be decoded one by one. Raises ClusterError."""
        items: list[msgspec.Raw] | None = (await self._request("GET", path, None, {}, list[msgspec.Raw]))[0]
        return items or []

    async def put(self, path: str, body: Any, **query: str) -> Any:
        """Send a PUT request. Raises ClusterError."""
        return await self.call("PUT", path, body, **query)

    async def blocking_get(self, path: str, index: str, wait: str, **query: str) -> tuple[Any, str]:
        """Run a blocking query: return the result and its index once it differs from `index`, or after `wait`.

        Raises ClusterError.
        """
        blocking = {"index": index, "wait": wait} if index else {}
        return await self._request("GET", path, None, {**query, **blocking})

    async def call(self, method: str, path: str, body: Any = None, **query: str) -> Any:
        """Send a request and return its JSON. Raises ClusterError."""
        return (await self._request(method, path, body, query))[0]

    async def _request(self, method: str, path: str, body: Any, query: Mapping[str, str], kind: Any = Any) -> _Result:
        headers = [("X-Consul-Token", self._token)] if self._token else []
        data = b"" if body is None else msgspec.json.encode(body)
        target = f"{path}?{urlencode(query)}" if query else path
        problem = "no server addresses are configured"
        for address in list(self._addresses):
            try:
                request = Request(method, address + target, headers, data)
                async with asyncio.timeout(REQUEST_TIMEOUT), send(request, pool=self._pool) as response:
                    content = await response.read(MAX_RESPONSE_BYTES)
                    index = response.head.get("X-Consul-Index")
                    if response.status == 404 and method == "GET":
                        return None, index
                    if response.status >= 400:
                        text = content[:1000].decode(errors="replace").strip()
                        raise ClusterError(response.status, text or f"{path} answered with {response.status}")
                    return msgspec.json.decode(content, type=kind) if content.strip() else None, index
            except (ExchangeError, TimeoutError, msgspec.DecodeError) as error:
                problem = f"{address}: {str(error) or type(error).__name__}"
                self._addresses.append(self._addresses.pop(0))  # Start with the next server next time.
        raise ClusterError(0, problem)
