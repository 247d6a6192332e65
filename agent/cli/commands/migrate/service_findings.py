"""Finds the fields of Services, and the habits of Pods, by which a workload could tell that it has a proxy. Pure."""

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any

from agent.cli.commands.migrate.findings import DIFFERS, Finding
from agent.cli.commands.migrate.resource_findings import Workload
from kubernetes_controller.client.objects import Metadata

_PORT_TEST = re.compile(
    r"\b(nc|ncat|netcat)\b[^;|&]* -[a-z]*z|/dev/tcp/|wait-for(-it)?\b|wait-for-port|-wait[ =]tcp://"
)


def check_services(objects: Iterable[tuple[Mapping[str, Any], Metadata]], meshed: Container[str]) -> Iterator[Finding]:
    """Check the Services of the `meshed` namespaces."""
    for item, about in objects:
        namespace, spec = about.namespace or "default", item.get("spec")
        if item.get("kind") != "Service" or namespace not in meshed or not isinstance(spec, dict):
            continue
        subject = f"Service {namespace}/{about.name}"
        if spec.get("sessionAffinity") == "ClientIP" and spec.get("clusterIP") != "None":
            text = (
                "sessionAffinity is kept by a hash of the caller's address: it has no timeout, and some callers move "
                "when a Pod is added"
            )
            yield Finding(DIFFERS, subject, text)
        if spec.get("externalIPs"):
            text = "calls to its externalIPs go around the mesh, so they have no identity for intentions and policies"
            yield Finding(DIFFERS, subject, text, "Let Pods call the Service's name.")


def check_port_tests(workload: Workload) -> Iterator[Finding]:
    """Find the init containers that wait until they can connect to a port."""
    for container in workload.raw["spec"].get("initContainers", ()):
        words = [*container.get("command", ()), *container.get("args", ())]
        if _PORT_TEST.search(" ".join(map(str, words))):
            text = f"{container.get('name')} seems to wait for a port, but the proxy accepts every connection at once"
            yield Finding(DIFFERS, workload.subject, text, "Let it wait for a response of the service.")
