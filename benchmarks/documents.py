"""A server's CPU time for one changed document among thousands, beside the last release."""

import json
from collections.abc import Sequence
from typing import Any

from benchmarks.support.clusters import LictorCluster, request, running
from benchmarks.support.measure import Figure, cpu_with_ended_children
from tests.system.upgrade.releases import RELEASES, checkout, program

SERVICES, FULL_SERVICES = 100, 1000
CHANGES = 3


def _compose_documents(number: int, weight: int = 90) -> list[dict[str, Any]]:
    """Return the VirtualService, the DestinationRule and the AuthorizationPolicy of a service."""
    name, weights = f"s{number}", {"v1": weight, "v2": 100 - weight}
    route = [{"destination": {"host": name, "subset": subset}, "weight": share} for subset, share in weights.items()]
    subsets = [{"name": subset, "labels": {"version": subset}} for subset in weights]
    rule = {"from": [{"source": {"principals": [f"cluster.local/ns/default/sa/s{number + 1}"]}}]}
    specs = [
        ("networking", "VirtualService", {"hosts": [name], "http": [{"route": route}]}),
        ("networking", "DestinationRule", {"host": name, "subsets": subsets}),
        ("security", "AuthorizationPolicy", {"selector": {"matchLabels": {"app": name}}, "rules": [rule]}),
    ]
    return [
        {"apiVersion": f"{group}.istio.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        for group, kind, spec in specs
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
        return [first, sum(changes) / CHANGES, _write(cluster, _compose_documents(services))]


async def run(full: bool) -> list[Figure]:
    """Measure this tree and the last release."""
    services = FULL_SERVICES if full else SERVICES
    commit, release = list(RELEASES.items())[-1]
    ours, theirs = (measure(command, services) for command in ((), program(checkout(commit))))
    names = (f"writing {3 * services:,} documents", "a changed route among them", "the documents of a new service")
    return [Figure(name, new, "s", old, release) for name, new, old in zip(names, ours, theirs, strict=True)]
