"""The controller translates only the documents that a change concerns, with the result of translating all.

`LICTOR_CHANGE_SEEDS=100` runs more random series.
"""

import os
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from kubernetes_controller.client.objects import Metadata, Namespace
from kubernetes_controller.documents import cluster_names, incremental, sync
from kubernetes_controller.documents.incremental import IncrementalTranslator
from kubernetes_controller.documents.translation import translate_cluster
from kubernetes_controller.gateways.objects import CONTROLLER
from kubernetes_controller.namespaces import STEPS
from kubernetes_controller.pods import workloads
from mesh.documents.names import Names
from mesh.documents.recorded_names import RecordingNames
from mesh.documents.translation import SourceDocument, translate_all
from model.names import EntryKey
from tests.kubernetes_controller.documents.hostile_documents import PROD, draw_documents
from tests.kubernetes_controller.documents.random_documents import SERVICES, random_document, random_entry
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.support.sampling import sample_size

SEEDS = sample_size(int(os.environ.get("LICTOR_CHANGE_SEEDS", "4")))
CHANGES = 30
NAMESPACES = ["prod", "prod", "team"]
NAMES = [*SERVICES, "web", "vault", "db", "mine"]


def route(host: str, target: str = "") -> dict[str, Any]:
    return {"hosts": [host], "http": [{"route": [{"destination": {"host": target or host}}]}]}


def policy(service: str, caller: str) -> dict[str, Any]:
    source = {"principals": [f"cluster.local/ns/default/sa/{caller}"]}
    return {"selector": {"matchLabels": {"app": service}}, "rules": [{"from": [{"source": source}]}]}


def document(kind: str, name: str, spec: Any) -> dict[str, Any]:
    group = "security" if kind == "AuthorizationPolicy" else "networking"
    return {"apiVersion": f"{group}.istio.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


@pytest.fixture
def compared(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compare each translation of the controller with one of all documents."""
    translate, passes = IncrementalTranslator.translate, []

    def record_pass(translator: IncrementalTranslator, values: Any, names: Names) -> Any:
        documents, entries = translate(translator, values, names)
        assert len(translator._last.documents) <= len(values)
        passes.append((list(values), names, list(documents), entries))
        return documents, entries

    def translate_cluster_twice(cluster: Any, resources: Any, translators: Any) -> Any:
        passes.clear()
        with monkeypatch.context() as patch:
            patch.setattr(IncrementalTranslator, "translate", record_pass)
            found = translate_cluster(cluster, resources, translators)
        for values, names, documents, entries in passes:
            written = [SourceDocument(value, RecordingNames(names)) for value in values]
            assert entries == translate_all(written, ignores_conflicts=True).entries
            assert [(x.value, x.results) for x in documents] == [(x.value, x.names.results) for x in written]
        whole = translate_cluster(cluster, resources)
        for field in ("foreign", "addresses", "namespaces", "effective", "routes", "needs"):
            assert getattr(found, field) == getattr(whole, field), field
        assert [item.results for item in found.documents] == [item.results for item in whole.documents]
        assert found.subjects >= whole.subjects  # A look-up that was only checked may cause one sync too many.
        return found

    monkeypatch.setattr(sync, "translate_cluster", translate_cluster_twice)


def change_cluster(random: Random, cluster: SimulatedCluster) -> None:
    """Change a Service, a Pod, a namespace or a manual entry."""
    namespace = random.choice(NAMESPACES)
    path = f"{namespace}/{random.choice(NAMES)}"
    ports = [{"name": "web", "port": 8080, "appProtocol": random.choice(("http", "tcp", "grpc"))}]
    alias = {"type": "ExternalName", "externalName": random.choice(("s1.prod.svc.cluster.local", "api.example.com"))}
    labels = {"istio.io/use-waypoint": random.choice(("none", "edge"))}
    changes: list[Callable[[], object]] = [
        lambda: cluster.add_service(path, *random.sample((8080, 9090), random.randint(1, 2))),
        lambda: cluster.add_service(path, ports=ports, clusterIP="10.96.0.1"),
        lambda: cluster.add_service(path, selector={"version": "v1"}),
        lambda: cluster.add_service(path, selector={}, **alias),
        lambda: cluster.delete_service(path),
        lambda: cluster.join_mesh(path),
        lambda: cluster.add_pod(path, random.choice(("", *SERVICES[:4])), version=random.choice(("v1", "v2"))),
        lambda: cluster.namespaces.set_step(namespace, random.choice(("", *STEPS))),
        lambda: setattr(cluster, "namespace_objects", [Namespace(Metadata(namespace, labels=labels))]),
        lambda: setattr(cluster, "trusted", random.choice(([], [namespace]))),
        lambda: cluster.servers.put(**random_entry(random)),
    ]
    random.choice(changes)()


def draw_document(random: Random) -> tuple[str, str, Any]:
    """Return a kind, a path and a spec."""
    if (chance := random.random()) < 0.2:
        kind, name, spec = random.choice(PROD)
        return kind, f"prod/{name}", spec
    if chance < 0.4:
        return draw_documents(random, 1)[0]
    group, kind, path, spec = random_document(random, NAMESPACES)
    return f"{group}/{kind}", path, spec


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.long
@pytest.mark.usefixtures("compared")
async def test_random_changes_give_what_translating_all_gives(seed: int) -> None:
    random, applied = Random(seed), dict[str, str]()
    cluster = SimulatedCluster(is_mirrored=bool(seed % 2), has_gateways=True)
    cluster.servers.has_namespaces = True
    cluster.replaced += ["istio", "linkerd"] * (seed % 3 == 0)
    cluster.apply("GatewayClass", "/ours", {"controllerName": CONTROLLER})
    for path in random.sample([f"{namespace}/{name}" for namespace in ("prod", "team") for name in NAMES], 24):
        cluster.add_service(path)
        cluster.add_pod(path, version="v1")
        cluster.join_mesh(path)
    for step in range(CHANGES):
        for _ in range(random.choice((1, 1, 2, 3)) if step else 15):
            if (chance := random.random()) < 0.3:
                change_cluster(random, cluster)
            elif chance < 0.45 and applied:
                path = random.choice(sorted(applied))
                cluster.delete(applied.pop(path), path)
            else:
                kind, path, spec = draw_document(random)
                cluster.apply(kind, path, spec)
                applied[path] = kind.rpartition("/")[2]
        await cluster.sync()
        entries = cluster.servers.said()
        await cluster.sync()
        assert cluster.servers.said() == entries, "a draft was used again although it was outdated"


@pytest.fixture
def translated(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names of the documents that the controller has translated."""
    names: list[str] = []

    def translate(documents: Any, ignores_conflicts: bool) -> Any:
        names.extend(item.value["metadata"]["name"] for item in documents)
        return translate_all(documents, ignores_conflicts=ignores_conflicts)

    monkeypatch.setattr(incremental, "translate_all", translate)
    return names


async def start(names: Any = "abcd") -> SimulatedCluster:
    cluster = SimulatedCluster()
    for name in names:
        cluster.add_service(f"default/{name}")
        cluster.add_pod(f"default/{name}")
        cluster.apply("VirtualService", f"default/{name}", route(name))
        cluster.apply("AuthorizationPolicy", f"default/to-{name}", policy(name, f"caller-of-{name}"))
    await cluster.sync()
    return cluster


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda cluster: None, set()),
        (lambda cluster: cluster.apply("VirtualService", "default/a", route("a", "b")), {"a", "to-a", "b", "to-b"}),
        (lambda cluster: cluster.delete("VirtualService", "default/c"), {"to-c"}),
        (lambda cluster: cluster.add_service("default/other"), set()),
        (lambda cluster: cluster.add_pod("default/new", "caller-of-d"), {"d", "to-d"}),
    ],
)
async def test_a_change_translates_the_documents_of_its_services(
    translated: list[str], change: Any, expected: set[str]
) -> None:
    cluster = await start()
    translated.clear()
    change(cluster)
    await cluster.sync()
    assert set(translated) == expected


async def test_a_route_of_a_gateway_is_translated_without_its_other_routes(translated: list[str]) -> None:
    cluster = SimulatedCluster(has_gateways=True)
    cluster.apply("GatewayClass", "/ours", {"controllerName": CONTROLLER})
    cluster.apply(
        "Gateway", "default/edge", "{gatewayClassName: ours, listeners: [{name: a, port: 80, protocol: HTTP}]}"
    )
    spec = "{parentRefs: [{name: edge}], hostnames: [%s.test], rules: [{backendRefs: [{name: %s, port: 8080}]}]}"
    for name in "bcd":
        cluster.add_service(f"default/{name}")
        cluster.join_mesh(f"default/{name}")
        cluster.apply("HTTPRoute", f"default/{name}", spec % (name, name))
    await cluster.sync()
    translated.clear()
    cluster.apply("HTTPRoute", "default/b", spec % ("other", "b"))
    await cluster.sync()
    assert set(translated) == {"edge", "b"}


async def test_a_draft_serves_again_after_its_submission_unless_that_has_changed_a_protocol(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, calls = await start(), []
    monkeypatch.setattr(sync, "translate_cluster", lambda *given: calls.append(given) or translate_cluster(*given))
    cluster.apply("AuthorizationPolicy", "default/to-a", policy("a", "b"))
    await cluster.sync()
    assert len(calls) == 1
    cluster.apply("ServiceDefaults", "default/a", {"protocol": "grpc"})
    await cluster.sync()
    assert calls[-1][0].entries[EntryKey("service-defaults", "a")].protocol == "grpc"


async def test_a_look_up_does_not_visit_all_services_of_its_namespace(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, visits = await start([f"s{number}" for number in range(30)]), []
    for owner, name in ((cluster_names.LabelSelector, "matches"), (workloads, "_matches_account")):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given, call=original: visits.append(given) or call(*given))
    await cluster.sync()
    assert 0 < len(visits) < 10 * 30


def test_true_is_not_taken_for_one() -> None:
    translator = IncrementalTranslator()
    for attempts, count in ((1, 2), (True, 0)):
        spec = route("a")
        spec["http"][0]["retries"] = {"attempts": attempts}
        assert len(translator.translate([document("VirtualService", "a", spec)], Names())[1]) == count


def test_another_order_of_the_same_documents_is_a_change() -> None:
    translator = IncrementalTranslator()
    values = [document("VirtualService", name, route("a", name)) for name in "bc"]
    for ordered in (values, values[::-1]):
        assert translator.translate(ordered, Names()) == IncrementalTranslator().translate(ordered, Names())


class ChangingNames(Names):
    """A cluster that changes while it is read: the first answers are given, and may be exceptions."""

    def __init__(self, *answers: Any) -> None:
        self._answers = list(answers)

    def is_applied(self) -> bool:
        return True

    def service(self, namespace: str, name: str) -> str:
        answer = self._answers.pop(0) if self._answers else name
        if isinstance(answer, Exception):
            raise answer
        return answer


@pytest.mark.parametrize("first_answer", ["former", RuntimeError("dictionary changed size during iteration")])
def test_a_translation_during_a_change_of_the_cluster_is_not_kept(first_answer: Any) -> None:
    translator, values = IncrementalTranslator(), [document("VirtualService", "a", route("a"))]
    expected = IncrementalTranslator().translate(values, ChangingNames())
    assert translator.translate(values, ChangingNames(first_answer)) != expected
    assert translator.translate(values, ChangingNames()) == expected
