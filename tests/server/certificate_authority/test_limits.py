"""The CA's limit of signatures per second."""

import asyncio

from model.errors import TooManySignatures
from server.certificate_authority.limits import SigningLimits


async def test_a_sequential_caller_is_delayed_instead_of_refused() -> None:
    limits = SigningLimits()
    for _ in range(55):
        await limits.acquire_rate(50)


async def test_callers_that_would_wait_too_long_are_refused() -> None:
    limits = SigningLimits()
    results = await asyncio.gather(*(limits.acquire_rate(10) for _ in range(200)), return_exceptions=True)
    assert results[:14] == [None] * 14
    assert isinstance(results[-1], TooManySignatures)
