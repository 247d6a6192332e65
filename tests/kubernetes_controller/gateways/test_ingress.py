"""Ingresses are served as their specification says, and never more openly than their annotations ask."""

import copy
import json
import re
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.cli.commands.migrate.findings import DIFFERS, MUST
from agent.cli.commands.migrate.mesh_findings import review_objects
from kubernetes_controller.documents import submission
from kubernetes_controller.gateways.ingress.annotations import WAIVER, Effect, find_effect
from kubernetes_controller.gateways.ingress.hosts import SHARED_HOSTS
from kubernetes_controller.gateways.ingress.tolerance import TOLERATED
from kubernetes_controller.gateways.objects import CONTROLLER
from mesh.entries.api_gateways import hosts_of
from mesh.explain.requests import Request, matches
from mesh.hosts import ANY, common_hosts, most_specific_listener
from mesh.snapshot.gateway_routes import has_consul_order, ranked_matches
from model.names import EntryKey
from model.structs.api_gateway import BoundAPIGatewayConfigEntry
from tests.kubernetes_controller.gateways.synced_cluster import Synced, document
from tests.support.sampling import sample_size

Object = dict[str, Any]
NGINX = "nginx.ingress.kubernetes.io"
LOGIN = {f"{NGINX}/auth-url": "http://login"}
DEFAULT = {"ingressclass.kubernetes.io/is-default-class": "true"}


def annotated(item: Object, annotations: dict[str, str]) -> Object:
    return {**item, "metadata": {**item["metadata"], "annotations": annotations}}


def ingress_class(name: str = "ours", controller: str = CONTROLLER, **annotations: str) -> Object:
    return annotated(document("IngressClass", name, f"controller: {controller}"), annotations)


def backend(name: str) -> Object:
    return {"service": {"name": name, "port": {"name": "web"}}}


def ingress(path: str, *rules: str, **spec: Any) -> Object:
    """An Ingress whose rules are `HOST TYPE PATH SERVICE`, with `-` for no host."""
    listed = [
        {"host": host.strip("-"), "http": {"paths": [{"path": value, "pathType": kind, "backend": backend(name)}]}}
        for host, kind, value, name in map(str.split, rules)
    ]
    return document("Ingress", path, json.dumps({"ingressClassName": "ours", "rules": listed, **spec}))


def sync(*documents: Object, **annotations: str) -> Synced:
    names = "shop/a", "shop/b", "shop/c", "team/t"
    services = (document("Service", name, "ports: [{name: web, port: 80}]") for name in names)
    return Synced(ingress_class(**annotations), *services, *documents)


def ask(synced: Synced, url: str) -> str:
    """Return the Service that gets a request, or the gateway's status."""
    scheme, _, authority, path = url.split("/", 3)
    host, path = authority.partition(":")[0], f"/{path}"
    (gateway,) = synced.entries("api-gateway")
    listeners = {x.hostname or ANY: x for x in gateway.listeners if bool(x.tls.certificates) == (scheme == "https:")}
    if not (name := most_specific_listener(host, listeners)):
        return "no TLS"
    by_host: dict[str, list[Any]] = {}
    for route in synced.entries("http-route"):
        if any(parent.section_name == listeners[name].name for parent in route.parents):
            for common in common_hosts(name, hosts_of(route)):
                by_host.setdefault(common, []).extend(ranked_matches(route, has_consul_order([route])))
    for _, match, rule in sorted(by_host.get(most_specific_listener(host, by_host), ()), key=lambda item: item[0]):
        if matches(match, Request(path, headers={"host": authority})):
            return "308" if rule.filters.redirect else rule.services[0].name.partition(".")[0] or "500"
    return "404"


def test_the_longest_path_wins_and_an_exact_one_among_equals() -> None:
    synced = sync(ingress("one", "x.test Prefix /a/ a", "x.test Prefix /a/b b"), ingress("two", "x.test Exact /a c"))
    paths = {"/a": "c", "/a/": "a", "/a/bc": "a", "/a/b": "b", "/a/b/c": "b", "/ab": "404", "/A": "404"}
    assert {path: ask(synced, f"http://x.test{path}") for path in paths} == paths and not synced.events


def test_a_wildcard_stands_for_one_label() -> None:
    synced = sync(ingress("one", "*.x.test Prefix / a", "b.x.test Prefix / b", "- Prefix /any c"))
    urls = {"a.x.test:80/": "a", "b.x.test/any": "b", "a.b.x.test/": "404", "a.b.x.test/any": "c", "x.test/any": "c"}
    assert {url: ask(synced, f"http://{url}") for url in urls} == urls


def test_a_default_backend_gets_the_other_requests_but_none_for_another_namespaces_host() -> None:
    own = ingress("one", "x.test Prefix /a a", defaultBackend=backend("b"))
    synced = sync(own, ingress("all", defaultBackend=backend("c")), ingress("team/t", "t.test Prefix /t t"))
    urls = {"x.test/a": "a", "x.test/": "b", "y.test/": "c", "t.test/": "404"}
    assert {url: ask(synced, f"http://{url}") for url in urls} == urls


@pytest.mark.parametrize(("name", "below"), [("ours", "a"), ("istio", "404")])
def test_a_path_without_a_type_is_a_prefix_except_in_istio(name: str, below: str) -> None:
    rules = (f"- ImplementationSpecific {rule}" for rule in ("/a a", "/b/* b", "/c(/|$)(.*) c"))
    synced = sync(ingress("one", *rules, ingressClassName=name))
    assert [ask(synced, f"http://x{path}") for path in ("/a", "/a/1", "/b/1", "/c/")] == ["a", below, "b", "500"]
    assert "spec.rules[2].http.paths[0].path is not served" in synced.events["one"]


def test_certificates_are_for_their_hosts_whatever_the_rules_name() -> None:
    tls = [{"hosts": ["*.x.test", "y.test"], "secretName": "key"}, {"hosts": ["z.test"], "secretName": "missing"}]
    synced = sync(document("Secret", "key"), ingress("one", "a.x.test Prefix / a", "- Prefix /b b", tls=tls))
    urls = {"a.x.test/b": "a", "b.x.test/b": "b", "y.test/b": "b", "z.test/b": "no TLS"}
    assert {url: ask(synced, f"https://{url}") for url in urls} == urls
    assert "spec.tls[1].secretName" in synced.events["one"] and synced.entry("inline-certificate", "shop.key")


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_host_belongs_to_the_namespace_that_had_it_first(is_shared: bool) -> None:
    tls = [{"hosts": ["x.test"], "secretName": "key"}]
    late = ingress("team/late", "x.test Prefix / t", "x.test Prefix /t t", "bad_host Prefix / t", tls=tls)
    documents = document("Secret", "team/key"), ingress("one", "x.test Prefix / a"), late
    synced = sync(*documents, **{SHARED_HOSTS: str(is_shared).lower()})
    answers = [ask(synced, url) for url in ("http://x.test/", "http://x.test/t", "https://x.test/t")]
    assert answers == (["a", "t", "t"] if is_shared else ["a", "a", "no TLS"])
    assert "older Ingress shop/one" in synced.events["late"] and "one" not in synced.events


@pytest.mark.parametrize(
    ("rule", "closed"),
    [
        ("Prefix /admin", ["/admin", "/admin/a", "//admin", "/a/../admin", "/%61dmin", "/admin;a", "/./admin"]),
        ("ImplementationSpecific /admin/*", ["/admin", "/admin.php", "/ADMIN/a"]),
        ("ImplementationSpecific /admins?(/|$)(.*)", ["/admin", "/admins/a"]),
    ],
)
def test_a_restricted_path_is_closed_and_falls_through_to_nothing(rule: str, closed: list[str]) -> None:
    wider = ingress("one", "x.test Prefix / a", defaultBackend=backend("a"))
    synced = sync(wider, annotated(ingress("admin", f"x.test {rule} a"), LOGIN))
    assert {ask(synced, f"http://x.test{path}") for path in closed} == {"500"}
    assert ask(synced, "http://x.test/.well-known/a%20b") == "a" and "auth-url" in synced.events["admin"]


def test_other_spellings_are_closed_without_tls_too() -> None:
    guarded = annotated(ingress("admin", "x.test Prefix /admin a"), LOGIN | {f"{NGINX}/ssl-redirect": "true"})
    synced = sync(ingress("one", "x.test Prefix / a"), guarded)
    assert [ask(synced, f"http://x.test{path}") for path in ("/admin", "/admin;a")] == ["308", "500"]


def test_client_certificates_close_the_whole_host() -> None:
    guarded = annotated(ingress("admin", "x.test Prefix /admin a"), {f"{NGINX}/auth-tls-secret": "ca"})
    synced = sync(ingress("one", "x.test Prefix / a", "y.test Prefix / a"), guarded)
    assert [ask(synced, f"http://{host}/") for host in ("x.test", "y.test")] == ["500", "a"]


def test_a_host_of_one_letter_comes_before_a_wildcard_of_the_same_length() -> None:
    for names in (["*.x.test", "m.x.test"], ["m.x.test", "*.x.test"]):
        assert most_specific_listener("m.x.test", [*names, ANY]) == "m.x.test"


def test_a_missing_backend_does_not_fall_through() -> None:
    synced = sync(ingress("one", "- Prefix / a", "- Prefix /lost nosuch"))
    assert ask(synced, "http://x/lost") == "500" and "nosuch" in synced.events["one"]


def test_an_ingress_for_https_only_redirects_and_a_canary_is_not_served() -> None:
    secure = ingress("one", "x.test Prefix / a", tls=[{"secretName": "key"}])
    canary = annotated(ingress("canary", "x.test Prefix / b"), {f"{NGINX}/canary": "true"})
    synced = sync(document("Secret", "key"), canary, annotated(secure, {f"{NGINX}/force-ssl-redirect": "true"}))
    assert [ask(synced, f"{scheme}://x.test/") for scheme in ("http", "https")] == ["308", "a"]


@pytest.mark.parametrize(
    ("setting", "effect"),
    [
        *(
            (f"{NGINX}/{name}", "closes")
            for name in ("auth-type=basic", "whitelist-source-range=10.0.0.0/8", "denylist-source-range=0.0.0.0/0")
        ),
        (f"{NGINX}/enable-modsecurity=true", "closes"),
        (f"{NGINX}/configuration-snippet=deny all; # allow-http=true", "closes"),
        ("traefik.ingress.kubernetes.io/router.middlewares=a", "closes"),
        ("traefik.ingress.kubernetes.io/router.entrypoints=vpn", "closes"),
        ("haproxy.org/allow-list=10.0.0.0/8", "closes"),
        ("alb.ingress.kubernetes.io/scheme=internal", "closes"),
        ("alb.ingress.kubernetes.io/inbound-cidrs=10.0.0.0/8", "closes"),
        ("konghq.com/plugins=key-auth", "closes"),
        ("konghq.com/methods=GET", "closes"),
        ("higress.io/exact-match-header-x-team=a", "closes"),
        ("example.com/auth-realm=a", "closes"),
        (f"{NGINX}/whitelist-source-range=0.0.0.0/0,::/0", "ignored"),  # As cert-manager's challenges have.
        (f"{NGINX}/enable-modsecurity=false", "ignored"),
        (f"{NGINX}/cors-allow-origin=*", "ignored"),
        (f"{NGINX}/proxy-body-size=8m", "ignored"),
        ("alb.ingress.kubernetes.io/scheme=internet-facing", "ignored"),
        (f"{NGINX}/proxy-read-timeout=60", "ignored"),
        (f"{NGINX}/ssl-redirect=false", "ignored"),
        (f"{NGINX}/enable-rewrite-log=true", "ignored"),
        (f"{NGINX}/proxy-ssl-verify=on", "unknown"),
        (f"{NGINX}/backend-protocol=FCGI", "unknown"),
        (f"{NGINX}/limit-rps=5", "unknown"),
        ("cert-manager.io/cluster-issuer=a", ""),
        ("example.com/author=a", ""),
    ],
)
def test_annotations_of_other_controllers_close_or_are_reported(setting: str, effect: str) -> None:
    name, _, value = setting.partition("=")
    expected = {"closes": Effect.RESTRICTS, "ignored": Effect.HARMLESS, "": Effect.NONE, "unknown": Effect.UNKNOWN}
    assert find_effect(name, value) == expected[effect]


def nginx(item: Object, **annotations: str) -> Object:
    return annotated(item, {f"{NGINX}/{name.replace('_', '-')}": value for name, value in annotations.items()})


@pytest.mark.parametrize(
    ("rule", "annotations", "closed", "served"),
    [
        ("ImplementationSpecific /admin(/|$)(.*) b", {"use_regex": "true"}, "/admin /ADMIN/users", "/administrator"),
        ("ImplementationSpecific /v[0-9]+/secret b", {"use_regex": "true"}, "/v12/secret/a", "/v12/public /video"),
        ("ImplementationSpecific /admin(?!/x) b", {"use_regex": "true"}, "/admin/a", "/other"),  # Not in RE2.
        ("ImplementationSpecific /img/*.jpg b", {}, "/img/a.jpg", "/img/a.png"),
        ("Prefix /c++ b", {}, "/c++/a", "/css"),
        ("Prefix /metrics a", {"rewrite_target": "/"}, "/metrics /METRICS /metrics.json", "/metric"),
        ("Prefix /metrics a", {"permanent_redirect": "https://x.test/"}, "/metrics/a", "/metrics.json"),
        ("ImplementationSpecific /metrics nosuch", {}, "/metrics /metrics.json", "/Metrics"),
        ("Prefix /app a", {"app_root": "/app"}, "/", "/app /other"),
        ("Prefix /new a", {"brand_new": "true"}, "/new/a", "/news"),
        ("Prefix /same a", {"rewrite_target": "/same"}, "", "/same/a /SAME"),
        ("ImplementationSpecific /api/.+ a", {"use_regex": "true"}, "", "/api/a"),  # Its requests reach their backend.
    ],
)
def test_a_path_that_is_not_served_keeps_its_place(rule, annotations, closed, served) -> None:
    synced = sync(ingress("one", "x.test Prefix / a"), nginx(ingress("two", f"x.test {rule}"), **annotations))
    expected = dict.fromkeys(closed.split(), "500") | dict.fromkeys(served.split(), "a")
    assert {path: ask(synced, f"http://x.test{path}") for path in expected} == expected
    assert "two" in synced.events or not closed


def test_among_expressions_the_longest_path_wins() -> None:
    pattern = nginx(ingress("one", "x.test ImplementationSpecific /a/(.*) a"), rewrite_target="/$1")
    synced = sync(pattern, ingress("two", "x.test Prefix /a/longer b", "x.test Prefix /a/b b", "x.test Prefix / c"))
    paths = {"/a/longer?q": "b", "/a/longer/1": "b", "/a/b": "500", "/a/other": "500", "/A/LONGER": "500", "/b": "c"}
    assert {path: ask(synced, f"http://x.test{path}") for path in paths} == paths


@pytest.mark.parametrize("name", ["auth-url", "rewrite-target", "brand-new"])
def test_a_waiver_on_the_ingress_or_its_class_opens_the_paths(name: str) -> None:
    own, waiver = {f"{NGINX}/{name}": "/b"}, {WAIVER: f"other, {NGINX}/{name}"}
    served = ingress("one", "x.test Prefix /a a")
    closed = sync(annotated(served, own))
    assert ask(closed, "http://x.test/a") == "500"
    assert all(text in closed.events["one"] for text in (name, "x.test/a", WAIVER))
    assert ask(sync(annotated(served, own | waiver)), "http://x.test/a") == "a"
    assert ask(sync(annotated(served, own), **waiver), "http://x.test/a") == "a"


def test_an_upgrade_tolerates_only_the_unknown_annotations_that_it_finds() -> None:
    old = nginx(ingress("old", "x.test Prefix /old a"), limit_rps="5")
    service = sync(old).api.bodies[-1]
    assert ask(sync(old, service), "http://x.test/old") == "500"
    del service["metadata"]["annotations"][TOLERATED], service["metadata"]["annotations"]["lictor.io/applied"]
    upgraded = sync(old, service)
    assert ask(upgraded, "http://x.test/old") == "a" and WAIVER in upgraded.events["old"]
    service, new = upgraded.api.bodies[-1], nginx(ingress("new", "x.test Prefix /new a"), limit_rps="5")
    assert [ask(sync(old, new, service), f"http://x.test/{name}") for name in ("old", "new")] == ["a", "500"]
    assert ask(sync(nginx(old, limit_rps="5", limit_rpm="9"), service), "http://x.test/old") == "500"


_PATHS = "/", "/a", "/a/", "/a/b", "/a/b/c", "/ab", "/A", "/b", "/b/1", "/a.php", "/c"
_RULES = st.tuples(
    st.sampled_from(["Exact", "Prefix", "ImplementationSpecific"]),
    st.sampled_from(["/", "/a", "/a/b", "/a/*", "/a(/|$)(.*)", "/b/[0-9]"]),
    st.sampled_from(["a", "b", "nosuch"]),
)
_ANNOTATIONS = "auth-url=a rewrite-target=/ permanent-redirect=/ ssl-redirect=true use-regex=true app-root=/a"
_INGRESSES = st.tuples(_RULES, st.sets(st.sampled_from(_ANNOTATIONS.split()), max_size=2))


def make_unknown(item: Object):
    """Yield copies of an Ingress with one path, in each of which one field has a name or a value that nobody knows."""
    for change in (
        lambda path: path.update(pathType="Unknown"),
        lambda path: path.update(path=path["path"] + "(?<unknown", pathType="ImplementationSpecific"),
        lambda path: path.update(backend={"unknown": {}}),
        lambda path: path["backend"]["service"].update(name="unknown"),
        lambda path: path["backend"]["service"].update(port={"unknown": 80}),
    ):
        changed = copy.deepcopy(item)
        change(changed["spec"]["rules"][0]["http"]["paths"][0])
        yield changed
    annotations = item["metadata"]["annotations"]
    for name in annotations:
        others = {key: value for key, value in annotations.items() if key != name}
        if not name.endswith(("use-regex", "rewrite-target", "app-root")):  # These concern other Ingresses' paths.
            yield annotated(item, {**others, f"{NGINX}/unknown": annotations[name]})
        yield annotated(item, {**others, name: "unknown"})
    yield annotated(item, {**annotations, f"{NGINX}/unknown": "true"})


@settings(max_examples=sample_size(12), deadline=None)
@given(st.lists(_INGRESSES, min_size=1, max_size=3, unique_by=lambda item: item[0][1].removesuffix("/*")))
def test_making_a_field_unknown_admits_no_request_that_was_refused(drawn) -> None:
    def list_admitted(*items: Object) -> set[str]:
        synced = sync(*items, ingress("root", "x.test Prefix / c"))
        return {path for path in _PATHS if not ask(synced, f"http://x.test{path}").isdigit()}

    first, *others = (
        nginx(ingress(f"i{number}", f"x.test {' '.join(rule)}"), **dict(item.split("=") for item in annotations))
        for number, (rule, annotations) in enumerate(drawn)
    )
    admitted = list_admitted(first, *others)
    for changed in make_unknown(first):
        assert list_admitted(changed, *others) <= admitted, changed


@pytest.mark.parametrize(
    ("classes", "name", "annotation", "is_served"),
    [
        ([ingress_class()], None, "ours", True),
        ([ingress_class()], None, None, False),
        ([ingress_class(**DEFAULT)], None, None, True),
        ([ingress_class(**DEFAULT)], "nginx", None, False),
        ([ingress_class(**DEFAULT)], None, "nginx", False),
        ([ingress_class("nginx", "k8s.io/ingress-nginx", **DEFAULT), ingress_class(**DEFAULT)], None, None, False),
        ([ingress_class("istio", "example.com/other")], "istio", None, False),
        ([ingress_class("mesh", "istio.io/ingress-controller")], "mesh", None, True),
    ],
)
def test_only_ingresses_of_lictors_classes_are_served(
    classes: Any, name: Any, annotation: Any, is_served: bool
) -> None:
    annotations = {"kubernetes.io/ingress.class": annotation} if annotation else {}
    synced = Synced(*classes, annotated(ingress("one", "- Prefix / a", ingressClassName=name), annotations))
    assert bool(synced.api.applied) == bool(synced.entries("http-route")) == is_served


def test_the_class_of_istio_is_no_more_open_than_its_service() -> None:
    served = ingress("one", "- Prefix / a", ingressClassName="istio")
    synced = sync(served)
    assert synced.api.bodies[-1]["spec"]["type"] == "ClusterIP" and "gets no load balancer" in synced.events["one"]
    spec = "{selector: {istio: ingressgateway}, type: NodePort, ports: [{port: 80, targetPort: 8080}]}"
    service = sync(served, document("Service", "istio-system/ingress", spec)).api.bodies[-1]["spec"]
    assert (service["type"], [(x["port"], x["targetPort"]) for x in service["ports"]]) == ("NodePort", [(80, 8080)])


def test_the_status_has_the_address_which_outlives_the_last_ingress() -> None:
    served = ingress("one", "- Prefix / a")
    service = {**sync(served).api.bodies[-1], "status": {"loadBalancer": {"ingress": [{"hostname": "lb.test"}]}}}
    assert sync(served, service).api.statuses["one"] == service["status"]
    assert not sync(service).api.deleted and Synced(service).api.deleted


def test_migrate_check_lists_only_what_would_change() -> None:
    service = document("Service", "a", "ports: [{name: web, port: 80}]")
    ours, theirs = ingress("one", "- Prefix / a", ingressClassName="istio"), ingress("two", ingressClassName="nginx")
    review = review_objects([service, ours, annotated(theirs, LOGIN)])
    assert review.flags == ["-replace=istio"]
    assert {(item.level, item.subject) for item in review.findings} == {
        (DIFFERS, "Ingress shop/one"),
        (DIFFERS, "Ingresses"),
    }
    assert any(re.fullmatch("1 not checked, .*: shop/two", item.text) for item in review.findings)
    findings = review_objects([service, annotated(ours, LOGIN)]).findings
    assert ["auth-url" in item.text for item in findings if item.level == MUST] == [True]


def test_migrate_check_names_each_closed_path() -> None:
    service = document("Service", "a", "ports: [{name: web, port: 80}]")
    rewritten = nginx(ingress("one", "x.test Prefix / a", "x.test Prefix /metrics a"), rewrite_target="/")
    (finding,) = (x for x in review_objects([ingress_class(), service, rewritten]).findings if x.level == MUST)
    assert "rewrite-target]" in finding.text and "closed: x.test/metrics." in finding.text


def test_backends_get_the_address_of_the_client_and_the_protocol_of_the_annotation() -> None:
    synced = sync(nginx(ingress("one", "x.test Prefix / a"), backend_protocol="GRPCS"))
    ((rule,),) = (route.rules for route in synced.entries("http-route"))
    assert rule.filters.headers[-1].set.keys() == {"X-Forwarded-For", "X-Real-IP"}
    assert {"X_Forwarded-For", "X_Forwarded_Client_Cert"} < set(rule.filters.headers[0].remove)
    assert rule.services[0].tls.insecure_skip_verify
    assert [entry.protocol for entry in synced.entries("service-defaults")] == ["grpc"]


@pytest.mark.parametrize(
    ("name", "answer"),
    [
        ("konghq.com/plugins", "500"),
        ("haproxy.org/path-rewrite", "500"),
        ("cloud.google.com/backend-config", "500"),
        ("konghq.com/read-timeout", "own"),
    ],
)
def test_a_restriction_on_the_service_closes_the_paths_that_lead_there(name: str, answer: str) -> None:
    service = annotated(document("Service", "own", "ports: [{name: web, port: 80}]"), {name: "a"})
    served = ingress("one", "x.test Prefix / a", "x.test Prefix /own own")
    assert [ask(sync(service, served), f"http://x.test{path}") for path in ("/", "/own")] == ["a", answer]
    assert ask(sync(service, annotated(served, {WAIVER: name})), "http://x.test/own") == "own"


def test_a_redirect_on_the_service_concerns_only_the_paths_that_lead_there() -> None:
    redirect = {"haproxy-ingress.github.io/ssl-redirect": "true"}
    service = annotated(document("Service", "own", "ports: [{name: web, port: 80}]"), redirect)
    served = ingress("one", "x.test Prefix / a", "x.test Prefix /own own", tls=[{"secretName": "key"}])
    synced = sync(document("Secret", "key"), service, served)
    urls = {"http://x.test/": "a", "http://x.test/own": "308", "https://x.test/": "a", "https://x.test/own": "own"}
    assert {url: ask(synced, url) for url in urls} == urls


def test_an_ingress_for_aws_is_internal_unless_it_says_otherwise() -> None:
    scheme, served = "alb.ingress.kubernetes.io/scheme", ingress("one", "x.test Prefix / a")
    own = {"alb.ingress.kubernetes.io/target-type": "ip"}
    closed = sync(annotated(served, own))
    assert ask(closed, "http://x.test/") == "500" and f"{scheme}] is missing" in closed.events["one"]
    for opening in ({scheme: "internet-facing"}, {WAIVER: scheme}):
        assert ask(sync(annotated(served, own | opening)), "http://x.test/") == "a"
    service = closed.api.bodies[-1]
    del service["metadata"]["annotations"][TOLERATED], service["metadata"]["annotations"]["lictor.io/applied"]
    assert ask(sync(annotated(served, own), service), "http://x.test/") == "a"  # As 0.8 has served it.


@pytest.mark.parametrize(("ports", "answer"), [({}, "308"), ({"listen-ports": '[{"HTTP":80},{"HTTPS":443}]'}, "a")])
def test_an_ingress_with_a_certificate_of_aws_needs_https_by_default(ports: dict[str, str], answer: str) -> None:
    own = {"scheme": "internet-facing", "certificate-arn": "arn", **ports}
    annotations = {f"alb.ingress.kubernetes.io/{name}": value for name, value in own.items()}
    synced = sync(annotated(ingress("one", "x.test Prefix / a"), annotations))
    assert ask(synced, "http://x.test/") == answer and "spec.tls is missing" in synced.events["one"]


def test_an_ingress_with_more_paths_than_a_document_has_room_for_is_served() -> None:
    paths = [f"/{number}/{'a' * 900}" for number in range(600)]
    synced = sync(ingress("one", "x.test Prefix / a"), ingress("large", *(f"x.test Prefix {path} b" for path in paths)))
    assert {ask(synced, f"http://x.test{path}") for path in (*paths[::100], paths[-1])} == {"b"} and not synced.events


def test_a_route_without_room_among_the_documents_closes_its_host(monkeypatch) -> None:
    monkeypatch.setattr(submission, "MAX_BYTES", 10_000)
    large = ingress("large", *(f"x.test Prefix /{number} b" for number in range(100)))
    synced = sync(ingress("one", "x.test Prefix / a", "y.test Prefix / a"), large)
    assert [ask(synced, url) for url in ("http://x.test/1", "http://y.test/1")] == ["500", "a"]
    assert "its host is closed" in synced.events["large"]


def test_a_controller_that_finds_a_bound_gateway_goes_on_translating() -> None:
    earlier = sync(ingress("one", "x.test Prefix / a"))
    bound = BoundAPIGatewayConfigEntry(kind="bound-api-gateway", name="gateway.lictor.ingress.ours")
    earlier._written.entries[EntryKey(bound.kind, bound.name, "")] = bound
    assert not Synced(ingress_class(), after=earlier).entries("http-route")
