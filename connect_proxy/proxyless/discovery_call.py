"""One xDS stream of a program, which tells the agent when the program's servers may drain after a revocation.

A caller with a stolen key reconnects at once, so the library must have read the new roots first. It reads its files
every second, and reports nothing. So the stream waits, has the library answer to show that it runs, and waits again.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from connect_proxy.proxyless.resuming_call import ResumingCall
from eventloop.change_counter import ChangeCounter
from eventloop.tasks import Tasks
from mesh.proxyless.bootstrap import ROOTS_DELAY, SERVER_PREFIX
from mesh.services.native import REVOCATIONS_HEADER
from rpc.grpc.relay import ServerCall

log = logging.getLogger("lictor.grpc")


class WrittenRoots:
    """`ProgramCredentials.revocations` of the program's files; None before the first."""

    def __init__(self) -> None:
        self.revocations: int | None = None
        self.changes = ChangeCounter()

    def update(self, revocations: int) -> None:
        """Note that the files have been written."""
        self.revocations = revocations
        self.changes.advance()


class DiscoveryCall:
    """A `ServerCall` whose connections carry `REVOCATIONS_HEADER`."""

    def __init__(
        self,
        connect: Callable[[Mapping[str, str]], Awaitable[ServerCall]],
        report: Callable[[str], None],
        roots: WrittenRoots,
    ) -> None:
        """`connect` gets further metadata. Otherwise, it and `report` are those of `ResumingCall`."""
        self._connect, self._roots = connect, roots
        self._call = ResumingCall(self._connect_with_header, report)
        self._read_revocations = 0 if roots.revocations == 0 else None
        self._has_server, self._has_spoken = asyncio.Event(), asyncio.Event()
        self._tasks = Tasks(log)
        self._tasks.run("following revocations", self._follow_roots())

    def send(self, message: bytes) -> None:
        """Forward a request of the library. Raises CallError."""
        self._call.send(message)
        self._has_spoken.set()
        if SERVER_PREFIX.encode() in message:
            self._has_server.set()

    async def receive(self) -> bytes:
        """Return the agent's next response. Raises CallError."""
        return await self._call.receive()

    def close(self) -> None:
        """End the stream."""
        self._tasks.cancel()
        self._call.close()

    async def _connect_with_header(self) -> ServerCall:
        while True:
            revocations = self._read_revocations
            call = await self._connect({} if revocations is None else {REVOCATIONS_HEADER: str(revocations)})
            if revocations == self._read_revocations:
                return call
            call.close()  # Its header is outdated.

    async def _follow_roots(self) -> None:
        await self._has_server.wait()
        while True:
            while (revocations := self._roots.revocations) == self._read_revocations:
                await self._roots.changes.wait()
            await asyncio.sleep(ROOTS_DELAY / 2)
            self._has_spoken.clear()
            self._call.close()  # On a new connection, the agent repeats its responses.
            await self._has_spoken.wait()
            await asyncio.sleep(ROOTS_DELAY / 2)
            self._read_revocations = revocations
            self._call.close()
