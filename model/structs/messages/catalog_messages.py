"""Service instances as Protocol Buffers messages, which servers stream to Consul's client agents and to peers."""

from typing import NamedTuple

from model.codec.protobuf import OMIT_EMPTY, Inline, Message, converted
from model.structs import catalog


class _HeaderValues(NamedTuple):
    values: list[str] | None = None


_RAFT_INDEX = Inline(create_index=1, modify_index=2)
_ENTERPRISE_META = Inline(OMIT_EMPTY, namespace=1)
_LOCALITY = Message(catalog.Locality, region=1, zone=2)
_MESH_GATEWAY = Message(catalog.MeshGatewayConfig, mode=1)
_HEADER_VALUES = converted(Message(_HeaderValues, values=1), _HeaderValues, lambda header: header.values)

NODE = Message(
    catalog.Node,
    id=1,
    node=2,
    address=3,
    datacenter=4,
    tagged_addresses=5,
    meta=6,
    raft_index=(7, _RAFT_INDEX),
    peer_name=9,
    locality=(10, _LOCALITY),
)
_UPSTREAM = Message(
    catalog.Upstream,
    destination_type=1,
    destination_namespace=2,
    destination_name=3,
    datacenter=4,
    local_bind_address=5,
    local_bind_port=6,
    config=7,
    mesh_gateway=(8, _MESH_GATEWAY),
    centrally_configured=9,
    local_bind_socket_path=10,
    local_bind_socket_mode=11,
    destination_partition=12,
    destination_peer=13,
)
_EXPOSE_PATH = Message(catalog.ExposePath, listener_port=1, path=2, local_path_port=3, protocol=4, parsed_from_check=5)
_EXTENSION = Message(catalog.EnvoyExtension, name=1, required=2, arguments=3, consul_version=4, envoy_version=5)
_ACCESS_LOGS = Message(
    catalog.AccessLogsConfig, enabled=1, disable_listener_logs=2, type=3, path=4, json_format=5, text_format=6
)
PROXY = Message(
    catalog.ConnectProxyConfig,
    destination_service_name=1,
    destination_service_id=2,
    local_service_address=3,
    local_service_port=4,
    config=5,
    upstreams=(6, _UPSTREAM),
    mesh_gateway=(7, _MESH_GATEWAY),
    expose=(8, Message(catalog.ExposeConfig, checks=1, paths=(2, _EXPOSE_PATH))),
    mode=9,
    transparent_proxy=(10, Message(catalog.TransparentProxyConfig, outbound_listener_port=1, dialed_directly=2)),
    local_service_socket_path=11,
    envoy_extensions=(12, _EXTENSION),
    access_logs=(13, _ACCESS_LOGS),
)
PEER_META = Message(catalog.PeeringServiceMeta, sni=1, spiffe_id=2, protocol=3)
CONNECT = Message(catalog.ServiceConnect, native=1, peer_meta=(4, PEER_META))
SERVICE = Message(
    catalog.NodeService,
    kind=1,
    id=2,
    service=3,
    tags=4,
    address=5,
    meta=6,
    port=7,
    weights=(8, Message(catalog.Weights, passing=1, warning=2)),
    enable_tag_override=9,
    proxy=(11, PROXY),
    connect=(12, CONNECT),
    locally_registered_as_sidecar=13,
    raft_index=(14, _RAFT_INDEX),
    tagged_addresses=(15, Message(catalog.ServiceAddress, address=1, port=2)),
    enterprise_meta=(16, _ENTERPRISE_META),
    socket_path=17,
    peer_name=18,
    locality=(19, _LOCALITY),
)
_CHECK_DEFINITION = Message(
    catalog.HealthCheckDefinition,
    http=1,
    tls_skip_verify=2,
    header=(3, _HEADER_VALUES),
    method=4,
    tcp=5,
    interval=6,
    timeout=7,
    deregister_critical_service_after=8,
    output_max_size=9,
    script_args=10,
    docker_container_id=11,
    shell=12,
    grpc=13,
    grpc_use_tls=14,
    alias_node=15,
    alias_service=16,
    ttl=17,
    body=18,
    tls_server_name=19,
    h2ping=20,
    h2ping_use_tls=21,
    disable_redirects=22,
    udp=23,
    os_service=24,
    tcp_use_tls=25,
)
CHECK = Message(
    catalog.HealthCheck,
    node=1,
    check_id=2,
    name=3,
    status=4,
    notes=5,
    output=6,
    service_id=7,
    service_name=8,
    service_tags=9,
    definition=(10, _CHECK_DEFINITION),
    raft_index=(11, _RAFT_INDEX),
    type=12,
    enterprise_meta=(13, _ENTERPRISE_META),
    exposed_port=14,
    interval=15,
    timeout=16,
    peer_name=17,
)
INSTANCE = Message(catalog.CheckServiceNode, node=(1, NODE), service=(2, SERVICE), checks=(3, CHECK))
