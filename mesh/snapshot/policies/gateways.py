"""Applies workload policies to the listeners of ingress and API gateways, which have no intentions."""

import msgspec

from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts
from mesh.policies.selection import EDGE_KINDS
from mesh.snapshot.authorization import compose_policies, policies_for_port
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import FilterChain, HttpProxy, TcpProxy


def add_gateway_policies(draft: Draft, trust_domain: str) -> None:
    """Make all ports of a gateway enforce the policies that select it."""
    if draft.service.kind not in EDGE_KINDS or not draft.policies:
        return
    base = Authorization(draft.service.service, trust_domain, namespace=draft.namespace)
    authorization = compose_policies(draft, base, draft.policies)
    for number, listener in enumerate(draft.listeners):
        if listener.port and (at_port := policies_for_port(authorization, listener.port)).has_policies:
            chains = tuple(_enforce(draft, chain, at_port) for chain in listener.chains)
            default = listener.default and _enforce(draft, listener.default, at_port)
            draft.listeners[number] = msgspec.structs.replace(listener, chains=chains, default=default)
    for udp in list(draft.udp_listeners):
        if reason := CallFacts().decide(msgspec.structs.replace(authorization, plain=True, port=udp.port)).refusal:
            draft.add_problem(f"the UDP port {udp.port} is closed, as Envoy cannot check datagrams: {reason}")
            draft.udp_listeners.remove(udp)


def _enforce(draft: Draft, chain: FilterChain, authorization: Authorization) -> FilterChain:
    tls, proxy = chain.tls, chain.proxy
    if tls is None or not tls.mutual:
        is_verified = tls is not None and bool(tls.client_roots) and not tls.any_client
        authorization = msgspec.structs.replace(authorization, plain=not is_verified, foreign=is_verified)
    if isinstance(proxy, TcpProxy):
        proxy = msgspec.structs.replace(proxy, authorization=authorization)
    elif isinstance(proxy, HttpProxy):
        table = draft.routes[proxy.routes]
        if table.authorization is None or authorization.plain:  # Of the chains that share it, one may verify no caller.
            draft.routes[table.name] = msgspec.structs.replace(table, authorization=authorization)
        normalization = draft.normalization(matches_paths=True) if authorization.matches_paths else proxy.normalization
        proxy = msgspec.structs.replace(proxy, tokens=True, normalization=normalization)
    return msgspec.structs.replace(chain, proxy=proxy)
