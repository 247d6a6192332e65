"""The features that operators can toggle per datacenter. Features that predate gates are enabled by default."""

from typing import Final, NamedTuple


class Feature(NamedTuple):
    """A feature with a gate; `owner` is the part of lictor that implements it."""

    description: str
    owner: str
    can_be_disabled: bool = True
    is_default: bool = True
    """Whether it is enabled unless an operator has set it."""
    stage: str = "stable"
    is_default_when_new: bool = False
    """Whether it is also enabled by default in datacenters that a release with this feature has bootstrapped."""


LOCALIZED_DNS: Final = "localized-dns"
NAMESPACES: Final = "namespaces"
PEERED_PORTS: Final = "peering-multiport-upstreams"
RESTRICT_PROXY_CODE: Final = "restrict-proxy-code"
FEATURES: Final = {
    "api-gateway-upstream-routing": Feature(
        "API gateways heed the routers, splitters and resolvers of services", "mesh", can_be_disabled=False
    ),
    LOCALIZED_DNS: Feature(
        "Envoys beside consul-dataplane resolve the virtual names of their upstreams",
        "mesh",
        is_default=False,
        stage="experimental",
    ),
    NAMESPACES: Feature(
        "Services, keys and tokens can be in other namespaces than default",
        "namespaces",
        can_be_disabled=False,
        is_default=False,
    ),
    PEERED_PORTS: Feature("Peers reach the named ports of exported services", "peering"),
    RESTRICT_PROXY_CODE: Feature(
        "Lua, Wasm and raw Envoy configuration need mesh:write for every proxy",
        "mesh",
        is_default=False,
        is_default_when_new=True,
    ),
}
