"""Translates the snapshot of a program's server.

A change of the listener drains all connections, so only the revocation of a root changes it. It denies every call; the
rules are in its route. Only Node's library, which ignores rules there, gets them in the listener.
"""

from typing import Any, NamedTuple

from envoy.config.listener.v3 import listener_pb2
from envoy.config.route.v3 import route_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2
from envoy.extensions.transport_sockets.tls.v3 import tls_pb2

from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.messages import ADS, named_config, pack
from mesh.envoy.resource import LISTENER, ROUTES
from mesh.proxyless.access import DENY_ALL, Unenforceable, grpc_access_rules
from mesh.proxyless.letter_case import inverts_case, with_expressions
from mesh.proxyless.resources import TLS_SOCKET, ListenerResources, ResourceKey, connection_manager, encode, tls_context
from mesh.services.native import DENIES_ALL
from mesh.snapshot.parts import Snapshot

MAX_RULES_BYTES = 1 << 20
"""gRPC receives no message above 4 MiB, and would keep its old rules."""


class GrpcServerAddress(NamedTuple):
    """The name of a server's listener, the address in that name, and the name and version of its library."""

    name: str
    host: str
    port: int
    library: str = ""


def translate_server(server: GrpcServerAddress, snapshot: Snapshot, revocations: int = 0) -> ListenerResources:
    """Return the resources for a server; `revocations` are those of the roots that it has read."""
    authorizations = [table.authorization for table in snapshot.routes if table.authorization is not None]
    if not authorizations:
        return close_server(server, *snapshot.problems)
    try:
        access = grpc_access_rules(authorizations)
        access = with_expressions(access) if inverts_case(server.library) else access
        resources = _encode_resources(server, access, revocations)
        if sum(map(len, resources.values())) > MAX_RULES_BYTES:
            raise Unenforceable(f"rules of more than {MAX_RULES_BYTES} bytes")
    except Unenforceable as error:
        return close_server(server, f"{DENIES_ALL}gRPC cannot enforce {error}", *snapshot.problems)
    problems, rules = snapshot.problems, authorizations[0]
    if rules.audit_rules is not None or any(item.dry_run or item.action == "audit" for item in rules.policies):
        problems += ("rules in audit mode or in a dry run log nothing",)
    return ListenerResources(resources, _encode_resources(server, DENY_ALL, revocations), problems)


def close_server(server: GrpcServerAddress, *problems: str) -> ListenerResources:
    """Return the resources of a server that denies all calls."""
    return ListenerResources(_encode_resources(server, DENY_ALL), {}, problems)


def _encode_resources(
    server: GrpcServerAddress, rules: dict[str, Any], revocations: int = 0
) -> dict[ResourceKey, bytes]:
    name, route = server.name, dict[str, Any](match={"prefix": "/"}, non_forwarding_action={})
    table = {"name": name, "virtual_hosts": [{"name": name, "domains": ["*"], "routes": [route]}]}
    if "Node" in server.library:
        return {(LISTENER, name): _encode_listener(server, rules, revocations, route_config=table)}
    route["typed_per_filter_config"] = {RBAC: pack(rbac_pb2.RBACPerRoute(rbac={"rules": rules}))}
    rds = {"route_config_name": name, "config_source": ADS}
    return {
        (LISTENER, name): _encode_listener(server, DENY_ALL, revocations, rds=rds),
        (ROUTES, name): encode(route_pb2.RouteConfiguration(**table)),
    }


def _encode_listener(server: GrpcServerAddress, rules: dict[str, Any], revocations: int, **routes: Any) -> bytes:
    manager = connection_manager(named_config(RBAC, rbac_pb2.RBAC(rules=rules)), **routes)
    if revocations:  # Libraries compare only what they use, such as the names of filters.
        manager.http_filters[-1].name += f".{revocations}"
    tls = tls_pb2.DownstreamTlsContext(common_tls_context=tls_context(), require_client_certificate={"value": True})
    chain = {
        "name": "mesh",
        "filters": [named_config("envoy.filters.network.http_connection_manager", manager)],
        "transport_socket": named_config(TLS_SOCKET, tls),
    }
    address = {"socket_address": {"address": server.host, "port_value": server.port}}
    # With `filter_chains`, grpcio takes the same listener on a new stream for a change, and drains.
    # Only it gets a default chain: with one, Java's servers miss changes of their rules.
    chains: dict[str, Any] = (
        {"default_filter_chain": chain} if "C-core" in server.library else {"filter_chains": [chain]}
    )
    return encode(listener_pb2.Listener(name=server.name, address=address, traffic_direction="INBOUND", **chains))
