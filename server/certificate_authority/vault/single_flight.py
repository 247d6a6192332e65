"""Runs an operation once for many concurrent callers, so that they do not wait for Vault one after the other."""

import asyncio
import contextlib
import copy
from collections.abc import AsyncIterator

from model.errors import RpcError


class SingleFlight:
    """One attempt at a time. Callers that waited for a failed one fail with it; later ones try again."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._failures = 0
        self._error = RpcError("")

    @contextlib.asynccontextmanager
    async def attempt(self) -> AsyncIterator[None]:
        """Run the block as an attempt, which fails by raising RpcError."""
        failures = self._failures
        async with self._lock:
            if self._failures != failures:
                raise copy.copy(self._error)
            try:
                yield
            except RpcError as error:
                self._failures, self._error = self._failures + 1, error
                raise
