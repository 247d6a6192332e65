"""Finds the keys of token issuers by OpenID discovery, which Envoy cannot do."""

import asyncio
from typing import Any
from urllib.parse import urlsplit

import msgspec

from http_client.client import send
from http_client.request import Request
from http_client.response import ExchangeError
from mesh.entries.jwt_providers import is_http_url
from model.codec.wire import Wire
from model.errors import RpcError

TIMEOUT = 5.0
"""Seconds for a response: a proxy that starts waits for it."""
MAX_AGE = 60.0
"""Seconds for which proxies with different tokens share a result."""
MAX_RESPONSE = 1 << 18


class _Configuration(msgspec.Struct):
    jwks_uri: str


class KeyDiscovery:
    """Reads one issuer's configuration, in place of the servers that answer the other queries of proxies."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._lock = asyncio.Lock()
        self._result: str | RpcError = ""
        self._expiry = 0.0

    async def call(self, method: str, args: Wire) -> Any:
        """Return the address of the keys. Raises RpcError."""
        async with self._lock:
            clock = asyncio.get_running_loop().time
            if clock() >= self._expiry:
                try:
                    self._result, lifetime = await self._fetch(), MAX_AGE
                except RpcError as error:
                    self._result, lifetime = error, 1.0
                self._expiry = clock() + lifetime
        if isinstance(self._result, RpcError):
            raise RpcError(self._result.text)
        return self._result

    async def _fetch(self) -> str:
        """Whoever names an issuer may read the error, so it has nothing of the response. No redirect is followed."""
        try:
            async with asyncio.timeout(TIMEOUT), send(Request("GET", self._url)) as response:
                body = await response.read(MAX_RESPONSE) if response.status == 200 else b""
            address = msgspec.json.decode(body, type=_Configuration).jwks_uri
        except (ExchangeError, OSError, TimeoutError, ValueError, RecursionError, msgspec.DecodeError):
            raise RpcError("the issuer returns no OpenID configuration, so none of its tokens is valid") from None
        if not (address.isascii() and address.isprintable() and " " not in address and is_http_url(address)):
            raise RpcError("the issuer's jwks_uri is no HTTP address")
        if (urlsplit(self._url).scheme, urlsplit(address).scheme) == ("https", "http"):
            raise RpcError("the issuer's jwks_uri has no TLS")
        return address
