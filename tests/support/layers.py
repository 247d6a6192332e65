"""Walks the table of `mesh.services.layers`: every setting, in every combination of the layers that can hold it.

A `Case` is a set of entries and a registration in the API's JSON, and what the proxy must end up with. The values that
it expects follow from the order of its row's layers alone, so a real Consul can confirm the table.
"""

import itertools
from collections.abc import Iterator
from typing import Any, NamedTuple

from mesh.services import layers
from mesh.services.layers import Layer

_TEXTS = [f'{{"name": "{letter}"}}' for letter in "abc"]
_NUMBERS = [11, 22, 33]
_ADDRESSES = ["127.0.0.2:1", "127.0.0.3:1"]
_GATEWAY_MODES = ["local", "remote", "none"]
_PATHS = [[{"Path": f"/{n}", "ListenerPort": 100 + n, "LocalPathPort": 80, "Protocol": "http"}] for n in range(3)]
_EXTENSIONS = [
    [{"Name": "builtin/lua", "Arguments": {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": text}}]
    for text in "abc"
]


class Sample(NamedTuple):
    """A setting: its path in a proxy or an upstream, different values for it, and its name in service-defaults."""

    path: str
    values: list[Any]
    in_entries: str = ""
    is_consuls: bool = True


SAMPLES: dict[tuple[str, str], list[Sample]] = {
    ("proxy", "mode"): [Sample("Mode", ["direct", "transparent"])],
    ("proxy", "mutual_tls_mode"): [Sample("MutualTLSMode", ["strict", "permissive"], is_consuls=False)],
    ("proxy", "mesh_gateway"): [Sample("MeshGateway.Mode", _GATEWAY_MODES)],
    ("proxy", "transparent_proxy"): [
        Sample("TransparentProxy.OutboundListenerPort", _NUMBERS),
        Sample("TransparentProxy.DialedDirectly", [True, False]),
    ],
    ("proxy", "expose"): [Sample("Expose.Checks", [True, False]), Sample("Expose.Paths", _PATHS)],
    ("proxy", "envoy_extensions"): [Sample("EnvoyExtensions", _EXTENSIONS, is_consuls=False)],
    ("proxy", "access_logs"): [
        Sample("AccessLogs.Enabled", [True, False]),
        Sample("AccessLogs.DisableListenerLogs", [True, False]),
        Sample("AccessLogs.Type", ["stdout", "stderr"]),
        Sample("AccessLogs.Path", ["/a", "/b"], is_consuls=False),
        Sample("AccessLogs.JSONFormat", _TEXTS),
        Sample("AccessLogs.TextFormat", _TEXTS),
    ],
    ("upstream", "mesh_gateway"): [Sample("MeshGateway.Mode", _GATEWAY_MODES)],
}
for key, values, in_entries in [
    ("protocol", ["http", "http2", "grpc"], "Protocol"),
    ("max_inbound_connections", [*_NUMBERS, 0], "MaxInboundConnections"),
    ("balance_inbound_connections", ["exact_balance", ""], "BalanceInboundConnections"),
    ("local_connect_timeout_ms", [*_NUMBERS, 0], "LocalConnectTimeoutMs"),
    ("local_request_timeout_ms", _NUMBERS, "LocalRequestTimeoutMs"),
    ("bind_address", ["127.0.0.2", "127.0.0.3", ""], ""),
    ("bind_port", [*_NUMBERS, 0], ""),
    ("connect_timeout_ms", [*_NUMBERS, 0], ""),
    ("envoy_gateway_no_default_bind", [True, False], ""),
    ("envoy_mesh_gateway_no_default_bind", [True, False], ""),
    *((f"envoy_{name}_bind_addr", _ADDRESSES, "") for name in ("prometheus", "stats", "ready")),
]:
    SAMPLES["proxy config", key] = [Sample(f"Config.{key}", values, in_entries)]
for key in ("envoy_gateway_bind_addresses", "envoy_mesh_gateway_bind_addresses"):
    places = [{"lan": {"address": address, "port": 1}} for address in ("127.0.0.2", "127.0.0.3")]
    SAMPLES["proxy config", key] = [Sample(f"Config.{key}", places, is_consuls=False)]
SAMPLES["proxy config", "max_request_headers_kb"] = [
    Sample("Config.max_request_headers_kb", _NUMBERS, "MaxRequestHeadersKB", is_consuls=False)
]
SAMPLES["proxy config", "*"] = [Sample("Config.other", ["a", "b", ""]), Sample("Config.outer.inner", ["a", "b", ""])]
for key, values, in_entries in [
    ("protocol", ["http", "http2", "grpc"], "Protocol"),
    ("connect_timeout_ms", [*_NUMBERS, 0], "ConnectTimeoutMs"),
    ("balance_outbound_connections", ["exact_balance", ""], "BalanceOutboundConnections"),
    ("envoy_listener_json", [*_TEXTS, ""], "EnvoyListenerJSON"),
    ("envoy_cluster_json", [*_TEXTS, ""], "EnvoyClusterJSON"),
    ("limits.MaxConnections", _NUMBERS, "Limits.MaxConnections"),
    ("passive_health_check.MaxFailures", _NUMBERS, "PassiveHealthCheck.MaxFailures"),
]:
    SAMPLES["upstream config", key.partition(".")[0]] = [Sample(f"Config.{key}", values, in_entries)]
SAMPLES["upstream config", "*"] = [Sample("Config.other", ["a"])]

COMPUTED = {
    *(("proxy config", key) for key in ("port_protocols", "declared_protocols", "upstream_routers")),
    ("upstream config", "envoy_extensions"),
}
"""The rows whose central values lictor derives from other fields; their features have their own tests."""
ROWS = {
    (section, name): row
    for section, rows in {
        "proxy": layers.PROXY_FIELDS,
        "proxy config": layers.PROXY_CONFIG,
        "upstream": {"mesh_gateway": layers.UPSTREAM_GATEWAY_MODE},
        "upstream config": layers.UPSTREAM_CONFIG,
    }.items()
    for name, row in rows.items()
}


def find(body: Any, path: str) -> Any:
    """Return the value at a dotted path; None if it is missing or empty."""
    for key in path.split("."):
        body = (body or {}).get(key)
    return body or None


def _place(body: dict[str, Any], path: str, value: Any) -> None:
    *outer, last = path.split(".")
    for key in outer:
        body = body.setdefault(key, {})
    body[last] = value


class Case:
    """The layers of a proxy for the service `name`, whose upstream is `name`-callee; other cases may be added."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.bodies: dict[Layer, dict[str, Any]] = {layer: {} for layer in Layer}
        self.expected: dict[tuple[bool, str], Any] = {}
        """By whether the setting is the upstream's, and its path."""

    def add(self, key: tuple[str, str], sample: Sample, values: dict[Layer, Any]) -> None:
        """Set a sample in some layers, the highest first."""
        for layer, value in values.items():
            is_config = layer in (Layer.UPSTREAM, Layer.PROXY, Layer.GLOBAL)
            _place(self.bodies[layer], sample.path if is_config else sample.in_entries or sample.path, value)
        given = list(values.values())
        if ROWS[key].rule is layers.concatenate:
            given = [[item for value in reversed(given) for item in value]]
        self.expected[key[0].startswith("upstream"), sample.path] = next(filter(None, given), None)

    @property
    def entries(self) -> list[dict[str, Any]]:
        """The entries, `proxy-defaults` first."""
        bodies, callee = self.bodies, f"{self.name}-callee"
        section = {
            "Defaults": bodies[Layer.UPSTREAM_DEFAULTS],
            "Overrides": [{"Name": callee, **bodies[Layer.OVERRIDE]}],
        }
        return [
            {"Kind": "proxy-defaults", "Name": "global", **bodies[Layer.GLOBAL]},
            {"Kind": "service-defaults", "Name": callee, **bodies[Layer.CALLEE]},
            {"Kind": "service-defaults", "Name": self.name, "UpstreamConfig": section, **bodies[Layer.SERVICE]},
        ]

    @property
    def proxy(self) -> dict[str, Any]:
        """The `Proxy` of the registration."""
        upstream = {"DestinationName": f"{self.name}-callee", "LocalBindPort": 9000, **self.bodies[Layer.UPSTREAM]}
        return {"DestinationServiceName": self.name, "Upstreams": [upstream], **self.bodies[Layer.PROXY]}

    def read(self, proxy: dict[str, Any]) -> dict[tuple[bool, str], Any]:
        """Return what a merged `Proxy` has in the places of `expected`."""
        return {key: find(proxy["Upstreams"][0] if key[0] else proxy, key[1]) for key in self.expected}


def list_assignments(key: tuple[str, str], sample: Sample) -> Iterator[dict[Layer, Any]]:
    """Yield values for each subset of a row's layers. The highest gets each value in turn, and the rest the next."""
    available = [layer for layer in ROWS[key].layers if layer is not Layer.DECLARED]
    for count in range(1, len(available) + 1):
        for chosen in itertools.combinations(available, count):
            for first in range(len(sample.values)):
                others = itertools.cycle([value for value in sample.values if value != sample.values[first]] or [None])
                yield {layer: next(others) if layer is not chosen[0] else sample.values[first] for layer in chosen}
