"""Configuration entries in namespaces: isolation, rights across them, consistency, and API gateways."""

import json
from typing import Any

import pytest

from model.commands import CommandType
from model.errors import InvalidNamespace, NamespaceNotFound, NamespacesDisabled, PermissionDenied, RpcError
from model.names import EntryKey
from model.parsers.config_entry_input import parse_entry
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import ConnectProxyConfig, NodeService, ServiceID, ServiceRef, Upstream
from server.endpoints.mesh.gateways import api_gateway_instances
from server.leader.gateway_controller import GatewayController
from server.query.merged_proxies import central_defaults_index, with_central_defaults
from server.state.stash import archive_records
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command, mark_command, purge_command

SHOP = 'namespace "shop" { service_prefix "" { policy = "write" } }'
LAB_READ = 'namespace "lab" { service_prefix "" { policy = "read" } }'
LAB_WRITE = 'namespace "lab" { service_prefix "" { policy = "write" } }'
MESH = 'mesh = "write"'


@pytest.fixture
async def server() -> AclServer:
    made = await acl_server()
    for name in ("shop", "lab"):
        await made.raft.propose(create_command(name))
    return made


async def secret(server: AclServer, *rules: str) -> str:
    name = f"p{server.raft.index}"
    await server.policy(name, "\n".join(rules))
    return (await server.token(name)).secret_id


def entry(kind: str, path: str, **fields: Any) -> Any:
    namespace, _, name = path.rpartition("/")
    return parse_entry({"Kind": kind, "Name": name, "Namespace": namespace, **fields})


async def write(server: FakeServer, kind: str, path: str, token: str = ROOT, **fields: Any) -> None:
    assert await server.call("ConfigEntry.Apply", entry=entry(kind, path, **fields), token=token)


async def listed(server: FakeServer, namespace: str, token: str = ROOT, kind: str = "service-defaults") -> list[str]:
    reply = await server.call("ConfigEntry.List", kind=kind, namespace=namespace, token=token)
    return [f"{item.namespace}/{item.name}" for item in reply.entries or ()]


def route_to(namespace: str) -> list[dict[str, Any]]:
    return [{"Destination": {"Service": "web", "Namespace": namespace}}]


async def test_a_token_sees_and_changes_only_the_namesake_in_its_namespace(server: AclServer) -> None:
    token = await secret(server, SHOP)
    for path in ("web", "lab/web"):
        await write(server, "service-defaults", path)
        for method in ("Apply", "Delete"):
            with pytest.raises(PermissionDenied):
                await server.call(f"ConfigEntry.{method}", entry=entry("service-defaults", path), token=token)
    await write(server, "service-defaults", "shop/web", token)
    assert await listed(server, "*", token) == await listed(server, "shop") == ["shop/web"]
    with pytest.raises(PermissionDenied):
        await server.call("ConfigEntry.Get", kind="service-defaults", name="web", namespace="lab", token=token)
    await server.call("ConfigEntry.Delete", entry=entry("service-defaults", "web"), namespace="shop", token=token)
    assert await listed(server, "*") == ["/web", "lab/web"]


async def test_a_change_wakes_the_lists_of_its_namespace_and_of_all(server: AclServer) -> None:
    entries = server.store.config_entries
    before = {name: entries.list_kind("service-defaults", None, name)[1] for name in ("", "shop", "lab", "*")}
    watches = {name: Watch() for name in before}
    for name, watch in watches.items():
        entries.list_kind("service-defaults", watch, name)
    entries.put(server.raft.index + 1, entry("service-defaults", "shop/web"))
    touched = server.store.journal.commit()
    assert [name for name, watch in watches.items() if not touched.isdisjoint(watch.topics)] == ["shop", "*"]
    assert [name for name in before if entries.list_kind("service-defaults", None, name)[1] > before[name]] == [
        "shop",
        "*",
    ]


async def test_entries_for_the_whole_mesh_are_written_in_default_and_read_from_everywhere(server: AclServer) -> None:
    with pytest.raises(InvalidNamespace, match="proxy-defaults applies to all namespaces"):
        await write(server, "proxy-defaults", "shop/global")
    await write(server, "proxy-defaults", "global")
    assert await listed(server, "shop", kind="proxy-defaults") == ["/global"]


@pytest.mark.parametrize(
    ("kind", "path", "fields", "message"),
    [
        ("service-defaults", "*/web", {}, "name one namespace"),
        ("service-defaults", "nowhere/web", {}, "does not exist"),
        ("service-router", "web", {"Routes": route_to("Shop")}, r"Routes\[0\].Destination.Namespace: Invalid"),
        ("service-router", "web", {"Routes": route_to("*")}, "only for the Name"),
        ("service-splitter", "web", {"Splits": [{"Weight": 100, "Partition": "p"}]}, r"Splits\[0\].Partition: admin"),
        ("terminating-gateway", "gw", {"Services": [{"Name": "db", "Namespace": "*"}]}, "only for the Name"),
        (
            "terminating-gateway",
            "shop/gw",
            {"Services": [{"Name": "db"}, {"Name": "db", "Namespace": "shop"}]},
            "more than once",
        ),
    ],
)
async def test_an_impossible_namespace_is_refused(
    server: AclServer, kind: str, path: str, fields: dict[str, Any], message: str
) -> None:
    with pytest.raises(RpcError, match=message):
        await write(server, kind, path, **fields)
    assert not len(server.store.config_entries.rows)


async def test_without_namespaces_only_routes_and_splits_may_name_one() -> None:
    server = FakeServer()
    await write(server, "service-defaults", "web", Protocol="http")
    await write(server, "service-router", "web", Routes=route_to("shop"))
    with pytest.raises(RpcError, match="requires Consul Enterprise"):
        await write(server, "service-resolver", "db", Redirect={"Service": "db", "Namespace": "shop"})
    with pytest.raises(NamespacesDisabled):
        await write(server, "terminating-gateway", "gw", Services=[{"Name": "db", "Namespace": "shop"}])


LAB_WEB = {"Name": "web", "Namespace": "lab"}


@pytest.mark.parametrize(
    ("kind", "fields", "too_little", "enough"),
    [
        ("service-router", {"Routes": route_to("lab")}, "", LAB_READ),
        ("service-router", {"Routes": [{"Destination": {"Mirrors": [LAB_WEB]}}]}, "", LAB_READ),
        ("service-resolver", {"Failover": {"*": {"Namespace": "lab"}}}, "", LAB_READ),
        ("ingress-gateway", {"Listeners": [{"Port": 80, "Protocol": "http", "Services": [LAB_WEB]}]}, "", LAB_READ),
        ("terminating-gateway", {"Services": [LAB_WEB]}, LAB_READ, LAB_WRITE),
        (
            "terminating-gateway",
            {"Services": [{"Name": "*", "Namespace": "*"}]},
            LAB_WRITE,
            'namespace_prefix "" { service_prefix "" { policy = "write" } }',
        ),
        ("http-route", {"Rules": [{"Services": [LAB_WEB]}]}, "", LAB_READ),
        ("http-route", {"Parents": [LAB_WEB]}, LAB_READ, LAB_WRITE),
        (
            "api-gateway",
            {"Listeners": [{"Port": 80, "Protocol": "http", "TLS": {"Certificates": [LAB_WEB]}}]},
            LAB_READ,
            LAB_WRITE,
        ),
    ],
)
async def test_a_reference_needs_a_right_in_its_namespace(
    server: AclServer, kind: str, fields: dict[str, Any], too_little: str, enough: str
) -> None:
    await write(server, "proxy-defaults", "global", Config={"protocol": "http"})
    with pytest.raises(PermissionDenied):
        await write(server, kind, "shop/web", await secret(server, MESH, SHOP, too_little), **fields)
    await write(server, kind, "shop/web", await secret(server, MESH, SHOP, enough), **fields)


async def test_the_entries_of_gateways_need_the_mesh_and_their_namespace(server: AclServer) -> None:
    for rules in (MESH, SHOP):
        with pytest.raises(PermissionDenied):
            await write(server, "tcp-route", "shop/r", await secret(server, rules))
    await write(server, "tcp-route", "shop/r", await secret(server, MESH, SHOP))
    assert await listed(server, "*", await secret(server, MESH), "tcp-route") == []


async def test_a_conflict_in_another_namespace_is_explained_only_to_those_who_may_read_it(server: AclServer) -> None:
    for path in ("shop/web", "lab/secret"):
        await write(server, "service-defaults", path, Protocol="http")
    await write(server, "service-router", "lab/secret", Routes=route_to("shop"))
    with pytest.raises(RpcError, match="in another namespace") as refusal:
        await write(server, "service-defaults", "shop/web", await secret(server, SHOP), Protocol="tcp")
    assert "secret" not in refusal.value.text and "lab" not in refusal.value.text
    with pytest.raises(RpcError, match='"lab/secret" uses inconsistent protocols; service "shop/web"'):
        await write(server, "service-defaults", "shop/web", await secret(server, SHOP, LAB_READ), Protocol="tcp")
    await write(server, "service-defaults", "web", Protocol="tcp")


async def test_a_check_follows_references_through_namespaces_and_visits_no_others(server: AclServer) -> None:
    await write(server, "service-resolver", "lab/other", ConnectTimeout="1s")
    await write(server, "service-resolver", "lab/web", Redirect={"Service": "web", "Namespace": "shop"})
    await write(server, "ingress-gateway", "gw", Listeners=[{"Port": 80, "Services": [LAB_WEB]}])
    assert {item.name for item in server.store.config_entries.leading_to(ServiceRef("web", "shop"))} == {"web", "gw"}
    with pytest.raises(RpcError, match='"lab/web" has protocol "udp", which does not match'):
        await write(server, "service-defaults", "shop/web", Protocol="udp")
    with pytest.raises(RpcError, match="circular"):
        await write(server, "service-resolver", "shop/web", Redirect={"Service": "web", "Namespace": "lab"})


async def test_without_namespaces_a_check_follows_a_route_that_names_one() -> None:
    server = FakeServer()
    for name in ("web", "front"):
        await write(server, "service-defaults", name, "", Protocol="http")
    await write(server, "service-router", "front", "", Routes=route_to("shop"))
    with pytest.raises(RpcError, match="inconsistent protocols"):
        await write(server, "service-defaults", "web", "", Protocol="tcp")


async def test_the_defaults_of_an_upstream_in_another_namespace_need_the_right_to_read_it(server: AclServer) -> None:
    await write(server, "service-defaults", "lab/db", Protocol="grpc")
    args = {"name": "web", "namespace": "shop", "upstream_ids": [ServiceID("db", "lab")]}
    reply = await server.call("ConfigEntry.ResolveServiceConfig", token=await secret(server, SHOP), **args)
    assert not reply.upstream_id_configs
    reply = await server.call("ConfigEntry.ResolveServiceConfig", token=await secret(server, SHOP, LAB_READ), **args)
    assert [item.config for item in reply.upstream_id_configs] == [{"protocol": "grpc"}]
    assert reply.index == server.store.config_entries.index


async def test_a_deleted_namespace_takes_no_entries_and_loses_its_own(server: AclServer) -> None:
    for path in ("web", "shop/web", "shop/db"):
        await write(server, "service-defaults", path)
    await server.raft.propose(mark_command("shop"))
    with pytest.raises(NamespaceNotFound):
        await write(server, "service-defaults", "shop/new")
    while await server.raft.propose(purge_command("shop", 1)):
        pass
    assert await listed(server, "*") == ["/web"]


async def test_routes_bind_to_the_gateway_of_the_namespace_that_they_name(server: AclServer) -> None:
    for path in ("gw", "shop/gw"):
        await write(server, "api-gateway", path, Listeners=[{"Name": "l", "Port": 80, "Protocol": "tcp"}])
    await write(server, "tcp-route", "shop/r", Parents=[{"Name": "gw"}], Services=[{"Name": "db"}])
    await write(
        server, "tcp-route", "lab/r", Parents=[{"Name": "gw", "Namespace": "default"}], Services=[{"Name": "db"}]
    )
    entries, controller = server.store.config_entries, GatewayController(server)
    before = api_gateway_instances(server.store, ServiceRef("db", "lab"), None)[1]
    await controller.reconcile(Watch())
    outer, inner = entries.list_kind("bound-api-gateway", None, "*")[0]
    assert [(item.name, item.namespace) for item in outer.routes_to("db", "lab")] == [("r", "lab")]
    assert [(item.name, item.namespace) for item in inner.routes_to("db", "shop")] == [("r", "")]
    assert not outer.routes_to("db", "") and not outer.routes_to("db", "shop")
    assert entries.gateways_into("lab", None)[0] == [outer] and entries.gateways_into("lab", None)[1] > before
    await server.raft.propose(mark_command("lab"))
    await controller.reconcile(Watch())
    assert entries.gateways_into("lab", None)[0] == []


async def test_documents_leave_namesakes_in_other_namespaces_alone(server: AclServer) -> None:
    async def submit(namespace: str = "", **body: Any) -> Any:
        raw = json.dumps(body).encode()
        return json.loads(
            (await server.call("ConfigEntry.ApplyDocuments", body=raw, namespace=namespace, token=ROOT)).body
        )

    await write(server, "service-defaults", "shop/web", Protocol="grpc")
    native = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    assert (await submit(Documents=[{"Document": native}], Prune=True, Owner="git"))["Written"]
    elsewhere = {**native, "Namespace": "shop"}
    for body in ({"Documents": [{"Document": elsewhere}]}, {"Delete": [elsewhere]}):
        assert "only be in the namespace" in (await submit(**body))["Problems"][0]["Reason"]
    with pytest.raises(InvalidNamespace):
        await submit("shop", Delete=[native])
    assert [item.protocol for item in server.store.config_entries.rows] == ["http", "grpc"]


async def test_merged_defaults_hide_an_upstream_that_the_reader_may_not_read(server: AclServer) -> None:
    await write(server, "service-defaults", "lab/db", Protocol="grpc")
    upstream = Upstream(destination_name="db", destination_namespace="lab")
    proxy = ConnectProxyConfig(destination_service_name="web", upstreams=[upstream])
    service = NodeService(kind="connect-proxy", service="web-proxy", proxy=proxy, namespace="shop")
    for rules, expected in (("", None), (LAB_READ, {"protocol": "grpc"})):
        authz = server.acl.authorizer(await secret(server, SHOP, rules))
        (merged,) = with_central_defaults(server.store, authz, service, None).proxy.upstreams or ()
        assert merged.config == expected
    assert central_defaults_index(server.store, "shop", [service]) == server.store.config_entries.index > 0
    assert central_defaults_index(server.store, "shop", []) == 0


async def test_a_list_of_another_namespace_counts_as_filtered_even_if_it_is_empty(server: AclServer) -> None:
    for rules, is_filtered in (("", True), (LAB_READ, False)):
        token = await secret(server, SHOP, rules)
        reply = await server.call("ConfigEntry.List", kind="service-defaults", namespace="lab", token=token)
        assert reply.results_filtered_by_acls is is_filtered


async def test_an_archive_keeps_namesakes_of_a_kind_that_consul_lacks_apart(server: AclServer) -> None:
    for path in ("c", "shop/c"):
        await write(server, "file-system-certificate", path, Certificate="/c", PrivateKey="/k")
    records = {record.kind: record for part in server.store.parts for record in part.records()}
    rows = archive_records(server.store, records)[CommandType.SYSTEM_METADATA].rows()
    assert len({row.key for row in rows if "file-system-certificate" in row.key}) == 2


async def test_the_proxies_of_any_namespace_may_read_the_providers_of_tokens(server: AclServer) -> None:
    await server.call("ConfigEntry.Get", kind="jwt-provider", name="p", token=await secret(server, SHOP))
    with pytest.raises(PermissionDenied):
        await server.call("ConfigEntry.Get", kind="jwt-provider", name="p", token=await secret(server, LAB_READ))


async def test_a_cached_merge_follows_entries_and_rights_and_fills_the_watch(server: AclServer) -> None:
    upstream = Upstream(destination_name="db", destination_namespace="lab")
    proxy = ConnectProxyConfig(destination_service_name="web", upstreams=[upstream])
    service = NodeService(kind="connect-proxy", service="web-proxy", proxy=proxy, namespace="shop")
    reader, stranger = [server.acl.authorizer(await secret(server, SHOP, rules)) for rules in (LAB_READ, "")]

    def merge(authz: Any, watch: Watch | None = None) -> Any:
        return with_central_defaults(server.store, authz, service, watch)

    for protocol in ("grpc", "http"):
        merge(reader)
        cached = merge(reader)
        watch = Watch()
        assert merge(reader, watch) is cached
        assert topics.entry(EntryKey("service-defaults", "db", "lab")) in watch.topics
        await write(server, "service-defaults", "lab/db", Protocol=protocol)
        assert merge(reader).proxy.upstreams[0].config == {"protocol": protocol}
    assert merge(stranger).proxy.upstreams[0].config is None
