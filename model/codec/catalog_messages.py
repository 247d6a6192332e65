"""Instances of services as the protobuf messages that Consul's servers stream to their clients."""

from model.codec.protobuf import (
    MessageSchema,
    bytes_field,
    duration_field,
    int_field,
    repeated,
    repeated_string_field,
    string_field,
    string_map,
    struct_field,
)

RAFT_INDEX = MessageSchema((1, "create_index", int_field), (2, "modify_index", int_field))
LOCALITY = MessageSchema((1, "region", string_field), (2, "zone", string_field))
GATEWAY_MODE = MessageSchema((1, "mode", string_field))
ADDRESS = MessageSchema((1, "address", string_field), (2, "port", int_field))
WEIGHTS = MessageSchema((1, "passing", int_field), (2, "warning", int_field))

NODE = MessageSchema(
    (1, "id", string_field),
    (2, "node", string_field),
    (3, "address", string_field),
    (4, "datacenter", string_field),
    (5, "tagged_addresses", string_map(string_field)),
    (6, "meta", string_map(string_field)),
    (7, "", RAFT_INDEX),
    (9, "peer_name", string_field),
    (10, "locality", LOCALITY),
)
UPSTREAM = MessageSchema(
    (1, "destination_type", string_field),
    (2, "destination_namespace", string_field),
    (3, "destination_name", string_field),
    (4, "datacenter", string_field),
    (5, "local_bind_address", string_field),
    (6, "local_bind_port", int_field),
    (7, "config", struct_field),
    (8, "mesh_gateway", GATEWAY_MODE),
    (9, "centrally_configured", int_field),
    (10, "local_bind_socket_path", string_field),
    (11, "local_bind_socket_mode", string_field),
    (12, "destination_partition", string_field),
    (13, "destination_peer", string_field),
)
EXPOSED_PATH = MessageSchema(
    (1, "listener_port", int_field),
    (2, "path", string_field),
    (3, "local_path_port", int_field),
    (4, "protocol", string_field),
    (5, "parsed_from_check", int_field),
)
PROXY = MessageSchema(
    (1, "destination_service_name", string_field),
    (2, "destination_service_id", string_field),
    (3, "local_service_address", string_field),
    (4, "local_service_port", int_field),
    (5, "config", struct_field),
    (6, "upstreams", repeated(UPSTREAM)),
    (7, "mesh_gateway", GATEWAY_MODE),
    (8, "expose", MessageSchema((1, "checks", int_field), (2, "paths", repeated(EXPOSED_PATH)))),
    (9, "mode", string_field),
    (
        10,
        "transparent_proxy",
        MessageSchema((1, "outbound_listener_port", int_field), (2, "dialed_directly", int_field)),
    ),
    (11, "local_service_socket_path", string_field),
    (
        12,
        "envoy_extensions",
        repeated(
            MessageSchema(
                (1, "name", string_field),
                (2, "required", int_field),
                (3, "arguments", struct_field),
                (4, "consul_version", string_field),
                (5, "envoy_version", string_field),
            )
        ),
    ),
    (
        13,
        "access_logs",
        MessageSchema(
            (1, "enabled", int_field),
            (2, "disable_listener_logs", int_field),
            (3, "type", string_field),
            (4, "path", string_field),
            (5, "json_format", string_field),
            (6, "text_format", string_field),
        ),
    ),
)
CONNECT = MessageSchema(
    (1, "native", int_field),
    (
        4,
        "peer_meta",
        MessageSchema(
            (1, "sni", repeated_string_field), (2, "spiffe_id", repeated_string_field), (3, "protocol", string_field)
        ),
    ),
)
SERVICE = MessageSchema(
    (1, "kind", string_field),
    (2, "id", string_field),
    (3, "service", string_field),
    (4, "tags", repeated_string_field),
    (5, "address", string_field),
    (6, "meta", string_map(string_field)),
    (7, "port", int_field),
    (8, "weights", WEIGHTS),
    (9, "enable_tag_override", int_field),
    (11, "proxy", PROXY),
    (12, "connect", CONNECT),
    (13, "locally_registered_as_sidecar", int_field),
    (14, "", RAFT_INDEX),
    (15, "tagged_addresses", string_map(ADDRESS)),
    (17, "socket_path", string_field),
    (18, "peer_name", string_field),
    (19, "locality", LOCALITY),
)
CHECK_DEFINITION = MessageSchema(
    (1, "http", string_field),
    (2, "tls_skip_verify", int_field),
    (3, "header", string_map(lambda number, values: bytes_field(number, repeated_string_field(1, values)))),
    (4, "method", string_field),
    (5, "tcp", string_field),
    (6, "interval", duration_field),
    (7, "timeout", duration_field),
    (8, "deregister_critical_service_after", duration_field),
    (9, "output_max_size", int_field),
    (10, "script_args", repeated_string_field),
    (11, "docker_container_id", string_field),
    (12, "shell", string_field),
    (13, "grpc", string_field),
    (14, "grpc_use_tls", int_field),
    (15, "alias_node", string_field),
    (16, "alias_service", string_field),
    (17, "ttl", duration_field),
    (18, "body", string_field),
    (19, "tls_server_name", string_field),
    (20, "h2ping", string_field),
    (21, "h2ping_use_tls", int_field),
    (22, "disable_redirects", int_field),
    (23, "udp", string_field),
    (24, "os_service", string_field),
    (25, "tcp_use_tls", int_field),
)
CHECK = MessageSchema(
    (1, "node", string_field),
    (2, "check_id", string_field),
    (3, "name", string_field),
    (4, "status", string_field),
    (5, "notes", string_field),
    (6, "output", string_field),
    (7, "service_id", string_field),
    (8, "service_name", string_field),
    (9, "service_tags", repeated_string_field),
    (10, "definition", CHECK_DEFINITION),
    (11, "", RAFT_INDEX),
    (12, "type", string_field),
    (14, "exposed_port", int_field),
    (15, "interval", string_field),
    (16, "timeout", string_field),
    (17, "peer_name", string_field),
)
INSTANCE = MessageSchema((1, "node", NODE), (2, "service", SERVICE), (3, "checks", repeated(CHECK)))
"""A `CheckServiceNode`."""
