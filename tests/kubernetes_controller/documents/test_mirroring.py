"""With mirroring, the documents of a Kubernetes namespace become entries of its own namespace."""

from typing import Any

from kubernetes_controller.documents.owners import TRUSTED, parse_trusted
from mesh.entries.plan import format_entry
from model.names import EntryKey
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

SUBSETS = "{host: web, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}"
SPLIT = """{hosts: [web], http: [{route: [{destination: {host: web, subset: v1}, weight: %d},
    {destination: {host: web, subset: v2}, weight: %d}]}]}"""
ROUTE = "{hosts: [web], http: [{route: [{destination: {host: %s}}]}]}"
PROVIDER = "{issuer: %s, jsonWebKeySet: {remote: {uri: 'https://login.example/keys'}}}"


def mirrored(*services: str) -> SimulatedCluster:
    cluster = SimulatedCluster(is_mirrored=True)
    for path in services:
        cluster.add_service(path)
        cluster.add_pod(path)
    return cluster


def entry(cluster: SimulatedCluster, kind: str, path: str) -> Any:
    namespace, _, name = path.rpartition("/")
    return cluster.servers.entries[EntryKey(kind, name, namespace)]


async def test_the_same_documents_in_two_namespaces_share_nothing() -> None:
    cluster = mirrored("prod/web", "staging/web")
    for namespace, share in (("prod", 90), ("staging", 50)):
        cluster.apply("DestinationRule", f"{namespace}/web", SUBSETS)
        cluster.apply("VirtualService", f"{namespace}/web", SPLIT % (share, 100 - share))
        cluster.apply("JWTProvider", f"{namespace}/login", PROVIDER % namespace)
        spec = "{destination: {name: web}, jwt: {providers: [{name: login}]}, sources: [{name: shop, action: allow}]}"
        cluster.apply("ServiceIntentions", f"{namespace}/callers", spec)
    await cluster.sync()
    assert not cluster.events
    assert {key.namespace for key in cluster.servers.entries if key.kind != "jwt-provider"} == {"prod", "staging"}
    for namespace, share in (("prod", 90), ("staging", 50)):
        splits = entry(cluster, "service-splitter", f"{namespace}/web").splits
        assert [(split.namespace, split.weight) for split in splits] == [("", share), ("", 100 - share)]
        (provider,) = entry(cluster, "service-intentions", f"{namespace}/web").jwt.providers
        assert entry(cluster, "jwt-provider", provider.name).issuer == namespace


async def test_a_route_leads_to_other_namespaces_and_to_hosts_without_writing_there() -> None:
    hosts = {
        "api.prod": ("api", "prod"),
        "api.prod.svc": ("api", "prod"),
        "api.prod.svc.cluster.local": ("api", "prod"),
        "api.virtual.prod.ns.consul": ("api", "prod"),
        "api.service.consul": ("api", "default"),
    }
    for host, expected in hosts.items():
        cluster = mirrored("team/web", "prod/api")
        cluster.servers.put(Kind="service-defaults", Name="api", Protocol="http")
        cluster.apply("ServiceDefaults", "prod/api", "protocol: http")
        await cluster.sync()
        before = dict(cluster.servers.entries)
        cluster.apply("VirtualService", "team/web", ROUTE % host)
        await cluster.sync()
        assert not cluster.events
        assert {key: row for key, row in cluster.servers.entries.items() if key.namespace != "team"} == before
        (split,) = entry(cluster, "service-splitter", "team/web").splits
        assert (split.service, split.namespace) == expected


async def test_the_namespace_fields_of_consul_k8s_are_kept() -> None:
    cluster = mirrored("prod/web")
    sources = (
        "[{name: a, action: allow}, {name: a, namespace: default, action: deny}, {name: a, namespace: x, action: deny}]"
    )
    cluster.apply("ServiceIntentions", "prod/web", f"{{destination: {{name: web}}, sources: {sources}}}")
    cluster.apply("ServiceResolver", "prod/old", "redirect: {service: web, namespace: default}")
    everything = "{destination: {name: '*', namespace: '*'}, sources: [{name: '*', namespace: '*', action: deny}]}"
    cluster.apply("ServiceIntentions", "lictor/all", everything)
    cluster.apply("ServiceIntentions", "team/all", everything)
    cluster.apply(
        "ServiceIntentions", "team/web", f"{{destination: {{name: web, namespace: prod}}, sources: {sources}}}"
    )
    await cluster.sync()
    written = entry(cluster, "service-intentions", "prod/web").sources
    assert {source.namespace: source.action for source in written} == {"": "allow", "default": "deny", "x": "deny"}
    redirect = format_entry(entry(cluster, "service-resolver", "prod/old"))["Redirect"]
    assert redirect == {"Service": "web", "Namespace": "default"}
    assert entry(cluster, "service-intentions", "*/*").meta["external-k8s-ref"] == "ServiceIntentions lictor/all"
    assert "'prod/web', which belongs to the namespace 'prod'" in cluster.conditions["team/web"]["message"]
    assert cluster.conditions["team/all"]["status"] == "False"


async def test_a_manual_denial_of_a_caller_in_default_is_kept_apart_from_its_namesake() -> None:
    cluster = mirrored("prod/web")
    cluster.apply("ServiceIntentions", "prod/web", "{destination: {name: web}, sources: [{name: a, action: allow}]}")
    await cluster.sync()
    sources = [
        {"Name": "a", "Namespace": "prod", "Action": "allow"},
        {"Name": "a", "Namespace": "default", "Action": "deny"},
    ]
    cluster.servers.put(Kind="service-intentions", Name="web", Namespace="prod", Sources=sources)
    cluster.apply("ServiceIntentions", "prod/web", "{destination: {name: web}, sources: [{name: b, action: allow}]}")
    await cluster.sync()
    written = entry(cluster, "service-intentions", "prod/web").sources
    assert {(item.name, item.namespace, item.action) for item in written} == {
        ("b", "", "allow"),
        ("a", "default", "deny"),
    }


async def test_a_namespace_that_cannot_be_created_stops_no_other_and_is_tried_again() -> None:
    cluster = mirrored()
    cluster.blocked.add("staging")
    for namespace in ("staging", "prod"):
        cluster.apply("ServiceDefaults", f"{namespace}/web", "protocol: grpc")
    await cluster.sync()
    assert list(cluster.servers.entries) == [("service-defaults", "web", "prod")]
    assert cluster.conditions["staging/web"]["message"].endswith("is being deleted: an older agent is running")
    cluster.blocked.clear()
    await cluster.sync()
    assert entry(cluster, "service-defaults", "staging/web").protocol == "grpc"
    assert cluster.conditions["staging/web"]["status"] == "True"


async def test_a_route_from_another_namespace_does_not_keep_a_service_from_changing() -> None:
    cluster = mirrored("team/web", "prod/api")
    cluster.apply("ServiceDefaults", "prod/api", "protocol: http")
    cluster.apply("VirtualService", "team/web", ROUTE % "api.prod")
    await cluster.sync()
    cluster.apply("ServiceDefaults", "prod/api", "protocol: tcp")
    await cluster.sync()
    assert entry(cluster, "service-defaults", "prod/api").protocol == "tcp"
    assert (cluster.conditions["prod/api"]["status"], cluster.conditions["team/web"]["status"]) == ("True", "False")


async def test_of_two_splits_that_lead_to_each_other_the_first_stays() -> None:
    cluster = mirrored("team/web", "prod/api")
    for path in ("team/web", "prod/api"):
        cluster.apply("ServiceDefaults", path, "protocol: http")
    cluster.apply("ServiceSplitter", "team/web", "splits: [{weight: 100, service: api, namespace: prod}]")
    await cluster.sync()
    cluster.apply("ServiceSplitter", "prod/api", "splits: [{weight: 100, service: web, namespace: team}]")
    await cluster.sync()
    assert [key.name for key in cluster.servers.entries if key.kind == "service-splitter"] == ["web"]
    assert "circular reference" in cluster.conditions["prod/api"]["message"]


def test_default_is_trusted_only_where_no_other_mesh_is_replaced() -> None:
    assert (parse_trusted({}), parse_trusted({}, replaces_mesh=True)) == (["default"], [])
    assert parse_trusted({TRUSTED: "a, b"}, replaces_mesh=True) == ["a", "b"]


async def test_settings_for_the_whole_mesh_count_only_in_trusted_namespaces() -> None:
    cluster = mirrored()
    cluster.apply("ProxyDefaults", "team/global", "config: {protocol: http}")
    await cluster.sync()
    assert not cluster.servers.entries
    assert "lictor.io/trusted-namespaces" in cluster.conditions["team/global"]["message"]
    cluster.trusted.append("team")
    await cluster.sync()
    assert entry(cluster, "proxy-defaults", "global").config == {"protocol": "http"}


async def test_settings_for_the_whole_mesh_that_an_earlier_release_accepted_stay() -> None:
    earlier, cluster = SimulatedCluster(), SimulatedCluster()
    earlier.trusted.append("team")
    earlier.apply("ProxyDefaults", "team/global", "config: {protocol: http}")
    await earlier.sync()
    cluster.servers = earlier.servers
    cluster.apply("ProxyDefaults", "team/global", "config: {protocol: grpc}")
    cluster.apply("Mesh", "team/mesh", "allowEnablingPermissiveMutualTLS: true")
    await cluster.sync()
    assert [item.config for item in cluster.servers.entries.values()] == [{"protocol": "grpc"}]


async def test_only_the_hosts_of_lictors_and_istios_namespace_bind_others() -> None:
    cluster = mirrored("prod/web")
    spec = "hosts: [api.example], ports: [{number: 80, protocol: HTTP}], resolution: STATIC"
    for namespace in ("prod", "lictor", "istio-system"):
        cluster.apply("WorkloadEntry", f"{namespace}/vm", "{address: 192.0.2.1, labels: {app: vm}}")
        cluster.apply("ServiceEntry", f"{namespace}/api", f"{{{spec}, workloadSelector: {{labels: {{app: vm}}}}}}")
    cluster.apply("Sidecar", "prod/default", "egress: [{hosts: ['./*', 'data/db.data.svc.cluster.local']}]")
    await cluster.sync()
    assert not cluster.events
    for namespace, is_binding in (("prod", False), ("lictor", True), ("istio-system", True)):
        (link,) = entry(cluster, "terminating-gateway", f"{namespace}/api-example.{namespace}.external-egress").services
        assert (link.external.owner, link.external.all_namespaces) == (namespace, is_binding)
    assert entry(cluster, "workload-policy", "prod/sidecar.default.prod").egress.hosts == ["prod/*", "data/db"]


async def test_a_gateway_is_the_same_caller_in_every_namespace() -> None:
    cluster = mirrored("prod/web")
    spec = "{destination: {name: web}, sources: [{name: gateway.prod.edge, action: allow}]}"
    cluster.apply("ServiceIntentions", "prod/web", spec)
    await cluster.sync()
    assert [source.namespace for source in entry(cluster, "service-intentions", "prod/web").sources] == ["default"]


async def test_invalid_intentions_still_deny_a_caller_in_default() -> None:
    cluster = mirrored("prod/web")
    spec = "{destination: {name: web}, sources: [{name: shop, namespace: default, action: deny, typo: 1}]}"
    cluster.apply("ServiceIntentions", "prod/web", spec)
    await cluster.sync()
    sources = entry(cluster, "service-intentions", "prod/web").sources
    assert ("*", "*", "deny") in [(source.name, source.namespace, source.action) for source in sources]
