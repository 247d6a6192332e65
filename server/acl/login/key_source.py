"""The keys of one auth method's issuer: fetched when needed, cached, one request at a time.

A token that no cached key has signed triggers a refresh, at a bounded rate,
since any client can send tokens. The request itself is sent by `asking.fetch`; the clock is an argument.
"""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from eventloop.tasks import Tasks
from model.go.json import JsonError, parse_json
from server.acl.login import jwt
from server.acl.login.errors import LoginRefused
from server.acl.login.http_request import HttpRequest, HttpResponse
from server.acl.login.jwt_settings import JwtSettings

log = logging.getLogger("lictor.acl")

Fetch = Callable[[HttpRequest], Awaitable[HttpResponse]]
DEFAULT_MAX_AGE = 30.0
"""Seconds for which keys without `Cache-Control: max-age` are fresh."""
MAX_MAX_AGE = 3600.0
STALE_LIMIT = 86400.0
"""Seconds for which cached keys, even withdrawn ones, are used while their issuer is unavailable."""
REFRESH_TIMEOUT = 3.0
"""Seconds that a login waits for new keys when there are old ones."""
MIN_FETCH_INTERVAL = 1.0
"""Minimum seconds between two requests."""


class IssuerKeys(NamedTuple):
    """The keys, the issuer, and its discovery document if there is one."""

    keys: tuple[jwt.Key, ...]
    issuer: str
    document: dict[str, Any]


class KeySource:
    """The keys at `JWKSURL`, or of the issuer at `OIDCDiscoveryURL`."""

    def __init__(self, settings: JwtSettings, send: Fetch, clock: Callable[[], float]) -> None:
        self._settings = settings
        self._send = send
        self._clock = clock
        self._keys: IssuerKeys | None = None
        self._requested_at = float("-inf")
        self._received_at = float("-inf")
        """When the keys were received."""
        self._fresh_until = float("-inf")
        self._tasks = Tasks(log)
        self._fetch_task: asyncio.Task[IssuerKeys] | None = None

    async def current(self) -> tuple[IssuerKeys, float]:
        """Return the keys, fetched if the cached ones are too old, and when they were requested.

        While the issuer is unavailable, the old ones are used. Raises LoginRefused when there are none.
        """
        if self._keys is None or self._clock() >= self._fresh_until:
            try:
                async with asyncio.timeout(REFRESH_TIMEOUT if self._keys is not None else None):
                    await self._fetch()
            except (LoginRefused, TimeoutError) as error:
                if self._keys is None or self._clock() >= self._received_at + STALE_LIMIT:
                    raise
                log.warning(
                    "cannot refresh the keys of a JWT issuer, using the cached ones: error=%s", str(error) or "timeout"
                )
                self._fresh_until = self._clock() + DEFAULT_MAX_AGE
        assert self._keys is not None
        return self._keys, self._requested_at

    async def refresh(self, requested_at: float) -> IssuerKeys:
        """Return keys that were requested later than `requested_at`. Raises LoginRefused when there are none."""
        if self._keys is None or self._requested_at <= requested_at:
            await self._fetch()
        assert self._keys is not None
        return self._keys

    async def close(self) -> None:
        """Cancel the request in flight."""
        await self._tasks.close()

    async def _fetch(self) -> None:
        """Fetch the keys, or wait for the request in flight."""
        if self._fetch_task is None:
            self._fetch_task = self._tasks.start(self._fetch_now())
            self._fetch_task.add_done_callback(self._on_fetched)
        # A caller that stops waiting does not cancel the request for the others.
        await asyncio.shield(self._fetch_task)

    def _on_fetched(self, task: "asyncio.Task[IssuerKeys]") -> None:
        self._fetch_task = None
        if not task.cancelled():
            task.exception()  # Waiting callers receive it; without any it need not be reported.

    async def _fetch_now(self) -> IssuerKeys:
        delay = self._requested_at + MIN_FETCH_INTERVAL - self._clock()
        if delay > 0:
            await asyncio.sleep(delay)
        self._requested_at = self._clock()
        url, issuer = self._settings.jwks_url, ""
        document: dict[str, Any] = {}
        if not url:
            url, issuer, document = await self._discover()
        response = await self._send(_get_request(url, self._settings.authorities))
        if response.status != 200:
            raise LoginRefused(f"oidc: get keys failed: the server responded with status {response.status}")
        try:
            self._keys = IssuerKeys(jwt.parse_key_set(response.body), issuer, document)
        except ValueError as error:
            raise LoginRefused(f"oidc: failed to decode keys: {error}") from None
        self._received_at = self._clock()
        self._fresh_until = self._received_at + _max_age(response)
        return self._keys

    async def _discover(self) -> tuple[str, str, dict[str, Any]]:
        """Return the URL of the keys, the issuer, and its discovery document."""
        base = self._settings.discovery_url
        response = await self._send(
            _get_request(base.rstrip("/") + "/.well-known/openid-configuration", self._settings.authorities)
        )
        if response.status != 200:
            raise LoginRefused(f"the server responded with status {response.status}")
        try:
            document: Any = parse_json(response.body)
        except JsonError as error:
            raise LoginRefused(f"oidc: failed to decode provider discovery object: {error}") from None
        # Go finds members in any case. The standard spelling wins here.
        members = (
            {key.lower(): value for key, value in document.items()} | document if isinstance(document, dict) else {}
        )
        issuer, url = members.get("issuer"), members.get("jwks_uri")
        if not isinstance(issuer, str) or not isinstance(url, str):
            raise LoginRefused("oidc: failed to decode provider discovery object: issuer or jwks_uri is missing")
        if issuer != base:
            raise LoginRefused(
                f'oidc: issuer did not match the issuer returned by provider, expected "{base}" got "{issuer[:300]}"'
            )
        return url, issuer, members


def _get_request(url: str, authorities: str) -> HttpRequest:
    accept = "application/json, */*;q=0.1"  # Some issuers offer only `application/jwk-set+json`.
    return HttpRequest("GET", url, (("Accept", accept),), authorities=authorities, follow=True)


def _max_age(response: HttpResponse) -> float:
    """Return the seconds for which keys are fresh."""
    cache_control = response.headers.get("cache-control", "").lower()
    if "no-store" in cache_control or "no-cache" in cache_control:
        return 0.0
    age = re.search(r"max-age=(\d{1,9})", cache_control)
    return min(float(age[1]), MAX_MAX_AGE) if age else DEFAULT_MAX_AGE
