"""Translates the snapshot of a target that a program dials."""

from collections.abc import Collection, Sequence

from envoy.config.listener.v3 import listener_pb2
from envoy.extensions.filters.http.fault.v3 import fault_pb2
from msgspec.structs import replace

from mesh.envoy.http.route_filters import FAULT
from mesh.envoy.messages import named_config, pack
from mesh.envoy.resource import LISTENER
from mesh.proxyless.clusters import GrpcClusters
from mesh.proxyless.resources import ListenerResources, connection_manager, encode
from mesh.proxyless.routes import translate_route
from mesh.requests import Route
from mesh.snapshot.parts import Snapshot, TcpProxy

_CORE_SKEW = 2.0
"""grpcio takes one to two seconds off a configured timeout, so with a short one all calls would fail at once."""


def translate_target(name: str, peers: Collection[str], library: str, snapshot: Snapshot) -> ListenerResources:
    """Return the resources for a target; the program has the roots of the `peers`."""
    proxies = [chain.proxy for listener in snapshot.listeners for chain in listener.chains]
    if not proxies:
        return close_target(name, *snapshot.problems)
    routes = (Route(proxies[0].clusters),) if isinstance(proxies[0], TcpProxy) else snapshot.routes[0].hosts[0].routes
    problems = snapshot.problems
    if "C-core" in library and any(route.timeout for route in routes):
        routes = tuple(replace(route, timeout=route.timeout and route.timeout + _CORE_SKEW) for route in routes)
        problems += ("timeouts may take up to a second longer, as this library measures them inexactly",)
    return _translate(name, routes, GrpcClusters(snapshot.clusters, snapshot.endpoints, peers, library), problems)


def close_target(name: str, *problems: str) -> ListenerResources:
    """Return the resources with which calls fail at once; without any, gRPC would wait 15 seconds."""
    return _translate(name, (Route(()),), GrpcClusters((), {}, ()), problems)


def _translate(
    name: str, routes: Sequence[Route], clusters: GrpcClusters, problems: Sequence[str]
) -> ListenerResources:
    problems = list(problems)
    messages = [message for route in routes for message in translate_route(route, clusters, problems.append)]
    has_faults = any("typed_per_filter_config" in message for message in messages)
    manager = connection_manager(
        *([named_config(FAULT, fault_pb2.HTTPFault())] if has_faults else ()),
        route_config={"name": name, "virtual_hosts": [{"name": name, "domains": ["*"], "routes": messages}]},
    )
    listener = listener_pb2.Listener(name=name, api_listener={"api_listener": pack(manager)})
    resources = {(LISTENER, name): encode(listener), **clusters.resources}
    return ListenerResources(resources, clusters.fallbacks, tuple(dict.fromkeys((*problems, *clusters.problems))))
