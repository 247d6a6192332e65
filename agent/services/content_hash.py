"""The content hash of a service, which clients use for blocking queries.

Consul hashes the API's response as a Go value. Fields omitted from the JSON are hashed as zero values, so the shapes
below list them all. The hash equals Consul's, so clients can keep theirs when they migrate to lictor. It differs only
if central defaults put a whole number into a proxy's settings: Consul hashes an integer, while lictor, which cannot
distinguish it from other JSON numbers, hashes a float.
"""

from collections.abc import Mapping
from typing import Any

from model.go.structure_hash import (
    hash_any,
    hash_bool,
    hash_int,
    hash_string,
    list_hasher,
    map_hasher,
    pointer_hasher,
    struct_hasher,
)

_MESH_GATEWAY = struct_hasher("MeshGatewayConfig", {"Mode": hash_string})
_PORTS = list_hasher(struct_hasher("ServicePort", {"Name": hash_string, "Port": hash_int, "Default": hash_bool}))
_UPSTREAM = struct_hasher(
    "Upstream",
    {
        **dict.fromkeys(
            ("DestinationType", "DestinationPartition", "DestinationNamespace", "DestinationPeer"), hash_string
        ),
        **dict.fromkeys(("DestinationName", "Datacenter", "LocalBindAddress"), hash_string),
        "LocalBindPort": hash_int,
        **dict.fromkeys(("LocalBindSocketPath", "LocalBindSocketMode"), hash_string),
        "Config": map_hasher(hash_any),
        "MeshGateway": _MESH_GATEWAY,
        "CentrallyConfigured": hash_bool,
    },
    newer_fields={"DestinationPort": hash_string},
)
_EXPOSED = struct_hasher(
    "ExposePath",
    {
        "ListenerPort": hash_int,
        "Path": hash_string,
        "LocalPathPort": hash_int,
        "Protocol": hash_string,
        "ParsedFromCheck": hash_bool,
    },
)
_ACCESS_LOGS = struct_hasher(
    "AccessLogsConfig",
    {
        **dict.fromkeys(("Enabled", "DisableListenerLogs"), hash_bool),
        **dict.fromkeys(("Type", "Path", "JSONFormat", "TextFormat"), hash_string),
    },
)
_PROXY = struct_hasher(
    "AgentServiceConnectProxyConfig",
    {
        **dict.fromkeys(("DestinationServiceName", "DestinationServiceID", "LocalServiceAddress"), hash_string),
        "LocalServicePort": hash_int,
        **dict.fromkeys(("LocalServiceSocketPath", "Mode"), hash_string),
        "TransparentProxy": pointer_hasher(
            struct_hasher("TransparentProxyConfig", {"OutboundListenerPort": hash_int, "DialedDirectly": hash_bool})
        ),
        "Config": map_hasher(hash_any),
        "Upstreams": list_hasher(_UPSTREAM),
        "MeshGateway": _MESH_GATEWAY,
        "Expose": struct_hasher("ExposeConfig", {"Checks": hash_bool, "Paths": list_hasher(_EXPOSED)}),
        "AccessLogs": pointer_hasher(_ACCESS_LOGS),
        "EnvoyExtensions": list_hasher(hash_any),  # Always empty: the API does not show them.
    },
    newer_fields={"LocalServicePorts": _PORTS},
)
_SERVICE = struct_hasher(
    "AgentService",
    {
        **dict.fromkeys(("Kind", "ID", "Service", "Address", "SocketPath", "ContentHash", "PeerName"), hash_string),
        "Tags": list_hasher(hash_string),
        "Meta": map_hasher(hash_string),
        **dict.fromkeys(("Port", "CreateIndex", "ModifyIndex"), hash_int),
        "TaggedAddresses": map_hasher(struct_hasher("ServiceAddress", {"Address": hash_string, "Port": hash_int})),
        "Weights": struct_hasher("AgentWeights", {"Passing": hash_int, "Warning": hash_int}),
        "EnableTagOverride": hash_bool,
        "Proxy": pointer_hasher(_PROXY),
        "Connect": pointer_hasher(
            struct_hasher("AgentServiceConnect", {"Native": hash_bool, "SidecarService": pointer_hasher(hash_any)})
        ),
    },
    newer_fields={"Ports": _PORTS},
)


def compute_content_hash(service: Mapping[str, Any]) -> str:
    """Return the hexadecimal hash of a service as in /v1/agent/service, without its ContentHash."""
    return f"{_SERVICE(service):x}"
