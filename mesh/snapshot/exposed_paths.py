"""The listeners of a sidecar outside the mesh, each for one path, as health checks and metrics need them."""

from mesh import naming
from mesh.requests import DirectResponse, RequestMatch, Route, VirtualHost, WeightedCluster
from mesh.services.validation import HTTP_PROBE, HTTPS_PROBE
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import is_address, is_ip_address
from mesh.snapshot.inbound import local_endpoint
from mesh.snapshot.parts import (
    AppProtocol,
    ClientTls,
    Cluster,
    FilterChain,
    HttpProxy,
    Listener,
    Probe,
    RouteTable,
    TlsVersions,
)
from mesh.snapshot.settings import find_bind_address
from model.structs.catalog import ExposePath

_HTTP2 = ("http2", "grpc")
_UNVERIFIED = ClientTls("", mesh=False, versions=TlsVersions(maximum="TLSv1_3"))
"""The kubelet accepts any certificate."""
_NO_PROBE = Route((), direct_response=DirectResponse(503, "the probe has not run"))


def add_exposed_paths(draft: Draft) -> None:
    """Add a listener for each path."""
    proxy = draft.service.proxy
    used_ports = set()
    for path in (*(proxy.expose.paths or ()), *draft.registration.exposed):
        if path.listener_port in used_ports:
            draft.add_problem(f"{path.path} is not exposed: another path has the port {path.listener_port}")
            continue
        used_ports.add(path.listener_port)
        add = _add_probe if path.protocol.lower() in (HTTP_PROBE, HTTPS_PROBE) else _add_path
        add(draft, path, path.local_path_port or proxy.local_service_port)


def _add_path(draft: Draft, path: ExposePath, port: int) -> None:
    cluster, protocol = draft.local_cluster_name(""), draft.protocol(path.protocol.lower() or "http")
    # The service's own cluster may not be known to speak HTTP/2, and a call through it may wake the service.
    lacks_http2 = protocol in _HTTP2 and draft.clusters[cluster].protocol not in _HTTP2
    if port != draft.service.proxy.local_service_port or lacks_http2 or draft.registration.activator_ports:
        # A service that is known to speak HTTP/1 gets such requests unchanged.
        is_direct = port == draft.service.proxy.local_service_port and not draft.registration.activator_ports
        follows_caller = is_direct and draft.settings.protocol == "http"
        cluster = naming.exposed_cluster(port)
        local, source = local_endpoint(draft, port)
        timeout = draft.settings.milliseconds("local_connect_timeout_ms") or 5.0
        draft.add_cluster(
            Cluster(
                cluster,
                "",
                "static",
                (local,),
                protocol="downstream" if follows_caller else protocol,
                connect_timeout=timeout,
                source_address=source,
            )
        )
    _add_listener(draft, path, Route((WeightedCluster(cluster),), RequestMatch(path_exact=path.path)), protocol)


def _add_probe(draft: Draft, path: ExposePath, port: int) -> None:
    local, source = local_endpoint(draft, port)
    if not is_ip_address(local.address):
        draft.add_problem(f"{path.path} is not exposed: a probe needs an IP address, not {local.address}")
        return
    for tls in (None, _UNVERIFIED):  # A redirect may lead to either.
        name = naming.probe_cluster(tls is not None)
        draft.add_cluster(Cluster(name, "", "original-destination", tls=tls, source_address=source, is_for_probes=True))
    addresses = tuple(filter(None, (local.address, local.alternative)))
    probe = Probe(path.path, port, path.protocol.lower() == HTTPS_PROBE, addresses)
    _add_listener(draft, path, _NO_PROBE, draft.protocol("http"), probe)


def _add_listener(
    draft: Draft, path: ExposePath, route: Route, protocol: AppProtocol, probe: Probe | None = None
) -> None:
    table = naming.exposed_routes(path.path, path.listener_port)
    draft.routes[table] = RouteTable(table, (VirtualHost(table, ("*",), (route,)),))
    name = naming.exposed_listener(path.path, draft.inbound_address, path.listener_port)
    sources = _agent_addresses(draft) if path.parsed_from_check else ()
    chain = FilterChain(HttpProxy(table, protocol, probe=probe), table, sources=sources)
    draft.listeners.append(Listener(name, draft.inbound_address, path.listener_port, "inbound", (chain,)))


def _agent_addresses(draft: Draft) -> tuple[str, ...]:
    """Return the addresses from which this agent may connect; the proxy's own address is on the same host."""
    host_addresses = (draft.registration.node_address, draft.service.address, find_bind_address(draft.service))
    return (
        "127.0.0.0/8",
        "::1",
        *dict.fromkeys(address for address in host_addresses if address and is_address(address)),
    )
