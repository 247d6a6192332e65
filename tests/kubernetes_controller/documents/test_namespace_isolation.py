"""All rights in one Kubernetes namespace give no identity, call or rule of another, in any order of writing."""

import os
import re
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from kubernetes_controller.gateways.objects import CONTROLLER
from mesh.documents import compiler
from mesh.documents.state import MADE_OF
from mesh.documents.translation import INTERNAL_ERROR, TRANSLATORS
from mesh.entries.references import find_references, refers_to_entry
from mesh.policies.selection import Workload, selects
from mesh.services.labels import KUBERNETES_NAMESPACE
from model.kinds import SERVICE_ENTRY_KINDS, SHARED_KINDS, EntryKind
from model.names import EntryKey
from tests.kubernetes_controller.documents.hostile_documents import PROD, TEAM, draw_documents
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.support.sampling import sample_size

SEEDS = sample_size(int(os.environ.get("LICTOR_TEST_SEEDS", "3")))
_OF_PROD = re.compile(
    r"(?i)(web|vault)(-sidecar-proxy|-route-\d+)?|\*|gateway\.prod\..*|prod\..*-route-\d+|.*\.prod\.external"
)


def start(is_mirrored: bool = False, has_gateways: bool = False) -> SimulatedCluster:
    cluster = SimulatedCluster(default_allow=False, is_mirrored=is_mirrored, has_gateways=has_gateways)
    cluster.servers.has_namespaces = True
    cluster.add_service("team/web")
    cluster.add_service("prod/db")
    for path in ("prod/web", "prod/vault", "team/mine", "team/thief", *(["team/web"] if is_mirrored else [])):
        cluster.add_service(path)
        cluster.add_pod(path)
        cluster.join_mesh(path)
    if has_gateways:
        cluster.apply("GatewayClass", "/ours", {"controllerName": CONTROLLER})
    return cluster


def list_effects_on_prod(key: EntryKey, entry: Any, prod: str) -> Iterator[str]:
    """Yield how an entry of `team` affects the namespace `prod`, whose services are in lictor's namespace `prod`."""
    is_of_team = key.namespace == "team" or key.name.endswith(".team")
    if key.kind == EntryKind.WORKLOAD_POLICY:
        for name in ("web", "vault", "gateway.prod.edge", "gateway.prod.istio.edge"):
            is_gateway = name.startswith("gateway.")
            meta = {KUBERNETES_NAMESPACE: "prod", "app": name, "istio": "ingressgateway"}
            for workload in (Workload(name, "" if is_gateway else prod, labels, is_gateway) for labels in (meta, {})):
                if selects(entry, workload):
                    yield f"selects {workload}"
    elif key.kind == EntryKind.JWT_PROVIDER:
        if prod and not is_of_team:
            yield "has a name for all namespaces"
    elif key.kind in SHARED_KINDS or key.namespace not in ("", "team"):
        yield "is outside its namespace"
    elif key.kind in SERVICE_ENTRY_KINDS and not is_of_team and _OF_PROD.fullmatch(key.name) and "team" not in key.name:
        yield "is about a service of prod"
    for reference in find_references(entry):
        target = reference.target(entry)
        is_in_prod = target.namespace in ("prod", "*") or (
            not target.namespace and (_OF_PROD.fullmatch(target.name) or target.name.startswith("prod."))
        )
        is_ungranted = re.match("(HTTP|GRPC|TCP)Route ", (entry.meta or {}).get(MADE_OF, "")) and "-route" in key.kind
        needs_consent = refers_to_entry(reference) or key.kind == EntryKind.TERMINATING_GATEWAY or is_ungranted
        if is_in_prod and needs_consent and "team" not in target.name and not target.name.endswith("_unused"):
            yield f"refers to {target}"
    for linked in entry.services or () if key.kind == EntryKind.TERMINATING_GATEWAY else ():
        if linked.external is not None and (linked.external.all_namespaces or linked.external.owner != "team"):
            yield "defines a host for others"


async def check_seed(seed: int, is_mirrored: bool) -> None:
    random = Random(seed)
    alone, shared = start(is_mirrored, has_gateways=True), start(is_mirrored, has_gateways=True)
    alone.replaced[:] = shared.replaced[:] = ["istio", "linkerd"] if seed % 2 else []
    own = [(kind, f"prod/{name}", spec) for kind, name, spec in PROD if random.random() < 0.6]
    documents = [*own, *draw_documents(random, 16)]
    random.shuffle(documents)
    if not is_mirrored:  # In a shared namespace, the name of a host belongs to the first that uses it.
        documents.sort(key=lambda item: item[:2] != ("ServiceEntry", "prod/bank"))
    for document in documents:
        clusters = (alone, shared) if document in own else (shared,)
        for cluster in clusters:
            cluster.apply(*document)
        if random.random() < 0.08:
            await shared.sync()
            await alone.sync()
    await shared.sync()
    await alone.sync()
    context = seed, [item for item in documents if item not in own]
    expected, found = alone.servers.said(), shared.servers.said()
    assert {key: found.get(key) for key in expected} == expected, context
    assert shared.list_statuses("prod") == alone.list_statuses("prod"), context
    assert INTERNAL_ERROR not in str(shared.list_statuses("team")), context
    for key in found.keys() - expected.keys():
        assert not list(list_effects_on_prod(key, found[key], "prod" if is_mirrored else "")), (key, context)


@pytest.mark.parametrize("is_mirrored", [False, True])
async def test_random_documents_change_nothing_for_another_namespace(is_mirrored: bool) -> None:
    for seed in range(SEEDS):
        await check_seed(seed, is_mirrored)


def test_the_random_documents_cover_the_kinds_that_generate_entries() -> None:
    drawn = {kind.rpartition("/")[2] for kind, _ in TEAM}
    only_referred_to = {"HTTPRouteGroup", "RouteAuthFilter", "MeshTLSAuthentication", "NetworkAuthentication"}
    others = {"GatewayClass", "IstioOperator", "TLSRoute", "UDPRoute"}  # These routes are translated like a TCPRoute.
    assert {kind for group, kind in TRANSLATORS if "." in group} <= drawn | only_referred_to | others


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


async def test_another_namespace_does_not_decide_where_a_gateway_finds_a_host() -> None:
    cluster = start()
    spec = (
        "{hosts: [bank.test], ports: [{number: 80, protocol: HTTP}], resolution: DNS, endpoints: [{address: %s.test}]}"
    )
    for namespace in ("team", "prod"):
        cluster.apply("ServiceEntry", f"{namespace}/bank", spec % namespace)
    await cluster.sync()
    (linked,) = cluster.servers.entries[EntryKey("terminating-gateway", "bank-test.prod.external-egress")].services
    assert not linked.external.destination and "ServiceEntry team/bank" in cluster.events["prod/bank"]


async def test_a_namespaces_own_routes_for_a_service_give_way_when_that_changes() -> None:
    cluster = start(is_mirrored=True)
    cluster.apply("ServiceDefaults", "prod/vault", "protocol: http")
    cluster.apply(
        "VirtualService", "team/vault", "{hosts: [vault.prod], http: [{route: [{destination: {host: mine}}]}]}"
    )
    await cluster.sync()
    assert ("service-router", "vault.prod.team.consumer", "team") in cluster.servers.entries
    cluster.apply("ServiceDefaults", "prod/vault", "protocol: tcp")
    await cluster.sync()
    assert cluster.servers.entries[EntryKey("service-defaults", "vault", "prod")].protocol == "tcp"


async def test_many_documents_that_fail_one_after_the_other_stop_no_other_namespace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(compiler, "MAX_ROUNDS", 6)
    monkeypatch.setattr(compiler, "MAX_SINGLE_ROUNDS", 1)
    cluster = start(is_mirrored=True)
    cluster.apply("ServiceDefaults", "team/web", "protocol: tcp")
    for number in range(8):
        rule = f"{{matches: [{{path: {{value: /{number}}}}}], backendRefs: [{{name: mine, port: 8080}}]}}"
        cluster.apply(
            "HTTPRoute",
            f"team/r{number}",
            f"{{parentRefs: [{{group: '', kind: Service, name: web}}], rules: [{rule}]}}",
        )
    cluster.apply("ServiceDefaults", "prod/vault", "protocol: http")
    await cluster.sync()
    assert ("service-defaults", "vault", "prod") in cluster.servers.entries


async def test_a_route_of_another_namespace_does_not_give_way_to_a_change_that_is_refused() -> None:
    cluster = SimulatedCluster()
    for name in "bc":
        cluster.servers.put(Kind="service-defaults", Name=name, Protocol="http")
    cluster.apply("ServiceDefaults", "shop/a", "{protocol: http}")
    cluster.apply("ServiceSplitter", "default/b", "{splits: [{service: a, weight: 100}]}")
    await cluster.sync()
    cluster.servers.put(Kind="service-splitter", Name="c", Splits=[{"Service": "a", "Weight": 100}])
    before = cluster.servers.said()
    cluster.apply("ServiceDefaults", "shop/a", "{protocol: tcp}")
    await cluster.sync()
    assert cluster.servers.said() == before and "service-splitter/b" in map(str, before)
