"""Fixtures for the tests of the built-in proxy."""

from collections.abc import AsyncIterator

import pytest

from tests.connect_proxy.mesh import Mesh


@pytest.fixture
async def mesh() -> AsyncIterator[Mesh]:
    running = Mesh()
    await running.start()
    yield running
    await running.stop()
