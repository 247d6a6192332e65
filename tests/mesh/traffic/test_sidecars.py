"""Suggested Sidecars, as the proxies that they select understand them."""

from typing import Any

import pytest

from mesh.documents.names import Names
from mesh.documents.translation import translate
from mesh.naming import service_label
from mesh.policies.selection import select, workload_of
from mesh.snapshot.calls.callers import home_of
from mesh.snapshot.egress.scope import EgressFilter, effective_egress
from mesh.traffic.access import AccessRules
from mesh.traffic.dry_run import apply_dry_run
from mesh.traffic.sidecars import SidecarAdvisor
from mesh.traffic.verdicts import SuggestedSidecar, TrafficDryRun
from model.structs.catalog import ConnectProxyConfig, NodeService, ServiceRef
from model.structs.config_entries import MeshConfigEntry
from model.structs.traffic import TrafficPair


class Mirrored(Names):
    in_kubernetes = True

    def namespace(self, namespace: str) -> str:
        return namespace

    def service(self, namespace: str, name: str) -> str:
        return service_label(name, namespace)


def proxy(name: str, namespace: str = "", mode: str = "transparent", **meta: str) -> NodeService:
    config = ConnectProxyConfig(destination_service_name=name, mode=mode)
    return NodeService(kind="connect-proxy", service=f"{name}-proxy", namespace=namespace, proxy=config, meta=meta)


def pod(name: str, home: str, **meta: str) -> NodeService:
    return proxy(name, home, **{"k8s-namespace": home, "app": name, **meta})


def listed(service: str, name: str, home: str) -> NodeService:
    meta = {"k8s-namespace": home, "k8s-service-name": name}
    return NodeService(service=service, namespace=home if service == name else "", meta=meta)


def call(destination: str, source: str = "web", **fields: Any) -> TrafficPair:
    return TrafficPair(source=source, destination=destination, requests=1, **fields)


def suggest(instances: list[NodeService], pairs: list[TrafficPair], *entries: Any, reports: bool = True) -> Any:
    """Return the suggestion for the first instance."""
    stored = apply_dry_run(AccessRules({}, True, True), TrafficDryRun(write=list(entries)), "").entries
    service = instances[0].destination
    return next(SidecarAdvisor(stored, instances).suggest([service], pairs, {service: 60} if reports else {}), None)


def scope_of(instance: NodeService, suggestion: SuggestedSidecar, names: Names | None = None) -> EgressFilter:
    translation = translate([suggestion.document], names)
    assert not translation.problems
    (policy,) = select([item.entry for item in translation.entries], workload_of(instance))
    is_own = (instance.namespace or "default").__eq__
    return EgressFilter(effective_egress([policy]), is_own, home_of(instance).__eq__, MeshConfigEntry())


def test_a_host_keeps_what_it_has_called_and_what_leads_there() -> None:
    external = {"Host": "*.a.test", "Ports": [{"Number": 443, "Protocol": "tls", "Resolution": "none"}]}
    entries = (
        {"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "api"}},
        {"Kind": "service-splitter", "Name": "api", "Splits": [{"Weight": 100, "Service": "api-v2"}]},
        {"Kind": "service-defaults", "Name": "web", "UpstreamConfig": {"Routers": {"books": "books.consumer"}}},
        {"Kind": "service-router", "Name": "books.consumer", "Routes": [{"Destination": {"Service": "api-v2"}}]},
        {"Kind": "service-resolver", "Name": "unused", "Redirect": {"Service": "db"}},
        {"Kind": "terminating-gateway", "Name": "x", "Services": [{"Name": "x", "External": external}]},
    )
    pairs = [call("api-v2"), call("db", destination_namespace="data"), call("far", destination_peer="east")]
    pairs += [call("db", source_peer="east"), call("db", source_datacenter="dc2"), call("db", "api")]
    scope = scope_of(proxy("web"), suggest([proxy("web")], pairs, *entries))
    kept = {ServiceRef(name) for name in ("old", "api", "api-v2", "books", "far")} | {ServiceRef("db", "data")}
    others = {ServiceRef("db"), ServiceRef("unused"), ServiceRef("api", "data")}
    assert {item for item in kept | others if scope.includes_service(item.namespace, item.name)} == kept
    assert scope.includes_host("default", "*.a.test") and scope.passes_through


def test_a_pod_keeps_its_outbound_policy_and_the_services_without_proxies() -> None:
    web = pod("web", "shop", **{"pod-uid": "1", "k8s-main-service": "true"})
    instances = [web, pod("web-admin", "shop", app="web", **{"pod-uid": "1"}), listed("api", "api", "data")]
    instances.append(listed("services.kubernetes", "kubernetes", "default"))
    pairs = [call("api", source_namespace="shop", destination_namespace="data"), call("db", source_namespace="shop")]
    closed = {"Selector": {"AllNamespaces": True}, "Egress": {"OutboundPolicy": "registry-only"}}
    suggestion = suggest(instances, pairs, {"Kind": "workload-policy", "Name": "closed", **closed})
    assert "*/api.data.svc.cluster.local" in suggestion.document["spec"]["egress"][0]["hosts"]
    scope = scope_of(web, suggestion, Mirrored())
    assert scope.includes_service("data", "api") and scope.includes_service("", "db")
    assert not scope.includes_service("shop", "api")
    assert scope.is_registry_only and scope.includes_host("default", "kubernetes.default.svc.cluster.local")


def test_a_service_that_is_only_called_keeps_nothing() -> None:
    db = proxy("db", mode="")
    assert suggest([db], [call("db")]) is None
    suggestion = suggest([db], [call("db")], {"Kind": "proxy-defaults", "Name": "global", "Mode": "transparent"})
    assert not scope_of(db, suggestion).includes_service("", "web")


@pytest.mark.parametrize(
    ("instances", "pairs", "entries", "reason"),
    [
        ([proxy("web")], [call("db", "api")], [], "No call"),
        ([proxy("web")], [call("DB")], [], "cannot name DB"),
        ([proxy("web", "shop")], [call("db", source_namespace="shop")], [], "cannot select hosts"),
        ([pod("web", "a"), pod("b", "a", app="web")], [call("db", source_namespace="a")], [], "None of the labels"),
        (
            [proxy("web")],
            [call("db")],
            [{"Kind": "workload-policy", "Name": "e", "Egress": {"Hosts": ["./*"]}}],
            "already",
        ),
    ],
)
def test_what_cannot_be_narrowed_safely_gets_no_document(instances: Any, pairs: Any, entries: Any, reason: str) -> None:
    suggestion = suggest(instances, pairs, *entries)
    assert suggestion.document is None and reason in suggestion.reason


def test_a_service_with_a_silent_proxy_gets_no_document() -> None:
    assert suggest([proxy("web")], [call("db")], reports=False).document is None
