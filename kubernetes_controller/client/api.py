"""Client for the Kubernetes API: requests, and watches that never end."""

import asyncio
import logging
import re
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any, Generic, NamedTuple, TypeVar
from urllib.parse import urlencode

import msgspec

from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from http_client.client import ConnectionPool, Response, send
from http_client.request import Request, Tls
from http_client.response import ExchangeError
from kubernetes_controller.client.kubeconfig import Access
from kubernetes_controller.client.objects import Metadata

log = logging.getLogger("lictor.kubernetes")

T = TypeVar("T")

MERGE = "application/merge-patch+json"
APPLY = "application/apply-patch+yaml"
PAGE_SIZE = 200
"""Objects in one page of a list."""
REQUEST_TIMEOUT = 30.0
"""Seconds to wait for a response, or for the start of a watch."""
MAX_RESPONSE_BYTES = 1 << 30
WATCH_TIMEOUT = 30
"""Seconds after which the API server ends a watch. That is its sign of life, as HTTP/1.1 has no pings."""
WATCH_SILENCE_TIMEOUT = WATCH_TIMEOUT + 15.0
"""Seconds without data after which a watch counts as dead."""
MIN_PAUSE, MAX_PAUSE = 0.2, 10.0
"""Initial and maximum backoff, in seconds, before a failed watch is restarted."""
MAX_EVENT_BYTES = 1 << 24
"""Maximum bytes per event; etcd accepts no object larger than 1.5 MB."""
MAX_NESTING = 200
"""JSON nesting levels to keep of an object that is too deep for Python; the API server accepts 10,000."""
_STRING_OR_BRACKET = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[\[\]{}]')


class KubernetesError(Exception):
    """The API server rejected a request, with a status and reason; status 0 means it is unreachable."""

    def __init__(self, status: int, reason: str, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.reason = reason


class ErrorStatus(msgspec.Struct, rename="camel"):
    """The API server's error response."""

    message: str = ""
    reason: str = ""
    code: int = 0


class ListMeta(msgspec.Struct, rename="camel"):
    """The metadata of one page of a list."""

    resource_version: str = ""
    continue_: str = msgspec.field(default="", name="continue")


class WatchEvent(NamedTuple, Generic[T]):
    """A watch event. `kind` is ADDED, MODIFIED or DELETED, or LISTING or SYNCED, which have no object.

    All existing objects are sent between LISTING and SYNCED: at the start, and whenever the watch's resource version
    has expired.
    """

    kind: str
    value: T | None


class _Bookmark(msgspec.Struct):
    metadata: Metadata


class _Expired(Exception):
    """The resource version has expired on the API server."""


class KubernetesApi:
    """One API server, as one user."""

    def __init__(self, access: Access) -> None:
        self.access = access
        self._pool = ConnectionPool(Tls(access.tls) if access.tls is not None else None)

    async def close(self) -> None:
        """Close all connections."""
        self._pool.close()

    def _send(
        self, method: str, path: str, body: bytes = b"", content_type: str = "application/json"
    ) -> AbstractAsyncContextManager[Response]:
        headers = [("Content-Type", content_type), ("Accept", "application/json")]
        if token := self.access.token():
            headers.append(("Authorization", f"Bearer {token}"))
        return send(Request(method, self.access.url + path, headers, body), pool=self._pool)

    async def call(self, method: str, path: str, body: Any = None, content_type: str = "application/json") -> bytes:
        """Send a request and return the response's body. Raises KubernetesError."""
        data = b"" if body is None else msgspec.json.encode(body)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT), self._send(method, path, data, content_type) as response:
                payload = await response.read(MAX_RESPONSE_BYTES)
                if response.status >= 400:
                    raise _error_from(response.status, payload)
                return payload
        except (ExchangeError, TimeoutError, OSError) as error:
            raise KubernetesError(0, "Unreachable", f"{method} {path}: {str(error) or type(error).__name__}") from None

    async def get(self, path: str) -> dict[str, Any]:
        """Return an object. Raises KubernetesError."""
        return _decode_object(await self.call("GET", path))

    async def find(self, path: str) -> dict[str, Any] | None:
        """Return an object, or None if it does not exist. Raises KubernetesError."""
        try:
            return await self.get(path)
        except KubernetesError as error:
            if error.status != 404:
                raise
            return None

    async def list_all(self, path: str, **options: str) -> list[dict[str, Any]]:
        """Return all objects of a collection. Raises KubernetesError."""
        pages = self._list_pages(path, _decoders(dict).page, options)
        try:
            return [item async for page in pages for item in page.items]
        except _Expired:
            raise KubernetesError(410, "Expired", f"{path} changed too much while it was read") from None

    async def create(self, path: str, body: Any) -> dict[str, Any]:
        """Create an object in a collection. Raises KubernetesError."""
        return _decode_object(await self.call("POST", path, body))

    async def replace(self, path: str, body: Any) -> dict[str, Any]:
        """Replace an object; its resource version must be the current one. Raises KubernetesError."""
        return _decode_object(await self.call("PUT", path, body))

    async def merge(self, path: str, body: Any) -> dict[str, Any]:
        """Apply a merge patch. Raises KubernetesError."""
        return _decode_object(await self.call("PATCH", path, body, MERGE))

    async def apply(self, path: str, body: Any) -> dict[str, Any]:
        """Create or update an object by server-side apply. Raises KubernetesError."""
        return _decode_object(await self.call("PATCH", f"{path}?fieldManager=lictor&force=true", body, APPLY))

    async def delete(self, path: str) -> None:
        """Delete an object, if it exists. Raises KubernetesError."""
        try:
            await self.call("DELETE", path)
        except KubernetesError as error:
            if error.status != 404:
                raise

    async def watch(self, path: str, kind: type[T], **options: str) -> AsyncIterator[WatchEvent[T]]:
        """Yield all objects of a collection, and then every change, forever."""
        decoders = _decoders(kind)
        clock = asyncio.get_running_loop().time
        backoff, version = Backoff(MIN_PAUSE, MAX_PAUSE, UP_TO_HALF_LESS), ""
        while True:
            try:
                if not version:
                    yield WatchEvent("LISTING", None)
                    async for page in self._list_pages(path, decoders.page, options):
                        for item in page.items:
                            yield WatchEvent("ADDED", item)
                        listed_version = page.metadata.resource_version
                    version = listed_version
                    yield WatchEvent("SYNCED", None)
                started = clock()
                async for change, seen_version in self._watch_from(path, decoders, version, options):
                    version = seen_version
                    if change is not None:
                        yield change
                if clock() - started > MAX_PAUSE:  # The API server ends every watch after a while.
                    backoff.reset()
                    continue
            except _Expired:
                version = ""
            except KubernetesError as error:
                log.warning("cannot watch Kubernetes objects: path=%s error=%s", path, error)
            except (ExchangeError, TimeoutError, OSError, ValueError, msgspec.DecodeError) as error:
                log.warning("the watch was interrupted: path=%s error=%s", path, str(error) or type(error).__name__)
            await asyncio.sleep(backoff.next_delay())

    async def _list_pages(
        self, path: str, page: msgspec.json.Decoder[Any], options: dict[str, str]
    ) -> AsyncIterator[Any]:
        """Yield the pages of a list. Raises _Expired when reading them took too long."""
        continue_token = ""
        while True:
            query = {"limit": str(PAGE_SIZE), **({"continue": continue_token} if continue_token else {}), **options}
            try:
                listed = await _decode(page, await self.call("GET", f"{path}?{urlencode(query)}"))
            except KubernetesError as error:
                if error.status == 410:
                    raise _Expired from None
                raise
            yield listed
            continue_token = listed.metadata.continue_
            if not continue_token:
                return

    async def _watch_from(
        self, path: str, decoders: "_Decoders", version: str, options: dict[str, str]
    ) -> AsyncIterator[tuple[WatchEvent[Any] | None, str]]:
        """Yield the changes since a version, until the API server ends the watch."""
        query = {
            "watch": "1",
            "allowWatchBookmarks": "true",
            "timeoutSeconds": str(WATCH_TIMEOUT),
            "resourceVersion": version,
            **options,
        }
        async with AsyncExitStack() as stack:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                response = await stack.enter_async_context(self._send("GET", f"{path}?{urlencode(query)}"))
                if response.status != 200:
                    error = _error_from(response.status, await response.read(MAX_RESPONSE_BYTES))
                    raise _Expired if error.status == 410 else error
            lines = response.iter_lines(MAX_EVENT_BYTES)
            while True:
                async with asyncio.timeout(WATCH_SILENCE_TIMEOUT):
                    line = await anext(lines, None)
                if line is None:
                    return
                event = await _decode(decoders.event, line)
                if event.type == "ERROR":
                    status = msgspec.json.decode(event.object, type=ErrorStatus)
                    raise (
                        _Expired if status.code == 410 else KubernetesError(status.code, status.reason, status.message)
                    )
                if event.type == "BOOKMARK":
                    yield None, msgspec.json.decode(event.object, type=_Bookmark).metadata.resource_version
                    continue
                value = await _decode(decoders.value, event.object)
                yield WatchEvent(event.type, value), value.metadata.resource_version


async def try_merge(api: KubernetesApi, path: str, body: Any) -> bool:
    """Apply a merge patch; returns whether that succeeded. A failure is logged unless the object changed or is gone."""
    try:
        await api.merge(path, body)
    except KubernetesError as error:
        if error.status not in (404, 409):
            log.warning("cannot update a document: path=%s error=%s", path, error)
        return False
    return True


class _Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


class _Decoders(NamedTuple):
    page: msgspec.json.Decoder[Any]
    event: msgspec.json.Decoder[_Event]
    value: msgspec.json.Decoder[Any]


def _decoders(kind: type[Any]) -> _Decoders:
    page = msgspec.defstruct("Page", [("items", list[kind]), ("metadata", ListMeta)])  # type: ignore[valid-type]
    return _Decoders(msgspec.json.Decoder(page), msgspec.json.Decoder(_Event), msgspec.json.Decoder(kind))


async def _decode(decoder: msgspec.json.Decoder[T], data: bytes | msgspec.Raw) -> T:
    """Decode a page or an event. One object that is nested too deeply must not end the watch of all others."""
    try:
        return decoder.decode(data)
    except RecursionError:
        return decoder.decode(await asyncio.to_thread(_cut_nesting, bytes(data)))


def _cut_nesting(data: bytes) -> bytes:
    """Return JSON in which everything nested deeper than MAX_NESTING is replaced by null."""
    kept, start, depth = [], 0, 0
    for token in _STRING_OR_BRACKET.finditer(data):
        if token[0] in (b"[", b"{"):
            depth += 1
            if depth == MAX_NESTING + 1:
                kept.append(data[start : token.start()])
        elif token[0] in (b"]", b"}"):
            depth -= 1
            if depth == MAX_NESTING:
                start = token.end()
    return b"null".join((*kept, data[start:]))


def _decode_object(body: bytes) -> dict[str, Any]:
    return msgspec.json.decode(body, type=dict[str, Any])


def _error_from(status: int, body: bytes) -> KubernetesError:
    try:
        details = msgspec.json.decode(body, type=ErrorStatus)
    except (msgspec.DecodeError, msgspec.ValidationError):
        details = ErrorStatus(message=body[:300].decode(errors="replace"))
    return KubernetesError(status, details.reason, details.message or f"the API server responded with {status}")
