"""Where plugins run, and what happens in proxies that must not run them."""

from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.delta.messages import Response
from mesh.envoy.messages import Message, unpack
from mesh.envoy.resource import FILTER, LISTENER, Resources
from mesh.envoy.shared_envoy import HostResources, rename_resources
from mesh.envoy.translate import translate_snapshot
from mesh.policies.calls import CallFacts
from mesh.proxy_code import UNPRIVILEGED, code_of_entry
from mesh.snapshot.dependencies import PluginModule
from mesh.wasm.references import Module, ModuleState
from model.structs.catalog import EnvoyExtension, ServiceRef
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from tests.mesh.snapshot.world import World, listener


def body(resources: Resources, kind: str, name: str) -> Message:
    name = next(item for item in resources[kind] if name in item)
    return unpack(discovery_pb2.Resource.FromString(resources[kind][name].encoded).resource)


def http_filters(resources: Resources, listener: str) -> list[str]:
    """Return the scripts of plugins, and the last words of other filters' names."""
    result = []
    for item in unpack(body(resources, LISTENER, listener).filter_chains[0].filters[-1].typed_config).http_filters:
        if "lictor.plugin" in item.name:
            source = body(resources, FILTER, item.name) if item.HasField("config_discovery") else item
            result.append(unpack(source.typed_config).default_source_code.inline_string)
        elif "lictor.handover" not in item.name:
            result.append(item.name.rpartition(".")[2])
    return result


async def with_plugins(*plugins: dict[str, Any], **policy: Any) -> World:
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    extensions = [{"Name": "lictor/plugin", "Arguments": item} for item in plugins]
    await world.write(Kind="workload-policy", Name="plugins", EnvoyExtensions=extensions, **policy)
    return world


async def test_a_plugin_for_requests_is_reported_at_a_service_that_speaks_tcp() -> None:
    world = await with_plugins({"Lua": "deny", "Name": "keys"})
    await world.write(Kind="service-defaults", Name="web", Protocol="tcp")
    (problem,) = (await world.compose(await world.sidecar("web"))).problems
    assert "the plugin keys sees no request to web, so all calls pass it" in problem


def own_plugin(**arguments: Any) -> list[dict[str, Any]]:
    return [{"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "Name": "keys", **arguments}}]


@pytest.mark.parametrize(
    ("entry", "arguments", "is_refused"),
    [
        ({"Kind": "service-defaults", "Name": "web"}, {}, True),
        ({"Kind": "workload-policy", "Name": "web", "Selector": {"Services": ["web"]}}, {}, True),
        ({"Kind": "service-defaults", "Name": "web", "Protocol": "http"}, {}, False),
        ({"Kind": "service-defaults", "Name": "web"}, {"OnFailure": "open"}, False),
        ({"Kind": "service-defaults", "Name": "web"}, {"Match": [{"Listener": "outbound"}]}, False),
        ({"Kind": "service-defaults", "Name": "web"}, {"Match": [{"Ports": [1]}]}, False),
        ({"Kind": "proxy-defaults", "Name": "global"}, {}, False),
    ],
)
async def test_no_call_gets_past_a_services_own_plugin_for_requests(entry, arguments, is_refused) -> None:
    world = World()
    await world.write(**entry, EnvoyExtensions=own_plugin(**arguments))
    snapshot = await world.compose(await world.sidecar("web"))
    assert any("keys reads requests" in text and "are denied" in text for text in snapshot.problems) == is_refused
    if "Protocol" not in entry:
        authorization = listener(snapshot, "public_listener").chains[0].proxy.authorization
        assert bool(CallFacts(ServiceRef("shop")).decide(authorization).refusal) == is_refused


@pytest.mark.parametrize("on_failure", ["close", "open"])
async def test_callers_without_tls_pass_through_a_services_own_plugin(on_failure) -> None:
    world = World()
    await world.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    defaults = {"Kind": "service-defaults", "Name": "web", "Protocol": "http", "MutualTLSMode": "permissive"}
    await world.write(**defaults, EnvoyExtensions=own_plugin(OnFailure=on_failure))
    snapshot = await world.compose(await world.sidecar("web", Mode="transparent"))
    chains = body(translate_snapshot(snapshot), LISTENER, "public_listener").filter_chains
    (plain,) = (chain for chain in chains if not chain.HasField("transport_socket"))
    assert any("lictor.plugin" in item.name for item in unpack(plain.filters[-1].typed_config).http_filters)


async def test_plugins_run_by_phase_and_priority_where_they_match() -> None:
    world = await with_plugins(
        {"Lua": "last"},
        {"Lua": "low", "Phase": "authz", "Priority": -1},
        {"Lua": "high", "Phase": "authz", "Match": [{"Listener": "inbound", "Ports": [8080]}]},
        {"Lua": "never", "Match": [{"Ports": [1]}]},
        {"Lua": "first", "Phase": "authn"},
    )
    proxy = await world.sidecar("web", Upstreams=[{"DestinationName": "db", "LocalBindPort": 9000}])
    resources = translate_snapshot(await world.compose(proxy))
    expected = ["first", "jwt_authn", "high", "low", "rbac", "last", "router"]
    assert http_filters(resources, "public_listener") == expected
    assert http_filters(resources, "db") == ["first", "low", "last", "router"]
    assert http_filters(rename_resources("web", resources).renamed, "public_listener") == expected


async def test_a_gateway_with_keys_refuses_calls_in_place_of_unprivileged_code() -> None:
    plugins = {"Lua": "required"}, {"Lua": "optional", "OnFailure": "open"}
    world = await with_plugins(*plugins, Selector={"Gateways": ["edge"]}, Meta={UNPRIVILEGED: "true"})
    await world.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "a", "Port": 80, "Protocol": "http"}])
    rules = [{"Services": [{"Name": "web"}]}]
    await world.write(Kind="http-route", Name="web", Parents=[{"Kind": "api-gateway", "Name": "edge"}], Rules=rules)
    await world.bind()
    gateway = await world.register("edge", "10.0.0.9", Service="edge", Kind="api-gateway", Port=80)
    filters = http_filters(translate_snapshot(await world.compose(gateway)), "80")
    assert not {"required", "optional"} & set(filters)
    assert sum('"503"' in item for item in filters) == 1


IMAGE = "oci://a.example/b:1"


@pytest.mark.parametrize("protocol", ["http", "tcp"])
async def test_a_pulled_module_is_sent_once_for_all_proxies_of_an_envoy(protocol: str) -> None:
    world = await with_plugins({"URL": IMAGE, "Protocol": protocol, "Configuration": "x"})
    world.modules[IMAGE] = ModuleState(module := Module("digest", b"code" * 1000))
    host = HostResources()
    for name, address in (("a", "10.0.0.1"), ("b", "10.0.0.2")):
        snapshot = await world.compose(await world.sidecar(name, address, Config={"bind_address": address}))
        host.add(name, rename_resources(name, translate_snapshot(snapshot)))
    (resource,) = (item for name, item in host.resources()[FILTER].items() if "plugin" in name)
    assert resource.tail is module.code
    assert [item.encoded.count(resource.name.encode()) for item in host.resources()[LISTENER].values()] == [1, 1]
    assert all(b"~lictor.plugin" not in item.encoded for item in host.resources()[LISTENER].values())
    response = Response(FILTER, (resource,), ("gone",), "7")
    sent = discovery_pb2.DeltaDiscoveryResponse.FromString(b"".join(response.encode()))
    assert (sent.nonce, sent.removed_resources, sent.resources[0].version) == ("7", ["gone"], resource.version)
    config = unpack(unpack(sent.resources[0].resource).typed_config).config
    assert (config.vm_config.code.local.inline_bytes, config.vm_config.runtime) == (
        module.code,
        "envoy.wasm.runtime.v8",
    )
    assert unpack(config.configuration).value == "x"


@pytest.mark.parametrize(("on_failure", "effect"), [("close", "refuses all calls"), ("open", "is skipped")])
async def test_a_missing_module_is_reported_and_changes_no_listener(on_failure: str, effect: str) -> None:
    url = "https://a.example/b?signature=secret"
    world = await with_plugins({"URL": url, "OnFailure": on_failure, "Name": "p"})
    proxy = await world.sidecar("web")
    snapshot = await world.compose(proxy)
    assert snapshot.problems[0].startswith("a plugin's module is being pulled; p (https://a.example/b) has none")
    before = translate_snapshot(snapshot)
    failures = [item.failure for item in before[FILTER].values() if item.failure]
    assert failures == [f"a plugin {effect}: p (https://a.example/b): its module is being pulled"]
    assert any('"503"' in item for item in http_filters(before, "public_listener")) == (on_failure == "close")
    world.modules[url] = ModuleState(Module("digest", b"code"))
    snapshot = await world.compose(proxy)
    assert (translate_snapshot(snapshot)[LISTENER], snapshot.problems) == (before[LISTENER], ())


@pytest.mark.parametrize(
    ("arguments", "is_pulled_again"),
    [
        ({"URL": IMAGE}, False),
        ({"URL": IMAGE, "PullPolicy": "always"}, True),
        ({"URL": "oci://a.example/b"}, True),
        ({"URL": "oci://a.example/b:latest", "PullPolicy": "if-not-present"}, False),
        ({"URL": "oci://a.example/b:latest", "SHA256": "0" * 64}, False),
        ({"URL": f"oci://a.example/b@sha256:{'0' * 64}", "PullPolicy": "always"}, False),
        ({"URL": "https://a.example/b:latest"}, False),
    ],
)
async def test_a_changed_plugin_is_pulled_again_by_its_policy(arguments: dict[str, str], is_pulled_again: bool) -> None:
    world = await with_plugins({**arguments, "Configuration": "a"}, {**arguments, "Configuration": "b"})
    await world.compose(await world.sidecar("web"))
    assert sum(isinstance(item, PluginModule) for item in world.answers) == 1 + is_pulled_again


async def test_nothing_is_pulled_for_the_built_in_proxy() -> None:
    world = await with_plugins({"URL": IMAGE})
    world.reads_http = False
    await world.compose(await world.sidecar("web"))
    assert not any(isinstance(item, PluginModule) for item in world.answers)


@pytest.mark.parametrize(
    ("name", "arguments", "is_code"),
    [
        ("lictor/plugin", {"URL": "file:///a.wasm"}, True),
        ("lictor/telemetry", {"access_logs": [{"DefaultProviders": [{"Type": "file", "Path": "/etc/a"}]}]}, True),
        ("lictor/telemetry", {"AccessLogs": [{"Providers": [{"Type": "file", "TextFormat": "%SECRET(a)%"}]}]}, True),
        ("lictor/telemetry", {"AccessLogs": [{"Providers": [{"Type": "file", "Path": "/dev/stdout"}]}]}, False),
    ],
)
def test_plugins_and_logs_to_files_are_code(name: str, arguments: dict[str, Any], is_code: bool) -> None:
    policy = WorkloadPolicyConfigEntry(envoy_extensions=[EnvoyExtension(name=name, arguments=arguments)])
    assert bool(code_of_entry(policy)) == is_code
