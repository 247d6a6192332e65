"""The services behind a gateway, from its configuration entry. Pure; the table is `server.state.gateways`."""

from collections.abc import Callable, Iterable

from model.kinds import ServiceKind
from model.structs.catalog import GatewayService, ServiceRef
from model.structs.config_entries import IngressGatewayConfigEntry, TerminatingGatewayConfigEntry

WILDCARD = "*"

GatewayEntry = IngressGatewayConfigEntry | TerminatingGatewayConfigEntry


def compose_links(entry: GatewayEntry, services: Iterable[str], in_mesh: Callable[[str], bool]) -> list[GatewayService]:
    """Return the links of a gateway to the services that it names or that its wildcard covers.

    An ingress gateway's wildcard covers the services in the mesh, a terminating gateway's covers all services.
    `services` are plain services of the catalog, and `in_mesh` returns whether one has instances in the mesh. The links
    carry no indexes.
    """
    if isinstance(entry, IngressGatewayConfigEntry):
        return _ingress_links(entry, services, in_mesh)
    return _terminating_links(entry, services)


def _ingress_links(
    entry: IngressGatewayConfigEntry, services: Iterable[str], in_mesh: Callable[[str], bool]
) -> list[GatewayService]:
    result: list[GatewayService] = []
    covered = [name for name in services if in_mesh(name)]
    for listener in entry.listeners or ():
        explicit_names = {service.name for service in listener.services or ()}
        for service in listener.services or ():
            from_wildcard = service.name == WILDCARD
            names = [name for name in covered if name not in explicit_names] if from_wildcard else [service.name]
            result.extend(
                GatewayService(
                    gateway=ServiceRef(name=entry.name),
                    service=ServiceRef(name=name),
                    gateway_kind=ServiceKind.INGRESS_GATEWAY,
                    port=listener.port,
                    protocol=listener.protocol,
                    hosts=service.hosts or None,
                    from_wildcard=from_wildcard,
                )
                for name in names
            )
    return result


def _terminating_links(entry: TerminatingGatewayConfigEntry, services: Iterable[str]) -> list[GatewayService]:
    result: list[GatewayService] = []
    explicit_names = {service.name for service in entry.services or ()}
    for service in entry.services or ():
        from_wildcard = service.name == WILDCARD
        names = [name for name in services if name not in explicit_names] if from_wildcard else [service.name]
        result.extend(
            GatewayService(
                gateway=ServiceRef(name=entry.name),
                service=ServiceRef(name=name),
                gateway_kind=ServiceKind.TERMINATING_GATEWAY,
                ca_file=service.ca_file,
                cert_file=service.cert_file,
                key_file=service.key_file,
                sni=service.sni,
                disable_auto_host_rewrite=service.disable_auto_host_rewrite,
                from_wildcard=from_wildcard,
            )
            for name in names
        )
    return result
