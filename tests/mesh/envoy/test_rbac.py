"""Intentions translated to order-independent RBAC rules."""

import re

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from mesh.envoy.policies.handshake import admitted_identities, exclude_names
from mesh.policies.calls import CallFacts
from tests.mesh.policies.entries import allows

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.extensions.filters.http.rbac.v3.rbac_pb2 import RBAC

from mesh.envoy.policies.access import access_rules, peer_rules
from mesh.intentions import destination_side, precedence, source_side
from mesh.naming import AgentIdentity, GatewayIdentity, ServiceIdentity
from mesh.policies.authorization import Authorization, Permission, Rule
from mesh.requests import RequestMatch
from model.namespaces import stored
from model.structs.catalog import ServiceRef
from tests.mesh.envoy.rbac_model import Attributes, is_allowed

NAMES = st.sampled_from(["a", "ab", "abc", "b", "a.b", "a b", "*"])
SOURCES = st.tuples(st.sampled_from(["default", "prod", "pro"]), NAMES) | st.just(("*", "*"))
RULES = st.lists(
    st.builds(
        lambda source, destination, action: Rule(
            source[1], destination[1], action=action, source_ns=source[0], destination_ns=destination[0]
        ),
        SOURCES,
        st.sampled_from([("default", "web"), ("default", "*"), ("*", "*")]),
        st.sampled_from(["allow", "deny"]),
    ),
    max_size=6,
)


@given(st.lists(st.text("ab.-", min_size=1, max_size=4)), st.text("abc.-", min_size=1, max_size=5))
def test_the_exclusion_pattern_matches_all_other_names(names: list[str], name: str) -> None:
    assert bool(re.fullmatch(exclude_names(names), name)) == (name not in names)


def denies(authorization: Authorization, identity: str, *names: str) -> bool:
    """Whether Envoy would deny a connection under these policies."""
    return not is_allowed(access_rules(authorization, http=False), Attributes(identity, {}, {}, names))


@given(
    RULES,
    st.booleans(),
    st.sampled_from(["a", "ab", "abc", "c", "axb", "a b"]),
    st.sampled_from(["default", "prod", "pro", "defaults"]),
)
@example([Rule("a b", action="deny")], True, "a b", "default")
@example([Rule("*", action="deny")], True, "a", "prod")
@example([Rule("a", action="allow", source_ns="prod")], False, "a", "pro")
def test_envoy_decides_as_intentions_do(rules: list[Rule], default_allow: bool, name: str, namespace: str) -> None:
    ordered = tuple(sorted(rules, key=lambda rule: -precedence(source_side(rule), destination_side(rule))))
    authorization = Authorization("web", "x.consul", ordered, default_allow, has_namespaces=True)
    uri = ServiceIdentity("x.consul", namespace, "dc9", name).uri
    allowed = allows(ordered, ServiceRef(name, stored(namespace)), ServiceRef("web"), default_allow)
    assert denies(authorization, uri) != allowed
    patterns = admitted_identities(authorization)
    assert allowed == (not patterns or any(re.fullmatch(pattern, uri) for pattern in patterns))


@pytest.mark.parametrize(("action", "default_allow"), [("deny", True), ("deny", False), ("allow", False)])
def test_without_namespaces_a_wildcard_denies_but_never_allows_those_of_a_peer(
    action: str, default_allow: bool
) -> None:
    rules = Rule("shop", source_peer="west", action="allow"), Rule("*", source_peer="west", action=action)
    authorization = Authorization("web", "x.consul", rules, default_allow, (("west", "w.consul"),))
    identity = ServiceIdentity("w.consul", "prod", "dc1", "shop")
    assert denies(authorization, identity.uri)
    assert CallFacts(ServiceRef("shop", "prod"), peer="west").decide(authorization).refusal


@pytest.mark.parametrize("has_namespaces", [False, True])
@pytest.mark.parametrize("identity", [AgentIdentity("x.consul", "dc1", "node"), GatewayIdentity("x.consul", "dc1")])
@pytest.mark.parametrize(("action", "default_allow"), [("deny", True), ("deny", False), ("allow", False)])
def test_a_wildcard_denies_but_never_allows_non_service_certificates(
    identity: AgentIdentity | GatewayIdentity, action: str, default_allow: bool, has_namespaces: bool
) -> None:
    rules = (Rule("shop", action="allow"), Rule("*", action=action))
    assert denies(Authorization("web", "x.consul", rules, default_allow, has_namespaces=has_namespaces), identity.uri)


def test_a_permission_leaves_out_what_earlier_ones_matched() -> None:
    permissions = (
        Permission("allow", RequestMatch(path_prefix="/open")),
        Permission("deny", RequestMatch(path_prefix="/", methods=("POST", "PUT"))),
    )
    rules = (Rule("client", permissions=permissions),)
    authorization, client = (
        Authorization("web", "x.consul", rules),
        ServiceIdentity("x.consul", "default", "dc1", "client"),
    )

    def passes(method: str, path: str) -> bool:
        request = Attributes(client.uri, {":method": method, ":path": path}, {})
        return is_allowed(access_rules(authorization, http=True), request)

    assert [passes("POST", "/open"), passes("POST", "/OPEN"), passes("PUT", "/"), passes("GET", "/")] == [
        True,
        False,
        False,
        True,
    ]
    assert denies(authorization, client.uri), "what cannot be evaluated is denied"


@pytest.mark.parametrize("default_allow", [False, True])
@pytest.mark.parametrize("domain", ["x.consul", "b.consul", "c.consul", "d.consul"])
@pytest.mark.parametrize("own", ["spiffe://a.consul/ns/default/dc/dc1/svc/shop", "spiffe://a.consul/\n"])
def test_a_peers_certificate_cannot_have_a_name_of_another_trust_domain(own, domain, default_allow):
    rules = tuple(Rule("shop", source_peer=peer, action="allow") for peer in ("", *"abcd"))
    authorization = Authorization("web", "x.consul", rules, default_allow, tuple((x, f"{x}.consul") for x in "abcd"))
    borrowed = ServiceIdentity(domain, "default", "dc1", "shop").uri
    assert not denies(authorization, borrowed, "spiffe://cluster.local/ns/default/sa/shop")
    assert denies(authorization, own, borrowed)


def test_routes_refuse_a_peer_that_only_their_chain_still_knows():
    chain = RBAC(**peer_rules(("x.consul", "a.consul")))
    assert chain.HasField("shadow_rules")
    marks = {f"{chain.shadow_rules_stat_prefix}shadow_engine_result": "denied"}
    routes = access_rules(Authorization("web", "x.consul"), http=True)
    local, peer = (ServiceIdentity(domain, "default", "dc1", "shop").uri for domain in ("x.consul", "a.consul"))
    requests = [Attributes(first, {}, marks, tuple(rest)) for first, *rest in ([local], [peer], [peer, local])]
    assert [is_allowed(chain.rules, item) and is_allowed(routes, item) for item in requests] == [True, False, False]
