"""A real Kubernetes: lictor is installed from the printed manifests, Pods and others call each other, all is removed.

One control plane for all of these tests, which are steps of one story: they run in their order.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from kubernetes_controller.services.memberships import JOIN_TIMEOUT, OVERLAP
from kubernetes_controller.webhook import generate_authority
from tests.support.kubernetes.app import APP, ask
from tests.support.kubernetes.containers import DYING
from tests.support.kubernetes.control_plane import HOST, PORT, ControlPlane
from tests.support.kubernetes.gateway_api import define
from tests.support.kubernetes.kubelet import NODES
from tests.support.netns import enter_named
from tests.support.process import LICTOR
from tests.support.runner.retries import report_retry
from tests.support.tools import need_program
from tests.system.kubernetes.installation import VM, condition, entry, manifests, pod_of, rolled_out

pytestmark = [pytest.mark.xdist_group("kubernetes"), pytest.mark.timeout(900)]

AWAY = float(os.environ.get("LICTOR_API_AWAY", "5"))
"""Seconds without an API server."""
LEGACY = {"name": "legacy", "action": "allow"}
VALUES = ["-servers=1", "-controllers=2", "-sync", "-show-in=default", "-gateways", "-proxies=both"]
VALUES += ["-api-gateway-replicas=1"]


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """Kubernetes with lictor, as the manifests install it."""
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    images = {"lictor": [LICTOR], "app": [sys.executable, str(APP)]}
    with ControlPlane(tmp_path_factory.mktemp("kubernetes"), images) as found:
        yield found


def workload(
    name: str, text: str, version: str = "1", count: int = 1, admin: int = 0, proxy: str = "pod", **annotations: str
) -> str:
    """A Deployment with its service account and Service; several versions of a name are one Service.

    `admin` is a second port of the Service, which leads to the Pod's port 8081. `proxy`: the Pod's own, or its node's.
    """
    notes = {"consul.hashicorp.com/connect-inject": "true", "lictor.io/proxy": proxy}
    notes |= {f"consul.hashicorp.com/{key.replace('_', '-')}": value for key, value in annotations.items()}
    container = {
        "name": "app",
        "image": "app",
        "args": ["8080,8081" if admin else "8080", text],
        "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": {"httpGet": {"path": "/", "port": "http"}},
    }
    ports: list[dict[str, Any]] = [{"name": "main", "port": 80, "targetPort": "http"}]  # The name implies no protocol.
    if admin:
        ports.append({"name": "admin", "port": admin, "targetPort": 8081})
    labels = {"app": name, "version": version}
    documents: list[dict[str, Any]] = [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}},
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name},
            "spec": {"selector": {"app": name}, "ports": ports},
        },
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": f"{name}-{version}"},
            "spec": {
                "replicas": count,
                "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels, "annotations": notes},
                    "spec": {"serviceAccountName": name, "containers": [container]},
                },
            },
        },
    ]
    return "\n---\n".join(map(json.dumps, documents))


def nodes_replaced(kubernetes: ControlPlane) -> None:
    """Wait until each node has a proxy of the newest revision."""

    def done() -> bool:
        found = kubernetes.get("daemonset", "lictor-node", "-n", "lictor")
        status = found["status"]
        counts = [status.get(key, 0) for key in ("numberAvailable", "updatedNumberScheduled", "desiredNumberScheduled")]
        return counts == [len(NODES)] * 3 and status.get("observedGeneration") == found["metadata"]["generation"]

    kubernetes.until(done, "all nodes have their proxies")


def test_the_printed_manifests_install_everything(kubernetes: ControlPlane) -> None:
    kubernetes.apply(manifests(*VALUES))
    rolled_out(kubernetes, "statefulset", "lictor-server", "lictor")
    rolled_out(kubernetes, "deployment", "lictor-controller", "lictor")
    nodes_replaced(kubernetes)
    unchanged = kubernetes.apply(manifests(*VALUES)).splitlines()
    assert all(line.endswith(("unchanged", "configured")) for line in unchanged)


def test_kubectl_explains_documents(kubernetes: ControlPlane) -> None:
    found = kubernetes.kubectl("explain", "serviceintentions.spec.sources.permissions")
    assert "action" in found and "Conditions on an HTTP request" in found
    assert "<string>" in kubernetes.kubectl("explain", "servicedefaults.spec.protocol")


def test_pods_call_each_other_through_the_mesh(kubernetes: ControlPlane) -> None:
    """`web` has a proxy in its Pod, `shop` has that of its node."""
    allowed = {"destination": {"name": "web"}, "sources": [{"name": "shop", "action": "allow"}, LEGACY]}
    kubernetes.apply(entry("ServiceIntentions", "web", allowed))
    kubernetes.apply(workload("web", "hello from web"))
    kubernetes.apply(workload("shop", "shop", proxy="node", connect_service_upstreams="web:5000"))
    rolled_out(kubernetes, "deployment", "web-1")
    rolled_out(kubernetes, "deployment", "shop-1")
    with kubernetes.inside(pod_of(kubernetes, "shop")):
        assert kubernetes.until(lambda: ask(5000), "shop reaches web") == "hello from web"


JOB = """
apiVersion: v1
kind: ServiceAccount
metadata: {name: batch}
---
apiVersion: batch/v1
kind: Job
metadata: {name: batch}
spec:
  template:
    metadata: {annotations: {consul.hashicorp.com/connect-inject: "true"}}
    spec:
      serviceAccountName: batch
      restartPolicy: OnFailure
      containers: [{name: job, image: curl, command: [curl, --silent, --fail, "http://web"]}]
"""


def test_a_job_without_a_service_is_in_the_mesh_and_completes(kubernetes: ControlPlane) -> None:
    need_program("curl")
    sources = [{"name": name, "action": "allow"} for name in ("batch", "shop")]
    kubernetes.apply(entry("ServiceIntentions", "web", {"destination": {"name": "web"}, "sources": [*sources, LEGACY]}))
    kubernetes.apply(JOB)
    kubernetes.until(lambda: kubernetes.get("job", "batch")["status"]["succeeded"], "it completes")
    assert kubernetes.pod_log("batch", "job") == "hello from web"
    kubernetes.kubectl("delete", "job", "batch", "--wait=false")


def secret(kubernetes: ControlPlane, name: str, key: str) -> str:
    data = kubernetes.get("secret", name, "-n", "lictor")["data"][key]
    return base64.b64decode(data).decode()


ALONE = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
"""A command prefix: everything that the command starts ends with it."""


def test_hosts_and_pods_call_each_other(kubernetes: ControlPlane, tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_text(secret(kubernetes, "lictor", "ca.crt"))
    token = secret(kubernetes, "lictor", "token")
    server = kubernetes.get("pod", "lictor-server-0", "-n", "lictor")["status"]["podIP"]
    upstreams = [{"destination_name": name, "local_bind_port": port} for name, port in (("web", 5000), ("shop", 5001))]
    sidecar = {"proxy": {"upstreams": upstreams}}
    settings = {
        "data_dir": str(tmp_path / "data"),
        "bind_addr": VM,
        "ports": {"http": 8500, "grpc": 8502},
        "retry_join": [server],
        "encrypt": secret(kubernetes, "lictor", "gossip"),
        "tls": {"defaults": {"ca_file": str(tmp_path / "ca.pem"), "verify_outgoing": True}},
        "auto_encrypt": {"tls": True},
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"agent": token, "default": token}},
        "services": [{"name": "legacy", "port": 8080, "connect": {"sidecar_service": sidecar}}],
    }
    (tmp_path / "agent.json").write_text(json.dumps(settings))
    allowed = {"destination": {"name": "legacy"}, "sources": [{"name": "shop", "action": "allow"}]}
    kubernetes.apply(entry("ServiceIntentions", "legacy", allowed))
    kubernetes.apply(workload("shop", "shop", proxy="node", connect_service_upstreams="web:5000,legacy:5001"))
    rolled_out(kubernetes, "deployment", "shop-1")
    commands = (
        [LICTOR, "agent", f"-config-file={tmp_path}/agent.json"],
        [sys.executable, str(APP), "8080", "hello from a host"],
        [LICTOR, "connect", "envoy", "-sidecar-for=legacy"],
    )
    with contextlib.ExitStack() as stack:
        vm = stack.enter_context(kubernetes.host("vm", VM))
        for number, words in enumerate(commands):
            with enter_named(vm), (tmp_path / f"{number}.log").open("w") as log:
                again = ["sh", "-c", 'until "$@"; do sleep 0.5; done', "sh", *words]  # The agent is slow to start.
                environment = {**os.environ, "CONSUL_HTTP_TOKEN": token}
                process = subprocess.Popen(
                    [*DYING, *ALONE, *again], env=environment, stdout=log, stderr=log, start_new_session=True
                )
                stack.callback(process.wait)
                stack.callback(os.killpg, process.pid, signal.SIGKILL)
        with enter_named(vm):
            assert kubernetes.until(lambda: ask(5000), "the host reaches web") == "hello from web"
            with pytest.raises((OSError, HTTPException)):  # No intention allows it.
                ask(5001)
            kubernetes.apply(entry("ServiceIntentions", "shop", {"destination": {"name": "shop"}, "sources": [LEGACY]}))
            assert kubernetes.until(lambda: ask(5001), "the host reaches shop") == "shop"
        with kubernetes.inside(pod_of(kubernetes, "shop")):
            assert kubernetes.until(lambda: ask(5001), "shop reaches the host") == "hello from a host"
        # Both have the other's services, too, without the mesh.
        host = kubernetes.until(
            lambda: kubernetes.get("service", "legacy")["spec"], "Kubernetes has the host's service"
        )
        assert host["externalName"] == "legacy.service.consul"
        kubernetes.apply(workload("plain", "no mesh", connect_inject="false"))
        where = f"http://127.0.0.1:8500/v1/health/service/plain?passing&token={token}"
        with enter_named(vm):
            (found,) = kubernetes.until(lambda: json.load(urlopen(where, timeout=10)), "hosts have Kubernetes' Service")
            assert ask(found["Service"]["Port"], host=found["Service"]["Address"]) == "no mesh"
        assert "legacy-sidecar-proxy" not in kubernetes.kubectl("get", "services")


def test_transparent_proxies_intercept_all_connections_of_their_pods(kubernetes: ControlPlane) -> None:
    """`open` accepts plain connections, too, which its callers in the mesh must not make."""
    for name, proxy, transparent in (("clear", "node", "true"), ("hidden", "pod", "true"), ("open", "pod", "false")):
        kubernetes.apply(workload(name, f"hello from {name}", admin=90, proxy=proxy, transparent_proxy=transparent))
    for name in ("clear", "hidden", "open"):
        rolled_out(kubernetes, "deployment", f"{name}-1")
    for name in ("hidden", "open"):
        address = kubernetes.get("service", name)["spec"]["clusterIP"]
        with kubernetes.inside(pod_of(kubernetes, "clear")):
            with pytest.raises((OSError, HTTPException)):  # No intention allows it.
                ask(80, host=address)
            allowed = {"destination": {"name": name}, "sources": [{"name": "clear", "action": "allow"}]}
            kubernetes.apply(entry("ServiceIntentions", name, allowed))
            assert kubernetes.until(lambda at=address: ask(80, host=at), "it reaches the other") == f"hello from {name}"
            assert ask(90, host=address) == f"hello from {name} at 8081"
    kubernetes.kubectl("delete", "deployment", "clear-1", "hidden-1", "open-1", "--wait=false")


def test_a_namespace_that_would_refuse_a_transparent_proxy_gets_another_one(kubernetes: ControlPlane) -> None:
    kubernetes.kubectl("create", "namespace", "strict")
    kubernetes.kubectl("label", "namespace", "strict", "pod-security.kubernetes.io/enforce=baseline")
    kubernetes.kubectl("apply", "-n", "strict", "-f", "-", text=workload("careful", "careful"))
    kubernetes.until(lambda: "NET_ADMIN" in events(kubernetes, "NotTransparent", "strict"), "its Pod runs, and is told")
    kubernetes.kubectl("delete", "namespace", "strict", "--wait=false")


def test_a_pod_of_a_stateful_set_is_called_by_its_name(kubernetes: ControlPlane) -> None:
    """Callers reach that Pod through the mesh, at each of its ports."""
    allowed = {"destination": {"name": "db"}, "sources": [{"name": "client", "action": "allow"}]}
    kubernetes.apply(entry("ServiceIntentions", "db", allowed))
    documents = workload("db", "hello from db", count=2, admin=8081, transparent_proxy="true").split("\n---\n")
    account, service, pods = map(json.loads, documents)
    service["spec"]["clusterIP"] = "None"
    pods["kind"], pods["metadata"]["name"], pods["spec"]["serviceName"] = "StatefulSet", "db", "db"
    kubernetes.apply("\n---\n".join(map(json.dumps, (account, service, pods))))
    kubernetes.apply(workload("client", "client"))
    rolled_out(kubernetes, "statefulset", "db")
    rolled_out(kubernetes, "deployment", "client-1")
    address = kubernetes.get("pod", "db-1")["status"]["podIP"]  # What its name `db-1.db` resolves to.
    with kubernetes.inside(pod_of(kubernetes, "client")):
        assert kubernetes.until(lambda: ask(8080, host=address), "it reaches db-1") == "hello from db"
        assert ask(8081, host=address) == "hello from db at 8081"
    kubernetes.kubectl("delete", "statefulset/db", "deployment/client-1", "--wait=false")


def test_a_pod_can_provide_several_services(kubernetes: ControlPlane) -> None:
    both = {"connect_service": "two,two-admin", "connect_service_port": "8080,8080"}
    kubernetes.apply(workload("two", "two", **both))
    for kind, more in (
        ("ServiceAccount", {}),
        ("Service", {"spec": {"selector": {"app": "two"}, "ports": [{"port": 80}]}}),
    ):
        kubernetes.apply(json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": "two-admin"}, **more}))
    rolled_out(kubernetes, "deployment", "two-1")
    allowed = {"destination": {"name": "two-admin"}, "sources": [{"name": "shop", "action": "allow"}]}
    kubernetes.apply(entry("ServiceIntentions", "two-admin", allowed))
    kubernetes.apply(
        workload("shop", "shop", proxy="node", connect_service_upstreams="web:5000,two-admin:5001,two:5002")
    )
    rolled_out(kubernetes, "deployment", "shop-1")
    with kubernetes.inside(pod_of(kubernetes, "shop")):
        assert kubernetes.until(lambda: ask(5001), "shop reaches the second service") == "two"
        with pytest.raises((OSError, HTTPException)):  # The first one has intentions of its own.
            ask(5002)
    kubernetes.kubectl("delete", "deployment", "two-1", "--wait=false")


class Load:
    """Calls an address from the Pod of `caller` without a pause, for as long as the block lasts."""

    def __init__(
        self,
        kubernetes: ControlPlane,
        caller: str = "shop",
        namespace: str = "default",
        port: int = 5000,
        host: str = "127.0.0.1",
    ) -> None:
        self._kubernetes = kubernetes
        self._pod = pod_of(kubernetes, caller, namespace), namespace
        self._address = port, "/", host
        self.last = ""
        self._over = threading.Event()
        self._threads = [threading.Thread(target=self._run) for _ in range(2)]
        self.answered = 0
        self.failures: list[str] = []

    def _run(self) -> None:
        with self._kubernetes.inside(*self._pod):
            while not self._over.wait(0.01):
                try:
                    self.last = ask(*self._address)
                    self.answered += 1
                except (OSError, HTTPException, AssertionError) as error:
                    self.failures.append(f"{time.strftime('%T')} {error!r}")

    def __enter__(self) -> Load:
        with self._kubernetes.inside(*self._pod):
            self._kubernetes.until(lambda: ask(*self._address), "the first call is answered")
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def goes_on(self) -> None:
        """Wait for some more answers."""
        wanted = self.answered + 50
        self._kubernetes.until(lambda: self.answered >= wanted or self.failures, "calls are answered")


def call_while_all_is_replaced(kubernetes: ControlPlane) -> list[str]:
    """Replace Pods and controllers, with and without the API server; return the calls that failed meanwhile."""
    with Load(kubernetes) as load:
        load.goes_on()
        kubernetes.kubectl("rollout", "restart", "deployment/web-1", "deployment/web-2")
        rolled_out(kubernetes, "deployment", "web-1")
        rolled_out(kubernetes, "deployment", "web-2")
        load.goes_on()
        kubernetes.stop("apiserver", signal.SIGKILL)
        time.sleep(AWAY)
        kubernetes.start_api_server()
        kubernetes.kubectl("rollout", "restart", "deployment/lictor-controller", "-n", "lictor")
        rolled_out(kubernetes, "deployment", "lictor-controller", "lictor")
        kubernetes.kubectl("delete", "pod", pod_of(kubernetes, "web"), "--wait=false")
        rolled_out(kubernetes, "deployment", "web-1")
        load.goes_on()
    return load.failures


def test_no_call_fails_during_rollouts_or_an_api_server_outage(
    kubernetes: ControlPlane,
) -> None:
    kubernetes.apply(workload("web", "hello from web", count=2))
    kubernetes.apply(workload("web", "hello from web", version="2", proxy="node"))
    rolled_out(kubernetes, "deployment", "web-1")
    rolled_out(kubernetes, "deployment", "web-2")
    # On an overloaded machine, callers may learn of a Pod's termination only after its grace period.
    if failures := call_while_all_is_replaced(kubernetes):
        report_retry(["calls during a rollout"], "\n".join(failures[:20]))
        assert not call_while_all_is_replaced(kubernetes)
    kubernetes.kubectl("rollout", "restart", "daemonset/lictor-node", "-n", "lictor")
    nodes_replaced(kubernetes)
    with kubernetes.inside(pod_of(kubernetes, "shop")):  # The new proxies inherit the old ones' Pods.
        assert ask(5000) == "hello from web"


ISTIO = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: PLURAL.networking.istio.io}
spec:
  group: networking.istio.io
  names: {kind: KIND, plural: PLURAL}
  scope: Namespaced
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
"""
CANARY = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  subsets: [{name: v1, labels: {version: "1"}}, {name: v2, labels: {version: "2"}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
    - route:
        - {destination: {host: web, subset: v1}, weight: 90}
        - {destination: {host: web, subset: v2}, weight: 10}
"""


def test_a_tenth_of_the_requests_goes_to_the_canary(kubernetes: ControlPlane) -> None:
    kinds = {"VirtualService": "virtualservices", "DestinationRule": "destinationrules"}
    for kind, plural in kinds.items():
        kubernetes.apply(ISTIO.replace("PLURAL", plural).replace("KIND", kind))
        kubernetes.kubectl("wait", "--for=condition=established", f"crd/{plural}.networking.istio.io")
    kubernetes.apply(workload("web", "hello from the canary", version="2"))
    rolled_out(kubernetes, "deployment", "web-2")
    kubernetes.apply(CANARY)

    def share() -> float:
        answers = Counter(ask(5000) for _ in range(400))
        assert set(answers) == {"hello from web", "hello from the canary"}
        return answers["hello from the canary"] / 400

    with kubernetes.inside(pod_of(kubernetes, "shop")):
        # This fails by chance in one of ten million runs.
        assert kubernetes.until(lambda: 0.03 < share() < 0.2, "a tenth goes to the canary")
    kubernetes.kubectl("delete", "-f", "-", text=CANARY)


GATEWAY = """
apiVersion: v1
kind: Service
metadata: {name: web-canary}
spec: {selector: {app: web, version: "2"}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: lictor
  addresses: [{type: IPAddress, value: 10.96.0.7}]
  allowedListeners: {namespaces: {from: Same}}
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: more}
spec: {parentRef: {name: edge}, listeners: [{name: other, port: 8080, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}, {kind: ListenerSet, name: more}]
  rules:
    - backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /canary}}]
      backendRefs: [{name: web-canary, port: 80}]
    - matches: [{path: {value: /plain}}]
      backendRefs: [{name: outside, port: 80}]
    - matches: [{path: {value: /lost}}]
      backendRefs: [{name: nosuch, port: 80}]
"""


def test_callers_outside_reach_services_through_a_gateway(kubernetes: ControlPlane) -> None:
    define(kubernetes)
    kubernetes.apply(GATEWAY)
    kubernetes.apply(workload("outside", "hello from outside the mesh", connect_inject="false"))
    sources = [{"name": "shop", "action": "allow"}, {"name": "gateway.default.edge", "action": "allow"}, LEGACY]
    kubernetes.apply(entry("ServiceIntentions", "web", {"destination": {"name": "web"}, "sources": sources}))
    address = kubernetes.until(
        lambda: kubernetes.get("gateway", "edge")["status"]["addresses"][0]["value"], "an address"
    )
    assert address == "10.96.0.7"
    with kubernetes.inside():
        for port in (80, 8080):
            answer = kubernetes.until(lambda port=port: ask(port, "/", address), "the gateway leads into the mesh")
            assert answer.startswith("hello from")
        assert (
            kubernetes.until(lambda: ask(80, "/plain", address), "it leads elsewhere") == "hello from outside the mesh"
        )
        with pytest.raises(AssertionError, match=r"^500"):
            ask(80, "/lost", address)
        answers = kubernetes.until(lambda: {ask(80, "/canary", address) for _ in range(9)}, "a part has a Service")
        assert answers == {"hello from the canary"}
    parent, _ = kubernetes.get("httproute", "shop")["status"]["parents"]
    reasons = {one["type"]: one["reason"] for one in parent["conditions"]}
    assert reasons == {"Accepted": "Accepted", "ResolvedRefs": "BackendNotFound"}
    kubernetes.kubectl("delete", "-f", "-", text=GATEWAY)
    kubernetes.until(lambda: "gateway-edge" not in kubernetes.kubectl("get", "all", "-n", "lictor"), "it is gone")


def events(kubernetes: ControlPlane, reason: str, namespace: str = "default") -> str:
    found = kubernetes.get("events", "-n", namespace)
    return " ".join(one["message"] for one in found if one["reason"] == reason)


def test_an_invalid_annotation_causes_an_event_and_the_pod_starts(kubernetes: ControlPlane) -> None:
    kubernetes.apply(workload("odd", "odd", connect_service_upstreams="web:nowhere", service_port="x"))
    rolled_out(kubernetes, "deployment", "odd-1")
    kubernetes.until(lambda: "web:nowhere" in events(kubernetes, "IgnoredAnnotation"), "the Pod hears of it")


def test_a_pod_that_waits_for_its_proxy_says_why(kubernetes: ControlPlane) -> None:
    kubernetes.apply(workload("lost", "lost", kubernetes_service="elsewhere"))
    kubernetes.until(
        lambda: "not selected by the Service 'elsewhere'" in events(kubernetes, "WaitingForProxy"), "it has an event"
    )
    kubernetes.kubectl("delete", "deployment", "lost-1", "--wait=false")


def test_the_same_names_in_another_namespace_are_other_services(kubernetes: ControlPlane) -> None:
    kubernetes.kubectl("create", "namespace", "other")
    kubernetes.kubectl("apply", "-n", "other", "-f", "-", text=workload("web", "evil"))
    rolled_out(kubernetes, "deployment", "web-1", "other")
    with kubernetes.inside(pod_of(kubernetes, "shop")):
        assert "evil" not in {ask(5000) for _ in range(30)}
    kubernetes.kubectl("delete", "namespace", "other", "--wait=false")


def split(weight: int) -> str:
    return entry("ServiceSplitter", "tcp-only", {"splits": [{"weight": weight}]})


def test_a_policy_that_cannot_be_enforced_closes_its_service_and_says_so(kubernetes: ControlPlane) -> None:
    definition = ISTIO.replace("PLURAL", "authorizationpolicies").replace("KIND", "AuthorizationPolicy")
    definition = definition.replace("storage: true", "storage: true\n      subresources: {status: {}}")
    kubernetes.apply(definition.replace("networking", "security"))
    kubernetes.kubectl("wait", "--for=condition=established", "crd/authorizationpolicies.security.istio.io")
    spec = {"selector": {"matchLabels": {"app": "web", "version": "1"}}, "action": "CUSTOM", "rules": [{}]}
    policy = {"apiVersion": "security.istio.io/v1", "kind": "AuthorizationPolicy", "metadata": {"name": "a"}}

    def is_served() -> bool:
        with kubernetes.inside(pod_of(kubernetes, "shop")), contextlib.suppress(AssertionError, OSError, HTTPException):
            return bool(ask(5000))
        return False

    kubernetes.until(is_served, "shop reaches web")
    kubernetes.apply(json.dumps({**policy, "spec": spec}))
    found = kubernetes.until(lambda: condition(kubernetes, "authorizationpolicy", "a"), "it has a status")
    assert (found["status"], found["reason"]) == ("False", "DeniesMore") and "CUSTOM" in found["message"]
    kubernetes.until(lambda: not is_served(), "web is closed")
    kubernetes.kubectl("delete", "crd", "authorizationpolicies.security.istio.io")
    kubernetes.until(is_served, "web is open again")


def test_documents_are_validated_like_entries(kubernetes: ControlPlane) -> None:
    refused = kubernetes.kubectl("apply", "-f", "-", text=split(60), check=False)
    assert "judge.lictor.io" in refused and "100" in refused
    # Well formed, but a service that speaks TCP cannot be split.
    kubernetes.apply(split(100))
    found = kubernetes.until(lambda: condition(kubernetes, "servicesplitter", "tcp-only"), "it is judged")
    assert found["status"] == "False" and "protocol" in found["message"]
    kubernetes.apply(entry("ServiceDefaults", "tcp-only", {"protocol": "http"}))
    kubernetes.until(lambda: condition(kubernetes, "servicesplitter", "tcp-only")["status"] == "True", "it is written")
    kubernetes.apply(entry("ServiceDefaults", "tcp-only", {"protocol": "http2"}))
    newest = kubernetes.get("servicedefaults", "tcp-only")["metadata"]["generation"]
    assert newest == 2
    kubernetes.until(
        lambda: condition(kubernetes, "servicedefaults", "tcp-only")["observedGeneration"] == newest,
        "it is synced anew",
    )
    kubernetes.kubectl("delete", "servicesplitter,servicedefaults", "--all")


def test_bad_documents_do_not_block_others(kubernetes: ControlPlane) -> None:
    """Not even after a controller has listed them again."""
    head = '{"apiVersion": "networking.istio.io/v1", "kind": "VirtualService", "metadata": {"name": "%s"}, %s}'
    bad = {
        "word": ('"spec": "word", "status": 7', "spec must be an object"),
        "deep": ('"spec": ' + '{"a":' * 5000 + "1" + "}" * 5000, "spec is nested too deeply"),
        "large": (f'"spec": {{"hosts": ["large"], "comment": "{"x" * 1_000_000}"}}', "but may have at most 524288"),
    }
    for name, (content, _) in bad.items():
        path = "/apis/networking.istio.io/v1/namespaces/default/virtualservices"
        kubernetes.kubectl("create", "--raw", path, "-f", "-", text=head % (name, content))
    for _, reason in bad.values():
        kubernetes.until(lambda reason=reason: reason in events(kubernetes, "NotTranslated"), f"an event: {reason}")
    kubernetes.kubectl("delete", "pods", "-n", "lictor", "-l", "app.kubernetes.io/component=controller")
    kubernetes.apply(entry("ServiceDefaults", "good", {"protocol": "http"}))
    kubernetes.until(lambda: condition(kubernetes, "servicedefaults", "good")["status"] == "True", "it is written")
    kubernetes.kubectl("delete", "virtualservices,servicedefaults", "--all", "--wait=false")


def test_deleting_the_manifests_keeps_the_data_or_leaves_nothing(kubernetes: ControlPlane) -> None:
    kubernetes.kubectl("delete", "deployment", "--all")
    kubernetes.kubectl("delete", "--ignore-not-found", "-l", "!lictor.io/keep", "-f", "-", text=manifests(*VALUES))
    kubernetes.until(lambda: not kubernetes.get("pods", "-n", "lictor"), "lictor has stopped")
    assert kubernetes.get("pvc", "-n", "lictor") and kubernetes.get("secret", "lictor", "-n", "lictor")["data"]
    assert kubernetes.get("crd", "serviceintentions.consul.hashicorp.com")
    kubernetes.kubectl("delete", "--ignore-not-found", "-f", "-", text=manifests())  # Without the original flags.
    leaves_nothing(kubernetes)
    assert "lictor" not in kubernetes.kubectl("get", "namespaces")


def leaves_nothing(kubernetes: ControlPlane) -> None:
    """Wait until nothing is left but what Kubernetes puts into every namespace."""
    kinds = "crd,clusterrole,clusterrolebinding,mutatingwebhookconfiguration,validatingwebhookconfiguration,pv"
    kinds += ",all,secret,pvc,lease,role,rolebinding"

    def is_empty() -> bool:
        columns = "custom-columns=:.kind,:.metadata.namespace,:.metadata.name,:.spec.externalName"
        rows = kubernetes.kubectl("get", kinds, "-A", "-o", columns).splitlines()
        assert not [row for row in rows if "lictor" in row or "consul" in row]
        return True

    kubernetes.until(is_empty, "nothing is left")


def test_helm_installs_and_removes_the_same_resources(kubernetes: ControlPlane, tmp_path: Path) -> None:
    helm = need_program("helm")
    subprocess.run([LICTOR, "kubernetes", "chart", str(tmp_path / "chart")], check=True)

    def run(*words: str) -> str:
        with kubernetes.island.inside():
            command = [helm, *words, "--namespace=lictor", f"--kubeconfig={kubernetes.kubeconfig}"]
            done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=tmp_path)
        assert not done.returncode, done.stderr
        return done.stdout

    chart = ["--set=server.replicas=1,connectInject.replicas=1", "--create-namespace"]
    run("install", *chart, "lictor", "./chart")
    assert kubernetes.get("statefulset", "lictor-server", "-n", "lictor")["spec"]["replicas"] == 1
    run("upgrade", *chart, "--set=apiGateway.enabled=true", "lictor", "./chart")
    define(kubernetes)
    kubernetes.apply(GATEWAY)
    gateway = "-n", "lictor", "-l", "app.kubernetes.io/component=gateway"
    kubernetes.until(lambda: kubernetes.get("services", *gateway)[0]["metadata"]["ownerReferences"], "a gateway runs")
    run("uninstall", "lictor")
    kubernetes.until(lambda: not kubernetes.get("services,deployments", *gateway), "the gateway has gone with it")
    kubernetes.kubectl("delete", "-f", "-", text=GATEWAY)  # The alias in its namespace is the Gateway's own.
    with kubernetes.inside():
        subprocess.run([LICTOR, "kubernetes", "purge", "-yes", f"-kubeconfig={kubernetes.kubeconfig}"], check=True)
    leaves_nothing(kubernetes)


@pytest.fixture(scope="module")
def upgraded(kubernetes: ControlPlane, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """An installation with servers outside the cluster, whose Secret is as 0.4.0 left it; gives the API's flags."""
    tmp_path = tmp_path_factory.mktemp("server")
    for words in (["ca", "create"], ["cert", "create", "-server", f"-additional-ipaddress={VM}"]):
        subprocess.run([LICTOR, "tls", *words], cwd=tmp_path, check=True, capture_output=True)
    token = str(uuid.uuid4())
    files = {"ca_file": "consul-agent-ca.pem", "cert_file": "dc1-server-consul-0.pem"}
    files["key_file"] = "dc1-server-consul-0-key.pem"
    settings = {
        "server": True,
        "bootstrap_expect": 1,
        "data_dir": str(tmp_path / "data"),
        "bind_addr": VM,
        "client_addr": "0.0.0.0",
        "ports": {"https": 8501, "grpc_tls": 8503},
        "tls": {"defaults": {name: str(tmp_path / file) for name, file in files.items()}},
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": token, "agent": token}},
    }
    (tmp_path / "server.json").write_text(json.dumps(settings))
    (tmp_path / "token").write_text(token)
    with kubernetes.host("vm", VM) as vm, (tmp_path / "server.log").open("w") as log:
        with enter_named(vm):
            command = [*DYING, LICTOR, "agent", f"-config-file={tmp_path}/server.json"]
            server = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            kubernetes.apply('{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "lictor"}}')
            made = [f"--from-file=ca.crt={tmp_path}/consul-agent-ca.pem", f"--from-file={tmp_path}/token"]
            kubernetes.kubectl("-n", "lictor", "create", "secret", "generic", "lictor", *made)
            earlier = [f"--from-literal={key}={value}" for key, value in generate_authority().items()]
            kubernetes.kubectl("-n", "lictor", "create", "secret", "generic", "lictor-controller", *earlier)
            place = (f"-server-address={VM}", f"-api-url=https://{HOST}:{PORT}")
            kubernetes.apply(manifests("-servers=0", "-controllers=1", *place))
            rolled_out(kubernetes, "deployment", "lictor-controller", "lictor")
            yield [f"-http-addr={VM}:8500", f"-token={token}"]
        finally:
            server.kill()
            server.wait()


@pytest.mark.usefixtures("upgraded")
def test_servers_may_run_outside_the_cluster(kubernetes: ControlPlane) -> None:
    """Proxies of an upgraded installation do not become transparent."""
    allowed = {"destination": {"name": "web"}, "sources": [{"name": "shop", "action": "allow"}]}
    kubernetes.apply(entry("ServiceIntentions", "web", allowed))
    kubernetes.apply(workload("web", "hello from web"))
    kubernetes.apply(workload("shop", "shop", connect_service_upstreams="web:5000"))
    rolled_out(kubernetes, "deployment", "web-1")
    rolled_out(kubernetes, "deployment", "shop-1")
    with kubernetes.inside(pod_of(kubernetes, "shop")):
        assert kubernetes.until(lambda: ask(5000), "shop reaches web") == "hello from web"
    assert "lictor-redirect" not in kubernetes.kubectl("get", "pods", "-o", "yaml")


def test_no_call_fails_while_a_selector_changes_and_a_namespace_is_moved(
    kubernetes: ControlPlane, upgraded: list[str]
) -> None:
    """`client` is moved with `api`, and allowed by a document; `guest` is not, and allowed by hand."""

    def apply(namespace: str, text: str) -> None:
        text = re.sub('"serviceAccountName": "[a-z]+"', '"serviceAccountName": "default"', text)
        kubernetes.kubectl("apply", "-n", namespace, "-f", "-", text=text)

    def lictor(*words: str) -> str:
        with kubernetes.inside():
            return subprocess.run([LICTOR, *words[:2], *upgraded, *words[2:]], capture_output=True, text=True).stdout

    kubernetes.kubectl("create", "namespace", "prod")
    allowed = {"destination": {"name": "api"}, "sources": [{"name": "client", "action": "allow"}]}
    apply("prod", entry("ServiceIntentions", "api", allowed))
    apply("prod", entry("ServiceDefaults", "api", {"protocol": "http"}))
    kubernetes.until(lambda: lictor("intention", "get", "client", "api"), "the document is in force")
    assert "Created" in lictor("intention", "create", "guest", "api")
    for name in ("api", "next"):
        apply("prod", workload(name, name, transparent_proxy="true"))
    for namespace, name in (("prod", "client"), ("default", "guest")):
        apply(namespace, workload(name, name, transparent_proxy="true", connect_service_upstreams="api:5000"))
    for namespace, name in (("prod", "api"), ("prod", "next"), ("prod", "client"), ("default", "guest")):
        rolled_out(kubernetes, "deployment", f"{name}-1", namespace)
    address = kubernetes.get("service", "api", "-n", "prod")["spec"]["clusterIP"]

    @contextlib.contextmanager
    def calling() -> Iterator[list[Load]]:
        with contextlib.ExitStack() as stack:
            yield [
                stack.enter_context(Load(kubernetes, *caller, *target))
                for caller in (("client", "prod"), ("guest", "default"))
                for target in ((80, address), (5000, "127.0.0.1"))
            ]

    def call_while_selecting(app: str) -> list[str]:
        with calling() as loads:
            patch = json.dumps({"spec": {"selector": {"app": app}}})
            kubernetes.kubectl("patch", "service", "api", "-n", "prod", "-p", patch)
            kubernetes.until(lambda: all(load.last == app for load in loads), "the other Pod answers")
            time.sleep(OVERLAP + 2)
        return [failure for load in loads for failure in load.failures]

    assert not call_while_selecting("next")
    with calling() as loads:
        for step in ("prepare", "switch", "finish"):
            kubernetes.kubectl("label", "--overwrite", "namespace", "prod", f"lictor.io/move={step}")
            time.sleep(OVERLAP + 2)  # As the operator is told to.
        kubernetes.until(lambda: "api" not in lictor("catalog", "services").split(), "the old name is gone")
        for load in loads:
            load.goes_on()
    assert "api" in lictor("catalog", "services", "-namespace=prod").split()
    print("LOADS", [load.answered for load in loads])
    assert [load.failures for load in loads] == [[]] * len(loads)


@pytest.mark.usefixtures("upgraded")
def test_a_pod_that_is_cut_off_from_the_servers_joins_no_service_and_gets_an_event(kubernetes: ControlPlane) -> None:
    allowed = {"destination": {"name": "blue"}, "sources": [{"name": "front", "action": "allow"}]}
    kubernetes.apply(entry("ServiceIntentions", "blue", allowed))
    kubernetes.apply(workload("blue", "blue"))
    kubernetes.apply(workload("green", "green"))
    kubernetes.apply(workload("front", "front", connect_service_upstreams="blue:5000"))
    for name in ("blue", "green", "front"):
        rolled_out(kubernetes, "deployment", f"{name}-1")

    @contextlib.contextmanager
    def cut_off(pod: str) -> Iterator[None]:
        with kubernetes.inside(pod):
            subprocess.run(["ip", "route", "add", "blackhole", VM], check=True)
        yield
        with kubernetes.inside(pod):
            subprocess.run(["ip", "route", "del", "blackhole", VM], check=True)

    def list_events() -> list[dict[str, Any]]:
        return list(kubernetes.get("events", "--field-selector=reason=ProxyOutdated"))

    green = pod_of(kubernetes, "green")
    with Load(kubernetes, "front") as load:
        with cut_off(green):
            kubernetes.kubectl("patch", "service", "blue", "-p", json.dumps({"spec": {"selector": {"app": "green"}}}))
            time.sleep(2 * OVERLAP)
            assert load.last == "blue"
        kubernetes.until(lambda: load.last == "green", "the acknowledgement ends the wait", JOIN_TIMEOUT - 4 * OVERLAP)
        load.goes_on()
    assert not load.failures and not list_events()
    with cut_off(green):
        kubernetes.apply(entry("ServiceIntentions", "blue", allowed | {"sources": [*allowed["sources"], LEGACY]}))
        event, *_ = kubernetes.until(list_events, "the Pod gets an event")
    print("EVENT", event["message"])
    assert event["involvedObject"]["name"] == green
    assert event["message"].startswith(("its proxy is behind: ", "its proxy is disconnected: "))
