"""Which proxies and resources Consul's extensions change, and the addresses that callers use."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.extensions.apply import extension_clusters, select_by_version
from mesh.envoy.resource import CLUSTER, LISTENER
from mesh.envoy.translate import translate_snapshot
from mesh.policies.calls import CallFacts
from mesh.snapshot.dependencies import EnabledFeatures, QueryResult
from mesh.snapshot.parts import HttpProxy
from mesh.snapshot.settings import Settings
from model.structs.catalog import CheckServiceNode, Node, NodeService, ServiceRef
from model.structs.queries import PreparedQueryExecuteResponse
from tests.mesh.snapshot.world import TAIL, World, listener

ARN = "arn:aws:lambda:eu-west-1:111111111111:function:f"
FUNCTION = {"Name": "builtin/aws/lambda", "Arguments": {"ARN": ARN, "Region": "us-east-2"}}
"""Consul takes the region from the ARN, and ignores `Region`."""
DIRECT = {"TransparentProxy": {"DialedDirectly": True}}


def plugin(protocol):
    config = {"VmConfig": {"Code": {"Local": {"Filename": "/a.wasm"}}}}
    arguments = {"Protocol": protocol, "ListenerType": "outbound", "PluginConfig": config}
    return {"Name": "builtin/wasm", "Arguments": arguments}


CLUSTERS = {"ResourceType": "cluster", "TrafficDirection": "outbound"}
PATCH = {"ResourceFilter": CLUSTERS, "Op": "add", "Path": "/respect_dns_ttl", "Value": True}
FOR_SIDECARS = [
    {"Name": "builtin/lua", "Arguments": {"Listener": "outbound", "Script": "-- any"}},
    {"Name": "builtin/ext-authz", "Arguments": {"Config": {"GrpcService": {"Target": {"URI": ":9191"}}}}},
    {"Name": "builtin/property-override", "Arguments": {"Patches": [PATCH]}},
    plugin("http"),
]


class GatedWorld(World):
    """A world whose servers name the given features."""

    features = frozenset()

    async def answer(self, dependency):
        return self.features if isinstance(dependency, EnabledFeatures) else await super().answer(dependency)


def invokes_function(snapshot):
    resources = translate_snapshot(snapshot)
    has_cluster = any(b"lambda.eu-west-1" in item.encoded for item in resources[CLUSTER].values())
    assert has_cluster == any(b"http.aws_lambda" in item.encoded for item in resources[LISTENER].values())
    return has_cluster


async def test_a_terminating_gateway_invokes_its_functions_in_place_of_the_callers():
    world = World()
    await world.write(Kind="service-defaults", Name="f", Protocol="http", EnvoyExtensions=[FUNCTION])
    caller = await world.sidecar("caller", Upstreams=[{"DestinationName": "f", "LocalBindPort": 9000}])
    gateway = await world.register("gw", "10.0.0.5", "critical", Service="gw", Kind="terminating-gateway", Port=8443)
    assert [invokes_function(await world.compose(proxy)) for proxy in (caller, gateway)] == [True, False]
    await world.write(Kind="terminating-gateway", Name="gw", Services=[{"Name": "f"}])
    assert [invokes_function(await world.compose(proxy)) for proxy in (caller, gateway)] == [False, True]


@pytest.mark.parametrize(
    ("features", "count"), [(["localized-dns"], 4), (["narrow-extensions"], 0), pytest.param([], 0, id="consul")]
)
async def test_a_gateway_inherits_consuls_extensions_until_they_are_narrow(features, count):
    world = GatedWorld()
    world.features = frozenset(features)
    await world.write(Kind="proxy-defaults", Name="global", EnvoyExtensions=FOR_SIDECARS)
    gateway = await world.register("gw", "10.0.0.5", Service="gw", Kind="ingress-gateway", Port=8443)
    assert len((await world.compose(gateway)).extensions) == count
    await world.write(Kind="service-defaults", Name="gw", EnvoyExtensions=FOR_SIDECARS[:1])
    assert len((await world.compose(gateway)).extensions) == count + 1


@pytest.mark.parametrize(
    ("own", "wanted", "applies", "is_reported"),
    [
        ("http", "http", True, False),
        ("grpc", "http", False, True),
        ("", "tcp", False, True),
        ("tcp", "http", False, False),
    ],
)
async def test_a_narrow_plugin_needs_the_protocol_of_its_service(own, wanted, applies, is_reported):
    world = GatedWorld()
    await world.write(Kind="service-defaults", Name="web", Protocol=own, EnvoyExtensions=[plugin(wanted)])
    web = await world.sidecar("web")
    world.features = frozenset(["localized-dns"])
    assert (await world.compose(web)).extensions
    world.features = frozenset(["narrow-extensions"])
    snapshot = await world.compose(web)
    assert (bool(snapshot.extensions), bool(snapshot.problems)) == (applies, is_reported)


async def test_a_required_plugin_is_not_skipped_for_its_protocol():
    world = GatedWorld()
    world.features = frozenset(["narrow-extensions"])
    required = {**plugin("http"), "Required": True}
    await world.write(Kind="service-defaults", Name="web", Protocol="grpc", EnvoyExtensions=[required])
    assert (await world.compose(await world.sidecar("web"))).extensions


def authorize(port, **arguments):
    config = {"GrpcService": {"Target": {"URI": f":{port}"}}}
    return {"Name": "builtin/ext-authz", "Arguments": {"Config": config, **arguments}}


async def compose_with(gate, *extensions):
    world = GatedWorld()
    world.features = frozenset([gate])
    upstreams = [{"DestinationName": "db", "LocalBindPort": 9000}]
    return await world.compose(await world.sidecar("web", Upstreams=upstreams, EnvoyExtensions=list(extensions)))


@pytest.mark.parametrize("versions", [{"EnvoyVersion": "< 1.20"}, {"ConsulVersion": "> 9"}])
@pytest.mark.parametrize(("gate", "applies"), [("narrow-extensions", True), ("localized-dns", False)])
async def test_after_an_upgrade_consuls_extensions_still_obey_their_versions(versions, gate, applies):
    limit = {"Name": "lictor/fault", "Arguments": {"Status": 503, "Percent": 1}}
    snapshot = await compose_with(gate, authorize(9191) | versions, limit | versions)
    names = [item.name for item in select_by_version(snapshot.extensions, "1.40.0")]
    assert names == (["builtin/ext-authz"] if applies else [])


@pytest.mark.parametrize(("gate", "is_inbound_too"), [("narrow-extensions", True), ("localized-dns", False)])
async def test_after_an_upgrade_an_outbound_authorization_service_sees_no_inbound_calls(gate, is_inbound_too):
    snapshot = await compose_with(gate, authorize(9191), authorize(9192, ListenerType="outbound"))
    resources = translate_snapshot(snapshot, pytest.fail)
    encoded = {item.direction: resources[LISTENER][item.name].encoded for item in snapshot.listeners}
    assert b"local_ext_authz_outbound" in encoded["outbound"]
    assert (b"local_ext_authz_outbound" in encoded["inbound"]) == is_inbound_too
    assert [item.endpoints[0].port for item in extension_clusters(snapshot.extensions)] == [9191, 9192]


async def test_an_authorization_service_with_an_unknown_listener_type_checks_inbound_calls():
    snapshot = await compose_with("localized-dns", authorize(9191, ListenerType="Inbound"))
    assert b"ext_authz" in translate_snapshot(snapshot)[LISTENER][listener(snapshot, "public").name].encoded


@pytest.mark.parametrize(("gate", "refuses"), [("narrow-extensions", True), ("localized-dns", False)])
async def test_a_required_extension_that_cannot_be_read_refuses_calls(gate, refuses):
    snapshot = await compose_with(gate, authorize(9191, InsertOptions="first") | {"Required": True})
    assert "ext-authz" in snapshot.problems[0]
    encoded = translate_snapshot(snapshot)[LISTENER][listener(snapshot, "public").name].encoded
    assert (b"plugin" in encoded) == refuses


@pytest.mark.parametrize(
    ("gate", "is_required", "is_read"),
    [("narrow-extensions", True, True), ("narrow-extensions", False, False), ("localized-dns", True, False)],
)
async def test_a_required_plugin_sees_the_requests_of_plain_callers(gate, is_required, is_read):
    world = GatedWorld()
    world.features = frozenset([gate])
    guard = {**plugin("http"), "Required": is_required}
    guard["Arguments"]["ListenerType"] = "inbound"
    await world.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    await world.write(
        Kind="service-defaults", Name="web", Protocol="http", MutualTLSMode="permissive", EnvoyExtensions=[guard]
    )
    snapshot = await world.compose(await world.sidecar("web", Mode="transparent"))
    (plain,) = (chain for chain in listener(snapshot, "public").chains if chain.tls is None)
    assert isinstance(plain.proxy, HttpProxy) == is_read


@pytest.mark.parametrize("text", ["{", "[1]", "null"])
async def test_an_unusable_log_format_leaves_the_listeners(text):
    world = World()
    snapshot = await world.compose(await world.sidecar("web", AccessLogs={"Enabled": True, "JSONFormat": text}))
    assert "JSONFormat" in snapshot.problems[0]
    assert translate_snapshot(snapshot, pytest.fail)[LISTENER]


async def test_an_authorization_service_is_found_behind_a_redirect():
    world = World()
    await world.write(Kind="service-resolver", Name="authz", Redirect={"Service": "opa"})
    config = {"GrpcService": {"Target": {"Service": {"Name": "authz"}}}}
    extension = {"Name": "builtin/ext-authz", "Arguments": {"Config": config}}
    await world.write(Kind="service-defaults", Name="web", EnvoyExtensions=[extension])
    web = await world.sidecar("web", Upstreams=[{"DestinationName": "authz", "LocalBindPort": 9000}])
    assert [item.cluster for item in (await world.compose(web)).extensions] == [f"opa.{TAIL}"]


async def test_an_address_that_is_dialed_directly_belongs_to_its_latest_instance():
    world = World()
    caller = await world.sidecar("caller", Mode="transparent")
    for name in ("middle", "zero", "latest"):
        await world.sidecar(name, "10.0.0.2", **DIRECT)
    (chain,) = (
        item for item in listener(await world.compose(caller), "outbound").chains if "10.0.0.2" in item.addresses
    )
    assert [f"latest.{TAIL}" in share.cluster for share in chain.proxy.clusters] == [True]


async def test_manual_addresses_lead_to_a_service_with_instances():
    world = World()
    await world.sidecar("db", "10.0.0.2")
    await world.server.call("Internal.AssignManualServiceVIPs", service="db", manual_vips=["10.9.0.1"])
    snapshot = await world.compose(await world.sidecar("caller", Mode="transparent"))
    (chain,) = (item for item in listener(snapshot, "outbound").chains if "10.9.0.1" in item.addresses)
    assert (len(chain.addresses), chain.proxy.clusters[0].cluster) == (2, f"db.{TAIL}")


@pytest.mark.parametrize(("datacenter", "address"), [("dc2", "192.0.2.1"), ("dc1", "10.0.0.2")])
async def test_a_query_in_another_datacenter_finds_addresses_for_its_caller(datacenter, address):
    world = World()
    upstream = {"DestinationType": "prepared_query", "DestinationName": "q", "Datacenter": "dc2", "LocalBindPort": 9000}
    await world.compose(await world.sidecar("caller", Upstreams=[upstream]))
    query = next(item for item in world.asked if isinstance(item, QueryResult))
    row = CheckServiceNode(node=Node(address="10.0.0.2", tagged_addresses={"wan": "192.0.2.1"}), service=NodeService())
    instances = query.extract(PreparedQueryExecuteResponse(datacenter=datacenter, nodes=[row]))
    assert [endpoint.address for endpoint in instances.endpoints] == [address]


def test_settings_have_consuls_other_spellings():
    settings = Settings({"a": 1, "b": "T", "c": "0", "type": "strict_dns"}, "", pytest.fail)
    assert [settings.flag(name, default=name == "c") for name in "abc"] == [True, True, False]
    assert settings.choice("type", ("STRICT_DNS", "LOGICAL_DNS")) == "STRICT_DNS"


ASKS_BY_HTTP = {"Name": "builtin/ext-authz", "Arguments": {"Config": {"HttpService": {"Target": {"URI": ":9191"}}}}}
INBOUND_SCRIPT = {"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": "-- any"}}
STRICT, UPGRADED = ["strict-extensions"], ["localized-dns"]


async def compose_guarded(features, extension, protocol, reads_http=True):
    world = GatedWorld()
    world.features, world.reads_http = frozenset(features), reads_http
    await world.write(Kind="service-defaults", Name="web", Protocol=protocol, EnvoyExtensions=[extension])
    return await world.compose(await world.sidecar("web"))


@pytest.mark.parametrize(
    ("features", "is_required", "closes"),
    [(STRICT, False, True), (UPGRADED, True, True), (UPGRADED, False, False), ([], False, False)],
)
@pytest.mark.parametrize(
    ("extension", "protocol", "reads_http"),
    [(ASKS_BY_HTTP, "tcp", True), (FOR_SIDECARS[1], "tcp", False), (INBOUND_SCRIPT, "http", False)],
)
async def test_an_extension_that_cannot_decide_closes_the_port_or_is_reported(
    features, is_required, closes, extension, protocol, reads_http
):
    snapshot = await compose_guarded(features, {**extension, "Required": is_required}, protocol, reads_http)
    rules = snapshot.listeners[0].chains[0].proxy.authorization
    assert CallFacts(ServiceRef("shop")).decide(rules).is_allowed != closes
    (problem,) = snapshot.problems
    assert extension["Name"] in problem and ("are denied" if closes else "pass unchecked") in problem


@pytest.mark.parametrize(
    ("protocol", "arguments", "is_open"),
    [
        ("http", {}, False),
        ("tcp", {}, True),
        ("http", {"OnFailure": "open"}, True),
        ("http", {"Match": [{"Ports": [1]}]}, True),
    ],
)
async def test_the_built_in_proxy_closes_the_upstreams_that_a_plugin_should_see(protocol, arguments, is_open):
    world = GatedWorld()
    world.reads_http = False
    extension = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", **arguments}}
    await world.write(Kind="service-defaults", Name="web", EnvoyExtensions=[extension])
    await world.write(Kind="service-defaults", Name="db", Protocol=protocol)
    snapshot = await world.compose(
        await world.sidecar("web", Upstreams=[{"DestinationName": "db", "LocalBindPort": 9}])
    )
    assert any(item.upstream == "db" for item in snapshot.listeners) == is_open
    assert any("the upstream db are denied" in problem for problem in snapshot.problems) != is_open


@pytest.mark.parametrize(("protocol", "on_failure"), [("http", "close"), ("tcp", "close"), ("http", "open")])
async def test_the_built_in_proxy_refuses_the_calls_that_a_plugin_should_see(protocol, on_failure):
    extension = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "OnFailure": on_failure}}
    snapshot = await compose_guarded(UPGRADED, extension, protocol, reads_http=False)
    rules = snapshot.listeners[0].chains[0].proxy.authorization
    assert CallFacts(ServiceRef("shop")).decide(rules).is_allowed == (on_failure == "open")


@pytest.mark.parametrize(
    ("extension", "protocol", "reads_http"),
    [(ASKS_BY_HTTP, "http", True), (INBOUND_SCRIPT, "tcp", False), (FOR_SIDECARS[0], "http", False)],
)
async def test_an_extension_that_is_applied_or_is_for_other_calls_closes_nothing(extension, protocol, reads_http):
    assert not (await compose_guarded(STRICT, extension, protocol, reads_http)).problems


@pytest.mark.parametrize(("features", "listeners"), [(STRICT, 0), (UPGRADED, 1)])
async def test_an_authorization_service_that_is_no_upstream_leaves_no_listener(features, listeners):
    config = {"GrpcService": {"Target": {"Service": {"Name": "opa"}}}}
    snapshot = await compose_guarded(features, {"Name": "builtin/ext-authz", "Arguments": {"Config": config}}, "http")
    assert "is not among the upstreams" in snapshot.problems[0]
    assert len(translate_snapshot(snapshot)[LISTENER]) == listeners
