"""The HTTP filters that single routes configure: CORS, required tokens, faults and session persistence."""

from collections.abc import Iterator, Sequence
from typing import Any

from envoy.extensions.filters.http.cors.v3 import cors_pb2
from envoy.extensions.filters.http.fault.v3 import fault_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2
from envoy.extensions.filters.http.stateful_session.v3 import stateful_session_pb2
from envoy.extensions.http.stateful_session.cookie.v3 import cookie_pb2
from envoy.extensions.http.stateful_session.header.v3 import header_pb2

from mesh.envoy.http import jwt
from mesh.envoy.messages import Message, duration, named_config
from mesh.requests import CorsPolicy, Fault, JwtRequirement, Persistence, Route
from mesh.snapshot.parts import HttpProxy

CORS = "envoy.filters.http.cors"
RBAC = "envoy.filters.http.rbac"
FAULT = "envoy.filters.http.fault"
SESSION = "envoy.filters.http.stateful_session"
_MARKER = "lictor.token_marker"
"""A filter whose shadow rules record whether a request has a valid token; a denying filter would be too late."""
_TOKEN_MARK = "lictor_token_"
_MILLION = 1_000_000


def chain_filters(proxy: HttpProxy, shadows: Sequence[dict[str, Any]] = ()) -> Iterator[dict[str, Any]]:
    """Yield the filters of a chain. They do nothing for routes without settings for them.

    `shadows` are filters that need to see the claims of tokens, and every request that is denied.
    """
    if proxy.cors:
        yield named_config(CORS, cors_pb2.Cors())
    if proxy.tokens:
        yield jwt.jwt_filter()
        yield from shadows
        yield named_config(_MARKER, rbac_pb2.RBAC())
        yield named_config(RBAC, rbac_pb2.RBAC())
    if proxy.faults:
        yield named_config(FAULT, fault_pb2.HTTPFault())
    if proxy.persistence:
        yield named_config(SESSION, stateful_session_pb2.StatefulSession())


def route_settings(route: Route) -> Iterator[tuple[str, Message]]:
    """Yield the settings of a route, by the names of their filters."""
    if route.cors is not None:
        yield CORS, _cors_policy(route.cors)
    if route.tokens:
        yield jwt.FILTER, jwt.verifying_route()
        valid = _token_rules([JwtRequirement(token.provider) for token in route.tokens])
        yield _MARKER, rbac_pb2.RBACPerRoute(rbac={"shadow_rules": valid, "shadow_rules_stat_prefix": _TOKEN_MARK})
        yield RBAC, rbac_pb2.RBACPerRoute(rbac={"rules": _token_rules(route.tokens)})
    if route.fault is not None:
        yield FAULT, fault_config(route.fault)
    if route.persistence is not None:
        yield SESSION, stateful_session_pb2.StatefulSessionPerRoute(stateful_session=session_config(route.persistence))


def _cors_policy(policy: CorsPolicy) -> Message:
    return cors_pb2.CorsPolicy(
        allow_origin_string_match=[{"safe_regex": {"regex": origin}} for origin in policy.origins],
        allow_methods=",".join(policy.methods),
        allow_headers=",".join(policy.headers),
        expose_headers=",".join(policy.exposed_headers),
        max_age=str(policy.max_age) if policy.max_age else "",
        allow_credentials={"value": policy.credentials},
        # By default, preflight requests from other sites do not reach the service, which might allow them.
        forward_not_matching_preflights=None if policy.forwards_preflights else {"value": False},
    )


def _token_rules(tokens: Sequence[JwtRequirement]) -> dict[str, Any]:
    """Return rules that allow requests with one of `tokens`."""
    policy = {"permissions": [jwt.require_any_token(tokens)], "principals": [{"any": True}]}
    return {"action": "ALLOW", "policies": {"token": policy}}


def unauthorized_reply() -> dict[str, Any]:
    """Return the local reply mapper that turns 403 into 401 for a request without a valid token."""
    marked = {
        "filter": RBAC,
        "path": [{"key": f"{_TOKEN_MARK}shadow_engine_result"}],
        "value": {"string_match": {"exact": "denied"}},
    }
    return {
        "filter": {"metadata_filter": {"matcher": marked, "match_if_key_not_found": {"value": False}}},
        "status_code": {"value": 401},
        "body": {"inline_string": "a valid token is required"},
        "headers_to_add": [{"header": {"key": "www-authenticate", "value": "Bearer"}}],
    }


def fraction(percent: float) -> dict[str, Any]:
    """Translate a percentage."""
    return {"numerator": round(percent * _MILLION / 100), "denominator": "MILLION"}


def fault_config(fault: Fault) -> Message:
    """Translate faults."""
    parts: dict[str, Any] = {}
    if fault.delay:
        parts["delay"] = {"fixed_delay": duration(fault.delay), "percentage": fraction(fault.delay_percent)}
    if fault.status:
        parts["abort"] = {"http_status": fault.status, "percentage": fraction(fault.status_percent)}
    elif fault.grpc_status:
        parts["abort"] = {"grpc_status": fault.grpc_status, "percentage": fraction(fault.status_percent)}
    return fault_pb2.HTTPFault(**parts)


def session_config(persistence: Persistence) -> Message:
    """Translate session persistence."""
    if persistence.header:
        by_header = header_pb2.HeaderBasedSessionState(name=persistence.header)
        state = named_config("envoy.http.stateful_session.header", by_header)
    else:
        lifetime = {"ttl": duration(persistence.lifetime)} if persistence.lifetime else {}
        by_cookie = cookie_pb2.CookieBasedSessionState(cookie={"name": persistence.cookie, "path": "/", **lifetime})
        state = named_config("envoy.http.stateful_session.cookie", by_cookie)
    return stateful_session_pb2.StatefulSession(session_state=state)
