"""Thousands of Pods: the cost of the Kubernetes controller, how soon a Pod appears in DNS, and bursts of changes.

Uses a real API server with its endpoint controllers. The Pods run nothing: this process marks them ready, as kubelets
do.
"""

import asyncio
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from dnslib import DNSRecord

from benchmarks.support.measure import Figure, percentile, precise_cpu_seconds, resident_bytes
from eventloop.launcher import COMMAND_LINE, compose_command
from kubernetes_controller.annotation_names import STATUS
from kubernetes_controller.client.api import KubernetesApi
from kubernetes_controller.client.kubeconfig import find_access
from kubernetes_controller.client.objects import EndpointSlice
from kubernetes_controller.controller import NAME
from tests.support.kubernetes.control_plane import ControlPlane, need_kubernetes
from tests.support.kubernetes.gateway_api import define

DNS = ("127.0.0.1", 8600)
PER_SERVICE = 5
PER_NAMESPACE = 50
AT_ONCE = 32
"""Concurrent requests to the API server."""
CHANGES = 200
"""The number of Pods whose time to appear in DNS is measured."""
GATEWAY_API = "/apis/gateway.networking.k8s.io/v1/namespaces"
TIMEOUT = 900.0
"""Overall timeout in seconds."""


class _Pod(NamedTuple):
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


async def _all(work: Callable[[Any], Awaitable[Any]], items: Iterator[Any]) -> None:
    """Run `work` on each item, several at a time."""

    async def some() -> None:
        for item in items:
            await work(item)

    await asyncio.gather(*(some() for _ in range(AT_ONCE)))


async def _addresses(pod: _Pod) -> set[str]:
    """Resolve a Pod's service in DNS. Uses TCP, because a UDP response holds only some of many instances."""
    reader, writer = await asyncio.open_connection(*DNS)
    try:
        question = DNSRecord.question(f"{pod.service}.service.{pod.namespace}.ns.consul").pack()
        writer.write(len(question).to_bytes(2, "big") + question)
        answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
        return {str(one.rdata) for one in DNSRecord.parse(answer).rr}
    finally:
        writer.close()


async def _until(pod: _Pod, there: bool) -> None:
    async with asyncio.timeout(TIMEOUT):
        while (pod.address in await _addresses(pod)) != there:
            await asyncio.sleep(0.005)


@contextmanager
def _lictor(folder: Path, *words: str) -> Iterator[int]:
    """Run one of lictor's processes; yields its PID."""
    with (folder / f"{words[0]}.log").open("w") as log:
        process = subprocess.Popen(compose_command(COMMAND_LINE, *words), stdout=log, stderr=log)
    try:
        yield process.pid
    finally:
        process.terminate()
        process.wait(60)


async def run(full: bool) -> list[Figure]:
    """Measure 5,000 Pods in 100 namespaces with `full`, otherwise a tenth.

    Needs root, and the Kubernetes binaries on the PATH.
    """
    try:
        need_kubernetes()
    except pytest.skip.Exception as missing:
        print(missing)
        return []
    count = 5000 if full else 500
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        plane = stack.enter_context(ControlPlane(folder, None))
        define(plane)
        stack.enter_context(plane.island.inside())
        stack.enter_context(_lictor(folder, "agent", "-dev", "-bind=127.0.0.1"))
        words = ("-servers=127.0.0.1", "-http-port=8500", f"-kubeconfig={plane.kubeconfig}", "-port=8443", "-gateways")
        pid = stack.enter_context(_lictor(folder, "kubernetes", "controller", *words))
        api = KubernetesApi(find_access(str(plane.kubeconfig)))
        try:
            pods = [_Pod(number) for number in range(count)]
            return [*await _measured(api, pid, pods), *await _flooded(api, pid, pods), *_long_turns(folder)]
        finally:
            await api.close()


async def _fill(api: KubernetesApi, pods: list[_Pod]) -> None:
    """Create all Pods, with their namespaces, Services and nodes."""

    async def make_namespace(pod: _Pod) -> None:
        await api.create("/api/v1/namespaces", {"metadata": {"name": pod.namespace}})
        while not (await api.get(f"/api/v1/namespaces/{pod.namespace}/serviceaccounts"))["items"]:
            await asyncio.sleep(0.1)

    async def expose(pod: _Pod) -> None:
        spec = {"selector": {"app": pod.service}, "ports": [{"port": 80, "targetPort": 8080}]}
        await api.create(
            f"/api/v1/namespaces/{pod.namespace}/services", {"metadata": {"name": pod.service}, "spec": spec}
        )

    async def start(pod: _Pod) -> None:
        await api.create(f"/api/v1/namespaces/{pod.namespace}/pods", pod.document())
        await api.merge(f"{pod.path}/status", pod.status(True))

    for node in {pod.node for pod in pods}:
        await api.create("/api/v1/nodes", {"metadata": {"name": node}})
    await _all(make_namespace, iter(pods[::PER_NAMESPACE]))
    await _all(expose, iter(pods[::PER_SERVICE]))
    await _all(start, iter(pods))


async def _delays(api: KubernetesApi, pods: list[_Pod]) -> tuple[list[float], list[float]]:
    """Return the seconds until a Pod is in DNS: from when it is ready, and from when its endpoint slice shows that."""
    told: dict[tuple[str, bool], float] = {}

    async def listen() -> None:
        async for change in api.watch("/apis/discovery.k8s.io/v1/endpointslices", EndpointSlice):
            for one in (change.value.endpoints or ()) if change.value is not None else ():
                told[one.addresses[0], one.ready] = time.perf_counter()

    listening = asyncio.ensure_future(listen())
    await asyncio.sleep(5)
    delays, own = [], []
    for pod in pods:
        await api.merge(f"{pod.path}/status", pod.status(False))
        await _until(pod, False)
        ready = time.perf_counter()
        await api.merge(f"{pod.path}/status", pod.status(True))
        await _until(pod, True)
        answered = time.perf_counter()
        delays.append(answered - ready)
        own.append(answered - told.get((pod.address, True), answered))
    listening.cancel()
    return delays, own


async def _measured(api: KubernetesApi, pid: int, pods: list[_Pod]) -> list[Figure]:
    await api.create("/api/v1/namespaces/default/secrets", {"metadata": {"name": NAME}})
    while "holderIdentity" not in str(await api.get("/apis/coordination.k8s.io/v1/namespaces/default/leases")):
        await asyncio.sleep(0.1)  # It mirrors namespaces only if it finds no Pods at its first start.
    idle, used = resident_bytes(pid), precise_cpu_seconds(pid)
    await _fill(api, pods)
    await _all(lambda pod: _until(pod, True), iter(pods))
    filled = precise_cpu_seconds(pid)
    delays, own = await _delays(api, pods[:: len(pods) // CHANGES])
    changed = precise_cpu_seconds(pid)
    await asyncio.sleep(60)
    resting = precise_cpu_seconds(pid) - changed
    name = f"{len(pods):,} Pods"
    return [
        Figure(f"{name}: the controller's CPU until all are in DNS", filled - used, "s"),
        Figure(f"{name}: its memory", resident_bytes(pid) / 1e6, "MB", idle / 1e6, "without Pods"),
        Figure(f"{name}: its CPU in a minute in which nothing happens", resting, "s"),
        Figure("a Pod is ready, or no more: its CPU", 1e3 * (changed - filled) / (2 * len(delays)), "ms"),
        Figure("from a ready Pod to DNS, median", 1e3 * percentile(delays, 0.5), "ms"),
        Figure("from a ready Pod to DNS, 99th percentile", 1e3 * percentile(delays, 0.99), "ms", goal="under 1 s"),
        Figure("from Kubernetes' endpoints to DNS, 99th percentile", 1e3 * percentile(own, 0.99), "ms"),
    ]


async def _flooded(api: KubernetesApi, pid: int, pods: list[_Pod]) -> list[Figure]:
    """Create a Service of all Pods in each namespace, and two routes of a Gateway for each of the other Services."""
    targets = pods[::PER_SERVICE] * 2

    async def route(number: int) -> None:
        rules = [{"backendRefs": [{"name": targets[number].service, "port": 80}]}]
        spec = {
            "parentRefs": [{"name": "edge", "namespace": "default"}],
            "hostnames": [f"host-{number}.example"],
            "rules": rules,
        }
        about = {"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute"}
        await api.create(
            f"{GATEWAY_API}/{targets[number].namespace}/httproutes",
            {**about, "metadata": {"name": f"r{number}"}, "spec": spec},
        )

    async def is_accepted(number: int) -> bool:
        parents = (
            (await api.get(f"{GATEWAY_API}/{targets[number].namespace}/httproutes/r{number}"))
            .get("status", {})
            .get("parents")
        )
        return bool(parents) and all(condition["status"] == "True" for condition in parents[0]["conditions"])

    used = precise_cpu_seconds(pid)
    spec: dict[str, Any] = {"selector": {"all": "pods"}, "ports": [{"port": 80, "targetPort": 8080}]}
    for pod in pods[::PER_NAMESPACE]:
        await api.create(f"/api/v1/namespaces/{pod.namespace}/services", {"metadata": {"name": "all"}, "spec": spec})
    listener = {"name": "http", "port": 80, "protocol": "HTTP", "allowedRoutes": {"namespaces": {"from": "All"}}}
    spec = {"gatewayClassName": "lictor", "listeners": [listener]}
    gateway = {"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": {"name": "edge"}}
    await api.create(f"{GATEWAY_API}/default/gateways", {**gateway, "spec": spec})
    await _all(route, iter(range(len(targets))))
    async with asyncio.timeout(TIMEOUT):
        for number in range(len(targets)):
            while not await is_accepted(number):
                await asyncio.sleep(1)
    name = f"{len(targets):,} routes and a second Service for {len(pods):,} Pods"
    return [
        Figure(f"{name}: the controller's CPU until all are accepted", precise_cpu_seconds(pid) - used, "s"),
        Figure(f"{name}: its memory at most", _peak_bytes(pid) / 1e6, "MB"),
    ]


def _peak_bytes(pid: int) -> int:
    return 1024 * int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0])


def _long_turns(folder: Path) -> Iterator[Figure]:
    """Yield how often the watchdogs reported a loop iteration of 50 ms or more, and print where."""
    for name, file in (("controller", "kubernetes.log"), ("server", "agent.log")):
        reports = [line for line in (folder / file).read_text().splitlines() if "held the event loop" in line]
        print(*reports, sep="\n", end="\n" if reports else "")
        yield Figure(f"seconds in which the {name}'s event loop was held for 50 ms", len(reports), "", goal="none")
