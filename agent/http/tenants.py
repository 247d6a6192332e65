"""The namespace and the partition that a request names in its URL or its headers."""

from agent.http.routing import ApiRequest, HttpError
from model.errors import InvalidNamespace
from model.namespaces import DEFAULT_NAMESPACE, check_name, partition_problem

_IN_NAMESPACES = (
    *("/v1/kv/", "/v1/kv-history/", "/v1/txn", "/v1/catalog/", "/v1/health/", "/v1/session/"),
    *("/v1/agent/service", "/v1/agent/check", "/v1/agent/health/service/", "/v1/agent/connect/ca/leaf/"),
    *("/v1/acl/", "/v1/config", "/v1/connect/intentions", "/v1/discovery-chain/", "/v1/operator/usage"),
    *("/v1/agent/connect/authorize", "/v1/connect/proxies", "/v1/coordinate/update", "/v1/internal/ui/"),
)
_ONLY_IN_PARTITIONS = (
    *("/v1/agent/members", "/v1/agent/join/", "/v1/agent/force-leave/", "/v1/catalog/nodes", "/v1/coordinate/node"),
    *("/v1/operator/raft/transfer-leader", "/v1/internal/ui/nodes", "/v1/internal/ui/metrics-proxy/", "/v1/peering"),
)
"""Paths on which Consul ignores a namespace."""
_WITH_TENANTS = _IN_NAMESPACES + _ONLY_IN_PARTITIONS
_TENANT_INDEPENDENT = (
    *("/v1/acl/bootstrap", "/v1/acl/logout", "/v1/acl/replication", "/v1/acl/token/self"),
    *("/v1/catalog/datacenters", "/v1/internal/ui/catalog-overview"),
)
_ALSO_IN_NAMESPACES = (
    *("/v1/query", "/v1/agent/connect/proxy-", "/v1/agent/connect/tap/", "/v1/internal/acl/authorize"),
    *("/v1/internal/service-virtual-ip", "/v1/event/fire/", "/v1/traffic/"),
)
"""Paths that heed a namespace, but on which Consul does not refuse one."""
_ABOUT_THE_CLUSTER = (
    *("/v1/acl/bootstrap", "/v1/acl/logout", "/v1/acl/replication", "/v1/acl/token/self", "/v1/catalog/datacenters"),
    *("/v1/catalog/nodes", "/v1/config-documents", "/v1/coordinate/update", "/v1/operator/usage"),
    *("/v1/internal/ui/check", "/v1/internal/ui/metrics-proxy/"),
)
"""Exceptions to `_IN_NAMESPACES`: a namespace is accepted, and changes nothing."""


def list_tenant_parameters(path: str) -> tuple[str, ...]:
    """Return the names of the parameters and headers that choose a namespace or a partition on a path."""
    if path.startswith(_IN_NAMESPACES + _ALSO_IN_NAMESPACES) and not path.startswith(_ABOUT_THE_CLUSTER):
        return "ns", "X-Consul-Namespace", "partition"
    return ("partition",) if path.startswith((*_ONLY_IN_PARTITIONS, "/v1/namespace")) else ()


class TenantsDisabled(HttpError):
    """A request names a namespace or a partition while namespaces are not known to be enabled."""


def apply_tenants(request: ApiRequest, enabled: bool) -> None:
    """Set `request.namespace`. Raises HttpError 400 for an invalid one, or another partition than `default`.

    Until namespaces are `enabled`, both are refused where Consul refuses them, and with its texts.
    """
    if enabled:
        if problem := partition_problem(request.param("partition") or request.headers.get("X-Consul-Partition")):
            raise HttpError(400, f"Invalid partition: {problem}")
        request.namespace = request.param("ns") or request.headers.get("X-Consul-Namespace", "")
        try:
            check_name(request.namespace, may_be_any=True)
        except InvalidNamespace as error:
            raise HttpError(400, error.text) from None
    elif request.path.startswith(_WITH_TENANTS) and request.path not in _TENANT_INDEPENDENT:
        _refuse_like_consul(request)


async def confirm_tenants(request: ApiRequest) -> None:
    """Apply the namespace on a path where Consul ignores it, if namespaces have only just been enabled."""
    is_ignored = not request.namespace and (request.param("ns") or request.headers.get("X-Consul-Namespace"))
    if is_ignored and await request.agent.namespaces.confirm():
        apply_tenants(request, True)


def _refuse_like_consul(request: ApiRequest) -> None:
    for name, header, feature, ignored in (
        ("ns", "X-Consul-Namespace", "Namespaces", _ONLY_IN_PARTITIONS),
        ("partition", "X-Consul-Partition", "Partitions", ()),
    ):
        has_parameter = bool(request.param(name))
        if (not has_parameter and not request.headers.get(header)) or request.path.startswith(ignored):
            continue
        if request.path == "/v1/txn" and (request.param(name) or request.headers[header]) == DEFAULT_NAMESPACE:
            continue  # Consul ignores every name here, and so writes to the wrong namespace.
        where = f'query parameter: "{name}"' if has_parameter else f'header: "{header}"'
        raise TenantsDisabled(400, f"Invalid {where} - {feature} are a Consul Enterprise feature")
