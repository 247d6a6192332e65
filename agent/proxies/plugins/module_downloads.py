"""Drives `mesh.wasm.pull`: sends its requests, and runs its steps in a thread."""

import asyncio
from collections.abc import Callable
from functools import partial

from http_client.client import send
from http_client.proxies import is_address
from http_client.request import Tls, parse_url
from http_client.response import ExchangeError
from mesh.wasm.archives import CHUNK
from mesh.wasm.errors import PullError, Unreachable
from mesh.wasm.pull import Get, NoResponse, Reply, pull
from mesh.wasm.references import Module
from rpc.contexts import trusting_context

RESPONSE_TIMEOUT = 10.0
"""Seconds until a response must begin."""
PULL_TIMEOUT = 120.0
"""Seconds for a whole pull."""
MAX_BUFFERED = 128 << 20
"""Maximum bytes of all downloads in progress. Pulls share bytes, not slots, so slow servers hold up no others."""


class ModuleDownloads:
    """The pulls of one agent."""

    def __init__(self) -> None:
        self._tls: Tls | None = None
        self._buffered: dict[object, int] = {}
        """The bytes that each pull has received."""
        self._thread = asyncio.Lock()
        """One step at a time, which bounds the memory for unpacking."""

    async def pull(self, url: str, checksum: str, known: Module | None) -> Module:
        """See `mesh.wasm.pull.pull`. Raises PullError."""
        steps = pull(url, checksum, known)
        step: Callable[[], Get] = partial(next, steps)
        self._buffered[steps] = 0
        try:
            async with asyncio.timeout(PULL_TIMEOUT):
                while True:
                    async with self._thread:
                        self._tls = self._tls or Tls(await asyncio.to_thread(trusting_context))
                        result = await asyncio.to_thread(_advance, step)
                    if isinstance(result, Module):
                        return result
                    try:
                        step = partial(steps.send, await self._get(result, steps))
                    except NoResponse as error:
                        step = partial(steps.throw, NoResponse(str(error)))
        except TimeoutError:
            raise PullError(f"it takes longer than {PULL_TIMEOUT:g} seconds") from None
        finally:
            del self._buffered[steps]

    async def _get(self, get: Get, owner: object) -> Reply:
        peer = ""

        def check_peer(address: str) -> None:
            nonlocal peer
            get.peers.check(peer := address)

        chunks, buffer, size = list[bytes](), bytearray(), 0
        try:
            if is_address(host := parse_url(get.request.url).host):
                get.peers._replace(only="").check(host)  # Also when a proxy connects to it.
            async with (
                asyncio.timeout(RESPONSE_TIMEOUT) as timeout,
                send(get.request, self._tls, check_peer=check_peer) as response,
            ):
                timeout.reschedule(None)
                if response.status != 200:
                    return Reply(response.head, (), peer)
                async for data in response.iter_chunks():
                    size += len(data)
                    self._buffered[owner] += len(data)
                    if size > get.limit:
                        raise PullError(f"a response is larger than {get.limit >> 10} KiB")
                    if sum(self._buffered.values()) > MAX_BUFFERED:
                        raise PullError("too many large modules are being pulled at once")
                    buffer += data
                    if len(buffer) >= CHUNK:
                        chunks.append(bytes(buffer))
                        buffer.clear()
                return Reply(response.head, [*chunks, bytes(buffer)], peer)
        except (ExchangeError, OSError, ValueError) as error:  # Their texts may quote the response.
            if str(error).startswith("x509:"):
                raise Unreachable("the server's certificate is not valid for it, or not from a trusted CA") from None
            if str(error).startswith("dial tcp: lookup"):
                raise Unreachable("the server's name is not found") from None
            raise NoResponse("the server cannot be reached, or gives no complete HTTP response") from None


def _advance(step: Callable[[], Get]) -> Get | Module:
    """Run a step. StopIteration cannot pass through a future."""
    try:
        return step()
    except StopIteration as end:
        module: Module = end.value
        return module
