"""VirtualService, DestinationRule and ServiceEntry as configuration entries."""

import pytest

from mesh.documents.timeouts import LIFTED_TIMEOUT_MS
from tests.mesh.documents.istio.samples import CANARY, virtual_service
from tests.mesh.documents.translations import entries, shown, translated

NO_TIMEOUT = {"RequestTimeout": "-1ns"}
UNLIMITED = {"Protocol": "http", "LocalRequestTimeoutMs": LIFTED_TIMEOUT_MS}
OTHER_REQUESTS = {"Destination": NO_TIMEOUT}


def test_a_canary_is_a_splitter_between_subsets():
    assert entries(CANARY) == {
        "service-defaults/web": UNLIMITED,
        "service-router/web": {"Routes": [OTHER_REQUESTS]},
        "service-resolver/web": {
            "Subsets": {
                "v1": {"Filter": 'Service.Meta["version"] == "v1"'},
                "v2": {"Filter": 'Service.Meta["version"] == "v2"'},
            }
        },
        "service-splitter/web": {
            "Splits": [{"ServiceSubset": "v1", "Weight": 90}, {"ServiceSubset": "v2", "Weight": 10}]
        },
    }


def test_paths_are_rewritten_for_every_kind_of_match():
    found = entries(
        virtual_service("""[
        {match: [{headers: {x-beta: {exact: "yes"}}}, {uri: {regex: "/o.*"}}], rewrite: {uri: /v2},
         route: [{destination: {host: web}}]}]""")
    )["service-router/web"]["Routes"]
    assert [{**one["Match"]["HTTP"], **one["Destination"]} for one in found[:2]] == [
        {"PathPrefix": "/", "Header": [{"Name": "x-beta", "Exact": "yes"}], "Service": "web", "PrefixRewrite": "/v2"}
        | NO_TIMEOUT,
        {"PathRegex": "/o.*", "Service": "web", "PathRewrite": "/v2"} | NO_TIMEOUT,
    ]


def test_routes_with_several_destinations_get_a_splitter_each():
    found = entries(
        virtual_service("""[
        {match: [{uri: {prefix: /new}, headers: {x-beta: {exact: "yes"}}}, {uri: {exact: /beta}}], timeout: 2s,
         route: [{destination: {host: shop}, weight: 1}, {destination: {host: cart}, weight: 2}]},
        {match: [{uri: {regex: "/o.*"}, method: {exact: GET}}],
         retries: {attempts: 3, retryOn: "5xx,409", perTryTimeout: 2s},
         rewrite: {uri: ""}, route: [{destination: {host: old}}]},
        {route: [{destination: {host: web}}]}]""")
    )
    assert {name: one for name, one in found.items() if name.startswith("service-defaults")} == {
        f"service-defaults/{name}": UNLIMITED if name in ("old", "web") else {"Protocol": "http"}
        for name in ("cart", "old", "shop", "web", "web-route-1")
    }
    assert found["service-splitter/web-route-1"] == {
        "Splits": [{"Service": "shop", "Weight": 33.33}, {"Service": "cart", "Weight": 66.67}]
    }
    divided = {"Service": "web-route-1", "RequestTimeout": "2s"}
    assert found["service-router/web"]["Routes"] == [
        {
            "Match": {"HTTP": {"PathPrefix": "/new", "Header": [{"Name": "x-beta", "Exact": "yes"}]}},
            "Destination": divided,
        },
        {"Match": {"HTTP": {"PathExact": "/beta"}}, "Destination": divided},
        {
            "Match": {"HTTP": {"PathRegex": "/o.*", "Methods": ["GET"]}},
            "Destination": {
                "Service": "old",
                "NumRetries": 3,
                "PerTryTimeout": "2s",
                "RetryOn": ["5xx"],
                "RetryOnStatusCodes": [409],
                **NO_TIMEOUT,
            },
        },
        OTHER_REQUESTS,
    ]
    assert "service-splitter/web" not in found


def test_unsupported_routes_are_reported_and_capture_no_other_requests():
    found = translated(
        virtual_service("""[
        {match: [{sourceLabel: {env: test}}], route: [{destination: {host: other}}]},
        {match: [{uri: {prefix: /a}}], route: [{destination: {host: web, port: {number: 81}}}]},
        {match: [{uri: {prefix: /old}}], delegate: {name: x}},
        {retries: {attempts: 0, perTryTimeout: 1s}, route: [{destination: {host: web, port: {number: 80}}}]}]""")
    )
    kept = {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"Service": "web", **NO_TIMEOUT}}
    assert shown(found) == {"service-defaults/web": UNLIMITED, "service-router/web": {"Routes": [kept, OTHER_REQUESTS]}}
    assert {one.field for one in found.problems} == {
        "spec.http[0].match[0].sourceLabel",
        "spec.http[2].delegate",
        "spec.http[3].retries.perTryTimeout",
        "spec.http[3].route[0].destination.port",
    }
    assert not any(one.refused for one in found.problems)


def test_one_bad_document_does_not_hold_up_the_others():
    found = translated(f"{CANARY}---\n{virtual_service('[{route: 7}]').replace('name: web', 'name: bad')}")
    assert "service-splitter/web" in shown(found)
    assert [str(one) for one in found.problems] == ["VirtualService default/bad: spec.http[0].route must be a list"]


def test_a_gateway_leads_callers_from_outside_to_subsets():
    found = entries(
        CANARY
        + """---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 8080, name: http, protocol: HTTP}, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: ["*"]
  gateways: [edge]
  http:
  - match: [{uri: {prefix: /new}}]
    route: [{destination: {host: web, subset: v2}}]
  - route: [{destination: {host: web}}]
"""
    )
    (listener,) = found["api-gateway/edge"]["Listeners"]
    assert (listener["Port"], listener["Protocol"], listener.get("Hostname")) == (8080, "http", None)
    new, rest = found["http-route/shop"]["Rules"]
    assert [one["Name"] for one in (*new["Services"], *rest["Services"])] == ["shop-gateway-route-1", "web"]
    assert found["service-splitter/shop-gateway-route-1"]["Splits"] == [
        {"Service": "web", "ServiceSubset": "v2", "Weight": 100}
    ]
    assert found["service-router/web"]["Routes"] == [OTHER_REQUESTS]


def test_a_match_may_be_for_some_gateways_only():
    head = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: web, namespace: shop}\n"
    found = entries(
        head
        + """spec: {hosts: [web], gateways: [mesh, edge, shop/inner], http: [
        {match: [{uri: {prefix: /admin}, gateways: [mesh]}], route: [{destination: {host: admin}}]},
        {match: [{uri: {prefix: /new}, gateways: [edge, inner]}, {uri: {prefix: /beta}, gateways: [inner]}],
         route: [{destination: {host: new}}]},
        {route: [{destination: {host: web}}]}]}"""
    )
    route, _ = found["service-router/web"]["Routes"]
    assert (route["Match"]["HTTP"]["PathPrefix"], route["Destination"]["Service"]) == ("/admin", "admin")

    def paths(name: str) -> list[list[str]]:
        return [
            [one["Path"]["Value"] for one in rule.get("Matches", ())] for rule in found[f"http-route/{name}"]["Rules"]
        ]

    assert paths("web") == [["/new"], []], "nobody reaches /admin from outside"
    assert paths("web-2") == [["/new", "/beta"], []]
    parents = [[one["Name"] for one in found[f"http-route/{name}"]["Parents"]] for name in ("web", "web-2")]
    assert parents == [["edge"], ["inner"]]


def test_gateways_redirect_callers_and_limit_their_requests():
    head = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: web}\n"
    text = (
        head
        + """spec: {hosts: [web], gateways: [%s], http: [
        {match: [{uri: {exact: /old}}], redirect: {uri: /new, authority: "shop.example:8443", scheme: https}},
        {timeout: 2s, retries: {attempts: 2, retryOn: "503"}, headers: {response: {set: {x-by: us}}},
         route: [{destination: {host: web}}]}]}"""
    )
    redirecting, rest = entries(text % "edge")["http-route/web"]["Rules"]
    wanted = {"Scheme": "https", "Host": "shop.example", "Port": 8443, "Path": "/new", "Whole": True, "Status": 301}
    assert redirecting["Filters"]["Redirect"] == wanted and "Services" not in redirecting
    assert rest["Filters"]["TimeoutFilter"] == {"RequestTimeout": "2s", "IdleTimeout": "0s"}
    assert rest["Filters"]["RetryFilter"]["RetryOnStatusCodes"] == [503]
    assert rest["ResponseFilters"]["Headers"] == [{"Set": {"x-by": "us"}}]
    in_the_mesh = entries(text % "mesh")["service-router/web"]["Routes"][0]
    assert in_the_mesh["Destination"] == {"Redirect": wanted}


def test_routes_can_respond_directly_and_mirror_requests():
    found = entries(
        virtual_service("""[
        {match: [{uri: {exact: /ping}}], directResponse: {status: 200, body: {string: pong}}},
        {match: [{uri: {exact: /a}}], mirror: {host: shadow}, mirrorPercentage: {value: 50},
         rewrite: {authority: a.b}, route: [{destination: {host: web}}]}]""")
    )["service-router/web"]["Routes"]
    assert [one["Destination"] for one in found] == [
        {"DirectResponse": {"Status": 200, "Body": "pong"}},
        {"Service": "web", "HostRewrite": "a.b", "Mirrors": [{"Name": "shadow", "Percent": 50}], **NO_TIMEOUT},
        {"DirectResponse": {"Status": 404}},
    ]


def test_a_fault_is_for_the_requests_of_its_route():
    found = entries(
        virtual_service("""[{match: [{uri: {prefix: /slow}}],
        fault: {delay: {fixedDelay: 2s, percentage: {value: 10}}, abort: {httpStatus: 503, percentage: {value: 5}}},
        route: [{destination: {host: web}}]}, {route: [{destination: {host: web}}]}]""")
    )
    route, _ = found["service-router/web"]["Routes"]
    assert route["Match"] == {"HTTP": {"PathPrefix": "/slow"}}
    assert route["Destination"]["Fault"] == {"Delay": "2s", "DelayPercent": 10, "Status": 503, "StatusPercent": 5}


def test_a_fault_without_a_percentage_hits_no_request():
    found = translated(virtual_service("[{fault: {abort: {httpStatus: 503}}, route: [{destination: {host: web}}]}]"))
    assert [one.field for one in found.problems] == ["spec.http[0].fault.abort"]
    assert shown(found)["service-router/web"]["Routes"][0]["Destination"]["Fault"]["StatusPercent"] == 0


def test_one_document_routes_several_hosts():
    several = virtual_service("[{match: [{uri: {prefix: /a}}], route: [{destination: {host: a}}]}]")
    found = entries(several.replace("hosts: [web]", "hosts: [web, shop]"))
    assert found["service-router/web"] == found["service-router/shop"]


def test_cors_credentials_are_not_allowed_for_every_origin():
    found = translated(
        virtual_service("""[{corsPolicy: {allowOrigins: [{regex: ".*"}], allowCredentials: true},
        route: [{destination: {host: web}}]}]""")
    )
    assert [one.field for one in found.problems] == ["spec.http[0].corsPolicy.allowCredentials"]
    (cors,) = shown(found)["service-defaults/web"]["EnvoyExtensions"]
    assert cors["Arguments"] == {"Origins": ["/.*/"]}


def test_a_destination_rule_sets_the_load_balancer():
    found = entries("""
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  trafficPolicy:
    loadBalancer: {consistentHash: {httpCookie: {name: user, ttl: 1h}}}
    connectionPool: {tcp: {connectTimeout: 3s, maxConnections: 10}, http: {http1MaxPendingRequests: 5}}
    outlierDetection: {consecutive5xxErrors: 3, baseEjectionTime: 30s}
""")
    assert {one["Name"]: one["Arguments"] for one in found["service-defaults/web"]["EnvoyExtensions"]} == {
        "lictor/limits": {"MaxConnections": 10, "MaxPendingRequests": 5},
        "lictor/ejection": {"Failures": 3, "Interval": "0s", "Time": "30s", "MaxPercent": 10},
    }
    assert found["service-resolver/web"] == {
        "ConnectTimeout": "3s",
        "LoadBalancer": {
            "Policy": "ring_hash",
            "HashPolicies": [{"Field": "cookie", "FieldValue": "user", "CookieConfig": {"TTL": 3_600_000_000_000}}],
        },
    }


def test_a_retry_budget_keeps_its_interval_and_has_istios_defaults():
    found = entries("""
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec: {host: web, trafficPolicy: {retryBudget: {percent: 10, budgetInterval: 5s}}}
""")
    [budget] = found["service-defaults/web"]["EnvoyExtensions"]
    assert budget["Name"] == "lictor/retry-budget"
    assert budget["Arguments"] == {"Percent": 10, "AtLeast": 3, "Interval": "5s"}


def test_a_subset_may_have_a_policy_of_its_own():
    found = translated("""
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  trafficPolicy: {connectionPool: {tcp: {maxConnections: 100}}}
  subsets:
  - name: v2
    labels: {version: v2}
    trafficPolicy:
      loadBalancer: {simple: RANDOM}
      connectionPool: {tcp: {maxConnections: 10, connectTimeout: 2s}}
      outlierDetection: {consecutive5xxErrors: 3}
""")
    assert [(one["Name"], one["Arguments"]) for one in shown(found)["service-defaults/web"]["EnvoyExtensions"]] == [
        ("lictor/limits", {"MaxConnections": 100}),
        ("lictor/limits", {"Subset": "v2", "MaxConnections": 10}),
        ("lictor/ejection", {"Subset": "v2", "Failures": 3, "Interval": "0s", "Time": "0s", "MaxPercent": 10}),
    ]
    assert shown(found)["service-resolver/web"]["Subsets"]["v2"] == {
        "Filter": 'Service.Meta["version"] == "v2"',
        "LoadBalancer": {"Policy": "random"},
        "ConnectTimeout": "2s",
    }
    assert not found.problems


def test_connections_can_go_to_a_subset_or_to_another_service():
    head = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: db}\n"
    assert entries(
        head
        + """spec: {hosts: [db], tcp: [{route: [{destination: {host: db, subset: new}}]}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: db}
spec: {host: db, subsets: [{name: new, labels: {track: new}}]}
"""
    )["service-resolver/db"] == {
        "DefaultSubset": "new",
        "Subsets": {"new": {"Filter": 'Service.Meta["track"] == "new"'}},
    }
    found = entries(head + "spec: {hosts: [db], tcp: [{route: [{destination: {host: other}}]}]}")
    assert found["service-resolver/db"] == {"Redirect": {"Service": "other"}}


def test_external_hosts_need_a_service_entry():
    outside = virtual_service("[{route: [{destination: {host: api.example.com}}]}]")
    (problem,) = translated(outside).problems
    assert problem.field == "spec.http[0].route[0].destination.host" and problem.refused
    found = entries(
        outside
        + """---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: api}
spec:
  hosts: [api.example.com]
  ports: [{number: 80, name: http, protocol: HTTP}]
  resolution: DNS
"""
    )
    assert found["service-defaults/api-example-com"] == {
        "Protocol": "http",
        "Destination": {"Addresses": ["api.example.com"], "Port": 80},
    }


def test_near_instances_come_first():
    def rule(setting: str):
        return translated(
            "apiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: web}\n"
            f"spec: {{host: web, trafficPolicy: {{loadBalancer: {{localityLbSetting: {setting}}}}}}}\n"
        )

    for setting, mode in (("{}", "failover"), ("{enabled: true}", "failover"), ("{enabled: false}", "none")):
        found = rule(setting)
        assert [one.entry.prioritize_by_locality.mode for one in found.entries] == [mode]
        assert not found.problems
    (problem,) = rule("{distribute: [{from: eu/*, to: {eu/*: 100}}]}").problems
    assert problem.field == "spec.trafficPolicy.loadBalancer.localityLbSetting.distribute"


def test_mirrored_requests_go_to_a_subset() -> None:
    """Other instances, which also serve the original requests, would do everything twice."""
    found = entries("""
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: httpbin}
spec:
  hosts: [httpbin]
  http: [{route: [{destination: {host: httpbin, subset: v1}}], mirror: {host: httpbin, subset: v2}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: httpbin}
spec: {host: httpbin, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}
""")
    (route,) = found["service-router/httpbin"]["Routes"]
    assert route["Destination"]["Mirrors"] == [{"Name": "httpbin-v2-copies", "Percent": 100.0}]
    assert found["service-resolver/httpbin-v2-copies"]["Redirect"] == {"Service": "httpbin", "ServiceSubset": "v2"}


def test_a_service_may_be_named_twice() -> None:
    found = entries("""
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web, web.default.svc.cluster.local]
  http: [{match: [{uri: {prefix: /a}}], route: [{destination: {host: a}}]}, {route: [{destination: {host: web}}]}]
""")
    assert found["service-router/web"]["Routes"][1:] == [OTHER_REQUESTS]


def test_a_gateway_may_be_named_twice() -> None:
    found = entries("""
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec: {hosts: [web.example], gateways: [edge, default/edge], http: [{route: [{destination: {host: web}}]}]}
""")
    assert [one["Name"] for one in found["http-route/web"]["Parents"]] == ["edge"]


def test_a_gateway_redirects_to_https_and_takes_the_routes_of_some_namespaces() -> None:
    found = translated("""
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  servers:
  - {port: {number: 80, protocol: HTTP}, hosts: ["*"], tls: {httpsRedirect: true}}
  - {port: {number: 443, protocol: HTTPS}, hosts: [./web.example], tls: {mode: SIMPLE, credentialName: web}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec: {hosts: [web.example], gateways: [edge], http: [{route: [{destination: {host: web}}]}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: other, namespace: shop}
spec: {hosts: [web.example], gateways: [default/edge], http: [{route: [{destination: {host: other}}]}]}
""")
    routes = {key: one for key, one in shown(found).items() if key.startswith("http-route/")}
    assert {key: [parent["SectionName"] for parent in one["Parents"]] for key, one in routes.items()} == {
        "http-route/edge_redirect": ["80-1"],
        "http-route/web": ["443-2"],
    }
    assert [(one.document.name, one.field) for one in found.problems] == [("other", "spec.gateways")]


def test_a_service_takes_its_routes_from_one_document() -> None:
    routes = (
        "[{match: [{uri: {prefix: /a}}], route: [{destination: {host: a}}]}, {route: [{destination: {host: web}}]}]"
    )
    (problem,) = translated(f"{CANARY}---\n{virtual_service(routes).replace('{name: web}', '{name: more}')}").problems
    assert problem.refused and str(problem) == (
        "VirtualService default/more: routes the requests for web, which VirtualService default/web already does"
    )


def test_default_retries_do_not_repeat_what_the_service_has_answered() -> None:
    found = entries(virtual_service("[{retries: {attempts: 3}, route: [{destination: {host: web}}]}]"))
    destination = found["service-router/web"]["Routes"][0]["Destination"]
    assert destination["RetryOn"] == ["connect-failure", "refused-stream", "unavailable", "cancelled"]
    assert "RetryOnStatusCodes" not in destination


@pytest.mark.parametrize("kind", ["exact", "prefix", "regex"])
def test_ignore_uri_case_has_no_effect_on_expressions(kind: str) -> None:
    match = f"[{{uri: {{{kind}: /a}}, ignoreUriCase: true}}]"
    found = entries(virtual_service(f"[{{match: {match}, route: [{{destination: {{host: web}}}}]}}]"))
    assert found["service-router/web"]["Routes"][0]["Match"]["HTTP"].get("CaseInsensitive", False) == (kind != "regex")


@pytest.mark.parametrize("origin", ["{}", '{exact: ""}'])
def test_an_empty_cors_origin_is_refused(origin: str) -> None:
    route = f"[{{corsPolicy: {{allowOrigins: [{origin}]}}, route: [{{destination: {{host: web}}}}]}}]"
    found = translated(virtual_service(route))
    assert found.problems[0].refused and "allowOrigins[0] must have one of" in str(found.problems[0])


def test_a_destination_rule_for_one_namespace_does_not_change_the_whole_mesh() -> None:
    head = "apiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: all}\n"
    rule = head + "spec: {host: '*.team.svc.cluster.local', trafficPolicy: %s}"
    limited = translated(rule % "{connectionPool: {tcp: {maxConnections: 1}}}")
    assert not limited.entries and [one.field for one in limited.problems] == ["spec.host"]
    other_domain = translated(rule.replace("cluster.local", "corp") % "{connectionPool: {tcp: {maxConnections: 1}}}")
    assert not other_domain.entries
    assert translated(rule % "{tls: {mode: ISTIO_MUTUAL}}") == ((), ())
