"""Leaves each address, server name and host of a proxy to the first part that claims it.

Registrations and entries are validated one by one, so their parts can still collide: an upstream may have the port of
an exposed path, and the services `Web` and `web` have the same host at a gateway. Envoy rejects a whole update for one
duplicate, and keeps its earlier rules. So the later part is left out here, and reported as a problem of the proxy.
"""

import ipaddress

from msgspec.structs import replace

from mesh.naming import OUTBOUND_LISTENER, listener_label
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import is_ip_address
from mesh.snapshot.parts import FilterChain, Listener, RouteTable
from model.kinds import CONNECT_PROXY


def remove_collisions(draft: Draft) -> None:
    """Remove the duplicates from a draft that has all its listeners and route tables."""
    draft.listeners[:] = _with_distinct_addresses(draft)
    if draft.service.kind != CONNECT_PROXY:
        draft.listeners[:] = [_with_distinct_chains(draft, listener) for listener in draft.listeners]
        draft.routes.update({name: _with_distinct_hosts(draft, table) for name, table in draft.routes.items()})


def _with_distinct_addresses(draft: Draft) -> list[Listener]:
    owners: dict[tuple[str, int], str] = {}
    if draft.wanted_calls is not None:  # Another listener at this port would get the calls to all services.
        profile = draft.wanted_calls.profile
        for address in ("127.0.0.1", "::1") if profile.has_ipv6 else ("127.0.0.1",):
            owners[address, profile.listener_port] = OUTBOUND_LISTENER
    kept = []
    for listener in draft.listeners:
        if listener.custom or not listener.address:  # Its address is in its JSON, or it is internal.
            kept.append(listener)
            continue
        address = str(ipaddress.ip_address(listener.address)) if is_ip_address(listener.address) else listener.address
        if (owner := owners.get((address, listener.port))) is not None:
            draft.add_problem(f"the listener {listener.name} is left out: {owner} has the same address")
            continue
        owners[address, listener.port] = listener_label(listener.name)
        kept.append(listener)
    return kept


def _with_distinct_chains(draft: Draft, listener: Listener) -> Listener:
    """Return a gateway's listener with each server name in one chain; Envoy ignores their case."""
    taken: set[tuple[object, ...]] = set()
    chains: list[FilterChain] = []
    for chain in listener.chains:
        conditions = chain.protocols, chain.port, chain.addresses, chain.sources, chain.plain_only
        names = []
        for name in dict.fromkeys(name.lower() for name in chain.server_names or ("",)):
            if (name, conditions) in taken:
                draft.add_problem(f"port {listener.port}: several settings claim the server name {name or '*'}")
                continue
            taken.add((name, conditions))
            names.append(name)
        if names:
            chains.append(replace(chain, server_names=tuple(filter(None, names))))
    return replace(listener, chains=tuple(chains))


def _with_distinct_hosts(draft: Draft, table: RouteTable) -> RouteTable:
    """Return a route table with each domain in one virtual host; Envoy ignores their case."""
    owners: dict[str, str] = {}
    hosts = []
    for host in table.hosts:
        domains = []
        for domain in dict.fromkeys(domain.lower() for domain in host.domains):
            if domain in owners:
                draft.add_problem(f"the host {domain} leads to {owners[domain]}, and not to {host.name}")
                continue
            owners[domain] = host.name
            domains.append(domain)
        if domains:
            hosts.append(replace(host, domains=tuple(domains)))
    return replace(table, hosts=tuple(hosts))
