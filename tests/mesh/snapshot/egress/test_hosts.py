"""What a transparent proxy does with the hosts of ServiceEntries, and with a Sidecar, in a cluster with namespaces."""

from collections.abc import Mapping, Sequence

import pytest

from mesh.documents.names import Names
from mesh.naming import PASSTHROUGH_CLUSTER, PASSTHROUGH_HTTP_CLUSTER
from mesh.services.unproxied_pods import REGISTRY, SERVICE_NAME
from mesh.snapshot.dependencies import Chain, Endpoints
from mesh.snapshot.parts import Cluster, Endpoint, HttpProxy, Snapshot, TcpProxy
from tests.mesh.snapshot.world import World, cluster, listener, table

HTTP, TLS = "{number: 80, name: http, protocol: HTTP}", "{number: 443, name: tls, protocol: TLS}"
STATIC = "resolution: STATIC, endpoints: [{address: 192.0.2.1}]"


class OneNamespace(Names):
    """A Kubernetes cluster whose services are all in `default`."""

    in_kubernetes = True

    def selected(self, namespace: str, labels: Mapping[str, str]) -> Sequence[str]:
        return []

    def inside(self, namespace: str) -> Sequence[str]:
        return [f"{namespace}-web"]


class ReplacingIstio(OneNamespace):
    """Such a cluster under `-replace=istio`."""

    def replaces(self, mesh: str) -> bool:
        return mesh == "istio"


def document(kind: str, namespace: str, spec: str, name: str = "api") -> str:
    metadata = f"{{name: {name}, namespace: {namespace}}}"
    return f"---\n{{apiVersion: networking.istio.io/v1, kind: {kind}, metadata: {metadata}, spec: {{{spec}}}}}\n"


def api(namespace: str, rest: str = STATIC, ports: str = HTTP, host: str = "api.example", name: str = "api") -> str:
    return document("ServiceEntry", namespace, f"hosts: ['{host}'], ports: [{ports}], {rest}", name)


@pytest.fixture
async def world() -> World:
    made = World()
    await made.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    return made


async def pod(world: World, namespace: str, **labels: str) -> Snapshot:
    proxy = {"DestinationServiceName": "client", "Mode": "transparent", "Config": {"pod_address": {}}}
    meta = {"k8s-namespace": namespace, **labels}
    return await world.compose(
        await world.register(
            "n", "10.0.0.1", Service="client-proxy", Kind="connect-proxy", Port=1, Proxy=proxy, Meta=meta
        )
    )


def called(snapshot: Snapshot, host: str = "api.example", port: int = 80) -> Cluster:
    (found,) = [item for item in table(snapshot, f"destinations:{port}").hosts if host in item.domains]
    return cluster(snapshot, found.routes[0].clusters[0].cluster)


def outside_chains(snapshot: Snapshot) -> dict[tuple[object, ...], str]:
    """The cluster of each chain for connections, by its port and its addresses or names."""
    listeners = [item for item in snapshot.listeners if item.redirected]
    chains = [chain for item in listeners for chain in item.chains if chain.port]
    return {
        (chain.port, *chain.addresses, *chain.server_names): chain.proxy.clusters[0].cluster
        for chain in chains
        if isinstance(chain.proxy, TcpProxy)
    }


async def test_another_namespace_opens_a_host_but_does_not_divert_it(world: World) -> None:
    await world.write_documents(api("team"), OneNamespace())
    assert called(await pod(world, "team")).endpoints == (Endpoint("192.0.2.1", 80),)
    assert called(await pod(world, "prod")).name == PASSTHROUGH_HTTP_CLUSTER
    await world.write(Kind="mesh")
    assert not [item for item in (await pod(world, "prod")).routes if item.name.startswith("destinations")]


ORIGINATED = api("team", "resolution: DNS", "{number: 80, name: http, protocol: HTTP, targetPort: 443}")


def tls_rule(settings: str = "mode: SIMPLE") -> str:
    return document("DestinationRule", "team", f"host: api.example, trafficPolicy: {{tls: {{{settings}}}}}")


async def test_another_namespace_lends_its_tls_but_does_not_choose_the_receiver(world: World) -> None:
    await world.write_documents(ORIGINATED + tls_rule("mode: SIMPLE, sni: cdn.example"), OneNamespace(), "plain text")
    assert called(await pod(world, "team")).tls.server_name == "cdn.example"
    lent = called(await pod(world, "prod"))
    assert (lent.discovery, lent.port, lent.tls.system_roots) == ("original-destination", 443, True)
    assert (lent.tls.server_name, lent.tls.identities) == ("api.example", ("cdn.example",))


async def test_where_all_calls_pass_another_namespaces_tls_takes_no_port(world: World) -> None:
    await world.write(Kind="mesh")
    await world.write_documents(ORIGINATED + tls_rule(), OneNamespace(), "plain text")
    assert not [item for item in (await pod(world, "prod")).routes if item.name.startswith("destinations")]


async def list_service(world: World, name: str, address: str, ports: str, opaque: str = "") -> None:
    meta = {"k8s-namespace": "old", SERVICE_NAME: name, "k8s-service-ports": ports, "k8s-opaque-ports": opaque}
    await world.register("k8s", "10.0.0.2", ID=name, Service=REGISTRY, Address=address, Meta=meta)


async def test_in_place_of_istio_all_pods_use_another_namespaces_tls(world: World) -> None:
    await world.write(Kind="mesh")
    await list_service(world, "web", "10.96.0.1", "80")
    await world.write_documents(ORIGINATED + tls_rule(), ReplacingIstio())
    snapshot = await pod(world, "prod")
    assert outside_chains(snapshot) == {(80, "10.96.0.1"): PASSTHROUGH_CLUSTER, (80,): "detection_destinations:80"}
    lent = called(snapshot)
    assert (lent.discovery, lent.port, lent.tls.server_name) == ("original-destination", 443, "api.example")
    assert called(snapshot, "*").name == PASSTHROUGH_HTTP_CLUSTER


def needs_host(snapshot: Snapshot) -> bool:
    proxies = (chain.proxy for item in snapshot.listeners for chain in item.chains)
    return any(isinstance(proxy, HttpProxy) and proxy.needs_host for proxy in proxies)


@pytest.mark.parametrize("namespace", ["team", "prod"])
async def test_a_request_needs_its_host_only_at_a_port_with_tls(world: World, namespace: str) -> None:
    await world.write(Kind="mesh")
    await world.write_documents(ORIGINATED, ReplacingIstio())
    assert not needs_host(await pod(world, namespace))
    await world.write_documents(ORIGINATED + tls_rule(), ReplacingIstio())
    assert needs_host(await pod(world, namespace))


async def test_a_request_to_a_service_without_proxies_needs_no_host(world: World) -> None:
    await world.write(Kind="mesh")
    await list_service(world, "web", "10.96.0.1", "80")
    await world.write_documents(ORIGINATED + tls_rule(), ReplacingIstio())
    chains = (chain for item in (await pod(world, "team")).listeners for chain in item.chains)
    reading = {chain.addresses: chain.proxy.needs_host for chain in chains if isinstance(chain.proxy, HttpProxy)}
    assert reading == {("10.96.0.1",): False, (): True}


async def test_a_proxy_that_cannot_apply_lent_tls_says_so(world: World) -> None:
    await world.write(Kind="mesh")
    await world.write_documents(ORIGINATED + tls_rule(), ReplacingIstio())
    snapshot = await world.compose(await world.sidecar("shop", Mode="transparent"))
    assert [text.partition(": ")[0] for text in snapshot.problems] == ["calls to api.example:80 are in plain text"]
    assert not (await pod(world, "prod")).problems


@pytest.mark.parametrize("exports", ["[.]", "[., prod]"])
async def test_tls_is_lent_only_where_its_rule_is_exported(world: World, exports: str) -> None:
    await world.write(Kind="mesh")
    rule = tls_rule().replace("host:", f"exportTo: {exports}, host:")
    await world.write_documents(ORIGINATED + rule, ReplacingIstio())
    assert bool(outside_chains(await pod(world, "prod"))) == ("prod" in exports)
    assert not outside_chains(await pod(world, "other")) and called(await pod(world, "team")).tls


@pytest.mark.parametrize("subset", ["", "secure"])
async def test_tls_is_lent_for_a_port_whose_route_leads_to_one_with_tls(world: World, subset: str) -> None:
    await world.write(Kind="mesh")
    entry = api("team", "resolution: DNS", f"{HTTP}, {{number: 443, name: https, protocol: HTTPS}}")
    route = "{match: [{port: 80}], route: [{destination: {host: api.example, port: {number: 443}}}]}"
    policy = "{portLevelSettings: [{port: {number: 443}, tls: {mode: SIMPLE}}]}"
    rule = f"trafficPolicy: {policy}"
    if subset:
        route, rule = route.replace("host:", f"subset: {subset}, host:"), f"subsets: [{{name: {subset}, {rule}}}]"
    documents = document("VirtualService", "team", f"hosts: [api.example], http: [{route}]")
    documents += document("DestinationRule", "team", f"host: api.example, {rule}")
    await world.write_documents(entry + documents, ReplacingIstio(), "does not route the calls to api.example")
    snapshot = await pod(world, "prod")
    assert (called(snapshot).port, called(snapshot).tls.server_name) == (443, "api.example")
    assert list(outside_chains(snapshot)) == [(80,)]
    assert needs_host(snapshot) and needs_host(await pod(world, "team"))


async def test_a_route_to_another_host_with_tls_says_that_other_namespaces_stay_plain(world: World) -> None:
    entry = api("team", "resolution: DNS") + api("team", "resolution: DNS", host="old.example", name="old")
    route = document(
        "VirtualService", "team", "hosts: [old.example], http: [{route: [{destination: {host: api.example}}]}]"
    )
    await world.write_documents(entry + tls_rule() + route, ReplacingIstio(), "leaves in plain text the calls to old.")


async def test_lent_tls_takes_no_address_of_a_service(world: World) -> None:
    await world.write(Kind="mesh")
    await list_service(world, "db", "10.96.0.1", "5432")
    entry = api("team", "addresses: [10.96.0.1, 10.96.0.0/16]", "{number: 5432}")
    await world.write_documents(entry + tls_rule(), ReplacingIstio())
    chains = outside_chains(await pod(world, "prod"))
    assert chains.pop((5432, "10.96.0.1")) == PASSTHROUGH_CLUSTER
    assert list(chains) == [(5432, "10.96.0.0/16")] and PASSTHROUGH_CLUSTER not in chains.values()


async def test_lent_tls_takes_no_name_of_a_service_beside_an_own_host(world: World) -> None:
    await world.write(Kind="mesh")
    await list_service(world, "web", "10.96.0.1", "80")
    lent = (ORIGINATED + tls_rule()).replace("api.example", "web.old")
    await world.write_documents(lent + api("prod"), ReplacingIstio())
    hosts = table(await pod(world, "prod"), "destinations:80").hosts
    assert [host.domains[0] for host in hosts] == ["api.example", "*"]


async def test_a_namespaces_own_entry_frees_it_from_lent_tls(world: World) -> None:
    await world.write(Kind="mesh")
    await world.write_documents(ORIGINATED + tls_rule() + api("prod", "resolution: DNS"), ReplacingIstio())
    assert called(await pod(world, "prod")).tls is None


@pytest.mark.parametrize(("spares", "expected"), [(True, {(5432, "10.96.0.2")}), (False, set())])
async def test_a_service_that_may_be_a_host_keeps_its_tls(world: World, spares: bool, expected: set) -> None:
    """Entries from before 0.9 lack `SparesServices`, and their host's name may be an alias of any Service."""
    await world.write(Kind="mesh")
    await list_service(world, "db", "10.96.0.1", "5432")
    await list_service(world, "other", "10.96.0.2", "5432")
    port = {"Number": 5432, "Protocol": "tcp", "Resolution": "dns", "Endpoints": [{"Address": "db.old.svc"}]}
    external = {"Host": "db.example", "Ports": [port], "TLS": [{"Mode": "simple", "SparesServices": spares}]}
    await world.write(Kind="terminating-gateway", Name="db", Services=[{"Name": "db", "External": external}])
    chains = outside_chains(await pod(world, "prod"))
    assert {key for key, name in chains.items() if name == PASSTHROUGH_CLUSTER} == expected and (5432,) in chains


async def test_a_final_dot_does_not_lead_around_a_host(world: World) -> None:
    await world.write_documents(ORIGINATED + tls_rule(), OneNamespace(), "plain text")
    for namespace in ("team", "prod"):
        snapshot = await pod(world, namespace)
        assert called(snapshot, "api.example.") == called(snapshot, "api.example.:80") == called(snapshot)


async def test_a_host_leaves_services_without_proxies_their_ports(world: World) -> None:
    await world.write(Kind="mesh")
    for number, (ports, opaque) in enumerate((("80", ""), ("80,6379", "80"), ("5432", "")), 1):
        meta = {"k8s-namespace": "old", "k8s-service-ports": ports, "k8s-opaque-ports": opaque}
        await world.register(
            "k8s", "10.0.0.2", ID=str(number), Service=REGISTRY, Address=f"10.96.0.{number}", Meta=meta
        )
    documents = api("prod", ports=f"{HTTP}, {{number: 6379}}")
    documents += api("prod", f"{STATIC}, addresses: [10.96.0.0/24]", "{number: 5432}", "db.example", "db")
    await world.write_documents(documents + api("prod", STATIC, "{number: 5432}", "all.example", "all"), OneNamespace())
    chains = outside_chains(await pod(world, "prod"))
    passing = {key for key, name in chains.items() if name == PASSTHROUGH_CLUSTER}
    assert passing == {(80, "10.96.0.2"), (6379, "10.96.0.2")} and (6379,) in chains


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("VirtualService", "hosts: [api.example], http: [{timeout: 1s, route: [{destination: {host: api.example}}]}]"),
        ("DestinationRule", "host: api.example, trafficPolicy: {connectionPool: {tcp: {maxConnections: 10}}}"),
    ],
)
async def test_own_documents_do_not_end_the_tls_of_another_namespaces_host(world: World, kind: str, spec: str) -> None:
    await world.write_documents(ORIGINATED + tls_rule() + document(kind, "prod", spec), OneNamespace(), "plain text")
    routed = called(await pod(world, "prod"))
    assert (routed.discovery, routed.port, routed.tls.server_name) == ("original-destination", 443, "api.example")


async def test_istio_system_decides_for_namespaces_without_their_own_entry(world: World) -> None:
    await world.write_documents(
        api("istio-system") + api("prod", "resolution: DNS"), OneNamespace(), "has no effect at terminating gateways"
    )
    assert called(await pod(world, "team")).endpoints == (Endpoint("192.0.2.1", 80),)
    own = called(await pod(world, "prod"))
    assert (own.discovery, own.endpoints) == ("strict-dns", (Endpoint("api.example", 80),))


async def test_a_host_is_known_only_where_it_is_exported(world: World) -> None:
    await world.write_documents(api("istio-system", f"{STATIC}, exportTo: [prod]", TLS), OneNamespace())
    assert list(outside_chains(await pod(world, "prod"))) == [(443, "api.example")]
    assert not outside_chains(await pod(world, "team"))


async def test_another_namespace_takes_nothing_from_wildcards_and_blocks(world: World) -> None:
    tcp = "{number: 5432, name: db, protocol: TCP}"
    own = api("prod", STATIC, TLS, "*.example") + api("prod", f"{STATIC}, addresses: [10.1.0.0/16]", tcp, "db.x", "db")
    foreign = api("team", "addresses: [10.1.2.3, 10.2.0.1]", f"{TLS}, {tcp}")
    foreign += api("team", "addresses: [10.1.2.3, 10.2.0.1]", TLS, "other.test", "other")
    await world.write_documents(own + foreign, OneNamespace())
    chains = outside_chains(await pod(world, "prod"))
    assert {key for key, name in chains.items() if name == PASSTHROUGH_CLUSTER} == {
        (443, "other.test"),
        (5432, "10.2.0.1"),
    }
    assert {key for key, name in chains.items() if name != PASSTHROUGH_CLUSTER} == {
        (443, "*.example"),
        (5432, "10.1.0.0/16"),
    }


async def test_no_entry_captures_the_address_of_a_service(world: World) -> None:
    await world.sidecar("web", "10.0.0.2")
    addresses = f"addresses: [{world.server.store.virtual_ips.address('web')}, 192.0.2.7]"
    await world.write_documents(api("istio-system", f"{STATIC}, {addresses}", "{number: 9}"), OneNamespace())
    assert list(outside_chains(await pod(world, "prod"))) == [(9, "192.0.2.7")]


async def test_entries_for_one_host_add_up(world: World) -> None:
    other = api("prod", "resolution: STATIC, endpoints: [{address: 192.0.2.2}]", f"{HTTP}, {TLS}", name="other")
    await world.write_documents(api("prod") + other, OneNamespace())
    found = await pod(world, "prod")
    assert [item.address for item in called(found).endpoints] == ["192.0.2.1", "192.0.2.2"]
    assert cluster(found, outside_chains(found)[443, "api.example"]).endpoints == (Endpoint("192.0.2.2", 443),)


async def test_routes_for_a_shared_host_apply_to_their_own_namespace(world: World) -> None:
    route = "hosts: [api.example], http: [{timeout: 1s, route: [{destination: {host: api.example}}]}]"
    await world.write_documents(api("istio-system") + document("VirtualService", "team", route), OneNamespace())
    for namespace, timeout in (("team", 1.0), ("prod", 0)):
        found = await pod(world, namespace)
        assert table(found, "destinations:80").hosts[0].routes[0].timeout == timeout
        assert called(found).endpoints == (Endpoint("192.0.2.1", 80),)


async def test_a_terminating_gateway_and_its_intentions_are_not_bypassed(world: World) -> None:
    await world.write_documents(api("prod"), OneNamespace())
    await world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "api-example"}])
    await world.register("exit", "10.0.0.9", Service="exit", Kind="terminating-gateway", Port=8443)
    found = await pod(world, "prod")
    assert found.endpoints[called(found, "192.0.2.1").name] == (Endpoint("10.0.0.9", 8443),)
    await world.write(Kind="service-intentions", Name="api-example", Sources=[{"Name": "client", "Action": "deny"}])
    assert not [item for item in (await pod(world, "prod")).routes if item.name.startswith("destinations")]


async def test_a_services_routes_lead_no_other_namespace_to_its_local_ports(world: World) -> None:
    await world.sidecar("web", "10.0.0.2")
    local = "resolution: STATIC, endpoints: [{address: 127.0.0.1}, {address: 192.0.2.1}]"
    route = "hosts: [web], http: [{route: [{destination: {host: api.example}}]}]"
    await world.write_documents(api("team", local) + document("VirtualService", "team", route), OneNamespace())
    for namespace, addresses in (("team", ["127.0.0.1", "192.0.2.1"]), ("prod", ["192.0.2.1"])):
        found = await pod(world, namespace)
        name = table(found, "web").hosts[0].routes[0].clusters[0].cluster
        assert [item.address for item in cluster(found, name).endpoints] == addresses


async def test_workload_entries_with_accounts_are_called_with_mutual_tls(world: World) -> None:
    text = api("prod", "location: MESH_INTERNAL, resolution: STATIC, workloadSelector: {labels: {app: vm}}")
    spec = "address: 192.0.2.5, serviceAccount: legacy, labels: {app: vm}, ports: {http: 8080}, weight: 3"
    await world.write_documents(text + document("WorkloadEntry", "prod", spec), OneNamespace())
    found = called(await pod(world, "prod"))
    assert found.endpoints == (Endpoint("192.0.2.5", 8080, 3),)
    assert (
        found.tls is not None and found.tls.mesh and "spiffe://cluster.local/ns/prod/sa/legacy" in found.tls.identities
    )


async def test_a_workload_group_stands_for_the_service_of_its_name(world: World) -> None:
    await world.sidecar("legacy", "10.0.0.2")
    text = api("prod", "location: MESH_INTERNAL, resolution: STATIC, workloadSelector: {labels: {app: vm}}")
    text += document("WorkloadGroup", "prod", "metadata: {labels: {app: vm}}", "legacy")
    await world.write_documents(text, OneNamespace())
    found = await pod(world, "prod")
    assert found.endpoints[called(found).name] == (Endpoint("10.0.0.2", 21000),)


async def test_a_sidecar_narrows_what_a_proxy_watches(world: World) -> None:
    for number, name in enumerate(("prod-web", "team-web", "db")):
        await world.sidecar(name, f"10.0.1.{number}")
    hosts = "workloadSelector: {labels: {app: a}}, egress: [{hosts: ['./*', data/db.data.svc.cluster.local]}]"
    text = api("prod", ports=TLS) + api("team", STATIC, TLS, "other.test") + document("Sidecar", "prod", hosts)
    await world.write_documents(text, OneNamespace())
    assert list(outside_chains(await pod(world, "prod", app="a"))) == [(443, "api.example")]
    watched = {item.service for item in world.answers if isinstance(item, Chain | Endpoints)}
    assert {"prod-web", "db"} <= watched and "team-web" not in watched
    assert len(outside_chains(await pod(world, "prod", app="b"))) == 2


async def test_a_sidecar_may_refuse_all_other_calls() -> None:
    world = World()
    await world.register("n", "10.0.0.1", Service="client")
    text = document("Sidecar", "istio-system", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}")
    text += document("Sidecar", "team", "outboundTrafficPolicy: {mode: ALLOW_ANY}")
    await world.write_documents(text, OneNamespace())
    assert listener(await pod(world, "prod"), "outbound_listener").default is None
    assert listener(await pod(world, "team"), "outbound_listener").default is not None
