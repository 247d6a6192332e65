"""Random policies of Istio and random calls: what Envoy is given decides as a model of Istio does.

`LICTOR_POLICY_SEEDS=5000` runs more of them.
"""

import os
from collections import Counter
from random import Random
from typing import Any

import msgspec
import pytest
import yaml

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.documents.state import Rejected, Submission
from mesh.entries.plan import write_sort_key
from mesh.envoy.policies import atoms
from mesh.envoy.policies.access import access_rules
from mesh.naming import account_uri, service_uri
from mesh.snapshot import authorization
from mesh.snapshot.parts import HttpProxy, Snapshot, TcpProxy
from model.namespaces import qualified
from model.structs.catalog import ServiceRef
from tests.kubernetes_controller.documents import istio_model
from tests.kubernetes_controller.documents.istio_model import Call, Policy
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.mesh.documents.fake_cluster import Written
from tests.mesh.envoy import rbac_model
from tests.mesh.snapshot.world import TRUST, World, listener, table
from tests.support.sampling import sample_size

SEEDS = sample_size(int(os.environ.get("LICTOR_POLICY_SEEDS", "70")))
CALLERS = {
    ("prod", "shop"): "shop",
    ("team", "worker"): "worker",
    ("team", "team-cart"): "cart",
    ("test-1", "probe"): "probe",
}
"""Services by their accounts: `worker` and `probe` have no Service."""
HOSTS = [("default", "shop"), ("default", "worker"), ("default", "cart")]
STRANGER = ("elsewhere", "shop")
"""A host in another namespace of lictor, under the name of a known service."""
LOGIN, OTHER = "https://login.example/a", "other"
SOURCES = {
    "principals": [
        *("cluster.local/ns/{}/sa/{}".format(*account) for account in CALLERS),
        *("*", "cluster.local/ns/team/*", "cluster.local/ns/te*", "*/sa/shop", "*-cart", "cluster.local/*"),
    ],
    "namespaces": ["prod", "team", "test-*", "*-1", "*", "none"],
    "serviceAccounts": ["prod/shop", "team/team-cart", "team/worker"],
    "requestPrincipals": ["*", f"{LOGIN}/*", f"{LOGIN}/guest-*", f"{LOGIN}/ann", "*/ann", "*-7", "*/a/ann", "oth*"],
    "ipBlocks": ["10.0.0.0/8", "192.0.2.0/24"],
}
HOST_SOURCES = SOURCES | {
    "principals": [*("cluster.local/ns/{}/sa/{}".format(*host) for host in HOSTS), "*", "*/sa/shop"],
    "namespaces": ["default", "*", "none"],
    "serviceAccounts": ["default/shop", "default/cart"],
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


HOST_SCOPES = [
    *[("default", {"app": "web"})] * 6,
    ("default", {"app": "web", "version": "v1"}),
    ("default", {"version": "v2"}),
    ("default", {"app": "shop"}),
    ("default", {}),
    ("istio-system", {}),
]


def some(random: Random, values: list[Any]) -> list[Any]:
    return random.sample(values, min(len(values), random.choice((1, 1, 2, 3))))


def random_fields(random: Random, choices: dict[str, list[str]]) -> dict[str, list[str]]:
    names = [random.choice(list(choices)) for _ in range(random.choice((1, 1, 2)))]
    return {random.choice((name, f"not{name[0].upper()}{name[1:]}")): some(random, choices[name]) for name in names}


def random_rule(random: Random, sources: dict[str, list[str]]) -> dict[str, Any]:
    def count() -> range:
        return range(random.choice((0, 0, 0, 1, 1, 2)))

    keys = [random.choice(list(CONDITIONS)) for _ in count()]
    rule = {
        "from": [{"source": random_fields(random, sources)} for _ in count()],
        "to": [{"operation": random_fields(random, OPERATIONS)} for _ in count()],
        "when": [{"key": key, random.choice(("values", "notValues")): some(random, CONDITIONS[key])} for key in keys],
    }
    return {name: items for name, items in rule.items() if items}


def random_policies(random: Random, scopes: list[Any], sources: dict[str, list[str]]) -> list[Policy]:
    def policy(kind: str, **spec: Any) -> Policy:
        namespace, labels = random.choice(scopes)
        return Policy(kind, namespace, {**spec, "selector": {"matchLabels": labels}})

    issuers = [issuer for issuer, share in ((LOGIN, 0.8), (OTHER, 0.3)) if random.random() < share]
    actions = random.choices(("ALLOW", "DENY", "CUSTOM"), (8, 10, 1), k=random.choice((1, 1, 2, 3)))
    return [
        *(policy("RequestAuthentication", jwtRules=[{"issuer": x, "jwksUri": "http://keys.test"}]) for x in issuers),
        *(
            policy(
                "AuthorizationPolicy",
                action=x,
                rules=[random_rule(random, sources) for _ in range(random.choice((1, 1, 2)))],
            )
            for x in actions
        ),
    ]


def random_call(random: Random, version: str, ports: list[int], callers: list[tuple[str, str] | None]) -> Call:
    headers = {":authority": random.choice(("web", "WEB.example", "other"))}
    if random.random() < 0.7:
        headers["x-team"] = random.choice(("blue", "red", "b*e", "true"))
    claims = {name: random.choice(values) for name, values in CLAIMS.items() if random.random() < 0.8}
    return Call(
        random.choice(callers),
        {"app": "web", "version": version},
        random.choice(ports),
        random.choice(("GET", "POST", "PURGE")),
        random.choice(("/", "/admin", "/admin/x", "/s.css", "/a/b", "/a/b/c", "/a*b"))
        + random.choice(("", "?q=/x.css")),
        headers,
        random.choice((None, {"iss": LOGIN, **claims}, {"iss": LOGIN, **claims}, {"iss": OTHER, **claims})),
    )


class Sidecar:
    """The sidecar of an instance of `web`, with the entries of some servers."""

    def __init__(self, servers: Written, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._issuers = {key.name: entry.issuer for key, entry in servers.entries.items() if key.kind == "jwt-provider"}
        self._messages: dict[int, Any] = {}

    @classmethod
    async def compose(cls, servers: Written, namespace: str, meta: dict[str, str], ports: list[int]) -> "Sidecar":
        world = World()
        await world.create_namespaces(*([STRANGER[0], *(servers.namespaces - {"*"})] if servers.has_namespaces else ()))
        for key in sorted(servers.entries, key=lambda key: (key.kind != "mesh", write_sort_key(key))):
            await world.server.call("ConfigEntry.Apply", op="upsert", entry=servers.entries[key])
        named = [{"Name": f"p{port}", "Port": port, "Default": port == 8080} for port in ports]
        service = await world.sidecar(qualified("web", namespace), LocalServicePorts=named)
        return cls(servers, await world.compose(msgspec.structs.replace(service, meta=meta)))

    @property
    def has_plain_chain(self) -> bool:
        return any(chain.port == 8080 for chain in listener(self._snapshot, "public_listener").chains)

    def allows(self, call: Call, identities: list[str]) -> bool:
        """Decide a call by the RBAC message of its filter chain."""
        chains = listener(self._snapshot, "public_listener").chains
        if call.caller is None:
            proxy = next(chain.proxy for chain in chains if chain.port == call.port)
        else:
            proxy = chains[call.port != 8080].proxy
        assert isinstance(proxy, HttpProxy | TcpProxy)
        is_http = isinstance(proxy, HttpProxy)
        rules = (
            table(self._snapshot, proxy.routes).authorization if isinstance(proxy, HttpProxy) else proxy.authorization
        )
        if rules is None:
            return isinstance(proxy, TcpProxy) and bool(proxy.clusters)
        headers = {**call.headers, ":method": call.method, ":path": call.path}
        metadata = {}
        if call.token is not None and is_http:
            names = [item.name for item in rules.providers if self._issuers[item.name] == call.token["iss"]]
            metadata = {f"jwt_payload_{name}": call.token for name in names}
            headers["authorization"] = "Bearer token"
            if rules.validates and not metadata:
                return False
        if id(proxy) not in self._messages:
            self._messages[id(proxy)] = access_rules(rules, is_http)
        connection = {"direct_remote_ip": "10.1.2.3", "requested_server_name": ""}
        request = rbac_model.Attributes("".join(identities[:1]), headers, metadata, tuple(identities[1:]), connection)
        return rbac_model.is_allowed(self._messages[id(proxy)], request)


async def compare_on_kubernetes(seed: int) -> Counter[bool]:
    """Compare the calls of one seed; returns their number by outcome."""
    random, cluster = Random(seed), SimulatedCluster(is_mirrored=seed % 2 == 1)
    version, ports = random.choice(("v1", "v2")), [8080, 9090][: random.randint(1, 2)]
    cluster.add_service("prod/web", *ports)
    cluster.add_pod("prod/web", version="v1")
    cluster.add_pod("prod/web", version="v2")
    for (namespace, account), name in CALLERS.items():
        cluster.add_pod(f"{namespace}/{name}", account)
        if name in ("shop", "cart"):
            cluster.add_service(f"{namespace}/{name}")
    is_http, has_plain = random.random() < 0.85, random.random() < 0.3
    cluster.apply("ServiceDefaults", "prod/web", {"protocol": "http" if is_http else "tcp"})
    if has_plain:
        cluster.apply("PeerAuthentication", "prod/plain", {"mtls": {"mode": "PERMISSIVE"}})
    policies = random_policies(random, SCOPES, SOURCES)
    for number, policy in enumerate(policies):
        cluster.apply(policy.kind, f"{policy.namespace}/policy-{number}", dict(policy.spec))
    await cluster.sync()
    assert "Refused" not in {condition["reason"] for condition in cluster.conditions.values()}, (seed, cluster.events)
    _, _, meta = cluster.describe(f"prod/web/{version}")
    sidecar = await Sidecar.compose(cluster.servers, cluster.namespaces.target("prod"), meta, ports)
    outcomes = Counter[bool]()
    for _ in range(60):
        call, identities = random_call(random, version, ports, [*CALLERS, *[None] * has_plain]), []
        if call.caller is not None:
            identities = [
                service_uri(ServiceRef(CALLERS[call.caller], cluster.namespaces.target(call.caller[0])), "dc1", TRUST)
            ]
            # In the shared namespace, a Pod may have logged in before accounts were recorded.
            identities += [account_uri(*call.caller)] if seed % 2 or random.random() < 0.5 else []
        expected = istio_model.is_allowed(policies, "prod", call, is_http)
        assert sidecar.allows(call, identities) == expected, f"{seed=} {call} {identities} {policies}"
        outcomes[expected] += 1
    return outcomes


async def compare_from_files(seed: int, is_old_agent: bool) -> Counter[str]:
    """Compare the calls of one seed; returns their number by outcome, and that of the seeds with both forms."""
    random, servers = Random(seed), Written()
    servers.has_namespaces = seed % 3 == 1
    servers.put(Kind="service-defaults", Name="web", Protocol="http")
    version, ports = random.choice(("v1", "v2")), [8080, 9090][: random.randint(1, 2)]
    policies = random_policies(random, HOST_SCOPES, HOST_SOURCES)
    places = random.sample(HOST_SCOPES[-6:], 0 if is_old_agent else random.choice((0, 0, 1, 2)))
    modes = [(at, labels, random.choice(("STRICT", "PERMISSIVE", "DISABLE"))) for at, labels in places]
    policies += [
        Policy("PeerAuthentication", at, {"selector": {"matchLabels": labels}, "mtls": {"mode": mode}})
        for at, labels, mode in modes
    ]
    documents = [
        {
            "apiVersion": "security.istio.io/v1",
            "kind": kind,
            "metadata": {"name": f"p{n}", "namespace": at},
            "spec": spec,
        }
        for n, (kind, at, spec) in enumerate(policies)
    ]
    try:
        older = [item for item in documents if is_old_agent or random.random() < (0, 0.5, 1, 0.5)[seed % 4]]
        for servers.prefers_policies, written in ((False, older), (True, documents)):
            servers.write(yaml.safe_dump_all(written))
    except Rejected:
        return Counter()
    if seed % 3 == 2:  # They are enabled when the documents are stored already.
        servers.has_namespaces = True
        servers.submit(Submission(partly=True))
    kinds = {key.kind for key in servers.entries}
    if is_old_agent and "workload-policy" in kinds:
        return Counter()
    sidecar = await Sidecar.compose(servers, "", {"version": version}, ports)
    outcomes = Counter({"both forms": int({"workload-policy", "service-intentions"} <= kinds)})
    ranked = sorted(modes, key=lambda item: (not item[1], item[0] != "default"))
    applying = [mode for _, labels, mode in ranked if labels.items() <= {"app": "web", "version": version}.items()]
    is_plain = sidecar.has_plain_chain
    is_tied = len(modes) == 2 and bool(modes[0][1]) == bool(modes[1][1]) and modes[0][0] == modes[1][0]
    assert is_tied or is_plain == (applying[:1] not in ([], ["STRICT"])), f"{seed=}"
    for _ in range(60):
        call = random_call(random, version, ports, [*HOSTS, *[STRANGER] * servers.has_namespaces, *[None] * is_plain])
        if is_old_agent and call.token is not None:  # Old agents give a token without a subject a principal too.
            call = call._replace(token={"sub": "ann", **call.token})
        expected = istio_model.is_allowed(policies, "default", call, True)
        actual = sidecar.allows(
            call, [service_uri(ServiceRef(call.caller[1], call.caller[0]), "dc1", TRUST)] if call.caller else []
        )
        may_be_stricter = is_old_agent or call.caller == STRANGER
        assert actual == expected or (may_be_stricter and not actual), f"{seed=} {call} {policies}"
        outcomes["stricter" if actual != expected else "allowed" if actual else "denied"] += 1
    return outcomes


async def test_decisions_on_kubernetes_are_those_of_istio() -> None:
    outcomes = sum([await compare_on_kubernetes(seed) for seed in range(SEEDS)], Counter[bool]())
    assert min(outcomes[True], outcomes[False]) > outcomes.total() / 5


async def test_intentions_and_policies_from_files_add_up_as_in_istio() -> None:
    outcomes = sum([await compare_from_files(seed, False) for seed in range(SEEDS)], Counter[str]())
    assert min(outcomes["allowed"], outcomes["denied"]) > outcomes["stricter"] and outcomes["both forms"]


async def test_agents_without_computed_headers_lose_no_denial(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (atoms, authorization):
        monkeypatch.setattr(module, "parse_header", lambda header: None)
    seeds = range(max(SEEDS, 25))  # Most give a workload policy, which such an agent does not get.
    outcomes = sum([await compare_from_files(seed, True) for seed in seeds], Counter[str]())
    assert outcomes["allowed"] and outcomes["denied"]
