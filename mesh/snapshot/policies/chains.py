"""Gives filter chains what their policies need besides the access control."""

import msgspec

from mesh.naming import PERMISSIVE_LISTENER, POD_ADDRESS_STATS
from mesh.policies.authorization import Authorization
from mesh.policies.conditions import HTTP_KEYS, SERVER_NAME
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import FilterChain, HttpProxy, TcpProxy
from mesh.snapshot.relay import forward_relayed_callers


def add_policy_filters(draft: Draft) -> None:
    """Complete the chains of all listeners, once they and their route tables have their authorizations."""
    forward_relayed_callers(draft)
    for number, listener in enumerate(draft.listeners):
        is_own = listener.direction == "inbound" or not draft.service.proxy.destination_service_name
        if is_own and not listener.custom:
            chains = tuple(_complete(draft, chain) for chain in listener.chains)
            draft.listeners[number] = msgspec.structs.replace(listener, chains=chains)


def _complete(draft: Draft, chain: FilterChain) -> FilterChain:
    proxy = chain.proxy
    authorization = draft.routes[proxy.routes].authorization if isinstance(proxy, HttpProxy) else proxy.authorization
    if authorization is None or (not authorization.policies and authorization.audit_rules is None):
        return chain
    if isinstance(proxy, HttpProxy):
        proxy = msgspec.structs.replace(proxy, marking=_marking_part(authorization))
    elif chain.stat_prefix not in (PERMISSIVE_LISTENER, POD_ADDRESS_STATS) and authorization.has_condition(*HTTP_KEYS):
        draft.add_problem(
            f"the port {authorization.port} of {authorization.service} carries TCP: rules of policies about requests "
            "allow no connection there, and deny by their other conditions"
        )
    may_have_tls = chain.tls is not None or isinstance(proxy, TcpProxy)
    needs_server_name = may_have_tls and authorization.has_condition(SERVER_NAME)
    return msgspec.structs.replace(chain, proxy=proxy, needs_server_name=needs_server_name)


def _marking_part(authorization: Authorization) -> Authorization | None:
    """Return no more than those filters need, since every change of a chain makes its callers reconnect."""
    policies = tuple(item for item in authorization.policies if item.dry_run or item.action in ("audit", "custom"))
    audit_rules = None if authorization.audit_rules is None else ()  # They are in the route table.
    if policies:
        return msgspec.structs.replace(
            authorization, policies=policies, rules=(), providers=(), audit_rules=audit_rules
        )
    if audit_rules is None:
        return None
    return Authorization(authorization.service, "", namespace=authorization.namespace, audit_rules=audit_rules)
