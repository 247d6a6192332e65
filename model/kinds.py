"""The kinds of configuration entries and of services, and the statuses of health checks.

Fields of structs stay plain strings, since a newer release may send a value that is not listed here. A member equals
its string, hashes like it, and is written like it by every codec and in every message.
"""

from enum import StrEnum


class _Text(StrEnum):
    __repr__ = str.__repr__  # Error messages quote kinds with `!r`.


class EntryKind(_Text):
    """The kind of a configuration entry."""

    SERVICE_DEFAULTS = "service-defaults"
    PROXY_DEFAULTS = "proxy-defaults"
    SERVICE_ROUTER = "service-router"
    SERVICE_SPLITTER = "service-splitter"
    SERVICE_RESOLVER = "service-resolver"
    INGRESS_GATEWAY = "ingress-gateway"
    TERMINATING_GATEWAY = "terminating-gateway"
    SERVICE_INTENTIONS = "service-intentions"
    MESH = "mesh"
    EXPORTED_SERVICES = "exported-services"
    JWT_PROVIDER = "jwt-provider"
    API_GATEWAY = "api-gateway"
    BOUND_API_GATEWAY = "bound-api-gateway"
    HTTP_ROUTE = "http-route"
    TCP_ROUTE = "tcp-route"
    INLINE_CERTIFICATE = "inline-certificate"
    FILE_SYSTEM_CERTIFICATE = "file-system-certificate"
    RATE_LIMIT = "rate-limit"
    SAMENESS_GROUP = "sameness-group"
    TRUST_DOMAIN = "trust-domain"
    WORKLOAD_POLICY = "workload-policy"


ROUTING_KINDS = (EntryKind.SERVICE_ROUTER, EntryKind.SERVICE_SPLITTER, EntryKind.SERVICE_RESOLVER)
CHAIN_KINDS = (EntryKind.SERVICE_DEFAULTS, *ROUTING_KINDS)
"""The entries of a service from which its discovery chain is compiled."""
SERVICE_ENTRY_KINDS = (*CHAIN_KINDS, EntryKind.SERVICE_INTENTIONS)
"""The entries that are named after a service."""
LINKING_KINDS = (EntryKind.INGRESS_GATEWAY, EntryKind.TERMINATING_GATEWAY)
"""The entries that link a gateway to a list of services."""
CASE_INSENSITIVE_KINDS = frozenset(
    (
        *SERVICE_ENTRY_KINDS,
        *LINKING_KINDS,
        *(EntryKind.API_GATEWAY, EntryKind.HTTP_ROUTE, EntryKind.TCP_ROUTE),
        *(EntryKind.INLINE_CERTIFICATE, EntryKind.JWT_PROVIDER),
        *(EntryKind.PROXY_DEFAULTS, EntryKind.MESH, EntryKind.EXPORTED_SERVICES),
    )
)
"""The entries that the API finds under any spelling of their names, as in Consul."""

SHARED_KINDS = frozenset(
    (
        *(EntryKind.PROXY_DEFAULTS, EntryKind.MESH, EntryKind.EXPORTED_SERVICES),
        *(EntryKind.JWT_PROVIDER, EntryKind.RATE_LIMIT, EntryKind.SAMENESS_GROUP, EntryKind.TRUST_DOMAIN),
    )
)
"""The entries that exist only in the namespace `default`, and apply to all."""

SINGLETON_NAMES: dict[str, str] = {
    EntryKind.MESH: "mesh",
    EntryKind.PROXY_DEFAULTS: "global",
    EntryKind.EXPORTED_SERVICES: "default",
}
"""The only name that an entry of each of these kinds can have."""


class ServiceKind(_Text):
    """The kind of a service instance."""

    TYPICAL = ""
    CONNECT_PROXY = "connect-proxy"
    MESH_GATEWAY = "mesh-gateway"
    TERMINATING_GATEWAY = "terminating-gateway"
    INGRESS_GATEWAY = "ingress-gateway"
    API_GATEWAY = "api-gateway"


GATEWAY_KINDS = (
    ServiceKind.MESH_GATEWAY,
    ServiceKind.TERMINATING_GATEWAY,
    ServiceKind.INGRESS_GATEWAY,
    ServiceKind.API_GATEWAY,
)
PROXY_KINDS = frozenset((ServiceKind.CONNECT_PROXY, *GATEWAY_KINDS))


class HealthStatus(_Text):
    """The status of a check, from best to worst."""

    PASSING = "passing"
    WARNING = "warning"
    CRITICAL = "critical"
    MAINTENANCE = "maintenance"
    """Only as the summary of an instance's checks: the maintenance check itself is critical."""


# These are compared for every row of a read and stored in rows, so they are plain strings: in Python 3.11, looking
# up a member on its class takes three times as long as the comparison.
CONNECT_PROXY = ServiceKind.CONNECT_PROXY.value
PASSING = HealthStatus.PASSING.value
WARNING = HealthStatus.WARNING.value
CRITICAL = HealthStatus.CRITICAL.value
MAINTENANCE = HealthStatus.MAINTENANCE.value

CHECK_STATUSES = (PASSING, WARNING, CRITICAL)
"""The statuses that a check can have, from best to worst."""

SERF_HEALTH = "serfHealth"
"""The ID of the check that says whether a node's agent is alive."""
NODE_MAINTENANCE = "_node_maintenance"
"""The ID of the check that puts a node into maintenance."""
SERVICE_MAINTENANCE = "_service_maintenance:"
"""Followed by an instance's ID, the ID of the check that puts it into maintenance."""
SLEEPING = "sleeping"
"""The type of the check that an instance has while it is stopped until its next call. It fails after a failed start."""
WAKE_TIMEOUT = "lictor-wake-timeout"
"""The metadata key of instances that start on demand, and of their proxies: the whole seconds that a start may take."""
MAX_WAKE_TIMEOUT = 3600
