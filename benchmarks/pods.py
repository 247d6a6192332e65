"""Thousands of Pods: the cost of the Kubernetes controller, how soon a Pod appears in DNS, and bursts of changes.

Uses a real API server with its endpoint controllers. The Pods run nothing: this process marks them ready, as kubelets
do. The CPU time of a Pod's start is measured on a real node.
"""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from dnslib import DNSRecord

from benchmarks.support.controlled_cluster import (
    PER_NAMESPACE,
    PER_SERVICE,
    TIMEOUT,
    IdlePod,
    controlled_cluster,
    fill,
    for_all,
)
from benchmarks.support.measure import Figure, percentile, precise_cpu_seconds, resident_bytes
from benchmarks.support.pod_start import measure_pod_start
from kubernetes_controller.client.api import KubernetesApi
from kubernetes_controller.client.objects import EndpointSlice
from tests.support.kubernetes.control_plane import need_kubernetes

DNS = ("127.0.0.1", 8600)
CHANGES = 200
"""The number of Pods whose time to appear in DNS is measured."""
GATEWAY_API = "/apis/gateway.networking.k8s.io/v1/namespaces"


async def _addresses(pod: IdlePod) -> set[str]:
    """Resolve a Pod's service in DNS. Uses TCP, because a UDP response holds only some of many instances."""
    reader, writer = await asyncio.open_connection(*DNS)
    try:
        question = DNSRecord.question(f"{pod.service}.service.{pod.namespace}.ns.consul").pack()
        writer.write(len(question).to_bytes(2, "big") + question)
        answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
        return {str(one.rdata) for one in DNSRecord.parse(answer).rr}
    finally:
        writer.close()


async def _until(pod: IdlePod, there: bool) -> None:
    async with asyncio.timeout(TIMEOUT):
        while (pod.address in await _addresses(pod)) != there:
            await asyncio.sleep(0.005)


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
    async with controlled_cluster() as (api, pid, _, folder):
        pods = [IdlePod(number) for number in range(count)]
        figures = [*await _measured(api, pid, pods), *await _flooded(api, pid, pods), *_long_turns(folder)]
    try:
        figures.append(measure_pod_start())
    except pytest.skip.Exception as missing:
        print(missing)
    return figures


async def _delays(api: KubernetesApi, pods: list[IdlePod]) -> tuple[list[float], list[float]]:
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


async def _measured(api: KubernetesApi, pid: int, pods: list[IdlePod]) -> list[Figure]:
    idle, used = resident_bytes(pid), precise_cpu_seconds(pid)
    await fill(api, pods)
    await for_all(lambda pod: _until(pod, True), iter(pods))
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


async def _flooded(api: KubernetesApi, pid: int, pods: list[IdlePod]) -> list[Figure]:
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
    await for_all(route, iter(range(len(targets))))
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
