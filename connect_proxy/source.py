"""Fetches the proxy's snapshot from the local agent, by long polling.

A proxy runs next to every service, so nothing may be imported here that takes much memory, such as aiohttp.
"""

import asyncio
import json
import logging
import ssl
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import quote, urlsplit

import msgspec

from eventloop.backoff import Backoff
from http_client.client import send
from http_client.request import Request, Tls
from http_client.response import ExchangeError, Head
from mesh.snapshot.document import parse_snapshot
from mesh.snapshot.parts import Snapshot

log = logging.getLogger("lictor.connect.proxy")

WAIT_SECONDS = 60
MAX_INVALID_RESPONSES = 10
"""Consecutive invalid responses after which a proxy exits, rather than keep running with outdated intentions."""
MAX_RESPONSE_BYTES = 16 << 20


class SourceError(Exception):
    """The agent rejected the request; the message says why."""


class AgentSource:
    """The snapshots of one proxy from an agent's HTTP API at `base` (http(s)://host:port or unix:///path).

    `proxy` is the ID of a registered proxy, or the definition of an unregistered one (an object for JSON). `tls` is
    for https, `server_name` the name to expect in the agent's certificate if not the host's.
    """

    def __init__(
        self,
        base: str,
        proxy: str | dict[str, Any],
        token: str = "",
        tls: ssl.SSLContext | None = None,
        server_name: str = "",
    ) -> None:
        parts = urlsplit(base)
        self._socket = parts.netloc + parts.path if parts.scheme == "unix" else ""
        self._tls = Tls(tls, server_name) if tls is not None else None
        url = "http://localhost" if self._socket else base.rstrip("/")
        url += "/v1/agent/connect/proxy-state"
        headers = [("X-Consul-Token", token)] if token else []
        if isinstance(proxy, dict):
            headers.append(("Content-Type", "application/json"))
            self._request = Request("POST", url, headers, json.dumps(proxy).encode())
        else:
            self._request = Request("GET", f"{url}/{quote(proxy, safe='')}", headers)

    async def snapshots(self) -> AsyncIterator[Snapshot]:
        """Yield every new snapshot, forever; retries while the agent is unreachable.

        Raises SourceError when the agent does not know the proxy at the first request, or keeps sending invalid
        responses.
        """
        version, backoff, succeeded, invalid = "", Backoff(0.25, 5.0), False, 0
        while True:
            try:
                async with asyncio.timeout(WAIT_SECONDS * 2):
                    head, body = await self._fetch(f"?hash={quote(version)}&wait={WAIT_SECONDS}s")
                if head.status in (400, 404) and not succeeded:
                    raise SourceError(body.decode("utf-8", "replace"))
                if head.status != 200:
                    raise ExchangeError(f"{head.status}: {body[:200].decode('utf-8', 'replace')}")
                snapshot = parse_snapshot(body)
            except msgspec.DecodeError as error:
                invalid += 1
                log.error("cannot read the agent's response, so changed intentions have no effect: error=%s", error)
                if invalid == MAX_INVALID_RESPONSES:
                    raise SourceError(
                        f"the agent's answers cannot be read: {error}; is its version another than this proxy's?"
                    ) from None
                await asyncio.sleep(backoff.next_delay())
                continue
            except (ExchangeError, TimeoutError) as error:
                log.warning("cannot get the proxy's configuration from the agent: error=%s", str(error) or "timeout")
                await asyncio.sleep(backoff.next_delay())
                continue
            backoff.reset()
            succeeded, invalid = True, 0
            current = head.get("X-Consul-ContentHash", "")
            if current != version or not current:
                version = current
                yield snapshot

    async def _fetch(self, query: str) -> tuple[Head, bytes]:
        """Send one request on a connection of its own. Raises ExchangeError."""
        request = self._request._replace(url=self._request.url + query)
        async with send(request, self._tls, socket_path=self._socket) as response:
            return response.head, await response.read(MAX_RESPONSE_BYTES)
