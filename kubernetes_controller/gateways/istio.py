"""Reads what the controller needs of Istio's Gateways; `mesh.documents` translates them as they are. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from kubernetes_controller.client.objects import Resource
from kubernetes_controller.gateways.objects import Key
from mesh.documents.istio import services
from mesh.documents.istio.traffic.gateway_routes import gateway_key
from mesh.hosts import ANY, covers


class _Port(msgspec.Struct, frozen=True):
    number: int


class ServerTlsSettings(msgspec.Struct, rename="camel", frozen=True):
    """The TLS of a server."""

    mode: str = ""
    credential_name: str = ""


class IstioServer(msgspec.Struct, frozen=True):
    """A port of a Gateway, with its hosts as `[NAMESPACE/]HOST`."""

    port: _Port
    hosts: list[str] = []
    tls: ServerTlsSettings | None = None


class _Routed(msgspec.Struct, frozen=True):
    hosts: list[str] = []
    gateways: list[str] = []


class IstioGateway(NamedTuple):
    """A Gateway that runs in the gateway `running`; `targets` maps its ports to those on which that one listens."""

    document: Resource
    running: Key
    targets: Mapping[int, int]
    servers: Sequence[IstioServer]

    def port_of(self, server: IstioServer) -> int:
        """Return the port on which a server listens."""
        return self.targets.get(server.port.number, server.port.number)


class _Claim(NamedTuple):
    """A host that a Gateway serves at a port, by the server for `pattern`."""

    position: int
    gateway: Key
    port: int
    host: str
    pattern: str
    has_tls: bool


def is_istio_gateway(resource: Resource) -> bool:
    """Return whether a document is a Gateway of Istio."""
    return resource.kind == "Gateway" and resource.api_version.startswith(f"{services.GROUP}/")


def read_selector(document: Resource) -> dict[str, str]:
    """Return the selector of a Gateway; an invalid one is empty."""
    try:
        return msgspec.convert(document.spec.get("selector"), dict[str, str])
    except msgspec.ValidationError:
        return {}


def read_servers(document: Resource) -> list[IstioServer]:
    """Return the servers of a Gateway; none if they are invalid, which its translation reports."""
    try:
        return msgspec.convert(document.spec.get("servers"), list[IstioServer])
    except msgspec.ValidationError:
        return []


def find_taken_hosts(
    gateways: Mapping[Key, IstioGateway], resources: Sequence[Resource]
) -> Iterator[tuple[Key, tuple[int, str, str]]]:
    """Yield each Gateway that must not serve a host, with the port, the host and the reason.

    At each port, a host belongs to the namespace of the Gateway that served it first, by name or by a VirtualService
    for its wildcard. `resources` are all documents, the oldest first.
    """
    owners: dict[tuple[Key, int], dict[str, _Claim]] = {}
    for claim in sorted(_list_claims(gateways, resources)):
        known = owners.setdefault((gateways[claim.gateway].running, claim.port), {})
        if not claim.host.startswith(ANY):
            rivals = [known.setdefault(claim.host, claim)]
        else:  # Clients get the certificate of the narrowest wildcard.
            below = (item for item in known.values() if claim.has_tls and covers(claim.host, item.host))
            rivals = [item for item in below if not covers(claim.host, item.pattern)]
        if rival := next((item for item in rivals if item.gateway[0] != claim.gateway[0]), None):
            reason = f"the older Gateway {'/'.join(rival.gateway)} serves {rival.host} at this port"
            yield claim.gateway, (claim.port, claim.host, reason)


def _list_claims(gateways: Mapping[Key, IstioGateway], resources: Sequence[Resource]) -> Iterator[_Claim]:
    positions = {item.metadata.key: number for number, item in enumerate(resources) if is_istio_gateway(item)}

    def list_patterns(key: Key) -> Iterator[tuple[str, _Claim]]:
        for server in gateways[key].servers:
            port, has_tls = gateways[key].port_of(server), server.tls not in (None, ServerTlsSettings())
            for namespace, _, host in (text.rpartition("/") for text in server.hosts):
                allowed = {"": ANY, ".": key[0]}.get(namespace, namespace)
                yield allowed, _Claim(positions[key], key, port, host, host, has_tls)

    yield from (claim for key in gateways for _, claim in list_patterns(key))
    for position, resource in enumerate(resources):
        if resource.kind != "VirtualService":
            continue
        try:
            spec, namespace = msgspec.convert(resource.spec, _Routed), resource.metadata.namespace
        except msgspec.ValidationError:
            continue
        yield from (
            claim._replace(position=max(position, claim.position), host=host)
            for key in gateways.keys() & {gateway_key(text, namespace) for text in spec.gateways}
            for allowed, claim in list_patterns(key)
            for host in map(str.lower, spec.hosts)
            if allowed in (ANY, namespace) and not host.startswith(ANY) and covers(claim.pattern, host)
        )
