"""Policies whose Pods have no proxy."""

from kubernetes_controller.annotation_names import STATUS
from kubernetes_controller.client.objects import Metadata, Pod, Resource
from kubernetes_controller.other_meshes.coverage import Coverage
from kubernetes_controller.other_meshes.takeover import Replacement

PLAIN = Pod(Metadata("a", "shop", labels={"app": "web"}))
INJECTED = Pod(Metadata("b", "shop", labels={"app": "web"}, annotations={STATUS: "injected"}))


def policy(namespace, **spec):
    return Resource(Metadata("p", namespace), "AuthorizationPolicy", "security.istio.io/v1", spec)


def test_a_policy_has_a_remark_until_its_last_pod_without_a_proxy_is_gone():
    coverage = Coverage(Replacement())
    web = {"selector": {"matchLabels": {"app": "web"}}}
    covering = [policy("shop"), policy("shop", **web), policy("istio-system"), policy("istio-system", **web)]
    assert not coverage.update(None, PLAIN)
    for item in covering:
        [remark] = coverage.describe(item)
        assert "-replace=istio" in remark and "istio-injection=enabled" in remark
    for item in (
        policy("other"),
        policy("shop", selector={"matchLabels": {"app": "db"}}),
        policy("shop", targetRefs=[]),
    ):
        assert not any(coverage.describe(item))
    assert coverage.update(None, INJECTED) and coverage.update(PLAIN, None)
    assert not any(remark for item in covering for remark in coverage.describe(item))


def test_a_pod_that_opts_out_causes_no_remark():
    coverage = Coverage(Replacement())
    coverage.update(None, Pod(Metadata("job", "shop", labels={"sidecar.istio.io/inject": "false"})))
    assert not any(coverage.describe(policy("shop")))
