"""Where the same entry means one thing in Consul, and another in Istio and the Gateway API. Pure.

- A router's inverted comparison of a header needs the header in Consul. In Istio it also matches without it.
- A gateway prefers the longest path in Consul. In the Gateway API the kind of match comes first.
- A request that only lacks the token of a permission gets the default in Consul. In Istio another rule may allow it.
- A claim that allows must be a string in Consul. In Istio it may be a list that contains the value.

An entry has Consul's meaning, unless its metadata says otherwise. That survives older servers and Consul's snapshots.
"""

from typing import Any

import msgspec

from model.structs.api_gateway import HTTPRouteConfigEntry, HTTPRouteRule
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import Intention
from model.structs.routing import ServiceRouterConfigEntry

DIALECT, KUBERNETES = "lictor-dialect", "kubernetes"
"""The key in an entry's metadata, and its value for the meaning of Istio and the Gateway API."""


def has_kubernetes_dialect(
    entry: ServiceRouterConfigEntry | HTTPRouteConfigEntry | ServiceIntentionsConfigEntry | Intention,
) -> bool:
    """Return whether an entry, or an intention of one, has the meaning of Istio and the Gateway API."""
    if (entry.meta or {}).get(DIALECT) == KUBERNETES:
        return True
    return isinstance(entry, HTTPRouteConfigEntry) and (entry.ordered or any(map(_implies_dialect, entry.rules or ())))


def _implies_dialect(rule: HTTPRouteRule) -> bool:
    """Consul 1.16 has no such rules. Another order could let requests bypass those that refuse some."""
    filters = rule.filters
    may_refuse = filters.jwt or filters.direct_response or filters.redirect or filters.fault
    has_refusing_share = any(service.refuse for service in rule.services or ())
    return bool(may_refuse) or has_refusing_share or any(match.path.match == "below" for match in rule.matches or ())


def depends_on_dialect(entry: Any) -> bool:
    """Return whether `with_kubernetes_dialect` may change what an entry does."""
    if isinstance(entry, HTTPRouteConfigEntry):
        return not has_kubernetes_dialect(entry)
    if isinstance(entry, ServiceIntentionsConfigEntry):
        followed = (permission for source in entry.sources or () for permission in (source.permissions or ())[:-1])
        tokens = [entry.jwt, *(item.jwt for source in entry.sources or () for item in source.permissions or ())]
        has_claims = any(provider.verify_claims for token in tokens if token for provider in token.providers or ())
        return (has_claims or any(permission.jwt for permission in followed)) and not has_kubernetes_dialect(entry)
    if not isinstance(entry, ServiceRouterConfigEntry) or has_kubernetes_dialect(entry):
        return False
    matches = (route.match.http for route in entry.routes or () if route.match and route.match.http)
    headers = (header for match in matches for header in match.header or ())
    return any(header.invert and not header.present and not header.name.startswith(":") for header in headers)


def with_kubernetes_dialect(entry: Any) -> Any:
    """Return an entry with the meaning of Istio and the Gateway API; most entries need no mark for that."""
    if not depends_on_dialect(entry):
        return entry
    return msgspec.structs.replace(entry, meta={**(entry.meta or {}), DIALECT: KUBERNETES})
