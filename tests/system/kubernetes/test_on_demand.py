"""The part of docs/on-demand.md on Kubernetes is executed verbatim, against a real control plane.

`LICTOR_WAKE_CYCLES=20` adds that many cycles under random load, and with `-s` prints their figures.
"""

import contextlib
import json
import os
import random
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException

import pytest

from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR
from tests.support.terminal import Terminal, code_blocks
from tests.support.tools import need_program
from tests.system.kubernetes.installation import entry, manifests, pod_of, rolled_out

pytestmark = [
    pytest.mark.xdist_group("kubernetes-on-demand"),
    pytest.mark.timeout(900),
]

ANNOTATE, CALL, LINK_KNATIVE, CALL_KNATIVE = code_blocks("docs/on-demand.md", "sh")[4:]
CYCLES = int(os.environ.get("LICTOR_WAKE_CYCLES", "0"))
PREFIX = "consul.hashicorp.com/"
PROGRAM = """
import http.server, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(int(self.path.partition("?wait=")[2] or 0))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"called as {self.headers['Host']}\\n".encode())
    def log_message(self, *details): pass
http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""


def application(name, port_name="http", about=None, **annotations):
    labels = {"app": name}
    container = {"name": "app", "image": "python", "args": ["-c", PROGRAM]}
    container["readinessProbe"] = {"httpGet": {"path": "/ready", "port": 8080}}
    notes = {PREFIX + key.replace("_", "-"): value for key, value in ({"connect_inject": "true"} | annotations).items()}
    pod = {"containers": [container], "terminationGracePeriodSeconds": 1}
    spec = {"selector": {"matchLabels": labels}}
    spec["template"] = {"metadata": {"labels": labels, "annotations": notes}, "spec": pod}
    service = {"selector": labels, "ports": [{"name": port_name, "port": 80, "targetPort": 8080}]}
    documents = [
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, **(about or {})}, "spec": service},
    ]
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": documents})


def add_callee(kubernetes, name, port_name, **annotations):
    notes = {f"lictor.io/{key.replace('_', '-')}": value for key, value in annotations.items()}
    kubernetes.apply(application(name, port_name, {"annotations": notes}))
    allowed = {"destination": {"name": name}, "sources": [{"name": "shop", "action": "allow"}]}
    kubernetes.apply(entry("ServiceIntentions", name, allowed))


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    for program in ("curl", "kubectl"):
        need_program(program)
    images = {"lictor": [LICTOR], "python": [sys.executable]}
    with ControlPlane(tmp_path_factory.mktemp("kubernetes"), images) as plane:
        plane.apply(manifests("-servers=1", "-terminating-gateway=egress", "-gateway-replicas=1"))
        rolled_out(plane, "deployment", "lictor-controller", "lictor")
        plane.apply(application("shop", connect_service_upstreams="hello:5000"))
        route = {"labels": {"serving.knative.dev/route": "hello"}, "annotations": {f"{PREFIX}service-sync": "true"}}
        plane.apply(application("hello", about=route, connect_inject="false"))
        add_callee(plane, "report", "http", wake_timeout="5m")
        add_callee(plane, "archive", "tcp", wake_timeout="5m", idle_after="1s")
        for name in ("shop", "report", "hello"):
            rolled_out(plane, "deployment", name)
        yield plane


@pytest.fixture(scope="module")
def desk(kubernetes, tmp_path_factory):
    with kubernetes.inside():
        terminal = Terminal(tmp_path_factory.mktemp("desk"), own_network=False)
    with contextlib.closing(terminal):
        terminal.type(f"export KUBECONFIG={kubernetes.kubeconfig}")
        yield terminal


def count_calls(kubernetes, name, number=20, path="/"):
    """Make concurrent calls from `shop`, and count their statuses."""
    address = kubernetes.get("service", name)["spec"]["clusterIP"]

    def call(_):
        with contextlib.closing(HTTPConnection(address, timeout=400)) as connection:
            try:
                connection.request("GET", path)
                return connection.getresponse().status
            except (OSError, HTTPException) as error:
                return repr(error)

    with kubernetes.inside(pod_of(kubernetes, "shop")), ThreadPoolExecutor(min(number, 20)) as threads:
        return Counter(threads.map(call, range(number)))


def wait_for_sleep(kubernetes, name):
    kubernetes.kubectl("wait", f"deployment/{name}", "--for=jsonpath={.spec.replicas}=0", "--timeout=280s")


def delete_leader(kubernetes):
    leader = kubernetes.get("lease", "lictor-controller", "-n", "lictor")["spec"]["holderIdentity"]
    kubernetes.kubectl("delete", "pod", leader, "-n", "lictor", "--wait=false")


def test_a_deployment_sleeps_and_a_call_wakes_it(kubernetes, desk):
    desk.type(ANNOTATE)
    kubernetes.until(lambda: not kubernetes.get("pods", "-l", "app=report"), "its Pods are gone")
    assert "called as report" in desk.type(CALL)
    assert count_calls(kubernetes, "report") == {200: 20}


def test_waiting_calls_survive_the_loss_of_the_leading_controller(kubernetes):
    wait_for_sleep(kubernetes, "archive")
    kubernetes.until(lambda: not kubernetes.get("pods", "-l", "app=archive"), "its Pods are gone")
    with ThreadPoolExecutor(1) as thread:
        counts = thread.submit(count_calls, kubernetes, "archive")
        kubernetes.until(lambda: counts.done() or kubernetes.get("pods", "-l", "app=archive"), "it starts")
        delete_leader(kubernetes)
        assert counts.result() == {200: 20}, kubernetes.logs()


def test_a_route_of_knative_is_called_by_its_host_and_may_take_long(kubernetes, desk):
    desk.type(LINK_KNATIVE)
    call = f"{CALL_KNATIVE.strip()} || true"
    kubernetes.until(lambda: "called as hello.default.svc.cluster.local" in desk.type(call), "it responds")
    assert "called as" in desk.type(f"{CALL_KNATIVE.strip()}/?wait=16")


if CYCLES:

    @pytest.mark.timeout(0)
    def test_no_call_fails_under_random_load(kubernetes):
        names = {f"random-{number}": ("http", "tcp")[number % 2] for number in range(min(CYCLES // 5 + 1, 10))}
        for name, protocol in names.items():
            add_callee(kubernetes, name, protocol, wake_timeout="5m", idle_after="1s")

        def play(name):
            counts, chance = Counter(), random.Random(name)
            for _ in range(-(-CYCLES // len(names))):
                wait_for_sleep(kubernetes, name)
                time.sleep(chance.choice((0, 0, 1, 5)))
                counts += count_calls(kubernetes, name, 100)
                if chance.random() < 0.3:  # While it is falling asleep; some calls outlast that.
                    time.sleep(chance.uniform(15, 55))
                    counts += count_calls(kubernetes, name, 5, chance.choice(("/", "/", "/?wait=50")))
                counts["cycles"] += 1
            return counts

        with ThreadPoolExecutor(len(names)) as threads:
            counts = sum(threads.map(play, names), Counter())
        print(dict(counts))
        assert counts.keys() == {200, "cycles"}
