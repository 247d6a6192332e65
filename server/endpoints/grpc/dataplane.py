"""The calls of `consul-dataplane` before it starts an Envoy: the servers, their features, and the proxy's
bootstrap settings.
"""

import json
import math

from mesh.envoy.log_format import admin_log
from model.codec.protobuf import bytes_field, int_field, repeated_string_field, string_field, struct_field
from model.errors import RpcError
from model.kinds import CONNECT_PROXY, CRITICAL, PROXY_KINDS, ServiceKind
from model.store.watches import Watch
from model.structs.catalog import AccessLogsConfig, CheckServiceNode, Node, NodeService
from model.uuids import UUID
from rpc.grpc.server import Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import Request, unary
from server.endpoints.grpc.public import read_settled, require_current, require_token, stream
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.selection import with_central_defaults
from server.state.store import Store

DATAPLANE = "/hashicorp.consul.dataplane.DataplaneService/"
DISCOVERY = "/hashicorp.consul.serverdiscovery.ServerDiscoveryService/"
WATCH_SERVERS, EDGE_CERTIFICATES, ENVOY_BOOTSTRAP, FIPS = 1, 2, 3, 4
_FEATURES = {WATCH_SERVERS: True, EDGE_CERTIFICATES: True, ENVOY_BOOTSTRAP: True, FIPS: False}
_KINDS = {
    "": 1,
    CONNECT_PROXY: 2,
    ServiceKind.MESH_GATEWAY: 3,
    ServiceKind.TERMINATING_GATEWAY: 4,
    ServiceKind.INGRESS_GATEWAY: 5,
    ServiceKind.API_GATEWAY: 6,
}
SHARE_MARGIN = 1.1
MIN_SHARE = 10
"""Proxies that a server always accepts beyond its share, so that a handful do not bounce between servers."""
_DEFAULT = "default"
"""The namespace and the partition of everything."""


def dataplane_calls(context: Context) -> dict[str, Method]:
    """Return the methods by name."""

    async def features(request: Request) -> bytes:
        await require_current(context, "DataplaneService.GetSupportedDataplaneFeatures")
        await read_settled(context, request.token, require_token(context, request.token))
        return b"".join(
            bytes_field(1, int_field(1, name) + int_field(2, is_supported)) for name, is_supported in _FEATURES.items()
        )

    async def bootstrap(request: Request) -> bytes:
        await require_current(context, "DataplaneService.GetEnvoyBootstrapParams")
        # Older dataplanes only fill in the service's ID; the newest fills in both.
        node_id, node_name, proxy_id = request.text(1), request.text(2), request.text(6) or request.text(3)

        def read(authz: Authorizer) -> bytes:
            node = find_node(context.fsm.store, node_id, node_name)
            service = find_proxy(context.fsm.store, authz, node, proxy_id)
            return encode_bootstrap(node, service, context.datacenter)

        try:
            return await read_settled(context, request.token, read)
        except CallError as error:
            if error.code is Code.NOT_FOUND:  # The refusal depends on the request, not on what exists.
                authorizer(context, request.token).require("service", "read", proxy_id)
            raise

    def servers(request: Request, watch: Watch) -> bytes:
        return encode_servers(context.fsm.store, watch, bool(request.number(1)))

    return {
        f"{DATAPLANE}GetSupportedDataplaneFeatures": unary(features),
        f"{DATAPLANE}GetEnvoyBootstrapParams": unary(bootstrap),
        f"{DISCOVERY}WatchServers": stream(context, "ServerDiscoveryService.WatchServers", servers),
    }


def find_node(store: Store, node_id: str, name: str) -> Node:
    """Return the node with an ID, or with a name. Raises CallError."""
    if not node_id and not name:
        raise CallError(Code.INVALID_ARGUMENT, "Node ID or name required to lookup the service")
    if node_id and not UUID.fullmatch(node_id):
        raise CallError(Code.INVALID_ARGUMENT, "the node ID is not a UUID")
    node = next(iter(store.catalog.nodes_with_id(node_id)), None) if node_id else store.catalog.node(name)
    if node is None:
        raise CallError(Code.NOT_FOUND, "node not found")
    return node


def find_proxy(store: Store, authz: Authorizer, node: Node, proxy_id: str) -> NodeService:
    """Return a proxy of a node, with the central defaults filled in. Raises CallError, including for a hidden one."""
    instance = store.catalog.instance(node.node, proxy_id)
    if instance is None or not authz.service_read(instance.service.service):
        raise CallError(Code.NOT_FOUND, "Service not found")
    return with_central_defaults(store, instance.service, None)


def encode_bootstrap(node: Node, service: NodeService, datacenter: str) -> bytes:
    """Return a `GetEnvoyBootstrapParamsResponse`. Fields 1 and 7 are for dataplanes of the 1.16 era."""
    owner = service.proxy.destination_service_name or service.service
    return b"".join(
        (
            int_field(1, _KINDS.get(service.kind, 0)),
            string_field(2, owner),
            string_field(3, _DEFAULT),
            string_field(4, _DEFAULT),
            string_field(5, datacenter),
            struct_field(6, service.proxy.config or {}),
            string_field(7, node.id),
            string_field(8, node.node),
            repeated_string_field(9, _access_logs(service.proxy.access_logs)),
        )
    )


def _access_logs(logs: AccessLogsConfig) -> list[str]:
    config = {
        "Enabled": logs.enabled,
        "TextFormat": logs.text_format,
        "JSONFormat": logs.json_format,
        "Type": logs.type,
        "Path": logs.path,
    }
    try:
        logger = admin_log(config)
    except ValueError as error:
        raise RpcError(f"AccessLogs.JSONFormat: not valid JSON: {error}") from None
    return [json.dumps(logger)] if logger is not None else []


def find_live_servers(store: Store, watch: Watch | None) -> list[CheckServiceNode]:
    """Return the servers that the leader last saw alive."""
    instances, _ = store.catalog.service_instances("consul", watch)
    rows = store.catalog.with_checks(instances)
    return [row for row in rows if all(check.status != CRITICAL for check in row.checks or ())]


def fair_share(store: Store) -> float:
    """Return how many proxies a server should configure at most, if all proxies may use any server: a little more than
    its share. A single server has no limit.
    """
    servers = len(find_live_servers(store, None))
    proxies = sum(len(store.catalog.instances_of_kind(kind)[0]) for kind in PROXY_KINDS)
    return proxies / servers * SHARE_MARGIN + MIN_SHARE if servers > 1 else math.inf


def encode_servers(store: Store, watch: Watch, wan: bool) -> bytes:
    """Return a `WatchServersResponse`: the servers by ID; `wan` selects the addresses for other datacenters."""
    servers = []
    for row in find_live_servers(store, watch):
        assert row.node is not None
        assert row.service is not None
        address = (row.node.tagged_addresses or {}).get("wan" if wan else "lan") or row.node.address
        servers.append((row.node.id, address, (row.service.meta or {}).get("version", "")))
    return b"".join(
        bytes_field(1, string_field(1, server_id) + string_field(2, address) + string_field(3, version))
        for server_id, address, version in sorted(servers)
    )
