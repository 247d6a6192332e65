"""The external hosts that terminating-gateway entries list, and the clusters by which a proxy calls them itself."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Literal, NamedTuple

import msgspec

from mesh import naming
from mesh.entries.external_hosts import DNS_ROUND_ROBIN, NONE, STATIC, find_tls, port_name
from mesh.gateways.links import WILDCARD
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import is_address, is_ip_address, is_remote_address
from mesh.snapshot.parts import ClientTls, Cluster, Endpoint, TlsVersions
from model.filter.errors import FilterError
from model.filter.evaluate import compile_filter
from model.kinds import CONNECT_PROXY, EntryKind
from model.namespaces import ANY_NAMESPACE
from model.structs.base import Query
from model.structs.catalog import CheckServiceNode, NodeService, ServiceRef, referred_service
from model.structs.config_entries import ExternalEndpoint, ExternalHost, ExternalPort, ExternalTLS
from model.structs.config_rpc import ConfigEntryQuery, IndexedConfigEntries
from model.structs.discovery_chain import DiscoveryTarget

_WEB_PORTS = (80, 443)


class Hosts(msgspec.Struct, frozen=True):
    """The external hosts by their services, and the services and wildcards that other terminating gateways list."""

    by_service: dict[ServiceRef, ExternalHost] = {}
    linked: frozenset[ServiceRef] = frozenset()

    def is_linked(self, service: ServiceRef) -> bool:
        """Return whether a gateway that must be run lists a service."""
        wildcards = ServiceRef(WILDCARD, service.namespace), ServiceRef(WILDCARD, ANY_NAMESPACE)
        return not self.linked.isdisjoint((service, *wildcards))


class ExternalHosts(Dependency[Hosts], frozen=True):
    """The external hosts."""

    method = "ConfigEntry.List"
    is_of_catalog = True
    datacenter: str

    def request(self) -> Query:
        return ConfigEntryQuery(kind=EntryKind.TERMINATING_GATEWAY, datacenter=self.datacenter)

    def extract(self, reply: IndexedConfigEntries) -> Hosts:
        return index_hosts(reply.entries or ())


def index_hosts(gateways: Iterable[Any]) -> Hosts:
    """Return the hosts in some terminating-gateway entries."""
    links = [(referred_service(item, entry.namespace), item) for entry in gateways for item in entry.services or ()]
    return Hosts(
        {service: item.external for service, item in links if item.external is not None},
        frozenset(service for service, item in links if item.external is None),
    )


def require_hosts(draft: Draft) -> Hosts:
    """Return the external hosts of all namespaces."""
    return draft.require(ExternalHosts(draft.datacenter, namespace=draft.every_namespace)) or Hosts()


def is_binding(external: ExternalHost, is_home: Callable[[str], bool]) -> bool:
    """Return whether a host's definition decides where a proxy's calls go, instead of only permitting them."""
    return external.all_namespaces or not external.owner or is_home(external.owner)


def find_host(draft: Draft, target: DiscoveryTarget) -> ExternalHost | None:
    """Return the external host that the target of a chain stands for."""
    if target.peer or target.datacenter != draft.datacenter:
        return None
    return require_hosts(draft).by_service.get(target.service_ref)


class ExternalTarget(NamedTuple):
    """The target of a chain that is an external host, and the name of its port.

    Without a name, the port is the number that was `dialed`, as in `UpstreamOptions`, or else the host's first.
    """

    host: ExternalHost
    target: DiscoveryTarget
    port: str
    dialed: int


class ExternalCall(NamedTuple):
    """A port of an external host with the host's service, and the TLS with which a proxy calls it, if any."""

    service: ServiceRef
    host: ExternalHost
    port: ExternalPort
    tls: ExternalTLS


def dialed_cluster(draft: Draft, call: ExternalCall, trust_domain: str) -> Cluster:
    """Return the cluster that opens TLS to the address that a caller has dialed, at the port of the lent TLS."""
    name, protocol = naming.dialed_tls_cluster(call.service, call.port.number), draft.protocol(call.port.protocol)
    cluster = Cluster(name, discovery="original-destination", protocol=protocol, port=call.tls.port)
    return msgspec.structs.replace(cluster, tls=_client_tls(draft, call, cluster, trust_domain))


def external_cluster(draft: Draft, cluster: Cluster, called: ExternalTarget, trust_domain: str) -> Cluster:
    """Return a service's cluster with the endpoints and the TLS of its external host."""
    external, target, port, dialed = called
    ports = external.ports or []
    wanted = port or port_name(dialed)
    found = next((item for item in ports if port_name(item.number) == wanted), None)
    if found is None and port:
        draft.add_problem(f"{external.host} has no port {port}")
        return msgspec.structs.replace(cluster, discovery="static", tls=None)
    found = found or ports[0]
    setting = find_tls(external, found, target.service_subset)
    tls = _client_tls(draft, ExternalCall(target.service_ref, external, found, setting), cluster, trust_domain)
    cluster = msgspec.structs.replace(cluster, tls=tls, last_resort=True, is_external=True)
    number = found.target_port or found.number
    if found.resolution == NONE and dialed:
        other_port = number if number != dialed else 0
        return msgspec.structs.replace(cluster, discovery="original-destination", port=other_port)
    has_name = found.resolution != STATIC and not external.host.startswith("*")
    listed = found.endpoints or ([ExternalEndpoint(external.host)] if has_name else [])
    endpoints = [
        Endpoint(item.address, 0 if item.address.startswith("/") else item.port or number, item.weight or 1)
        for item in _in_subset(draft, listed, target.subset.filter)
    ]
    if not is_binding(external, draft.is_home) or draft.service.kind != CONNECT_PROXY:
        endpoints = [item for item in endpoints if _is_remote(draft, external, item, tls is not None)]
    discovery: Literal["static", "strict-dns", "logical-dns"] = "static"
    if not all(is_address(item.address) for item in endpoints):
        discovery = "logical-dns" if found.resolution == DNS_ROUND_ROBIN and len(endpoints) == 1 else "strict-dns"
    return msgspec.structs.replace(cluster, discovery=discovery, endpoints=tuple(dict.fromkeys(endpoints)))


def _in_subset(draft: Draft, endpoints: Sequence[ExternalEndpoint], expression: str) -> Sequence[ExternalEndpoint]:
    if not expression:
        return endpoints
    try:
        matches = compile_filter(expression, CheckServiceNode)
        return [item for item in endpoints if matches(CheckServiceNode(service=NodeService(meta=item.meta)))]
    except FilterError as error:
        draft.add_problem(f"the filter of a subset: {error}")
        return []


def _is_remote(draft: Draft, external: ExternalHost, endpoint: Endpoint, has_tls: bool) -> bool:
    """Return whether an endpoint is no local port of the proxy, which other namespaces must not reach."""
    if is_ip_address(endpoint.address):
        is_remote = is_remote_address(endpoint.address)
    else:  # A name may resolve to anything.
        is_remote = not endpoint.address.startswith("/") and (has_tls or endpoint.port in _WEB_PORTS)
    if is_remote or external.all_namespaces or not external.owner:
        return True
    draft.add_problem(f"{external.host}: only the sidecars of {external.owner} call {endpoint.address}")
    return False


def _client_tls(draft: Draft, call: ExternalCall, cluster: Cluster, domain: str) -> ClientTls | None:
    own, (_, external, port, tls) = call.service.namespace, call
    names = tuple(tls.subject_alt_names or port.subject_alt_names or ())
    if tls.mode == "none":
        return None
    if tls.mode == "mesh":
        datacenter, identities = draft.datacenter, list(names)
        accounts = [account.rpartition("/")[::2] for account in port.accounts or ()]
        for namespace, account in accounts if not tls.subject_alt_names else ():  # On a host it is the service's name.
            service = naming.service_uri(ServiceRef(account, own), datacenter, domain)
            identities += (naming.account_uri(namespace, account), service)
        server_name = naming.service_sni(ServiceRef(accounts[0][1], own), datacenter, domain) if accounts else ""
        return ClientTls(tls.sni or server_name, tuple(identities), versions=draft.tls_versions(incoming=False))
    return ClientTls(
        tls.sni or ("" if external.host.startswith("*") else external.host),
        names,
        mesh=False,
        system_roots=tls.mode == "simple",
        alpn={"http": ("http/1.1",), "http2": ("h2",), "grpc": ("h2",)}.get(cluster.protocol, ()),
        versions=TlsVersions(maximum="TLSv1_3"),
    )
