"""The CPU time of a server and of the controller for one changed document among thousands, beside the last release.

The rows on Kubernetes need root, and the Kubernetes binaries on the PATH.
"""

import asyncio
import itertools
import json
import statistics
from collections.abc import Sequence
from typing import Any

import pytest

from benchmarks.support.clusters import LictorCluster, request, running
from benchmarks.support.controlled_cluster import (
    HTTP_PORT,
    PER_SERVICE,
    TIMEOUT,
    ControlledCluster,
    IdlePod,
    controlled_cluster,
    fill,
    for_all,
)
from benchmarks.support.measure import Figure, cpu_with_ended_children
from tests.support.kubernetes.control_plane import need_kubernetes
from tests.system.upgrade.releases import RELEASES, checkout, program

SERVICES, FULL_SERVICES = 100, 1000
CHANGES = 5
IDLE_CPU = 0.02
"""The CPU seconds in half a second below which the controller and the server have finished their work."""
_KINDS = {
    "VirtualService": ("networking.istio.io", "virtualservices"),
    "DestinationRule": ("networking.istio.io", "destinationrules"),
    "AuthorizationPolicy": ("security.istio.io", "authorizationpolicies"),
}
"""The group and the plural of each kind."""


def _compose_documents(number: int, weight: int = 90, prefix: str = "s") -> list[dict[str, Any]]:
    """Return the VirtualService, the DestinationRule and the AuthorizationPolicy of a service."""
    name, weights = f"{prefix}{number}", {"v1": weight, "v2": 100 - weight}
    route = [{"destination": {"host": name, "subset": subset}, "weight": share} for subset, share in weights.items()]
    subsets = [{"name": subset, "labels": {"version": subset}} for subset in weights]
    rule = {"from": [{"source": {"principals": [f"cluster.local/ns/default/sa/{prefix}{number + 1}"]}}]}
    specs = [
        ("VirtualService", {"hosts": [name], "http": [{"route": route}]}),
        ("DestinationRule", {"host": name, "subsets": subsets}),
        ("AuthorizationPolicy", {"selector": {"matchLabels": {"app": name}}, "rules": [rule]}),
    ]
    return [
        {"apiVersion": f"{_KINDS[kind][0]}/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        for kind, spec in specs
    ]


def _write(cluster: LictorCluster, documents: Sequence[Any]) -> float:
    """Write documents; returns the CPU seconds of the server."""
    body = json.dumps({"Documents": [{"Document": document} for document in documents]}).encode()
    before = cpu_with_ended_children(cluster.pid(0))
    status, text = request(cluster.http[0], "PUT", "/v1/config-documents", body, seconds=600)
    if status != 200 or not json.loads(text).get("Changes"):
        raise RuntimeError(f"the documents changed nothing: {status} {text[:200]!r}")
    return cpu_with_ended_children(cluster.pid(0)) - before


def measure(command: Sequence[str], services: int) -> list[float]:
    """Return the CPU seconds for writing all documents, for a changed route, and for a new service."""
    with running(LictorCluster(1, 0, command)) as cluster:
        first = _write(cluster, [item for number in range(services) for item in _compose_documents(number)])
        changes = [_write(cluster, _compose_documents(number, 50)[:1]) for number in range(CHANGES)]
        return [first, statistics.median(changes), _write(cluster, _compose_documents(services))]


def _compose_definitions() -> str:
    """Return the definitions of Istio's kinds, without their schemas."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "subresources": {"status": {}}, "schema": schema}
    items = [
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{group}"},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [version],
            },
        }
        for kind, (group, plural) in _KINDS.items()
    ]
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": items})


def _collection(pod: IdlePod, document: dict[str, Any]) -> str:
    group, plural = _KINDS[document["kind"]]
    return f"/apis/{group}/v1/namespaces/{pod.namespace}/{plural}"


async def _wait_until_split(cluster: ControlledCluster, pod: IdlePod, weight: int) -> tuple[float, float]:
    """Wait until a service has a weight and all work is done; returns the CPU seconds of controller and server."""

    def has_weight() -> bool:
        status, text = request(HTTP_PORT, "GET", f"/v1/config/service-splitter/{pod.service}?ns={pod.namespace}")
        return status == 200 and json.loads(text)["Splits"][0]["Weight"] == weight

    last = 0.0
    async with asyncio.timeout(TIMEOUT):
        while True:
            await asyncio.sleep(0.5)
            used = cpu_with_ended_children(cluster.controller_pid), cpu_with_ended_children(cluster.server_pid)
            if sum(used) - last < IDLE_CPU and has_weight():
                return used
            last = sum(used)


async def measure_kubernetes(command: Sequence[str], services: int) -> list[float]:
    """Return the CPU seconds of the controller and of the server for a changed route, until both are idle again.

    Each service has a Service and a Pod, and each namespace ten services.
    """
    pods = [IdlePod(number * PER_SERVICE) for number in range(services)]
    async with controlled_cluster(command, _compose_definitions()) as cluster:

        async def create_documents(number: int) -> None:
            for document in _compose_documents(number, prefix="app-"):
                await cluster.api.create(_collection(pods[number], document), document)

        await fill(cluster.api, pods)
        await for_all(create_documents, iter(range(services)))
        used = [await _wait_until_split(cluster, pods[-1], 90)]
        for number, pod in enumerate(pods[:CHANGES]):
            route = _compose_documents(number, 50, "app-")[0]
            await cluster.api.merge(f"{_collection(pod, route)}/{pod.service}", {"spec": route["spec"]})
            used.append(await _wait_until_split(cluster, pod, 50))
    return [
        statistics.median(after - before for before, after in itertools.pairwise(process))
        for process in zip(*used, strict=True)
    ]


async def run(full: bool) -> list[Figure]:
    """Measure this tree and the last release among 300 documents, and with `full` also among 3,000."""
    commit, release = list(RELEASES.items())[-1]
    try:
        need_kubernetes()
        has_kubernetes = True
    except pytest.skip.Exception as missing:
        print(missing)
        has_kubernetes = False
    figures = []
    for services in (SERVICES, FULL_SERVICES) if full else (SERVICES,):
        names = ["writing all", "a changed route", "the documents of a new service"]
        commands = (), program(checkout(commit))
        ours, theirs = (measure(command, services) for command in commands)
        if has_kubernetes:
            names += ["a changed route on Kubernetes, the controller", "a changed route on Kubernetes, the server"]
            ours += await measure_kubernetes(commands[0], services)
            theirs += await measure_kubernetes(commands[1], services)
        for name, new, old in zip(names, ours, theirs, strict=True):
            figures.append(Figure(f"{3 * services:,} documents: {name}", new, "s", old, release))
    return figures
