"""An application written for Istio and Linkerd runs unchanged, twice: the steps of any guide to a mesh, in order."""

import json
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException

import pytest

from tests.support.kubernetes.app import APP
from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR
from tests.system.kubernetes.installation import manifests, rolled_out

pytestmark = [
    pytest.mark.xdist_group("applications"),
    pytest.mark.timeout(900),
]

NAMESPACES = "staging", "prod"
DEPLOYMENTS = {"front": ("front", "v1", "shop-front"), "reviews-v1": ("reviews", "v1", "default")}
DEPLOYMENTS["reviews-v2"] = "reviews", "v2", "shop-reviews"
KINDS = {
    "VirtualService": ("virtualservices", "networking.istio.io/v1"),
    "DestinationRule": ("destinationrules", "networking.istio.io/v1"),
    "EnvoyFilter": ("envoyfilters", "networking.istio.io/v1"),
    "AuthorizationPolicy": ("authorizationpolicies", "security.istio.io/v1"),
    "PeerAuthentication": ("peerauthentications", "security.istio.io/v1"),
    "Server": ("servers", "policy.linkerd.io/v1beta3"),
}
SERVICES = """
{apiVersion: v1, kind: ServiceAccount, metadata: {name: shop-front}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: shop-reviews}}
---
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec: {selector: {app: reviews}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: newest}
spec: {selector: {app.kubernetes.io/version: v2}, ports: [{port: 9090, targetPort: 8081, appProtocol: http}]}
"""
SUBSETS = (
    "subsets: [{name: a, labels: {app.kubernetes.io/version: v1}}, {name: b, labels: {app.kubernetes.io/version: v2}}]"
)


def definition(kind):
    plural, (group, version) = KINDS[kind][0], KINDS[kind][1].split("/")
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    served = {"name": version, "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [served]}
    about = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    return json.dumps({**about, "metadata": {"name": f"{plural}.{group}"}, "spec": spec})


def deployment(namespace, name):
    app, version, account = DEPLOYMENTS[name]
    labels = {"app": app, "app.kubernetes.io/version": version}
    container = {"name": "app", "image": "app", "args": ["8080,8081", f"{namespace} {version}"]}
    container["readinessProbe"] = {"httpGet": {"path": "/", "port": 8080}}
    pod = {"serviceAccountName": account, "containers": [container], "terminationGracePeriodSeconds": 1}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    return json.dumps({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    images = {"lictor": [LICTOR], "app": [sys.executable, str(APP)]}
    with ControlPlane(tmp_path_factory.mktemp("kubernetes"), images) as found:
        found.apply("\n---\n".join(map(definition, KINDS)))
        found.apply(
            manifests("-servers=1", "-controllers=1", "-replace=istio", "-replace=linkerd", "-api-gateway-replicas=1")
        )
        yield found


def write(kubernetes, namespace, kind, spec):
    text = f"{{apiVersion: {KINDS[kind][1]}, kind: {kind}, metadata: {{name: it}}, spec: {{{spec}}}}}"
    kubernetes.kubectl("apply", "-n", namespace, "-f", "-", text=f"---\n{text}")


def caller(kubernetes, namespace, target="", service="reviews", port=80, deployment="front"):
    """Return a function that counts the responses to calls from a Pod, or without a namespace from a node."""
    address = kubernetes.get("service", service, "-n", target or namespace)["spec"]["clusterIP"]
    pods = (one["metadata"] for one in kubernetes.get("pods", "-n", namespace or target))
    pod = next(one["name"] for one in pods if one["name"].startswith(deployment) and "deletionTimestamp" not in one)

    def call(path):
        connection = HTTPConnection(address, port, timeout=20)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else response.status
        except (OSError, HTTPException):
            return "closed"
        finally:
            connection.close()

    def count(number=20, path="/", threads=1):
        with kubernetes.inside(pod if namespace else "", namespace), ThreadPoolExecutor(threads) as pool:
            return Counter(pool.map(call, [path] * number))

    return count


def settles(kubernetes, count, *responses):
    """Wait until calls get exactly these responses."""
    kubernetes.until(lambda: set(count()) == set(responses), f"the responses are {responses}", 60)


def test_labelling_a_namespace_and_restarting_gives_every_pod_a_proxy(kubernetes):
    for namespace in NAMESPACES:
        kubernetes.kubectl("create", "namespace", namespace)
        documents = [SERVICES, *(deployment(namespace, name) for name in DEPLOYMENTS)]
        kubernetes.kubectl("apply", "-n", namespace, "-f", "-", text="---" + "\n---\n".join(documents))
    rolled_out(kubernetes, "deployment", "lictor-controller", "lictor")
    write(kubernetes, "prod", "PeerAuthentication", "mtls: {mode: PERMISSIVE}")

    def condition():
        return kubernetes.get("peerauthentication", "it", "-n", "prod")["status"]["conditions"][0]

    kubernetes.until(lambda: "no proxy" in condition()["message"], "the policy says that it has no effect", 60)
    kubernetes.kubectl("label", "namespace", "prod", "istio-injection=enabled")
    kubernetes.kubectl("annotate", "namespace", "staging", "linkerd.io/inject=enabled")
    for namespace in NAMESPACES:
        kubernetes.kubectl("rollout", "restart", "deployment", "-n", namespace)
    for namespace in NAMESPACES:
        for name in DEPLOYMENTS:
            rolled_out(kubernetes, "deployment", name, namespace)
        pods = [one for one in kubernetes.get("pods", "-n", namespace) if "deletionTimestamp" not in one["metadata"]]
        assert [one["spec"]["initContainers"][1]["name"] for one in pods] == ["lictor-proxy"] * 3
    kubernetes.until(lambda: "message" not in condition(), "the policy has no remark", 60)


def test_calls_stay_in_their_namespace_and_are_allowed_until_a_policy_says_otherwise(kubernetes):
    for namespace in NAMESPACES:
        settles(kubernetes, caller(kubernetes, namespace), f"{namespace} v1", f"{namespace} v2")
        settles(kubernetes, caller(kubernetes, namespace, "", "newest", 9090), f"{namespace} v2 at 8081")
    settles(kubernetes, caller(kubernetes, "staging", "prod"), "prod v1", "prod v2")
    settles(kubernetes, caller(kubernetes, "", "prod"), "prod v1", "prod v2")


def test_a_split_applies_to_one_namespace(kubernetes):
    write(kubernetes, "prod", "DestinationRule", f"host: reviews, {SUBSETS}")
    routes = (
        "{destination: {host: reviews, subset: a}, weight: 90}, {destination: {host: reviews, subset: b}, weight: 10}"
    )
    write(kubernetes, "prod", "VirtualService", f"hosts: [reviews], http: [{{route: [{routes}]}}]")
    prod = caller(kubernetes, "prod")
    kubernetes.until(lambda: prod(40)["prod v1"] > 32, "the split applies", 60)
    counts = prod(300)
    assert counts["prod v1"] + counts["prod v2"] == 300 and 5 < counts["prod v2"] < 65
    assert caller(kubernetes, "staging")(100)["staging v2"] > 25


def test_routes_reach_pods_without_a_proxy_also_while_they_get_one(kubernetes):
    kubernetes.kubectl("create", "namespace", "old")
    kubernetes.kubectl("apply", "-n", "old", "-f", "-", text=f"---{SERVICES}---\n{deployment('old', 'reviews-v1')}")
    rolled_out(kubernetes, "deployment", "reviews-v1", "old")
    old = caller(kubernetes, "prod", "old")
    route = "route: [{destination: {host: reviews}}]"
    fault = "match: [{uri: {prefix: /tea}}], fault: {abort: {httpStatus: 418, percentage: {value: 100}}}"
    write(kubernetes, "old", "VirtualService", f"hosts: [reviews], http: [{{{fault}, {route}}}, {{{route}}}]")
    settles(kubernetes, lambda: old(5, "/tea"), 418)
    assert old() == {"old v1": 20}
    kubernetes.kubectl("label", "namespace", "old", "istio-injection=enabled")
    kubernetes.kubectl("apply", "-n", "old", "-f", "-", text=deployment("old", "reviews-v2"))
    seen = Counter()
    kubernetes.until(lambda: seen.update(old()) or seen["old v2"], "the Pod with a proxy gets calls", 120)
    assert set(seen) == set(old()) == {"old v1", "old v2"}
    kubernetes.kubectl("delete", "-n", "old", "deployments,virtualservices", "--all", "--cascade=foreground")


def test_a_circuit_breaker_limits_transparent_callers(kubernetes):
    staging = caller(kubernetes, "staging")
    assert 503 not in staging(10, "/slow", 10)
    pool = "{tcp: {maxConnections: 1}, http: {http1MaxPendingRequests: 1, maxRequestsPerConnection: 1}}"
    write(kubernetes, "staging", "DestinationRule", f"host: reviews, trafficPolicy: {{connectionPool: {pool}}}")
    kubernetes.until(lambda: staging(10, "/slow", 10)[503] >= 4, "calls are limited", 60)


def test_a_policy_selects_pods_by_labels_and_callers_by_accounts(kubernetes):
    rules = "[{from: [{source: {principals: [cluster.local/ns/prod/sa/shop-front]}}]}]"
    selector = "{matchLabels: {app.kubernetes.io/version: v2}}"
    write(kubernetes, "prod", "AuthorizationPolicy", f"selector: {selector}, rules: {rules}")
    staging = caller(kubernetes, "staging", "prod")
    settles(kubernetes, lambda: staging(100), "prod v1", 403)
    assert "prod v2 at 8081" not in caller(kubernetes, "staging", "prod", "newest", 9090)()
    assert "prod v2 at 8081" not in caller(kubernetes, "", "prod", "newest", 9090)()
    assert caller(kubernetes, "prod", "", "newest", 9090)() == {"prod v2 at 8081": 20}


def test_strict_mutual_tls_closes_a_namespace_to_callers_without_a_proxy(kubernetes):
    write(kubernetes, "prod", "PeerAuthentication", "mtls: {mode: STRICT}")
    settles(kubernetes, caller(kubernetes, "", "prod"), "closed")
    assert set(caller(kubernetes, "prod")()) <= {"prod v1", "prod v2"}
    assert set(caller(kubernetes, "", "staging")()) <= {"staging v1", "staging v2"}


def test_a_server_of_linkerd_closes_only_its_port(kubernetes):
    write(kubernetes, "staging", "Server", "podSelector: {matchLabels: {app: reviews}}, port: 8081")
    newest = caller(kubernetes, "staging", "", "newest", 9090)
    kubernetes.until(lambda: "staging v2 at 8081" not in newest(), "the port is closed", 60)
    assert set(caller(kubernetes, "staging")()) == {"staging v1", "staging v2"}


def test_an_envoy_filter_is_refused_in_its_status_and_by_migrate_check(kubernetes):
    write(kubernetes, "prod", "EnvoyFilter", "configPatches: []")
    kubernetes.until(lambda: kubernetes.get("envoyfilter", "it", "-n", "prod")["status"]["conditions"], "a status", 60)
    words = [LICTOR, "migrate", "check", "-format=json", f"-kubeconfig={kubernetes.kubeconfig}"]
    with kubernetes.inside():
        done = subprocess.run(words, capture_output=True, text=True, check=False)
    report = json.loads(done.stdout)
    assert (done.returncode, report["Kubernetes"]["Workloads"]) == (2, 6)
    linkerds_workloads = "Deployment staging/front and 2 more"  # Their HTTP ports carry less than with Linkerd.
    subjects = {"EnvoyFilter prod/it", linkerds_workloads, "PeerAuthentication prod/it"}  # The last: a header differs.
    assert {finding["Subject"] for finding in report["Findings"]} == subjects
