"""A real API server with lictor's controller and one server. Its Pods run nothing: this process marks them ready."""

import asyncio
import subprocess
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from eventloop.launcher import COMMAND_LINE, compose_command
from kubernetes_controller.annotation_names import STATUS
from kubernetes_controller.client.api import KubernetesApi
from kubernetes_controller.client.kubeconfig import find_access
from kubernetes_controller.controller import NAME
from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.kubernetes.gateway_api import define

HTTP_PORT = 8500
PER_SERVICE = 5
PER_NAMESPACE = 50
AT_ONCE = 32
"""Concurrent requests to the API server."""
TIMEOUT = 900.0
"""Overall timeout in seconds."""


class IdlePod(NamedTuple):
    """A Pod, whose number determines its Service, its namespace and its node."""

    number: int

    @property
    def service(self) -> str:
        return f"app-{self.number // PER_SERVICE}"

    @property
    def namespace(self) -> str:
        return f"team-{self.number // PER_NAMESPACE}"

    @property
    def node(self) -> str:
        return f"n{self.number % 50}"

    @property
    def path(self) -> str:
        return f"/api/v1/namespaces/{self.namespace}/pods/pod-{self.number}"

    @property
    def address(self) -> str:
        return f"10.{128 + (self.number >> 16)}.{self.number >> 8 & 255}.{self.number & 255}"

    def document(self) -> dict[str, Any]:
        """The Pod's manifest, after injection and binding to a node."""
        about = {
            "name": f"pod-{self.number}",
            "labels": {"app": self.service, "all": "pods"},
            "annotations": {STATUS: "injected"},
        }
        container = {"name": "app", "image": "app", "ports": [{"containerPort": 8080}]}
        spec = {"nodeName": self.node, "serviceAccountName": "default", "containers": [container]}
        return {"metadata": about, "spec": spec}

    def status(self, ready: bool) -> dict[str, Any]:
        conditions = [{"type": kind, "status": str(ready)} for kind in ("Ready", "ContainersReady")]
        places = {"podIP": self.address, "podIPs": [{"ip": self.address}], "hostIP": f"10.0.0.{self.number % 50 + 1}"}
        return {"status": {"phase": "Running", "conditions": conditions, **places}}


async def for_all(work: Callable[[Any], Awaitable[Any]], items: Iterator[Any]) -> None:
    """Run `work` on each item, several at a time."""

    async def some() -> None:
        for item in items:
            await work(item)

    await asyncio.gather(*(some() for _ in range(AT_ONCE)))


class ControlledCluster(NamedTuple):
    """The processes of a cluster, and the folder with their logs."""

    api: KubernetesApi
    controller_pid: int
    server_pid: int
    folder: Path


@contextmanager
def _run_lictor(folder: Path, command: Sequence[str], *words: str) -> Iterator[int]:
    """Run one of lictor's processes; yields its PID."""
    with (folder / f"{words[0]}.log").open("w") as log:
        process = subprocess.Popen([*command, *words], stdout=log, stderr=log)
    try:
        yield process.pid
    finally:
        process.terminate()
        process.wait(60)


@asynccontextmanager
async def controlled_cluster(command: Sequence[str] = (), definitions: str = "") -> AsyncIterator[ControlledCluster]:
    """Run a cluster with the Gateway API and more `definitions`, and enter its network. `command` is another lictor."""
    command = command or compose_command(COMMAND_LINE)
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        plane = stack.enter_context(ControlPlane(folder, None))
        if definitions:
            plane.apply(definitions)
        define(plane)
        stack.enter_context(plane.island.inside())
        server = stack.enter_context(_run_lictor(folder, command, "agent", "-dev", "-bind=127.0.0.1"))
        flags = ("-servers=127.0.0.1", f"-http-port={HTTP_PORT}", f"-kubeconfig={plane.kubeconfig}", "-port=8443")
        controller = stack.enter_context(_run_lictor(folder, command, "kubernetes", "controller", *flags, "-gateways"))
        api = KubernetesApi(find_access(str(plane.kubeconfig)))
        stack.push_async_callback(api.close)
        await api.create("/api/v1/namespaces/default/secrets", {"metadata": {"name": NAME}})
        while "holderIdentity" not in str(await api.get("/apis/coordination.k8s.io/v1/namespaces/default/leases")):
            await asyncio.sleep(0.1)  # It mirrors namespaces only if it finds no Pods at its first start.
        yield ControlledCluster(api, controller, server, folder)


async def fill(api: KubernetesApi, pods: list[IdlePod]) -> None:
    """Create all Pods, with their namespaces, Services and nodes."""

    async def make_namespace(pod: IdlePod) -> None:
        await api.create("/api/v1/namespaces", {"metadata": {"name": pod.namespace}})
        while not (await api.get(f"/api/v1/namespaces/{pod.namespace}/serviceaccounts"))["items"]:
            await asyncio.sleep(0.1)

    async def expose(pod: IdlePod) -> None:
        spec = {"selector": {"app": pod.service}, "ports": [{"port": 80, "targetPort": 8080}]}
        await api.create(
            f"/api/v1/namespaces/{pod.namespace}/services", {"metadata": {"name": pod.service}, "spec": spec}
        )

    async def start(pod: IdlePod) -> None:
        await api.create(f"/api/v1/namespaces/{pod.namespace}/pods", pod.document())
        await api.merge(f"{pod.path}/status", pod.status(True))

    for node in {pod.node for pod in pods}:
        await api.create("/api/v1/nodes", {"metadata": {"name": node}})
    await for_all(make_namespace, iter({pod.namespace: pod for pod in pods}.values()))
    await for_all(expose, iter({pod.service: pod for pod in pods}.values()))
    await for_all(start, iter(pods))
