"""Composes the snapshots of a program with the steps for sidecars: its instance stands in for one.

Each server and each target has a snapshot of its own, so a target that waits for a reply holds up no denial.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from mesh import naming
from mesh.policies.rules import port_numbers
from mesh.proxyless.limitations import check_settings
from mesh.requests import VirtualHost
from mesh.services.central_defaults import upstreams_of, with_defaults
from mesh.services.labels import KUBERNETES_NAMESPACE
from mesh.services.native import CALLS_FAIL, GRPC_NATIVE, UNREADABLE, is_grpc_program
from mesh.snapshot.authorization import for_port
from mesh.snapshot.calls.finish import finish_calls
from mesh.snapshot.compose import Composition
from mesh.snapshot.dependencies import Defaults, Dependency, Endpoints, Identity, PeerRoots, Roots
from mesh.snapshot.draft import Draft, Registration, Results, Unavailable
from mesh.snapshot.inbound import compose_own_authorization, tls_mode
from mesh.snapshot.parts import FilterChain, HttpProxy, Leaf, Listener, RouteTable, Snapshot, TrustBundle
from mesh.snapshot.upstreams import Upstreams
from model.errors import AccessDenied, classify
from model.kinds import CONNECT_PROXY
from model.namespaces import Stored, spelled, stored
from model.structs.catalog import ConnectProxyConfig, ServiceRef, Upstream

_NO_LEAF = Leaf("", "", 0.0)


class DialedTarget(NamedTuple):
    """What a program dials: a service, a port `number` (0: none), and the namespace in a name of Kubernetes."""

    upstream: Upstream
    number: int = 0
    kubernetes_namespace: str = ""


def compose_credentials(registration: Registration, results: Results) -> Composition:
    """Compose the snapshot with a program's certificate, and the roots of all peers."""
    draft = _start(registration, results)
    peers = draft.require(PeerRoots(draft.datacenter, namespace=draft.namespace)) or ()
    draft.peers.update((bundle.peer, bundle) for bundle in peers)
    return _finish(draft, draft.require(Identity(registration.service.service, namespace=draft.namespace)))


def compose_server(port: int, registration: Registration, results: Results) -> Composition:
    """Compose the snapshot for a server. A call needs the authorization of each route table, and there must be one."""
    draft, instance = _with_defaults(_start(registration, results)), registration.service
    authorization = compose_own_authorization(draft, _roots(draft).trust_domain)
    # On a host, another port may be the registered one behind an address translation.
    is_unregistered = port not in port_numbers(instance) and KUBERNETES_NAMESPACE not in (instance.meta or ())
    if check_settings(draft, "inbound"):
        for number in (port, instance.port) if is_unregistered and instance.port else (port,):
            name = naming.public_routes(str(number))
            draft.routes[name] = RouteTable(name, (VirtualHost(name, ("*",), ()),), for_port(authorization, number))
    if not instance.connect.native:
        draft.add_problem("the mesh sends it no calls, as its registration lacks a port or connect { native = true }")
    elif not is_grpc_program(instance):
        draft.add_problem(f'proxies that carry TCP cannot call it, as its metadata lacks {GRPC_NATIVE} = "true"')
    if tls_mode(draft, port) not in ("", "strict"):
        draft.add_problem("callers without TLS are refused, as gRPC has no permissive mode")
    if authorization.peers:
        draft.add_problem("callers from peers are refused, as gRPC cannot limit a CA to its own trust domain")
    for domain in authorization.federated:
        draft.add_problem(f"callers from {domain} are refused, as gRPC cannot limit a CA to its own trust domain")
    return _finish(draft)


def compose_servers(ports: Sequence[int], registration: Registration, results: Results) -> Composition:
    """Compose the rules of several servers as one snapshot, each as by `with_listener`."""
    compositions = [compose_server(port, registration, results) for port in ports]
    dependencies = frozenset[Dependency[Any]]().union(*(item.dependencies for item in compositions))
    snapshots = [with_listener(port, x.snapshot) for port, x in zip(ports, compositions, strict=True) if x.snapshot]
    if not snapshots or len(snapshots) < len(ports):
        return Composition(None, dependencies)
    listeners = tuple(listener for item in snapshots for listener in item.listeners)
    routes = tuple(table for item in snapshots for table in item.routes)
    return Composition(replace(snapshots[0], listeners=listeners, routes=routes), dependencies)


def with_listener(port: int, server: Snapshot) -> Snapshot:
    """Return a server's snapshot with a listener that has a chain for each table, to compare it like a proxy's."""
    chains = tuple(FilterChain(HttpProxy(table.name), table.name) for table in server.routes)
    return replace(server, listeners=(Listener(str(port), "", port, "inbound", chains),))


def compose_target(target: DialedTarget, registration: Registration, results: Results) -> Composition:
    """Compose the snapshot for a target. Its one listener has a filter chain, unless calls are to fail."""
    draft, chains = _start(registration, results), []
    upstream, place = target.upstream, target.kubernetes_namespace
    namespace = _mirror(draft, place) if place else draft.resolve(upstream.destination_namespace)
    service = ServiceRef(upstream.destination_name, namespace)
    if (resolved := _resolve(draft, target, namespace)) is not None and not draft.missing:
        draft = _with_defaults(draft, resolved)
        if not draft.missing and check_settings(draft, "outbound"):
            chains = Upstreams(draft, _roots(draft).trust_domain).filter_chains(draft.upstreams[0], (), target.number)
    if not chains:
        _report_unavailable(draft, service)
    elif len(chains) > 1:
        draft.add_problem("routes by ServerNames have no effect")
    if chains and not any((*draft.endpoints.values(), *(item.endpoints for item in draft.clusters.values()))):
        draft.add_problem(f"{service} has no healthy instance in the mesh")
    label = naming.service_label(service.name, namespace)
    draft.listeners.append(Listener("", "", 0, "outbound", tuple(chains[:1]), upstream=label))
    finish_calls(draft)
    return _finish(draft)


def _report_unavailable(draft: Draft, service: ServiceRef) -> None:
    """Mark the failed queries among the problems as the reason why a target has no chain."""
    reasons = {item.reason for item in map(draft.results.get, draft.dependencies) if isinstance(item, Unavailable)}
    for position, problem in enumerate(draft.problems):
        if problem in reasons:
            is_denied = isinstance(classify(problem), AccessDenied)
            draft.problems[position] = (
                f"{UNREADABLE}{spelled(service.namespace)}/{service.name}" if is_denied else CALLS_FAIL + problem
            )


def _start(registration: Registration, results: Results) -> Draft:
    instance = registration.service
    proxy = ConnectProxyConfig(
        destination_service_name=instance.service,
        destination_service_id=instance.id,
        local_service_port=instance.port,
        local_service_ports=instance.ports,
        mode="direct",
    )
    return Draft(registration._replace(service=replace(instance, kind=CONNECT_PROXY, proxy=proxy)), results)


def _with_defaults(first: Draft, *upstreams: Upstream) -> Draft:
    """Continue a draft with some upstreams, and with the central defaults."""
    service = replace(first.service, proxy=replace(first.service.proxy, upstreams=list(upstreams)))
    keys = tuple(upstreams_of(service))
    defaults = first.require(Defaults(service.service, first.datacenter, keys, namespace=first.namespace))
    service = with_defaults(service, defaults) if defaults is not None else service
    draft = Draft(first.registration._replace(service=service), first.results)
    draft.dependencies |= first.dependencies
    draft.missing |= defaults is None  # They may have restrictions.
    return draft


def _resolve(draft: Draft, target: DialedTarget, namespace: Stored) -> Upstream | None:
    """Return a target's upstream with its named port; None, with a problem, if its name leads nowhere."""
    upstream, number, place = target
    if stored(upstream.destination_namespace) and not draft.has_namespaces:
        draft.add_problem(f"{CALLS_FAIL}namespaces are not enabled")
        return None
    upstream = replace(upstream, destination_namespace=spelled(namespace))
    if upstream.destination_type:  # A prepared query has no chain with a protocol.
        return replace(upstream, config={"protocol": "grpc"})
    if upstream.destination_port or not (number or place):
        return upstream
    name, datacenter = upstream.destination_name, upstream.datacenter or draft.datacenter
    instances = draft.instances(Endpoints(name, datacenter, peer=upstream.destination_peer, namespace=namespace))
    if instances.endpoints is None:
        return None
    places = {item.workload.namespace for item in instances.endpoints if item.workload is not None}
    if place and places and place not in places:
        draft.add_problem(f"{CALLS_FAIL}the service {name} is that of the Kubernetes namespace {min(places)}")
        return None
    if port := next((item for item, dialed in instances.ports if dialed == number), ""):
        return replace(upstream, destination_port=port)
    if number and instances.default_port not in (0, number):
        draft.add_problem(f"{CALLS_FAIL}the Service {name} has no port {number}")
        return None
    return upstream


def _mirror(draft: Draft, place: str) -> Stored:
    """Return the namespace with the services of a Kubernetes namespace. A Pod's own shows how they are mirrored."""
    own, home = spelled(draft.namespace), (draft.service.meta or {}).get(KUBERNETES_NAMESPACE)
    if not home:
        return draft.resolve(place)
    return draft.resolve(own.removesuffix(home) + place) if own.endswith(home) else draft.namespace


def _roots(draft: Draft) -> TrustBundle:
    roots = draft.require(Roots(draft.datacenter))
    draft.missing |= roots is None
    return roots or TrustBundle("", ())


def _finish(draft: Draft, leaf: Leaf | None = _NO_LEAF) -> Composition:
    roots = _roots(draft)
    if draft.missing or leaf is None:
        return Composition(None, frozenset(draft.dependencies))
    snapshot = Snapshot(
        proxy_id=draft.service.id,
        kind=CONNECT_PROXY,
        service=draft.service.service,
        datacenter=draft.datacenter,
        trust_domain=roots.trust_domain,
        leaf=leaf,
        trust=(roots, *draft.peers.values()),
        listeners=tuple(draft.listeners),
        routes=tuple(draft.routes.values()),
        clusters=tuple(draft.clusters.values()),
        endpoints=draft.endpoints,
        problems=tuple(draft.problems),
        namespace=draft.namespace,
    )
    return Composition(snapshot, frozenset(draft.dependencies))
