"""Random policies of Istio and random calls: what Envoy is given never allows what a model of Istio denies.

`LICTOR_POLICY_SEEDS=5000` runs more of them.
"""

import os
from collections import Counter
from random import Random
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.documents.state import Submission
from mesh.entries.plan import write_sort_key
from mesh.envoy import rbac
from mesh.snapshot import authorization
from mesh.snapshot.parts import HttpProxy, Snapshot, TcpProxy
from tests.kubernetes_controller.documents import istio_model
from tests.kubernetes_controller.documents.istio_model import Call, Policy
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.mesh.envoy import rbac_model
from tests.mesh.snapshot.world import TRUST, World, listener, table
from tests.support.namespaces import create_command

SEEDS = int(os.environ.get("LICTOR_POLICY_SEEDS", "150"))
CALLERS = {
    ("prod", "shop"): "shop",
    ("team", "worker"): "worker",
    ("team", "team-cart"): "cart",
    ("test-1", "probe"): "probe",
}
"""Services by their accounts: `worker` and `probe` have no Service."""
STRANGER = ("elsewhere", "stranger")
"""A caller in another namespace of lictor, under the name of a known service: no policy names it."""
LOGIN, OTHER = "https://login.example/a", "other"
SOURCES = {
    "principals": [
        *("cluster.local/ns/{}/sa/{}".format(*account) for account in CALLERS),
        *("*", "cluster.local/ns/team/*", "cluster.local/ns/te*", "*/sa/shop", "*-cart", "cluster.local/*"),
    ],
    "namespaces": ["prod", "team", "test-*", "*-1", "*", "none"],
    "serviceAccounts": ["prod/shop", "team/team-cart", "team/worker"],
    "requestPrincipals": ["*", f"{LOGIN}/*", f"{LOGIN}/guest-*", f"{LOGIN}/ann", "*/ann", "*-7", "*/a/b/c", "oth*"],
    "ipBlocks": ["10.0.0.0/8", "192.0.2.0/24"],
}
OPERATIONS = {
    "methods": ["GET", "POST", "PURGE", "P*", "*T", "*"],
    "paths": ["/", "/admin", "/admin*", "*.css", "/a/{*}", "/a/{**}", "*", "/a*b"],
    "hosts": ["web", "*.example", "web*"],
    "ports": ["8080", "9090", "1"],
}
CONDITIONS = {
    "request.headers[x-team]": ["blue", "bl*", "*ue", "*", "b*e", "red"],
    "request.auth.claims[email]": ["*@evil.example", "a@*", "*", "a@good.example"],
    "request.auth.claims[scope]": ["read", "guest", "gu*", "*ad", "*", "read guest"],
    "request.auth.claims[realm][roles]": ["admin", "ad*", "*"],
    "request.auth.audiences": ["api"],
    "request.auth.principal": SOURCES["requestPrincipals"],
    "source.namespace": SOURCES["namespaces"],
    "destination.port": OPERATIONS["ports"],
    "connection.sni": ["web"],
}
CLAIMS: dict[str, list[Any]] = {
    "sub": ["ann", "guest-7", "b/c"],
    "email": ["a@evil.example", "a@good.example", "b\n@evil.example", ""],
    "scope": ["read guest", "read", "reader", ["guest"], ["read guest"]],
    "realm": [{"roles": ["admin", "user"]}, {"roles": "adder"}, "admin"],
    "aud": ["api", ["web", "api"]],
}
SCOPES = [
    *[("prod", {"app": "web"})] * 5,
    ("prod", {"app": "web", "version": "v1"}),
    ("prod", {"version": "v2"}),
    ("prod", {"app": "shop"}),
    ("prod", {}),
    ("team", {}),
    ("istio-system", {}),
    ("istio-system", {"app": "web"}),
]


def some(random: Random, values: list[Any]) -> list[Any]:
    return random.sample(values, min(len(values), random.choice((1, 1, 2, 3))))


def random_fields(random: Random, choices: dict[str, list[str]]) -> dict[str, list[str]]:
    names = [random.choice(list(choices)) for _ in range(random.choice((1, 1, 2)))]
    return {random.choice((name, f"not{name[0].upper()}{name[1:]}")): some(random, choices[name]) for name in names}


def random_rule(random: Random) -> dict[str, Any]:
    def count() -> range:
        return range(random.choice((0, 0, 0, 1, 1, 2)))

    keys = [random.choice(list(CONDITIONS)) for _ in count()]
    rule = {
        "from": [{"source": random_fields(random, SOURCES)} for _ in count()],
        "to": [{"operation": random_fields(random, OPERATIONS)} for _ in count()],
        "when": [{"key": key, random.choice(("values", "notValues")): some(random, CONDITIONS[key])} for key in keys],
    }
    return {name: items for name, items in rule.items() if items}


def random_policies(random: Random) -> list[Policy]:
    def policy(kind: str, **spec: Any) -> Policy:
        namespace, labels = random.choice(SCOPES)
        return Policy(kind, namespace, {**spec, "selector": {"matchLabels": labels}})

    issuers = [issuer for issuer, share in ((LOGIN, 0.8), (OTHER, 0.3)) if random.random() < share]
    actions = random.choices(("ALLOW", "DENY", "CUSTOM"), (8, 10, 1), k=random.choice((1, 1, 2, 3)))
    return [
        *(policy("RequestAuthentication", jwtRules=[{"issuer": x, "jwksUri": "http://keys.test"}]) for x in issuers),
        *(
            policy(
                "AuthorizationPolicy", action=x, rules=[random_rule(random) for _ in range(random.choice((1, 1, 2)))]
            )
            for x in actions
        ),
    ]


def random_call(random: Random, versions: list[str], ports: list[int], callers: list[tuple[str, str] | None]) -> Call:
    headers = {":authority": random.choice(("web", "WEB.example", "other"))}
    if random.random() < 0.7:
        headers["x-team"] = random.choice(("blue", "red", "b*e", "true"))
    claims = {name: random.choice(values) for name, values in CLAIMS.items() if random.random() < 0.8}
    return Call(
        random.choice(callers),
        {"app": "web", "version": random.choice(versions)},
        random.choice(ports),
        random.choice(("GET", "POST", "PURGE")),
        random.choice(("/", "/admin", "/admin/x", "/s.css", "/a/b", "/a/b/c", "/a*b"))
        + random.choice(("", "?q=/x.css")),
        headers,
        random.choice((None, {"iss": LOGIN, **claims}, {"iss": LOGIN, **claims}, {"iss": OTHER, **claims})),
    )


async def compose_sidecar(cluster: SimulatedCluster, ports: list[int]) -> Snapshot:
    world = World()
    if cluster.servers.has_namespaces:
        await world.server.raft.propose(create_command(STRANGER[0]))
    for key in sorted(cluster.servers.entries, key=write_sort_key):
        await world.server.call("ConfigEntry.Apply", op="upsert", entry=cluster.servers.entries[key])
    named = [{"Name": f"p{port}", "Port": port, "Default": port == 8080} for port in ports]
    return await world.compose(await world.sidecar("web", LocalServicePorts=named))


def envoy_allows(snapshot: Snapshot, call: Call, issuers: dict[str, str], messages: dict[int, Any]) -> bool:
    """Decide a call by the RBAC message of its filter chain; `issuers` are those of the providers."""
    chains = listener(snapshot, "public_listener").chains
    if call.caller is None:
        proxy = next(chain.proxy for chain in chains if chain.port == call.port)
    else:
        proxy = chains[call.port != 8080].proxy
    assert isinstance(proxy, HttpProxy | TcpProxy)
    rules = table(snapshot, proxy.routes).authorization if isinstance(proxy, HttpProxy) else proxy.authorization
    if rules is None:
        return isinstance(proxy, TcpProxy) and bool(proxy.clusters)
    headers = {**call.headers, ":method": call.method, ":path": call.path}
    metadata = {}
    if call.token is not None and isinstance(proxy, HttpProxy):
        names = [item.name for item in rules.providers if issuers[item.name] == call.token["iss"]]
        metadata = {f"jwt_payload_{name}": call.token for name in names}
        headers["authorization"] = "Bearer token"
        if rules.validates and not metadata:
            return False
    if id(proxy) not in messages:
        messages[id(proxy)] = rbac.rbac_rules(rules, isinstance(proxy, HttpProxy))
    identity = ""
    if call.caller is not None:
        namespace, name = (STRANGER[0], "shop") if call.caller == STRANGER else ("default", CALLERS[call.caller])
        identity = f"spiffe://{TRUST}/ns/{namespace}/dc/dc1/svc/{name}"
    return rbac_model.is_allowed(messages[id(proxy)], rbac_model.Attributes(identity, headers, metadata))


def excludes_callers(policy: Policy) -> bool:
    """Whether a policy allows all but some callers, which allows none of other namespaces."""
    rules = policy.spec.get("rules", ()) if policy.spec.get("action") == "ALLOW" else ()
    fields = {name for rule in rules for item in rule.get("from", ()) for name in item["source"]}
    keys = {item["key"] for rule in rules for item in rule.get("when", ()) if "notValues" in item}
    return bool(fields & {"notPrincipals", "notNamespaces", "notServiceAccounts"}) or "source.namespace" in keys


async def compare(seed: int, is_old_agent: bool) -> Counter[str]:
    """Compare the calls of one seed; returns their number by outcome."""
    random, cluster = Random(seed), SimulatedCluster()
    versions, ports = ["v1", "v2"][: random.randint(1, 2)], [8080, 9090][: random.randint(1, 2)]
    cluster.add_service("prod/web", *ports)
    for version in versions:
        cluster.add_pod("prod/web", version=version)
    for (namespace, account), name in CALLERS.items():
        cluster.add_pod(f"{namespace}/{name}", account)
        if name in ("shop", "cart"):
            cluster.add_service(f"{namespace}/{name}")
    is_http, has_plain = random.random() < 0.85, random.random() < 0.3
    cluster.apply("ServiceDefaults", "prod/web", {"protocol": "http" if is_http else "tcp"})
    if has_plain:
        cluster.apply("PeerAuthentication", "prod/plain", {"mtls": {"mode": "PERMISSIVE"}})
    policies = random_policies(random)
    for number, policy in enumerate(policies):
        cluster.apply(policy.kind, f"{policy.namespace}/policy-{number}", dict(policy.spec))
    cluster.servers.has_namespaces = seed % 3 == 1
    await cluster.sync()
    if seed % 3 == 2:  # They are enabled when the documents are stored already.
        cluster.servers.has_namespaces = True
        cluster.servers.submit(Submission(partly=True))
    callers = [*CALLERS, *[None] * has_plain, *[STRANGER] * 2 * cluster.servers.has_namespaces]
    reasons = {condition["reason"] for condition in cluster.conditions.values()}
    assert "Refused" not in reasons, (seed, cluster.conditions)
    snapshot, messages = await compose_sidecar(cluster, ports), dict[int, Any]()
    issuers = {
        name: entry.issuer for (kind, name, _), entry in cluster.servers.entries.items() if kind == "jwt-provider"
    }
    is_exact = reasons == {"Synced"} and not is_old_agent
    outcomes = Counter[str]()
    for _ in range(60):
        call = random_call(random, versions, ports, callers)
        if is_old_agent and call.token is not None:  # Old agents give a token without a subject a principal too.
            call = call._replace(token={"sub": "ann", **call.token})
        expected = istio_model.is_allowed(policies, "prod", call, is_http)
        actual = envoy_allows(snapshot, call, issuers, messages)
        may_be_stricter = not is_exact or (call.caller == STRANGER and any(map(excludes_callers, policies)))
        assert actual == expected or (may_be_stricter and not actual), f"{seed=} {call} {policies} {cluster.events}"
        outcomes["stricter" if actual != expected else "allowed" if actual else "denied"] += 1
    return outcomes


async def test_decisions_match_istio_or_are_stricter_and_reported() -> None:
    outcomes = sum([await compare(seed, False) for seed in range(SEEDS)], Counter[str]())
    print(outcomes)
    assert min(outcomes["allowed"], outcomes["denied"]) > outcomes["stricter"] > 0


async def test_agents_without_computed_headers_lose_no_denial(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (rbac, authorization):
        monkeypatch.setattr(module, "parse_header", lambda header: None)
    outcomes = sum([await compare(seed, True) for seed in range(SEEDS // 2)], Counter[str]())
    assert outcomes["allowed"] and outcomes["denied"]
