"""The leader wakes for a provider's credentials only if it has some, and from the moment that it is configured."""

import asyncio

from model.structs.connect import CAConfiguration
from server.certificate_authority.builtin import BuiltinProvider
from server.leader import ca_upkeep
from tests.server.certificate_authority.mesh_server import MeshServer


async def test_credentials_are_checked_often_only_if_there_are_any(monkeypatch):
    renewals = asyncio.Queue()

    async def renew_access(provider):
        renewals.put_nowait(provider)

    monkeypatch.setattr(BuiltinProvider, "renew_access", renew_access)
    monkeypatch.setattr(ca_upkeep, "ACCESS_PERIOD", 0.001)
    monkeypatch.setattr(ca_upkeep, "PERIOD", 3600.0)
    server = MeshServer()
    await server.ca.initialize()
    upkeep = asyncio.create_task(ca_upkeep.CaMaintenance(server).run())
    try:
        first = await renewals.get()
        await asyncio.sleep(0.05)
        assert renewals.empty()

        monkeypatch.setattr(BuiltinProvider, "name", "remote")
        await server.ca.configure(CAConfiguration(provider="consul", config={"LeafCertTTL": "48h"}))
        for _ in range(3):
            assert await asyncio.wait_for(renewals.get(), 30) is not first
    finally:
        upkeep.cancel()
        await asyncio.wait([upkeep])
