"""A Pod that has copied some of an injection gets a whole one."""

import copy

import pytest

from kubernetes_controller.annotation_names import INJECT, STATUS
from kubernetes_controller.client.objects import Metadata
from kubernetes_controller.pods.injection import admit
from tests.kubernetes_controller.pods.samples import INJECTION, pod

NAMESPACE = Metadata()


def running():
    asked = pod(connect_inject="true", transparent_proxy="true")
    asked["spec"]["containers"][0]["livenessProbe"] = {"tcpSocket": {"port": 8080}}
    return asked, admit(asked, INJECTION, NAMESPACE)[0]


def names(document, field):
    return [item["name"] for item in document["spec"][field]]


def test_a_whole_injection_stays_as_it_is():
    assert admit(running()[1], INJECTION, NAMESPACE)[0] is None


def test_a_template_with_the_marks_of_a_running_pod_gets_a_proxy():
    asked, injected = running()
    assert admit({**asked, "metadata": injected["metadata"]}, INJECTION, NAMESPACE)[0] == injected


@pytest.mark.parametrize("missing", ["lictor-proxy", "lictor-redirect"])
def test_a_copy_that_lacks_a_container_is_injected_again_with_its_own_probes(missing):
    _, injected = running()
    copied = copy.deepcopy(injected)
    copied["spec"]["initContainers"] = [item for item in copied["spec"]["initContainers"] if item["name"] != missing]
    again = admit(copied, INJECTION, NAMESPACE)[0]
    assert names(again, "initContainers") == names(injected, "initContainers")
    assert again["metadata"] == injected["metadata"]
    assert again == injected or missing == "lictor-redirect"  # Only that container knew the port of the TCP probe.


def test_a_copy_by_kubectl_debug_has_everything_once():
    _, injected = running()
    again, warnings = admit({"metadata": {"name": "copy"}, "spec": injected["spec"]}, INJECTION, NAMESPACE)
    assert names(again, "initContainers") == ["lictor-proxy", "lictor-wait", "first"]
    assert names(again, "volumes") == names(injected, "volumes")
    (container,) = again["spec"]["containers"]
    assert container["livenessProbe"] == {"tcpSocket": {"port": 8080}}
    assert "readinessProbe" not in container and "readinessProbe of web" in warnings[0]


def test_a_copy_that_wants_no_proxy_does_not_claim_one():
    asked, injected = running()
    injected["metadata"]["annotations"][INJECT] = "false"
    result = admit({**asked, "metadata": injected["metadata"]}, INJECTION, NAMESPACE)[0]
    assert STATUS not in result["metadata"]["annotations"] and result["spec"] == asked["spec"]


def test_a_pod_of_consul_k8s_is_left_alone():
    theirs = pod(connect_inject="true", connect_inject_status="injected")
    theirs["spec"]["containers"].append({"name": "consul-dataplane"})
    assert admit(theirs, INJECTION, NAMESPACE)[0] is None
