"""Kubernetes' control plane in a network namespace of its own, which also has the Pods' network."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import ssl
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

from tests.support.kubernetes.containers import DYING
from tests.support.netns import PREFIX, Island, enter_named, sweep
from tests.support.tools import ROOT, need_program, need_root
from tests.support.waiting import NOT_READY, until

T = TypeVar("T")

HOST = "10.244.0.1"
"""Address of the host of control plane and Pods."""
PORT = 6443
TOKEN = "test-token"
SERVICES = "10.96.0.0/16"
"""Kubernetes assigns these at random, except the first 256, from which a test may choose."""
BRIDGE = "pods"
START_SECONDS = 600.0
_OWN_MOUNTS = 'mount --make-private "$(findmnt --noheadings --output TARGET --target "$1")"; shift; exec "$@"'
MOUNTING = ("unshare", "--mount", "--propagation=unchanged", "sh", "-c", _OWN_MOUNTS, "sh")
"""A prefix for a folder and a command: the command's mounts in that folder end with it."""


def pod_namespace(run: int, uid: str) -> str:
    """The network namespace of a Pod; `run` is the process whose control plane it is."""
    return f"{PREFIX}-{run}-{uid[:8]}"


def need_kubernetes() -> Path:
    """The program that is the control plane; without it the test is skipped.

    conda-forge's packages kubernetes-server and kubernetes-client have it.
    """
    need_root()
    for program in ("ip", "nft", "openssl", "setpriv"):
        need_program(program)
    if elsewhere := os.environ.get("LICTOR_KUBERNETES"):
        return Path(elsewhere)
    for program in ("etcd", "kube-apiserver", "kube-controller-manager"):
        need_program(program)
    return Path(__file__).with_name("kube")


class ControlPlane:
    """etcd, API server, controller manager and a kubelet; a context manager."""

    api_flags: Sequence[str] = ("--endpoint-reconciler-type=none",)
    manager_flags: Sequence[str] = ("--controllers=*,-node-lifecycle-controller,-taint-eviction-controller",)
    """Nothing reports the nodes' status."""
    container_logs = "run/*/*.log"

    def __init__(self, folder: Path, images: Mapping[str, Sequence[str]] | None, outside: str = "") -> None:
        """`images` maps prefixes of image names to the commands that they stand for; with None, no Pods run.

        `outside` is the prefix of load balancer addresses, such as `10.200.1`; without it they are those of the
        Services.
        """
        self.outside = outside
        self.program = need_kubernetes()
        self.folder = folder
        self.kubeconfig = folder / "kubeconfig"
        self._images = images
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._undo = contextlib.ExitStack()

    def __enter__(self) -> ControlPlane:
        with contextlib.ExitStack() as undo:
            undo.callback(self._stop)
            sweep()
            self.island = undo.enter_context(Island())
            self._make_network()
            self._start_api()
            self._start_nodes(undo)
            self._undo = undo.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._undo.close()

    # Processes

    def _start(
        self, name: str, *words: str | Path, environment: dict[str, str] | None = None, island: Island | None = None
    ) -> None:
        log = self.folder / f"{name}.log"
        with (island or self.island).inside(), log.open("ab") as output:
            self._processes[name] = subprocess.Popen(
                [*DYING, *(str(word) for word in words)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=self.folder,
                env={**os.environ, "GOGC": "400", **(environment or {})},  # Less CPU time for more memory.
            )

    def _stop(self) -> None:
        if "kubelet" in self._processes:
            self.stop("kubelet")  # It removes its Pods.
        for name in list(self._processes):  # On SIGTERM, an API server waits up to a minute for its clients.
            self.stop(name, signal.SIGKILL)

    def stop(self, name: str, number: int = signal.SIGTERM) -> None:
        """End one of the processes."""
        process = self._processes.pop(name)
        process.send_signal(number)
        try:
            process.wait(60)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def _make_network(self) -> None:
        with self.island.inside():
            for words in (
                f"link add {BRIDGE} address 02:00:00:00:00:01 type bridge",
                f"addr add {HOST}/16 dev {BRIDGE}",
                f"link set {BRIDGE} up",
                f"route add {SERVICES} dev {BRIDGE}",
            ):
                subprocess.run(["ip", *words.split()], check=True, capture_output=True)
            subprocess.run(["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"], check=True)

    def _start_api(self) -> None:
        folder, etcd = self.folder, "http://127.0.0.1:2379"
        subprocess.run(["openssl", "genrsa", "-out", folder / "sa.key", "2048"], check=True, capture_output=True)
        (folder / "tokens.csv").write_text(f'{TOKEN},admin,1,"system:masters"\n')
        self._start(
            "etcd",
            self.program,
            "etcd",
            f"--data-dir={folder}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            "--listen-peer-urls=http://127.0.0.1:2380",
            "--unsafe-no-fsync",
            "--log-level=warn",
        )
        self.start_api_server()
        mark = "-----BEGIN CERTIFICATE-----"  # The server made its own certificate, followed by its authority's.
        authority = mark + (folder / "pki" / "apiserver.crt").read_text().split(mark)[2]
        (folder / "ca.crt").write_text(authority)
        cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": str(folder / "ca.crt")}
        self.kubeconfig.write_text(
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "current-context": "test",
                    "clusters": [{"name": "test", "cluster": cluster}],
                    "users": [{"name": "test", "user": {"token": TOKEN}}],
                    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                }
            )
        )
        self._start(
            "controller-manager",
            self.program,
            "controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            "--leader-elect=false",
            "--use-service-account-credentials=false",
            f"--service-account-private-key-file={folder}/sa.key",
            f"--root-ca-file={folder}/ca.crt",
            # No throttling or batching, so that tests do not wait for each other.
            "--concurrent-deployment-syncs=5",
            "--concurrent-service-endpoint-syncs=16",
            "--kube-api-qps=1000",
            "--kube-api-burst=1000",
            "--endpointslice-updates-batch-period=0s",
            *self.manager_flags,
        )

    def start_api_server(self) -> None:
        """Start the API server, and wait until it answers."""
        folder = self.folder
        self._start(
            "apiserver",
            self.program,
            "apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={PORT}",
            *self.api_flags,
            f"--cert-dir={folder}/pki",
            f"--token-auth-file={folder}/tokens.csv",
            "--authorization-mode=RBAC",
            "--allow-privileged",
            f"--service-cluster-ip-range={SERVICES}",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={folder}/sa.key",
            f"--service-account-signing-key-file={folder}/sa.key",
        )
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        request = urllib.request.Request(f"https://{HOST}:{PORT}/readyz", headers={"Authorization": f"Bearer {TOKEN}"})

        def ready() -> bool:
            with self.island.inside(), urllib.request.urlopen(request, context=context, timeout=5) as answer:
                return bool(answer.status == 200)

        self.until(ready, "the API server is ready")

    def _start_nodes(self, undo: contextlib.ExitStack) -> None:
        if self._images is not None:
            self.start_kubelet()

    def start_kubelet(self) -> None:
        """Run Pods."""
        images = self.folder / "images.json"
        images.write_text(json.dumps({name: list(command) for name, command in (self._images or {}).items()}))
        name = pod_namespace(os.getpid(), f"first-{threading.get_native_id()}")  # Clusters may start side by side.
        with self.island.inside():  # After the first namespace, each side sees those that the other creates.
            subprocess.run(["ip", "netns", "add", name], check=True)
            subprocess.run(["ip", "netns", "delete", name], check=True)
        words = (sys.executable, "-m", "tests.support.kubernetes.kubelet", self.kubeconfig, images, self.folder / "run")
        self._start(
            "kubelet", *MOUNTING, self.folder, *words, environment={"PYTHONPATH": str(ROOT), "OUTSIDE": self.outside}
        )

    # What tests do

    def kubectl(self, *words: str, text: str | None = None, check: bool = True) -> str:
        """Run `kubectl`; returns its output. Raises AssertionError when it fails, unless `check` is off."""
        with self.island.inside():
            done = subprocess.run(
                [self.program, "kubectl", f"--kubeconfig={self.kubeconfig}", *words],
                env={**os.environ, "KUBECACHEDIR": str(self.folder / "cache")},  # All clusters have one address.
                input=text,
                capture_output=True,
                text=True,
                timeout=300,
                check=False,
            )
        assert not check or done.returncode == 0, f"kubectl {' '.join(words)}: {done.stderr}\n{done.stdout}"
        return done.stdout if check else done.stdout + done.stderr

    def helm(self, *words: str, check: bool = True) -> str:
        """Run `helm` for the namespace `lictor`, like `kubectl`."""
        command = [need_program("helm"), *words, "--namespace=lictor", f"--kubeconfig={self.kubeconfig}"]
        with self.island.inside():
            done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert not check or done.returncode == 0, f"helm {' '.join(words)}: {done.stderr}\n{self.logs()}"
        return done.stdout if check else done.stdout + done.stderr

    def apply(self, text: str) -> str:
        """`kubectl apply`."""
        return self.kubectl("apply", "-f", "-", text=text)

    def get(self, *words: str) -> Any:
        """An object, or a list of them."""
        found = json.loads(self.kubectl("get", *words, "-o", "json"))
        return found.get("items", found)

    def until(self, condition: Callable[[], T], what: str, seconds: float = START_SECONDS) -> T:
        """Wait until a condition holds and return it. The logs are part of the failure."""

        def exited() -> list[str]:
            return [name for name, process in self._processes.items() if process.poll() is not None]

        def logs() -> str:
            return self.logs(*exited() or [name for name in self._processes if name.endswith("kubelet")])

        ignore = (*NOT_READY, TypeError)
        return until(condition, seconds, what=what, logs=logs, has_failed=exited, ignore=ignore, interval=0.1)

    def logs(self, *names: str) -> str:
        """The end of the logs of processes and containers."""
        files = [self.folder / f"{name}.log" for name in names]
        files += sorted(self.folder.glob(self.container_logs))
        return "\n".join(f"--- {file}\n{file.read_text(errors='replace')[-3000:]}" for file in files if file.exists())

    def pod_log(self, name: str, container: str) -> str:
        """The log of a Pod's container; `name` is a prefix of the Pod's name."""
        files = sorted((self.folder / "run").glob(f"{name}*/{container}.log"))
        return "".join(file.read_text(errors="replace") for file in files)

    @contextlib.contextmanager
    def host(self, name: str, address: str) -> Iterator[str]:
        """A host that is not a Kubernetes node but can reach Pods; provides its network namespace."""
        namespace = f"{PREFIX}-{os.getpid()}-{name}"
        with self.island.inside():
            subprocess.run(["ip", "netns", "add", namespace], check=True)
            for words in (
                f"link add {name} type veth peer name eth0 netns {namespace}",
                f"link set {name} master {BRIDGE} up",
                f"-n {namespace} link set lo up",
                f"-n {namespace} addr add {address}/16 dev eth0",
                f"-n {namespace} link set eth0 up",
                f"-n {namespace} route add default via {HOST}",
            ):
                subprocess.run(["ip", *words.split()], check=True, capture_output=True)
        try:
            yield namespace
        finally:
            subprocess.run(["ip", "netns", "delete", namespace], check=False)

    @contextlib.contextmanager
    def inside(self, pod: str = "", namespace: str = "default") -> Iterator[None]:
        """Move the calling thread into a Pod's network, or into that of the nodes."""
        if not pod:
            with self.island.inside():
                yield
            return
        uid = self.get("pod", pod, "-n", namespace)["metadata"]["uid"]
        with enter_named(pod_namespace(os.getpid(), uid)):
            yield
