"""The manual part of an entry is what Kubernetes' documents would not bring back."""

import json

import pytest
from msgspec.structs import replace

from model.structs.intentions import SourceIntention
from tests.server.endpoints.fake import FakeServer

KIND = "service-intentions"
DOCUMENT = {
    "apiVersion": "consul.hashicorp.com/v1alpha1",
    "kind": "ServiceIntentions",
    "metadata": {"name": "web"},
    "spec": {"destination": {"name": "web"}, "sources": [{"name": name, "action": "allow"} for name in "ab"]},
}


async def read_manual(server, name="web"):
    entry = (await server.call("ConfigEntry.GetManual", kind=KIND, name=name)).entry
    return entry and {source.name: source.action for source in entry.sources}


@pytest.mark.parametrize(
    ("source", "before", "after"),
    [
        ("kubernetes/here", None, {"b": "deny", "c": "allow"}),
        ("", {"a": "allow", "b": "allow"}, {"a": "allow", "b": "deny", "c": "allow"}),
    ],
)
async def test_changes_by_hand_and_documents_from_files_are_manual(source, before, after):
    server = FakeServer()
    body = json.dumps({"Source": source, "Documents": [{"Document": DOCUMENT}]}).encode()
    await server.call("ConfigEntry.ApplyDocuments", body=body)
    assert await read_manual(server) == before
    entry, _ = server.store.config_entries.get(KIND, "web")
    changed = [entry.sources[0], SourceIntention(name="b", action="deny"), SourceIntention(name="c", action="allow")]
    await server.call("ConfigEntry.Apply", op="upsert", entry=replace(entry, sources=changed))
    assert await read_manual(server) == after
    assert await read_manual(server, "other") is None
