"""`EnvoyExtensions` in real Envoys."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

import grpc
from envoy.config.endpoint.v3 import endpoint_pb2
from envoy.service.discovery.v3 import discovery_pb2
from google.protobuf import json_format
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2

from mesh.envoy.resource import ENDPOINTS
from tests.mesh.envoy.apps import HttpApp, TcpApp, ask, envoy_binary, greet
from tests.mesh.envoy.stand import Stand
from tests.support.netns import ports_of_its_own
from tests.support.process import free_ports

pytestmark = pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")


def extension(name: str, required: bool = True, **arguments: Any) -> dict[str, Any]:
    return {
        "Name": name if name.startswith("lictor/") else f"builtin/{name}",
        "Required": required,
        "Arguments": arguments,
    }


async def start(stand: Stand) -> int:
    """A client that calls web; returns its port for that."""
    (to_web,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    return to_web


async def test_scripts_know_the_caller(stand: Stand) -> None:
    script = """
        function envoy_on_request(request)
          local caller = request:streamInfo():dynamicMetadata():get("consul")
          request:headers():add("x-caller", caller["service"] .. "@" .. caller["datacenter"])
        end"""
    lua = extension("lua", Listener="inbound", Script=script)
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[lua])
    to_web = await start(stand)
    found = await stand.until(lambda: ask(to_web), lambda one: one.status == 200)
    assert found.headers["x-caller"] == "client@dc1"
    assert not stand.plane.refused


async def test_an_external_service_authorizes_incoming_requests(stand: Stand) -> None:
    judge = HttpApp("judge")
    stand.apps["judge"] = judge
    target = {"URI": f"127.0.0.1:{judge.port}", "Timeout": "2s"}
    asked = extension("ext-authz", Config={"HttpService": {"Target": target, "PathPrefix": "/check"}})
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[asked])
    to_web = await start(stand)
    await stand.until(lambda: ask(to_web, "/x"), lambda one: one.status == 200)
    judge.status, judge.requests = 403, 0
    assert (ask(to_web, "/x").status, judge.requests) == (403, 1)
    assert not stand.plane.refused


async def test_an_external_service_authorizes_outgoing_requests(stand: Stand) -> None:
    authorizer = HttpApp("authorizer")
    stand.apps["authorizer"] = authorizer
    config = {"HttpService": {"Target": {"URI": f"127.0.0.1:{authorizer.port}"}}}
    outbound = extension("ext-authz", ListenerType="outbound", Config=config)
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await stand.write(Kind="service-defaults", Name="client", EnvoyExtensions=[outbound])
    to_web = await start(stand)
    await stand.until(lambda: ask(to_web, "/x"), lambda answer: answer.status == 200)
    authorizer.status, authorizer.requests = 403, 0
    assert (ask(to_web, "/x").status, authorizer.requests) == (403, 1)
    assert not stand.plane.refused


class Collector:
    """An OpenTelemetry collector for logs; `received` has (name of the log, resource, body, attributes)."""

    def __init__(self) -> None:
        self.received: list[tuple[str, dict[str, Any], str, dict[str, str]]] = []
        self._server = grpc.server(ThreadPoolExecutor(2))
        handler = grpc.unary_unary_rpc_method_handler(
            self._export,
            request_deserializer=logs_service_pb2.ExportLogsServiceRequest.FromString,
            response_serializer=logs_service_pb2.ExportLogsServiceResponse.SerializeToString,
        )
        service = "opentelemetry.proto.collector.logs.v1.LogsService"
        self._server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, {"Export": handler}),))
        self.port = self._server.add_insecure_port("127.0.0.1:0")
        self._server.start()

    def _export(self, request: Any, context: Any) -> Any:
        for resource_logs in request.resource_logs:
            resource = {item.key: json_format.MessageToDict(item.value) for item in resource_logs.resource.attributes}
            for scope in resource_logs.instrumentation_library_logs:  # Since renamed to `scope_logs`.
                for record in scope.logs:
                    attributes = {item.key: item.value.string_value for item in record.attributes}
                    name = resource["log_name"]["stringValue"]
                    self.received.append((name, resource, record.body.string_value, attributes))
        return logs_service_pb2.ExportLogsServiceResponse()

    def stop(self) -> None:
        self._server.stop(None)


async def test_a_collector_gets_access_logs_of_both_directions(stand: Stand) -> None:
    collector = Collector()
    config = {
        "GrpcService": {"Target": {"URI": f"localhost:{collector.port}"}},
        "BufferSizeBytes": 0,
        "BufferFlushInterval": "100ms",
        "RetryPolicy": {"NumRetries": 2},
        "Body": "%REQ(:PATH)%",
        "Attributes": {"status": "%RESPONSE_CODE%", "level": 3, "flag": True},
        "ResourceAttributes": {"shard": 7, "tags": ["a", "b"]},
    }
    inbound = extension("otel-access-logging", ProxyType="connect-proxy", Config=config)
    outbound = extension("otel-access-logging", ListenerType="outbound", Config={**config, "LogName": "calls"})
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[inbound])
    await stand.write(Kind="service-defaults", Name="client", EnvoyExtensions=[outbound])
    try:
        to_web = await start(stand)
        await stand.until(lambda: ask(to_web, "/logged").status, lambda status: status == 200)
        await stand.until(lambda: {line[0] for line in collector.received}, lambda names: len(names) == 2)
    finally:
        collector.stop()
    assert not stand.plane.refused
    lines = {name: line for name, *line in collector.received if line[2]["status"] == "200"}
    assert lines.keys() == {"inbound", "calls"}
    for resource, body, attributes in lines.values():
        assert (body, attributes) == ("/logged", {"status": "200", "level": "3", "flag": "true"})
        assert resource["shard"] == {"intValue": "7"} and len(resource["tags"]["arrayValue"]["values"]) == 2


async def test_a_collector_gets_access_logs_of_tcp_connections(stand: Stand) -> None:
    collector = Collector()
    config = {"GrpcService": {"Target": {"URI": f"127.0.0.1:{collector.port}"}}, "Body": "%BYTES_SENT%"}
    await stand.write(
        Kind="service-defaults", Name="db", EnvoyExtensions=[extension("otel-access-logging", Config=config)]
    )
    (to_db,) = free_ports(1)
    try:
        await stand.add("db", TcpApp("db"))
        await stand.add("client", Upstreams=[{"DestinationName": "db", "LocalBindPort": to_db}])
        await stand.until(lambda: greet(to_db), lambda greeting: greeting == "db echo")
        await stand.until(lambda: [line[2] for line in collector.received], lambda sizes: "8" in sizes)
    finally:
        collector.stop()


async def test_property_overrides_patch_single_fields(stand: Stand) -> None:
    def patch(kind: str, direction: str, path: str, value: Any) -> dict[str, Any]:
        return {
            "ResourceFilter": {"ResourceType": kind, "TrafficDirection": direction},
            "Op": "add",
            "Path": path,
            "Value": value,
        }

    patches = [
        patch("route", "outbound", "/request_headers_to_remove", ["x-gone"]),
        patch("cluster", "outbound", "/circuit_breakers/per_host_thresholds", []),
        patch("listener", "inbound", "/per_connection_buffer_limit_bytes", 65536),
        patch("cluster-load-assignment", "outbound", "/policy/overprovisioning_factor", 200),
    ]
    overrides = extension("property-override", Patches=patches)
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"}, EnvoyExtensions=[overrides])
    to_web = await start(stand)
    found = await stand.until(lambda: ask(to_web, x_gone="1", x_there="1"), lambda one: one.status == 200)
    assert "x-gone" not in found.headers and "x-there" in found.headers
    (endpoints,) = stand.plane.resources["client-sidecar-proxy"][ENDPOINTS].values()
    assignment = endpoint_pb2.ClusterLoadAssignment()
    assert discovery_pb2.Resource.FromString(endpoints.encoded).resource.Unpack(assignment)
    assert assignment.policy.overprovisioning_factor.value == 200 and assignment.endpoints
    assert not stand.plane.refused


async def test_a_failing_extension_is_skipped_unless_it_is_required(
    stand: Stand, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Written by a server without the extra `envoy`, which does not know its fields.
    monkeypatch.setattr("server.endpoints.mesh.config_entries._find_override_problems", lambda _: [])
    unknown = {
        "ResourceFilter": {"ResourceType": "listener", "TrafficDirection": "inbound"},
        "Op": "add",
        "Path": "/x",
        "Value": 1,
    }
    lax = extension("property-override", False, Patches=[unknown])
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[lax])
    to_web = await start(stand)
    await stand.until(lambda: ask(to_web), lambda one: one.status == 200)
    strict = extension("property-override", True, Patches=[unknown])
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[strict])
    await stand.push()
    await stand.until(lambda: ask(to_web), lambda one: one.status == 503)


def wasm_module() -> bytes:
    """A minimal plugin: its ABI version, memory, and an allocator."""

    def section(number: int, *items: bytes) -> bytes:
        body = bytes((len(items),)) + b"".join(items)
        return bytes((number, len(body))) + body

    def export(name: bytes, kind: int, index: int) -> bytes:
        return bytes((len(name),)) + name + bytes((kind, index))

    exports = [export(b"memory", 2, 0), export(b"proxy_abi_version_0_2_0", 0, 0)]
    exports += [export(b"_initialize", 0, 0), export(b"malloc", 0, 1)]
    parts = [section(1, b"\x60\0\0", b"\x60\1\x7f\1\x7f"), section(3, b"\0", b"\1"), section(5, b"\0\1")]
    parts += [section(7, *exports), section(10, b"\2\0\x0b", b"\4\0\x41\0\x0b")]
    return b"\0asm\1\0\0\0" + b"".join(parts)


async def test_wasm_plugins_are_accepted_by_envoy(stand: Stand) -> None:
    file = stand.folder / "plugin.wasm"
    file.write_bytes(wasm_module())
    vm = {"Code": {"Local": {"Filename": str(file)}}, "Configuration": "x"}
    plugin = extension("wasm", Protocol="http", ListenerType="inbound", PluginConfig={"Name": "p", "VmConfig": vm})
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[plugin])
    to_web = await start(stand)
    await stand.until(lambda: ask(to_web), lambda one: one.status == 200)
    assert not stand.plane.refused


@pytest.fixture
def without_network():
    """Envoy would dial AWS, and ask the metadata service for credentials."""
    with ports_of_its_own():
        yield


@pytest.mark.usefixtures("without_network")
async def test_lambda_upstreams_are_accepted_by_envoy(stand: Stand) -> None:
    function = extension("aws/lambda", ARN="arn:aws:lambda:eu-west-1:111111111111:function:f")
    await stand.write(Kind="service-defaults", Name="f", Protocol="http", EnvoyExtensions=[function])
    (port,) = free_ports(1)
    await stand.add("client", Upstreams=[{"DestinationName": "f", "LocalBindPort": port}])
    found = await stand.until(lambda: ask(port), lambda one: one.status not in (0, 404))
    assert found.status in (403, 503), "nobody has credentials for it here, nor a way to it"
    assert not stand.plane.refused


async def test_faults_limits_and_mirrors_take_effect(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    extensions = [
        extension("lictor/fault", Status=418, Header={"Name": "x-fault"}),
        extension("lictor/mirror", Service="next"),
        extension("lictor/retry-budget", Interval="10s"),
        extension("lictor/slow-start", Window="1s"),
        extension("lictor/sticky", Cookie="instance"),
        extension("lictor/limits", MaxConnections=100, MaxPendingRequests=50),
        extension("lictor/ejection", Failures=500, Interval="1s", Time="10s", MaxPercent=50),
        extension("lictor/cors", Origins=["https://shop.example", "/https://.*[.]test/"], Methods=["GET"], MaxAge="1h"),
    ]
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=extensions)
    following = HttpApp("next")
    await stand.add("next", following)
    to_web = await start(stand)
    found = await stand.until(lambda: ask(to_web), lambda one: one.status == 200)
    assert found.sender == "web" and found.got["set-cookie"].startswith("instance=")
    await stand.until(lambda: ask(to_web) and following.requests, lambda count: count > 0)
    assert ask(to_web, x_fault="yes").status == 418
    for origin, allowed in (("https://shop.example", True), ("https://a.test", True), ("https://evil.example", False)):
        answer = ask(to_web, origin=origin)
        assert (answer.got.get("access-control-allow-origin") == origin) is allowed
    limit = extension("lictor/rate-limit", Requests=1, Per="60s")
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=[limit])
    await stand.push()
    await stand.until(lambda: ask(to_web), lambda one: one.status == 429)
    assert not stand.plane.refused
