"""Kubernetes has accepted a policy before lictor sees it: one that cannot be enforced closes its service."""

import json
from random import Random
from typing import Any

import msgspec
import pytest
import yaml

from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.pods.annotations import STATUS
from kubernetes_controller.pods.workloads import PodTemplates
from mesh.intentions import decide, intentions_of
from model.structs.catalog import ServiceRef
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.kubernetes_controller.gateways.synced_cluster import Synced, document
from tests.support.namespaces import namespaces_in_json

WEB = "selector: {matchLabels: {app: web}}"
LOGIN = f"{{{WEB}, jwtRules: [{{issuer: login, jwksUri: 'http://keys.test'}}]}}"
NO_POSTS = "action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]"
NOT_TEAM = "action: DENY, rules: [{from: [{source: {namespaces: [team]}}]}]"
INTENTIONS = "{destination: {name: web}, sources: [%s]}"


@pytest.fixture
def cluster() -> SimulatedCluster:
    """All calls are allowed by default. `worker` has no Service, and `cart` an account of another name."""
    cluster = SimulatedCluster()
    for path in ("prod/web", "prod/shop", "team/cart"):
        cluster.add_service(path)
    cluster.add_pod("prod/web", version="v1")
    cluster.add_pod("prod/shop")
    cluster.add_pod("team/cart", "team-cart")
    cluster.add_pod("team/worker")
    return cluster


def allowed(cluster: SimulatedCluster, request: str = "GET /") -> set[str]:
    return {name for name in ("shop", "cart", "worker") if cluster.servers.may(name, request)}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        (f"{WEB}, {NOT_TEAM}", {"shop"}),
        (f"{WEB}, {NOT_TEAM.replace('[team]', '[te*]')}", {"shop"}),
        (f"{WEB}, rules: [{{from: [{{source: {{principals: [cluster.local/ns/team/sa/team-cart]}}}}]}}]", {"cart"}),
        (f"{WEB}, rules: [{{to: [{{operation: {{ports: ['8080']}}}}]}}]", {"shop", "cart", "worker"}),
        ("selector: {matchLabels: {app: web, version: v1}}, action: DENY, rules: [{}]", set()),
        ("targetRefs: [{kind: Service, name: web}], " + NOT_TEAM, {"shop"}),
    ],
)
async def test_policies_are_resolved_by_pods(cluster: SimulatedCluster, spec: str, expected: set[str]) -> None:
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{spec}}}")
    await cluster.sync()
    assert allowed(cluster) == expected
    assert cluster.conditions["prod/a"]["status"] == "True" and not cluster.events


@pytest.mark.parametrize(
    ("kind", "spec", "reason"),
    [
        ("AuthorizationPolicy", f"{{{WEB}, action: CUSTOM, provider: {{name: opa}}, rules: [{{}}]}}", "CUSTOM"),
        ("AuthorizationPolicy", f"{{{WEB}, action: deny}}", "spec.action"),
        ("AuthorizationPolicy", f"{{{WEB}, rules: [{{form: [{{source: {{namespaces: [a]}}}}]}}]}}", "rules[0].form"),
        ("AuthorizationPolicy", f"{{{WEB}, action: DENY, rules: 7}}", "spec.rules must be a list"),
        ("AuthorizationPolicy", f"{{{WEB}, Action: DENY, rules: [{{}}]}}", "spec.Action is not a known field"),
        ("AuthorizationPolicy", f"{{{WEB}, action: DENY, rule: [{{}}]}}", "spec.rule is not a known field"),
        ("AuthorizationPolicy", f"{{{WEB}, rules: [{{from: []}}]}}", "from must not be empty"),
        ("AuthorizationPolicy", f"{{{WEB}, rules: [{{from: [{{source: {{}}}}]}}]}}", "source must not be empty"),
        ("RequestAuthentication", LOGIN.replace("issuer:", "outputClaimToHeaders: [{header: a}], issuer:"), "forge"),
        ("AuthorizationPolicy", "{selector: 7}", "spec.selector must be an object"),
        ("AuthorizationPolicy", "[]", "must be an object"),
        ("AuthorizationPolicy", f"{{{WEB}, {NO_POSTS}, comment: {'x' * 600_000}}}", "may have at most 524288"),
        ("RequestAuthentication", f"{{{WEB}, jwtRules: [{{issuer: login}}]}}", "jwksUri is required"),
        ("RequestAuthentication", LOGIN.replace("http:", "ftp:"), "invalid entry"),
        ("ServiceIntentions", INTENTIONS % "{name: '*', action: deny, typo: 1}", "not valid"),
        ("ServiceIntentions", INTENTIONS % "{name: '*', permissions: [{action: deny, http: {pathExact: /a}}]}", "tcp"),
    ],
    ids=lambda value: value[:50],
)
async def test_an_unenforceable_policy_closes_the_service(
    cluster: SimulatedCluster, kind: str, spec: str, reason: str
) -> None:
    cluster.apply(kind, "prod/a", spec)
    for _ in range(2):
        await cluster.sync()
        assert not allowed(cluster)
        condition = cluster.conditions["prod/a"]
        assert (condition["status"], condition["reason"]) == ("False", "DeniesMore") and reason in condition["message"]
    assert cluster.servers.may("shop", service="cart")


async def test_a_traffic_target_without_its_route_group_allows_nothing(cluster: SimulatedCluster) -> None:
    cluster.apply(
        "TrafficTarget", "prod/a", "{destination: {name: web}, sources: [{name: shop}], rules: [{name: gone}]}"
    )
    await cluster.sync()
    assert not allowed(cluster) and "so it allows nothing" in cluster.events["prod/a"]


async def test_a_traffic_target_for_one_port_does_not_open_another(cluster: SimulatedCluster) -> None:
    cluster.apply("TrafficTarget", "prod/a", "{destination: {name: web, port: 8080}, sources: [{name: shop}]}")
    await cluster.sync()
    assert allowed(cluster) == {"shop"}
    cluster.add_service("prod/web", 8080, 9090)
    await cluster.sync()
    assert not allowed(cluster)


async def test_a_new_version_that_is_invalid_does_not_leave_the_earlier_one_open(cluster: SimulatedCluster) -> None:
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, rules: [{{}}]}}")
    await cluster.sync()
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, rules: [{{from: [{{}}]}}]}}")
    await cluster.sync()
    assert not allowed(cluster)


async def test_connections_are_denied_where_the_protocol_cannot_change(cluster: SimulatedCluster) -> None:
    listener = {"Port": 80, "Protocol": "tcp", "Services": [{"Name": "web"}]}
    cluster.servers.put(Kind="ingress-gateway", Name="edge", Listeners=[listener])
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, {NO_POSTS}}}")
    await cluster.sync()
    assert not allowed(cluster) and cluster.conditions["prod/a"]["reason"] == "DeniesMore"


@pytest.mark.parametrize("namespace", ["prod", "istio-system"])
@pytest.mark.parametrize("is_manual", [False, True])
async def test_a_denial_applies_alongside_other_intentions(
    cluster: SimulatedCluster, namespace: str, is_manual: bool
) -> None:
    if is_manual:
        cluster.servers.put(Kind="service-intentions", Name="web", Sources=[{"Name": "*", "Action": "allow"}])
    else:
        cluster.apply("ServiceIntentions", "prod/web", INTENTIONS % "{name: '*', action: allow}")
    cluster.apply("AuthorizationPolicy", f"{namespace}/a", f"{{{NOT_TEAM}}}")
    await cluster.sync()
    assert allowed(cluster) == {"shop"}
    cluster.apply("AuthorizationPolicy", f"{namespace}/a", "{action: DENY}")
    await cluster.sync()
    assert allowed(cluster) == {"shop", "cart", "worker"}


async def test_a_denial_applies_even_if_other_intentions_are_rejected(cluster: SimulatedCluster) -> None:
    cluster.apply("ServiceIntentions", "prod/web", INTENTIONS % "{name: '*', action: allow}")
    await cluster.sync()
    cluster.apply("ServiceIntentions", "prod/web", INTENTIONS % "{name: '*', action: allow, typo: 1}")
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, {NOT_TEAM}}}")
    await cluster.sync()
    assert allowed(cluster) == {"shop"}


async def test_denials_in_a_second_intentions_document_apply(cluster: SimulatedCluster) -> None:
    cluster.apply(
        "ServiceIntentions", "prod/a", INTENTIONS % "{name: shop, action: allow}, {name: cart, action: allow}"
    )
    cluster.apply("ServiceIntentions", "prod/b", INTENTIONS % "{name: cart, action: deny}, {name: '*', action: deny}")
    await cluster.sync()
    assert allowed(cluster) == {"shop"}


async def test_refused_intentions_deny_the_callers_that_they_restrict_in_other_namespaces(
    cluster: SimulatedCluster,
) -> None:
    cluster.servers.has_namespaces = True
    cluster.apply("ServiceIntentions", "prod/a", INTENTIONS % "{name: shop, namespace: team, action: deny, typo: 1}")
    with namespaces_in_json(True):
        await cluster.sync()
    entries = [entry for key, entry in cluster.servers.entries.items() if key.kind == "service-intentions"]
    assert not decide(intentions_of(entries), ServiceRef("shop", "team"), ServiceRef("web"), True).allowed


async def test_a_dry_run_denies_nothing(cluster: SimulatedCluster) -> None:
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, {NOT_TEAM}}}", **{"istio.io/dry-run": "true"})
    await cluster.sync()
    assert not cluster.servers.entries and "dry-run" in cluster.events["prod/a"]


@pytest.mark.parametrize(
    "specs",
    [
        [f"{{{WEB}, mtls: {{mode: PERMISSIVE}}}}", f"{{{WEB}, mtls: {{mode: STRICT}}}}"],
        [f"{{{WEB}, mtls: {{mode: PERMISSIVE}}, portLevelMtls: {{'8080': {{mode: STRICT}}}}}}"],
        ["{mtls: {mode: STRICT}}", "{selector: {matchLabels: {version: v2}}, mtls: {mode: PERMISSIVE}}"],
        ["{mtls: {mode: PERMISSIVE}}", f"{{{WEB}, mtls: {{mode: strict}}}}"],
    ],
)
async def test_strict_wins_where_modes_cannot_be_kept_apart(cluster: SimulatedCluster, specs: list[str]) -> None:
    cluster.add_pod("prod/web", version="v2")
    for number, spec in enumerate(specs):
        cluster.apply("PeerAuthentication", f"prod/{number}", spec)
    await cluster.sync()
    assert cluster.servers.entries["service-defaults", "web", ""].mutual_tls_mode == "strict"
    assert "DeniesMore" in {item["reason"] for item in cluster.conditions.values()}


async def test_strict_denies_plain_callers_where_the_defaults_are_permissive(cluster: SimulatedCluster) -> None:
    cluster.apply("Mesh", "lictor/mesh", "allowEnablingPermissiveMutualTLS: true")
    cluster.apply("ServiceDefaults", "prod/web", "mutualTLSMode: permissive")
    cluster.apply("PeerAuthentication", "prod/a", "mtls: {mode: STRICT}")
    await cluster.sync()
    assert cluster.servers.entries["service-defaults", "web", ""].envoy_extensions[0].name == "lictor/plain-callers"
    assert not cluster.servers.may("plain.callers") and cluster.servers.may("shop")


async def test_issuers_of_one_name_in_two_namespaces_both_verify_tokens(cluster: SimulatedCluster) -> None:
    cluster.apply("RequestAuthentication", "team/jwt", LOGIN.replace("web", "cart").replace("keys", "team"))
    cluster.apply("RequestAuthentication", "prod/jwt", LOGIN)
    await cluster.sync()
    for service, keys in (("web", "http://keys.test"), ("cart", "http://team.test")):
        (name,) = cluster.servers.entries["service-defaults", service, ""].envoy_extensions[0].arguments["Providers"]
        assert cluster.servers.entries["jwt-provider", name, ""].json_web_key_set.remote.uri == keys


async def test_a_provider_of_an_earlier_release_keeps_its_name(cluster: SimulatedCluster) -> None:
    marks = {"external-source": "kubernetes", "external-k8s-ref": "RequestAuthentication prod/jwt"}
    cluster.servers.put(Kind="jwt-provider", Name="jwt", Meta=marks, JSONWebKeySet={"Remote": {"URI": "http://a.test"}})
    cluster.apply("RequestAuthentication", "prod/jwt", LOGIN)
    await cluster.sync()
    assert [name for kind, name, _ in cluster.servers.entries if kind == "jwt-provider"] == ["jwt"]


@pytest.mark.parametrize(
    ("path", "spec", "is_open"),
    [
        ("istio-system/a", f"selector: {{matchLabels: {{istio: ingressgateway}}}}, {NO_POSTS}", False),
        ("shop/a", "selector: {matchLabels: {app: istio-ingressgateway}}", False),
        ("shop/a", "selector: {matchLabels: {app: istio-ingressgateway}}, rules: [{}]", True),
        ("team/a", "selector: {matchLabels: {app: istio-ingressgateway}}", True),
    ],
)
def test_a_gateway_that_a_policy_restricts_serves_no_route(path: str, spec: str, is_open: bool) -> None:
    server = "{port: {number: 80, protocol: HTTP}, hosts: ['*']}"
    synced = Synced(
        document("Service", "web", "{selector: {app: web}, ports: [{port: 80}]}"),
        document(
            "Gateway", "edge", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}", "networking.istio.io/v1"
        ),
        document(
            "VirtualService", "web", "{hosts: ['*'], gateways: [edge], http: [{route: [{destination: {host: web}}]}]}"
        ),
        document("AuthorizationPolicy", path, f"{{{spec}}}", "security.istio.io/v1"),
    )
    assert (synced.entry("http-route", "shop.web_istio") is not None) == is_open
    assert ("serves no route" in synced.events.get("a", "")) != is_open


def test_only_the_first_and_last_pod_of_a_template_cause_a_sync() -> None:
    changes: list[Any] = []
    templates = PodTemplates(lambda: changes.append(None))
    first, second = (Pod(Metadata(name, labels={"app": "web"}, annotations={STATUS: "injected"})) for name in "ab")
    relabelled = msgspec.structs.replace(second, metadata=msgspec.structs.replace(second.metadata, labels={}))
    counts = []
    for before, after in ((None, first), (None, second), (first, first), (second, relabelled), (first, None)):
        templates.update(before, after)
        counts.append(len(changes))
    assert counts == [1, 1, 1, 2, 3] and list(templates) == [relabelled]


def mutate(random: Random, value: Any) -> Any:
    """Return a value with one of its parts replaced by something unexpected."""
    if isinstance(value, dict | list) and value and random.random() < 0.85:
        copy = value.copy()
        key = random.choice(list(copy) if isinstance(copy, dict) else range(len(copy)))
        copy[key] = mutate(random, copy[key])
        return copy
    return random.choice([7, True, "", "*", "*/*", "a\nb", "{*", "(", "é", "x" * 20_000, [], [[]], [""], {}, {"a": 1}])


async def test_no_malformed_policy_is_refused_or_stops_the_controller(cluster: SimulatedCluster) -> None:
    source = "{principals: [a/ns/b/sa/c], notNamespaces: [a], serviceAccounts: [a/b], requestPrincipals: [login/a]}"
    operation = "{paths: [/a], notPaths: [/b], hosts: [a], methods: [GET], notMethods: [PUT], ports: ['1']}"
    when = "[{key: 'request.headers[a]', values: [b]}, {key: 'request.auth.claims[scope]', notValues: [b]}]"
    rule = f"{{from: [{{source: {source}}}], to: [{{operation: {operation}}}], when: {when}}}"
    specs = [
        *[("AuthorizationPolicy", f"{{{WEB}, action: DENY, rules: [{rule}]}}")] * 4,
        ("AuthorizationPolicy", f"{{targetRefs: [{{kind: Service, name: web}}], rules: [{rule}]}}"),
        ("RequestAuthentication", LOGIN.replace("issuer:", "fromHeaders: [{name: a, prefix: b}], issuer:")),
        ("PeerAuthentication", f"{{{WEB}, mtls: {{mode: STRICT}}, portLevelMtls: {{'1': {{mode: STRICT}}}}}}"),
    ]
    cluster.apply("RequestAuthentication", "prod/login", LOGIN)
    random = Random(1)
    for _ in range(200):
        kind, text = random.choice(specs)
        spec = mutate(random, yaml.safe_load(text))
        cluster.apply(kind, "prod/a", json.dumps(spec))
        await cluster.sync()
        assert "Refused" not in {item["reason"] for item in cluster.conditions.values()}, (spec, cluster.conditions)


async def test_a_manual_tcp_stays_and_whole_connections_are_denied(cluster: SimulatedCluster) -> None:
    cluster.servers.put(Kind="service-defaults", Name="web", Protocol="tcp")
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, {NO_POSTS}}}")
    await cluster.sync()
    assert cluster.servers.entries["service-defaults", "web", ""].protocol == "tcp"
    assert not allowed(cluster) and cluster.conditions["prod/a"]["reason"] == "DeniesMore"
