"""Recognizes HTTP at a Pod's ports that declare no protocol, so that its requests are counted.

Envoy looks at a connection's first bytes only before TLS, so the port's chains lead to an internal listener, which
chooses between HTTP and TCP. Those chains stay what they were: rules decide about connections, whatever is recognized.

A caller can keep its request from being recognized, for example by sending it late. So where a plugin must see all
requests, whatever is not recognized is read as HTTP, too.
"""

from collections.abc import Sequence

import msgspec

from mesh import naming
from mesh.requests import RequestMatch, Route, VirtualHost, WeightedCluster
from mesh.services.pod_addresses import has_pod_address
from mesh.snapshot.calls.limits import max_headers_kb
from mesh.snapshot.draft import Draft
from mesh.snapshot.inbound import InboundPort, local_endpoint
from mesh.snapshot.parts import AppProtocol, Cluster, FilterChain, HttpProxy, Listener, RouteTable, TcpProxy
from mesh.snapshot.request_ports import has_explicit_protocol, list_undeclared
from mesh.snapshot.unapplied_extensions import is_own_extension, list_guards

_VERSIONS: dict[str, AppProtocol] = {"http/1.1": "http", "h2c": "http2"}
"""By the name that Envoy gives them. It takes Redis' `GET key` for HTTP/1.0, so that version stays TCP."""


def add_detection(draft: Draft, port: InboundPort) -> InboundPort:
    """Return a service's port, which leads to its internal listener if it has one.

    The listener stays when a route or policy gives the port a protocol, since earlier connections pass through it.
    """
    if port.number not in list_undeclared(draft):
        return port
    local = draft.clusters[draft.local_cluster_name(port.name)]
    to_listener = _add_listener(draft, local)
    if not isinstance(proxy := port.chain.proxy, TcpProxy) or has_explicit_protocol(draft, port.name):
        return port
    draft.clusters[local.name] = msgspec.structs.replace(local, protocol="downstream", is_transparent=True)
    proxy = msgspec.structs.replace(proxy, clusters=to_listener)
    return port._replace(chain=msgspec.structs.replace(port.chain, proxy=proxy))


def require_requests(draft: Draft, port: InboundPort) -> InboundPort:
    """Return a service's port without HTTP that leads to a program's port with a plugin; it must be no way around."""
    proxy = port.chain.proxy
    if not isinstance(proxy, TcpProxy) or naming.is_detection(proxy.clusters[0].cluster):
        return port
    local = draft.clusters[draft.local_cluster_name(port.name)]
    if not has_pod_address(draft.service):  # Its Envoy may lack internal listeners.
        name = draft.service.proxy.destination_service_name
        draft.add_problem(f'{name} would lead around a plugin at port {port.number}, so calls to it fail: set "http"')
        return port._replace(
            chain=msgspec.structs.replace(port.chain, proxy=msgspec.structs.replace(proxy, clusters=()))
        )
    draft.clusters[local.name] = msgspec.structs.replace(local, protocol="downstream", is_transparent=True)
    proxy = msgspec.structs.replace(proxy, clusters=_add_listener(draft, local))
    return port._replace(chain=msgspec.structs.replace(port.chain, proxy=proxy))


def add_dialed_ports(draft: Draft, source_address: str) -> tuple[WeightedCluster]:
    """Add the internal listener for whichever port a caller has dialed; returns the cluster that leads to it."""
    local = Cluster(
        naming.DIALED_PORTS_CLUSTER,
        discovery="original-destination",
        protocol="downstream",
        has_default_limits=False,
        source_address=source_address,
        is_transparent=True,
    )
    draft.add_cluster(local)
    return _add_listener(draft, local)


def add_container_port(draft: Draft, number: int) -> tuple[WeightedCluster]:
    """Add the internal listener of a port that no Service lists; returns the cluster that leads to it."""
    endpoint, source = local_endpoint(draft, number)
    local = Cluster(
        naming.container_port_cluster(number),
        "",
        "static",
        (endpoint,),
        protocol="downstream",
        has_default_limits=False,
        source_address=source,
        is_transparent=True,
    )
    draft.add_cluster(local)
    return _add_listener(draft, local)


def close_ways_around_plugins(main: Draft, chains: Sequence[FilterChain]) -> list[FilterChain]:
    """Let the internal listeners of a Pod pass no connection on unread that a plugin of any of its services guards.

    Returns the `chains` of its public listener with a mark on those that lead there, so that earlier connections end.
    """
    drafts, guarded = (main, *main.further), set[str]()
    for draft in drafts:
        for position, listener in enumerate(draft.listeners):
            if (changed := _guard_listener(draft, listener, drafts)) is not listener:
                draft.listeners[position] = changed
                guarded.add(listener.name)

    def mark(chain: FilterChain) -> FilterChain:
        shares = chain.proxy.clusters if isinstance(chain.proxy, TcpProxy) else ()
        is_guarded = any(share.cluster in guarded for share in shares)
        return msgspec.structs.replace(chain, leads_to_plugins=True) if is_guarded else chain

    return list(map(mark, chains))


def _guard_listener(draft: Draft, listener: Listener, services: Sequence[Draft]) -> Listener:
    """Return an internal listener that reads every connection as HTTP if a plugin guards its port.

    A plugin for many services lets TLS pass, as in Istio: no program takes that for a request.
    """
    if not naming.is_detection(listener.name):
        return listener
    *recognized, others = listener.chains
    assert isinstance(others.proxy, TcpProxy)
    endpoints = draft.clusters[others.proxy.clusters[0].cluster].endpoints
    port = endpoints[0].port if endpoints else 0
    guards = [(service, extension) for service in services for extension in list_guards(service, port)]
    if not guards:
        return listener
    chains = [*recognized, msgspec.structs.replace(recognized[0], protocols=())]
    if not any(is_own_extension(service, extension) for service, extension in guards):
        chains = [*(msgspec.structs.replace(chain, plain_only=True) for chain in chains), others]
    return msgspec.structs.replace(listener, chains=tuple(chains))


def _add_listener(draft: Draft, local: Cluster) -> tuple[WeightedCluster]:
    name, to_program = naming.detection(local.name), (WeightedCluster(local.name),)
    if name in draft.clusters:
        return (WeightedCluster(name),)
    draft.add_cluster(Cluster(name, local.service, "internal", namespace=local.namespace, has_default_limits=False))
    route = Route(to_program, RequestMatch(path_prefix="/"), timeout=0, idle_timeout=0)
    draft.routes[name] = RouteTable(name, (VirtualHost(name, ("*",), (route,)),))
    size = max_headers_kb(draft.settings)
    chains = [
        FilterChain(HttpProxy(name, protocol, max_headers_kb=size), naming.DETECTED_STATS, protocols=(version,))
        for version, protocol in _VERSIONS.items()
    ]
    chains.append(FilterChain(TcpProxy(to_program, idle_timeout=0), naming.DETECTED_STATS))
    draft.listeners.append(Listener(name, "", 0, "inbound", tuple(chains)))
    return (WeightedCluster(name),)
