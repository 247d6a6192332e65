"""The calls of `consul-dataplane` before it starts an Envoy: the servers, their features, and the proxy's
bootstrap settings.
"""

import json
import math
from typing import Any, NamedTuple

from mesh.envoy.log_format import admin_log
from model.codec.protobuf import Message
from model.errors import RpcError
from model.go.errors import split_address
from model.kinds import CONNECT_PROXY, PROXY_KINDS, ServiceKind
from model.namespaces import DEFAULT_PARTITION, Stored, is_valid_name, partition_problem, resolve, spelled
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import AccessLogsConfig, Node, NodeService
from model.uuids import UUID
from rpc.grpc.server import Call, Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import EMPTY, Empty, unary
from server.endpoints.grpc.public import read_settled, require_current, require_token, stream
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context, ServerMember
from server.query.merged_proxies import with_central_defaults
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


class _Feature(NamedTuple):
    name: int
    is_supported: bool


class _Features(NamedTuple):
    features: list[_Feature]


class _BootstrapQuery(NamedTuple):
    node_id: str = ""
    node_name: str = ""
    service_id: str = ""
    proxy_id: str = ""
    partition: str = ""
    namespace: str = ""


class _Bootstrap(NamedTuple):
    """The bootstrap settings of a proxy. `kind` and `node_id` are for dataplanes of the 1.16 era."""

    kind: int
    service: str
    datacenter: str
    config: dict[str, Any]
    node_id: str
    node_name: str
    access_logs: list[str]
    namespace: str
    partition: str = DEFAULT_PARTITION


class _ServersQuery(NamedTuple):
    wan: bool = False


class _Server(NamedTuple):
    id: str
    address: str
    version: str


class _Servers(NamedTuple):
    servers: list[_Server]


_FEATURES_RESPONSE = Message(_Features, features=(1, Message(_Feature, name=1, is_supported=2)))
_BOOTSTRAP_REQUEST = Message(
    _BootstrapQuery, node_id=1, node_name=2, service_id=3, partition=4, namespace=5, proxy_id=6
)
_BOOTSTRAP_RESPONSE = Message(
    _Bootstrap,
    kind=1,
    service=2,
    namespace=3,
    partition=4,
    datacenter=5,
    config=6,
    node_id=7,
    node_name=8,
    access_logs=9,
)
_SERVERS_REQUEST = Message(_ServersQuery, wan=1)
_SERVERS_RESPONSE = Message(_Servers, servers=(1, Message(_Server, id=1, address=2, version=3)))


def dataplane_calls(context: Context) -> dict[str, Method]:
    """Return the methods by name."""

    async def features(_: Empty, call: Call) -> _Features:
        await require_current(context, "DataplaneService.GetSupportedDataplaneFeatures")
        await read_settled(context, call.token, require_token(context, call.token))
        return _Features([_Feature(name, is_supported) for name, is_supported in _FEATURES.items()])

    async def bootstrap(args: _BootstrapQuery, call: Call) -> _Bootstrap:
        await require_current(context, "DataplaneService.GetEnvoyBootstrapParams")
        # Older dataplanes only fill in the service's ID; the newest fills in both.
        proxy_id = args.proxy_id or args.service_id

        def read(authz: Authorizer) -> _Bootstrap:
            namespace = _find_namespace(context.fsm.store, authz, args)
            node = find_node(context.fsm.store, args.node_id, args.node_name)
            service = find_proxy(context.fsm.store, authz.within(namespace), node, proxy_id, namespace)
            return _describe_proxy(node, service, context.datacenter)

        try:
            return await read_settled(context, call.token, read)
        except CallError as error:
            if error.code is Code.NOT_FOUND:  # The refusal depends on the request, not on what exists.
                authz = authorizer(context, call)
                authz.within(_find_namespace(context.fsm.store, authz, args)).require("service", "read", proxy_id)
            raise

    def servers(args: _ServersQuery, watch: Watch) -> _Servers:
        return _list_servers(context, watch, args.wan)

    return {
        f"{DATAPLANE}GetSupportedDataplaneFeatures": unary(EMPTY, _FEATURES_RESPONSE, features),
        f"{DATAPLANE}GetEnvoyBootstrapParams": unary(_BOOTSTRAP_REQUEST, _BOOTSTRAP_RESPONSE, bootstrap),
        f"{DISCOVERY}WatchServers": stream(
            context, "ServerDiscoveryService.WatchServers", _SERVERS_REQUEST, _SERVERS_RESPONSE, servers
        ),
    }


def _find_namespace(store: Store, authz: Authorizer, args: _BootstrapQuery) -> Stored:
    """Return the stored form of the request's namespace, which is ignored until they are enabled. Raises CallError."""
    if not store.namespaces.enabled:
        return ""
    if problem := partition_problem(args.partition):
        raise CallError(Code.INVALID_ARGUMENT, f"partition: {problem}")
    if args.namespace and not is_valid_name(args.namespace):
        raise CallError(Code.INVALID_ARGUMENT, "namespace: must be the name of a namespace")
    return resolve(args.namespace, authz.home)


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


def find_proxy(store: Store, authz: Authorizer, node: Node, proxy_id: str, namespace: Stored) -> NodeService:
    """Return a proxy of a node, with the central defaults filled in. Raises CallError, including for a hidden one."""
    tables = store.catalog.within(namespace)
    instance = tables.instance(node.node, tables.spell_service_id(node.node, proxy_id))
    if instance is None or not authz.service_read(instance.service.service):
        raise CallError(Code.NOT_FOUND, "Service not found")
    return with_central_defaults(store, authz, instance.service, None)


def _describe_proxy(node: Node, service: NodeService, datacenter: str) -> _Bootstrap:
    return _Bootstrap(
        kind=_KINDS.get(service.kind, 0),
        service=service.proxy.destination_service_name or service.service,
        datacenter=datacenter,
        config=service.proxy.config or {},
        node_id=node.id,
        node_name=node.node,
        access_logs=_access_logs(service.proxy.access_logs),
        namespace=spelled(service.namespace),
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


def find_ready_servers(context: Context) -> list[ServerMember]:
    """Return the members of Raft that gossip shows alive, without unhealthy non-voters unless no others remain.

    The catalog does not decide: it stands still without a leader, and a restore brings back the servers of its time.
    """
    raft_ids, unready_ids = {server.id for server in context.raft.servers}, context.autopilot.unready_ids
    alive = {member.id: member for member in context.server_members() if member.status == "alive"}
    live = [member for member in alive.values() if member.id in raft_ids]
    return [member for member in live if member.id not in unready_ids] or live


def fair_share(context: Context) -> float:
    """Return how many proxies a server should configure at most, if all proxies may use any server: a little more than
    its share. A single server has no limit.
    """
    servers, catalog = len(find_ready_servers(context)), context.fsm.store.catalog
    proxies = sum(part.count_kinds(PROXY_KINDS) for part in (catalog, *catalog.others.values()))
    return proxies / servers * SHARE_MARGIN + MIN_SHARE if servers > 1 else math.inf


def _list_servers(context: Context, watch: Watch, wan: bool) -> _Servers:
    """Return the ready servers, sorted by ID; `wan` selects the addresses for other datacenters."""
    catalog, servers = context.fsm.store.catalog, []
    watch.track(topics.READY_SERVERS)
    catalog.service_instances("consul", watch)  # Wakes the watch when the node of a server changes.
    for member in find_ready_servers(context):
        address, _ = split_address(member.address)
        if wan and (node := catalog.node(member.name)) is not None:
            address = (node.tagged_addresses or {}).get("wan") or address
        servers.append(_Server(member.id, address, member.version))
    return _Servers(sorted(servers))
