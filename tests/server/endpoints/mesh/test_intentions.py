"""Reading and changing one service's intentions costs the same, however many intentions other services have."""

from typing import Any

import pytest

from model.budget import BudgetExceeded, run_within_budget
from model.commands import CommandType, encode_command
from model.store.watches import Watch
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import (
    Intention,
    IntentionMatchEntry,
    IntentionQueryCheck,
    IntentionQueryExact,
    IntentionQueryMatch,
    IntentionQueryRequest,
    SourceIntention,
)
from server.endpoints.mesh import entry_changes
from server.query.registry import READS
from tests.server.endpoints.fake import FakeServer

OTHERS = 300


@pytest.fixture
async def server() -> FakeServer:
    server, sources = FakeServer(), [SourceIntention(name="web", action="allow")]
    for number in range(OTHERS):
        entry = ServiceIntentionsConfigEntry(kind="service-intentions", name=f"s{number}", sources=sources)
        request = ConfigEntryRequest(op="upsert", entry=entry, judged_at=server.raft.index + 1)
        await server.raft.propose(encode_command(CommandType.CONFIG_ENTRY, request))
    return server


async def change(server: FakeServer, op: str, destination: str, identifier: str = "") -> Any:
    intention = Intention(id=identifier, source_name="web", destination_name=destination, action="deny")
    return await server.call("Intention.Apply", op=op, intention=intention)


def match(kind: str, name: str) -> IntentionQueryRequest:
    return IntentionQueryRequest(match=IntentionQueryMatch(type=kind, entries=[IntentionMatchEntry(name=name)]))


async def test_reads_for_one_service_do_not_scan_the_others(server: FakeServer) -> None:
    def read(method: str, args: IntentionQueryRequest) -> Any:
        return run_within_budget(lambda: READS[f"Intention.{method}"](server, args, Watch()), OTHERS / 2)

    identifier, names = await change(server, "create", "db"), {"source_name": "web", "destination_name": "db"}
    assert [row.id for row in read("Match", match("destination", "DB")).matches[0]] == [identifier]
    assert not read("Check", IntentionQueryRequest(check=IntentionQueryCheck(**names))).allowed
    assert read("Get", IntentionQueryRequest(exact=IntentionQueryExact(**names))).intentions[0].id == identifier
    assert read("Get", IntentionQueryRequest(intention_id=identifier)).intentions[0].destination_name == "db"
    with pytest.raises(BudgetExceeded):
        read("Match", match("source", "web"))


@pytest.mark.parametrize(("destination", "wakes"), [("db", True), ("DB", True), ("*", True), ("s1", False)])
async def test_a_proxy_is_woken_only_by_intentions_to_its_service(
    server: FakeServer, destination: str, wakes: bool
) -> None:
    watch, touched = Watch(), set[Any]()
    READS["Intention.Match"](server, match("destination", "Db"), watch)
    server.store.watches.records.append(touched)
    await change(server, "upsert", destination)
    assert bool(watch.topics & touched) == wakes


async def test_changes_do_not_scan_other_services(server: FakeServer, monkeypatch: pytest.MonkeyPatch) -> None:
    charges: list[float] = []
    monkeypatch.setattr("model.store.tables.charge", charges.append)
    monkeypatch.setattr(entry_changes._Entries, "__iter__", None)
    identifier = await change(server, "create", "db")
    for op, name, by_id in (("update", "db", identifier), ("delete", "", identifier), ("upsert", "s1", "")):
        await change(server, op, name, by_id)
    entries = server.store.config_entries
    assert entries.get("service-intentions", "db")[0] is None
    assert entries.get("service-intentions", "s1")[0].sources[0].action == "deny"
    assert sum(charges) < OTHERS
