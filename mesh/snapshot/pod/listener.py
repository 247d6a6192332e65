"""The public listener of a Pod: chains for each of its services, and for plain calls to all of its ports.

Envoy closes the connections of a chain that changes. So the names in a service's chains depend neither on the other
services nor on which is the main one: the registration that Envoy was started with has those of any sidecar, and
answers to any server name. The others are chosen by their server names.
"""

from collections.abc import Iterator, Sequence, Set
from typing import NamedTuple

import msgspec

from mesh import naming
from mesh.naming import OTHER_PORTS_CLUSTER, PERMISSIVE_LISTENER, POD_ADDRESS_STATS
from mesh.policies.authorization import Authorization
from mesh.policies.conditions import PORT
from mesh.policies.rules import named_ports
from mesh.policies.selection import PERMISSIVE
from mesh.requests import WeightedCluster
from mesh.services.pod_addresses import ANY_PORT, has_pod_address, list_handover
from mesh.snapshot import inbound
from mesh.snapshot.authorization import OTHER_PORT, policies_for_port
from mesh.snapshot.calls.limits import inbound_idle_timeout
from mesh.snapshot.dependencies import Identity
from mesh.snapshot.draft import Draft, PodServices
from mesh.snapshot.endpoints import is_ip_address
from mesh.snapshot.inbound import InboundPort
from mesh.snapshot.parts import Cluster, FilterChain, KeyPair, TcpProxy
from mesh.snapshot.pod.detection import (
    add_container_port,
    add_detection,
    add_dialed_ports,
    close_ways_around_plugins,
    require_requests,
)
from mesh.snapshot.pod.guards import mark_own_guards
from mesh.snapshot.pod.intentions import inherit, share_port
from mesh.snapshot.request_ports import list_possible_request_ports, list_request_ports, list_undeclared
from mesh.snapshot.unapplied_extensions import list_guards, list_other_guarded_ports
from model.budget import charge
from model.structs.catalog import NodeService


class _Service(NamedTuple):
    """One service of the Pod, with the chains for its callers in the mesh."""

    draft: Draft
    authorization: Authorization
    ports: list[InboundPort]
    chains: list[FilterChain]
    server_names: tuple[str, ...]


def add_pod_listener(draft: Draft, pod: PodServices, trust_domain: str) -> None:
    """Add the listener for calls to a Pod, and the clusters for the ports of its services."""
    if draft.settings.string(inbound.CUSTOM_LISTENER):
        if pod.further:
            draft.add_problem(
                f"the Pod's further services get no calls: {inbound.CUSTOM_LISTENER} replaces the listener"
            )
        inbound.add_public_listener(draft, trust_domain)
        return
    services = _compose_services(draft, pod, trust_domain)
    if not services:
        return  # The certificates are still missing.
    default = next((service for service in services if not service.draft.inbound_suffix), services[0])
    secure = [*default.chains, *_by_server_name([service for service in services if service.draft.inbound_suffix])]
    secure += _compose_address_chains(services)
    plain = _compose_plain_chains(services)
    chains = _combine(services, secure, plain) if any(plain.values()) else secure
    chains = mark_own_guards(draft, close_ways_around_plugins(draft, chains))
    listener = inbound.compose_listener(draft, chains, any(plain.values()))
    tls_ports = {listener.port}.union(*(_port_numbers(service.draft) for service in _dialed_directly(services)))
    draft.listeners.insert(0, msgspec.structs.replace(listener, tls_ports=tuple(sorted(tls_ports))))
    draft.listeners += (item for further in draft.further for item in further.listeners)


def _dialed_directly(services: Sequence[_Service]) -> list[_Service]:
    """Return the services whose callers arrive with TLS at the program's own ports."""
    dialed = (service for service in services if service.draft.service.proxy.transparent_proxy.dialed_directly)
    return [service for service in dialed if not has_pod_address(service.draft.service)]


def _label(proxy: NodeService) -> str:
    return naming.service_label(proxy.proxy.destination_service_name, proxy.namespace)


def _port_numbers(draft: Draft) -> set[int]:
    proxy = draft.service.proxy
    return {proxy.local_service_port, *(port.port for port in proxy.local_service_ports or ())} - {0}


def _compose_services(main: Draft, pod: PodServices, trust_domain: str) -> list[_Service]:
    """Return the services that have a certificate, the main one first."""
    drafts = {_label(pod.main).lower(): main}
    for proxy in pod.further:
        if _label(proxy).lower() not in drafts:  # Envoy rejects a listener in which two chains have one server name.
            drafts[_label(proxy).lower()] = main.add_further(proxy)
    own = {draft: inbound.compose_own_authorization(draft, trust_domain) for draft in drafts.values()}
    by_port: dict[int, list[Draft]] = {}
    for draft in own:
        for number in _port_numbers(draft):
            by_port.setdefault(number, []).append(draft)
    guarded = _list_guarded_ports(list(own))
    services = []
    for draft in own:
        proxy = draft.service
        if (proxy.id, proxy.namespace) != pod.first:
            draft.inbound_suffix = naming.inbound_suffix(proxy.destination)
        authorization = own[draft] if draft is main else inherit(own[draft], own[main])
        at_ports = {}
        for number in _port_numbers(draft):
            others = [other for other in by_port[number] if other is not draft]
            charge(len(others))
            at_ports[number] = share_port(
                authorization, own[main] if main in others else None, [own[other] for other in others]
            )
        if service := _compose_service(draft, authorization, at_ports, guarded):
            services.append(service)
    return services if services and services[0].draft is main else []


def _list_guarded_ports(services: Sequence[Draft]) -> set[int]:
    """Return the ports of a Pod's services at which a plugin must see every call; the main service is the first."""
    numbers = {number for draft in services for number in list_request_ports(draft)}
    if wanted := list_other_guarded_ports(services[0]):
        # A service lacks its protocol for a while when its Service is new, and while it drains after a deletion.
        possible = (number for draft in services for number in list_possible_request_ports(draft))
        numbers.update(number for number in possible if 0 in wanted or number in wanted)
    return {number for number in numbers - {0} if any(any(list_guards(draft, number)) for draft in services)}


def _compose_service(
    draft: Draft, authorization: Authorization, at_ports: dict[int, Authorization], guarded: Set[int]
) -> _Service | None:
    """Return a service's chains; None without its certificate. At the `guarded` ports, plugins must see all calls."""
    service, label, trust_domain = draft.service.destination, _label(draft.service), authorization.trust_domain
    ports, tunnels = inbound.compose_ports(draft, lambda number: at_ports.get(number, authorization))
    ports = [add_detection(draft, port) for port in ports]
    ports = [require_requests(draft, port) if port.number in guarded else port for port in ports]
    leaf = draft.require(Identity(service.name, namespace=service.namespace))
    if leaf is None:
        return None
    draft.certificates[label] = KeyPair(label, leaf.certificate, leaf.private_key)
    chains = [
        msgspec.structs.replace(chain, tls=msgspec.structs.replace(chain.tls, certificate=label))
        for chain in (*(port.chain for port in ports), *tunnels)
        if chain.tls is not None
    ]
    server_name = naming.service_sni(service, draft.datacenter, trust_domain)
    of_peers = (naming.peered_sni(service, peer, trust_domain) for peer, _ in authorization.peers)
    server_names = dict.fromkeys(item.lower() for name in (server_name, *of_peers) for item in (name, f"*.{name}"))
    return _Service(draft, authorization, ports, chains, tuple(server_names))


def _by_server_name(services: Sequence[_Service]) -> Iterator[FilterChain]:
    for service in services:
        for chain in service.chains:
            yield msgspec.structs.replace(chain, server_names=service.server_names)


def _compose_address_chains(services: Sequence[_Service]) -> Iterator[FilterChain]:
    """Yield the chains for calls from the mesh to the Pod's own address; see `mesh.services.pod_addresses`.

    A port of a service has that service's protocol and rules. All others carry TCP, with those of the main service.
    """
    main, draft = services[0], services[0].draft
    if not has_pod_address(draft.service) or not is_ip_address(draft.service.address):
        return
    tls = main.chains[0].tls
    assert tls is not None
    certificate = _choose_address_certificate(services)
    chains = {port.number: port.chain for service in reversed(services) for port in reversed(service.ports)}
    chains.pop(0, None)
    others = TcpProxy(
        _add_other_ports_cluster(draft),
        idle_timeout=inbound_idle_timeout(draft, draft.settings, draft.service.proxy.envoy_extensions),
        pod_address=draft.service.address,
    )
    undeclared = list_undeclared(draft) | (list_other_guarded_ports(draft) - {0})
    for number in sorted({OTHER_PORT, *_policy_ports(main), *undeclared} - chains.keys()):
        handler = msgspec.structs.replace(others, authorization=policies_for_port(main.authorization, number))
        if number in undeclared:
            handler = msgspec.structs.replace(handler, clusters=add_container_port(draft, number), pod_address="")
        chains[number] = FilterChain(handler, "")
    chains[inbound.listener_port(draft)] = FilterChain(TcpProxy(()), "")
    for number, chain in sorted(chains.items()):
        own_tls = msgspec.structs.replace(chain.tls or tls, certificate=certificate, alpn=())
        name = ANY_PORT if number == OTHER_PORT else str(number)
        yield FilterChain(chain.proxy, POD_ADDRESS_STATS, own_tls, server_names=(name,))


def _choose_address_certificate(services: Sequence[_Service]) -> str:
    """Return the certificate for calls to the Pod's address: the main service's, unless a handover names another."""
    main = services[0].draft.service
    holder = next(iter(list_handover(main)), main.destination)
    proxies = (service.draft.service for service in services)
    return _label(next((proxy for proxy in proxies if proxy.destination == holder), main))


def _add_other_ports_cluster(draft: Draft) -> tuple[WeightedCluster]:
    source = inbound.POD_SOURCE if has_pod_address(draft.service) and ":" not in draft.service.address else ""
    if 0 in list_other_guarded_ports(draft):
        return add_dialed_ports(draft, source)
    draft.add_cluster(
        Cluster(OTHER_PORTS_CLUSTER, discovery="original-destination", has_default_limits=False, source_address=source)
    )
    return (WeightedCluster(OTHER_PORTS_CLUSTER),)


def _compose_plain_chains(services: Sequence[_Service]) -> dict[int, FilterChain | None]:
    """Return the chains for callers without TLS by port, 0 for all others; None where TLS is required."""
    main = services[0]
    chains: dict[int, FilterChain | None] = {}
    for service in services:
        for port in service.ports:
            mode = inbound.tls_mode(service.draft, port.number, inbound.tls_mode(main.draft, port.number))
            if mode != PERMISSIVE:
                chains[port.number] = None
            elif port.number not in chains:
                handler = inbound.compose_plain_proxy(service.draft, port)
                chains[port.number] = FilterChain(handler, PERMISSIVE_LISTENER, port=port.number)
    chains.pop(0, None)  # A Pod without a Service may have no port.
    guarded = {number for number in list_undeclared(main.draft) if any(list_guards(main.draft, number))}
    guarded |= list_other_guarded_ports(main.draft) - {0}
    for number in sorted({0, *_policy_ports(main), *guarded} - chains.keys()):
        is_permissive = inbound.tls_mode(main.draft, number) == PERMISSIVE
        chains[number] = _compose_passthrough(main, number, number in guarded) if is_permissive else None
    chains.pop(inbound.listener_port(main.draft), None)
    return chains


def _policy_ports(service: _Service) -> Iterator[int]:
    """Yield the ports for which policies have settings of their own."""
    for entry in service.draft.policies:
        for port in (entry.mutual_tls and entry.mutual_tls.ports) or ():
            yield from filter(
                None, [int(port) if port.isdigit() else named_ports(service.draft.service).get(port.lower())]
            )
    for policy in service.authorization.policies:
        yield from policy.ports or ()
        for condition in (item for rule in policy.rules for item in rule.conditions if item.attribute == PORT):
            yield from map(int, (*condition.values, *condition.not_values))


def _compose_passthrough(main: _Service, number: int, is_guarded: bool) -> FilterChain | None:
    """Return the chain for plain calls to a port of no service; 0 stands for all that have no chain.

    `is_guarded`: whether a plugin must see the requests, for which the port has an internal listener.
    """
    draft = main.draft
    if not is_ip_address(draft.service.address):
        return None
    to_listener = (WeightedCluster(naming.detection(naming.container_port_cluster(number))),)
    chain = FilterChain(TcpProxy(to_listener if is_guarded else _add_other_ports_cluster(draft)), PERMISSIVE_LISTENER)
    handler = inbound.compose_plain_proxy(draft, InboundPort("", number, main.authorization, chain))
    # Only to the Pod itself: it must not relay what others route through it.
    return msgspec.structs.replace(chain, proxy=handler, port=number, addresses=(draft.service.address,))


def _combine(
    services: Sequence[_Service], secure: Sequence[FilterChain], plain: dict[int, FilterChain | None]
) -> list[FilterChain]:
    """Return the chains of a listener that also has plain callers.

    Envoy matches the port first, then the address, and never goes back. So each port gets all chains that it needs.
    """
    main = services[0]
    own_port = inbound.listener_port(main.draft)
    at_own_port = (*secure, *inbound.compose_direct_plain_chains(main.draft, main.ports[0]))
    chains = [msgspec.structs.replace(chain, port=own_port) for chain in at_own_port]
    dialed = _dialed_directly(services)
    for number, chain in sorted(plain.items()):
        chain = chain or FilterChain(TcpProxy(()), PERMISSIVE_LISTENER, port=number)
        # Callers that dial the Pod's own address arrive with TLS at the service's port.
        direct = list(_by_server_name([service for service in dialed if number in _port_numbers(service.draft)]))
        charge(len(direct))
        chains += (msgspec.structs.replace(item, port=number) for item in direct)
        chains.append(chain)
    return chains
