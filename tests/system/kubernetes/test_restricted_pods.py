"""docs/restricted-pods.md is typed as it stands, on a control plane that enforces the Pod Security Standards."""

import contextlib
import json
import sys
from http.client import HTTPException

import pytest

from tests.support.kubernetes.app import APP, ask
from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR
from tests.support.terminal import Terminal, code_blocks, type_until_seen
from tests.support.tools import need_program
from tests.system.kubernetes.installation import pod_of, rolled_out

pytestmark = [
    pytest.mark.xdist_group("restricted-pods"),
    pytest.mark.timeout(900),
]

GREETING = "hello from the application"


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    """A cluster at the end of the guide."""
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    for program in ("curl", "kubectl"):
        need_program(program)
    images = {
        "lictor": [LICTOR],
        "app": [sys.executable, str(APP), "8080", GREETING],
    }
    with ControlPlane(tmp_path_factory.mktemp("kubernetes"), images) as plane:
        with plane.inside(), contextlib.closing(Terminal(tmp_path_factory.mktemp("desk"), own_network=False)) as desk:
            desk.type(f"image=lictor app=app; export KUBECONFIG={plane.kubeconfig}")
            install, deploy, call = code_blocks("docs/restricted-pods.md", "sh")
            desk.type(install)
            desk.type(deploy)
            type_until_seen(desk, call, GREETING, seconds=300)
        yield plane


def call(kubernetes, source, target):
    """Return the response to a call from a Pod, or without a source from a node."""
    address = kubernetes.get("service", target, "-n", "store")["spec"]["clusterIP"]
    with kubernetes.inside(source and pod_of(kubernetes, source, "store"), "store"):
        try:
            return ask(80, host=address)
        except (OSError, HTTPException):
            return "closed"


def test_restricted_pods_with_either_kind_of_proxy_get_only_allowed_calls(kubernetes):
    assert "violates PodSecurity" in kubernetes.kubectl("run", "root", "--image=app", "-n", "store", check=False)
    pods = kubernetes.get("pods", "-n", "store")
    assert [pod["spec"]["initContainers"][1]["name"] for pod in pods] == ["lictor-join", "lictor-proxy"]
    for name in ("shop", "web"):
        with kubernetes.inside(pod_of(kubernetes, name, "store"), "store"):
            kubernetes.until(lambda: ask(8080), "the application listens")
    assert [call(kubernetes, *way) for way in (("web", "shop"), ("", "shop"), ("", "web"))] == ["closed"] * 3


def test_without_a_redirector_calls_continue_and_a_new_pod_waits_and_says_why(kubernetes):
    def select_nodes(selector):
        patch = json.dumps({"spec": {"template": {"spec": {"nodeSelector": selector}}}})
        kubernetes.kubectl("patch", "daemonset", "lictor-redirector", "-n", "lictor", "-p", patch)

    select_nodes({"no": "node"})
    kubernetes.until(lambda: "redirector" not in kubernetes.kubectl("get", "pods", "-n", "lictor"), "they are gone")
    kubernetes.kubectl("scale", "deployment", "shop", "--replicas=2", "-n", "store")
    (pod,) = kubernetes.until(
        lambda: kubernetes.get("pods", "-n", "store", "--field-selector=status.phase=Pending"), "there is a new Pod"
    )
    name = pod["metadata"]["name"]
    events = "get", "events", "-n", "store", f"--field-selector=involvedObject.name={name}"
    kubernetes.until(lambda: "until lictor-redirector on its node" in kubernetes.kubectl(*events), "an event says why")
    kubernetes.until(lambda: "not running on this node" in kubernetes.pod_log(name, "lictor-wait-redirect"), "its log")
    status = kubernetes.get("pod", name, "-n", "store")["status"]
    assert (status["phase"], len(status["initContainerStatuses"])) == ("Pending", 1)
    request = "exec", "-n", "store", "deployment/shop", "-c", "app", "--", "curl", "-sS", "-m", "10", "http://web"
    kubernetes.until(lambda: GREETING in kubernetes.kubectl(*request, check=False), "the running Pod calls web")
    select_nodes(None)
    rolled_out(kubernetes, "deployment", "shop", "store")
