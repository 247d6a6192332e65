"""Running Pods recover by themselves when the servers are restored from an older snapshot, or have lost all data."""

import base64
import json
import shutil
import sys
import time
from collections.abc import Iterator
from functools import partial
from http.client import HTTPException
from typing import Any

import pytest

from mesh.identity.agent_ca import CertificateAndKey, extend_authority
from mesh.identity.certificates import load_certificate
from tests.support.kubernetes.app import APP, ask
from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR
from tests.system.kubernetes.installation import manifests, rolled_out

pytestmark = [
    pytest.mark.xdist_group("recovery"),
    pytest.mark.timeout(900),
]

SNAPSHOT, SNAPSHOT_WITH_NAMESPACES = "/tmp/old.snap", "/tmp/namespaces.snap"
PROXIES = {"web": "pod", "shop": "node"}
"""The kind of proxy of each application."""


def on_server(kubernetes: ControlPlane, *words: str, arguments: tuple[str, ...] = ()) -> str:
    token = base64.b64decode(kubernetes.get("secret", "lictor", "-n", "lictor")["data"]["token"]).decode()
    command = "lictor", *words, f"-token={token}", *arguments
    return kubernetes.kubectl("exec", "-n", "lictor", "lictor-server-0", "--", *command)


def apply(kubernetes: ControlPlane, version: str, kind: str, name: str, spec: Any, **metadata: Any) -> None:
    about = {"name": name, "namespace": "store", **metadata}
    kubernetes.apply(json.dumps({"apiVersion": version, "kind": kind, "metadata": about, "spec": spec}))


def allow(kubernetes: ControlPlane, action: str) -> None:
    sources = [{"name": "*", "namespace": "*", "action": action}]
    for name in PROXIES:
        spec = {"destination": {"name": name}, "sources": sources}
        apply(kubernetes, "consul.hashicorp.com/v1alpha1", "ServiceIntentions", name, spec)


def is_answered(kubernetes: ControlPlane, source: str, target: str) -> bool:
    address = kubernetes.get("service", target, "-n", "store")["spec"]["clusterIP"]
    with kubernetes.inside(source, "store"):
        try:
            return ask(80, host=address) == target
        except (OSError, HTTPException, AssertionError):
            return False


def expect_calls(kubernetes: ControlPlane, are_allowed: bool) -> None:
    call = partial(is_answered, kubernetes)
    kubernetes.until(lambda: call("web", "shop") == call("shop", "web") == are_allowed, f"allowed: {are_allowed}")


def write_by_hand(kubernetes: ControlPlane, kind: str, name: str, **fields: Any) -> None:
    entry = json.dumps({"Kind": kind, "Name": name, "Namespace": "store", **fields})
    kubernetes.kubectl("exec", "-n", "lictor", "lictor-server-0", "--", "sh", "-c", f"echo '{entry}' >/tmp/entry.json")
    on_server(kubernetes, "config", "write", arguments=("/tmp/entry.json",))


def read_actions(kubernetes: ControlPlane, name: str) -> dict[str, str]:
    entry = on_server(kubernetes, "config", "read", "-kind=service-intentions", "-namespace=store", f"-name={name}")
    sources = json.loads(entry)["Sources"]
    return {f"{source.get('Namespace', 'store')}/{source['Name']}": source.get("Action", "") for source in sources}


def expect_ingress(kubernetes: ControlPlane, target: str) -> None:
    backend = {"service": {"name": target, "port": {"number": 80}}}
    apply(
        kubernetes, "networking.k8s.io/v1", "Ingress", "edge", {"ingressClassName": "lictor", "defaultBackend": backend}
    )

    def call() -> bool:
        address = kubernetes.get("ingress", "edge", "-n", "store")["status"]["loadBalancer"]["ingress"][0]["ip"]
        with kubernetes.inside():
            return ask(80, host=address) == target

    kubernetes.until(call, f"the Ingress leads to {target}")


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """Two applications and a gateway, and a snapshot that is older than they are."""
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    images = {"lictor": [LICTOR], "app": [sys.executable, str(APP), "8080"]}
    with ControlPlane(tmp_path_factory.mktemp("recovery"), images) as plane:
        plane.apply(manifests("-servers=1", "-controllers=1", "-proxies=both", "-gateways", "-api-gateway-replicas=1"))
        rolled_out(plane, "deployment", "lictor-controller", "lictor")
        plane.until(lambda: "kubernetes" in on_server(plane, "acl", "auth-method", "list"), "Pods may log in")
        on_server(plane, "snapshot", "save", arguments=(SNAPSHOT,))
        on_server(plane, "namespace", "create", "-name=earlier")
        on_server(plane, "snapshot", "save", arguments=(SNAPSHOT_WITH_NAMESPACES,))
        plane.kubectl("create", "namespace", "store")
        plane.kubectl("label", "namespace", "store", "consul.hashicorp.com/connect-inject=true")
        for name, proxy in PROXIES.items():
            plane.kubectl("create", "serviceaccount", name, "-n", "store")
            plane.kubectl("create", "service", "clusterip", name, "--tcp=80:8080", "-n", "store")
            spec = {"serviceAccountName": name, "containers": [{"name": "app", "image": "app", "args": [name]}]}
            apply(plane, "v1", "Pod", name, spec, labels={"app": name}, annotations={"lictor.io/proxy": proxy})
        plane.kubectl("wait", "--for=condition=Ready", "--timeout=300s", "pods", "--all", "-n", "store")
        apply(plane, "networking.k8s.io/v1", "IngressClass", "lictor", {"controller": "lictor.io/gateways"})
        allow(plane, "allow")
        expect_calls(plane, True)
        expect_ingress(plane, "web")
        yield plane


def expect_recovery(kubernetes: ControlPlane, ingress_target: str) -> None:
    """Each kind of proxy gets a change, without a restart and with one token."""
    expect_ingress(kubernetes, ingress_target)
    expect_calls(kubernetes, True)
    allow(kubernetes, "deny")
    expect_calls(kubernetes, False)
    allow(kubernetes, "allow")
    expect_calls(kubernetes, True)
    for pod in kubernetes.get("pods", "--all-namespaces"):
        statuses = pod["status"]["containerStatuses"] + pod["status"].get("initContainerStatuses", [])
        assert not any(status["restartCount"] for status in statuses), pod["metadata"]["name"]

    def count_logins() -> int:
        tokens = json.loads(on_server(kubernetes, "acl", "token", "list", "-format=json"))
        return sum(bool(token.get("AuthMethod")) for token in tokens)

    # A proxy that has not logged in yet follows a denial, too: it closes its port.
    kubernetes.until(lambda: count_logins() == len(PROXIES) + 1, "each proxy has one token")
    for kind in ("auth-method", "role", "binding-rule"):  # The controller compares them without writing.
        rows = json.loads(on_server(kubernetes, "acl", kind, "list", "-format=json"))
        assert rows and all(row["ModifyIndex"] == row["CreateIndex"] for row in rows), kind


def test_calls_go_on_in_a_namespace_that_is_newer_than_the_restored_snapshot(kubernetes: ControlPlane) -> None:
    on_server(kubernetes, "snapshot", "restore", arguments=(SNAPSHOT_WITH_NAMESPACES,))
    assert all(is_answered(kubernetes, *pair) for _ in range(20) for pair in (("web", "shop"), ("shop", "web")))
    expect_recovery(kubernetes, "web")


def test_pods_recover_from_the_restore_of_an_older_snapshot(kubernetes: ControlPlane) -> None:
    on_server(kubernetes, "snapshot", "restore", arguments=(SNAPSHOT,))
    expect_recovery(kubernetes, "shop")


def test_pods_recover_when_the_servers_have_lost_their_data(kubernetes: ControlPlane) -> None:
    """Intentions without a document come back, too. Those that need a lost protocol deny their callers."""
    on_server(kubernetes, "intention", "create", "-deny", arguments=("default/intruder", "store/web"))
    write_by_hand(kubernetes, "service-defaults", "archive", Protocol="http")
    reading = {"Name": "reader", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}
    write_by_hand(kubernetes, "service-intentions", "archive", Sources=[reading, {"Name": "web", "Action": "allow"}])

    def read_copy() -> bytes:
        data = kubernetes.get("secret", "lictor-manual-rules", "-n", "lictor")["data"]
        return base64.b64decode(data["service-intentions"])

    kubernetes.until(lambda: b"reader" in read_copy() and b"intruder" in read_copy(), "the controller has a copy")
    kubernetes.kubectl("scale", "statefulset", "lictor-server", "--replicas=0", "-n", "lictor")
    kubernetes.until(lambda: "lictor-server" not in kubernetes.kubectl("get", "pods", "-n", "lictor"), "it is gone")
    (disk,) = kubernetes.folder.glob("**/disks/lictor/*")
    shutil.rmtree(disk)
    kubernetes.kubectl("scale", "statefulset", "lictor-server", "--replicas=1", "-n", "lictor")
    rolled_out(kubernetes, "statefulset", "lictor-server", "lictor")
    expect_recovery(kubernetes, "web")
    assert read_actions(kubernetes, "web") == {"default/intruder": "deny", "*/*": "allow"}
    assert read_actions(kubernetes, "archive") == {"store/reader": "deny", "store/web": "allow"}


def test_a_restart_extends_the_cas_of_an_earlier_release(kubernetes: ControlPlane) -> None:
    def read_authority(name: str) -> CertificateAndKey:
        data = kubernetes.get("secret", name, "-n", "lictor")["data"]
        return CertificateAndKey(*(base64.b64decode(data[key]).decode() for key in ("ca.crt", "ca.key")))

    secrets = {name: read_authority(name) for name in ("lictor", "lictor-controller")}
    for name, authority in secrets.items():
        patch = {"stringData": {"ca.crt": extend_authority(authority, time.time(), 30)}}
        kubernetes.kubectl("patch", "secret", name, "-n", "lictor", "-p", json.dumps(patch))
    for kind, name in (("statefulset", "lictor-server"), ("deployment", "lictor-controller")):
        kubernetes.kubectl("rollout", "restart", kind, name, "-n", "lictor")
        rolled_out(kubernetes, kind, name, "lictor")
    for name, earlier in secrets.items():
        later = read_authority(name)
        assert later.key == earlier.key
        assert load_certificate(later.certificate).not_valid_after_utc.timestamp() > time.time() + 90 * 365 * 86400
    expect_ingress(kubernetes, "shop")
    allow(kubernetes, "deny")  # The sidecars still have the earlier certificate.
    expect_calls(kubernetes, False)
    allow(kubernetes, "allow")
    expect_calls(kubernetes, True)
    injected = kubernetes.kubectl("run", "late", "--image=app", "--dry-run=server", "-o=json", "-n", "store")
    assert "lictor" in json.dumps(json.loads(injected)["spec"])
