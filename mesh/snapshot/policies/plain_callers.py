"""The proxies that check callers without TLS."""

import msgspec

from mesh import naming
from mesh.policies.calls import PLAIN, Call, intention_result, is_allowed, possible_evaluator
from mesh.policies.decision import evaluate
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import HttpProxy, TcpProxy
from mesh.snapshot.requests import Authorization


def checking_plain_proxy(
    draft: Draft, secure: TcpProxy | HttpProxy, authorization: Authorization
) -> TcpProxy | HttpProxy:
    """Return a copy of the proxy for callers with TLS, with the rules for those without."""
    if isinstance(secure, HttpProxy):
        name = naming.plain_routes(secure.routes)
        draft.routes[name] = msgspec.structs.replace(
            draft.routes[secure.routes], name=name, authorization=authorization
        )
        return msgspec.structs.replace(secure, routes=name, client_certificate="drop")
    intentions = intention_result(next(iter(authorization.rules), None), authorization.default_allow)
    result = evaluate(authorization.policies, possible_evaluator(Call(PLAIN), authorization.port, is_http=False))
    allowed = is_allowed(result, intentions)
    # Envoy decides only at the caller's first byte, so a refusal that is known here leads to no cluster at all.
    if allowed is not False and authorization.policies and draft.registration.reads_http:
        return TcpProxy(secure.clusters, authorization=authorization, max_connections=secure.max_connections)
    return TcpProxy(secure.clusters if allowed else (), max_connections=secure.max_connections)
