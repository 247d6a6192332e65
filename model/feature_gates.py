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
    is_as_in_consul: bool = False
    """Whether Consul works that way, so that taking over from its servers, or restoring its snapshot, enables it."""


FULL_EXPORTS: Final = "peering-full-exports"
IMPORTS_FOR_WRITERS: Final = "peering-imports-for-writers"
INHERIT_EXPOSED_PATHS: Final = "inherit-exposed-paths"
LOCALIZED_DNS: Final = "localized-dns"
NAMESPACES: Final = "namespaces"
NARROW_EXTENSIONS: Final = "narrow-extensions"
PEERED_PORTS: Final = "peering-multiport-upstreams"
RESTRICT_PROXY_CODE: Final = "restrict-proxy-code"
SHARED_EXPORTS: Final = "peering-shared-exports"
STRICT_EXTENSIONS: Final = "strict-extensions"
STRICT_INTENTIONS: Final = "strict-intentions"
FEATURES: Final = {
    "api-gateway-upstream-routing": Feature(
        "API gateways heed the routers, splitters and resolvers of services", "mesh", can_be_disabled=False
    ),
    INHERIT_EXPOSED_PATHS: Feature(
        "A proxy that exposes only checks, or only paths, inherits the other from its defaults",
        "mesh",
        is_default=False,
        is_default_when_new=True,
        is_as_in_consul=True,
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
    NARROW_EXTENSIONS: Feature(
        "Consul's extensions apply to the same proxies and calls as in Consul",
        "mesh",
        is_default=False,
        is_default_when_new=True,
        is_as_in_consul=True,
    ),
    FULL_EXPORTS: Feature(
        "Peers see the details of nodes, and their calls follow routers, redirects and terminating gateways",
        "peering",
        is_default=False,
        is_default_when_new=True,
        is_as_in_consul=True,
    ),
    IMPORTS_FOR_WRITERS: Feature(
        "A token that may write a service reads all imported services and nodes",
        "peering",
        is_default=False,
        is_default_when_new=True,
        is_as_in_consul=True,
    ),
    PEERED_PORTS: Feature("Peers reach the named ports of exported services", "peering"),
    SHARED_EXPORTS: Feature(
        "A secondary datacenter uses the exported-services entry of the primary one", "peering", is_default=False
    ),
    RESTRICT_PROXY_CODE: Feature(
        "Lua, Wasm and raw Envoy configuration need mesh:write for every proxy",
        "mesh",
        is_default=False,
        is_default_when_new=True,
    ),
    STRICT_EXTENSIONS: Feature(
        "Extensions that can refuse calls count as Required", "mesh", is_default=False, is_default_when_new=True
    ),
    STRICT_INTENTIONS: Feature(
        "Envoys admit no token or caller by intentions that Consul's would refuse",
        "mesh",
        is_default=False,
        is_default_when_new=True,
        is_as_in_consul=True,
    ),
}
GATES_AS_IN_CONSUL: Final = tuple(name for name, feature in FEATURES.items() if feature.is_as_in_consul)
GATES_OF_THIS_RELEASE: Final = (
    *(FULL_EXPORTS, IMPORTS_FOR_WRITERS, INHERIT_EXPOSED_PATHS, NARROW_EXTENSIONS),
    *(SHARED_EXPORTS, STRICT_EXTENSIONS, STRICT_INTENTIONS),
)
"""The gates that the previous release lacks."""
GATES_OF_PROXIES: Final = (STRICT_INTENTIONS, NARROW_EXTENSIONS)
"""The gates that only proxies obey, and that count as enabled as long as a server of Consul leads."""
