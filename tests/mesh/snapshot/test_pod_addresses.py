"""Calls to the addresses of transparent Pods, from the Pod's manifest to both proxies."""

import pytest
from msgspec.structs import replace

from kubernetes_controller.annotation_names import PREFIX
from kubernetes_controller.services.port_protocols import OPAQUE_PORTS
from mesh.policies.calls import CallFacts
from mesh.services.pod_addresses import ANY_PORT
from mesh.snapshot.parts import HttpProxy
from model.structs.catalog import EnvoyExtension, ServiceRef
from tests.mesh.snapshot.pods import add_pod
from tests.mesh.snapshot.world import TAIL, World, cluster, listener


async def list_called(world, caller):
    snapshot = await world.compose(caller.main, caller)
    assert not snapshot.problems
    chains = listener(snapshot, "outbound").chains
    found = {item.address: chain for chain in chains for item in snapshot.endpoints.get(chain.pods, ())}
    return snapshot, found | {address: chain for chain in chains for address in chain.addresses if not chain.port}


async def list_ports(world, pod):
    snapshot = await world.compose(pod.main, pod)
    chains = listener(snapshot, "public_listener").chains
    return snapshot, {chain.server_names[0]: chain for chain in chains if chain.stat_prefix == "pod_address"}


async def test_a_pods_address_leads_to_its_main_service_at_the_proxys_port():
    world = World()
    client = await add_pod(world, "client", "10.1.0.1", {"client": []})
    services = {"web": [{"port": 80}], "admin": [{"port": 90}]}
    await add_pod(world, "web", "10.1.0.2", services, {"traffic.sidecar.istio.io/excludeInboundPorts": "7"})
    await add_pod(world, "limited", "10.1.0.3", {"limited": [{"port": 80}]}, {f"{PREFIX}connect-service-port": "80"})
    await add_pod(world, "own", "10.1.0.4", {"own": [{"port": 80}]}, replaces=())
    snapshot, called = await list_called(world, client)
    assert called.keys() & {"10.1.0.2", "10.1.0.3", "10.1.0.4"} == {"10.1.0.2", "10.1.0.4"}
    chain = called["10.1.0.2"]
    assert chain.proxy.sends_port and chain.other_ports == (7, 20200, 21000)
    target = cluster(snapshot, f"pods~web.{TAIL}")
    assert chain.proxy.clusters[0].cluster == target.name and target.port == 20000
    await world.write(Kind="proxy-defaults", Name="global", TransparentProxy={"DialedDirectly": True})
    assert (await list_called(world, client))[1]["10.1.0.2"] == chain


@pytest.mark.parametrize("handover", [("admin", "web"), ("web", "admin")])
async def test_in_a_handover_callers_have_chains_for_both_services_and_accept_both_certificates(handover):
    world = World()
    client = await add_pod(world, "client", "10.1.0.1", {"client": []})
    web = await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 80}], "admin": [{"port": 90}]}, handover=handover)
    assert {chain.tls.certificate for chain in (await list_ports(world, web))[1].values()} == {handover[0]}
    snapshot, called = await list_called(world, client)
    assert called["10.1.0.2"].pods == f"pods~{handover[0]}.{TAIL}"
    for name in (f"pods~{service}.{TAIL}" for service in handover):
        assert [chain.pod_ip_versions for chain in listener(snapshot, "outbound").chains if chain.pods == name] == [
            (4,)
        ]
        assert [uri.rpartition("/")[2] for uri in cluster(snapshot, name).tls.identities] == ["admin", "web"]
    on_host = await world.compose(await world.sidecar("shop", Mode="transparent"))
    (chain,) = (item for item in listener(on_host, "outbound").chains if "10.1.0.2" in item.addresses)
    assert chain.proxy.clusters[0].cluster == called["10.1.0.2"].pods


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ({}, [True, False, True]),
        ({"Protocol": "tcp"}, [False, False, False]),
        ({"Ports": [{"Name": "db", "Protocol": "http"}]}, [True, True, True]),
        ({"Declared": {"Protocol": "tcp", "Ports": [{"Name": "grpc", "Protocol": "grpc"}]}}, [False, False, True]),
    ],
)
async def test_a_port_has_the_protocol_of_its_service_even_without_an_entry(entry, expected):
    world = World()
    ports = {"http": 5000, "db": 5001, "grpc": 5002}
    web = await add_pod(world, "web", "10.1.0.2", {"web": [{"name": x, "port": port} for x, port in ports.items()]})
    if entry:
        await world.write(Kind="service-defaults", Name="web", **entry)
    _, chains = await list_ports(world, web)
    assert [isinstance(chains[str(port)].proxy, HttpProxy) for port in ports.values()] == expected


async def test_only_the_controller_can_begin_a_handover():
    world = World()
    client = await add_pod(world, "client", "10.1.0.1", {"client": []})
    await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 80}]})
    proxy = {"DestinationServiceName": "thief", "Config": {"pod_address": {"handover": ["thief", "web"]}}}
    await world.register("n2", "10.1.0.2", Service="thief-proxy", Kind="connect-proxy", Port=20000, Proxy=proxy)
    assert (await list_called(world, client))[1]["10.1.0.2"].pods == f"pods~web.{TAIL}"


async def test_another_pod_changes_one_table_and_no_listener():
    translate = pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")
    world, services = World(), {"web": [{"port": 80}]}
    client = await add_pod(world, "client", "10.1.0.1", {"client": []})
    await add_pod(world, "web", "10.1.0.2", services)
    before, _ = await list_called(world, client)
    await add_pod(world, "web-2", "10.1.0.13", services)
    after, _ = await list_called(world, client)
    assert translate.differs_only_in_endpoints(before, after)
    earlier = translate.translate_snapshot(before)
    later = translate.update_endpoints(earlier, after)
    assert later == translate.translate_snapshot(after)
    changed = [name for kind in later for name, item in later[kind].items() if earlier[kind][name] != item]
    assert sorted(changed) == ["lictor.pod.table3", f"web.{TAIL}"]

    on_host = await world.compose(await world.sidecar("shop", Mode="transparent"))
    assert ("10.1.0.13", "10.1.0.2") in (chain.addresses for chain in listener(on_host, "outbound").chains)


async def test_each_port_has_the_rules_of_its_service_and_the_certificate_of_the_main_one():
    world = World()
    web = await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 80}], "admin": [{"port": 90}]})
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(Kind="service-intentions", Name="admin", Sources=[{"Name": "shop", "Action": "deny"}])
    denial = {"Action": "deny", "Ports": ["9100"], "Rules": [{}]}
    await world.write(Kind="workload-policy", Name="deny", Authorization=denial)
    snapshot, chains = await list_ports(world, web)
    assert {chain.tls.certificate for chain in chains.values()} == {"web"}
    assert isinstance(chains.pop("80").proxy, HttpProxy) and not chains.pop("20000").proxy.clusters
    shop = CallFacts(ServiceRef("shop"))
    allowed = {name: shop.decide(chain.proxy.authorization).is_allowed for name, chain in chains.items()}
    assert allowed == {"90": False, "9100": False, ANY_PORT: True}
    assert listener(snapshot, "public_listener").tls_ports == (20000,)


async def test_the_called_proxy_refuses_a_denied_caller_unless_some_pods_have_none():
    world = World()
    client = await add_pod(world, "client", "10.1.0.1", {"client": []})
    await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 80}]})
    await world.write(Kind="service-intentions", Name="web", Sources=[{"Name": "client", "Action": "deny"}])
    assert (await list_called(world, client))[1]["10.1.0.2"].proxy.sends_port
    tagged = {"unproxied": {"Address": "10.1.0.9", "Port": 80}}
    await world.register("k8s", "10.0.0.2", Service="web", Address="10.1.0.9", Port=80, TaggedAddresses=tagged)
    snapshot, _ = await list_called(world, client)
    assert not any(item.service == "web" for item in snapshot.clusters)


@pytest.mark.parametrize(
    ("port", "options", "entry", "is_detected"),
    [
        ({}, {}, {}, True),
        ({"name": "api"}, {}, {"Declared": {"Protocol": "tcp", "Ports": [{"Name": "x", "Protocol": "http"}]}}, True),
        ({"name": "tcp-api"}, {}, {}, False),
        ({"appProtocol": "tcp"}, {}, {}, False),
        ({}, {"replaces": ()}, {}, False),
        ({}, {"opaque": "8000-9000"}, {}, False),
        ({}, {"annotations": {OPAQUE_PORTS: "8080"}}, {}, False),
        ({}, {}, {"Protocol": "tcp"}, False),
    ],
)
async def test_http_is_recognized_only_where_nothing_names_a_protocol(port, options, entry, is_detected):
    world = World()
    web = await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 80, "targetPort": 8080, **port}]}, **options)
    await world.write(Kind="service-defaults", Name="web", **entry)
    _, chains = await list_ports(world, web)
    assert chains["8080"].proxy.clusters[0].cluster == ("detection_local_app" if is_detected else "local_app")
    assert chains["8080"].proxy.authorization is not None


@pytest.mark.parametrize(
    ("port", "container", "is_detected"),
    [
        ({}, {}, False),
        ({"name": "carbon"}, {"readinessProbe": {"tcpSocket": {"port": 2003}}}, False),
        ({"name": "websecure"}, {"readinessProbe": {"httpGet": {"port": 2003, "scheme": "HTTPS"}}}, False),
        ({"port": 80, "targetPort": 2003}, {}, True),
        ({"name": "admin-api"}, {}, True),
        ({}, {"ports": [{"containerPort": 2003, "name": "http"}]}, True),
        ({}, {"readinessProbe": {"grpc": {"port": 2003}}}, True),
    ],
)
async def test_http_is_looked_for_only_where_something_suggests_it(port, container, is_detected):
    world = World()
    _, chains = await list_ports(
        world, await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 2003, **port}]}, **container)
    )
    assert chains["2003"].proxy.clusters[0].cluster.startswith("detection") == is_detected


async def test_http_is_recognized_at_the_containers_ports_that_no_service_lists():
    world, names = World(), {80: "api", 9100: "metrics", 9090: "tcp-peers", 3306: ""}
    ports = [{"containerPort": number, "name": name} for number, name in names.items()]
    web = await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 80, "name": "tcp"}]}, ports=ports)
    snapshot, chains = await list_ports(world, web)
    assert chains.keys() == {"80", "9100", "20000", ANY_PORT} and chains["9100"].proxy.authorization is not None
    (internal,) = (item for item in snapshot.listeners if not item.address)
    assert chains["9100"].proxy.clusters[0].cluster == internal.name
    assert cluster(snapshot, internal.chains[-1].proxy.clusters[0].cluster).endpoints[0].port == 9100


async def test_a_further_services_extension_also_guards_a_port_at_which_http_is_recognized():
    translate = pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")
    world = World()
    web = await add_pod(world, "web", "10.1.0.2", {"web": [{"port": 80}], "admin": [{"port": 90}]})
    arguments = {"ProxyType": "connect-proxy", "Config": {"GrpcService": {"Target": {"URI": "127.0.0.1:9191"}}}}
    extensions = [EnvoyExtension(name="builtin/ext-authz", arguments=arguments)]
    admin = replace(web.further[0], proxy=replace(web.further[0].proxy, envoy_extensions=extensions))
    resources = translate.translate_snapshot(await world.compose(web.main, web._replace(further=(admin,))))
    encoded = resources[translate.LISTENER]["public_listener:10.1.0.2:20000"].encoded
    assert encoded.count(b"network.ext_authz.v3.ExtAuthz") == 2  # By its Service, and by the Pod's address.
