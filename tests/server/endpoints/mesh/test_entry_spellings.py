"""Entries whose names differ only in case, as releases before 0.9 stored them."""

from model.structs.config_entries import ServiceConfigEntry, ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import Intention, SourceIntention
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


async def test_a_repeated_deletion_of_an_intention_leaves_that_of_the_other_spelling() -> None:
    server = FakeServer()
    for name, action in (("Db", "deny"), ("db", "allow")):
        sources = [SourceIntention(name="web", action=action)]
        entry = ServiceIntentionsConfigEntry(kind="service-intentions", name=name, sources=sources)
        await copy_entry(server, ConfigEntryRequest("upsert", "dc1", entry))
    for _ in range(2):
        await server.call("Intention.Apply", op="delete", intention=Intention(source_name="web", destination_name="db"))
        assert [entry.name for entry in server.store.config_entries.list_kind("service-intentions")[0]] == ["Db"]
