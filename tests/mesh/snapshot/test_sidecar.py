"""The snapshot of a sidecar, composed from entries and registrations."""

import gc
import weakref
from typing import Any

import msgspec
import pytest

from mesh.intentions import find_intention
from mesh.policies.calls import CallFacts
from mesh.requests import HeaderChanges, RetryPolicy
from mesh.services.labels import POD_UID
from mesh.snapshot.dependencies import Endpoints, Intentions
from mesh.snapshot.draft import Draft, Registration
from mesh.snapshot.parts import Endpoint, HttpProxy, Snapshot, TcpProxy, port_protocol
from model.structs.catalog import NodeService, ServiceRef
from tests.mesh.snapshot.world import TAIL, TRUST, World, cluster, listener, table


@pytest.fixture
def world() -> World:
    return World()


async def test_tcp_is_proxied_inbound_and_outbound(world: World) -> None:
    await world.sidecar("db", "10.0.0.2")
    client = await world.sidecar("client", Upstreams=[{"DestinationName": "db", "LocalBindPort": 5432}])
    found = await world.compose(client)
    public = listener(found, "public_listener:")
    assert (public.address, public.port, public.direction) == ("0.0.0.0", 21000, "inbound")
    (chain,) = public.chains
    assert chain.tls is not None and chain.tls.mutual
    assert isinstance(chain.proxy, TcpProxy) and chain.proxy.clusters[0].cluster == "local_app"
    assert cluster(found, "local_app").endpoints == (Endpoint("127.0.0.1", 8080),)
    upstream = listener(found, "db:127.0.0.1:5432")
    handler = upstream.chains[0].proxy
    assert isinstance(handler, TcpProxy) and handler.clusters[0].cluster == f"db.{TAIL}"
    tls = cluster(found, f"db.{TAIL}").tls
    assert tls is not None and tls.identities == (f"spiffe://{TRUST}/ns/default/dc/dc1/svc/db",)
    assert found.endpoints == {f"db.{TAIL}": (Endpoint("10.0.0.2", 21000),)}
    assert not found.problems


async def test_the_document_round_trips(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await world.sidecar("web", "10.0.0.2")
    client = await world.sidecar("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    found = await world.compose(client)
    assert msgspec.json.decode(msgspec.json.encode(found), type=Snapshot) == found


def test_a_draft_is_freed_without_the_garbage_collector() -> None:
    """A gateway's draft has a hundred thousand objects, and each change creates a new draft."""
    draft = Draft(Registration(NodeService(), "10.0.0.1", "dc1"), {})
    seen = weakref.ref(draft)
    gc.disable()
    try:
        del draft
        assert seen() is None
    finally:
        gc.enable()


async def test_a_changed_instance_leaves_all_else_as_it_was(world: World) -> None:
    await world.sidecar("web", "10.0.0.2")
    client = await world.sidecar("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    before = await world.compose(client)
    await world.sidecar("web", "10.0.0.3")
    after = await world.compose(client)
    assert after.endpoints != before.endpoints
    assert (after.clusters, after.listeners, after.routes) == (before.clusters, before.listeners, before.routes)


async def test_routers_splitters_and_resolvers_become_routes(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await world.write(
        Kind="service-resolver",
        Name="web",
        Subsets={"v1": {"Filter": "Service.Meta.v == 1"}, "v2": {"Filter": "Service.Meta.v == 2"}},
    )
    await world.write(
        Kind="service-splitter",
        Name="web",
        Splits=[
            {"Weight": 90, "ServiceSubset": "v1"},
            {"Weight": 10, "ServiceSubset": "v2", "RequestHeaders": {"Set": {"x-leg": "new"}}},
        ],
    )
    destination = {"Service": "alt", "PrefixRewrite": "/", "NumRetries": 3, "RetryOnStatusCodes": [503]}
    routes = [
        {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": destination},
        {"Match": {"HTTP": {"PathPrefix": "/b"}}, "Destination": {"NumRetries": 2}},
    ]
    await world.write(Kind="service-router", Name="web", Routes=routes)
    client = await world.sidecar("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    found = await world.compose(client)
    first, tried, rest = table(found, "web").hosts[0].routes
    assert (first.match.path_prefix, first.prefix_rewrite, first.clusters[0].cluster) == ("/a", "/", f"alt.{TAIL}")
    safe = ("connect-failure", "refused-stream")
    assert first.retry == RetryPolicy(3, ("retriable-status-codes", *safe), (503,), undelivered=("alt",))
    assert tried.retry == rest.retry == RetryPolicy(2, safe, undelivered=("web",))
    assert [(leg.cluster, leg.weight) for leg in rest.clusters] == [(f"v1.web.{TAIL}", 9000), (f"v2.web.{TAIL}", 1000)]
    assert rest.clusters[1].request_headers.set == (("x-leg", "new"),)
    assert Endpoints("web", "dc1", filter="Service.Meta.v == 2") in world.answers


async def test_requests_are_mirrored_to_a_subset(world: World) -> None:
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(Kind="service-resolver", Name="web", Subsets={"v2": {"Filter": "Service.Meta.v == 2"}})
    redirect = {"Service": "web", "ServiceSubset": "v2"}
    await world.write(Kind="service-resolver", Name="web-v2-copies", Redirect=redirect)
    mirrors = {"Destination": {"Mirrors": [{"Name": "web-v2-copies"}]}}
    await world.write(Kind="service-router", Name="web", Routes=[mirrors])
    upstreams = [{"DestinationName": "web", "LocalBindPort": 5000}]
    found = await world.compose(await world.sidecar("client", Upstreams=upstreams))
    (mirror,) = table(found, "web").hosts[0].routes[0].copies
    assert mirror.cluster == f"v2.web.{TAIL}" and cluster(found, mirror.cluster)


async def test_failover_targets_become_an_ordered_list_of_clusters(world: World) -> None:
    await world.write(Kind="service-resolver", Name="web", Failover={"*": {"Service": "alt"}})
    client = await world.sidecar("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    found = await world.compose(client)
    whole = cluster(found, f"web.{TAIL}")
    assert whole.discovery == "failover"
    assert whole.failover == (f"failover-target~web.{TAIL}", f"failover-target~alt.{TAIL}")
    members = [cluster(found, name).outliers for name in whole.failover]
    assert all(one is not None and one.max_ejection_percent == 100 for one in members), "another service takes over"


async def test_nearby_endpoints_come_first(world: World) -> None:
    """Endpoints are ranked by their proxy's or node's zone and region, failover targets by their nearest endpoint."""

    async def instance(name: str, zone: str, address: str, node: bool = False) -> None:
        place = {"Region": zone.partition("-")[0], "Zone": zone}
        about = {"Locality": place} if node else {}
        await world.server.call_wire(
            "Catalog.Register", {"Datacenter": "dc1", "Node": zone, "Address": address, **about}
        )
        proxy = {"DestinationServiceName": name}
        own = {
            "ID": f"{name}-{address}",
            "Service": f"{name}-proxy",
            "Kind": "connect-proxy",
            "Port": 1,
            "Proxy": proxy,
        }
        await world.register(zone, address, **own, **({} if node else {"Locality": place}))

    for zone, address in (("us-a", "10.0.1.1"), ("eu-b", "10.0.1.2"), ("eu-a", "10.0.1.3")):
        await instance("web", zone, address, node=zone == "eu-b")
    await instance("far", "us-a", "10.0.1.1")
    await instance("other", "asia-a", "10.0.1.4")
    await instance("near", "eu-b", "10.0.1.2")
    resolver = {"Kind": "service-resolver", "Name": "web"}
    here = {"Locality": {"Region": "eu", "Zone": "eu-a"}}
    proxy = {"DestinationServiceName": "client", "Upstreams": [{"DestinationName": "web", "LocalBindPort": 80}]}
    client = await world.register(
        "node-client", "10.0.0.1", Service="p", Kind="connect-proxy", Port=1, Proxy=proxy, **here
    )

    async def priorities() -> dict[str, int]:
        return {one.address: one.priority for one in (await world.compose(client)).endpoints[f"web.{TAIL}"]}

    even, ranked = dict.fromkeys(("10.0.1.1", "10.0.1.2", "10.0.1.3"), 0), {"10.0.1.3": 0, "10.0.1.2": 1, "10.0.1.1": 2}
    assert await priorities() == even
    await world.write(Kind="proxy-defaults", Name="global", PrioritizeByLocality={"Mode": "failover"})
    assert await priorities() == ranked
    await world.write(**resolver, PrioritizeByLocality={"Mode": "none"})
    assert await priorities() == even

    async def targets(**policy: Any) -> list[str]:
        names = [{"Service": name} for name in ("far", "other", "near")]
        await world.write(**resolver, Failover={"*": {"Targets": names, "Policy": policy}})
        whole = cluster(await world.compose(client), f"web.{TAIL}")
        return [one.removeprefix("failover-target~").partition(".")[0] for one in whole.failover]

    assert await targets() == ["web", "far", "other", "near"]
    assert await targets(Mode="order-by-locality") == ["web", "near", "far", "other"]
    assert await targets(Mode="order-by-locality", Regions=["asia", "us"]) == ["web", "near", "other", "far"]


async def test_a_broken_chain_affects_only_its_upstream(world: World) -> None:
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in (("web", 80), ("db", 81))]
    client = await world.sidecar("client", Upstreams=upstreams)
    original = world.answer

    async def answer(dependency):  # type: ignore[no-untyped-def]
        from mesh.snapshot.dependencies import Chain
        from mesh.snapshot.draft import Unavailable

        return (
            Unavailable("web is broken")
            if isinstance(dependency, Chain) and dependency.service == "web"
            else await original(dependency)
        )

    world.answer = answer  # type: ignore[method-assign]
    found = await world.compose(client)
    assert found.problems == ("web is broken",)
    assert [one.upstream for one in found.listeners if one.upstream] == ["db"]


async def test_http_intentions_apply_to_requests(world: World) -> None:
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    permission = {"Action": "deny", "HTTP": {"PathPrefix": "/admin", "Header": [{"Name": "x", "Present": True}]}}
    sources = [{"Name": "*", "Action": "deny"}, {"Name": "client", "Permissions": [permission]}]
    await world.write(Kind="service-intentions", Name="web", Sources=sources)
    world.default_allow = False
    found = await world.compose(await world.sidecar("web"))
    allowed = table(found, "public_listener").authorization
    assert allowed is not None and not allowed.default_allow
    first, second = allowed.rules
    assert (first.source_name, first.permissions[0].match.path_prefix, second.action) == ("client", "/admin", "deny")
    assert CallFacts(ServiceRef("client")).decide(allowed).refusal, "permissions are not about connections"
    assert find_intention(allowed.rules, ServiceRef("other")) is second
    assert Intentions("web", "dc1") in world.answers
    handler = listener(found, "public_listener").chains[0].proxy
    assert isinstance(handler, HttpProxy) and handler.client_certificate == "set"


async def test_invalid_stored_settings_are_reported_as_problems(world: World) -> None:
    config = {"bind_port": "tall", "local_connect_timeout_ms": 1e99, "MaxInboundConnections": "7", "max_inbuond": 1}
    upstream = {
        "DestinationName": "db",
        "LocalBindPort": 1,
        "Config": {"limits": "none", "passive_health_check": {"interval": "soon", "MaxFailures": 3}},
    }
    found = await world.compose(await world.sidecar("client", Config=config, Upstreams=[upstream]))
    assert listener(found, "public_listener").port == 21000
    handler = listener(found, "public_listener").chains[0].proxy
    assert isinstance(handler, TcpProxy) and handler.max_connections == 7
    outliers = cluster(found, f"db.{TAIL}").outliers
    assert outliers is not None and (outliers.interval, outliers.consecutive_failures) == (None, 3)
    assert len(found.problems) == 5, found.problems
    assert "the proxy's configuration: max_inbuond is unknown and has no effect" in found.problems


async def test_mistakes_in_a_registration_are_reported(world: World) -> None:
    upstream = {"DestinationName": "db", "LocalBindPort": 5, "Config": {"balance_outbound_connections": "all"}}
    named = {"DestinationName": "web", "LocalBindPort": 6, "LocalBindAddress": "app.example"}
    wrong = {"Mode": "open", "MutualTLSMode": "none", "EnvoyExtensions": [{"Name": "builtin/none"}]}
    logs = {"Enabled": True, "Type": "syslog"}
    proxy = await world.sidecar("client", Upstreams=[upstream, named], AccessLogs=logs, **wrong)
    found = await world.compose(proxy)
    assert sorted(one.split(": ", 1)[-1] for one in found.problems) == [
        "app.example is not an IP address to listen on",
        "balance_outbound_connections is not one of exact_balance, so it is ignored",
        "there is no extension 'builtin/none'",
        "unknown Mode 'open', using direct",
        "unknown MutualTLSMode 'none', using strict",
        "unknown access log type 'syslog', using stdout",
    ]


async def test_routes_of_a_service_come_before_what_operators_wrote(world: World) -> None:
    own = {"envoy_listener_json": "{}", "envoy_cluster_json": "{}"}
    client = await world.sidecar("client", Upstreams=[{"DestinationName": "db", "LocalBindPort": 5, "Config": own}])

    async def custom() -> tuple[str, str, tuple[str, ...]]:
        found = await world.compose(client)
        return listener(found, "db:").custom, cluster(found, f"db.{TAIL}").custom, found.problems

    assert await custom() == ("{}", "{}", ())
    await world.write(Kind="service-resolver", Name="db", ConnectTimeout="3s")
    why = "the service has a router, splitter or resolver"
    told = f"upstream db: envoy_listener_json and envoy_cluster_json ignored, as {why}"
    assert await custom() == ("", "", (told,))


async def test_proxy_settings_reach_the_snapshot(world: World) -> None:
    config = {"xds_fetch_timeout_ms": 30_000, "handshake_timeout_ms": 2000, "local_service_address": "[::1]:9"}
    upstreams = [{"DestinationName": "db", "LocalBindPort": 1}]
    found = await world.compose(await world.sidecar("web", Config=config, Upstreams=upstreams))
    assert cluster(found, "local_app").endpoints == (Endpoint("::1", 9),)
    assert (
        cluster(found, f"db.{TAIL}").initial_fetch_timeout
        == listener(found, "public_listener").initial_fetch_timeout
        == 30
    )
    tls = listener(found, "public_listener").chains[0].tls
    assert tls is not None and tls.handshake_timeout == 2 and not found.problems


async def test_a_transparent_proxy_accepts_redirected_ipv6(world: World) -> None:
    world.has_ipv6 = True
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    first, second = listener(found, "outbound_listener:127."), listener(found, "outbound_listener:[::1]:")
    assert (second.address, second.port) == ("::1", first.port)
    assert (second.chains, second.default, second.redirected) == (first.chains, first.default, True)


async def test_each_version_of_ip_has_only_the_services_that_it_can_reach(world: World) -> None:
    world.has_ipv6 = True
    for name, address in (("web", "10.0.0.2"), ("db", "fd00::3"), ("cache", "fd00::4")):
        await world.sidecar(name, address, TransparentProxy={"DialedDirectly": True})
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    first, second = listener(found, "outbound_listener:127."), listener(found, "outbound_listener:[::1]:")
    assert {chain.addresses for chain in second.chains} == {("fd00::3",), ("fd00::4",)}
    addresses = [address for chain in first.chains for address in chain.addresses]
    assert "10.0.0.2" in addresses and not any(":" in address for address in addresses)


async def test_a_transparent_proxy_reaches_virtual_addresses(world: World) -> None:
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "client", "Action": "deny"}])
    await world.sidecar("web", "10.0.0.2")
    await world.sidecar("db", "10.0.0.3", TransparentProxy={"DialedDirectly": True})
    await world.sidecar("replica", "10.0.0.4", TransparentProxy={"DialedDirectly": True})
    client = await world.sidecar("client", Mode="transparent")
    found = await world.compose(client)
    outbound = listener(found, "outbound_listener:127.0.0.1:15001")
    assert outbound.redirected and outbound.default is not None
    addresses = {chain.addresses for chain in outbound.chains}
    assert ("10.0.0.4",) in addresses and ("10.0.0.3",) not in addresses
    assert sum(chain.addresses[0].startswith("240.") for chain in outbound.chains) == 3, "not db"
    await world.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    assert listener(await world.compose(client), "outbound_listener").default is None


async def test_chosen_virtual_addresses_reach_services_without_instances(world: World) -> None:
    await world.write(Kind="service-resolver", Name="web", Subsets={"v2": {"Filter": "Service.Meta.v == 2"}})
    await world.write(Kind="service-resolver", Name="web-v2", Redirect={"Service": "web", "ServiceSubset": "v2"})
    await world.sidecar("web", "10.0.0.2")
    client = await world.sidecar("client", Mode="transparent")
    await world.compose(client)
    await world.server.call("Internal.AssignManualServiceVIPs", service="web-v2", manual_vips=["10.96.0.7"])

    async def called() -> set[str]:
        chains = listener(await world.compose(client), "outbound_listener").chains
        return {chain.proxy.clusters[0].cluster for chain in chains if "10.96.0.7" in chain.addresses}  # type: ignore[union-attr]

    assert await called() == {f"v2.web.{TAIL}"}
    await world.write(Kind="service-intentions", Name="web", Sources=[{"Name": "client", "Action": "deny"}])
    assert not await called(), "the intentions of the service behind it count"


async def test_no_two_services_have_one_address_at_a_transparent_proxy(world: World) -> None:
    """An Envoy would refuse the whole listener, and with it the calls to all services."""

    async def add(name: str, *addresses: str) -> None:
        proxy = {"Kind": "connect-proxy", "Port": 21000, "Proxy": {"DestinationServiceName": name}}
        for number, address in enumerate(addresses):
            node, tagged = f"{name}-{number}", {"virtual": {"Address": address, "Port": 80}}
            await world.register(node, "10.0.0.2", Service=name, Port=80)
            await world.register(node, "10.0.0.2", Service=f"{name}-proxy", TaggedAddresses=tagged, **proxy)

    async def led() -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for chain in listener(await world.compose(client), "outbound_listener").chains:
            for address in chain.addresses:
                found.setdefault(address, []).extend(one.cluster for one in chain.proxy.clusters)  # type: ignore[union-attr]
        return {address: clusters for address, clusters in found.items() if not address.startswith("240.")}

    client = await world.sidecar("client", Mode="transparent")
    await world.write(Kind="service-resolver", Name="web", Subsets={"v2": {"Filter": "Service.Meta.v == 2"}})
    await world.write(Kind="service-resolver", Name="web-v2", Redirect={"Service": "web", "ServiceSubset": "v2"})
    await add("web", "10.96.0.6", "10.96.0.7")  # Its Pods are behind two Services, one of which is the canary's.
    await world.server.call("Internal.AssignManualServiceVIPs", service="web-v2", manual_vips=["10.96.0.7"])
    assert await led() == {"10.96.0.6": [f"web.{TAIL}"], "10.96.0.7": [f"v2.web.{TAIL}"]}
    await add("forged", "10.96.0.6")
    assert await led() == {"10.96.0.6": [], "10.96.0.7": [f"v2.web.{TAIL}"]}, "neither gets the other's calls"


async def test_a_transparent_proxy_has_no_passthrough_to_denied_services(world: World) -> None:
    """Plaintext would reach services whose own proxies are not transparent, regardless of intentions."""

    async def add(name: str, address: str, **proxy: Any) -> None:
        tagged = {"virtual": {"Address": address, "Port": 80}}
        proxy = {"Kind": "connect-proxy", "Port": 21000, "Proxy": {"DestinationServiceName": name, **proxy}}
        await world.register(f"node-{name}", "10.0.0.2", Service=name, Port=80)
        await world.register(f"node-{name}", "10.0.0.2", Service=f"{name}-proxy", TaggedAddresses=tagged, **proxy)

    async def led() -> dict[str, int]:
        chains = listener(await world.compose(client), "outbound_listener").chains
        return {one: len(chain.proxy.clusters) for chain in chains for one in chain.addresses if one[:3] == "10."}  # type: ignore[union-attr]

    client = await world.sidecar("client", Mode="transparent")
    await add("plain", "10.96.0.1")
    await add("permissive", "10.96.0.2", Mode="transparent", MutualTLSMode="permissive")
    await add("strict", "10.96.0.3", Mode="transparent")
    assert await led() == {"10.96.0.1": 1, "10.96.0.2": 1, "10.96.0.3": 1}
    await world.write(Kind="service-intentions", Name="*", Sources=[{"Name": "client", "Action": "deny"}])
    assert await led() == {"10.96.0.1": 0, "10.96.0.2": 0}, "the third one refuses by itself"


async def test_service_defaults_can_enable_direct_dialing(world: World) -> None:
    await world.sidecar("db", "10.0.0.3", Mode="transparent")
    client = await world.sidecar("client", Mode="transparent")

    async def addresses() -> set[str]:
        return {one for chain in listener(await world.compose(client), "outbound").chains for one in chain.addresses}

    assert "10.0.0.3" not in await addresses()
    await world.write(Kind="service-defaults", Name="db", TransparentProxy={"DialedDirectly": True})
    assert "10.0.0.3" in await addresses()


@pytest.mark.parametrize(
    ("ports", "meta", "called"),
    [
        ({"a": [80], "b": [80]}, {POD_UID: "1"}, {"a"}),
        ({"a": [81], "b": [80, 81]}, {POD_UID: "1"}, {"b"}),
        ({"a": [80], "b": [81], "c": [80]}, {POD_UID: "1"}, set()),
        ({"a": [80], "b": [80]}, {}, {"b"}),  # Outside Kubernetes, the latest registration has the address.
    ],
)
async def test_a_pods_address_leads_to_the_service_that_has_all_its_ports(world, ports, meta, called):
    await world.write(Kind="proxy-defaults", Name="global", TransparentProxy={"DialedDirectly": True})
    for name, numbers in ports.items():
        named = [{"Name": f"p{number}", "Port": number, "Default": number == numbers[0]} for number in numbers]
        proxy = {"DestinationServiceName": name, "LocalServicePort": numbers[0], "LocalServicePorts": named}
        await world.register("n", "10.0.0.3", Service=name, Port=numbers[0])
        await world.register("n", "10.0.0.3", Service=f"{name}-p", Kind="connect-proxy", Port=1, Proxy=proxy, Meta=meta)
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    chains = [chain for chain in listener(found, "outbound").chains if "10.0.0.3" in chain.addresses]
    assert chains and bool(found.problems) == (not called)
    assert {cluster(found, to.cluster).service for chain in chains for to in chain.proxy.clusters} == called


async def test_named_ports_of_single_instances_are_told_apart(world: World) -> None:
    ports = [{"Name": name, "Port": port, "Default": not port % 10} for name, port in (("sql", 8080), ("admin", 8081))]
    direct = {"Mode": "transparent", "TransparentProxy": {"DialedDirectly": True}}
    await world.sidecar("db", "10.0.0.3", LocalServicePorts=ports, **direct)
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    chains = [one for one in listener(found, "outbound").chains if one.addresses == ("10.0.0.3",)]
    ways = {one.port: cluster(found, one.proxy.clusters[0].cluster).tls for one in chains}  # type: ignore[union-attr]
    assert {port: tls and tls.alpn for port, tls in ways.items()} == {0: (), 8081: (port_protocol("admin"),)}


async def test_exposed_paths_get_their_own_listeners(world: World) -> None:
    paths = [{"Path": "/health", "ListenerPort": 9000}, {"Path": "/m", "ListenerPort": 9001, "LocalPathPort": 99}]
    found = await world.compose(await world.sidecar("web", Expose={"Paths": paths}))
    first, second = (one for one in found.listeners if one.name.startswith("exposed_path_"))
    assert first.chains[0].tls is None
    assert table(found, "exposed_path_filter_health_9000").hosts[0].routes[0].match.path_exact == "/health"
    assert cluster(found, "exposed_cluster_99").endpoints == (Endpoint("127.0.0.1", 99),)
    assert (first.port, second.port) == (9000, 9001)


async def test_a_port_serves_only_one_exposed_path(world: World) -> None:
    paths = [{"Path": path, "ListenerPort": 9000} for path in ("/a", "/b")]
    await world.write(Kind="service-defaults", Name="web", Expose={"Paths": paths})
    found = await world.compose(await world.sidecar("web"))
    assert [one.name for one in found.listeners if one.port == 9000] == ["exposed_path_a:0.0.0.0:9000"]
    assert "/b is not exposed: another path has the port 9000" in found.problems


async def test_the_request_timeout_defaults_to_none_with_or_without_a_resolver(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await world.write(Kind="service-resolver", Name="web", RequestTimeout="61s")
    await world.write(Kind="service-resolver", Name="new", RequestTimeout="-1s")
    await world.write(Kind="service-splitter", Name="web", Splits=[{"Weight": 50}, {"Weight": 50, "Service": "new"}])
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in (("web", 5000), ("new", 5001))]
    snapshot = await world.compose(await world.sidecar("client", Upstreams=upstreams))
    assert [table(snapshot, name).hosts[0].routes[0].timeout for name in ("web", "new")] == [0, 0]


async def test_negative_timeouts_are_unlimited_and_ring_minimums_are_capped(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    ring = {"Policy": "ring_hash", "RingHashConfig": {"MaximumRingSize": 5}}
    await world.write(Kind="service-resolver", Name="web", LoadBalancer=ring)
    impossible = {"Set": {"Host": "a", "": "b", "x": "y"}, "Remove": [":path"]}
    endless = {"RequestTimeout": "-1s", "IdleTimeout": "-1s", "RequestHeaders": impossible}
    await world.write(Kind="service-router", Name="web", Routes=[{"Destination": endless}])
    upstream = {"DestinationName": "web", "LocalBindPort": 5000}
    found = await world.compose(await world.sidecar("client", Upstreams=[upstream]))
    first = table(found, "web").hosts[0].routes[0]
    assert (first.timeout, first.idle_timeout) == (0, 0)
    assert first.request_headers == HeaderChanges(set=(("x", "y"),), host="a"), "Envoy would refuse the others"
    balancing = cluster(found, first.clusters[0].cluster).balancing
    assert (balancing.minimum_ring_size, balancing.maximum_ring_size) == (5, 5)
