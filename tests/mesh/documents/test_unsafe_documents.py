"""A restriction that would not hold is refused when it is written, and blocks nothing once it is stored."""

import pytest

from mesh.computed_headers import Computed, Port, parse_header
from mesh.documents.document import DENIES_MORE, UNKNOWN
from mesh.documents.names import Names, SelectedWorkloads
from mesh.documents.state import FILES, Rejected
from mesh.policies.paths import normalized_forms
from mesh.policies.selection import Workload, mutual_tls_mode, select
from tests.mesh.documents.fake_cluster import Written, read
from tests.mesh.documents.gateway_api.samples import GATEWAY, route
from tests.mesh.documents.translations import translated

WEB = "selector: {matchLabels: {app: web}}"
ISSUER = "issuer: login, jwksUri: 'https://login.example/keys'"


def document(kind: str, spec: str, name: str = "a", namespace: str = "default") -> str:
    group = {"TrafficTarget": "access.smi-spec.io", "TCPRoute": "specs.smi-spec.io"}.get(kind, "security.istio.io")
    group = "specs.smi-spec.io" if kind == "HTTPRouteGroup" else group
    metadata = f"{{name: {name}, namespace: {namespace}}}"
    return f"---\napiVersion: {group}/v1\nkind: {kind}\nmetadata: {metadata}\nspec: {{{spec}}}\n"


def policy(spec: str, name: str = "a", namespace: str = "default") -> str:
    return document("AuthorizationPolicy", f"{WEB}, {spec}", name, namespace)


def paths(action: str, field: str, path: str) -> str:
    return policy(f"action: {action}, rules: [{{to: [{{operation: {{{field}: ['{path}']}}}}]}}]")


def target(rules: str = "", destination: str = "") -> str:
    return document("TrafficTarget", f"destination: {{name: web, {destination}}}, sources: [{{name: shop}}], {rules}")


TCP_RULE = "rules: [{kind: TCPRoute, name: a}]"
TCP_ROUTE = document("TCPRoute", "matches: {ports: [8080]}")


@pytest.mark.parametrize(
    ("value", "forms"),
    [
        ("/g%2fx%5Cy\\z", ["/g/x/y/z"]),
        ("/a//b/*", ["/a/b/*"]),
        ("/a/./b/%2E%2e/c/..", ["/a/"]),
        ("/%61%7E%20", ["/a~%20"]),
        ("*/../x", ["*/x"]),
        ("/a%2*", ["/a*"]),
        ("/é/{*}", ["/%C3%A9/{*}"]),
        *((value, []) for value in ("*", "/", "/a/.*", "*.css", "/a/{**}", "/a%252F", "/a%2A")),
    ],
)
def test_paths_are_normalized_as_requests_are(value: str, forms: list[str]) -> None:
    assert normalized_forms(value) == forms


@pytest.mark.parametrize(
    ("action", "field", "others"),
    [("DENY", "paths", True), ("ALLOW", "notPaths", True), ("ALLOW", "paths", False), ("DENY", "notPaths", False)],
)
def test_a_path_that_normalization_changes_only_denies_more(action: str, field: str, others: bool) -> None:
    cluster = Written()
    (problem,) = cluster.write(paths(action, field, "/g%2Fsecret")).problems
    assert "normalized" in problem.reason
    assert (cluster.may("shop", "GET /g/secret"), cluster.may("shop", "GET /other")) == (False, others)


UNSAFE = [
    (policy("Action: DENY, rules: [{}]"), "spec.Action"),
    (policy("action: DENY, rule: [{}]"), "spec.rule"),
    (policy("action: DENY") + "rules: [{}]\n", "rules"),
    (policy("rules: [{to: [{operation: {path: [/a]}}]}]"), "operation.path"),
    (policy("rules: [{from: []}]"), "from must not be empty"),
    (policy("action: DENY, rules: [{to: []}]"), "to must not be empty"),
    (policy("rules: [{from: [{source: {principals: []}}]}]"), "source must not be empty"),
    (policy("rules: [{to: [{operation: {}}]}]"), "operation must not be empty"),
    (document("AuthorizationPolicy", "selectors: {matchLabels: {app: web}}, rules: [{}]"), "selectors"),
    (document("PeerAuthentication", f"{WEB}, mtls: {{Mode: STRICT}}"), "mtls.Mode"),
    (document("PeerAuthentication", f"{WEB}, portLevelMtls: {{80: {{Mode: STRICT}}}}"), "80.Mode"),
    (document("RequestAuthentication", f"{WEB}, jwtRules: [{{{ISSUER}, audience: [a]}}]"), "audience"),
    (
        document("RequestAuthentication", f"{WEB}, jwtRules: [{{issuer: a, jwks: x, outputPayloadToHeader: b}}]"),
        "forge",
    ),
    *(
        (document("RequestAuthentication", f"{WEB}, jwtRules: [{{issuer: a, jwks: '{keys}'}}]"), "[0].jwks is not")
        for keys in ("x", "[]", "{}", '{"keys": []}', '{"keys": [1]}', '{"keys": [{"kty": "RSA"}]}')
    ),
    (target("rule: []"), "spec.rule"),
    (target(TCP_RULE), "no such TCPRoute"),
    (target(TCP_RULE) + document("TCPRoute", "matches: {port: 1}"), "matches.port"),
    (target("rules: [{name: a}]") + document("HTTPRouteGroup", "matches: [{path: /a}]"), "matches[0].path"),
]


@pytest.mark.parametrize(("text", "reason"), UNSAFE, ids=[reason for _, reason in UNSAFE])
def test_an_unsafe_document_is_refused_unless_it_is_stored_already(text: str, reason: str) -> None:
    cluster = Written()
    with pytest.raises(Rejected) as rejected:
        cluster.write(text)
    assert any(reason in f"{item.field} {item.reason}" for item in rejected.value.problems)
    assert any(item.refused for item in translated(text).problems)

    cluster.documents = {(FILES, reference): stored for reference, stored in read(text).items()}
    cluster.write(policy("action: DENY, rules: [{from: [{source: {principals: [td/ns/default/sa/shop]}}]}]", "b"))
    assert not cluster.may("shop")
    cluster.delete(text)


def test_an_applied_document_with_invalid_keys_keeps_its_policy() -> None:
    class AppliedNames(Names):
        def is_applied(self) -> bool:
            return True

    found = translated(document("RequestAuthentication", f"{WEB}, jwtRules: [{{issuer: a, jwks: x}}]"), AppliedNames())
    assert [(item.field, item.code) for item in found.problems] == [("spec.jwtRules[0].jwks", DENIES_MORE)]
    assert found.entries[-1].entry.jwt_providers == ["a"]


@pytest.mark.parametrize("field", ["group", "kind", "selectors"])
def test_an_unknown_field_in_the_server_of_a_server_authorization_is_refused(field: str) -> None:
    server = document("Server", "podSelector: {matchLabels: {app: web}}, port: 80")
    grant = document("ServerAuthorization", f"server: {{name: a, {field}: default}}, client: {{unauthenticated: true}}")
    found = translated((server + grant).replace("security.istio.io", "policy.linkerd.io"))
    assert [(item.field, item.reason) for item in found.problems if item.refused] == [(f"spec.server.{field}", UNKNOWN)]


def test_a_target_for_a_port_of_an_http_service_keeps_its_port_and_its_routes() -> None:
    cluster = Written(prefers_policies=False)
    group = document("HTTPRouteGroup", "matches: [{pathRegex: /metrics}]")
    rules = "rules: [{kind: TCPRoute, name: a}, {kind: HTTPRouteGroup, name: a}]"
    assert not cluster.write(target(rules) + TCP_ROUTE + group).problems
    allowed, _ = cluster.entries["service-intentions", "web", ""].sources[0].permissions
    assert allowed.http.path_regex == "(?:/metrics).*"
    assert list(map(parse_header, allowed.http.header)) == [Computed(Port((8080,)), True)]
    with pytest.raises(Rejected):
        cluster.delete(TCP_ROUTE)


@pytest.mark.parametrize(
    "text", [paths("DENY", "paths", "/a"), document("RequestAuthentication", f"{WEB}, jwtRules: [{{{ISSUER}}}]")]
)
def test_a_policy_does_not_replace_a_manual_tcp(text: str) -> None:
    cluster = Written()
    cluster.put(Kind="service-defaults", Name="web", Protocol="tcp")
    with pytest.raises(Rejected) as rejected:
        cluster.write(text)
    assert "service-defaults/web has the Protocol tcp" in rejected.value.problems[0].reason


def test_tokens_for_all_services_leave_a_manual_tcp_alone() -> None:
    cluster = Written()
    cluster.put(Kind="service-defaults", Name="web", Protocol="tcp")
    cluster.write(policy("rules: [{}]") + document("RequestAuthentication", f"jwtRules: [{{{ISSUER}}}]"))
    assert cluster.entries["service-defaults", "web", ""].protocol == "tcp"


@pytest.mark.parametrize(("namespace", "count"), [("prod", 0), ("default", 0), ("team", 1)])
def test_a_caller_of_another_namespace_is_reported(namespace: str, count: int) -> None:
    text = policy("rules: [{from: [{source: {principals: [td/ns/prod/sa/shop]}}]}]", namespace=namespace)
    assert len(translated(text).problems) == count


def test_an_issuer_has_five_seconds_to_send_its_keys() -> None:
    rules = f"{WEB}, jwtRules: [{{{ISSUER}}}, {{{ISSUER}, timeout: 2s}}]"
    found = translated(document("RequestAuthentication", rules)).entries
    keys = [item.entry.json_web_key_set.remote for item in found if item.key.kind == "jwt-provider"]
    assert [item.request_timeout_ms for item in keys] == [5000, 2000]


def test_intentions_deny_a_token_whatever_other_token_comes_with_it() -> None:
    issuers = document("RequestAuthentication", f"{WEB}, jwtRules: [{{{ISSUER}}}, {{issuer: 'https://other'}}]")
    denial = policy("action: DENY, rules: [{from: [{source: {notRequestPrincipals: [login/*]}}]}]")
    (entry,) = (
        item.entry
        for item in translated(issuers + denial, as_intentions=True).entries
        if item.key.kind == "service-intentions"
    )
    denied = [item for item in entry.sources[0].permissions if item.action == "deny" and item.jwt]
    assert [(item.jwt.providers[0].name, item.http.header) for item in denied] == [("a-2", None)]


def test_a_second_peer_authentication_from_a_file_opens_no_port() -> None:
    cluster = Written()
    cluster.write(document("PeerAuthentication", f"{WEB}, mtls: {{mode: STRICT}}"))
    cluster.write(document("PeerAuthentication", f"{WEB}, portLevelMtls: {{'80': {{mode: DISABLE}}}}", "b"))
    policies = [entry for key, entry in cluster.entries.items() if key.kind == "workload-policy"]
    assert mutual_tls_mode(select(policies, Workload("web")), 80) == "strict"


def test_only_at_istios_gateways_the_port_8080_also_means_80() -> None:
    class ClusterNames(Names):
        in_kubernetes = True

        def is_applied(self) -> bool:
            return True

        def istio_gateway(self, namespace: str, name: str) -> str:
            return "gateway.istio.istio.old"

        def selection(self, *arguments: object) -> SelectedWorkloads:
            return SelectedWorkloads((), ["gateway.istio.istio.old", "gateway.istio.new"])

    gateway = document("Gateway", "servers: []", "old", "istio").replace("security", "networking")
    found = translated(gateway + paths("ALLOW", "ports", "8080"), ClusterNames())
    assert {
        name: item.entry.authorization.rules[0].operations[0].conditions[0].values
        for item in found.entries
        for name in item.entry.selector.gateways or ()
    } == {"gateway.istio.istio.old": ["8080", "80"], "gateway.istio.new": ["8080"]}


def test_a_target_opens_only_the_matches_of_a_tcp_route_that_it_names() -> None:
    cluster, ports = Written(), document("TCPRoute", "matches: [{name: web, ports: [80]}, {name: admin, ports: [81]}]")
    cluster.write(ports + target("rules: [{kind: TCPRoute, name: a, matches: [web]}]"))
    assert [cluster.may("shop", "", port=port) for port in (80, 81)] == [True, False]
    with pytest.raises(Rejected):
        cluster.write(target("rules: [{kind: TCPRoute, name: a, matches: [wbe]}]"))


@pytest.mark.parametrize("domain", ["east.example", "*.example"])
def test_the_trust_domain_of_a_principal_is_compared_where_it_is_known(domain: str) -> None:
    cluster, rule = (
        Written(),
        policy(f"rules: [{{from: [{{source: {{principals: ['{domain}/ns/default/sa/shop']}}}}]}}]"),
    )
    cluster.write(rule)
    for own, is_allowed in (("west.test", False), ("east.example", True)):
        cluster.write(document("IstioOperator", f"meshConfig: {{trustDomain: {own}}}").replace("security", "install"))
        assert cluster.may("shop") == is_allowed


@pytest.mark.parametrize(
    "tls",
    ["frontendValidation: {caCertificateRefs: [{name: ca}]}", "options: {gateway.istio.io/tls-terminate-mode: MUTUAL}"],
)
def test_a_listener_whose_client_certificates_cannot_be_checked_is_closed(tls: str) -> None:
    found = translated(GATEWAY.replace("HTTP}\n---", f"HTTPS, tls: {{certificateRefs: [{{name: a}}], {tls}}}}}"))
    assert [item.name for item in found.entries[0].entry.listeners] == ["web"]


@pytest.mark.parametrize(
    "text",
    [
        GATEWAY.replace("---", "  tls: {frontend: {typo: {validation: {}}}}"),
        GATEWAY + route("{name: edge, namespace: infra, sectionName: web}", "[{matches: [{typo: /a}]}]"),
        document(
            "GatewayPolicy", "targetRef: {name: edge}, default: {jwt: {providers: [{name: a}]}}, typo: {}"
        ).replace("security.istio.io", "consul.hashicorp.com"),
    ],
)
def test_a_misspelled_restriction_of_a_gateway_is_refused(text: str) -> None:
    assert any(item.refused and item.field.endswith("typo") for item in translated(text).problems)


def test_any_write_corrects_what_an_earlier_release_generated(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Written()
    with monkeypatch.context() as patch:
        patch.setattr("mesh.documents.istio.jwt_rules._KEYS_TIMEOUT", 0)
        cluster.write(document("RequestAuthentication", f"{WEB}, jwtRules: [{{{ISSUER}}}]"))
    assert [str(change.key) for change in cluster.write(TCP_ROUTE).changes] == ["jwt-provider/a"]
