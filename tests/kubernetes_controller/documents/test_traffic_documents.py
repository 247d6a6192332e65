"""Documents about traffic with the ports and namespaces that they have on Kubernetes."""

from typing import Any

import pytest
import yaml

from kubernetes_controller.documents.offline import compile_offline
from mesh.entries.external_hosts import find_tls
from mesh.policies.selection import Workload, outbound_policy, select
from model.go.json import to_json
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

_GROUPS = {
    "ServiceProfile": "linkerd.io",
    "HTTPRoute": "policy.linkerd.io",
    "WasmPlugin": "extensions.istio.io",
    "TrafficSplit": "split.smi-spec.io",
    **dict.fromkeys(("TCPRoute", "TLSRoute", "BackendTLSPolicy"), "gateway.networking.k8s.io"),
}
ACCRUAL = "balancer.linkerd.io/failure-accrual"


def document(kind: str, path: str, spec: str, **annotations: str) -> dict[str, Any]:
    namespace, name = path.split("/")
    version = "v1" if kind == "Service" else f"{_GROUPS.get(kind, 'networking.istio.io')}/v1"
    metadata = {"namespace": namespace, "name": name, "annotations": annotations}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": yaml.safe_load(spec)}


def service(path: str, *ports: int, **annotations: str) -> dict[str, Any]:
    listed = [{"name": f"p{port}", "port": port} for port in ports or (80,)]
    return document("Service", path, f"{{selector: {{app: {path.split('/')[1]}}}, ports: {listed}}}", **annotations)


def defaults(path: str, spec: str) -> dict[str, Any]:
    return {**document("ServiceDefaults", path, spec), "apiVersion": "consul.hashicorp.com/v1alpha1"}


def compiled(*objects: dict[str, Any], problems: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return the entries as JSON by `KIND NAMESPACE/NAME`; `problems` are the fields that are expected to have one.

    Linkerd's default policies, which every installation has, are left out.
    """
    found = compile_offline(objects)
    assert tuple(problem.field for problem in found.problems) == problems, found.problems
    entries = ((key, entry) for key, entry in found.entries.items() if not key.name.startswith("inbound-policy."))
    return {f"{key.kind} {key.namespace}/{key.name}": to_json(entry) for key, entry in entries}


def routes(entry: Any) -> list[tuple[str, str, str]]:
    """Return the port of each route, with the service and the port that it leads to."""
    return [
        (route.get("Match", {}).get("Port", ""), to.get("Service", ""), to.get("Port", ""))
        for route in entry["Routes"]
        for to in [route["Destination"]]
    ]


def extensions(entry: Any) -> list[tuple[str, Any]]:
    return [(item["Name"], item["Arguments"]) for item in entry.get("EnvoyExtensions", ())]


def test_each_port_gets_the_routes_of_its_protocol() -> None:
    spec = """{hosts: [web],
      http: [{match: [{port: 81}], route: [{destination: {host: admin}}]}, {route: [{destination: {host: next}}]}],
      tcp: [{match: [{port: 5432}],
        route: [{destination: {host: next}, weight: 1}, {destination: {host: web}, weight: 3}]}]}"""
    found = compiled(
        service("shop/web", 80, 81, 82, 5432),
        service("shop/next", 80, 82, 5432),
        service("shop/admin", 9000),
        defaults("shop/web", "{ports: [{name: p82, protocol: http}]}"),
        document("VirtualService", "shop/web", spec),
    )
    assert routes(found["service-router shop/web"]) == [("", "next", ""), ("p81", "admin", ""), ("p82", "next", "p82")]
    assert {"Name": "p5432", "Protocol": "tcp"} in found["service-defaults shop/web"]["Ports"]
    shares = [{"Port": "p5432", "Service": "next", "Weight": 25}, {"Port": "p5432", "Service": "web", "Weight": 75}]
    assert found["service-resolver shop/web"]["TCPRoutes"] == [{"Ports": ["p5432"], "Splits": shares}]


def test_a_route_for_a_port_that_does_not_exist_is_reported() -> None:
    spec = "{hosts: [web], tcp: [{match: [{port: 1}], route: [{destination: {host: web}}]}]}"
    assert not compiled(
        service("shop/web"), document("VirtualService", "shop/web", spec), problems=("spec.tcp[0].match[0]",)
    )


def test_a_route_may_lead_to_another_namespace_without_changing_it() -> None:
    base = service("shop/web"), service("data/ratings"), defaults("data/ratings", "{protocol: http}")
    spec = "{hosts: [web], http: [{route: [{destination: {host: ratings.data.svc.cluster.local}}]}]}"
    found = compiled(*base, document("VirtualService", "shop/web", spec))
    (route,) = found["service-router shop/web"]["Routes"]
    assert (route["Destination"]["Service"], route["Destination"]["Namespace"]) == ("ratings", "data")
    assert found["service-defaults data/ratings"] == compiled(*base)["service-defaults data/ratings"]


def test_routes_for_another_namespaces_host_apply_to_their_own_callers_only() -> None:
    base = service("shop/web"), service("data/ratings"), defaults("data/ratings", "{protocol: http}")
    spec = "{hosts: [ratings.data.svc.cluster.local], http: [{route: [{destination: {host: web}}]}]}"
    found = compiled(*base, document("VirtualService", "shop/ratings", spec))
    assert "service-router data/ratings" not in found
    (router,) = found["service-defaults shop/web"]["UpstreamConfig"]["Routers"].values()
    assert routes(found[f"service-router shop/{router}"]) == [("", "web", "")]
    assert f"service-router shop/{router}" in found


def test_documents_apply_to_the_callers_that_they_select_or_are_exported_to() -> None:
    limit = "trafficPolicy: {connectionPool: {tcp: {maxConnections: 1}}, loadBalancer: {simple: RANDOM}}"
    found = compiled(
        service("shop/web"),
        document(
            "VirtualService", "shop/web", "{hosts: [web], exportTo: [.], http: [{directResponse: {status: 410}}]}"
        ),
        document("DestinationRule", "shop/web", f"{{host: web, workloadSelector: {{matchLabels: {{a: b}}}}, {limit}}}"),
    )
    own, others = found["service-router shop/web"]["Routes"]
    assert own["Match"] == {"Callers": {"Namespaces": ["shop"]}} and "DirectResponse" not in others["Destination"]
    callers = {"Callers": {"Labels": {"a": "b"}, "Namespaces": ["shop"]}}
    assert extensions(found["service-defaults shop/web"]) == [
        ("lictor/load-balancer", {**callers, "LoadBalancer": {"Policy": "random"}}),
        ("lictor/limits", {**callers, "MaxConnections": 1}),
    ]
    assert "service-resolver shop/web" not in found


def test_the_policy_of_a_port_replaces_that_of_its_service() -> None:
    spec = """{host: web, trafficPolicy: {connectionPool: {tcp: {maxConnections: 9}}, loadBalancer: {simple: RANDOM},
      portLevelSettings: [{port: {number: 81}, connectionPool: {http: {maxRequestsPerConnection: 1}}}]}}"""
    found = compiled(service("shop/web", 80, 81), document("DestinationRule", "shop/web", spec))
    assert extensions(found["service-defaults shop/web"]) == [
        ("lictor/limits", {"ExceptPorts": ["p81"], "MaxConnections": 9}),
        ("lictor/load-balancer", {"Ports": ["p81"], "LoadBalancer": {}}),
        ("lictor/connections", {"Ports": ["p81"], "MaxRequests": 1}),
    ]


def test_a_wildcard_is_for_the_services_of_its_namespace_that_have_no_rule() -> None:
    def limits(path: str, host: str, problems: tuple[str, ...] = ()) -> dict[str, int]:
        rule = "{host: '%s', trafficPolicy: {connectionPool: {tcp: {maxConnections: %d}}}}"
        found = compiled(
            *map(service, ("shop/web", "shop/cart", "data/db")),
            document("DestinationRule", path, rule % (host, 1)),
            document("DestinationRule", "shop/cart", rule % ("cart", 2)),
            problems=problems,
        )
        return {key.split()[1]: item["MaxConnections"] for key in found for _, item in extensions(found[key])}

    own = {"shop/web": 1, "shop/cart": 2}
    assert limits("shop/all", "*.shop.svc.cluster.local") == own
    assert limits("shop/all", "*.local", ("spec.host",)) == own
    assert limits("istio-system/all", "*.local") == {**own, "data/db": 1}


def test_routes_inherit_the_annotations_of_their_service() -> None:
    annotations = {
        "retry.linkerd.io/http": "500-502",
        "timeout.linkerd.io/request": "3s",
    }
    web = service("shop/web", **annotations)
    found = compiled(web)
    (route,) = found["service-router shop/web"]["Routes"]
    inherited = {"Service": "web", "NumRetries": 1, "RetryOnStatusCodes": [500, 501, 502], "RequestTimeout": "3s"}
    assert route == {"Destination": inherited}
    spec = "{parentRefs: [{name: web, kind: Service, group: core, port: 80}], rules: [{matches: [{method: GET}]}]}"
    found = compiled(web, document("HTTPRoute", "shop/web", spec, **{"timeout.linkerd.io/request": "1s"}))
    route, rest = found["service-router shop/web"]["Routes"]
    assert route["Destination"] == inherited | {"RequestTimeout": "1s"}
    assert rest["Destination"] == {"DirectResponse": {"Status": 404}}


@pytest.mark.parametrize(
    ("rule", "annotations", "expected"),
    [
        ("{}", {}, ("3s", "4s")),
        ("{timeouts: {request: 2s}}", {}, ("2s", None)),
        ("{timeouts: {request: 2s}}", {"timeout.linkerd.io/request": "1s"}, ("1s", None)),
        ("{}", {"timeout.linkerd.io/idle": "1s"}, ("-1ns", "1s")),
    ],
)
def test_any_timeout_of_a_route_replaces_all_of_its_service(rule, annotations, expected) -> None:
    web = service("shop/web", **{"timeout.linkerd.io/request": "3s", "timeout.linkerd.io/idle": "4s"})
    spec = f"{{parentRefs: [{{name: web, kind: Service, group: core, port: 80}}], rules: [{rule}]}}"
    (route,) = compiled(web, document("HTTPRoute", "shop/web", spec, **annotations))["service-router shop/web"][
        "Routes"
    ]
    assert (route["Destination"]["RequestTimeout"], route["Destination"].get("IdleTimeout")) == expected


@pytest.mark.parametrize(("mode", "remarks"), [("consecutive", 1), ("unified", 2)])
def test_a_breaker_counts_the_responses_of_an_undeclared_port_and_names_its_differences(mode, remarks) -> None:
    threshold = "balancer.alpha.linkerd.io/failure-accrual-success-rate-threshold"
    fields = tuple(f"metadata.annotations.{name}" for name in [*[ACCRUAL] * remarks, threshold])
    found = compiled(service("shop/web", **{ACCRUAL: mode, threshold: "0.9"}), problems=fields)
    assert found["service-defaults shop/web"]["Protocol"] == "http"
    assert extensions(found["service-defaults shop/web"])[0][1]["Failures"] == 7


def test_a_split_keeps_a_tcp_port_and_names_what_it_does_otherwise() -> None:
    web, backend = service("shop/web", 80, 5432), service("shop/next", 80)
    web["spec"]["ports"][1]["name"] = "tcp-db"
    split = document("TrafficSplit", "shop/web", "{service: web, backends: [{service: next, weight: 1}]}")
    found = compiled(web, backend, split, problems=("spec.backends[0].service", "spec.service"))
    assert found["service-defaults shop/web"]["Ports"] == [{"Name": "tcp-db", "Protocol": "tcp"}]


API = """{hosts: [api.example.com], resolution: DNS, exportTo: [.],
  ports: [{number: 80, name: web, protocol: HTTP, targetPort: 443}, {number: 443, name: tls, protocol: HTTPS}]}"""


def originated(item: dict[str, Any], *problems: str) -> Any:
    found = compiled(document("ServiceEntry", "shop/api", API), item, problems=problems)
    (gateway,) = (entry for key, entry in found.items() if key.startswith("terminating-gateway"))
    return gateway["Services"][0]["External"].get("TLS")


def tls_policy(authorities: str, section: str = "web") -> dict[str, Any]:
    target = f"{{group: networking.istio.io, kind: ServiceEntry, name: api, sectionName: {section}}}"
    spec = f"{{targetRefs: [{target}], validation: {{hostname: api.example.com, {authorities}}}}}"
    return document("BackendTLSPolicy", "shop/api", spec)


def test_a_backend_policy_encrypts_the_calls_to_a_port_of_a_service_entry() -> None:
    expected = {"Mode": "simple", "Port": 80, "SNI": "api.example.com", "SubjectAltNames": ["api.example.com"]}
    assert originated(tls_policy("wellKnownCACertificates: System")) == [expected | {"SparesServices": True}]
    assert originated(tls_policy("wellKnownCACertificates: System", "none"), "spec.targetRefs[0].sectionName") is None


@pytest.mark.parametrize(
    ("item", "field"),
    [
        (
            tls_policy("caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]"),
            "spec.validation.caCertificateRefs",
        ),
        (
            document("DestinationRule", "shop/api", "{host: api.example.com, trafficPolicy: {tls: {mode: MUTUAL}}}"),
            "spec.trafficPolicy.tls.mode",
        ),
    ],
)
def test_calls_whose_tls_has_no_counterpart_do_not_leave_in_plain_text(item, field) -> None:
    problems = [
        problem.field for problem in compile_offline([document("ServiceEntry", "shop/api", API), item]).problems
    ]
    (setting,) = originated(item, *problems)
    assert problems[0] == field
    assert setting["Mode"] == "simple" and [name.endswith(".invalid") for name in setting["SubjectAltNames"]] == [True]


SIMPLE = "host: api.example.com, trafficPolicy: {tls: {mode: SIMPLE}}"


@pytest.mark.parametrize(
    ("common", "modes"),
    [
        ("{}", ["simple", "simple"]),
        ("{tls: {mode: DISABLE}}", ["simple", "simple"]),
        ("{portLevelSettings: [{port: {number: 80}, tls: {mode: DISABLE}}]}", ["simple", "simple"]),
        ("{portLevelSettings: [{port: {number: 443}, tls: {mode: ISTIO_MUTUAL}}]}", ["simple", "mesh"]),
        ("{tls: {mode: SIMPLE, insecureSkipVerify: true}}", ["simple", "simple"]),
        ("{tls: {mode: SIMPLE}}", ["simple", "simple"]),
        ("{tls: {mode: ISTIO_MUTUAL}}", ["mesh", "mesh"]),
    ],
)
def test_tls_for_some_callers_applies_wherever_all_have_weaker(common, modes) -> None:
    rule = document("DestinationRule", "shop/some", f"{{{SIMPLE}, workloadSelector: {{matchLabels: {{app: web}}}}}}")
    other = document("DestinationRule", "shop/all", f"{{host: api.example.com, trafficPolicy: {common}}}")
    found = compile_offline([document("ServiceEntry", "shop/api", API), rule, other])
    (gateway,) = (entry for key, entry in found.entries.items() if key.kind == "terminating-gateway")
    external = gateway.services[0].external
    assert [find_tls(external, port).mode for port in external.ports] == modes
    assert [problem.field for problem in found.problems] == ["spec.trafficPolicy.tls"]


@pytest.mark.parametrize(
    ("has_own_rule", "expected"), [(False, [{"LentTo": "all", "Mode": "simple", "SparesServices": True}]), (True, None)]
)
def test_the_tls_of_the_whole_mesh_is_for_each_namespace_without_a_rule(has_own_rule, expected) -> None:
    entry = document("ServiceEntry", "shop/api", API.replace("exportTo: [.],", ""))
    own = [document("DestinationRule", "shop/api", "{host: api.example.com}")] * has_own_rule
    found = compile_offline([entry, document("DestinationRule", "istio-system/api", f"{{{SIMPLE}}}"), *own])
    gateways = (to_json(item) for key, item in found.entries.items() if key.kind == "terminating-gateway")
    by_owner = {link["External"]["Owner"]: link["External"] for item in gateways for link in item["Services"]}
    assert by_owner["shop"].get("TLS") == expected
    assert not found.problems


def test_a_rule_that_replaces_the_tls_of_the_whole_mesh_is_reported() -> None:
    entry = document("ServiceEntry", "istio-system/api", API.replace("exportTo: [.],", ""))
    common, own = (("istio-system/api", f"{{{SIMPLE}}}"), ("shop/api", "{host: api.example.com}"))
    (problem,) = compile_offline([entry, *(document("DestinationRule", *item) for item in (common, own))]).problems
    assert problem.document.namespace == "shop" and "are in plain text" in problem.reason


def test_a_caller_is_told_that_another_namespaces_tls_fails_its_calls() -> None:
    entry = document("ServiceEntry", "shop/api", API.replace("exportTo: [.],", ""))
    rule = document("DestinationRule", "shop/api", f"{{{SIMPLE.replace('SIMPLE', 'MUTUAL')}}}")
    own = document("DestinationRule", "team/api", "{host: api.example.com}")
    problems = compile_offline([entry, rule, own]).problems
    (reason,) = (problem.reason for problem in problems if problem.document.namespace == "team")
    assert "the calls fail: write a ServiceEntry for the host in team" in reason


def wasm_plugin(path: str, spec: str) -> dict[str, Any]:
    return document("WasmPlugin", path, f"{{url: 'file:///a.wasm', {spec}}}")


@pytest.mark.parametrize(
    ("spec", "protocols"),
    [
        ("selector: {matchLabels: {app: web}}", {"": "http", "p5001": "http"}),
        ("targetRefs: [{kind: Service, name: web}], match: [{ports: [{number: 5001}]}]", {"p5001": "http"}),
        ("selector: {matchLabels: {app: web}}, failStrategy: FAIL_OPEN", {}),
        ("selector: {matchLabels: {app: web}}, match: [{mode: CLIENT}]", {}),
    ],
)
def test_a_plugin_for_some_pods_makes_their_undeclared_ports_speak_http(spec: str, protocols: dict[str, str]) -> None:
    web = service("shop/web", 5000, 5001, 6379)
    web["spec"]["ports"][2]["name"] = "redis"
    remarks = ("",) if protocols else ("spec.match",) if "CLIENT" in spec else ()
    entry = compiled(web, wasm_plugin("shop/a", spec), problems=remarks).get("service-defaults shop/web", {})
    found = {"": entry.get("Protocol"), **{port["Name"]: port["Protocol"] for port in entry.get("Ports", ())}}
    assert {name: protocol for name, protocol in found.items() if protocol == "http"} == protocols


@pytest.mark.parametrize("namespace", ["shop", "istio-system"])
def test_a_plugin_for_a_namespace_names_the_ports_whose_requests_it_may_miss(namespace: str) -> None:
    found = compile_offline([service("shop/web", 5000), wasm_plugin(f"{namespace}/a", "")])
    general, named = (problem.reason for problem in found.problems)
    assert "a port that no Service lists" in general and "may miss the requests to shop/web:5000" in named
    assert not [key for key in found.entries if key.kind == "service-defaults" and found.entries[key].protocol]


def test_a_plugin_for_the_mesh_names_no_service_outside_it() -> None:
    services = [service(f"{namespace}/web", 5000) for namespace in ("lictor", "kube-system", "shop")]
    problems = compile_offline([*services, wasm_plugin("istio-system/a", "")]).problems
    assert any("requests to shop/web:5000, or make other protocols fail" in problem.reason for problem in problems)


@pytest.mark.parametrize(("match", "expected"), [("", ["*"]), ("match: [{ports: [{number: 81}]}]", ["p81"])])
def test_a_plugin_for_a_service_is_for_the_ports_of_that_service(match: str, expected: list[str]) -> None:
    plugin = wasm_plugin("shop/a", f"targetRefs: [{{kind: Service, name: web}}], {match}")
    ((_, arguments),) = extensions(
        compiled(service("shop/web", 80, 81), plugin, problems=("",))["workload-policy shop/a.shop.wasmplugin"]
    )
    assert arguments["ServicePorts"] == expected


def test_a_plugin_that_closes_a_service_is_reported() -> None:
    db, web = service("shop/db", 5432), service("shop/web", 80)
    db["spec"]["ports"][0]["name"] = "tcp"
    spec = "{targetRefs: [{kind: Service, name: web}, {kind: Service, name: db}], url: 'file:///a.wasm'}"
    plugin = document("WasmPlugin", "shop/a", spec) | {"apiVersion": "extensions.istio.io/v1alpha1"}
    problems = compile_offline([db, web, plugin]).problems
    assert [problem.field for problem in problems if "refuses all calls" in problem.reason] == ["spec.targetRefs[1]"]


def test_a_rule_for_the_whole_mesh_does_not_end_the_mutual_tls_of_another_namespaces_host() -> None:
    endpoints = "endpoints: [{address: 192.0.2.1, serviceAccount: db}], ports: [{number: 80, protocol: HTTP}]"
    spec = f"{{hosts: [db.example], location: MESH_INTERNAL, resolution: STATIC, {endpoints}}}"
    entry = document("ServiceEntry", "shop/db", spec)
    rule = document("DestinationRule", "istio-system/db", "{host: db.example, trafficPolicy: {tls: {mode: DISABLE}}}")
    found = compile_offline([entry, rule])
    gateways = (to_json(item) for key, item in found.entries.items() if key.kind == "terminating-gateway")
    by_owner = {link["External"]["Owner"]: link["External"] for item in gateways for link in item["Services"]}
    assert "TLS" not in by_owner["shop"]
    assert ["keep mutual TLS" in problem.reason for problem in found.problems] == [True]


@pytest.mark.parametrize("others", ["", "{kind: Service, group: '', name: web}", "{name: edge}"])
def test_a_route_of_a_service_entry_is_named(others: str) -> None:
    spec = f"{{parentRefs: [{{kind: ServiceEntry, group: networking.istio.io, name: api}}, {others}], rules: [{{}}]}}"
    (problem,) = compile_offline([service("shop/web"), document("TLSRoute", "shop/api", spec)]).problems
    assert "write a VirtualService" in problem.reason


async def test_a_service_entry_makes_the_catalog_list_the_services_without_proxies() -> None:
    cluster, needs = SimulatedCluster(is_mirrored=True), []
    cluster._sync._services.set_needs = needs.append
    cluster.add_service("shop/web"), cluster.add_pod("shop/web")
    await cluster.sync()
    cluster.apply("networking.istio.io/ServiceEntry", "shop/api", API)
    await cluster.sync()
    assert (needs[0].has_registry, needs[-1].has_registry) == (False, True)


async def test_an_authorizer_without_a_proxy_gets_instances() -> None:
    cluster, needs = SimulatedCluster(is_mirrored=True), []
    cluster.replaced.append("istio")
    cluster._sync._services.set_needs = needs.append
    cluster.add_service("shop/web"), cluster.add_pod("shop/web"), cluster.add_service("auth/opa", 9191)
    provider = "{name: opa, envoyExtAuthzGrpc: {service: opa.auth.svc.cluster.local, port: 9191}}"
    cluster.apply("IstioOperator", "istio-system/istio", f"{{meshConfig: {{extensionProviders: [{provider}]}}}}")
    cluster.apply("AuthorizationPolicy", "shop/opa", "{action: CUSTOM, provider: {name: opa}, rules: [{}]}")
    await cluster.sync()
    assert ("auth", "opa") in needs[-1][0]


def test_a_tcp_route_of_a_service_divides_its_connections() -> None:
    spec = """{parentRefs: [{name: db, kind: Service, port: 80}],
      rules: [{backendRefs: [{name: db, port: 80, weight: 9}, {name: next, port: 80}]}]}"""
    found = compiled(service("shop/db"), service("shop/next"), document("TCPRoute", "shop/db", spec))
    (route,) = found["service-resolver shop/db"]["TCPRoutes"]
    assert route["Splits"] == [{"Service": "db", "Weight": 90}, {"Service": "next", "Weight": 10}]


def test_a_malformed_route_does_not_stop_other_documents() -> None:
    parents = "[{name: web, kind: Service, namespace: data}]"
    rule = document("DestinationRule", "data/web", "{host: web, subsets: [{name: v1}]}")
    for spec in (
        "{parentRefs: 7}",
        f"{{parentRefs: {parents}, rules: [7, {{backendRefs: [{{name: []}}], filters: a}}]}}",
    ):
        route = {**document("HTTPRoute", "shop/web", spec), "apiVersion": "gateway.networking.k8s.io/v1"}
        keys = compile_offline([route, service("data/web"), rule]).entries
        assert [key.kind for key in keys if not key.name.startswith("inbound-policy.")] == ["service-resolver"]


def test_calls_through_an_east_west_gateway_of_istio_are_reported() -> None:
    ports = "ports: [{name: http, number: 80, protocol: HTTP}], endpoints: [{address: 192.0.2.1, ports: {http: 15443}}]"
    spec = f"{{hosts: [web.shop.global], location: MESH_INTERNAL, resolution: STATIC, {ports}}}"
    rule = document("DestinationRule", "shop/it", "{host: web.shop.global, trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}}")
    compiled(
        document("ServiceEntry", "shop/web", spec), rule, problems=("spec.trafficPolicy.tls.mode", "spec.endpoints")
    )


def test_a_route_does_not_go_on_through_the_split_of_its_destination() -> None:
    split = "[{destination: {host: next}, weight: 1}, {destination: {host: canary}, weight: 3}]"
    found = compile_offline(
        [
            *(service(f"shop/{name}") for name in ("web", "next", "canary")),
            document("VirtualService", "shop/web", "{hosts: [web], http: [{route: [{destination: {host: next}}]}]}"),
            document("VirtualService", "shop/next", f"{{hosts: [next], http: [{{route: {split}}}]}}"),
        ]
    )
    assert [key.name for key in found.entries if key.kind == "service-splitter"] == ["next-route-1"]


def test_a_route_reports_missing_services_and_responds_with_500() -> None:
    parents = "[{kind: Service, group: core, name: web}, {kind: Service, group: core, name: nobody}]"
    rules = "[{matches: [{path: {type: Exact, value: /gone}}], backendRefs: [{name: gone, port: 80}]}, {}]"
    route = document("HTTPRoute", "shop/web", f"{{parentRefs: {parents}, rules: {rules}}}")
    found = compiled(service("shop/web"), route, problems=("spec.parentRefs[1]", "spec.rules[0].backendRefs[0]"))
    assert found["service-router shop/web"]["Routes"][0]["Destination"]["DirectResponse"]["Status"] == 500


def test_an_egress_network_that_denies_closes_the_way_out_of_its_namespace_or_of_all() -> None:
    def modes(path: str, policy: str) -> list[str]:
        network = {**document("EgressNetwork", path, f"trafficPolicy: {policy}"), "apiVersion": "policy.linkerd.io/v1"}
        found = compile_offline([network])
        assert len(found.problems) == 1
        pods = (Workload("web", name, {"k8s-namespace": name}) for name in ("shop", "other"))
        return [outbound_policy(select(found.entries.values(), pod)) for pod in pods]

    assert modes("shop/all", "Deny") == modes("shop/all", "Dney") == ["registry-only", ""]
    assert modes("linkerd-egress/all", "Deny") == ["registry-only"] * 2
    assert modes("shop/all", "Allow") == ["", ""]


def test_a_route_without_a_port_is_also_for_those_with_the_default_ports_target() -> None:
    ports = """[{name: http, port: 80, targetPort: 8080}, {name: http-alt, port: 8080}, {name: http-admin, port: 81},
        {name: tcp, port: 82, targetPort: 8080}, {name: http-other, port: 83, targetPort: 8080}]"""
    rule = "{backendRefs: [{name: next, port: 80}]}"
    found = compiled(
        document("Service", "shop/web", f"{{selector: {{app: web}}, ports: {ports}}}"),
        service("shop/next"),
        defaults("shop/web", "{ports: [{name: http-other, protocol: tcp}]}"),
        document(
            "HTTPRoute", "shop/web", f'{{parentRefs: [{{group: "", kind: Service, name: web}}], rules: [{rule}]}}'
        ),
    )
    assert routes(found["service-router shop/web"]) == [("", "next", ""), ("http-alt", "next", "")]


async def test_a_consumers_route_is_also_for_pods_without_a_service() -> None:
    cluster = SimulatedCluster(is_mirrored=True)
    cluster.add_service("shop/web")
    cluster.apply("ServiceDefaults", "shop/web", "protocol: http")
    web = {"group": "", "kind": "Service", "name": "web", "namespace": "shop", "port": 8080}
    cluster.apply("HTTPRoute", "team/web", {"parentRefs": [web], "rules": [{"backendRefs": [web]}]})
    cluster.add_pod("team/job")
    await cluster.sync()
    routers = cluster.servers.entries["service-defaults", "job", "team"].upstream_config.routers
    assert list(routers.values()) == ["web.shop.team.consumer"]
