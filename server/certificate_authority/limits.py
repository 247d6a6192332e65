"""Limits for signing certificates: per second, and concurrently."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator

from model.errors import TooManySignatures

WAIT_TIMEOUT = 5.0
"""Seconds for which a request waits for a free slot."""
MAX_DELAY = 0.5
"""Seconds by which a request is delayed for the rate limit, before it is refused."""


class SigningLimits:
    """Limits the signatures of one server. Both limits may change between calls."""

    def __init__(self) -> None:
        self._tokens = 0.0
        self._refilled_at = 0.0
        self._signing = 0
        self._slot_released = asyncio.Condition()

    async def acquire_rate(self, per_second: float) -> None:
        """Use one signature of the rate limit; 0 is no limit. Raises RpcError when it is exceeded."""
        if per_second <= 0:
            return
        now = time.monotonic()
        burst = max(per_second, 1.0)
        self._tokens = min(burst, self._tokens + (now - self._refilled_at) * per_second) if self._refilled_at else burst
        self._refilled_at = now
        delay = (1 - self._tokens) / per_second
        if delay > MAX_DELAY:
            raise TooManySignatures()
        self._tokens -= 1
        if delay > 0:
            await asyncio.sleep(delay)

    @contextlib.asynccontextmanager
    async def slot(self, max_concurrent: int) -> AsyncIterator[None]:
        """Hold one of `max_concurrent` slots; 0 is no limit. Raises RpcError when waiting takes too long."""
        async with self._slot_released:
            try:
                async with asyncio.timeout(WAIT_TIMEOUT):
                    await self._slot_released.wait_for(lambda: not max_concurrent or self._signing < max_concurrent)
            except TimeoutError:
                raise TooManySignatures() from None
            self._signing += 1
        try:
            yield
        finally:
            async with self._slot_released:
                self._signing -= 1
                self._slot_released.notify()
