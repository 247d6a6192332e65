"""The documents of one namespace never change the entries of another, in any order and number."""

from random import Random
from typing import Any

import pytest

from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

LOGIN = "jwtRules: [{issuer: login, jwksUri: 'http://%s.test'}]"
PROD = [
    ("RequestAuthentication", "jwt", "{selector: {matchLabels: {app: web}}, " + LOGIN % "prod" + "}"),
    (
        "AuthorizationPolicy",
        "web",
        "{selector: {matchLabels: {app: web}}, rules: [{from: [{source: {requestPrincipals: ['*']}}]}]}",
    ),
    ("PeerAuthentication", "default", "mtls: {mode: STRICT}"),
    ("VirtualService", "web", "{hosts: [web], http: [{route: [{destination: {host: web}}], timeout: 1s}]}"),
    ("ServiceIntentions", "vault", "{destination: {name: vault}, sources: [{name: web, action: allow}]}"),
]
TEAM = [
    ("VirtualService", "{hosts: ['HOST'], tcp: [{route: [{destination: {host: OWN}}]}]}"),
    ("VirtualService", "{hosts: [mine, 'HOST'], http: [{route: [{destination: {host: OWN}}]}]}"),
    ("VirtualService", "{hosts: [mine], http: [{route: [{destination: {host: 'HOST'}}]}]}"),
    ("DestinationRule", "{host: 'HOST', trafficPolicy: {connectionPool: {tcp: {maxConnections: 1}}}}"),
    ("DestinationRule", "{host: 'HOST', subsets: [{name: a, labels: {version: OWN}}]}"),
    ("ServiceEntry", "{hosts: ['NAME'], ports: [{number: 80, protocol: HTTP}], addresses: [192.0.2.1]}"),
    ("ServiceIntentions", "{destination: {name: 'NAME'}, sources: [{name: OWN, action: allow}]}"),
    ("ServiceIntentions", "{destination: {name: 'NAME'}, sources: [{name: '*', action: deny}, {name: OWN}]}"),
    ("ServiceResolver", "redirect: {service: OWN}"),
    ("ServiceDefaults", "protocol: tcp"),
    ("TerminatingGateway", "services: [{name: web}]"),
    ("TrafficSplit", "{service: 'HOST', backends: [{service: OWN, weight: 1}]}"),
    (
        "TrafficTarget",
        "{destination: {name: 'NAME', namespace: prod}, sources: [{name: OWN}], rules: [{kind: TCPRoute}]}",
    ),
    ("TrafficTarget", "{destination: {name: 'NAME', namespace: prod}, rules: [{name: missing}]}"),
    ("HTTPRoute", "{parentRefs: [{group: '', kind: Service, name: 'NAME'}], rules: [{backendRefs: [{name: OWN}]}]}"),
    ("AuthorizationPolicy", "{targetRefs: [{kind: Service, name: 'NAME'}], rules: [{}]}"),
    ("AuthorizationPolicy", "{selector: {matchLabels: {app: 'NAME'}}, action: CUSTOM, rules: invalid}"),
    ("AuthorizationPolicy", "{action: DENY, rules: [{}]}"),
    ("PeerAuthentication", "{selector: {matchLabels: {app: 'NAME'}}, mtls: {mode: PERMISSIVE}}"),
    ("RequestAuthentication", LOGIN % "team"),
]
NAMES = ("web", "Web", "vault", "web-sidecar-proxy", "*", "mine")
HOSTS = ("web.prod.svc.cluster.local", "web", "vault.service.consul", "*", "*.team.svc.cluster.local", "mine")


def start() -> SimulatedCluster:
    cluster = SimulatedCluster(default_allow=False)
    cluster.add_service("team/web")
    for path in ("prod/web", "prod/vault", "team/mine", "team/thief"):
        cluster.add_service(path)
        cluster.add_pod(path)
    return cluster


def entries_outside_team(cluster: SimulatedCluster) -> dict[tuple[str, str], Any]:
    """The entry `mesh` only allows services to be permissive, which each namespace may ask for."""
    return {
        key: entry
        for key, entry in cluster.servers.said().items()
        if not (key[1].startswith(("mine", "thief")) or ".team" in key[1] or key[0] == "mesh")
    }


@pytest.mark.parametrize("first_seed", range(0, 120, 40))
async def test_random_documents_change_no_entry_of_another_namespace(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 40):
        random, alone, shared = Random(seed), start(), start()
        own = [(kind, f"prod/{name}", spec) for kind, name, spec in PROD if random.random() < 0.6]
        others = []
        for kind, spec in random.sample(TEAM, 3):
            spec = spec.replace("NAME", random.choice(NAMES)).replace("HOST", random.choice(HOSTS))
            names = random.sample(("web", "vault", "mine", "thief"), random.randint(1, 3))
            names = ["jwt", "jwt.prod"] if kind == "RequestAuthentication" else names
            others += [(kind, f"team/{name}", spec.replace("OWN", random.choice(("mine", "thief")))) for name in names]
        documents = random.sample([*own, *others], len(own) + len(others))
        for document in documents:
            shared.apply(*document)
            if document in own:
                alone.apply(*document)
            if random.random() < 0.3:
                await shared.sync()
        await shared.sync()
        await alone.sync()
        assert entries_outside_team(shared) == entries_outside_team(alone), (seed, documents)


async def test_each_of_two_equal_foreign_documents_is_refused() -> None:
    cluster = start()
    for name in ("a", "b"):
        cluster.apply(
            "ServiceIntentions", f"team/{name}", "{destination: {name: vault}, sources: [{name: mine, action: allow}]}"
        )
    await cluster.sync()
    assert not cluster.servers.entries
    assert ["belongs to the namespace 'prod'" in item["message"] for item in cluster.conditions.values()] == [
        True,
        True,
    ]


async def test_a_refused_documents_old_version_ends_when_its_service_gets_an_owner() -> None:
    cluster = start()
    cluster.apply("ServiceResolver", "team/later", "redirect: {service: thief}")
    await cluster.sync()
    cluster.apply("ServiceResolver", "team/later", "connectTimeout: soon")
    await cluster.sync()
    assert ("service-resolver", "later", "") in cluster.servers.entries
    cluster.add_pod("prod/later")
    await cluster.sync()
    assert not cluster.servers.entries
    assert "belongs to the namespace 'prod'" in cluster.conditions["team/later"]["message"]
