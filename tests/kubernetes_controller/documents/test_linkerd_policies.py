"""Linkerd's Servers close their ports, and its authorizations open them."""

from typing import Any

import pytest

from kubernetes_controller.client.objects import Metadata, Namespace
from mesh.policies.selection import mutual_tls_mode
from mesh.services.labels import CONTAINER_PORTS, DEFAULT_INBOUND_POLICY, DEFAULTS, metadata_key
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

POLICY, ROUTE = "policy.linkerd.io/AuthorizationPolicy", "policy.linkerd.io/HTTPRoute"
SERVER = "podSelector: {matchExpressions: [{key: app, operator: In, values: [web]}]}, port: 8080"
SUFFIX = "serviceaccount.identity.linkerd.cluster.local"
CALLERS = {"shop": "prod/shop", "cart": "team/cart", "plain": ""}


@pytest.fixture
def cluster() -> SimulatedCluster:
    cluster = SimulatedCluster(is_mirrored=True)
    cluster.add_service("prod/web", 8080, 9090)
    for path, account in (("prod/web", ""), ("prod/shop", "default"), ("team/cart", "buyer")):
        cluster.add_pod(path, account)
    cluster.apply("Server", "prod/web", f"{{{SERVER}}}")
    return cluster


def allowed(cluster: SimulatedCluster, request: str = "GET /", **options: Any) -> set[str]:
    return {name for name, pod in CALLERS.items() if cluster.may(pod, "prod/web", request, **options)}


def authorize(cluster: SimulatedCluster, name: str, target: str, *references: str) -> None:
    spec = f"{{targetRef: {{{target}}}, requiredAuthenticationRefs: [{', '.join(references)}]}}"
    cluster.apply(POLICY, f"prod/{name}", spec)


def add_route(cluster: SimulatedCluster, name: str, matches: str, kind: str = ROUTE) -> None:
    cluster.apply(
        kind, f"prod/{name}", f"{{parentRefs: [{{kind: Server, name: web}}], rules: [{{matches: {matches}}}]}}"
    )


async def test_a_server_closes_its_own_port_only(cluster: SimulatedCluster) -> None:
    cluster.apply("Server", "prod/named", f"{{{SERVER.replace('8080', 'admin')}}}")
    await cluster.sync()
    assert not allowed(cluster) and allowed(cluster, port=9090) == set(CALLERS) and not cluster.events
    assert not allowed(cluster, port=9090, meta={CONTAINER_PORTS: "admin=9090"})


@pytest.mark.parametrize(
    ("client", "expected"),
    [
        ("meshTLS: {serviceAccounts: [{name: default}]}", {"shop"}),
        (f"meshTLS: {{identities: [buyer.team.{SUFFIX}]}}", {"cart"}),
        (f"meshTLS: {{identities: ['*.team.{SUFFIX}']}}", {"cart"}),
        ("meshTLS: {identities: ['*']}", {"shop", "cart"}),
        ("unauthenticated: true", {"shop", "cart", "plain"}),
        ("unauthenticated: true, networks: [{cidr: 10.0.0.0/8, except: [10.0.0.0/24]}]", set()),
    ],
)
async def test_a_server_authorization_names_its_clients(
    cluster: SimulatedCluster, client: str, expected: set[str]
) -> None:
    cluster.apply("ServerAuthorization", "prod/a", f"{{server: {{name: web}}, client: {{{client}}}}}")
    await cluster.sync()
    assert allowed(cluster, "") == expected and not cluster.events
    policies = [entry for key, entry in cluster.servers.entries.items() if key.kind == "workload-policy"]
    assert mutual_tls_mode(policies, 8080) == ("permissive" if "unauthenticated" in client else "")


@pytest.mark.parametrize("target", ["kind: Server, name: web", "kind: Namespace, name: prod"])
async def test_a_policy_requires_all_its_authentications(cluster: SimulatedCluster, target: str) -> None:
    cluster.apply("MeshTLSAuthentication", "prod/team", "identityRefs: [{kind: Namespace, name: team}]")
    cluster.apply("NetworkAuthentication", "prod/near", "networks: [{cidr: 10.0.0.0/8}]")
    authorize(
        cluster, "a", target, "{kind: MeshTLSAuthentication, name: team}", "{kind: NetworkAuthentication, name: near}"
    )
    await cluster.sync()
    assert allowed(cluster) == {"cart"} and not allowed(cluster, address="192.0.2.1") and not cluster.events


@pytest.mark.parametrize("kind", [ROUTE, "HTTPRoute"])
async def test_a_request_is_authorized_by_its_most_specific_route(cluster: SimulatedCluster, kind: str) -> None:
    add_route(cluster, "all", "[{path: {value: /app}}]", kind)
    add_route(cluster, "admin", "[{path: {value: /app/admin}, method: POST}]", kind)
    authorize(cluster, "a", "kind: HTTPRoute, name: all", "{kind: ServiceAccount, name: default}")
    authorize(cluster, "b", "kind: Server, name: web", "{kind: ServiceAccount, name: buyer, namespace: team}")
    await cluster.sync()
    requests = ("GET /app", "GET /app/admin", "POST /app/x", "POST /app/admin/x", "GET /apples")
    both = {"shop", "cart"}
    assert [allowed(cluster, request) for request in requests] == [both, both, both, {"cart"}, set()]
    assert cluster.servers.entries["service-defaults", "web", "prod"].protocol == "http" and not cluster.events


async def test_a_server_gives_its_protocol_to_the_port_of_a_service(cluster: SimulatedCluster) -> None:
    cluster.apply("Server", "prod/web", f"{{{SERVER}, proxyProtocol: gRPC, accessPolicy: all-authenticated}}")
    await cluster.sync()
    assert cluster.servers.entries["service-defaults", "web", "prod"].protocol == "grpc"
    assert allowed(cluster) == {"shop", "cart"}


@pytest.mark.parametrize(
    ("kind", "name", "spec", "reason"),
    [
        ("Server", "web", f"{{{SERVER}, accessPolicy: open}}", "accessPolicy must be"),
        ("Server", "web", "{podSelector: 7}", "must be an object"),
        ("MeshTLSAuthentication", "all", "identities: 7", "matches no client"),
        ("MeshTLSAuthentication", "all", "identities: ['spiffe://a/b']", "names no service account"),
        (POLICY, "a", "targetRef: {kind: Server, name: web}", "requiredAuthenticationRefs is required"),
        (POLICY, "a", "{targetRef: {kind: Server, name: gone}, requiredAuthenticationRefs: []}", "such a Server"),
        (ROUTE, "r", "{parentRefs: [{kind: Server, name: web}], rules: [{matches: [{paht: /a}]}]}", "paht"),
    ],
)
async def test_an_invalid_document_leaves_nothing_open(
    cluster: SimulatedCluster, kind: str, name: str, spec: str, reason: str
) -> None:
    cluster.apply("MeshTLSAuthentication", "prod/all", "identities: ['*']")
    authorize(cluster, "a", "kind: Server, name: web", "{kind: MeshTLSAuthentication, name: all}")
    await cluster.sync()
    assert allowed(cluster) == {"shop", "cart"}
    cluster.apply(kind, f"prod/{name}", spec)
    await cluster.sync()
    assert not allowed(cluster) and reason in cluster.events[f"prod/{name}"]


@pytest.mark.parametrize(
    ("values", "annotated", "expected"),
    [
        ("proxy: {defaultInboundPolicy: deny}", {}, set()),
        ("proxy: {defaultInboundPolicy: all-authenticated}", {}, {"shop", "cart"}),
        ("proxy: [unreadable", {}, set()),
        ("proxy: {}", {}, set(CALLERS)),
        ("proxy: {}", {"lictor": "deny"}, set()),
        ("proxy: {defaultInboundPolicy: deny}", {"lictor": "all-unauthenticated"}, set(CALLERS)),
        ("proxy: {defaultInboundPolicy: deny}", {"prod": "all-authenticated"}, {"shop", "cart"}),
    ],
)
async def test_the_default_policy_of_the_cluster_comes_last(cluster, values, annotated, expected) -> None:
    cluster.replaced[:] = ["linkerd"]
    cluster.namespace_objects = [
        Namespace(Metadata(name, annotations={DEFAULT_INBOUND_POLICY: policy})) for name, policy in annotated.items()
    ]
    cluster.apply("core/ConfigMap", "linkerd/linkerd-config", {"values": values})
    await cluster.sync()
    assert allowed(cluster, port=9090, meta={metadata_key(DEFAULTS): "kubernetes-defaults"}) == expected


async def test_default_policies_hold_for_the_ports_without_a_server(cluster: SimulatedCluster) -> None:
    cluster.namespace_objects = [Namespace(Metadata("prod", annotations={DEFAULT_INBOUND_POLICY: "all-authenticated"}))]
    await cluster.sync()
    assert allowed(cluster, port=9090) == set(CALLERS), "only in Linkerd's place"
    cluster.replaced[:] = ["linkerd"]
    await cluster.sync()
    assert not allowed(cluster) and allowed(cluster, port=9090) == {"shop", "cart"}
    for policy, expected in (("all-unauthenticated", set(CALLERS)), ("deny", set()), ("dney", set())):
        assert allowed(cluster, port=9090, meta={metadata_key(DEFAULT_INBOUND_POLICY): policy}) == expected


@pytest.mark.parametrize(
    ("values", "identity", "expected", "is_reported"),
    [
        ("proxy: {}", "*.identity.linkerd.east.example", set(), True),
        ("proxy: {}", "buyer.team.serviceaccount.identity.linkerd.east.example", set(), True),
        ("identityTrustDomain: east.example", f"buyer.team.{SUFFIX}", set(), True),
        ("identityTrustDomain: east.example", "*.team.serviceaccount.identity.linkerd.east.example", {"cart"}, False),
        ("clusterDomain: east.example", "*.east.example", {"shop", "cart"}, False),
        ("", "*.identity.linkerd.east.example", {"shop", "cart"}, True),
    ],
)
async def test_the_domain_of_an_identity_is_compared_or_reported(
    cluster, values, identity, expected, is_reported
) -> None:
    if values:
        cluster.apply("core/ConfigMap", "linkerd/linkerd-config", {"values": values})
    cluster.apply("MeshTLSAuthentication", "prod/all", f"identities: ['{identity}']")
    authorize(cluster, "a", "kind: Server, name: web", "{kind: MeshTLSAuthentication, name: all}")
    await cluster.sync()
    assert (allowed(cluster), bool(cluster.events)) == (expected, is_reported)


async def test_the_networks_of_the_cluster_are_those_of_its_settings(cluster: SimulatedCluster) -> None:
    cluster.apply("core/ConfigMap", "linkerd/linkerd-config", {"values": "clusterNetworks: 10.0.0.0/16,fd00::/8"})
    cluster.apply("Server", "prod/web", f"{{{SERVER}, accessPolicy: cluster-authenticated}}")
    cluster.apply("ServerAuthorization", "prod/a", "{server: {name: web}, client: {unauthenticated: true}}")
    await cluster.sync()
    assert allowed(cluster) == set(CALLERS) and not allowed(cluster, address="10.1.0.1")
