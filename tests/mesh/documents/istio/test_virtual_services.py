"""VirtualServices: callers, delegates, and routes for connections."""

from typing import Any

from tests.mesh.documents.istio.samples import virtual_service
from tests.mesh.documents.translations import entries, shown, translated

GATEWAY = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  servers:
  - {port: {number: 80, protocol: HTTP}, hosts: ["*"]}
  - {port: {number: 81, protocol: HTTP}, hosts: ["*"]}
  - {port: {number: 443, protocol: TLS}, hosts: ["*"], tls: {mode: PASSTHROUGH}}
  - {port: {number: 9000, protocol: TCP}, hosts: ["*"]}
---
"""


def document(spec: str, about: str = "name: web") -> str:
    return f"apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {{{about}}}\nspec: {spec}\n"


def to(host: str) -> str:
    return f"route: [{{destination: {{host: {host}}}}}]"


def sections(entry: Any) -> list[str]:
    return [parent.get("SectionName", "") for parent in entry["Parents"]]


def test_callers_without_any_route_are_not_refused() -> None:
    match = "[{sourceLabels: {env: test}, uri: {prefix: /a}}]"
    found = entries(virtual_service(f"[{{match: {match}, {to('other')}}}]"))["service-router/web"]["Routes"]
    callers = {"Labels": {"env": "test"}}
    assert [(item.get("Match", {}).get("Callers"), "DirectResponse" in item["Destination"]) for item in found] == [
        (callers, False),
        (callers, True),
        (None, False),
    ]


def test_a_host_that_is_no_service_is_routed_at_gateways_only() -> None:
    spec = f"{{hosts: [web.example.com, web], gateways: [%s], http: [{{{to('next')}}}]}}"
    found = entries(document(spec % "edge, mesh"))
    assert found["http-route/web"]["Hostnames"] == ["web.example.com", "web"] and "service-splitter/web" in found
    (problem,) = translated(document(spec % "mesh")).problems
    assert (problem.field, problem.refused) == ("spec.hosts[0]", False)


def test_a_match_of_a_port_selects_listeners() -> None:
    http = f"[{{match: [{{port: 81}}], {to('admin')}}}, {{{to('web')}}}]"
    found = entries(GATEWAY + document(f"{{hosts: ['*'], gateways: [edge], http: {http}}}"))
    by_listener = {
        section: found[name]["Rules"][0]["Services"][0]["Name"]
        for name in ("http-route/web", "http-route/web-2")
        for section in sections(found[name])
    }
    assert by_listener == {"80-1": "web", "81-2": "admin"}


def test_gateways_route_connections_by_port_and_server_name() -> None:
    tls = f"[{{match: [{{sniHosts: [a.test]}}], {to('a')}}}, {{match: [{{sniHosts: [a.test, b.test]}}], {to('b')}}}]"
    text = document(f"{{hosts: ['*'], gateways: [edge], tls: {tls}, tcp: [{{match: [{{port: 9000}}], {to('db')}}}]}}")
    found = [entry for key, entry in entries(GATEWAY + text).items() if key.startswith("tcp-route/")]
    assert [(sections(item), item.get("ServerNames"), item["Services"][0]["Name"]) for item in found] == [
        (["443-3"], ["a.test"], "a"),
        (["443-3"], ["b.test"], "b"),
        (["9000-4"], None, "db"),
    ]
    assert entries(text)["tcp-route/web-tcp-3"]["Ports"] == [9000], "the gateway's listeners are unknown"
    closed = document(f"{{hosts: ['*'], gateways: [edge], tcp: [{{match: [{{port: 1}}], {to('db')}}}]}}")
    assert [problem.field for problem in translated(GATEWAY + closed).problems] == ["spec.gateways"]


def test_a_delegate_stays_within_the_match_of_its_root_and_inherits_its_settings() -> None:
    root = virtual_service("[{match: [{uri: {prefix: /a}}], timeout: 2s, delegate: {name: d, namespace: team}}]")
    http = f"""[{{match: [{{uri: {{prefix: /b}}}}], {to("b")}}},
      {{match: [{{uri: {{exact: /a/1}}}}], timeout: 1s, {to("one")}}}, {{{to("rest")}}}]"""
    found = translated(f"{root}---\n" + document(f"{{http: {http}}}", "name: d, namespace: team"))
    assert [
        (item["Match"]["HTTP"], item["Destination"]) for item in shown(found)["service-router/web"]["Routes"][:-1]
    ] == [
        ({"PathExact": "/a/1"}, {"Service": "one", "RequestTimeout": "1s"}),
        ({"PathPrefix": "/a"}, {"Service": "rest", "RequestTimeout": "2s"}),
    ]
    assert [problem.field for problem in found.problems] == ["spec.http[0].delegate"]
    private = translated(f"{root}---\n" + document(f"{{exportTo: [other], http: {http}}}", "name: d, namespace: team"))
    assert "service-router/web" not in shown(private)


def test_gateways_match_claims_and_absent_headers() -> None:
    match = "[{headers: {'@request.auth.claims[a.b][c]': {exact: x}}, withoutHeaders: {h: {exact: y}}}]"
    text = document(f"{{hosts: [web], gateways: [%s], http: [{{match: {match}, {to('web')}}}]}}")
    claim = {"Match": "exact", "Name": "@claim", "Value": "x", "Claim": ["a.b", "c"]}
    assert [item["Headers"] for item in entries(text % "edge")["http-route/web"]["Rules"][0]["Matches"]] == [
        [claim, {"Match": "exact", "Name": "h", "Value": "y", "Invert": True}],
        [claim, {"Match": "present", "Name": "h", "Invert": True}],
    ]
    in_mesh = translated(text % "mesh")
    assert not in_mesh.entries and [problem.field for problem in in_mesh.problems] == ["spec.http[0].match"]


def test_a_route_has_its_own_cors_policy_and_grpc_fault() -> None:
    http = f"""[{{match: [{{uri: {{prefix: /a}}}}], corsPolicy: {{allowOrigin: [a.test]}}, {to("web")},
      fault: {{abort: {{grpcStatus: UNAVAILABLE, percentage: {{value: 5}}}}}}}}]"""
    destination = entries(virtual_service(http))["service-router/web"]["Routes"][0]["Destination"]
    assert destination["CORS"]["OriginPatterns"] == [r"a\.test"] and destination["Fault"]["GRPCStatus"] == 14


def test_a_gateway_does_not_divide_the_share_of_its_host_again() -> None:
    shares = "[{destination: {host: web}, weight: 1}, {destination: {host: next}, weight: 1}]"
    found = entries(document(f"{{hosts: [web], gateways: [edge, mesh], http: [{{route: {shares}}}]}}"))
    assert "service-splitter/web" not in found and "service-splitter/web-route-1" in found


def test_a_route_to_the_egress_gateway_is_reported() -> None:
    (problem,) = translated(
        virtual_service(f"[{{{to('istio-egressgateway.istio-system.svc.cluster.local')}}}]")
    ).problems
    assert "does not run" in problem.reason


def test_routes_for_connections_are_reported_where_a_service_speaks_http() -> None:
    shares = "[{destination: {host: web}, weight: 1}, {destination: {host: next}, weight: 1}]"
    text = document(f"{{hosts: [web], tcp: [{{route: {shares}}}]}}")
    assert len(entries(text)["service-resolver/web"]["TCPRoutes"][0]["Splits"]) == 2
    (problem,) = translated(f"{text}---\n{{Kind: service-defaults, Name: web, Protocol: http}}").problems
    assert problem.field == "spec.tcp[0]"


def test_a_prefix_that_ignores_case_is_rewritten_as_a_prefix() -> None:
    route = f"{{match: [{{uri: {{prefix: /api/}}, ignoreUriCase: true}}], rewrite: {{uri: /v2/}}, {to('web')}}}"
    found = entries(GATEWAY + document(f"{{hosts: [web], gateways: [mesh, edge], http: [{route}]}}"))
    first = found["service-router/web"]["Routes"][0]
    assert first["Match"]["HTTP"] == {"PathPrefix": "/api/", "CaseInsensitive": True}
    assert first["Destination"]["PrefixRewrite"] == "/v2/"
    path = found["http-route/web"]["Rules"][0]["Matches"][0]["Path"]
    assert path == {"Match": "prefix", "Value": "/api/", "CaseInsensitive": True}


def test_changes_of_headers_that_proxies_cannot_make_are_reported() -> None:
    headers = "headers: {request: {set: {Host: a.example, ':path': /}}, response: {set: {host: b}}}"
    problems = translated(virtual_service(f"[{{{headers}, {to('web')}}}]")).problems
    assert [item.reason.split("'")[1] for item in problems] == [":path", "host"]


def test_a_cookie_is_generated_only_with_a_ttl() -> None:
    for ttl, is_session in (("", False), ("ttl: 0s", True), ("ttl: 1s", False)):
        policy = f"{{loadBalancer: {{consistentHash: {{httpCookie: {{name: id, {ttl}}}}}}}}}"
        rule = document(f"{{host: web, trafficPolicy: {policy}}}").replace("VirtualService", "DestinationRule")
        (hashed,) = entries(rule)["service-resolver/web"]["LoadBalancer"]["HashPolicies"]
        assert hashed.get("CookieConfig", {}).get("Session", False) == is_session
