"""Explanations of what workload policies decide."""

from mesh.explain.entries import EntriesOnly
from mesh.explain.explain import explain
from mesh.explain.facts import Call
from mesh.explain.requests import Request
from model.structs.catalog import ServiceRef
from tests.mesh.explain.world import NOW, World, problems, said
from tests.mesh.policies.entries import policy, rule

FROM_CLIENT = {"source.principal": "cluster.local/ns/default/sa/client"}


def test_an_allow_policy_decides_instead_of_the_default() -> None:
    world = World()
    world.default = False
    world.write(**policy("other", "allow", rule({"source.namespace": "shop"})))
    assert "default/other" in said(world.explain(), "no-policy-allows").text
    world.write(**policy("client", "allow", rule(FROM_CLIENT)))
    assert said(found := world.explain(), "allowed").text == "The policy default/client allows the call"
    assert found.works == "yes"
    world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "*", "Action": "deny"}])
    assert problems(world.explain()) == {"intention-overrides"}


def test_a_pod_calls_as_its_account() -> None:
    world = World()
    world.write(**policy("p", "allow", rule({"source.serviceAccount": "shop/buyer"})))
    world.change("client-1", meta={"k8s-namespace": "shop", "k8s-service-account": "buyer"})
    assert world.explain().works == "yes"


def test_a_deny_policy_depends_on_the_request_where_the_port_has_requests() -> None:
    world = World()
    world.default = False
    world.write(**policy("admin", "deny", rule({"request.path": "/admin*"}), DefaultAction="allow"))
    assert problems(world.explain()) == {"policy-denies"}
    world.write(Kind="service-defaults", Name="db", Protocol="http")
    assert [world.explain(path).works for path in ("", "/", "/x/../admin")] == ["partly", "yes", "no"]


def test_a_policy_for_some_instances_fails_some_calls() -> None:
    world = World()
    world.sidecar("db", 2, meta={"version": "v2"})
    world.write(**policy("v2", "deny", rule(), Selector={"Labels": {"version": "v2"}}))
    assert world.explain().works == "partly"


def test_the_permissions_of_an_intention_that_names_the_caller_count_beside_allow_policies() -> None:
    world = World()
    world.write(Kind="service-defaults", Name="db", Protocol="http")
    world.write(**policy("none", "allow"))
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/open"}}]
    world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "client", "Permissions": permissions}])
    assert [world.explain(path).works for path in ("", "/open", "/other")] == ["partly", "yes", "no"]


def test_the_protocol_in_a_registration_counts() -> None:
    world = World()
    world.write(**policy("reads", "allow", rule({"request.method": "GET"})))
    assert world.explain("/").works == "no"
    world.change("db-1-sidecar-proxy", proxy={"config": {"protocol": "http"}})
    assert world.explain("/").works == "yes"


def test_a_regular_expression_matches_the_whole_path_or_header() -> None:
    world = World()
    world.write(Kind="service-defaults", Name="db", Protocol="http")
    rules = rule({"request.path.regex": "/a|/b/[0-9]+"}), rule({"request.headers.regex[role]": "adm.n"})
    world.write(**policy("p", "allow", *rules))
    expected = {"": "partly", "/a": "yes", "/b/12?c": "yes", "/ab": "no", "/c/b/12": "no"}
    assert {path: world.explain(path).works for path in expected} == expected
    assert [world.explain("/", role=role).works for role in ("admin", "admins")] == ["yes", "no"]


def test_entries_alone_decide_about_a_path_but_not_about_an_account() -> None:
    world = World()
    world.write(Kind="service-defaults", Name="db", Protocol="http")
    world.write(**policy("p", "allow", rule({"request.path.regex": "/a.*"}), rule(FROM_CLIENT, {"request.path": "/b"})))
    calls = (Call(ServiceRef("client"), ServiceRef("db"), Request(path)).within("") for path in ("/a", "/b", "/c"))
    found = [explain(call, EntriesOnly(world.written), NOW) for call in calls]
    assert [item.works for item in found] == ["yes", "partly", "no"]
    assert [any(one.kind == "account-unknown" for one in item.findings) for item in found] == [False, True, False]


def test_a_policy_lets_a_caller_without_a_sidecar_call_without_tls() -> None:
    world, extensions = World(), [{"Name": "lictor/plain-callers"}]
    world.remove("client-sidecar-proxy")
    permissive = policy("plain", MutualTLS={"Mode": "permissive"}, EnvoyExtensions=extensions)
    world.write(**permissive)
    assert said(found := world.explain(), "plain-call") and found.works == "yes"
    for change in ({"EnvoyExtensions": []}, {"MutualTLS": {"Mode": "strict"}}, {"Selector": {"Labels": {"a": "b"}}}):
        world.write(**permissive | change)
        assert "source-without-sidecar" in problems(world.explain())


def test_the_built_in_proxy_refuses_calls_to_an_http_service_whose_policy_has_tokens() -> None:
    world = World()
    world.write(Kind="jwt-provider", Name="login", JSONWebKeySet={"Local": {"Filename": "/keys"}})
    world.write(**policy("tokens", JWTProviders=["login"]))
    world.state("db-1-sidecar-proxy", carries_bytes=True)
    assert world.explain().works == "yes"
    world.write(Kind="service-defaults", Name="db", Protocol="http")
    assert problems(world.explain("/")) == {"permissions-need-envoy"}
    world.state("db-1-sidecar-proxy", carries_bytes=False)
    assert world.explain("/").works == "yes"
