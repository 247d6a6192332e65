"""Istio's documents select Pods by the labels that Istio's injector would have added."""

import pytest

from mesh.policies.selection import Workload, select
from mesh.services.labels import DEFAULTS, WORKLOAD, metadata_key
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

NAME, REVISION = "service.istio.io/canonical-name", "service.istio.io/canonical-revision"
COMMON_NAME, COMMON_VERSION = "app.kubernetes.io/name", "app.kubernetes.io/version"
WEB = f"selector: {{matchLabels: {{{NAME}: web}}}}"


@pytest.fixture
def cluster():
    cluster = SimulatedCluster(is_mirrored=True)
    for path in ("shop/web", "shop/cart"):
        cluster.add_service(path)
        cluster.add_pod(path)
    return cluster


def count_policies(cluster, labels):
    """Return how many generated policies select a Pod of the Deployment `store`."""
    meta = {"k8s-namespace": "shop", WORKLOAD: "store", **{metadata_key(key): value for key, value in labels.items()}}
    policies = [entry for key, entry in cluster.servers.entries.items() if key[0] == "workload-policy"]
    return len(select(policies, Workload("web", "shop", meta)))


# The order of the labels is that of Istio's reference, "Istio Standard Metrics" and "Resource Labels".
@pytest.mark.parametrize(
    ("selector", "labels", "is_selected"),
    [
        ({NAME: "web"}, {"app": "web"}, True),
        ({NAME: "web"}, {NAME: "web", COMMON_NAME: "web", "app": "web"}, True),
        ({NAME: "web"}, {COMMON_NAME: "web", "app": "other"}, True),
        ({NAME: "web"}, {COMMON_NAME: "other", "app": "web"}, False),
        ({NAME: "web"}, {NAME: "other", "app": "web"}, False),
        ({NAME: "store"}, {}, True),
        ({NAME: "store"}, {"app": "web"}, False),
        ({NAME: "web", "app": "other"}, {"app": "web"}, False),
        ({NAME: "web", "app": "other"}, {COMMON_NAME: "web", "app": "other"}, True),
        ({NAME: "web", REVISION: "v1"}, {"app": "web", "version": "v1"}, True),
        ({REVISION: "v1"}, {COMMON_VERSION: "v2", "version": "v1"}, False),
        ({REVISION: "latest"}, {}, True),
        ({REVISION: "latest"}, {"version": "v1"}, False),
        ({"security.istio.io/tlsMode": "istio"}, {DEFAULTS: "istio"}, True),
        ({"security.istio.io/tlsMode": "disabled"}, {DEFAULTS: "istio"}, False),
    ],
)
@pytest.mark.parametrize("kind", ["AuthorizationPolicy", "networking.istio.io/Sidecar"])
async def test_a_pod_is_selected_once_by_the_label_that_it_would_have(cluster, kind, selector, labels, is_selected):
    spec = {"workloadSelector": {"labels": selector}} if "Sidecar" in kind else {"selector": {"matchLabels": selector}}
    cluster.apply(kind, "shop/a", spec)
    await cluster.sync()
    assert count_policies(cluster, labels) == is_selected


async def test_a_stored_policy_that_denies_applies_at_once(cluster):
    cluster.apply(
        "AuthorizationPolicy",
        "shop/a",
        f"{{{WEB}, action: DENY, rules: [{{to: [{{operation: {{methods: [POST]}}}}]}}]}}",
    )
    await cluster.sync()
    await cluster.return_to_earlier_release()
    assert [cluster.may("shop/cart", "shop/web", request) for request in ("GET /", "POST /")] == [True, False]
    assert cluster.may("shop/web", "shop/cart", "POST /")


async def test_a_stored_policy_that_allows_waits_until_it_is_changed(cluster):
    cluster.add_pod("shop/web", **{NAME: "web"})
    cluster.apply("AuthorizationPolicy", "shop/nothing", "{}")
    cluster.apply("AuthorizationPolicy", "shop/a", f"{{{WEB}, rules: [{{}}]}}")
    await cluster.sync()
    await cluster.return_to_earlier_release()
    assert not cluster.may("shop/cart", "shop/web") and cluster.may("shop/cart", "shop/web/web")
    assert "as before lictor 0.9" in cluster.events["shop/a"]
    cluster.apply("AuthorizationPolicy", "shop/a", f"{{{WEB}, action: ALLOW, rules: [{{}}]}}")
    await cluster.sync()
    assert cluster.may("shop/cart", "shop/web")


async def test_a_subset_with_an_added_label_is_reported(cluster):
    subsets = f"subsets: [{{name: v1, labels: {{{REVISION}: v1}}}}]"
    cluster.apply("networking.istio.io/DestinationRule", "shop/a", f"{{host: web, {subsets}}}")
    await cluster.sync()
    assert "lictor does not add that label" in cluster.events["shop/a"]
