"""Documents are stored in the state, and writing one needs the permissions for the entries that it changes."""

from __future__ import annotations

import json
from typing import Any

import pytest

from mesh.documents.rows import COMPLETE
from mesh.documents.submissions import MAX_DOCUMENT
from mesh.snapshot.compat import OLDER_PROXIES_QUERY
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.structs.catalog import NodeService, ServiceConnect
from model.structs.config_entries import ServiceConfigEntry
from server.endpoints.mesh.config_entries import write_as_named
from server.query.context import ServerMember
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server, refusal
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command


def policy(name: str, service: str = "web", **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": "security.istio.io/v1",
        "kind": "AuthorizationPolicy",
        "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": service}}, **spec},
    }


GROUP = {
    "apiVersion": "specs.smi-spec.io/v1alpha4",
    "kind": "HTTPRouteGroup",
    "metadata": {"name": "pages"},
    "spec": {"matches": [{"name": "info", "pathRegex": "/info"}]},
}
TARGET = {
    "apiVersion": "access.smi-spec.io/v1alpha3",
    "kind": "TrafficTarget",
    "metadata": {"name": "web"},
    "spec": {
        "destination": {"name": "web"},
        "sources": [{"name": "shop"}],
        "rules": [{"kind": "HTTPRouteGroup", "name": "pages"}],
    },
}


async def submit(
    server: FakeServer, *documents: Any, token: str = "", datacenter: str = "", **body: Any
) -> dict[str, Any]:
    body["Documents"] = [{"Document": one} for one in documents]
    raw = json.dumps(body).encode()
    reply = await server.call("ConfigEntry.ApplyDocuments", body=raw, token=token, datacenter=datacenter)
    found: dict[str, Any] = json.loads(reply.body)
    return found


def names(server: FakeServer) -> list[str]:
    entries, _ = server.store.config_entries.list_kind()
    return sorted(getattr(one, "name", "mesh") for one in entries)


async def test_entries_need_their_own_rights() -> None:
    server = await acl_server()
    await server.policy("own", 'service "web" { policy = "write" intentions = "write" }')
    own = (await server.token("own")).secret_id
    assert (await submit(server, policy("a"), token=own))["Written"]
    for call in (
        submit(server, policy("a", "db"), token=own),
        submit(server, policy("b", "db"), policy("b2"), token=own),
        submit(server, policy("a"), token=""),
        submit(server, policy("a"), token="", DryRun=True),
        submit(server, GROUP, token=own),
    ):
        assert "Permission denied" in await refusal(call)
    assert names(server) == ["web"]
    dry = await submit(server, policy("b"), token=own, DryRun=True)
    assert not dry["Written"] and dry["Unchanged"] == [{"Kind": "service-intentions", "Name": "web"}]


async def test_a_token_without_write_access_is_denied_before_parsing() -> None:
    server = await acl_server()
    await server.policy("see", 'service_prefix "" { policy = "read" }')
    seeing = (await server.token("see")).secret_id
    nonsense = server.call("ConfigEntry.ApplyDocuments", body=b"[", token="")
    assert "Permission denied" in await refusal(nonsense)
    assert "Permission denied" in await refusal(submit(server, {"Kind": "nonsense"}, token=seeing))
    assert (await submit(server, {"Kind": "nonsense"}, token=seeing, DryRun=True))["Problems"]


async def test_a_document_that_others_refer_to_needs_the_rights_to_what_it_changes() -> None:
    server = await acl_server()
    server.add_consul_agent()
    await server.policy("db", 'service "db" { policy = "write" intentions = "write" }')
    other = (await server.token("db")).secret_id
    await submit(server, GROUP, TARGET, token=ROOT)
    wider = {**GROUP, "spec": {"matches": [{"name": "info", "pathRegex": "/.*"}]}}
    assert "Permission denied" in await refusal(submit(server, wider, policy("d", "db"), token=other))
    await submit(server, policy("d", "db"), token=ROOT)
    entry, _ = server.store.config_entries.get("service-intentions", "web")
    assert entry.sources[0].permissions[0].http.path_regex == "(?:/info).*", "nor does it wait for somebody with rights"


async def test_a_split_into_thirds_follows_the_next_version_of_its_document() -> None:
    server = FakeServer()
    server.add_consul_agent()
    for weights, expected in (((2, 1), [66.67, 33.33]), ((1, 6), [14.29, 85.71]), ((1, 1), [50, 50])):
        backends = [{"service": name, "weight": weight} for name, weight in zip("ab", weights, strict=True)]
        head = {"apiVersion": "split.smi-spec.io/v1alpha4", "kind": "TrafficSplit", "metadata": {"name": "web"}}
        await submit(server, {**head, "spec": {"service": "web", "backends": backends}})
        entry, _ = server.store.config_entries.get("service-splitter", "web")
        assert [round(split.weight, 2) for split in entry.splits] == expected


async def test_documents_survive_snapshots_and_use_only_old_command_types() -> None:
    server = FakeServer()
    server.add_consul_agent()
    await submit(server, policy("a"), policy("b"))
    kinds = {command[0] for _, command in server.raft.commands}
    assert kinds == {CommandType.SYSTEM_METADATA, CommandType.CONFIG_ENTRY}
    restored = FakeServer()
    for row in server.store.metadata.rows.rows():
        restored.store.metadata.rows.put(row)
    for entry in server.store.config_entries.list_kind()[0]:
        restored.store.config_entries.rows.put(entry)
    reply = await restored.call("ConfigEntry.ApplyDocuments", body=json.dumps({"Delete": [policy("a")]}).encode())
    assert json.loads(reply.body)["Changes"] == [] and names(restored) == ["web"], "b says the same"
    await restored.call("ConfigEntry.ApplyDocuments", body=json.dumps({"Delete": [policy("b")]}).encode())
    assert names(restored) == [] and not restored.store.metadata.rows.rows()


async def test_a_manual_rollback_is_not_mistaken_for_an_interrupted_write() -> None:
    server, shop = FakeServer(), {"from": [{"source": {"principals": ["td/ns/default/sa/shop"]}}]}
    server.add_consul_agent()
    await submit(server, policy("a"))
    closed, _ = server.store.config_entries.get("service-intentions", "web")
    await submit(server, policy("a", rules=[shop]))
    await server.call("ConfigEntry.Apply", op="upsert", entry=closed)
    await submit(server, policy("b", "db"))
    entry, _ = server.store.config_entries.get("service-intentions", "web")
    assert {one.action for one in entry.sources} == {"deny"}


async def test_a_document_is_not_stored_if_envoy_would_reject_its_entry() -> None:
    pytest.importorskip("envoy.config.cluster.v3.cluster_pb2")
    patch = {"ResourceFilter": {"ResourceType": "cluster", "TrafficDirection": "outbound"}, "Op": "add", "Value": 5}
    arguments = {"ProxyType": "connect-proxy", "Patches": [{**patch, "Path": "/no_such_field"}]}
    server = FakeServer()
    defaults = {
        "apiVersion": "consul.hashicorp.com/v1alpha1",
        "kind": "ServiceDefaults",
        "metadata": {"name": "web"},
        "spec": {"envoyExtensions": [{"name": "builtin/property-override", "arguments": arguments}]},
    }
    reply = await submit(server, defaults)
    assert not reply["Written"] and "no_such_field" in reply["Problems"][0]["Reason"]
    assert not server.store.metadata.rows.rows()
    reply = await submit(server, defaults, policy("a"), Source="kubernetes/here", Prune=True)
    assert [one["Kind"] for one in reply["Changes"]] == ["service-intentions"]
    assert [one["Refused"] for one in reply["Problems"]] == [True]


async def test_unfinished_work_of_other_documents_blocks_no_submission(monkeypatch: pytest.MonkeyPatch) -> None:
    server = FakeServer()
    server.add_consul_agent()

    async def refuse(context: Any, args: Any, **options: Any) -> Any:
        if args.entry.name == "web":
            raise RpcError("not possible until all servers are upgraded")
        return await write_as_named(context, args, **options)

    monkeypatch.setattr("server.endpoints.mesh.config_documents.write_as_named", refuse)
    assert "not possible until" in await refusal(submit(server, policy("a")))
    reply = await submit(server, policy("b", "db"))
    assert [one["Name"] for one in reply["Changes"]] == names(server) == ["db"]
    assert [(one["Document"], one["Refused"]) for one in reply["Problems"]] == [("AuthorizationPolicy default/a", True)]
    monkeypatch.undo()
    await submit(server, policy("b", "db"))
    assert names(server) == ["db", "web"]


async def test_an_unrelated_change_finishes_an_interrupted_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async def die(*args: Any) -> bool:
        raise RpcError("the server has died")

    server = FakeServer()
    await submit(server, policy("a", rules=[{"to": [{"operation": {"methods": ["GET"]}}]}]))
    assert "web" in names(server) and server.store.metadata.rows.get(COMPLETE)
    monkeypatch.setattr("server.endpoints.mesh.config_documents._write_entry", die)
    await refusal(submit(server, Delete=[policy("a")]))
    monkeypatch.undo()
    await submit(server, policy("b", "db"))
    assert names(server) == ["b.default.authorizationpolicy"] and server.store.metadata.rows.get(COMPLETE)


async def test_a_concurrent_entry_write_is_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    server = FakeServer()
    await submit(server, {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    route = {
        "apiVersion": "networking.istio.io/v1",
        "kind": "VirtualService",
        "metadata": {"name": "web"},
        "spec": {
            "hosts": ["web"],
            "http": [{"route": [{"destination": {"host": "web"}}], "corsPolicy": {"allowOrigins": [{"exact": "a"}]}}],
        },
    }
    propose, others = server.raft.propose, [1]

    async def overtaken(command: bytes, timeout: float = 30.0) -> Any:
        if command[0] == CommandType.SYSTEM_METADATA and others:  # After compiling, before the entry is written.
            others.clear()
            entry = ServiceConfigEntry(kind="service-defaults", name="web", protocol="http", max_inbound_connections=5)
            await server.call("ConfigEntry.Apply", op="upsert", entry=entry)
        return await propose(command, timeout)

    monkeypatch.setattr(server.raft, "propose", overtaken)
    assert (await submit(server, route))["Written"]
    entry, _ = server.store.config_entries.get("service-defaults", "web")
    assert (entry.max_inbound_connections, [one.name for one in entry.envoy_extensions]) == (5, ["lictor/cors"])


async def test_changes_written_before_a_conflict_are_reported_too(monkeypatch: pytest.MonkeyPatch) -> None:
    server, others = FakeServer(), ["web"]
    server.add_consul_agent()

    async def overtaken(context: Any, args: Any, **options: Any) -> Any:
        return False if args.entry.name in others and others.pop() else await write_as_named(context, args, **options)

    monkeypatch.setattr("server.endpoints.mesh.config_documents.write_as_named", overtaken)
    reply = await submit(server, policy("a", "db"), policy("b"))
    assert [one["Name"] for one in reply["Changes"]] == ["db", "web"] and not reply["Unchanged"]
    assert not others


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (b"[]", "Request decode failed: Expected `object`"),
        (b'{"Documents": 1}', "Request decode failed"),
        (b'{"Source": "other"}', "Source must be empty"),
        (b'{"Documents": ' + b"[" * 100_000, "Request decode failed"),
        (b'{"Documents": [{"Document": ' + b"[" * 100_000 + b"]" * 100_000 + b"}]}", "Request decode failed"),
        (b'{"Delete": [{"a": 1]]}', "Request decode failed"),
    ],
)
async def test_malformed_documents_are_rejected(body: bytes, reason: str) -> None:
    assert reason in await refusal(FakeServer().call("ConfigEntry.ApplyDocuments", body=body))


async def test_a_document_may_not_be_too_large_or_too_deep() -> None:
    server = FakeServer()
    large = policy("a", rules=[{"from": [{"source": {"principals": ["td/ns/a/sa/" + "x" * MAX_DOCUMENT]}}]}])
    deep: Any = {}
    for _ in range(100):
        deep = {"a": deep}
    for document, reason in (
        (large, f"may have at most {MAX_DOCUMENT}"),
        (policy("b", deep=deep), "nested too deeply"),
    ):
        reply = await submit(server, document)
        assert "Changes" not in reply and reason in reply["Problems"][0]["Reason"]
    assert not server.store.metadata.rows.rows()


async def test_the_default_intention_policy_is_respected() -> None:
    """Under default deny, a document that only denies allows no caller."""
    server: AclServer = await acl_server()
    server.add_consul_agent()
    await submit(server, policy("a", action="DENY", rules=[{"to": [{"operation": {"paths": ["/x"]}}]}]), token=ROOT)
    entry, _ = server.store.config_entries.get("service-intentions", "web")
    assert [(one.name, one.action) for one in entry.sources] == [("*", "deny")]


async def test_documents_belong_to_the_primary_datacenter() -> None:
    primary, secondary = FakeServer(), FakeServer()
    secondary.datacenter, secondary.elsewhere = "dc2", {"dc1": ["10.0.0.1:8300"]}
    secondary.forward_to = primary
    assert (await submit(secondary, policy("a"), datacenter="dc2"))["Written"]
    assert names(primary) == ["a.default.authorizationpolicy"] and names(secondary) == []
    for server in (primary, secondary):
        found = await server.call("ConfigEntry.ListDocuments", datacenter=server.datacenter)
        assert [(one.name, one.entries) for one in found.documents] == [
            ("a", ["workload-policy/a.default.authorizationpolicy"])
        ]


@pytest.mark.parametrize("dry_run", [False, True])
async def test_a_refusal_does_not_name_the_hidden_service_of_a_replaced_document(dry_run: bool) -> None:
    server = await acl_server()
    await server.policy("web", 'service "web" { policy = "write" intentions = "write" }')
    token = (await server.token("web")).secret_id
    await submit(server, policy("rules", "payroll"), token=ROOT)
    text = await refusal(submit(server, policy("rules", "web"), token=token, DryRun=dry_run))
    assert "Permission denied" in text and "payroll" not in text
    assert '"db"' in await refusal(submit(server, policy("other", "db"), token=token, DryRun=dry_run))


async def test_a_denial_that_an_older_leader_would_weaken_waits_for_the_upgrade() -> None:
    server = FakeServer()
    server.members.append(ServerMember("id-2", "old", "127.0.0.2:8300", "alive", log_format=LogFormat.RELEASE_0_5))
    await submit(server, policy("a", action="DENY", rules=[{"to": [{"operation": {"methods": ["POST"]}}]}]))
    negated = policy("b", action="DENY", rules=[{"to": [{"operation": {"notMethods": ["GET"]}}]}])
    with pytest.raises(RpcError, match="upgrade old first"):
        await submit(server, negated)
    server.members.pop()
    assert (await submit(server, negated))["Written"]


async def test_a_dry_run_policy_creates_no_intention() -> None:
    server, trial = FakeServer(), policy("a", action="DENY", rules=[{}])
    trial["metadata"]["annotations"] = {"istio.io/dry-run": "true"}
    assert (await submit(server, trial))["Written"] and names(server) == ["a.default.authorizationpolicy"]


async def test_a_policy_that_selects_no_instance_says_so() -> None:
    server, document = FakeServer(), policy("a", action="DENY", rules=[{}])
    document["spec"]["selector"] = {"matchLabels": {"tier": "front"}}
    assert "selects no instance" in (await submit(server, document))["Problems"][0]["Reason"]
    service = {"Service": "web", "Meta": {"tier": "front"}}
    await server.call_wire("Catalog.Register", {"Datacenter": "dc1", "Node": "a", "Address": "::1", "Service": service})
    document["spec"]["rules"] *= 2
    assert not (await submit(server, document))["Problems"]


@pytest.mark.parametrize(("name", "count"), [("web", 0), ("web-admin", 1)])
async def test_a_policy_for_an_app_says_that_it_misses_services_of_other_names(name, count) -> None:
    server, service = FakeServer(), {"Service": name, "Meta": {"app": "web"}}
    await server.call_wire("Catalog.Register", {"Datacenter": "dc1", "Node": "a", "Address": "::1", "Service": service})
    problems = (await submit(server, policy("a", action="DENY", rules=[{}])))["Problems"] or ()
    assert ["only to the service web" in item["Reason"] for item in problems] == [True] * count


async def test_intentions_stay_until_all_servers_know_the_policies_that_replace_them() -> None:
    server = FakeServer()
    server.add_consul_agent()
    await submit(server, policy("a", action="DENY", rules=[{}]))
    server.members.append(ServerMember("id-2", "old", "127.0.0.2:8300", "alive", log_format=LogFormat.RELEASE_0_5))
    with pytest.raises(RpcError, match="upgrade old first"):
        await submit(server, policy("a", action="DENY", rules=[{"from": [{"source": {"ipBlocks": ["::/0"]}}]}]))
    assert names(server) == ["web"] and len(server.store.metadata.list_all(None)[0]) == 3


@pytest.mark.parametrize("options", [{"Force": True}, {"Owner": "directory"}])
async def test_a_denial_for_all_services_takes_over_no_manual_intentions(options: dict[str, Any]) -> None:
    server = FakeServer()
    server.add_consul_agent()
    sources = [{"Name": "*", "Action": "allow"}]
    await submit(server, {"Kind": "service-intentions", "Name": "web", "Sources": sources})
    denial = policy("a", action="DENY", rules=[{"from": [{"source": {"principals": ["td/ns/a/sa/evil"]}}]}])
    denial["metadata"]["namespace"], denial["spec"]["selector"] = "istio-system", None
    reply = await submit(server, denial, **options)
    (entry,) = (change["After"] for change in reply["Changes"] if change["Name"] == "web")
    assert {source["Name"]: source["Action"] for source in entry["Sources"]} == {"evil": "deny", "*": "allow"}


@pytest.mark.parametrize("owner", ["", "team"])
async def test_a_slash_in_a_source_is_refused_only_in_new_entries_once_there_are_namespaces(owner: str) -> None:
    def intentions(name: str, source: str) -> dict[str, Any]:
        return {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": source, "Action": "deny"}]}

    server = FakeServer()
    assert (await submit(server, intentions("db", "shop/web"), Owner=owner))["Written"]
    await server.raft.propose(create_command("shop"))
    refused = await submit(server, intentions("api", "shop/web"), Owner=owner)
    assert not refused["Written"]
    assert "does not name a namespace" in str(refused)
    assert (await submit(server, intentions("api", "web"), Owner=owner))["Written"]
    assert names(server) == ["api", "db"]


OBSTACLES = {
    "Consul's agent": "client agents of Consul",
    "older server": "servers of Consul or of a release before 0.8",
    "native service": "connect.native",
    "older proxy": "built-in proxies of an older lictor",
}


async def add_obstacle(server: FakeServer, obstacle: str) -> None:
    if obstacle == "Consul's agent":
        server.add_consul_agent()
    elif obstacle == "older server":
        server.members.append(ServerMember("id-2", "old", "127.0.0.2:8300", "alive", log_format=LogFormat.RELEASE_0_7))
    elif obstacle == "native service":
        service = NodeService(service="api", port=80, connect=ServiceConnect(native=True))
        await server.call("Catalog.Register", node="a", address="10.0.0.1", service=service)
    elif obstacle:
        server.query_responses[OLDER_PROXIES_QUERY] = {"a": b"web-proxy"}


@pytest.mark.parametrize("obstacle", ["", *OBSTACLES])
async def test_a_new_policy_becomes_intentions_only_for_what_enforces_nothing_else(obstacle: str) -> None:
    server = FakeServer()
    await add_obstacle(server, obstacle)
    assert not (await submit(server, policy("a")))["Problems"]
    assert names(server) == ["web" if obstacle else "a.default.authorizationpolicy"]


@pytest.mark.parametrize(("obstacle", "reason"), OBSTACLES.items())
async def test_a_policy_that_becomes_intentions_is_reported_once(obstacle: str, reason: str) -> None:
    server = FakeServer()
    await submit(server, policy("a"))
    await add_obstacle(server, obstacle)
    assert not (await submit(server, policy("a"), Strict=True))["Written"]
    assert names(server) == ["a.default.authorizationpolicy"]
    (remark,) = (await submit(server, policy("a")))["Problems"]
    assert reason in remark["Reason"] and (remark["Position"], remark["Refused"]) == (0, False)
    assert names(server) == ["web"]
    assert not (await submit(server, policy("a")))["Problems"]


async def test_only_deleting_all_documents_of_a_service_brings_its_policies_back() -> None:
    server, documents = FakeServer(), [policy("a"), policy("b")]
    await submit(server, *documents)
    await add_obstacle(server, "older proxy")
    assert len((await submit(server, *documents))["Problems"]) == 2
    server.query_responses.clear()
    for count, expected in ((1, ["web"]), (2, ["a.default.authorizationpolicy", "b.default.authorizationpolicy"])):
        await submit(server, Delete=documents[:count])
        await submit(server, *documents)
        assert names(server) == expected


async def test_a_policy_is_reported_even_if_it_becomes_intentions_only_with_the_next() -> None:
    server = FakeServer()
    await submit(server, policy("a"), policy("b"))
    await add_obstacle(server, "native service")
    for name in "ab":
        (remark,) = (await submit(server, policy(name)))["Problems"]
        assert remark["Document"] == f"AuthorizationPolicy default/{name}"
    assert names(server) == ["web"]


async def test_a_dry_run_with_a_reading_token_shows_the_policy() -> None:
    server = await acl_server()
    await server.policy("reader", 'service_prefix "" { policy = "read" intentions = "read" }')
    reply = await submit(server, policy("a"), token=(await server.token("reader")).secret_id, DryRun=True)
    assert [change["Kind"] for change in reply["Changes"]] == ["workload-policy"]


async def test_a_token_for_one_service_keeps_its_documents_beside_the_policies_of_others() -> None:
    server = await acl_server()
    await server.policy("own", 'service "web" { policy = "write" intentions = "write" }')
    own = (await server.token("own")).secret_id
    await submit(server, {**policy("nothing"), "spec": {}}, token=ROOT)
    for body in ({"DryRun": True}, {}):
        assert (await submit(server, policy("a", rules=[{}]), token=own, **body))["Changes"]
    assert names(server) == ["a.default.authorizationpolicy", "nothing.default.authorizationpolicy"]
    entry = {"Kind": "workload-policy", "Name": "b", "Selector": {"Services": ["web"]}, "DefaultAction": "deny"}
    for refused in (policy("a", "db", rules=[{}]), policy("nothing", rules=[{}]), entry):
        assert "Permission denied" in await refusal(submit(server, refused, token=own))
    await submit(server, token=own, Delete=[policy("a")])
    assert names(server) == ["nothing.default.authorizationpolicy"]
