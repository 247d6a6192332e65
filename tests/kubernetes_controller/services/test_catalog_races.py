"""A registration may come back while it is being removed."""

import asyncio

import pytest

from kubernetes_controller.services.catalog import CatalogWriter, RegistrationSource

DESIRED = {("node", "web"): {"Check": {}}}


class Servers:
    """They remove a service at once, but respond only after `responds` is set."""

    def __init__(self):
        self.is_registered, self.responds = False, asyncio.Event()

    async def put(self, path, body):
        self.is_registered = path.endswith("/register")
        if not self.is_registered:
            await self.responds.wait()

    async def get(self, path):
        return None


@pytest.mark.parametrize("turns", range(4))
async def test_a_removal_may_end_at_any_moment_of_the_next_write(turns):
    servers = Servers()
    writer = CatalogWriter(servers, "here", lambda: False)
    first, second = (RegistrationSource("Pod", "shop", name) for name in "ab")
    await writer.write(first, DESIRED)
    removal = asyncio.create_task(writer.write(first, {}))
    while servers.is_registered:
        await asyncio.sleep(0)
    writer._written_digests.clear()  # As after a read of the catalog.
    write = asyncio.create_task(writer.write(second, DESIRED))
    for _ in range(turns):
        await asyncio.sleep(0)
    servers.responds.set()
    await asyncio.gather(removal, write)
    assert servers.is_registered
