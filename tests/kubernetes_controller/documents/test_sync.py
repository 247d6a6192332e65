"""The writes and deletions that reconcile entries with documents."""

from __future__ import annotations

from typing import Any, cast

import msgspec
import pytest
import yaml

from kubernetes_controller.client.api import KubernetesApi
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Resource, Service, ServiceSpec
from kubernetes_controller.documents.cluster_names import ClusterNames
from kubernetes_controller.documents.owners import Owners
from kubernetes_controller.documents.translation import ClusterState, translate_cluster
from kubernetes_controller.documents.watches import synced_status
from kubernetes_controller.gateways.destinations import Destinations
from kubernetes_controller.namespaces import NamespaceMap
from kubernetes_controller.pods.identities import OwnerLookup
from kubernetes_controller.services.mesh_services import MeshServices
from mesh.documents.compiler import compile_entries
from mesh.documents.document import Reference
from mesh.documents.names import Names, Place, Subset, Unresolved
from mesh.documents.recorded_names import RecordingNames
from mesh.documents.state import (
    MADE_IN,
    MADE_OF,
    ORIGIN,
    State,
    StoredDocument,
    Submission,
    SubmissionProblem,
    Takeover,
)
from mesh.documents.translation import SourceDocument, read_reference, translate, translate_all
from mesh.entries.plan import Change, key_of
from model.parsers.config_entry_input import parse_entry
from tests.mesh.documents.fake_cluster import Written

RESOLVER = "apiVersion: consul.hashicorp.com/v1alpha1\nkind: ServiceResolver\nmetadata: {name: web}\nspec: {%s}\n"
DEFAULTS = "apiVersion: consul.hashicorp.com/v1alpha1\nkind: ServiceDefaults\nmetadata: {name: web}\nspec: {%s}\n"
NOBODY = MeshServices()
ROUTER = "apiVersion: consul.hashicorp.com/v1alpha1\nkind: ServiceRouter\nmetadata: {name: web}\nspec: {routes: %s}\n"
DEFAULTS_HTTP = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
WEB = Reference("consul.hashicorp.com", "ServiceRouter", "default", "web")
POLICY = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: %s}
spec:
  selector: {matchLabels: {app: web}}
  action: %s
  rules: [{from: [{source: {principals: [td/ns/default/sa/%s]}}]}]
"""


HERE = "kubernetes/here"


def cluster_names(
    services: Informer[Service], entries: Any, owner_of: OwnerLookup, meshed: MeshServices, destinations: Any = None
) -> ClusterNames:
    owners = Owners(NamespaceMap(), services.get, owner_of)
    return ClusterNames(services, entries, owners, meshed, NamespaceMap(), destinations)


def submission(text: str, names: Names | None = None, migrated: frozenset[Reference] = frozenset()) -> Submission:
    """The controller's submission when these are the only documents."""
    written = [SourceDocument(one, RecordingNames(names or Names())) for one in filter(None, yaml.safe_load_all(text))]
    translate_all(written)
    documents = {
        reference: StoredDocument(one.value, one.names.results)
        for one in written
        if (reference := read_reference(one.value)) is not None and isinstance(one.names, RecordingNames)
    }
    return Submission(HERE, documents=documents, prune=True, partly=True, takeover=Takeover.NEVER, migrated=migrated)


def judged(
    text: str, *present: dict[str, Any], migrated: frozenset[Reference] = frozenset()
) -> tuple[list[Change], list[SubmissionProblem]]:
    """What the servers do where an earlier release has left some entries."""
    entries = [parse_entry(one) for one in present]
    state = State({}, {}, {key_of(one): one for one in entries})
    outcome = compile_entries(state, submission(text, migrated=migrated))
    return [*outcome.changes], [*outcome.problems]


def resolver(**fields: Any) -> dict[str, Any]:
    return {"Kind": "service-resolver", "Name": "web", **fields}


def test_a_document_makes_an_entry_once() -> None:
    cluster = Written()
    (change,) = cluster.submit(submission(RESOLVER % "connectTimeout: 5s")).changes
    assert change.after is not None
    assert change.after.meta == {ORIGIN: "kubernetes", MADE_IN: "here", MADE_OF: "ServiceResolver default/web"}
    again = cluster.submit(submission(RESOLVER % "connectTimeout: 5s"))
    assert not (again.changes or again.problems or again.documents or again.records)


def test_an_entry_is_deleted_with_its_document_and_others_stay() -> None:
    ours = resolver(Meta={ORIGIN: "kubernetes", MADE_IN: "here", MADE_OF: "ServiceResolver default/web"})
    wanted, _ = judged("", ours, {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    assert [(one.key, one.after) for one in wanted] == [(("service-resolver", "web", ""), None)]


def test_entries_of_other_kubernetes_clusters_and_of_consul_k8s_stay() -> None:
    there = resolver(Meta={ORIGIN: "kubernetes", MADE_IN: "there", MADE_OF: "ServiceResolver default/web"})
    assert judged("", there, {**resolver(Meta={ORIGIN: "kubernetes"}), "Name": "api"}) == ([], [])
    wanted, problems = judged(RESOLVER % "defaultSubset: v1, subsets: {v1: {}}", {**there, "DefaultSubset": ""})
    assert [one.key for one in wanted] == [("service-resolver", "web", "")] and not problems, "they add up"
    router = ROUTER % "[{destination: {service: api}}]"
    there = {"Kind": "service-router", "Name": "web", "Meta": there["Meta"], "Routes": []}
    wanted, problems = judged(router, there, DEFAULTS_HTTP)
    assert not wanted and "already exists" in problems[0].reason


def test_a_deletion_applies_even_if_another_document_is_rejected() -> None:
    """The second one names a JWT provider that does not exist."""
    intentions = (
        "apiVersion: consul.hashicorp.com/v1alpha1\nkind: ServiceIntentions\n"
        "metadata: {name: %s}\nspec: {destination: {name: web}, sources: [%s]}\n"
    )
    first = intentions % ("web", "{name: tp, action: allow}, {name: shop, action: allow}")
    second = intentions % (
        "web-new",
        "{name: tp, permissions: [{action: allow, http: {pathPrefix: /api}, jwt: {providers: [{name: missing}]}}]}",
    )
    cluster = Written(default_allow=False)
    cluster.put(**DEFAULTS_HTTP)
    told = cluster.submit(submission(f"{first}---\n{second}")).problems
    assert [(str(one.document and one.document[1]), one.refused) for one in told] == [
        ("ServiceIntentions default/web-new", True)
    ]
    assert cluster.may("shop")
    outcome = cluster.submit(submission(second))
    assert not cluster.may("shop") and ("service-intentions", "web", "") not in cluster.entries
    assert "service-intentions/web, which is refused: " in outcome.problems[0].reason
    assert cluster.submit(submission(second)).problems == outcome.problems, "it is told as long as it is there"
    cluster.submit(submission(""))
    assert not cluster.documents and not cluster.records


def test_documents_are_merged_with_manually_written_ones() -> None:
    cluster = Written()
    cluster.submit(submission(POLICY % ("here", "ALLOW", "shop")))
    cluster.write(POLICY % ("files", "ALLOW", "cart"))
    assert [cluster.may(one) for one in ("shop", "cart", "stranger")] == [True, True, False]
    cluster.write(POLICY % ("files", "DENY", "shop"))
    assert [cluster.may(one) for one in ("shop", "cart", "stranger")] == [False, False, False]
    cluster.submit(submission(""))
    assert [cluster.may(one) for one in ("shop", "cart", "stranger")] == [False, True, True]


def test_stored_services_that_are_parts_of_another_keep_their_meaning() -> None:
    """Releases before 0.7 stored them. With defaults of its own, a part would speak TCP, and no route fit it."""

    class EarlierNames(Names):
        def part(self, namespace: str, name: str) -> Subset | None:
            return Subset("web", {"version": name}) if name != "web" else None

        def inside(self, namespace: str) -> list[str]:
            return ["web", "web-canary", "web-stable"]

    names = EarlierNames()
    parts = "---\n".join(
        f"apiVersion: v1\nkind: Service\nmetadata: {{name: web-{one}}}\n" for one in ("stable", "canary")
    )
    strict = "apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata: {name: default}\n"
    route = """
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{group: "", kind: Service, name: web}]
  rules: [{backendRefs: [{name: web-stable, port: 80, weight: 9}, {name: web-canary, port: 80, weight: 1}]}]
"""
    for order in (1, -1):
        texts = [f"{strict}spec: {{mtls: {{mode: STRICT}}}}\n", route][::order]
        cluster = Written()
        for count in (1, 2):
            outcome = cluster.submit(submission("---\n".join((parts, *texts[:count])), names))
            assert not outcome.problems
        defaults = {name: entry for (kind, name, _), entry in cluster.entries.items() if kind == "service-defaults"}
        assert {name: (one.protocol, one.mutual_tls_mode) for name, one in defaults.items()} == {
            "web": ("http", "strict")
        }
        assert [one.weight for one in cluster.entries["service-splitter", "web", ""].splits] == [90, 10]


def test_only_a_services_own_namespace_can_configure_it() -> None:
    documents = list(yaml.safe_load_all(f"{RESOLVER % ''}---\n{(DEFAULTS % '').replace('web', 'free')}"))
    owners = Owners(NamespaceMap(), lambda key: None, lambda service, namespace: "shop" if service == "web" else "")
    found = owners.find_foreign_documents(translate(documents).entries)
    assert {position: one.reason for position, one in found.items()} == {
        0: "is about the service 'web', which belongs to the namespace 'shop'"
    }


def test_foreign_routes_are_rejected_for_a_service_without_its_own_pods() -> None:
    services = Informer(cast(KubernetesApi, None), "", Service)
    for namespace, since in (("evil", "2026-02-01T00:00:00Z"), ("shop", "2026-01-01T00:00:00Z")):
        about = Metadata("web-v2", namespace, creation_timestamp=since)
        services._store(about.key, Service(about, ServiceSpec(selector={"app": "web", "version": "v2"})))
    text = """
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r, namespace: %s}
spec: {parentRefs: [{group: "", kind: Service, name: web-v2}], rules: [{backendRefs: [{name: %s}]}]}
"""
    documents = list(
        yaml.safe_load_all("---".join((text % ("evil", "thief"), text % ("shop", "web"), text % ("l", "a"))))
    )
    entries = translate(documents).entries
    owners = Owners(NamespaceMap(), services.get, home="l")
    assert not owners.find_foreign_documents(entries)
    found = owners.with_documented_services(entries).find_foreign_documents(entries)
    assert {one.document.namespace: one.reason for one in found.values()} == {
        "evil": "is about the service 'web-v2', which belongs to the namespace 'shop'"
    }


def test_an_entry_stays_while_its_document_is_invalid() -> None:
    ours = resolver(Meta={ORIGIN: "kubernetes", MADE_IN: "here", MADE_OF: "ServiceResolver default/web"})
    wanted, _ = judged(RESOLVER % "connectTimeout: soon", ours)
    assert wanted == []
    cluster = Written()
    cluster.submit(submission(RESOLVER % "connectTimeout: 5s"))
    before = cluster.said()
    told = cluster.submit(submission(RESOLVER % "connectTimeout: soon")).problems
    assert cluster.said() == before and told[0].refused


def test_a_foreign_entry_is_taken_over_only_on_request_and_if_equal() -> None:
    def router(to: str) -> dict[str, Any]:
        return {"Kind": "service-router", "Name": "web", "Routes": [{"Destination": {"Service": to}}]}

    text = ROUTER % "[{destination: {service: api}}]"
    api = {**DEFAULTS_HTTP, "Name": "api"}
    wanted, problems = judged(text, router("db"), DEFAULTS_HTTP, api)
    assert not wanted and problems[0].refused and "already exists" in problems[0].reason
    wanted, problems = judged(text, router("db"), DEFAULTS_HTTP, api, migrated=frozenset({WEB}))
    assert not wanted and "has different content" in problems[0].reason
    wanted, problems = judged(text, router("api"), DEFAULTS_HTTP, api, migrated=frozenset({WEB}))
    assert not problems and wanted[0].after is not None and wanted[0].after.meta[ORIGIN] == "kubernetes"


def test_a_document_sets_only_its_part_of_a_shared_entry() -> None:
    text = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec: {hosts: [web], http: [{route: [{destination: {host: web}}]}]}
"""
    there = {"Kind": "service-defaults", "Name": "web", "MaxInboundConnections": 5}
    wanted, _ = judged(text, there)
    entry = next(one.after for one in wanted if one.key[0] == "service-defaults")
    assert entry is not None and (entry.protocol, entry.max_inbound_connections, entry.meta) == ("http", 5, None)


@pytest.mark.parametrize("kind", ["AuthorizationPolicy", "RequestAuthentication", "PeerAuthentication"])
def test_a_policy_that_selects_no_service_is_reported(kind: str) -> None:
    services = Informer(cast(KubernetesApi, None), "", Service)
    about = Metadata("web", "default")
    services._store(about.key, Service(about, ServiceSpec(selector={"app": "web"})))
    names = cluster_names(services, {}, lambda service, by: "", NOBODY)
    text = (
        f"apiVersion: security.istio.io/v1\nkind: {kind}\nmetadata: {{name: a}}\n"
        "spec: {selector: {matchLabels: %s}}\n"
    )
    found = [
        [one.reason for one in Written().submit(submission(text % labels, names)).problems if "selector" in one.field]
        for labels in ("{app: web}", "{app: web, version: v2}")
    ]
    assert found == [[], ["has no effect: no Pod in the mesh has all of these labels"]]


@pytest.mark.parametrize("conditions", ["x", 1, ["x"], [{"type": "Synced", "status": []}]])
def test_a_status_written_by_others_is_rewritten(conditions: Any) -> None:
    status = synced_status(Resource(Metadata("web"), status={"conditions": conditions}), False, "")
    assert status is not None and status["conditions"][0]["status"] == "True"
    assert synced_status(Resource(Metadata("web"), status=status), False, "") is None


def test_a_status_shows_when_the_current_version_was_synced() -> None:
    first = synced_status(Resource(Metadata("web", generation=1)), False, "")
    assert first is not None
    early = "2026-01-01T00:00:00Z"
    first["conditions"][0]["lastTransitionTime"] = first["lastSyncedTime"] = early
    assert synced_status(Resource(Metadata("web", generation=1), status=first), False, "") is None
    changed = synced_status(Resource(Metadata("web", generation=2), status=first), False, "")
    assert changed is not None and changed["lastSyncedTime"] > early
    assert changed["conditions"][0]["lastTransitionTime"] == early, "it was synced before, too"
    refused = synced_status(Resource(Metadata("web", generation=3), status=changed), True, "no")
    assert refused is not None and "lastSyncedTime" not in refused
    assert refused["conditions"][0]["lastTransitionTime"] > early


def test_a_status_is_written_once_where_definitions_keep_no_generation() -> None:
    old = synced_status(Resource(Metadata("web", generation=1)), False, "")
    assert old is not None
    del old["conditions"][0]["observedGeneration"]
    document = Resource(Metadata("web", generation=2), status=old)
    assert synced_status(document, False, "") is not None
    assert synced_status(document, False, "", observed=2) is None


class _InTheMesh:
    def resolve(self, namespace: str, name: str, port: int | None) -> Place:
        return Place(name, port="" if port == 80 else f"p{port}")


def test_a_port_gets_the_protocol_of_its_routes() -> None:
    text = """
apiVersion: gateway.networking.k8s.io/v1
kind: %s
metadata: {name: r%s, namespace: shop}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: db, port: %s}]}]}
"""
    said = {"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"}
    names = cluster_names(
        Informer(cast(KubernetesApi, None), "", Service),
        {("service-defaults", "db", ""): parse_entry(said)},
        lambda service, by: "",
        NOBODY,
        cast(Destinations, _InTheMesh()),
    )
    routes = (("HTTPRoute", 1), ("GRPCRoute", 2), ("TCPRoute", 3), ("HTTPRoute", 80))
    made = translate([yaml.safe_load(text % (kind, port, port)) for kind, port in routes], names)
    entries = {one.key: one.entry for one in made.entries}
    assert {one.name: one.protocol for one in entries["service-defaults", "db", ""].ports} == {
        "p1": "http",
        "p2": "grpc",
        "p3": "tcp",
    }
    assert entries["service-defaults", "db", ""].protocol == ""
    assert [one.code for one in made.problems] == ["UnsupportedProtocol"], "its default port is said to speak TCP"
    assert entries["http-route", "shop.r1", ""].rules[0].services[0].port == "p1"


def test_a_route_keeps_working_beside_a_foreign_non_http_service() -> None:
    """Gateways accept no route that leads to such a service."""
    text = """
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: {name: open, namespace: other}
spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}], to: [{group: "", kind: Service}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{name: edge}]
  rules: [{backendRefs: [{name: own, port: 80}, {name: theirs, namespace: other, port: 80}]}]
"""
    known = {
        ("service-defaults", "theirs", ""): parse_entry(
            {"Kind": "service-defaults", "Name": "theirs", "Protocol": "http"}
        )
    }
    services = Informer(cast(KubernetesApi, None), "", Service)
    found = {}
    for present in ({}, known):
        names = cluster_names(services, present, lambda service, by: "", NOBODY, cast(Destinations, _InTheMesh()))
        made = translate(list(yaml.safe_load_all(text)), names)
        entries = {one.key: one.entry for one in made.entries}
        assert (
            entries["service-defaults", "own", ""].protocol == "http"
            and ("service-defaults", "theirs", "") not in entries
        )
        (rule,) = entries["http-route", "shop.web", ""].rules
        found[len(present)] = [one.name for one in rule.services], [one.code for one in made.problems]
    assert found == {0: (["own", ""], ["UnsupportedProtocol"]), 1: (["own", "theirs"], [])}


def test_istio_gateways_report_that_nothing_runs_them() -> None:
    text = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: bookinfo-gateway}
spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]}
"""
    assert [("is not run" in one.reason, one.refused) for one in judged(text)[1]] == [(True, False)]


SHARED_ROUTE = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec: {listeners: [{name: a, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: older, namespace: shop, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: own, port: 80, weight: 3}, {name: own, port: 81}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: a-newer, namespace: shop, creationTimestamp: "2026-02-01T00:00:00Z"}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: own, port: 82}, {name: gone, port: 1}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: z, namespace: shop, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {parentRefs: [{group: "", kind: Service, name: own}], rules: [{backendRefs: [{name: first, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: a, namespace: shop, creationTimestamp: "2026-02-01T00:00:00Z"}
spec: {parentRefs: [{group: "", kind: Service, name: own}], rules: [{backendRefs: [{name: second, port: 80}]}]}
"""


class _SomeGone(_InTheMesh):
    def resolve(self, namespace: str, name: str, port: int | None) -> Place:
        if name == "gone":
            raise Unresolved("BackendNotFound", "does not exist")
        return super().resolve(namespace, name, port)


def test_servers_translate_documents_as_the_controller_does() -> None:
    services = Informer(cast(KubernetesApi, None), "", Service)
    names = cluster_names(services, {}, lambda service, by: "", NOBODY, cast(Destinations, _SomeGone()))
    documents = list(yaml.safe_load_all(SHARED_ROUTE))
    here = translate(documents, names)
    cluster = Written()
    outcome = cluster.submit(submission(SHARED_ROUTE, names))
    assert [(one.field, one.reason, one.code) for one in outcome.problems] == [
        (one.field, one.reason, one.code) for one in here.problems
    ]
    assert [one.code for one in outcome.problems] == ["BackendNotFound"]
    found = {
        key: msgspec.structs.replace(entry, meta=None, create_index=0, modify_index=0)
        for key, entry in cluster.entries.items()
    }
    assert found == {one.key: msgspec.structs.replace(one.entry, meta=None) for one in here.entries}
    assert found["service-splitter", "own", ""].splits[0].service == "first", "the older route counts"


def test_a_service_that_fails_over_has_its_address_before_its_last_pod_ends() -> None:
    services = Informer(cast(KubernetesApi, None), "", Service)
    services._store(("default", "web"), Service(Metadata("web", "default"), ServiceSpec(cluster_ip="10.96.0.9")))
    meshed = MeshServices()
    proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
    meshed.update(("default", "web"), {("n", "web"): {"Service": proxy, "Check": {"Status": "passing"}}})
    for spec, expected in (("", {}), ("failover: {'*': {targets: [{peer: west}]}}", {"web": "10.96.0.9"})):
        resource = msgspec.convert(
            yaml.safe_load((RESOLVER % spec).replace("web}", "web, namespace: default}")), Resource
        )
        resource = msgspec.structs.replace(resource, spec={"connectTimeout": "1s", **resource.spec})
        assert translate_cluster(ClusterState(services, meshed, NamespaceMap()), [resource]).addresses == expected
