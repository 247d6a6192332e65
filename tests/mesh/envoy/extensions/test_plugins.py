"""Where plugins run, and what happens in proxies that must not run them."""

from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.messages import Message, unpack
from mesh.envoy.resource import FILTER, LISTENER, Resources
from mesh.envoy.shared_envoy import rename_resources
from mesh.envoy.translate import translate_snapshot
from mesh.proxy_code import UNPRIVILEGED, code_of_entry
from model.structs.catalog import EnvoyExtension
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from tests.mesh.snapshot.world import World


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
        else:
            result.append(item.name.rpartition(".")[2])
    return result


async def with_plugins(*plugins: dict[str, Any], **policy: Any) -> World:
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    extensions = [{"Name": "lictor/plugin", "Arguments": item} for item in plugins]
    await world.write(Kind="workload-policy", Name="plugins", EnvoyExtensions=extensions, **policy)
    return world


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
