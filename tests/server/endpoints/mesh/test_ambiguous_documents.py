"""Documents with intentions that would admit more than they seem to: by the case of a name, or by empty lists."""

import json
from typing import Any

import pytest

from mesh.intentions import for_destination
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceConfigEntry, ServiceIntentionsConfigEntry
from model.structs.intentions import SourceIntention
from server.endpoints.mesh.intentions import intentions_to
from tests.server.endpoints.fake import FakeServer

CLUSTER = {"Source": "kubernetes/here", "Prune": True}
EMPTY = {"action": "allow", "http": {"methods": []}}


def resource(destination: str, *sources: dict[str, Any]) -> dict[str, Any]:
    return {
        "apiVersion": "consul.hashicorp.com/v1alpha1",
        "kind": "ServiceIntentions",
        "metadata": {"name": "rules"},
        "spec": {"destination": {"name": destination}, "sources": sources},
    }


def native(destination: str, *sources: dict[str, Any]) -> dict[str, Any]:
    return {"Kind": "service-intentions", "Name": destination, "Sources": sources}


async def submit(server: FakeServer, document: Any, **body: Any) -> str:
    """Submit a document, and return its problems."""
    names = {'["is_applied"]': True} if body.get("Source") else None
    raw = json.dumps({**body, "Documents": [{"Document": document, "Names": names}]}).encode()
    reply = await server.call("ConfigEntry.ApplyDocuments", body=raw)
    return "; ".join(problem["Reason"] for problem in json.loads(reply.body)["Problems"])


async def server_with(destination: str, **actions: str) -> FakeServer:
    server = FakeServer()
    sources = [SourceIntention(name=name, action=action) for name, action in actions.items()]
    await server.call("ConfigEntry.Apply", entry=ServiceIntentionsConfigEntry(name=destination, sources=sources))
    return server


def actions(server: FakeServer, name: str = "web") -> dict[str, Any]:
    matches = for_destination(intentions_to(server.store, ServiceRef(name), None)[0], ServiceRef(name))
    return {item.source_name: item.action or len(item.permissions or ()) for item in matches}


@pytest.mark.parametrize("owner", ["", "directory"])
@pytest.mark.parametrize("form", [resource, native])
@pytest.mark.parametrize(("stored", "written"), [("Web", "web"), ("web", "Web")])
async def test_a_file_with_another_spelling_is_refused(form: Any, owner: str, stored: str, written: str) -> None:
    server = await server_with(stored, bot="deny")
    problems = await submit(server, form(written, {"name": "shop", "action": "allow"}), Owner=owner)
    assert f"differs only in case from service-intentions/{stored}" in problems
    assert actions(server) == actions(server, "Web") == {"bot": "deny"}


@pytest.mark.parametrize("body", [{"Owner": "directory", "Prune": True}, CLUSTER])
async def test_a_document_can_correct_its_own_spelling(body: dict[str, Any]) -> None:
    server = FakeServer()
    for name in ("Web", "web"):
        assert not await submit(server, resource(name, {"name": "bot", "action": "deny"}), **body)
    assert [entry.name for entry in server.store.config_entries.list_kind()[0]] == ["web"]


async def test_a_clusters_document_adds_to_the_intentions_in_another_case() -> None:
    server = await server_with("Web", bot="deny", shop="allow")
    for _ in range(2):
        await submit(server, resource("web", {"name": "shop", "action": "deny"}), **CLUSTER)
        assert actions(server) == {"bot": "deny", "shop": "deny"}


async def test_a_clusters_document_reports_a_spelling_that_would_have_no_effect() -> None:
    server = await server_with("web", shop="allow")
    problems = await submit(server, resource("Web", {"name": "shop", "action": "deny"}), **CLUSTER)
    assert "differs only in case" in problems
    assert len(server.store.config_entries.list_kind()[0]) == 1


async def test_an_entry_of_documents_keeps_its_spelling() -> None:
    server = FakeServer()
    await submit(server, resource("web", {"name": "shop", "action": "allow"}), **CLUSTER)
    denial = ServiceIntentionsConfigEntry(name="Web", sources=[SourceIntention(name="shop", action="deny")])
    await server.call("ConfigEntry.Apply", entry=denial)
    await submit(server, resource("web", {"name": "shop", "action": "allow"}), **CLUSTER)
    assert actions(server) == {"shop": "deny"}


@pytest.mark.parametrize("form", [resource, native])
@pytest.mark.parametrize(
    ("source", "reason"),
    [({"permissions": [EMPTY]}, "HTTP should not be empty"), ({"peer": "*", "action": "deny"}, "cannot use wildcard")],
)
async def test_a_file_with_an_ambiguous_source_is_refused(form: Any, source: dict[str, Any], reason: str) -> None:
    server = FakeServer()
    await server.call("ConfigEntry.Apply", entry=ServiceConfigEntry(name="web", protocol="http"))
    assert reason in await submit(server, form("web", {"name": "shop", **source}))
    assert not actions(server)


async def test_an_empty_permission_in_a_cluster_allows_nothing() -> None:
    server = FakeServer()
    await server.call("ConfigEntry.Apply", entry=ServiceConfigEntry(name="web", protocol="http"))
    reads = {"action": "allow", "http": {"methods": ["GET"]}}
    sources = {"name": "a", "permissions": [EMPTY]}, {"name": "b", "permissions": [EMPTY, reads]}
    problems = await submit(server, resource("web", *sources, {"name": "c", "peer": "*", "action": "deny"}), **CLUSTER)
    assert "allows nothing" in problems and "matches no caller" in problems
    assert actions(server) == {"a": "deny", "b": 1, "c": "deny"}
