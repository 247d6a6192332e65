"""Answers a transparent proxy's requests to services that policies deny it, without any cluster for them."""

from collections.abc import Sequence

from mesh.naming import FORBIDDEN_ROUTES
from mesh.requests import DirectResponse, Route, VirtualHost
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import is_ip_address
from mesh.snapshot.parts import FilterChain, HttpProxy, RouteTable

_REFUSAL = Route((), direct_response=DirectResponse(403, "RBAC: access denied"))
"""What the service's own proxy would respond."""


def forbidden_chains(draft: Draft, addresses: Sequence[str]) -> list[FilterChain]:
    """Return the chain, if any, for the addresses of such services."""
    valid = tuple(filter(is_ip_address, addresses))
    if not valid or not draft.registration.reads_http:
        return []
    draft.routes[FORBIDDEN_ROUTES] = RouteTable(FORBIDDEN_ROUTES, (VirtualHost(FORBIDDEN_ROUTES, ("*",), (_REFUSAL,)),))
    return [FilterChain(HttpProxy(FORBIDDEN_ROUTES, "http2"), FORBIDDEN_ROUTES, addresses=valid)]
