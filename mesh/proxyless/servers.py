"""Translates the snapshot of a program's server.

The listener never changes, as that would drain all connections. It denies every call; the rules are in its route.
"""

from typing import Any

from envoy.config.listener.v3 import listener_pb2
from envoy.config.route.v3 import route_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2
from envoy.extensions.transport_sockets.tls.v3 import tls_pb2

from mesh.envoy.messages import ADS, named_config, pack
from mesh.envoy.resource import LISTENER, ROUTES
from mesh.proxyless.access import DENY_ALL, Unenforceable, grpc_access_rules
from mesh.proxyless.resources import TLS_SOCKET, ListenerResources, connection_manager, encode, tls_context
from mesh.services.native import DENIES_ALL
from mesh.snapshot.parts import Snapshot

MAX_RULES_BYTES = 1 << 20
"""gRPC receives no message above 4 MiB, and would keep its old rules."""
_FILTER = pack(rbac_pb2.RBAC()).type_url
"""Node's library finds a route's rules only if the filter is named as its type."""


def translate_server(name: str, host: str, port: int, snapshot: Snapshot) -> ListenerResources:
    """Return the resources for the server that has asked for a listener's name, with the address in that name."""
    authorizations = [table.authorization for table in snapshot.routes if table.authorization is not None]
    if not authorizations:
        return close_server(name, host, port, *snapshot.problems)
    try:
        routes = _routes(name, grpc_access_rules(authorizations))
        if len(routes) > MAX_RULES_BYTES:
            raise Unenforceable(f"rules of more than {MAX_RULES_BYTES} bytes")
    except Unenforceable as error:
        return close_server(name, host, port, f"{DENIES_ALL}gRPC cannot enforce {error}", *snapshot.problems)
    problems, rules = snapshot.problems, authorizations[0]
    if rules.audit_rules is not None or any(item.dry_run or item.action == "audit" for item in rules.policies):
        problems += ("rules in audit mode or in a dry run log nothing",)
    closed = close_server(name, host, port, *problems)
    return closed._replace(resources={**closed.resources, (ROUTES, name): routes})


def close_server(name: str, host: str, port: int, *problems: str) -> ListenerResources:
    """Return the resources of a server that denies all calls."""
    manager = connection_manager(
        named_config(_FILTER, rbac_pb2.RBAC(rules=DENY_ALL)), rds={"route_config_name": name, "config_source": ADS}
    )
    tls = tls_pb2.DownstreamTlsContext(common_tls_context=tls_context(), require_client_certificate={"value": True})
    chain = {
        "name": "mesh",
        "filters": [named_config("envoy.filters.network.http_connection_manager", manager)],
        "transport_socket": named_config(TLS_SOCKET, tls),
    }
    address = {"socket_address": {"address": host, "port_value": port}}
    listener = listener_pb2.Listener(name=name, address=address, traffic_direction="INBOUND", filter_chains=[chain])
    routes = {(ROUTES, name): _routes(name, DENY_ALL)}
    return ListenerResources({(LISTENER, name): encode(listener), **routes}, routes, problems)


def _routes(name: str, rules: dict[str, Any]) -> bytes:
    settings = {_FILTER: pack(rbac_pb2.RBACPerRoute(rbac={"rules": rules}))}
    route = {"match": {"prefix": "/"}, "non_forwarding_action": {}, "typed_per_filter_config": settings}
    host = {"name": name, "domains": ["*"], "routes": [route]}
    return encode(route_pb2.RouteConfiguration(name=name, virtual_hosts=[host]))
