"""Every config entry field affects some proxy: changing it is either rejected or changes a snapshot."""

import copy
from collections.abc import Iterator
from typing import Any

from mesh.snapshot.parts import Snapshot
from model.errors import RpcError
from model.go.durations import SECOND
from model.structs.catalog import NodeService
from tests.mesh.snapshot.world import World
from tests.support.sampling import sample, sample_size

SUITES = ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]
VERSIONS = {"TLSMinVersion": "TLSv1_1", "TLSMaxVersion": "TLSv1_2", "CipherSuites": SUITES}
MESH_TLS: dict[str, Any] = {**VERSIONS, "TLSMinVersion": "TLSv1_2", "ECDHCurves": ["P-256"]}
NORMALIZATION = {"MergeSlashes": True, "InsecureDisablePathNormalization": False}
NORMALIZATION |= {"PathWithEscapedSlashesAction": "REJECT_REQUEST", "HeadersWithUnderscoresAction": "REJECT_REQUEST"}
CHECK = {"Interval": 3 * SECOND, "MaxFailures": 3, "EnforcingConsecutive5xx": 50, "MaxEjectionPercent": 40}
CHECK |= {"BaseEjectionTime": 7 * SECOND, "ConsecutiveGatewayFailure": 2, "EnforcingConsecutiveGatewayFailure": 60}
LIMITS = {"MaxConnections": 3, "MaxPendingRequests": 4, "MaxConcurrentRequests": 5}
BOUNDS: dict[str, Any] = {**LIMITS, "PassiveHealthCheck": CHECK}
COOKIE = {"Field": "cookie", "FieldValue": "c", "Terminal": True, "CookieConfig": {"TTL": SECOND, "Path": "/p"}}
CORS = {"AllowOrigins": ["https://a.b"], "AllowMethods": ["GET"], "AllowHeaders": ["h"], "ExposeHeaders": ["e"]}
CORS |= {"AllowCredentials": True, "MaxAge": 9 * SECOND}
CLAIM = {"Path": ["role"], "Value": "admin"}
REQUEST = {"PathPrefix": "/p", "Methods": ["GET"], "Header": [{"Name": "h", "Exact": "v", "Invert": True}]}
PART = {"Name": "h", "Contains": "v", "IgnoreCase": True}
TRIES = {"NumRetries": 3, "RetryOnConnectFailure": True, "RetryOn": ["reset"], "RetryOnStatusCodes": [502]}


def changes(name: str) -> dict[str, Any]:
    """Changes to headers."""
    return {"Add": {f"{name}-a": "1"}, "Set": {f"{name}-s": "2"}, "Remove": [f"{name}-r"]}


SIDECAR, ENTRANCE, GATEWAY, EXIT = "web-sidecar-proxy", "entrance", "gateway", "exit"
ENTRIES: list[tuple[str, dict[str, Any]]] = [
    (
        SIDECAR,
        {
            "Kind": "proxy-defaults",
            "Name": "global",
            "Config": {"protocol": "http"},
            "AccessLogs": {
                "Enabled": True,
                "DisableListenerLogs": True,
                "Type": "file",
                "Path": "/l",
                "TextFormat": "x",
            },
        },
    ),
    (
        SIDECAR,
        {
            "Kind": "mesh",
            "TransparentProxy": {"MeshDestinationsOnly": True},
            "ValidateClusters": True,
            "TLS": {"Incoming": MESH_TLS, "Outgoing": MESH_TLS},
            "HTTP": {
                "SanitizeXForwardedClientCert": True,
                "Incoming": {"RequestNormalization": NORMALIZATION},
            },
        },
    ),
    (
        SIDECAR,
        {
            "Kind": "service-defaults",
            "Name": "web",
            "Protocol": "http",
            "Mode": "transparent",
            "LocalConnectTimeoutMs": 1234,
            "LocalRequestTimeoutMs": 4321,
            "MaxInboundConnections": 55,
            "MaxRequestHeadersKB": 90,
            "BalanceInboundConnections": "exact_balance",
            "Expose": {"Paths": [{"Path": "/h", "ListenerPort": 7777, "LocalPathPort": 9001, "Protocol": "http2"}]},
            "TransparentProxy": {"OutboundListenerPort": 15003},
            "UpstreamConfig": {
                "Defaults": {
                    "ConnectTimeoutMs": 3333,
                    "Limits": LIMITS,
                    "PassiveHealthCheck": CHECK,
                    "BalanceOutboundConnections": "exact_balance",
                },
                "Overrides": [{"Name": "db", "ConnectTimeoutMs": 4444, "Limits": {"MaxConnections": 9}}],
            },
        },
    ),
    (
        SIDECAR,
        {
            "Kind": "service-resolver",
            "Name": "db",
            "ConnectTimeout": 7 * SECOND,
            "RequestTimeout": 9 * SECOND,
            "Subsets": {"v1": {"Filter": "Service.Meta.version == 1"}},
            "DefaultSubset": "v1",
            "LoadBalancer": {"Policy": "ring_hash", "HashPolicies": [COOKIE]}
            | {"RingHashConfig": {"MinimumRingSize": 8, "MaximumRingSize": 99}},
            "Failover": {"*": {"Targets": [{"Service": "alt", "Datacenter": "dc2"}]}},
        },
    ),
    (
        SIDECAR,
        {
            "Kind": "service-splitter",
            "Name": "alt",
            "Splits": [
                {"Weight": 60, "RequestHeaders": changes("q"), "ResponseHeaders": changes("p")},
                {"Weight": 40, "Service": "db"},
            ],
        },
    ),
    (
        SIDECAR,
        {
            "Kind": "service-router",
            "Name": "db",
            "Routes": [
                {
                    "Match": {
                        "HTTP": {**REQUEST, "CaseInsensitive": True, "QueryParam": [{"Name": "q", "Exact": "v"}]}
                    },
                    "Destination": {
                        "Service": "alt",
                        "PrefixRewrite": "/z",
                        "RequestTimeout": 3 * SECOND,
                        "IdleTimeout": 4 * SECOND,
                        "RequestHeaders": changes("q"),
                        "ResponseHeaders": changes("p"),
                        **TRIES,
                    },
                }
            ],
        },
    ),
    (
        SIDECAR,
        {
            "Kind": "service-intentions",
            "Name": "web",
            "JWT": {"Providers": [{"Name": "okta", "VerifyClaims": [CLAIM]}]},
            "Sources": [
                {"Name": "db", "Permissions": [{"Action": "deny", "HTTP": REQUEST | {"Header": [PART]}}]},
                {"Name": "alt", "Action": "deny"},
            ],
        },
    ),
    (
        EXIT,
        {
            "Kind": "terminating-gateway",
            "Name": EXIT,
            "Services": [
                {"Name": "old", "CAFile": "/ca", "CertFile": "/c", "KeyFile": "/k", "SNI": "old.example"}
                | {"DisableAutoHostRewrite": True}
            ],
        },
    ),
    (
        ENTRANCE,
        {
            "Kind": "ingress-gateway",
            "Name": ENTRANCE,
            "TLS": {"Enabled": True, **VERSIONS},
            "Defaults": BOUNDS,
            "Listeners": [
                {
                    "Port": 8080,
                    "Protocol": "http",
                    "Services": [
                        {"Name": "web", "Hosts": ["a.b"]},
                        {"Name": "alt", "Hosts": ["c.b"], **BOUNDS, "RequestHeaders": changes("q")},
                    ],
                },
                {
                    "Port": 8081,
                    "Protocol": "http",
                    "TLS": {"Enabled": True, **VERSIONS, "SDS": {"ClusterName": "sds", "CertResource": "one"}},
                    "Services": [{"Name": "db", "Hosts": ["d.b"], "ResponseHeaders": changes("p")}],
                },
            ],
        },
    ),
    (
        GATEWAY,
        {
            "Kind": "api-gateway",
            "Name": GATEWAY,
            "Listeners": [
                {"Name": "l", "Port": 8090, "Hostname": "*.x.y", "Protocol": "http"} | {"MaxRequestHeadersKB": 9}
            ],
            "TLS": {"Enabled": True, **VERSIONS},
            "Defaults": BOUNDS,
        },
    ),
    (
        GATEWAY,
        {
            "Kind": "http-route",
            "Name": "r",
            "Parents": [{"Kind": "api-gateway", "Name": GATEWAY, "SectionName": "l"}],
            "Hostnames": ["a.x.y"],
            "Rules": [
                {
                    "Filters": {"Headers": [changes("q")], "URLRewrite": {"Path": "/x"}}
                    | {"TimeoutFilter": {"RequestTimeout": SECOND}, "RetryFilter": TRIES, "CORS": CORS},
                    "Matches": [
                        {
                            "Headers": [{"Match": "exact", "Name": "n", "Value": "v", "Invert": True}],
                            "Method": "GET",
                            "Path": {"Match": "prefix", "Value": "/pp"},
                            "Query": [{"Match": "exact", "Name": "q", "Value": "a"}],
                        }
                    ],
                    "Services": [
                        {"Name": "web", "Weight": 3, "Filters": {"Headers": [changes("s")]}, "Limits": BOUNDS},
                        {"Name": "alt", "Weight": 1},
                    ],
                }
            ],
        },
    ),
]
"""Entries, each with the proxy that it affects."""

OTHERS = {
    "http": "http2",
    "file": "stdout",
    "exact_balance": "",
    "transparent": "direct",
    "cookie": "header",
    "REJECT_REQUEST": "",
    "TLSv1_1": "TLSv1_0",
    "P-256": "P-384",
    "TLSv1_2": "TLSv1_3",
    SUITES[0]: "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "GET": "PUT",
    "exact": "prefix",
    "prefix": "exact",
    "deny": "allow",
    "reset": "5xx",
    "dc2": "dc1",
    "ring_hash": "maglev",
    "*.x.y": "*.z.y",
}
"""Replacements for strings that cannot take arbitrary values."""
ELSEWHERE = {
    "mesh HTTP.Incoming.RequestNormalization.MergeSlashes": "the intentions match paths, so slashes are merged anyway",
    "ingress-gateway Listeners.1.TLS.Enabled": "the certificate that is named there says it already",
    "service-resolver ConnectTimeout": "what the caller's UpstreamConfig says counts before it",
}
"""Fields that need not change anything here, and why."""


def fields(found: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """The paths of all scalar values."""
    if isinstance(found, dict | list):
        for key, value in found.items() if isinstance(found, dict) else enumerate(found):
            yield from fields(value, (*path, key))
    elif path not in (("Kind",), ("Name",)):
        yield path


def another(value: Any) -> Any:
    """A value of the same type."""
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return value + (SECOND if value >= SECOND else 1)
    return OTHERS.get(value, f"{value}x")


class _Mesh(World):
    async def build(self) -> None:
        """All entries, and the proxies that they are about."""
        await self.write(Kind="jwt-provider", Name="okta", JSONWebKeySet={"Local": {"Filename": "/keys"}})
        for _, entry in ENTRIES:
            await self.write(**entry)
        for number, name in enumerate(("db", "alt")):
            await self.sidecar(name, f"10.0.1.{number}")
        await self.register("outside", "10.0.9.9", Service="old", Port=443)
        upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in (("db", 1), ("alt", 2))]
        self.proxies = {SIDECAR: await self.sidecar("web", "10.0.0.9", Upstreams=upstreams)}
        for name, kind in ((EXIT, "terminating"), (ENTRANCE, "ingress"), (GATEWAY, "api")):
            self.proxies[name] = await self.gateway(name, f"{kind}-gateway")

    async def gateway(self, name: str, kind: str) -> NodeService:
        """Register a gateway."""
        return await self.register("edge", "10.0.0.7", Service=name, Kind=kind, Port=8443)

    async def seen(self, name: str) -> Snapshot:
        """The snapshot of a proxy."""
        await self.bind()
        return await self.compose(self.proxies[name])


async def test_every_field_has_an_effect() -> None:
    mesh = _Mesh()
    await mesh.build()
    idle, heeded = [], 0
    for proxy, entry in ENTRIES:
        before = await mesh.seen(proxy)
        assert before.listeners
        for *path, last in sample(list(fields(entry))):
            changed = copy.deepcopy(entry)
            place = changed
            for key in path:
                place = place[key]
            place[last] = another(place[last])
            try:
                await mesh.write(**changed)
            except RpcError:
                continue
            name = f"{entry['Kind']} {'.'.join(map(str, (*path, last)))}"
            if await mesh.seen(proxy) != before:
                heeded += 1
            elif name not in ELSEWHERE:
                idle.append(name)
            await mesh.write(**entry)
    assert not idle
    assert heeded > sample_size(150), "most other values are accepted"
