"""Kubernetes has accepted a policy before lictor sees it: one that cannot be enforced closes its service."""

import json
from random import Random
from typing import Any

import msgspec
import pytest
import yaml
from msgspec.structs import force_setattr

from kubernetes_controller.annotation_names import STATUS
from kubernetes_controller.client.informer import Index
from kubernetes_controller.client.objects import Metadata, Namespace, Pod
from kubernetes_controller.pods.workloads import template_key
from mesh.intentions import find_intention, intentions_of
from mesh.policies.selection import Workload, mutual_tls_mode, select
from model.structs.catalog import ServiceRef
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.kubernetes_controller.gateways.synced_cluster import Synced, document
from tests.mesh.documents.fake_cluster import Written
from tests.support.namespaces import namespaces_in_json
from tests.support.sampling import sample_size

WEB = "selector: {matchLabels: {app: web}}"
LOGIN = f"{{{WEB}, jwtRules: [{{issuer: login, jwksUri: 'http://keys.test'}}]}}"
NO_POSTS = "action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]"
NOT_TEAM = "action: DENY, rules: [{from: [{source: {namespaces: [team]}}]}]"
CALLERS = ("prod/shop", "team/cart", "team/worker")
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
    """The callers that are let in, which must not depend on whether their certificates name their accounts."""
    new, old = (
        {path.split("/")[1] for path in CALLERS if cluster.may(path, "prod/web/v1", request, has_account)}
        for has_account in (True, False)
    )
    assert new == old
    return new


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
        ("AuthorizationPolicy", f"{{{WEB}, action: CUSTOM, provider: {{name: opa}}, rules: [{{}}]}}", "'opa'"),
        ("AuthorizationPolicy", f"{{{WEB}, action: deny}}", "spec.action"),
        ("AuthorizationPolicy", f"{{{WEB}, rules: [{{form: [{{source: {{namespaces: [a]}}}}]}}]}}", "rules[0].form"),
        ("AuthorizationPolicy", f"{{{WEB}, action: DENY, rules: 7}}", "spec.rules must be a list"),
        ("AuthorizationPolicy", f"{{{WEB}, Action: DENY, rules: [{{}}]}}", "spec.Action is not a known field"),
        ("AuthorizationPolicy", f"{{{WEB}, action: DENY, rule: [{{}}]}}", "spec.rule is not a known field"),
        ("AuthorizationPolicy", f"{{{WEB}, rules: [{{from: []}}]}}", "from must not be empty"),
        ("AuthorizationPolicy", f"{{{WEB}, rules: [{{from: [{{source: {{}}}}]}}]}}", "source must not be empty"),
        ("RequestAuthentication", LOGIN.replace("issuer:", "outputClaimToHeaders: [{header: a}], issuer:"), "claim"),
        ("AuthorizationPolicy", "{selector: 7}", "spec.selector must be an object"),
        ("AuthorizationPolicy", "[]", "must be an object"),
        ("AuthorizationPolicy", f"{{{WEB}, {NO_POSTS}, comment: {'x' * 600_000}}}", "may have at most 524288"),
        ("RequestAuthentication", f"{{{WEB}, jwtRules: [{{issuer: login}}]}}", "jwksUri is required"),
        ("RequestAuthentication", LOGIN.replace("http:", "ftp:"), "invalid jwt-provider"),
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
    assert cluster.may("prod/shop", "team/cart")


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
    assert not cluster.may("prod/shop", "prod/web/v1", port=9090)


async def test_a_new_version_that_is_invalid_does_not_leave_the_earlier_one_open(cluster: SimulatedCluster) -> None:
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, rules: [{{}}]}}")
    await cluster.sync()
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, rules: [{{from: [{{}}]}}]}}")
    await cluster.sync()
    assert not allowed(cluster)


async def test_connections_are_denied_where_the_protocol_cannot_change(cluster: SimulatedCluster) -> None:
    cluster.servers.put(Kind="service-resolver", Name="web", Failover={"*": {"Service": "tcp-only"}})
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, {NO_POSTS}}}")
    await cluster.sync()
    assert not allowed(cluster, "") and cluster.conditions["prod/a"]["reason"] == "DeniesMore"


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
    assert find_intention(intentions_of(entries), ServiceRef("shop", "team"), ServiceRef("web")).action == "deny"


async def test_a_dry_run_denies_nothing(cluster: SimulatedCluster) -> None:
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, {NOT_TEAM}}}", **{"istio.io/dry-run": "true"})
    await cluster.sync()
    (entry,) = cluster.servers.entries.values()
    assert entry.authorization.dry_run and allowed(cluster) == {"shop", "cart", "worker"} and not cluster.events


@pytest.mark.parametrize(
    ("specs", "modes"),
    [
        ([f"{{{WEB}, mtls: {{mode: PERMISSIVE}}}}", f"{{{WEB}, mtls: {{mode: STRICT}}}}"], "pppp"),
        ([f"{{{WEB}, mtls: {{mode: STRICT}}}}", f"{{{WEB}, mtls: {{mode: PERMISSIVE}}}}"], "ssss"),
        ([f"{{{WEB}, mtls: {{mode: DISABLE}}, portLevelMtls: {{'8080': {{mode: STRICT}}}}}}"], "spsp"),
        (["{mtls: {mode: STRICT}}", f"{{{WEB}, portLevelMtls: {{'9090': {{mode: DISABLE}}}}}}"], "spsp"),
        (["{mtls: {mode: STRICT}}", "{selector: {matchLabels: {version: v2}}, mtls: {mode: PERMISSIVE}}"], "sspp"),
        (["{mtls: {mode: PERMISSIVE}}", f"{{{WEB}, mtls: {{mode: strict}}}}"], "ssss"),
        (["{mtls: {mode: STRICT}}", f"{{{WEB}}}", f"{{{WEB}, mtls: {{mode: PERMISSIVE}}}}"], "ssss"),
        (
            [
                "{mtls: {mode: STRICT}}",
                *(f"{{{WEB}, portLevelMtls: {{'{port}': {{mode: DISABLE}}}}}}" for port in (8080, 9090)),
            ],
            "psps",
        ),
    ],
)
async def test_the_most_specific_mode_holds_and_then_the_oldest(
    cluster: SimulatedCluster, specs: list[str], modes: str
) -> None:
    """`modes` has the initials for two ports of two versions."""
    cluster.add_pod("prod/web", version="v2")
    for name, spec in zip("cba", specs, strict=False):
        cluster.apply("PeerAuthentication", f"prod/{name}", spec)
    await cluster.sync()
    selected = (policies_of(cluster, f"prod/web/{version}") for version in ("v1", "v2"))
    assert "".join(mutual_tls_mode(policies, port)[0] for policies in selected for port in (8080, 9090)) == modes


def policies_of(cluster: SimulatedCluster, pod: str) -> list[Any]:
    service, _, meta = cluster.describe(pod)
    stored = (entry for key, entry in cluster.servers.entries.items() if key.kind == "workload-policy")
    return select(stored, Workload(service, "", meta))


async def test_issuers_of_one_name_in_two_namespaces_both_verify_tokens(cluster: SimulatedCluster) -> None:
    cluster.apply("RequestAuthentication", "team/jwt", "{jwtRules: [{issuer: login, jwksUri: 'http://team.test'}]}")
    cluster.apply("RequestAuthentication", "prod/jwt", LOGIN)
    await cluster.sync()
    for pod, keys in (("prod/web/v1", "http://keys.test"), ("team/cart", "http://team.test")):
        ((name,),) = (policy.jwt_providers for policy in policies_of(cluster, pod))
        assert cluster.servers.entries["jwt-provider", name, ""].json_web_key_set.remote.uri == keys


async def test_a_provider_of_an_earlier_release_keeps_its_name(cluster: SimulatedCluster) -> None:
    marks = {"external-source": "kubernetes", "external-k8s-ref": "RequestAuthentication prod/jwt"}
    cluster.servers.put(Kind="jwt-provider", Name="jwt", Meta=marks, JSONWebKeySet={"Remote": {"URI": "http://a.test"}})
    cluster.apply("RequestAuthentication", "prod/jwt", LOGIN)
    await cluster.sync()
    assert [name for kind, name, _ in cluster.servers.entries if kind == "jwt-provider"] == ["jwt"]


async def test_an_account_is_told_from_others_behind_the_same_service(cluster: SimulatedCluster) -> None:
    cluster.add_pod("team/cart", "intern", version="v2")
    source = "{source: {principals: [cluster.local/ns/team/sa/team-cart]}}"
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, rules: [{{from: [{source}]}}]}}")
    await cluster.sync()
    assert [cluster.may(caller, "prod/web/v1") for caller in ("team/cart", "team/cart/v2")] == [True, False]
    assert not cluster.may("team/cart", "prod/web/v1", has_account=False) and not cluster.events


@pytest.mark.parametrize(
    ("source", "is_allowed"),
    [
        ("namespaces: [default]", False),
        ("principals: [td/ns/prod/sa/billing]", True),
        ("notPrincipals: [td/ns/prod/sa/billing]", False),
        ("notNamespaces: [team]", True),
    ],
)
async def test_a_host_counts_as_the_account_of_its_name(
    cluster: SimulatedCluster, source: str, is_allowed: bool
) -> None:
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{WEB}, rules: [{{from: [{{source: {{{source}}}}}]}}]}}")
    await cluster.sync()
    assert cluster.may("billing", "prod/web/v1") == is_allowed


@pytest.mark.parametrize("spec", [f"{{{WEB}}}", "{}"])
async def test_a_policy_covers_the_hosts_of_its_services_only(cluster: SimulatedCluster, spec: str) -> None:
    cluster.apply("AuthorizationPolicy", "prod/a", spec)
    await cluster.sync()
    assert [cluster.servers.may("shop", service=name) for name in ("web", "billing")] == [False, True]


async def test_intentions_that_overrule_a_policy_are_reported(cluster: SimulatedCluster) -> None:
    sources = [{"Name": "cart", "Action": "allow"}, {"Name": "shop", "Action": "deny"}]
    cluster.servers.put(Kind="service-intentions", Name="web", Sources=sources)
    cluster.apply(
        "AuthorizationPolicy", "prod/a", f"{{{WEB}, rules: [{{from: [{{source: {{namespaces: [prod]}}}}]}}]}}"
    )
    await cluster.sync()
    assert allowed(cluster) == {"cart"}
    assert "does not keep cart" in cluster.events["prod/a"] and "does not let shop" in cluster.events["prod/a"]


async def test_a_policy_for_a_waypoint_applies_to_the_services_that_use_it(cluster: SimulatedCluster) -> None:
    cluster.namespace_objects = [Namespace(Metadata("prod", labels={"istio.io/use-waypoint": "hub"}))]
    for path, target in (("prod/a", "hub"), ("team/a", "hub"), ("prod/b", "other")):
        cluster.apply("AuthorizationPolicy", path, f"{{targetRefs: [{{kind: Gateway, name: {target}}}], {NOT_TEAM}}}")
    await cluster.sync()
    assert allowed(cluster) == {"shop"} and cluster.events.keys() == {"team/a", "prod/b"}


async def test_a_rule_about_requests_leaves_a_declared_tcp_alone(cluster: SimulatedCluster) -> None:
    port = cluster._services.get(("prod", "shop")).spec.ports[0]
    force_setattr(port, "name", "tcp-shop")
    cluster.apply("AuthorizationPolicy", "prod/a", f"{{{NO_POSTS}}}")
    await cluster.sync()
    assert [key.name for key in cluster.servers.entries if key.kind == "service-defaults"] == ["web"]


EDGE = "gateway.shop.istio.edge"
INGRESS = "selector: {matchLabels: {istio: ingressgateway}}"


def with_gateway(path: str, spec: str, is_shared: bool = False) -> tuple[Written, Synced]:
    server = "{port: {number: 80, protocol: HTTP}, hosts: ['*']}"
    gateway = document(
        "Gateway", "edge", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}", "networking.istio.io/v1"
    )
    gateway["metadata"]["annotations"] = {} if is_shared else {"networking.istio.io/service-type": "LoadBalancer"}
    synced = Synced(
        document("Service", "web", "{selector: {app: web}, ports: [{port: 80}]}"),
        gateway,
        document("AuthorizationPolicy", path, f"{{{spec}}}", "security.istio.io/v1"),
    )
    written = Written()
    for name in ("authorizationpolicy", "authorizationpolicy-gateways"):
        if entry := synced.entry("workload-policy", f"a.{path.partition('/')[0]}.{name}"):
            written.store(entry)
    return written, synced


@pytest.mark.parametrize(
    ("path", "spec", "is_open"),
    [
        ("istio-system/a", f"{INGRESS}, {NO_POSTS}", False),
        ("istio-system/a", f"{INGRESS}, action: DENY, rules: [{{to: [{{operation: {{ports: ['8080']}}}}]}}]", False),
        ("shop/a", INGRESS, False),
        ("shop/a", "selector: {matchLabels: {service.istio.io/canonical-name: istio-ingressgateway}}", False),
        ("shop/a", "selector: {matchLabels: {security.istio.io/tlsMode: istio}}", True),
        ("shop/a", f"{INGRESS}, rules: [{{}}]", True),
        ("shop/a", NO_POSTS, True),
        ("team/a", INGRESS, True),
    ],
)
def test_a_policy_selects_the_gateways_that_stand_in_for_istios(path: str, spec: str, is_open: bool) -> None:
    assert with_gateway(path, spec)[0].may("", "POST /", EDGE, port=80) == is_open


def test_a_policy_for_the_whole_mesh_names_the_gateways_that_it_leaves_out() -> None:
    written, synced = with_gateway("istio-system/a", NO_POSTS)
    assert written.may("", "POST /", EDGE) and f"{EDGE} only with -replace=istio" in synced.events["a"]


@pytest.mark.parametrize(
    ("namespace", "source", "is_allowed"),
    [
        ("shop", "principals: [cluster.local/ns/istio-system/sa/istio-ingressgateway-service-account]", True),
        ("shop", "namespaces: [istio-system]", True),
        ("shop", "namespaces: [shop]", False),
        ("shop", "notNamespaces: [istio-system]", False),
        ("team", "namespaces: [istio-system]", False),
        ("team", f"principals: [cluster.local/ns/shop/sa/{EDGE}]", True),
    ],
)
def test_a_gateway_calls_as_istios_only_within_its_own_namespace(namespace: str, source: str, is_allowed: bool) -> None:
    written, _ = with_gateway(f"{namespace}/a", f"rules: [{{from: [{{source: {{{source}}}}}]}}]")
    for account in ("shop/edge", ""):
        assert written.may(EDGE, account=account, meta={"k8s-namespace": namespace}) == is_allowed


def test_the_shared_gateway_calls_as_istios_in_all_namespaces() -> None:
    source = "principals: [cluster.local/ns/istio-system/sa/istio-ingressgateway-service-account]"
    written, _ = with_gateway("team/a", f"rules: [{{from: [{{source: {{{source}}}}}]}}]", is_shared=True)
    callers = "gateway.istio-system.shared.istio.ingressgateway", EDGE
    assert [written.may(caller, meta={"k8s-namespace": "team"}) for caller in callers] == [True, False]


def test_only_the_first_and_last_pod_of_a_template_cause_a_sync() -> None:
    templates = Index(template_key)
    first, second = (Pod(Metadata(name, labels={"app": "web"}, annotations={STATUS: "injected"})) for name in "ab")
    relabelled = msgspec.structs.replace(second, metadata=msgspec.structs.replace(second.metadata, labels={}))
    changes = (None, first), (None, second), (first, first), (second, relabelled), (first, None)
    assert [templates.update(*change) for change in changes] == [True, False, False, True, True]
    assert [list(templates.get(key)) for key in templates] == [[relabelled]]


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
    for _ in range(sample_size(200)):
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
    assert not allowed(cluster, "") and "deny whole connections" in cluster.conditions["prod/a"]["message"]
