"""Valid request bodies of each route, for tests that mutate them."""

from __future__ import annotations

from typing import Any

CHECK = {
    "CheckID": "c1",
    "Name": "c",
    "TTL": "10s",
    "Status": "passing",
    "Notes": "n",
    "DeregisterCriticalServiceAfter": "90m",
}
HTTP_CHECK = {
    "CheckID": "c2",
    "Name": "h",
    "HTTP": "http://127.0.0.1:1/",
    "Interval": "10s",
    "Timeout": "1s",
    "Method": "GET",
    "Header": {"X-A": ["b"]},
    "Body": "x",
    "TLSSkipVerify": True,
    "SuccessBeforePassing": 1,
    "OutputMaxSize": 100,
}
PROXY = {
    "DestinationServiceName": "web",
    "DestinationServiceID": "web-1",
    "LocalServicePort": 8080,
    "Mode": "transparent",
    "Config": {"protocol": "http", "limits": {"max": 3}},
    "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9000, "Config": {"connect_timeout_ms": 1000}}],
    "MeshGateway": {"Mode": "local"},
    "Expose": {"Checks": True, "Paths": [{"Path": "/h", "ListenerPort": 21500, "LocalPathPort": 8080}]},
}
SERVICE = {
    "ID": "web-1",
    "Name": "web",
    "Port": 8080,
    "Address": "127.0.0.1",
    "Tags": ["a", "b"],
    "Meta": {"k": "v"},
    "Weights": {"Passing": 10, "Warning": 1},
    "EnableTagOverride": True,
    "Check": CHECK,
    "Checks": [HTTP_CHECK],
    "TaggedAddresses": {"lan": {"Address": "127.0.0.1", "Port": 80}},
    "Connect": {"SidecarService": {"Port": 21001}},
}
NODE_SERVICE = {
    "ID": "ext-1",
    "Service": "ext",
    "Port": 80,
    "Address": "192.0.2.1",
    "Tags": ["a"],
    "Meta": {"k": "v"},
    "Weights": {"Passing": 1, "Warning": 1},
    "Kind": "connect-proxy",
    "Proxy": PROXY,
}
NODE_CHECK = {
    "Node": "ext",
    "CheckID": "ext-c",
    "Name": "c",
    "Status": "passing",
    "ServiceID": "ext-1",
    "Output": "o",
    "Definition": {"HTTP": "http://192.0.2.1/", "Interval": "10s", "Timeout": "1s"},
}
NODE = {
    "ID": "40e4a748-2192-161a-0510-9bf59fe950b5",
    "Node": "ext",
    "Address": "192.0.2.1",
    "Datacenter": "dc1",
    "TaggedAddresses": {"lan": "192.0.2.1"},
    "NodeMeta": {"external-node": "true"},
    "SkipNodeUpdate": False,
}
SOURCE = {"Name": "api", "Action": "allow", "Type": "consul", "Description": "d"}
PERMISSION = {
    "Action": "deny",
    "HTTP": {"PathPrefix": "/v1", "Methods": ["GET"], "Header": [{"Name": "x", "Exact": "1", "Invert": True}]},
}
LISTENER = {"Port": 8080, "Protocol": "http", "Services": [{"Name": "web", "Hosts": ["a.example"]}]}
ENTRIES: list[dict[str, Any]] = [
    {
        "Kind": "service-defaults",
        "Name": "web",
        "Protocol": "http",
        "Meta": {"k": "v"},
        "UpstreamConfig": {"Defaults": {"ConnectTimeoutMs": 10, "Limits": {"MaxConnections": 3}}},
        "MaxInboundConnections": 5,
    },
    {
        "Kind": "proxy-defaults",
        "Name": "global",
        "Config": {"protocol": "http", "a": {"b": [1, 2.5]}},
        "MeshGateway": {"Mode": "none"},
    },
    {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [
            {
                "Match": {"HTTP": {"PathRegex": "/v[0-9]+", "QueryParam": [{"Name": "q", "Regex": "^a"}]}},
                "Destination": {
                    "Service": "web2",
                    "RequestTimeout": "1s",
                    "NumRetries": 3,
                    "RetryOnStatusCodes": [500],
                },
            }
        ],
    },
    {
        "Kind": "service-resolver",
        "Name": "web",
        "DefaultSubset": "v1",
        "ConnectTimeout": "3s",
        "Subsets": {"v1": {"Filter": "Service.Meta.version == 1", "OnlyPassing": True}},
        "Failover": {"*": {"Service": "b", "Datacenters": ["dc1"]}},
        "LoadBalancer": {
            "Policy": "ring_hash",
            "RingHashConfig": {"MinimumRingSize": 10},
            "HashPolicies": [{"SourceIP": True}],
        },
    },
    {
        "Kind": "service-splitter",
        "Name": "web",
        "Splits": [{"Weight": 50.5, "ServiceSubset": "v1"}, {"Weight": 49.5, "Service": "x"}],
    },
    {
        "Kind": "service-intentions",
        "Name": "web",
        "Sources": [{"Name": "l7", "Permissions": [PERMISSION]}, SOURCE],
        "Meta": {"a": "b"},
    },
    {
        "Kind": "ingress-gateway",
        "Name": "in",
        "TLS": {"Enabled": True, "TLSMinVersion": "TLSv1_2"},
        "Listeners": [LISTENER],
    },
    {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db", "CAFile": "/ca", "SNI": "db.example"}]},
    {
        "Kind": "mesh",
        "TransparentProxy": {"MeshDestinationsOnly": True},
        "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}},
    },
    {"Kind": "exported-services", "Name": "default", "Services": [{"Name": "web", "Consumers": [{"Peer": "p"}]}]},
]
QUERY = {
    "Name": "geo-",
    "Template": {"Type": "name_prefix_match", "Regexp": "^geo-(.*?)-([^-]+)$", "RemoveEmptyTags": True},
    "Service": {
        "Service": "${match(1)}-${name.suffix}",
        "Tags": ["${match(2)}", "!x"],
        "Near": "_agent",
        "OnlyPassing": True,
        "Failover": {"NearestN": 3, "Datacenters": ["dc1"]},
        "NodeMeta": {"a": "b"},
        "ServiceMeta": {"c": "d"},
        "IgnoreCheckIDs": ["c"],
    },
    "DNS": {"TTL": "10s"},
}
INTENTION = {
    "SourceName": "api2",
    "DestinationName": "web",
    "Action": "allow",
    "SourceType": "consul",
    "Meta": {"a": "b"},
}
TXN = [
    {"KV": {"Verb": "set", "Key": "t/a", "Value": "YQ==", "Flags": 7, "Index": 0}},
    {"KV": {"Verb": "delete-cas", "Key": "t/none", "Index": 3}},
    {"Node": {"Verb": "set", "Node": {"ID": NODE["ID"], "Node": "ext", "Address": "192.0.2.1", "Meta": {"k": "v"}}}},
    {"Service": {"Verb": "set", "Node": "ext", "Service": NODE_SERVICE}},
    {"Check": {"Verb": "set", "Check": NODE_CHECK}},
    {"KV": {"Verb": "get-tree", "Key": "t/"}},
]
COORDINATE = {"Vec": [0.1, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0.1, "Height": 0.001}
CONFIGURATION = {"Provider": "consul", "Config": {"LeafCertTTL": "72h", "PrivateKeyType": "ec", "PrivateKeyBits": 256}}
OFF = ("/v1/operator/keyring", "/v1/acl/", "/v1/peering/", "/v1/agent/token/")
BODIES: list[tuple[str, str, Any]] = [
    ("PUT", "/v1/agent/service/register", SERVICE),
    ("PUT", "/v1/agent/check/register", HTTP_CHECK),
    ("PUT", "/v1/agent/check/update/c1", {"Status": "passing", "Output": "text"}),
    (
        "POST",
        "/v1/agent/connect/authorize",
        {"Target": "web", "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc1/svc/api"},
    ),
    ("PUT", "/v1/agent/token/default", {"Token": "x"}),
    ("PUT", "/v1/catalog/register", {**NODE, "Service": NODE_SERVICE, "Check": NODE_CHECK, "Checks": [NODE_CHECK]}),
    ("PUT", "/v1/catalog/deregister", {"Node": "ext", "ServiceID": "ext-1", "Datacenter": "dc1"}),
    *(("PUT", "/v1/config", entry) for entry in ENTRIES),
    ("PUT", "/v1/connect/ca/configuration", CONFIGURATION),
    ("POST", "/v1/connect/intentions", INTENTION),
    ("PUT", "/v1/connect/intentions/exact?source=api&destination=db", {"Action": "allow", "Description": "d"}),
    ("PUT", "/v1/coordinate/update", {"Node": "node1", "Segment": "", "Coord": COORDINATE}),
    (
        "POST",
        "/v1/discovery-chain/web",
        {"OverrideConnectTimeout": "7s", "OverrideProtocol": "grpc", "OverrideMeshGateway": {"Mode": "local"}},
    ),
    (
        "PUT",
        "/v1/operator/autopilot/configuration",
        {"CleanupDeadServers": True, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250},
    ),
    ("POST", "/v1/query", QUERY),
    (
        "PUT",
        "/v1/session/create",
        {"Name": "s", "LockDelay": "15s", "TTL": "30s", "Behavior": "release", "NodeChecks": ["serfHealth"]},
    ),
    ("PUT", "/v1/txn", TXN),
    ("POST", "/v1/operator/keyring", {"Key": "cg8StVXbQJ0gPvMd9o7yrg=="}),
    ("POST", "/v1/peering/token", {"PeerName": "p"}),
    ("PUT", "/v1/acl/token", {"Description": "d", "Policies": [{"Name": "p"}]}),
]
