"""The ports of Services declare the protocols of their services."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
import yaml

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import Agents, ApiConfig, ApiError, parse_address
from kubernetes_controller.client.objects import Metadata, Pod, Service
from kubernetes_controller.documents.offline import compile_offline
from kubernetes_controller.documents.protocols import OPAQUE_PORTS, ProtocolSync, declare_protocols
from kubernetes_controller.namespaces import Mirroring
from mesh.chains import protocol_of
from mesh.lookup import bind_lookup
from model.names import EntryKey
from model.structs.config_entries import DeclaredProtocols, PortConfig, ServiceConfigEntry
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.kubernetes_controller.gateways.synced_cluster import document
from tests.kubernetes_controller.harness import create_catalog_parts, create_context
from tests.kubernetes_controller.services.samples import proxy
from tests.support.process import Agent, dev_agent


def service(ports: str, name: str = "web", **annotations: str) -> Service:
    metadata = {"namespace": "prod", "name": name, "annotations": annotations}
    spec = {"selector": {"app": name}, "ports": yaml.safe_load(ports)}
    return msgspec.convert({"metadata": metadata, "spec": spec}, Service)


@pytest.mark.parametrize(
    ("port", "expected"),
    [
        ("name: http", "http"),
        ("name: http-web", "http"),
        ("name: http2-api", "http2"),
        ("name: grpc-api", "grpc"),
        ("name: grpc-web", "http"),
        ("name: tcp, appProtocol: kubernetes.io/h2c", "http2"),
        ("name: web, appProtocol: HTTP", "http"),
        ("name: http, appProtocol: https", None),
        ("name: https", None),
        ("name: httpd", None),
        ("name: http, protocol: UDP", None),
    ],
)
def test_app_protocol_comes_before_the_name(port: str, expected: str | None) -> None:
    assert declare_protocols(service(f"[{{{port}, port: 80}}]"), ()).get("Protocol") == expected


def test_opaque_ports_stay_tcp() -> None:
    ports = "[{name: http, port: 80, targetPort: 8080}, {name: grpc, port: 81}]"
    expected = {"Protocol": "tcp", "Ports": [{"Name": "grpc", "Protocol": "grpc"}]}
    pod = Pod(Metadata("web-1", labels={"app": "web"}, annotations={OPAQUE_PORTS: "8000-8100"}))
    assert declare_protocols(service(ports, **{OPAQUE_PORTS: "25, 80"}), ["grpc"]) == expected
    assert declare_protocols(service(ports), ["grpc"], "http") == expected
    assert declare_protocols(service(ports), ["grpc"], pods=[pod]) == expected
    assert declare_protocols(service(ports, "other"), ["grpc"], pods=[pod])["Protocol"] == "http"


def declare(cluster: SimulatedCluster, name: str, protocol: str, **ports: str) -> None:
    declared = DeclaredProtocols([PortConfig(*item) for item in ports.items()] or None, protocol)
    empty = ServiceConfigEntry(kind="service-defaults", name=name, namespace="prod")
    present = cluster.servers.entries.get(EntryKey("service-defaults", name, "prod"), empty)
    cluster.servers.store(msgspec.structs.replace(present, declared=declared))


async def test_routes_keep_the_declared_protocols_and_settings_replace_them() -> None:
    cluster = SimulatedCluster(is_mirrored=True)
    declare(cluster, "web", "http2", rpc="grpc", db="tcp")

    async def protocols() -> list[str]:
        await cluster.sync()
        return [
            protocol_of(bind_lookup(cluster.servers.entries.get), "web", port, "prod") for port in ("", "rpc", "db")
        ]

    cluster.apply("VirtualService", "prod/web", "{hosts: [web], http: [{route: [{destination: {host: web}}]}]}")
    assert await protocols() == ["http2", "grpc", "tcp"]
    declare(cluster, "web", "grpc", rpc="http", db="tcp")
    assert await protocols() == ["grpc", "http", "tcp"]
    cluster.delete("VirtualService", "prod/web")
    declare(cluster, "web", "tcp", rpc="http", db="tcp")
    assert await protocols() == ["tcp", "http", "tcp"]
    cluster.apply("ServiceDefaults", "prod/web", "protocol: http2")
    assert await protocols() == ["http2"] * 3


async def test_a_declaration_that_no_document_depends_on_causes_no_compilation() -> None:
    cluster = SimulatedCluster(is_mirrored=True)
    cluster.apply("ServiceDefaults", "prod/web", "protocol: http")
    await cluster.sync()
    for name, expected in (("other", False), ("web", True)):
        before = cluster.submissions
        declare(cluster, name, "grpc")
        await cluster.sync()
        assert (cluster.submissions > before) == expected


async def test_a_route_from_another_namespace_gives_way_to_a_new_declaration() -> None:
    cluster = SimulatedCluster(is_mirrored=True)
    declare(cluster, "api", "http")
    cluster.apply("ServiceSplitter", "team/web", "splits: [{weight: 100, service: api, namespace: prod}]")
    cluster.apply("ServiceDefaults", "team/web", "protocol: http")
    cluster.apply("ServiceDefaults", "prod/other", "protocol: http")
    for has_route in (True, False):
        await cluster.sync()
        assert (("service-splitter", "web", "team") in cluster.servers.entries) == has_route
        cluster.pinned.add("default/prod/api")


@pytest.fixture
def agent(tmp_path: Any) -> Iterator[Agent]:
    with dev_agent(tmp_path) as started:
        started.until(lambda: started.json("PUT", "/v1/namespace", {"Name": "prod"}))
        yield started


async def test_declarations_follow_the_services_and_leave_the_rest_of_an_entry(agent: Agent) -> None:
    client = AsyncApiClient(ApiConfig(Agents([parse_address(f"http://127.0.0.1:{agent.ports['http']}")])))
    warnings: list[str] = []

    class Events:
        async def warn(self, kind: str, version: str, about: Metadata, *rest: str, is_lasting: bool) -> None:
            warnings.append(about.name)

    def create_sync(cluster_id: str) -> ProtocolSync:
        context = create_context(None, client, Events(), cluster_id=cluster_id, mirroring=Mirroring(True))
        return ProtocolSync(context, *create_catalog_parts(context))

    here, there = map(create_sync, ("here", "there"))

    async def declared(web: Service | None) -> dict[str, Any]:
        here._service_changed(service("[]"), web)
        await here.sync("prod")
        await there.sync("prod")
        return {row["Name"]: row.get("Declared") for row in await client.get("/v1/config/service-defaults", ns="prod")}

    http, tcp = service("[{name: http, port: 80}]"), service("[{name: tcp, port: 80}]")
    assert await declared(http) == {}, "the namespace has no Pod in the mesh"
    for sync in (here, there):
        sync._mesh_services.update(("prod", "web"), proxy("web"))
    assert await declared(http) == {"web": {"Protocol": "http", "Source": "here"}}
    assert await declared(None) == {}
    await declared(http)
    await client.put("/v1/config", {"Kind": "service-defaults", "Name": "web", "MaxInboundConnections": 5}, ns="prod")
    await client.put("/v1/config", {"Kind": "service-router", "Name": "web"}, ns="prod")  # It needs the protocol.
    with pytest.raises(ApiError):
        await declared(tcp)
    assert (warnings, here.refused) == (["web"], {"default/prod/web"})
    await client.call("DELETE", "/v1/config/service-router/web", {"ns": "prod"})
    assert await declared(tcp) == {"web": None} and not here.refused
    await client.close()


async def test_in_place_of_another_mesh_default_needs_no_second_namespace(tmp_path: Any) -> None:
    web = service("[{name: grpc, port: 80}]")
    web = msgspec.structs.replace(web, metadata=Metadata("web", "default"))
    with dev_agent(tmp_path) as agent:
        agent.until(lambda: agent.json("PUT", "/v1/kv/ready", "yes"))
        client = AsyncApiClient(ApiConfig(Agents([parse_address(f"http://127.0.0.1:{agent.ports['http']}")])))
        for replaces, expected in (((), []), (("istio",), ["grpc"])):
            context = create_context(None, client, replaces=replaces, mirroring=Mirroring(True))
            sync = ProtocolSync(context, *create_catalog_parts(context))
            sync._service_changed(None, web)
            sync._mesh_services.update(("default", "web"), proxy("web"))
            await sync.sync("default")
            assert [row["Declared"]["Protocol"] for row in await client.get("/v1/config/service-defaults")] == expected
        await client.close()


def test_http_routes_leave_a_port_alone_that_is_declared_as_tcp() -> None:
    routes = document("VirtualService", "web", "{hosts: [web], http: [{route: [{destination: {host: web}}]}]}")
    for name, is_routed in (("https", False), ("web", True)):
        found = compile_offline(
            [document("Service", "web", f"{{selector: {{a: b}}, ports: [{{name: {name}, port: 443}}]}}"), routes]
        )
        assert (("service-router", "web", "shop") in found.entries, not found.problems) == (is_routed, is_routed)
