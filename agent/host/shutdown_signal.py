"""The request to stop an agent: by a signal, by the API, or by a part that has failed."""

import asyncio


class ShutdownSignal:
    """The first request decides how the agent stops."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self.leaves_cluster = False
        """Whether the agent leaves the cluster before it stops."""
        self.exit_code = 0

    @property
    def is_requested(self) -> bool:
        """Whether a stop has been requested."""
        return self._event.is_set()

    def request(self, leaves: bool = False, exit_code: int = 0) -> None:
        """Request that the agent stop."""
        if not self.is_requested:
            self.leaves_cluster, self.exit_code = leaves, exit_code
            self._event.set()

    async def wait(self) -> None:
        """Wait for the first request."""
        await self._event.wait()
