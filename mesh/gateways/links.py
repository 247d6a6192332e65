"""The services behind a gateway, from its configuration entry. Pure; the table is `server.state.gateways`."""

from collections.abc import Iterator, Sequence
from typing import TypeVar

from model.kinds import ServiceKind
from model.namespaces import ANY_NAMESPACE, DEFAULT_PARTITION, Stored, resolve
from model.structs.catalog import VIRTUAL_TAG, GatewayService, ServiceRef, referred_service
from model.structs.config_entries import (
    IngressGatewayConfigEntry,
    IngressService,
    LinkedService,
    TerminatingGatewayConfigEntry,
)

WILDCARD = "*"
ADDRESS_TAG_PREFIX = f"{VIRTUAL_TAG}:"

GatewayEntry = IngressGatewayConfigEntry | TerminatingGatewayConfigEntry
Listed = TypeVar("Listed", IngressService, LinkedService)


def address_tag(service: ServiceRef) -> str:
    """Return the tagged address under which a terminating gateway's instances list a service's virtual address."""
    name = f"{DEFAULT_PARTITION}/{service.namespace}/{service.name}" if service.namespace else service.name
    return ADDRESS_TAG_PREFIX + name


def linked_namespaces(entry: GatewayEntry) -> set[Stored]:
    """Return the namespaces of a gateway's services; "*" stands for all."""
    if isinstance(entry, TerminatingGatewayConfigEntry):
        return {resolve(listed.namespace, entry.namespace) for listed in entry.services or ()}
    services = (listed for listener in entry.listeners or () for listed in listener.services or ())
    return {resolve(listed.namespace, entry.namespace) for listed in services}


def compose_links(entry: GatewayEntry, covered: Sequence[ServiceRef]) -> list[GatewayService]:
    """Return the links of a gateway to the services that it names, and by its wildcards to the `covered` ones.

    The links carry no indexes.
    """
    gateway = ServiceRef(entry.name, entry.namespace)
    if isinstance(entry, IngressGatewayConfigEntry):
        return [
            GatewayService(
                gateway=gateway,
                service=service,
                gateway_kind=ServiceKind.INGRESS_GATEWAY,
                port=listener.port,
                protocol=listener.protocol,
                hosts=listed.hosts or None,
                from_wildcard=listed.name == WILDCARD,
            )
            for listener in entry.listeners or ()
            for listed, service in _expand(entry, listener.services or (), covered)
        ]
    return [
        GatewayService(
            gateway=gateway,
            service=service,
            gateway_kind=ServiceKind.TERMINATING_GATEWAY,
            ca_file=linked.ca_file,
            cert_file=linked.cert_file,
            key_file=linked.key_file,
            sni=linked.sni,
            disable_auto_host_rewrite=linked.disable_auto_host_rewrite,
            from_wildcard=linked.name == WILDCARD,
        )
        for linked, service in _expand(entry, entry.services or (), covered)
    ]


def _expand(
    entry: GatewayEntry, items: Sequence[Listed], candidates: Sequence[ServiceRef]
) -> Iterator[tuple[Listed, ServiceRef]]:
    """Yield each item with the services that it stands for; a service belongs to the most specific item."""
    named = [referred_service(item, entry.namespace) for item in items]
    explicit = set(named)
    for item, service in zip(items, named, strict=True):
        if service.name != WILDCARD:
            yield item, service
            continue
        for candidate in candidates:
            is_covered = candidate.namespace == service.namespace or (
                service.namespace == ANY_NAMESPACE and ServiceRef(WILDCARD, candidate.namespace) not in explicit
            )
            if is_covered and candidate not in explicit:
                yield item, candidate
