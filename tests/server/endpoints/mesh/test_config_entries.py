"""Writing configuration entries: those that conflict with existing ones are rejected."""

import asyncio
from typing import Any

import msgspec
import pytest

from mesh.entries import graph
from model.budget import BudgetExceeded, run_within_budget
from model.commands import CommandType, encode_command
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.structs.catalog import NodeService
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import ConfigEntryListAllRequest, ConfigEntryQuery, ConfigEntryRequest
from model.structs.intentions import IntentionMatchEntry, IntentionQueryCheck, IntentionQueryMatch
from server.query.context import ServerMember
from server.query.registry import READS
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import delete, entry, put, refused


@pytest.fixture
def server() -> FakeServer:
    return FakeServer()


def ingress(service: dict[str, Any], **listener: Any) -> dict[str, Any]:
    """An ingress gateway with one listener."""
    return {
        "Kind": "ingress-gateway",
        "Listeners": [{"Port": 80, "Protocol": "http", "Services": [service], **listener}],
    }


HTTP_LISTENER = {"Name": "a", "Port": 80, "Protocol": "http", "Hostname": "a.example"}
RETRY = {"RetryFilter": {"NumRetries": 2}}


def remote_keys(uri: str = "https://login.example/keys", **cluster: Any) -> dict[str, Any]:
    """The keys of a jwt-provider, which proxies fetch."""
    return {"JSONWebKeySet": {"Remote": {"URI": uri, "JWKSCluster": cluster}}}


@pytest.mark.parametrize(
    "entry",
    [
        {"Kind": "terminating-gateway", "Services": [{"Name": "a", "SNI": "a.example"}]},
        {
            "Kind": "http-route",
            "Rules": [{"Services": [{"Name": "a"}, {"Name": "b", "Filters": {"URLRewrite": {"Path": "/b"}}}]}],
        },
        {"Kind": "jwt-provider", **remote_keys(TLSCertificates={"CaCertificateProviderInstance": {}})},
        {"Kind": "proxy-defaults", "Name": "global", "FailoverPolicy": {"Regions": ["eu"]}},
        {"Kind": "service-defaults", "LocalRequestTimeoutMs": 7 * 24 * 3600_000},
    ],
    ids=lambda entry: entry["Kind"],
)
async def test_what_works_in_consul_is_not_refused(server: FakeServer, entry: dict[str, Any]) -> None:
    await put(server, **{"Name": "a", **entry})


async def test_a_chain_that_others_need_cannot_be_broken(server: FakeServer) -> None:
    for name in ("web", "a"):
        await put(server, Kind="service-defaults", Name=name, Protocol="HTTP")
    await put(server, Kind="service-splitter", Name="web", Splits=[{"Weight": 50}, {"Weight": 50, "Service": "a"}])
    assert "inconsistent protocols" in await refused(put(server, Kind="service-defaults", Name="a", Protocol="grpc"))
    assert "inconsistent protocols" in await refused(delete(server, "service-defaults", "a"))
    found = await server.call("ConfigEntry.Get", kind="service-defaults", name="a")
    assert found.entry.protocol == "http", "a refused change leaves nothing behind"
    await delete(server, "service-splitter", "web")
    assert (await delete(server, "service-defaults", "a")).deleted


async def test_named_ports_need_the_same_protocol_along_a_chain(server: FakeServer) -> None:
    grpc = [{"Name": "admin", "Protocol": "GRPC"}]
    await put(server, Kind="service-defaults", Name="web", Protocol="http", Ports=grpc)
    await put(server, Kind="service-defaults", Name="canary", Protocol="http")
    splitter = {
        "Kind": "service-splitter",
        "Name": "web",
        "Splits": [{"Weight": 9}, {"Weight": 91, "Service": "canary"}],
    }
    assert await refused(put(server, **splitter)) == (
        'Ports of service-defaults "web": port "admin" has protocol "grpc", but discovery chain "web" uses '
        'inconsistent protocols; service "canary" has "http" which is not "grpc"'
    )
    await put(server, Kind="service-defaults", Name="canary", Protocol="http", Ports=grpc)
    await put(server, **splitter)
    assert "inconsistent" in await refused(put(server, Kind="service-defaults", Name="canary", Protocol="http"))


async def test_permissions_need_a_port_with_an_l7_protocol(server: FakeServer) -> None:
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    intentions = {"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "a", "Permissions": permissions}]}
    assert "incompatible with L7 intentions" in await refused(put(server, **intentions))
    await put(server, Kind="service-defaults", Name="web", Ports=[{"Name": "admin", "Protocol": "http"}])
    await put(server, **intentions)
    assert "incompatible with L7" in await refused(put(server, Kind="service-defaults", Name="web"))


async def test_cycles_are_rejected(server: FakeServer) -> None:
    await put(server, Kind="service-resolver", Name="a", Redirect={"Service": "b"})
    text = await refused(put(server, Kind="service-resolver", Name="b", Redirect={"Service": "a"}))
    assert text.startswith("detected circular resolver redirect: [b.default.default.dc1 -> a.default")


async def test_ingress_listeners_speak_the_protocol_of_their_services(server: FakeServer) -> None:
    await put(server, Kind="service-defaults", Name="web", Protocol="http")
    listeners = [{"Port": 80, "Protocol": "http", "Services": [{"Name": "web"}]}]
    await put(server, Kind="ingress-gateway", Name="g", Listeners=listeners)
    text = 'service "web" has protocol "tcp", which does not match defined listener protocol "http"'
    assert await refused(delete(server, "service-defaults", "web")) == text
    assert "already exists" in await refused(put(server, Kind="terminating-gateway", Name="g"))


async def test_overrides_name_fields_that_envoy_has(server: FakeServer) -> None:
    pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

    def entry(path: str, value: Any) -> dict[str, Any]:
        wanted = {"ResourceType": "cluster", "TrafficDirection": "outbound"}
        patch = {"ResourceFilter": wanted, "Op": "add", "Path": path, "Value": value}
        extension = {"Name": "builtin/property-override", "Arguments": {"Patches": [patch]}}
        return {"Kind": "service-defaults", "Name": "web", "EnvoyExtensions": [extension]}

    assert 'no field "no_such"' in await refused(put(server, **entry("/no_such", 1)))
    assert "invalid Patches[0]" in await refused(put(server, **entry("/name", 1)))
    await put(server, **entry("/name", "x"))


async def test_entry_names_are_validated(server: FakeServer) -> None:
    assert await refused(put(server, Kind="service-defaults")) == "Name is required"
    wrong = 'invalid name ("other"), only "global" is supported'
    assert await refused(put(server, Kind="proxy-defaults", Name="other")) == wrong
    assert await refused(delete(server, "proxy-defaults", "other")) == wrong
    await put(server, Kind="proxy-defaults")
    assert (await server.call("ConfigEntry.Get", kind="proxy-defaults", name="global")).entry is not None


async def test_splits_may_share_a_destination_with_different_headers(server: FakeServer) -> None:
    await put(server, Kind="service-defaults", Name="web", Protocol="http")
    marked = {"Weight": 10, "RequestHeaders": {"Set": {"x-canary": "yes"}}}
    await put(server, Kind="service-splitter", Name="web", Splits=[{"Weight": 90}, marked])


def route_to(**destination: Any) -> dict[str, Any]:
    return {"Kind": "service-router", "Routes": [{"Destination": destination}]}


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        ({"Kind": "service-resolver", "Subsets": {"UP": {}}}, 'Subset "UP" is invalid: must be 63 characters'),
        ({"Kind": "service-resolver", "Redirect": {}}, "Redirect is empty"),
        ({"Kind": "service-resolver", "LoadBalancer": {"Policy": "coin"}}, 'Bad LoadBalancer policy: "coin"'),
        (
            {"Kind": "service-resolver", "Subsets": {"a": {"LoadBalancer": {"Policy": "coin"}}}},
            'Subset "a": Bad LoadBalancer policy: "coin"',
        ),
        ({"Kind": "service-resolver", "ConnectTimeout": "-1s"}, "Bad ConnectTimeout '-1s', must be >= 0"),
        (
            {"Kind": "mesh", "TLS": {"Incoming": {"ECDHCurves": ["x"]}}},
            "error in incoming TLS configuration: ECDHCurves",
        ),
        (
            {"Kind": "mesh", "TLS": {"Outgoing": {"ECDHCurves": ["P-256"], "TLSMinVersion": "TLSv1_1"}}},
            "error in outgoing TLS configuration: ECDHCurves needs a TLSMinVersion of at least TLSv1_2",
        ),
        (
            {"Kind": "mesh", "HTTP": {"Incoming": {"RequestNormalization": {"HeadersWithUnderscoresAction": "NO"}}}},
            'HTTP.Incoming.RequestNormalization.HeadersWithUnderscoresAction "NO" is not one of ALLOW',
        ),
        ({"Kind": "service-splitter", "Splits": []}, "no splits configured"),
        ({"Kind": "service-splitter", "Splits": [{"Weight": 50}, {"Weight": 50}]}, "split destination occurs more"),
        ({"Kind": "service-splitter", "Splits": [{"Weight": 90}]}, "the sum of all split weights must be 100, not 90."),
        ({"Kind": "service-splitter", "Splits": [{"Weight": 150}, {"Weight": -50}]}, "all weights must be"),
        (
            {"Kind": "service-router", "Routes": [{"Match": {"HTTP": {"PathExact": "a"}}}]},
            "Route[0] PathExact doesn't start with '/': \"a\"",
        ),
        (
            {"Kind": "service-router", "Routes": [{"Match": {"HTTP": {"Methods": ["GET", "get"]}}}]},
            'Route[0] Methods contains "GET" more than once',
        ),
        (route_to(Service="a", Redirect={"Host": "b"}), "Route[0] cannot route to a service and have a Redirect"),
        (route_to(Redirect={"Status": 200}), "Route[0] Redirect, Status must be one of 301, 302"),
        (route_to(Redirect={"Path": "/b"}), "Route[0] cannot make use of Redirect.Path without Whole"),
        (route_to(DirectResponse={"Status": 99}), "Route[0] DirectResponse, Status must be from 200 to 599, not 99"),
        (route_to(DirectResponse={"Status": 200, "Body": "x" * 4097}), "Route[0] DirectResponse, Body must have at"),
        (route_to(PathRewrite="a"), "Route[0] PathRewrite doesn't start with '/'"),
        (route_to(PathRewrite="/a\n"), "Route[0] PathRewrite must not have line breaks"),
        (route_to(Redirect={"Path": ".evil.example", "Whole": True}), "Route[0] Redirect, Path doesn't start with '/'"),
        (
            {"Kind": "service-splitter", "Splits": [{"Weight": 100, "ResponseHeaders": {"Add": {"a": "b\r\nc: d"}}}]},
            'split destination "x": ResponseHeaders, the value of "a" must not have line breaks',
        ),
        (
            ingress({"Name": "w", "RequestHeaders": {"Remove": ["a\n"]}}, Protocol="http"),
            'RequestHeaders, names must not have line breaks (service "w" on',
        ),
        (
            {
                "Kind": "http-route",
                "Rules": [{"Services": [{"Name": "a", "Filters": {"Headers": [{"Remove": ["a\n"]}]}}]}],
            },
            "Rule[0], Services, Filters.Headers[0], names must not have line breaks",
        ),
        (
            {"Kind": "http-route", "Rules": [{"Filters": {"URLRewrite": {"Path": "/a\n"}}}]},
            "Rule[0], URLRewrite, Path must not have line breaks",
        ),
        (route_to(HostRewrite="a b"), 'Route[0] HostRewrite, host "a b" must be a valid DNS hostname'),
        (route_to(Mirrors=[{"Name": "a", "Percent": 101}]), "Route[0] Mirrors, Percent must be from 0 to 100"),
        (
            {"Kind": "service-router", "Routes": [{"Destination": {"PerTryTimeout": "1s"}}]},
            "Route[0] cannot make use of PerTryTimeout without NumRetries or a condition",
        ),
        (
            {"Kind": "http-route", "Rules": [{"Filters": {"RetryFilter": {"RetryOn": ["always"]}}}]},
            'Rule[0], RetryFilter contains an invalid retry condition: "always"',
        ),
        ({"Kind": "ingress-gateway", "Listeners": [{"Port": 80, "Protocol": "udp"}]}, "protocol must be 'tcp'"),
        ({"Kind": "terminating-gateway", "Services": [{"Name": "a", "CertFile": "c"}]}, 'Service "a" must have'),
        ({"Kind": "service-defaults", "Destination": {"Addresses": ["a"], "Port": 70000}}, "Invalid Port number"),
        (
            {"Kind": "service-defaults", "Ports": [{"Name": "a", "Protocol": "htpp"}]},
            'Ports[0].Protocol "htpp" is not one of tcp, http, http2, grpc',
        ),
        (
            {
                "Kind": "service-defaults",
                "UpstreamConfig": {"Overrides": [{"Name": "a", "Limits": {"MaxConnections": -1}}]},
            },
            "error in upstream override for a: max connections cannot be negative",
        ),
        (
            {"Kind": "service-defaults", "TransparentProxy": {"OutboundListenerPort": -7}},
            "TransparentProxy.OutboundListenerPort -7 is not from 1 to 65535",
        ),
        (
            {"Kind": "service-defaults", "Expose": {"Paths": [{"Path": "/a", "ListenerPort": -1}]}},
            "expose.paths: invalid listener port: -1",
        ),
        (
            {
                "Kind": "service-resolver",
                "LoadBalancer": {"Policy": "ring_hash", "RingHashConfig": {"MinimumRingSize": 9, "MaximumRingSize": 5}},
            },
            "Bad LoadBalancer configuration. RingHashConfig has a MinimumRingSize of 9 and a MaximumRingSize of 5",
        ),
        (
            {"Kind": "service-router", "Routes": [{"Destination": {"NumRetries": 1, "PerTryTimeout": "-1s"}}]},
            "Route[0] Bad PerTryTimeout '-1s', must be >= 0",
        ),
        (
            {"Kind": "service-resolver", "Failover": {"*": {"Service": "b", "Policy": {"Mode": "random"}}}},
            """Bad Failover["*"]: Failover-policy mode must be one of '', 'sequential', or 'order-by-locality'""",
        ),
        (
            {"Kind": "api-gateway", "Listeners": [HTTP_LISTENER, {"Name": "b", "Port": 80, "Protocol": "tcp"}]},
            'listeners "a" and "b" cannot be merged',
        ),
        (
            {"Kind": "http-route", "Rules": [{"Services": [{"Name": "a"}, {"Name": "b", "Filters": RETRY}]}]},
            'Rule[0], Services, "b" has a RetryFilter, which has an effect only in the Filters of the rule',
        ),
        (
            {"Kind": "jwt-provider", **remote_keys("/keys")},
            "Remote JWKS URI is invalid: /keys is not an address",
        ),
        (
            {"Kind": "service-resolver", "PrioritizeByLocality": {"Mode": "first"}},
            "Prioritize-by-locality mode must be one of '', 'none', or 'failover'",
        ),
        (
            {"Kind": "service-resolver", "Failover": {"*": {"Service": "b", "Policy": {"Regions": ["eu"]}}}},
            """Bad Failover["*"]: Failover-policy regions have no effect without the mode""",
        ),
        (
            {"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3", "TLSMaxVersion": "TLSv1_2"}}},
            "error in incoming TLS configuration: configuring max version TLSv1_2 less than the configured min version",
        ),
        (
            {"Kind": "mesh", "TLS": {"Outgoing": {"CipherSuites": ["AES128-SHA"]}}},
            "error in outgoing TLS configuration: no matching Envoy TLS cipher suite found for AES128-SHA",
        ),
        (
            {
                "Kind": "api-gateway",
                "Listeners": [{"Name": "a", "Port": 1, "Protocol": "tcp", "TLS": {"MinVersion": "1"}}],
            },
            "no matching TLS version found for 1, please specify one of",
        ),
        (
            ingress({"Name": "w", "TLS": {"SDS": {"CertResource": "x"}}}),
            "A service specifying TLS.SDS.CertResource must have at least one item in Hosts",
        ),
        (
            ingress({"Name": "w"}, TLS={"SDS": {"ClusterName": "x"}}),
            "TLS.SDS.CertResource is required if ClusterName is set for listener (listener on port 80)",
        ),
        (
            ingress({"Name": "w", "RequestHeaders": {"Add": {"a": "b"}}}, Protocol="tcp"),
            'request headers only valid for http, http2 and grpc protocols (service "w" on listener on port 80)',
        ),
        ({"Kind": "exported-services", "Services": [{"Name": "a"}]}, "Services[0]: must have at least one consumer"),
        ({"Kind": "service-defaults", "Name": "*"}, "service-defaults name must be the name of a service"),
        (
            {"Kind": "service-defaults", "Destination": {"Addresses": ["a.b"], "Port": 1}, "UpstreamConfig": {}},
            "UpstreamConfig and Destination are mutually exclusive",
        ),
        ({"Kind": "api-gateway"}, "api gateway must have at least one listener"),
        (
            {"Kind": "service-router", "Routes": [{"Match": {"HTTP": {"Header": [{"Name": "x"}]}}}]},
            "Route[0] Header[0] should only contain one of",
        ),
        (
            {"Kind": "service-router", "Routes": [{"Match": {"HTTP": {"QueryParam": [{"Name": "x"}]}}}]},
            "Route[0] QueryParam[0] should only contain one of",
        ),
    ],
)
async def test_invalid_entries_are_rejected(server: FakeServer, raw: dict[str, Any], text: str) -> None:
    name = {"mesh": {}, "exported-services": {"Name": "default"}}.get(raw["Kind"], {"Name": "x"})
    assert (await refused(put(server, **name | raw))).startswith(text)


@pytest.mark.parametrize(
    "raw",
    [
        {"Kind": "service-defaults", "MaxInboundConnections": -1},
        {
            "Kind": "service-defaults",
            "Expose": {"Paths": [{"Path": path, "ListenerPort": 9, "Protocol": "GRPC"} for path in ("/a", "/b")]},
        },
        {"Kind": "service-resolver", "LoadBalancer": {"Policy": "ring_hash", "RingHashConfig": {"MaximumRingSize": 5}}},
        {"Kind": "service-router", "Routes": [{"Destination": {"RequestTimeout": "-1s", "IdleTimeout": "-1s"}}]},
        {"Kind": "service-resolver", "RequestTimeout": "-1s"},
        route_to(RequestHeaders={"Set": {"Host": "a"}}),
        ingress({"Name": "x", "MaxConnections": -1, "TLS": {"SDS": {"ClusterName": "c"}}}),
    ],
)
async def test_odd_entries_that_consul_accepts_are_accepted(server: FakeServer, raw: dict[str, Any]) -> None:
    """A server does not start if an entry in its configuration files is rejected."""
    await put(server, Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await put(server, **{"Name": "x", **raw})


async def test_entries_are_stored_normalized(server: FakeServer) -> None:
    await put(server, Kind="service-defaults", Name="web", Protocol="http")
    await put(server, Kind="service-router", Name="web", Routes=[{"Match": {"HTTP": {"Methods": ["get"]}}}])
    router = (await server.call("ConfigEntry.Get", kind="service-router", name="web")).entry
    assert router.routes[0].match.http.methods == ["GET"]


@pytest.mark.parametrize("row", [{"Kind": "service-defaults", "Name": "a"}, {"Kind": "mesh"}])
async def test_repeating_a_cas_delete_is_not_an_error(server: FakeServer, row: dict[str, Any]) -> None:
    await put(server, **row)
    stored = server.store.config_entries.get(row["Kind"], row.get("Name", "mesh"))[0]

    async def removed(index: int) -> bool:
        given = msgspec.structs.replace(entry(**row), modify_index=index)
        return (await server.call("ConfigEntry.Delete", op="delete-cas", entry=given)).deleted

    assert [await removed(one) for one in (1, stored.modify_index, stored.modify_index)] == [False, True, True]
    assert (await server.call("ConfigEntry.List", kind="sameness-group")).entries == []


async def test_writing_the_same_again_changes_no_index(server: FakeServer) -> None:
    for _ in range(2):
        await put(server, Kind="service-defaults", Name="web", Protocol="http")
    found = (await server.call("ConfigEntry.Get", kind="service-defaults", name="web")).entry
    assert found.modify_index == found.create_index
    await put(server, Kind="service-defaults", Name="web", Protocol="tcp")
    found = (await server.call("ConfigEntry.Get", kind="service-defaults", name="web")).entry
    assert found.modify_index > found.create_index


async def test_permissive_mode_must_be_allowed_by_the_mesh_entry(server: FakeServer) -> None:
    permissive = {"Kind": "service-defaults", "Name": "web", "MutualTLSMode": "permissive"}
    text = "cannot set MutualTLSMode=permissive because AllowEnablingPermissiveMutualTLS=false in the mesh config entry"
    assert await refused(put(server, **permissive)) == text
    await put(server, Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    await put(server, **permissive)
    await put(server, Kind="mesh")
    await put(server, **permissive, Protocol="http")  # It was already permissive.
    assert await refused(put(server, Kind="proxy-defaults", Name="global", MutualTLSMode="permissive")) == text
    assert await refused(put(server, Kind="service-defaults", Name="a", MutualTLSMode="x")) == (
        'Invalid MutualTLSMode "x". Must be one of "", "strict", or "permissive".'
    )


async def test_entries_of_services_are_filtered(server: FakeServer) -> None:
    for name, protocol in (("web", "http"), ("db", "tcp")):
        await put(server, Kind="service-defaults", Name=name, Protocol=protocol)
    found = await server.call("ConfigEntry.List", kind="service-defaults", filter="Protocol == http")
    assert [one.name for one in found.entries] == ["web"]
    for call, kind in (("ConfigEntry.List", {"kind": "mesh"}), ("ConfigEntry.ListAll", {})):
        text = await refused(server.call(call, **kind, filter="Name == web"))
        assert text == f"filtering not supported for config entry kind={kind.get('kind', '')}"


async def test_proxy_defaults_affect_chains_only_if_the_protocol_changes(
    server: FakeServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(3):
        await put(server, Kind="service-resolver", Name=f"web{number}", ConnectTimeout="3s")
    compiled: list[str] = []
    real = graph.compile_chain
    monkeypatch.setattr(
        graph,
        "compile_chain",
        lambda service, *rest, **more: compiled.append(service.name) or real(service, *rest, **more),
    )
    await put(server, Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    assert len(compiled) == 3
    await put(server, Kind="proxy-defaults", Name="global", Config={"protocol": "http", "local_connect_timeout_ms": 9})
    assert len(compiled) == 3, "a mesh has thousands"
    await delete(server, "proxy-defaults", "global")
    assert len(compiled) == 6


async def test_an_invalid_intention_blocks_proxy_defaults_as_on_older_servers(
    server: FakeServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    await put(server, Kind="service-defaults", Name="new", Protocol="http")
    await put(server, Kind="service-resolver", Name="old", Redirect={"Service": "new"})
    permission = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
    await put(server, Kind="service-intentions", Name="old", Sources=[{"Name": "a", "Permissions": [permission]}])
    assert "incompatible with L7 intentions" in await refused(delete(server, "service-defaults", "new"))
    with monkeypatch.context() as patch:  # Releases before 0.9 allowed it.
        patch.setattr("mesh.entries.graph._has_valid_intentions", lambda lookup, service: False)
        await delete(server, "service-defaults", "new")
    await put(server, Kind="service-defaults", Name="new", MaxInboundConnections=9)
    for wanted in ({}, {"local_connect_timeout_ms": 9}):
        text = await refused(put(server, Kind="proxy-defaults", Name="global", Config=wanted))
        assert "incompatible with L7 intentions permissions" in text


async def test_concurrently_written_entries_do_not_conflict(server: FakeServer) -> None:
    await put(server, Kind="service-defaults", Name="web", Protocol="http")
    router = {"Kind": "service-router", "Name": "web", "Routes": [{"Destination": {"Service": "web"}}]}
    for _ in range(10):
        plain = put(server, Kind="service-defaults", Name="web", Protocol="tcp")
        outcomes = await asyncio.gather(put(server, **router), plain, return_exceptions=True)
        assert sum(isinstance(one, RpcError) for one in outcomes) == 1
        await delete(server, "service-router", "web")
        await put(server, Kind="service-defaults", Name="web", Protocol="http")


async def test_an_entry_is_revalidated_if_other_writes_came_first(
    server: FakeServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As when another server led for a moment, whose writes are applied only now."""
    await put(server, Kind="service-defaults", Name="web", Protocol="http")
    real, late = server.raft.propose, ServiceConfigEntry(kind="service-defaults", name="web", protocol="tcp")

    async def propose(data: bytes, timeout: float = 30.0) -> Any:
        monkeypatch.setattr(server.raft, "propose", real)
        await real(encode_command(CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", entry=late)))
        return await real(data)

    monkeypatch.setattr(server.raft, "propose", propose)
    routes = [{"Destination": {"Service": "web"}}]
    text = await refused(put(server, Kind="service-router", Name="web", Routes=routes))
    assert "does not permit advanced routing" in text


async def test_entries_that_the_first_release_rejects_wait_for_its_upgrade(server: FakeServer) -> None:
    old = NodeService(id="consul", service="consul", meta={"version": "1.14.0"})
    await server.call("Catalog.Register", node="old", address="10.0.0.1", service=old)
    await put(server, Kind="service-defaults", Name="api", Protocol="grpc")
    redirect = {"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "api"}}
    assert "not possible until all servers are upgraded" in await refused(put(server, **redirect))
    await server.call("Catalog.Deregister", node="old")
    await put(server, **redirect)


async def test_a_denial_holds_for_a_service_whose_name_has_capitals(server: FakeServer) -> None:
    await put(server, Kind="service-intentions", Name="web", Sources=[{"Name": "*", "Action": "deny"}])
    check = IntentionQueryCheck(source_name="shop", destination_name="Web", source_type="consul")
    assert not (await server.call("Intention.Check", check=check)).allowed
    wanted = IntentionQueryMatch(type="destination", entries=[IntentionMatchEntry(name="Web", namespace="default")])
    (found,) = (await server.call("Intention.Match", match=wanted)).matches
    assert [(one.destination_name, one.action) for one in found] == [("Web", "deny")]


@pytest.mark.parametrize(
    "newer",
    [
        {"Kind": "file-system-certificate", "Name": "shop", "Certificate": "/c.pem", "PrivateKey": "/k.pem"},
        {"Kind": "mesh", "TLS": {"Incoming": {"ECDHCurves": ["X25519"]}}},
        {"Kind": "mesh", "HTTP": {"Incoming": {"RequestNormalization": {"MergeSlashes": True}}}},
        {"Kind": "api-gateway", "Name": "x", "Listeners": [{"Name": "l", "Port": 1, "Protocol": "grpc"}]},
        {"Kind": "service-defaults", "Name": "x", "MaxRequestHeadersKB": 90},
        {"Kind": "terminating-gateway", "Name": "x", "Services": [{"Name": "y", "DisableAutoHostRewrite": True}]},
        {
            "Kind": "http-route",
            "Name": "x",
            "Rules": [{"Matches": [{"Headers": [{"Name": "h", "Match": "present", "Invert": True}]}]}],
        },
        {"Kind": "http-route", "Name": "x", "Rules": [{"Filters": {"CORS": {"AllowOrigins": ["*"]}}}]},
    ],
)
async def test_new_features_wait_for_the_upgrade_of_all_servers(server: FakeServer, newer: dict[str, Any]) -> None:
    """Such a server stops at a command that it cannot read, and drops fields that it does not have."""
    old = ServerMember("id-2", "old", "127.0.0.2:8300", "alive", log_format=LogFormat.RELEASE_0_1)
    server.members.append(old)
    assert "upgrade old first" in await refused(put(server, **newer))
    server.members.remove(old)
    assert await put(server, **newer)


async def test_a_server_of_the_last_release_blocks_only_what_it_lacks(server: FakeServer) -> None:
    server.members.append(ServerMember("id-2", "old", "127.0.0.2:8300", "alive", log_format=LogFormat.RELEASE_0_2))
    files = {"Kind": "file-system-certificate", "Name": "shop", "Certificate": "/c.pem", "PrivateKey": "/k.pem"}
    assert await put(server, **files)
    normalization = {"Incoming": {"RequestNormalization": {"MergeSlashes": True}}}
    assert "upgrade old first" in await refused(put(server, Kind="mesh", HTTP=normalization))
    server.members[-1] = server.members[-1]._replace(log_format=LogFormat.RELEASE_0_3)
    assert await put(server, Kind="mesh", HTTP=normalization)
    assert "ValidateClusters" in await refused(put(server, Kind="mesh", HTTP=normalization, ValidateClusters=True))


@pytest.mark.parametrize("method", ["ConfigEntry.List", "ConfigEntry.ListAll"])
async def test_a_list_is_charged_by_the_size_of_its_entries(server: FakeServer, method: str) -> None:
    def read() -> Any:
        args = ConfigEntryQuery(kind="service-intentions") if method.endswith("List") else ConfigEntryListAllRequest()
        return run_within_budget(lambda: READS[method](server, args, None), 500)

    await put(server, Kind="service-intentions", Name="a", Sources=[{"Name": "b", "Action": "allow"}])
    assert len(read().entries) == 1
    sources = [{"Name": f"caller-{number}", "Action": "allow"} for number in range(200)]
    await put(server, Kind="service-intentions", Name="a", Sources=sources)
    with pytest.raises(BudgetExceeded):
        read()
