"""Finds the ports at which the other meshes detect HTTP, and lictor only counts it. Pure."""

from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from agent.cli.commands.migrate.findings import DIFFERS, Finding
from kubernetes_controller.client.objects import Metadata, ServicePort
from kubernetes_controller.services.port_protocols import may_be_http
from mesh.documents.linkerd.annotations import ACCRUAL


def check_protocols(
    objects: Iterable[tuple[Mapping[str, Any], Metadata]], meshed: Container[str], is_linkerd: bool
) -> Iterator[Finding]:
    """Yield the findings for all Services of the `meshed` namespaces with a port that declares no protocol."""
    names = sorted(
        f"{about.namespace or 'default'}/{about.name}"
        for item, about in objects
        if item.get("kind") == "Service" and (about.namespace or "default") in meshed and _lacks_protocol(item, about)
    )
    if names:
        subject = f"Service {names[0]}" + (f" and {len(names) - 1} more" if len(names) > 1 else "")
        text = "at a port without a declared protocol, connections are balanced, logged and exported, not requests"
        yield Finding(DIFFERS, subject, text, "If it carries HTTP or gRPC, give the port that `appProtocol`.")
    if names and is_linkerd:
        text = "at a port without a declared protocol, l5d-client-id is not set, and a caller's own value may pass"
        yield Finding(DIFFERS, subject, text, "If a program trusts that header, give its port `appProtocol: http`.")


def _lacks_protocol(service: Mapping[str, Any], about: Metadata) -> bool:
    try:
        ports = msgspec.convert(service["spec"]["ports"], list[ServicePort])
    except (msgspec.ValidationError, KeyError, TypeError):
        return False
    if len(ports) == 1 and ACCRUAL in about.annotations:  # The breaker makes that port speak HTTP.
        return False
    return any(may_be_http(port) for port in ports)
