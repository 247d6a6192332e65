"""Entries whose names differ only in case, as releases before 0.9 stored them."""

from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from server.endpoints.mesh.entry_changes import copy_entry
from tests.server.endpoints.fake import FakeServer


async def test_each_of_two_stored_spellings_is_reached_by_its_exact_name() -> None:
    server = FakeServer()
    for name in ("web", "Web"):
        entry = ServiceConfigEntry(kind="service-defaults", name=name)
        await copy_entry(server, ConfigEntryRequest("upsert", "dc1", entry))

    def stored() -> dict[str, str]:
        return {item.name: item.protocol for item in server.store.config_entries.list_kind("service-defaults")[0]}

    await server.call("ConfigEntry.Apply", entry=ServiceConfigEntry(name="Web", protocol="http"))
    await server.call("ConfigEntry.Delete", entry=ServiceConfigEntry(name="WEB"))
    assert stored() == {"web": "", "Web": "http"}
    for _ in range(2):
        await server.call("ConfigEntry.Delete", entry=ServiceConfigEntry(name="web"))
        assert stored() == {"Web": "http"}
    await server.call("ConfigEntry.Delete", entry=ServiceConfigEntry(name="Web"))
    await server.call("ConfigEntry.Apply", entry=ServiceConfigEntry(name="Web"))
    await server.call("ConfigEntry.Delete", entry=ServiceConfigEntry(name="web"))
    assert stored() == {}


async def test_proxies_get_only_the_entry_with_their_spelling() -> None:
    server = FakeServer()
    await server.call("ConfigEntry.Apply", entry=ServiceConfigEntry(name="Web"))
    assert (await server.call("ConfigEntry.Get", kind="service-defaults", name="web")).entry is None
    assert (await server.call("ConfigEntry.Get", kind="service-defaults", name="web", ignores_case=True)).entry
