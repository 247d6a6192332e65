"""The Gateway API's own conformance suite against lictor in a real Kubernetes.

docs/gateway-api-conformance/README.md has the steps, and explains the variables `LICTOR_GATEWAY_…`.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.config.version import VERSION
from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.kubernetes.gateway_api import define, need_gateway_api
from tests.support.process import LICTOR
from tests.support.tools import ROOT, need_program
from tests.system.kubernetes.installation import entry, manifests, rolled_out

REPORTS = ROOT / os.environ.get("LICTOR_GATEWAY_REPORT", "build/gateway-api-conformance")
ONLY = os.environ.get("LICTOR_GATEWAY_TEST", "")
EXPERIMENTAL = os.environ.get("LICTOR_GATEWAY_EXPERIMENTAL", "")
# The suite writes no report without these two.
URL = os.environ.get("LICTOR_GATEWAY_URL", "unpublished")
CONTACT = os.environ.get("LICTOR_GATEWAY_CONTACT", "unpublished")
ECHO_ADVANCED = """
case $1 in
"" | --*) cp "$0/cert.crt" "$0/cert.key" / && exec "$0/server" "$@" ;;
*) exec "$0/client" "$@" ;;
esac
"""
"""Replaces the image: its Pods get only flags, if anything, and the suite runs `client URL` in them."""
MESH_FEATURES = (
    "GRPCRoute",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteParentRefPort",
    "HTTPRouteResponseHeaderModification",
    "Mesh",
    "MeshClusterIPMatching",
    "MeshConsumerRoute",
    "MeshHTTPRouteBackendRequestHeaderModification",
    "MeshHTTPRouteNamedRouteRule",
    "MeshHTTPRouteQueryParamMatching",
    "MeshHTTPRouteRedirectPath",
    "MeshHTTPRouteRedirectPort",
    "MeshHTTPRouteRewritePath",
    "MeshHTTPRouteSchemeRedirect",
)
"""The features supported between services, which no cluster resource declares."""
LABELS = ("consul.hashicorp.com/connect-inject=true", "consul.hashicorp.com/transparent-proxy=true")

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture
def coredns() -> Iterator[str]:
    """A copy of the program, because its Pod mounts a volume over root's home."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        yield shutil.copy(need_program("coredns"), folder)


@pytest.fixture
def kubernetes(coredns: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """Kubernetes with lictor and the Gateway API."""
    images = {
        "lictor": [LICTOR],
        "registry.k8s.io/gateway-api/echo-basic": [str(need_gateway_api("suite") / "echo")],
        "registry.k8s.io/gateway-api/echo-advanced": ["sh", "-c", ECHO_ADVANCED, str(need_gateway_api() / "advanced")],
        "registry.k8s.io/coredns": [coredns],
    }
    with ControlPlane(tmp_path_factory.mktemp("kubernetes"), images) as found:
        found.apply(manifests("-servers=1", "-controllers=1", "-gateways", "-api-gateway-replicas=1"))
        define(found, ROOT / EXPERIMENTAL if EXPERIMENTAL else None)
        rolled_out(found, "statefulset", "lictor-server", "lictor")
        rolled_out(found, "deployment", "lictor-controller", "lictor")
        # The GatewayClass lists the features to test.
        found.kubectl("wait", "--for=condition=accepted", "--timeout=10m", "gatewayclass/lictor")
        yield found


def conform(kubernetes: ControlPlane, folder: Path, mode: str, profiles: str, *more: str) -> None:
    """Run the suite, which must pass; the report goes to the folder that is asked for."""
    words = [
        str(need_gateway_api("suite") / "suite"),
        "-test.v",
        "-test.timeout=55m",
        "-gateway-class=lictor",
        f"-conformance-profiles={profiles}",
        "-organization=lictor",
        "-project=lictor",
        f"-version={VERSION}",
        f"-mode={mode}",
        f"-url={URL}",
        f"-contact={CONTACT}",
        *more,
    ]
    report = f"{'experimental' if EXPERIMENTAL else 'standard'}-{VERSION}-{mode}-report.yaml"
    words += [f"-run-test={ONLY}"] if ONLY else [f"-report-output={REPORTS / report}"]
    REPORTS.mkdir(parents=True, exist_ok=True)
    log = folder / "suite.log"
    with kubernetes.island.inside(), log.open("w") as output:
        environment = {**os.environ, "KUBECONFIG": str(kubernetes.kubeconfig)}
        done = subprocess.run(words, cwd=folder, env=environment, stdout=output, stderr=output, check=False)
    assert done.returncode == 0, describe_failure(
        log.read_text(), kubernetes.pod_log("lictor-controller", "controller")
    )


def describe_failure(suite: str, controller: str) -> str:
    """The last lines of each failed test in the suite's log, and the controller's warnings and errors."""
    output, _, results = suite.partition("\n--- FAIL")
    logs = defaultdict[str, list[str]](list)
    for name, text in re.findall(r"^=== \w+ +(\S*)\n((?:(?!=== ).*\n)*)", f"{output}\n", re.MULTILINE):
        logs[name] += text.splitlines()  # Parallel tests take turns.
    failed = re.findall(r"--- FAIL: (\S+)(.*)", results)
    lines = [line for name, time in failed for line in (f"--- FAIL: {name}{time}", *logs[name][-15:])]
    problems = [line for line in controller.splitlines() if "[INFO]" not in line]  # With their tracebacks.
    return "\n".join(line[:400] for line in (*(lines or suite.splitlines()[-40:]), "--- controller", *problems[-60:]))


def test_gateways_conform(kubernetes: ControlPlane, tmp_path: Path) -> None:
    profiles = "GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP"
    conform(kubernetes, tmp_path, "default", profiles)


def test_the_mesh_conforms(kubernetes: ControlPlane, tmp_path: Path) -> None:
    if not (need_gateway_api() / "advanced").exists():
        pytest.skip("needs Istio's test application, which tests/support/kubernetes/gateway_api/make could not build")
    every = {"name": "*", "namespace": "*"}
    everybody = {"destination": every, "sources": [{**every, "action": "allow"}]}
    kubernetes.kubectl("apply", "-n", "lictor", "-f", "-", text=entry("ServiceIntentions", "everybody", everybody))
    direct = {"transparentProxy": {"dialedDirectly": True}}
    kubernetes.kubectl("apply", "-n", "lictor", "-f", "-", text=entry("ProxyDefaults", "global", direct))
    features = f"-supported-features={','.join(MESH_FEATURES)}"
    labels = f"-namespace-labels={','.join(LABELS)}"
    conform(kubernetes, tmp_path, "mesh", "MESH-HTTP,MESH-GRPC", features, labels)
