"""`http_config.block_endpoints`: which paths a list of prefixes closes.

A list that was written for Consul cannot name lictor's additional endpoints. So each of those that has the data or the
effect of one of Consul's is blocked together with it.
"""

from collections.abc import Iterable

_EQUIVALENTS = (
    ("/v1/acl/oidc/", "/v1/acl/login/"),
    ("/v1/agent/connect/proxy-state", "/v1/agent/connect/ca/leaf/"),
    ("/v1/cluster/invitation", "/v1/acl/token"),
    ("/v1/cluster/sidecar-token/", "/v1/acl/token/"),
    ("/v1/cluster/removal/", "/v1/operator/raft/peer/"),
    ("/v1/config-documents", "/v1/config/"),
    ("/v1/connect/ca/revocation", "/v1/connect/ca/configuration"),
    ("/v1/connect/ca/rotate", "/v1/connect/ca/configuration"),
    ("/v1/connect/ca/rotate-jwt-key", "/v1/connect/ca/configuration"),
    ("/v1/connect/policies", "/v1/config/workload-policy"),
    ("/v1/exported-services", "/v1/config/exported-services/default"),
    ("/v1/imported-services", "/v1/catalog/services"),
    ("/v1/kv-history/", "/v1/kv/"),
    ("/v1/traffic/dry-run", "/v1/connect/intentions"),
    ("/v1/traffic/suggested-intentions", "/v1/connect/intentions"),
    ("/v1/traffic/unused-intentions", "/v1/connect/intentions"),
)
"""The start of a path that Consul 1.16 lacks, and what replaces it in the equivalent path."""


def is_blocked(path: str, prefixes: Iterable[str]) -> bool:
    """Return whether a decoded path, or its equivalent in Consul's API, begins with one of the prefixes."""
    blocked = tuple(prefixes)
    equivalents = (other + path.removeprefix(own) for own, other in _EQUIVALENTS if path.startswith(own))
    return any(candidate.startswith(blocked) for candidate in (path, *equivalents))
