"""Which peers may call which instances."""

import pytest

from mesh.exports import consuming_peers
from mesh.peer_targets import PeerTarget, calling_peers, find_peer_target
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ExportedService, ExportedServicesConfigEntry, ServiceConsumer
from model.structs.routing import (
    ServiceResolverConfigEntry,
    ServiceResolverFailover,
    ServiceResolverRedirect,
    ServiceSplit,
    ServiceSplitterConfigEntry,
)

WEB = ServiceRef("web")


def exports(*lines):
    services = [
        ExportedService(namespace=namespace, name=name, consumers=[ServiceConsumer(peer=peer)])
        for namespace, name, peer in lines
    ]
    return ExportedServicesConfigEntry(name="default", services=services)


def test_only_the_most_specific_lines_count():
    entry = exports(("shop", "db", "a"), ("*", "*", "b"), ("shop", "*", "c"), ("shop", "db", "d"))
    services = ServiceRef("db", "shop"), ServiceRef("web", "shop"), ServiceRef("db"), ServiceRef("consul")
    assert [consuming_peers(entry, service) for service in services] == [{"a", "d"}, {"c"}, {"b"}, set()]


def test_a_redirect_exports_neither_another_namespace_nor_the_servers():
    entry = exports(("", "web", "a"), ("", "web", "b"), ("shop", "db", "b"))
    targets = ServiceRef("db"), ServiceRef("db", "shop"), ServiceRef("consul")
    assert [calling_peers(entry, WEB, PeerTarget(service)) for service in targets] == [{"a", "b"}, {"b"}, set()]


@pytest.mark.parametrize(
    "settings",
    [
        {"redirect": ServiceResolverRedirect(service="db", peer="west")},
        {"failover": {"*": ServiceResolverFailover(service="db")}},
    ],
)
def test_calls_neither_leave_the_cluster_nor_fail_over_to_another_service(settings):
    entries = {("service-resolver", "web", ""): ServiceResolverConfigEntry(name="web", **settings)}
    assert find_peer_target(WEB, lambda *key: entries.get(key), "dc1") == PeerTarget(WEB)


@pytest.mark.parametrize(
    ("weights", "service", "shares"),
    [({"web": 10, "db": 90}, "web", [10]), ({"web": 0, "db": 100}, "db", [100]), ({"a": 50, "b": 50}, "web", [100])],
)
def test_a_splitter_leads_to_another_service_only_if_that_gets_all_calls(weights, service, shares):
    splits = [ServiceSplit(service=name, weight=weight) for name, weight in weights.items()]
    entries = {("service-splitter", "web", ""): ServiceSplitterConfigEntry(name="web", splits=splits)}
    target = find_peer_target(WEB, lambda *key: entries.get(key), "dc1")
    assert (target.service.name, [share.weight for share in target.shares]) == (service, shares)


def test_a_share_in_another_datacenter_does_not_export_the_service_of_the_other_share():
    splits = [ServiceSplit(service=name, weight=50) for name in ("far", "db")]
    entries = {
        ("service-splitter", "web", ""): ServiceSplitterConfigEntry(name="web", splits=splits),
        ("service-resolver", "far", ""): ServiceResolverConfigEntry(
            name="far", redirect=ServiceResolverRedirect(datacenter="dc2")
        ),
    }
    assert find_peer_target(WEB, lambda *key: entries.get(key), "dc1").service == WEB
