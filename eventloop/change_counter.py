"""Waiting for a newer version of something."""

import asyncio
import contextlib


class ChangeCounter:
    """A counter of changes that any number of tasks can wait for."""

    def __init__(self) -> None:
        self.version = 0
        self._advanced: asyncio.Event | None = None
        """Created by the first task that waits, so that a change costs nothing while none does."""

    def advance(self) -> None:
        """Count a change, and wake the tasks that wait."""
        self.version += 1
        if self._advanced is not None:
            self._advanced.set()
            self._advanced = None

    async def wait(self, version: int | None = None, seconds: float | None = None) -> bool:
        """Wait for a version other than `version` (by default the current one); return False after `seconds`."""
        if version is None:
            version = self.version
        if version == self.version:
            self._advanced = self._advanced or asyncio.Event()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._advanced.wait()
        return version != self.version
