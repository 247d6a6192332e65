"""Pods with Istio's annotation for gRPC without a proxy, beside one with Envoy, in an installation that replaces it."""

import json
import shlex
from pathlib import Path

import pytest

from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR
from tests.system.kubernetes.installation import manifests, pod_of, rolled_out
from tests.system.mesh.proxyless.programs import PYTHON

pytestmark = [
    pytest.mark.timeout(900),
]
PROGRAM = shlex.join(PYTHON)
POLICY = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: api, namespace: shop}
spec:
  selector: {matchLabels: {app: api}}
  rules:
    - from: [{source: {principals: [cluster.local/ns/front/sa/web]}}]
      to: [{operation: {paths: [/test.Echo/Name], ports: ["9000"]}}]
"""


def deploy(kubernetes, namespace, name, is_native, *ports):
    """The program listens at port 9000. Without `ports`, the Pod has no Service."""
    about, labels = {"name": name, "namespace": namespace}, {"app": name}
    annotations = {"inject.istio.io/templates": "grpc-agent"} if is_native else {}
    pod = {"serviceAccountName": name, "containers": [{"name": "app", "image": "app", "args": [name]}]}
    template = {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}
    kubernetes.kubectl("create", "serviceaccount", name, "-n", namespace)
    if ports:
        spec = {"selector": labels, "ports": ports}
        kubernetes.apply(json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": about, "spec": spec}))
    spec = {"selector": {"matchLabels": labels}, "template": template}
    kubernetes.apply(json.dumps({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": about, "spec": spec}))


def test_pods_without_proxies_call_and_are_called_as_policies_allow(tmp_path):
    def expect(source, target, result, method="Name"):
        words = "exec", "-n", "front", f"deployment/{source}", "-c", "app", "--", "sh", "-c"

        def has_result():
            output = kubernetes.kubectl(*words, f"echo {target} /test.Echo/{method} | {PROGRAM}", check=False)
            assert any(line.startswith(result) for line in output.splitlines()), output
            return True

        kubernetes.until(has_result, f"{source} gets {result} from {target}", 120)

    images = {"lictor": [LICTOR], "app": ["bash", "-c", f'exec {PROGRAM} "$0" 0.0.0.0:9000 <> <(:)']}
    with ControlPlane(tmp_path, images) as kubernetes:
        kubernetes.apply((Path(__file__).parent / "workloads/definitions.yaml").read_text())
        kubernetes.apply(manifests("-image=lictor", "-servers=1", "-controllers=1", "-replace=istio"))
        rolled_out(kubernetes, "deployment", "lictor-controller", "lictor")
        for namespace in ("shop", "front"):
            kubernetes.kubectl("create", "namespace", namespace)
            kubernetes.kubectl("label", "namespace", namespace, "istio-injection=enabled")
        port = {"name": "grpc", "port": 7070, "targetPort": 9000}
        deploy(kubernetes, "shop", "api", True, {"name": "http", "port": 80, "targetPort": 8080}, port)
        deploy(kubernetes, "front", "web", True)
        deploy(kubernetes, "front", "cart", False, port)
        for namespace, name in (("shop", "api"), ("front", "web"), ("front", "cart")):
            rolled_out(kubernetes, "deployment", name, namespace)
        pod = kubernetes.get("pod", pod_of(kubernetes, "api", "shop"), "-n", "shop")
        assert [item["name"] for item in pod["spec"]["initContainers"]] == ["lictor-proxy", "lictor-wait"]
        native = "xds:///api.shop.svc.cluster.local:7070"
        address = f"{kubernetes.get('service', 'api', '-n', 'shop')['spec']['clusterIP']}:7070"

        expect("web", native, "0 api")
        expect("web", "xds:///cart:7070", "0 cart")
        expect("cart", address, "0 api")
        expect("web", f"{pod['status']['podIP']}:9000", "14 ")

        kubernetes.apply(POLICY)
        expect("web", native, "7 ", "Admin")
        expect("web", native, "0 api")
        expect("cart", address, "7 ")
