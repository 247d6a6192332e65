"""Random policies decide as a model of Istio does: in Envoy's rules, and in the evaluations without Envoy."""

import re
from random import Random
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh import naming
from mesh.entries.workload_policies import normalize_policy
from mesh.envoy.policies.access import access_rules
from mesh.envoy.policies.handshake import admitted_identities
from mesh.policies import calls
from mesh.policies.authorization import Authorization, Rule
from mesh.policies.rules import compile_policies
from model.namespaces import stored
from model.structs.catalog import ServiceRef
from tests.mesh.envoy import rbac_model
from tests.mesh.policies import model
from tests.mesh.policies.entries import decoded, policy, rule
from tests.mesh.policies.model import Caller, Request
from tests.support.sampling import sample_size

OWN = "own.consul"
PATTERNS = {
    "source.principal": [
        *(
            "cluster.local/ns/shop/sa/cart",
            "cluster.local/ns/default/sa/web",
            "cluster.local/ns/sh*",
            "cluster.lo*",
            "*",
        ),
        *(
            "cluster.local/ns/shop/s*",
            "cluster.local/ns/shop/sa/c*",
            "*/sa/web",
            "*art",
            "*op/sa/cart",
            "*l/ns/shop/sa/web",
        ),
        *("east.consul/ns/shop/sa/cart", "cluster.local/ns/*/sa/cart", "cart"),
    ],
    "source.namespace": ["shop", "default", "sh*", "*ault", "*"],
    "source.serviceAccount": ["shop/cart", "default/web"],
    "source.trustDomain": ["cluster.local", "east.*", "*"],
    "source.service": ["shop/web", "default/*", "shop/c*"],
    "source.serviceWithoutAccount": ["default/web", "shop/*"],
    "source.ip": ["10.0.0.1", "10.0.0.9/8", "fd00::/8"],
    "remote.ip": ["192.0.2.0/24", "10.0.0.1"],
    "destination.ip": ["10.1.0.0/16", "10.2.0.1"],
    "destination.port": ["80", "81"],
    "connection.sni": ["web.example", "*.example", "*"],
    "request.method": ["GET", "P*", "*"],
    "request.host": ["Web.example", "web.*", "*:80"],
    "request.path": ["/", "/a*", "*/b", "/a/{*}", "/a/{**}", "/{*}/{**}/c", "*"],
    "request.headers[x-user]": ["ada", "a*", "*"],
    "request.auth.principal": ["https://id/ada", "https://id/*", "*/bob", "*", "*da", "https:*", "https://id/a*"],
    "request.auth.audiences": ["shop", "s*"],
    "request.auth.presenter": ["app", "*"],
    "request.auth.claims[scope]": ["read", "wr*"],
    "request.auth.claims[org][teams]": ["red", "*ue"],
}
VALUES = {
    "source.ip": ["10.0.0.1", "11.0.0.1", "fd00::1"],
    "remote.ip": ["10.0.0.1", "192.0.2.7"],
    "destination.ip": ["10.1.2.3", "10.2.0.1", "10.3.0.1"],
    "connection.sni": ["web.example", "db.example", ""],
    "request.method": ["GET", "POST"],
    "request.host": ["WEB.example", "web.example:80", "db"],
    "request.path": ["/", "/a", "/A", "/a/", "/a/b", "/a/b/c", "/x/b"],
}
CALLERS = [
    None,
    Caller("default", "web"),
    Caller("shop", "cart"),
    Caller("shop", "web", "shop/cart"),
    Caller("default", "cart", "default/web"),
    Caller("shop", "cart", "shop/cart", peer="east"),
]
PROVIDERS = ("id", "partner", "third")
TOKENS: list[dict[str, Any]] = [
    {"iss": "https://partner", "sub": "bob", "scope": "write", "org": {"teams": ["red"]}},
    {"iss": "https://id", "sub": "ada", "aud": ["shop"], "scope": "read write", "org": {"teams": ["blue"]}},
    {"iss": "https://id", "sub": "bob", "aud": "store", "azp": "app", "scope": ["read"], "org": "red"},
    {"iss": "https://id", "scope": "reader"},
]
INTENTIONS = [  # By precedence.
    Rule("cart", "db", source_ns="shop"),
    Rule("cart", "db", "east", source_ns="shop"),
    Rule("*", "db", source_ns="shop"),
    Rule("web", "*"),
    Rule("*", "*", source_ns="*"),
]
CONNECTION = {
    "direct_remote_ip": "source.ip",
    "remote_ip": "remote.ip",
    "destination_ip": "destination.ip",
    "requested_server_name": "connection.sni",
}


def random_policy(random: Random, name: str, keys: list[str]) -> dict[str, Any]:
    def conditions(most: int) -> dict[str, Any]:
        chosen = []
        for key in random.sample(keys, random.randint(0, most)):
            fields = random.choice((["Values"], ["Values"], ["NotValues"], ["Values", "NotValues"]))
            chosen.append(
                {"Key": key, **{field: random.sample(PATTERNS[key], random.randint(1, 2)) for field in fields}}
            )
        return {"Conditions": chosen}

    rules = [
        {
            **conditions(1),
            **{part: [conditions(2) for _ in range(random.randint(0, 2))] for part in ("Sources", "Operations")},
        }
        for _ in range(random.randint(0, 2))
    ]
    action = random.choice(("allow", "allow", "deny", "audit"))
    options = {"DryRun": True, "Ports": ["80"], **({"IsFallback": True} if action == "allow" else {})}
    return policy(name, action, *rules, **{key: value for key, value in options.items() if random.random() < 0.2})


def random_request(random: Random, port: int, is_http: bool, is_plain: bool, providers: int) -> Request:
    values = {key: random.choice(choices) for key, choices in VALUES.items()}
    values |= random.choice(({}, {"request.headers[x-user]": "ada"}, {"request.headers[x-user]": ""}))
    tokens = random.sample(TOKENS, random.randint(0, providers))
    return Request(None if is_plain else random.choice(CALLERS[1:]), port, is_http, values, tokens)


def headers_of(request: Request) -> dict[str, str]:
    return {key[:-1].partition("[")[2]: value for key, value in request.values.items() if "[" in key}


def as_envoy_sees(request: Request) -> rbac_model.Attributes:
    caller, values, names = request.caller, request.values, [""]
    if caller is not None:
        names = [
            naming.service_uri(
                ServiceRef(caller.service, caller.namespace), "dc1", "east.consul" if caller.peer else OWN
            )
        ]
        names += [naming.account_uri(*caller.account.split("/"))] if caller.account else []
    headers = {
        ":method": values["request.method"],
        ":authority": values["request.host"],
        ":path": values["request.path"] + "?a/b",
    }
    headers |= headers_of(request)
    connection = {field: values[key] for field, key in CONNECTION.items()}
    payloads = {f"jwt_payload_{name}": token for name, token in zip(PROVIDERS, request.tokens, strict=False)}
    return rbac_model.Attributes(names[0], headers, payloads, tuple(names[1:]), connection)


def decide_without_envoy(authorization: Authorization, request: Request) -> bool | None:
    call = calls.CallFacts(attributes=request.values, headers=headers_of(request), has_token=bool(request.tokens))
    if (caller := request.caller) is not None:
        source = ServiceRef(caller.service, stored(caller.namespace))
        call = call._replace(source=source, account=caller.account, peer=caller.peer, peer_domain="east.consul")
    return call.decide(authorization, request.is_http).is_allowed


def compare(seed: int) -> list[bool]:
    random = Random(seed)
    keys = sorted(key for key in PATTERNS if seed % 3 or key.startswith("request.auth."))
    providers = random.randint(1, len(PROVIDERS))
    entries = [random_policy(random, f"p{number}", keys) for number in range(random.randint(1, 3))]
    port, is_http, is_plain, default = (
        random.choice((80, 81)),
        *(random.random() < share for share in (0.75, 0.15, 0.5)),
    )
    chosen = [item for item in INTENTIONS if not is_plain and random.random() < 0.25]
    actions = ("allow", "deny")
    intentions = tuple(
        Rule(
            item.source_name, item.destination_name, item.source_peer, random.choice(actions), source_ns=item.source_ns
        )
        for item in chosen
    )
    policies = compile_policies([normalize_policy(decoded(entry)) for entry in entries], {})
    authorization = Authorization(
        "db", OWN, intentions, bool(default), (("east", "east.consul"),), plain=bool(is_plain), has_namespaces=True,
        policies=policies, port=int(port), policy_providers=PROVIDERS[:providers],
    )  # fmt: skip
    rules, admitted = access_rules(authorization, bool(is_http)), admitted_identities(authorization)
    outcomes = []
    for _ in range(12):
        request = random_request(random, authorization.port, bool(is_http), authorization.plain, providers)
        expected = model.is_allowed([entry["Authorization"] for entry in entries], intentions, bool(default), request)
        seen = as_envoy_sees(request)
        assert rbac_model.is_allowed(rules, seen) == expected, (seed, request)
        assert decide_without_envoy(authorization, request) in ((expected, None) if request.tokens else (expected,)), (
            seed
        )
        if expected and request.tokens:
            alone = (as_envoy_sees(request._replace(tokens=[token])) for token in request.tokens)
            assert any(rbac_model.is_allowed(rules, item) for item in alone), seed
        if expected and admitted and not is_http:
            assert any(re.fullmatch(item, name) for item in admitted for name in (seen.identity, *seen.names)), seed
        outcomes.append(expected)
    return outcomes


def test_random_policies_decide_as_in_istio() -> None:
    outcomes = [outcome for seed in range(sample_size(300)) for outcome in compare(seed)]
    assert 0.25 < sum(outcomes) / len(outcomes) < 0.75


def authorization_with(*entries: dict[str, Any], **fields: Any) -> Authorization:
    return Authorization("db", OWN, policies=compile_policies(map(decoded, entries), {}), **fields)


def test_a_peer_cannot_add_a_local_name_to_its_certificate() -> None:
    names = naming.service_uri(ServiceRef("web"), "dc1", OWN), naming.account_uri("shop", "cart")
    entry = policy("p", "allow", rule({"source.service": "default/web"}), rule({"source.namespace": "shop"}))
    named = (Rule("web", "db", action="allow"),)
    rules = access_rules(authorization_with(entry, rules=named, peers=(("east", "east.consul"),)), http=False)
    assert rbac_model.is_allowed(rules, rbac_model.Attributes(names[0], {}, {}, names[1:]))
    assert not rbac_model.is_allowed(rules, rbac_model.Attributes("spiffe://east.consul/x", {}, {}, names))


def test_certificates_from_outside_the_mesh_match_by_their_own_names() -> None:
    entry = policy("p", "allow", rule({"source.principal": "partner.example/ns/a/*"}), rule({"source.namespace": "b"}))
    rules = access_rules(authorization_with(entry, foreign=True), http=True)
    uris = [f"spiffe://partner.example/ns/{namespace}/sa/x" for namespace in "abc"]
    assert [rbac_model.is_allowed(rules, rbac_model.Attributes(uri, {}, {})) for uri in uris] == [True, True, False]


@pytest.mark.parametrize("action", ["allow", "deny"])
def test_many_rules_about_callers_and_server_names_are_not_multiplied_out(action: str) -> None:
    pairs = [rule({"source.ip": f"10.0.0.{number}", "connection.sni": f"host-{number}"}) for number in range(40)]
    rules = access_rules(authorization_with(policy("p", action, *pairs)), http=False)
    connections = [{"direct_remote_ip": "10.0.0.7", "requested_server_name": f"host-{number}"} for number in (7, 8)]
    outcomes = [rbac_model.is_allowed(rules, rbac_model.Attributes("", {}, {}, (), item)) for item in connections]
    assert (len(rules.policies), outcomes) == (40, [action == "allow", action == "deny"])


def test_an_unknown_port_counts_against_the_call() -> None:
    on_port = rule({"destination.port": "80"})
    for entry in (
        policy("p", "allow", on_port),
        policy("p", "allow", rule(), Ports=["80"]),
        policy("p", "deny", on_port),
    ):
        assert not rbac_model.is_allowed(
            access_rules(authorization_with(entry), http=False), rbac_model.Attributes("", {}, {})
        )
