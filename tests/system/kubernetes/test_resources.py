"""Kubernetes admits Pods with a proxy under quotas and LimitRanges, and gives them the class that they had."""

import json
import subprocess

import pytest

from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR
from tests.system.kubernetes.installation import manifests, rolled_out

pytestmark = [pytest.mark.xdist_group("resources"), pytest.mark.timeout(900)]

NAMESPACES = """
{apiVersion: v1, kind: Namespace, metadata: {name: quota, labels: {istio-injection: enabled}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: ranges, labels: {istio-injection: enabled}}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: team, namespace: quota}
spec: {hard: {requests.cpu: 4, requests.memory: 8Gi, limits.cpu: 8, limits.memory: 16Gi}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: team, namespace: ranges}
spec:
  limits:
    - type: Container
      min: {cpu: 120m, memory: 64Mi}
      max: {cpu: 800m, memory: 200Mi}
      maxLimitRequestRatio: {cpu: 3, memory: 1500m}
"""
BURSTABLE = {"requests": {"cpu": "150m", "memory": "100Mi"}, "limits": {"cpu": "200m", "memory": "120Mi"}}
GUARANTEED = {"limits": BURSTABLE["limits"]}


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    with ControlPlane(tmp_path_factory.mktemp("kubernetes"), {"lictor": [LICTOR]}) as plane:
        plane.apply(NAMESPACES)
        security = "-node-redirect", "-node-selinux-type=spc_t", "-node-apparmor=false"
        plane.apply(manifests("-servers=1", "-controllers=1", "-replace=istio", *security))
        rolled_out(plane, "deployment", "lictor-controller", "lictor")
        plane.until(lambda: admitted(plane, "ranges", BURSTABLE), "the webhook responds")
        yield plane


def admitted(kubernetes, namespace, own, whole=None, **annotations):
    """Return a Pod as the API server would store it, or None if it is refused."""
    metadata = {"name": "web", "annotations": {f"sidecar.istio.io/{key}": text for key, text in annotations.items()}}
    spec = {"containers": [{"name": "web", "image": "app", "resources": own}], "resources": whole}
    pod = json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    output = kubernetes.kubectl("create", "-n", namespace, "--dry-run=server", "-ojson", "-f-", text=pod, check=False)
    print(output[-500:])
    return json.JSONDecoder().raw_decode(output)[0] if output.startswith("{") else None


@pytest.mark.parametrize(
    ("namespace", "own", "whole", "annotations", "qos"),
    [
        ("quota", BURSTABLE, None, {}, "Burstable"),
        ("quota", BURSTABLE, None, {"proxyCPU": "3", "proxyMemoryLimit": "100Mi"}, "Burstable"),
        ("quota", GUARANTEED, None, {}, "Guaranteed"),
        ("quota", {}, GUARANTEED, {}, "Guaranteed"),
        ("quota", BURSTABLE, BURSTABLE, {}, "Burstable"),
        ("ranges", BURSTABLE, None, {}, "Burstable"),
        ("ranges", BURSTABLE, None, {"proxyCPULimit": "700m"}, "Burstable"),
        ("ranges", GUARANTEED, None, {}, "Guaranteed"),
        ("ranges", {}, None, {}, "Burstable"),  # Only the range's defaults would make it Guaranteed.
    ],
)
def test_a_pod_is_admitted_with_its_proxy_and_keeps_its_class(kubernetes, namespace, own, whole, annotations, qos):
    pod = admitted(kubernetes, namespace, own, whole, **annotations)
    assert pod["status"]["qosClass"] == qos
    assert "lictor-proxy" in [item["name"] for item in pod["spec"]["initContainers"]]


def test_the_check_reads_the_autoscalers_of_a_cluster(kubernetes):
    kubernetes.kubectl("create", "deployment", "web", "--image=app", "--replicas=0", "-n", "quota")
    kubernetes.kubectl("autoscale", "deployment", "web", "--max=2", "-n", "quota")
    with kubernetes.inside():
        words = [LICTOR, "migrate", "check", f"-kubeconfig={kubernetes.kubeconfig}"]
        output = subprocess.run(words, capture_output=True, text=True, check=False).stdout
    assert "Deployment quota/web: the autoscaler web counts the cpu" in output and "not be checked" not in output
