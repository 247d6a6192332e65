"""The names that a certificate may carry besides its identity, regardless of what was requested.

The mesh's CA signs for agents and services; servers trust it for that, and browsers trust it for the HTTPS port of
client agents. So a certificate never carries a name that claims more than its owner's identity, such as a server's or
another node's. Services are identified by their identity alone and get no other name, except for ingress and API
gateways: callers outside the mesh reach them by the hosts in their configuration entry. Servers get the one name that
peers use.
"""

import itertools
import re
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from cryptography import x509

from mesh import naming
from mesh.entries.api_gateways import hosts_of
from mesh.hosts import without_port
from mesh.identity.certificates import Address, unmap_address
from mesh.lookup import Lookup
from mesh.naming import TOP_LEVEL_DOMAIN, AgentIdentity, Identity, ServerIdentity, ServiceIdentity
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, Stored, resolve, stored
from model.structs.api_gateway import APIGatewayConfigEntry, HTTPRouteConfigEntry, TCPRouteConfigEntry
from model.structs.config_entries import IngressGatewayConfigEntry

_LABEL = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST_NAME = re.compile(rf"(?:\*\.)?{_LABEL}(?:\.{_LABEL})*")
MAX_NAME = 253


def requested_names(request: x509.CertificateSigningRequest) -> tuple[list[str], list[Address]]:
    """Return the DNS names and the IP addresses in a request."""
    try:
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return [], []
    addresses = [address for address in names.get_values_for_type(x509.IPAddress) if isinstance(address, Address)]
    return names.get_values_for_type(x509.DNSName), addresses


def _in_cluster(name: str, domain: str) -> bool:
    """Return whether a DNS name is one of the cluster's own."""
    return any(name == suffix or name.endswith(f".{suffix}") for suffix in (domain, TOP_LEVEL_DOMAIN))


def _is_agent_name(identity: AgentIdentity, name: str, domain: str) -> bool:
    """Return whether a client agent may have a name: `localhost`, its node, or an outside name (`dns_san`)."""
    node = identity.node.lower()
    if "." not in name:
        return name in ("localhost", node)
    if _in_cluster(name, domain):
        own_names = (f"{node}.node.{domain}", f"{node}.node.{identity.datacenter.lower()}.{domain}")
        return "." not in node and name in own_names
    return not name.rpartition(".")[2].isdigit()  # Some clients read "10.0.0.1" as an address.


class Gateway(NamedTuple):
    """What the entries of an ingress or API gateway name: hosts, and the namespaces of services."""

    hosts: Collection[str] = ()
    namespaces: tuple[Stored, ...] = ("",)


def find_gateway(lookup: Lookup, identity: ServiceIdentity) -> Gateway | None:
    """Return what the entries of an ingress or API gateway name; None for other services."""
    name, own = identity.service, stored(identity.namespace)
    hosts: list[str] = []
    namespaces = {own}
    if isinstance(entry := lookup(EntryKind.API_GATEWAY, name, own), APIGatewayConfigEntry):
        hosts += [listener.hostname for listener in entry.listeners or ()]
        bound = lookup(EntryKind.BOUND_API_GATEWAY, name, own)
        for item in {route for listener in (bound and bound.listeners) or () for route in listener.routes or ()}:
            route = lookup(item.kind, item.name, resolve(item.namespace, own))
            if isinstance(route, HTTPRouteConfigEntry):
                hosts += hosts_of(route)
                services = [service for rule in route.rules or () for service in rule.services or ()]
                namespaces.update(resolve(service.namespace, route.namespace) for service in services)
            elif isinstance(route, TCPRouteConfigEntry):
                namespaces.update(resolve(service.namespace, route.namespace) for service in route.services or ())
    elif isinstance(entry := lookup(EntryKind.INGRESS_GATEWAY, name, own), IngressGatewayConfigEntry):
        for served in (service for listener in entry.listeners or () for service in listener.services or ()):
            hosts += map(without_port, served.hosts or ())
            namespaces.add(resolve(served.namespace, own))
    else:
        return None
    return Gateway(hosts, tuple(namespaces))


def _is_gateway_name(datacenter: str, name: str, domain: str, alt_domain: str, gateway: Gateway) -> bool:
    """Return whether a gateway may have a name: the DNS wildcard of its services, or one of its hosts."""
    candidates = [stored(label) for label in ("", *name.split(".")[2:3])]
    namespaces = candidates if ANY_NAMESPACE in gateway.namespaces else gateway.namespaces
    for kind, zone in itertools.product(("ingress", "api-gateway"), (domain, alt_domain or domain)):
        if any(name in naming.gateway_wildcards(kind, datacenter.lower(), zone, item) for item in namespaces):
            return True
    return not _in_cluster(name, domain) and name in {host.lower().removesuffix(".") for host in gateway.hosts}


def allowed_names(
    identity: Identity,
    dns_names: Iterable[str],
    addresses: Iterable[Address],
    domain: str,
    belongs_to_other_node: Callable[[str], bool] = lambda address: False,
    gateway: Gateway | None = None,
    alt_domain: str = "",
) -> list[x509.GeneralName]:
    """Return the requested names that a certificate's owner may have; `domain` is that of the agents' DNS.

    `belongs_to_other_node` returns whether an IP address belongs to another node. `gateway` is None unless the owner
    is an ingress or API gateway, whose wildcards may also be in the `alt_domain`.
    """
    domain, alt_domain = domain.strip(".").lower(), alt_domain.strip(".").lower()
    allowed_list: list[x509.GeneralName] = []
    for name in dict.fromkeys(name.lower().removesuffix(".") for name in dns_names):
        if len(name) > MAX_NAME or not _HOST_NAME.fullmatch(name):
            continue
        if isinstance(identity, AgentIdentity):
            allowed = "*" not in name and _is_agent_name(identity, name, domain)
        elif isinstance(identity, ServiceIdentity):
            allowed = gateway is not None and _is_gateway_name(identity.datacenter, name, domain, alt_domain, gateway)
        else:
            allowed = isinstance(identity, ServerIdentity) and name == naming.peering_server_name(
                identity.datacenter.lower(), identity.trust_domain.lower()
            )
        if allowed:
            allowed_list.append(x509.DNSName(name))
    if isinstance(identity, AgentIdentity):
        for address in dict.fromkeys(map(unmap_address, addresses)):
            if str(address) in ("127.0.0.1", "::1") or not (
                address.is_unspecified or belongs_to_other_node(str(address))
            ):
                allowed_list.append(x509.IPAddress(address))
    return allowed_list
