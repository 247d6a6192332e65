"""All that present a decision agree about random intentions and policies; `test_against_istio.py` checks the order."""

import json
import re
from random import Random

import pytest
from msgspec.structs import replace

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from connect_proxy.access import CallerIdentity, is_allowed
from mesh.envoy.policies.access import access_rules
from mesh.envoy.policies.handshake import admitted_identities
from mesh.explain.requests import Request, permission_matches
from mesh.intentions import find_intention
from mesh.naming import ServiceIdentity
from mesh.policies.authorization import (
    AttributeMatch,
    Authorization,
    JwtProvider,
    Permission,
    Policy,
    PolicyMatch,
    Rule,
)
from mesh.policies.decision import HasValue, IsRequest, decide
from mesh.policies.revocation import may_revoke
from mesh.policies.summaries import simplify_policies, summarize
from mesh.requests import JwtRequirement, RequestMatch
from tests.mesh.envoy import rbac_model
from tests.support.sampling import sample_size

DOMAINS = {"": "own.consul", "east": "east.consul"}
MATCHES = (
    *(RequestMatch(), RequestMatch(path_prefix="/"), RequestMatch(path_prefix="/a"), RequestMatch(path_regex="/a.*")),
    *(RequestMatch(path_exact="/a/b", methods=("GET",)), RequestMatch(methods=("POST",))),
)
CONDITIONS = {
    "source.service": "default/a",
    "source.principal": "*",
    "source.namespace": "prod",
    "source.trustDomain": "east.consul",
    "source.ip": "10.0.0.0/8",
    "destination.port": "80",
    "request.path": "/a*",
    "request.auth.presenter": "app",
}
TOKEN = (JwtRequirement("id"),)


def random_intentions(random, has_namespaces):
    sources = ["default/a", "default/b", "default/*", *(("prod/a", "prod/*", "*/*") if has_namespaces else ())]
    for destination in ("db", "*"):
        for source in sorted(sources, key=lambda text: text.count("*")):
            for peer in (peer for peer in DOMAINS if random.random() < 0.2):
                permissions = tuple(
                    Permission(random.choice(("allow", "deny")), match, TOKEN * (random.random() < 0.2))
                    for match in random.sample(MATCHES, random.choice((0, 0, 0, 1, 3)))
                )
                action = "" if permissions else random.choice(("allow", "deny"))
                namespace, name = source.split("/")
                yield Rule(name, destination, peer, action, permissions, TOKEN * (random.random() < 0.15), namespace)


def random_policy(random, name):
    def conditions():
        keys = random.sample(sorted(CONDITIONS), random.randint(0, 2))
        fields = ("values", "values", "not_values")
        return tuple(AttributeMatch(key, **{random.choice(fields): (CONDITIONS[key],)}) for key in keys)

    action = random.choice(("allow", "allow", "deny", "audit"))
    rules = tuple(PolicyMatch(((conditions(), conditions()),)) for _ in range(random.randint(0, 2)))
    ports, is_fallback = random.choice((None, None, (80,), (81,))), action == "allow" and random.random() < 0.25
    return Policy(name, action, rules, ports, random.random() < 0.1, is_fallback)


def random_authorization(random):
    has_namespaces = random.random() < 0.5
    return Authorization(
        "db",
        DOMAINS[""],
        tuple(random_intentions(random, has_namespaces)),
        default_allow=random.random() < 0.5,
        peers=(("east", DOMAINS["east"]),),
        providers=(JwtProvider("id", json.dumps({"Issuer": "id"})),),
        has_namespaces=has_namespaces,
        policies=tuple(random_policy(random, f"default/p{number}") for number in range(random.choice((0, 1, 3)))),
        port=80,
        policy_providers=("id",),
    )


class RandomCall:
    def __init__(self, random, has_namespaces, is_http):
        peer = random.choice(list(DOMAINS))
        namespace = random.choice(("default", "prod", "team")) if has_namespaces or peer else "default"
        identity = ServiceIdentity(DOMAINS[peer], namespace, "dc1", random.choice("abc"))
        self.caller = CallerIdentity(identity, peer, address=random.choice(("10.0.0.1", "192.0.2.1")))
        self.request = Request(random.choice(("/", "/a", "/A", "/a/b")), random.choice(("GET", "POST")))
        self.has_token = is_http and random.random() < 0.5

    def passes_envoy(self, rules):
        headers = {":path": self.request.path, ":method": self.request.method}
        tokens = {"jwt_payload_id": {"azp": "app"}} if self.has_token else {}
        connection = {"direct_remote_ip": self.caller.address}
        return rbac_model.is_allowed(
            rules, rbac_model.Attributes(self.caller.identity.uri, headers, tokens, (), connection)
        )

    def evaluate(self, atom):
        if isinstance(atom, IsRequest):
            return permission_matches(atom.match, self.request, atom.denies, normalizes=True)
        if isinstance(atom, JwtRequirement) or (isinstance(atom, HasValue) and atom.provider):
            return self.has_token
        call = self.caller.call
        return call._replace(attributes={**call.attributes, "request.path": self.request.path}).evaluate(atom)


def compare(seed):
    random = Random(seed)
    authorization, is_http = random_authorization(random), random.random() < 0.5
    rules, admitted = access_rules(authorization, is_http), admitted_identities(authorization)
    kept = {name: getattr(authorization, name) for name in ("rules", "policies")}
    later = replace(authorization, **{name: tuple(x for x in kept[name] if random.random() < 0.9) for name in kept})
    later_rules = access_rules(later, is_http)
    for call in (RandomCall(random, authorization.has_namespaces, is_http) for _ in range(15)):
        passes, known = call.passes_envoy(rules), call.caller.call
        assert decide(authorization, is_http, call.evaluate).is_allowed == passes, seed
        assert known.decide(authorization, is_http).is_allowed in (passes, None), seed
        if not is_http:
            assert is_allowed(call.caller, authorization) == passes, seed
            is_admitted = not admitted or any(re.fullmatch(item, call.caller.identity.uri) for item in admitted)
            assert is_admitted == passes or (is_admitted and authorization.policies), seed
        elif call.has_token and (authorization.has_namespaces or not known.source.namespace):
            intention = find_intention(authorization.rules, known.source, peer=known.peer)
            policies = tuple(simplify_policies(authorization.policies, known.evaluate, authorization.port))
            assert summarize(intention, authorization.default_allow, policies) in (passes, None), seed
        if passes and not call.passes_envoy(later_rules):
            assert may_revoke(authorization, is_http, later, is_http), seed
        yield passes


def test_envoy_the_built_in_proxy_summaries_and_revocations_agree():
    outcomes = [outcome for seed in range(sample_size(400)) for outcome in compare(seed)]
    assert 0.25 < sum(outcomes) / len(outcomes) < 0.75


def test_an_intention_without_an_action_allows_nothing():
    authorization = Authorization("db", DOMAINS[""], (Rule("a"),))
    caller = CallerIdentity(ServiceIdentity(DOMAINS[""], "default", "dc1", "a"), "")
    seen = rbac_model.Attributes(caller.identity.uri, {}, {})
    assert not rbac_model.is_allowed(access_rules(authorization, False), seen) and not is_allowed(caller, authorization)


def test_a_rule_allows_at_an_unknown_port_only_if_it_would_at_every_port():
    on_port, from_a = (
        (AttributeMatch(key, values=(CONDITIONS[key],)),) for key in ("destination.port", "source.service")
    )
    policy = Policy("default/p", "allow", (PolicyMatch(((on_port, from_a),)),))
    rules = access_rules(Authorization("db", DOMAINS[""], policies=(policy,)), False)
    uris = (ServiceIdentity(DOMAINS[""], "default", "dc1", name).uri for name in "ab")
    assert [rbac_model.is_allowed(rules, rbac_model.Attributes(uri, {}, {})) for uri in uris] == [True, False]
