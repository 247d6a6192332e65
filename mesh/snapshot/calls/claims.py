"""The addresses at which a transparent proxy calls each service, where several may claim the same."""

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from mesh.chains import dialed_routes, for_caller
from mesh.snapshot.dependencies import Endpoints, Instances
from mesh.snapshot.draft import Draft
from mesh.snapshot.upstreams import with_own_router
from model.namespaces import Stored, spelled
from model.structs.catalog import ServiceRef


class VirtualService(NamedTuple):
    """A service with a virtual address: one of this cluster, or one that a peer exports."""

    service: str
    namespace: Stored
    peer: str = ""

    @property
    def ref(self) -> ServiceRef:
        """Its name in its own cluster."""
        return ServiceRef(self.service, self.namespace)

    def is_near(self, namespace: Stored) -> bool:
        """Return whether it is not in another namespace of this cluster than a caller."""
        return bool(self.peer) or self.namespace == namespace


class Claim(NamedTuple):
    """The instances of a service, the `manual` addresses that it has even without any, and all addresses of both.

    `uncontested` is what `assign_addresses` returns if no other service has one of these.
    """

    instances: Instances
    manual: tuple[str, ...]
    addresses: frozenset[str] = frozenset()
    uncontested: Instances = Instances()


def find_claim(draft: Draft, service: VirtualService, is_named: bool) -> Claim:
    """Return the claim of a service; `is_named`: it is an upstream of the proxy."""
    instances = _find_instances(draft, service)
    if service.peer:
        instances = msgspec.structs.replace(instances, direct=())
    elif not is_named:
        instances = _without_unverified(draft, service, instances)
    # Without a virtual address from its instances, it may exist in configuration only.
    manual = _manual_addresses(draft, service) if instances.virtual else _assigned_addresses(draft, service)
    direct = tuple(address for address in instances.direct if address not in manual)
    uncontested = msgspec.structs.replace(
        instances, virtual=tuple(sorted({*instances.virtual, *manual})), direct=direct
    )
    return Claim(instances, manual, frozenset((*instances.given, *uncontested.virtual, *direct)), uncontested)


def _find_instances(draft: Draft, service: VirtualService) -> Instances:
    dependency = Endpoints(service.service, draft.datacenter, peer=service.peer, namespace=service.namespace)
    instances = draft.instances(dependency)
    if not service.peer:
        if _allows_direct_calls(draft, service):
            instances = draft.instances(msgspec.structs.replace(dependency, dialed_directly=True))
        instances = _with_routed_ports(draft, service, instances)
    if not instances.outside:
        return instances
    registered = draft.instances(msgspec.structs.replace(dependency, connect=False))
    return msgspec.structs.replace(instances, ports=tuple(sorted({*instances.ports, *registered.ports})))


def _with_routed_ports(draft: Draft, service: VirtualService, instances: Instances) -> Instances:
    """Return instances with the ports that only entries reveal.

    Those are the numbers with routes of their own, which get the name "", and for a service without instances
    the ports of the one that it leads to.
    """
    dependency, ports = draft.local_chain(service.ref), instances.ports
    chain, routed = draft.require(dependency), draft.require(with_own_router(draft, dependency))
    if chain is None or routed is None or not routed.nodes:
        return instances
    if not instances.virtual and _assigned_addresses(draft, service):
        local = (x for x in (chain.targets or {}).values() if x.datacenter == draft.datacenter and not x.peer)
        target = next((item.service_ref for item in local if item.service_ref != service.ref), service.ref)
        ports = draft.instances(Endpoints(target.name, draft.datacenter, namespace=target.namespace)).ports
    dialed = sorted(dialed_routes(for_caller(routed.nodes[routed.start_node], draft.is_selected)))
    ports = (*ports, *(("", number) for number in dialed))
    return instances if ports == instances.ports else msgspec.structs.replace(instances, ports=ports)


def _allows_direct_calls(draft: Draft, service: VirtualService) -> bool:
    """Return whether the entries allow calls to single instances; for Pods, no agent registers that."""
    chain = draft.require(draft.local_chain(service.ref))
    targets = (chain.targets or {}).values() if chain is not None else ()
    return any(target.service_ref == service.ref and target.transparent_proxy.dialed_directly for target in targets)


def _without_unverified(draft: Draft, service: VirtualService, instances: Instances) -> Instances:
    """Return instances without the addresses that another namespace merely claims.

    The called side alone decides that it may be called, so it could otherwise take the calls to any address.
    """
    claimed = instances.unverified.intersection((*instances.virtual, *instances.direct))
    ignored = claimed and claimed.difference(_assigned_addresses(draft, service))
    if not ignored or service.is_near(draft.namespace):
        return instances
    draft.add_problem(
        f"the address {min(ignored)} of {spelled(service.namespace)}/{service.service} is ignored: "
        "a service of another namespace must be an upstream to choose its own addresses"
    )
    virtual = tuple(address for address in instances.virtual if address not in ignored)
    direct = tuple(address for address in instances.direct if address not in ignored)
    return msgspec.structs.replace(instances, virtual=virtual, direct=direct)


def _manual_addresses(draft: Draft, service: VirtualService) -> tuple[str, ...]:
    """Return the addresses that an operator has assigned to a service of this cluster."""
    chain = None if service.peer else draft.require(draft.local_chain(service.ref))
    return tuple(sorted(set(chain.manual_virtual_ips or ()))) if chain is not None else ()


def _assigned_addresses(draft: Draft, service: VirtualService) -> tuple[str, ...]:
    """Return the addresses that a service of this cluster has without any instance.

    It has them if an operator assigned some, or if its entries lead elsewhere.
    """
    chain = None if service.peer else draft.require(draft.local_chain(service.ref))
    if chain is None:
        return ()
    places = {(item.service_ref, item.datacenter, item.peer) for item in (chain.targets or {}).values()}
    if not chain.manual_virtual_ips and places <= {(service.ref, draft.datacenter, "")}:
        return ()
    return tuple(sorted({*(chain.auto_virtual_ips or ()), *(chain.manual_virtual_ips or ())}))


def assign_addresses(
    draft: Draft, rivals: Mapping[VirtualService, Claim]
) -> tuple[dict[VirtualService, Instances], tuple[str, ...]]:
    """Return each service's instances with unique addresses, and the addresses that remain contested.

    Envoy rejects the whole listener if two chains match the same address. An address that an operator or the
    catalog assigned to a service takes precedence over those reported by another service's instances. A canary's
    instances have the address of its Service, which leads to that part only. Other namespaces cannot contest
    an address of the proxy's own.
    """
    namespace = draft.namespace if _crosses_namespaces(rivals) else ""  # Otherwise all have the same result.
    result = _settle_handovers({service: claim.instances for service, claim in rivals.items()})
    result = _without_reused_addresses(_with_one_service_per_pod(result))
    used = {address for claim in rivals.values() for address in claim.manual}
    assigned = {address for item in result.values() for address in item.given}
    claims = {
        service: {*item.given, *({*item.virtual, *item.direct} - assigned)} - used for service, item in result.items()
    }
    own = {address for service, items in claims.items() if service.is_near(namespace) for address in items}
    claims = {service: items if service.is_near(namespace) else items - own for service, items in claims.items()}
    # A Kubernetes namespace that is being moved has its addresses in `default`, too, for a moment.
    for service in [item for item in claims if item.namespace and not item.is_near(namespace)]:
        claims[service] -= claims.get(service._replace(namespace=""), set())
    claim_counts = Counter(address for addresses in claims.values() for address in addresses)
    claim_counts.update(address for claim in rivals.values() for address in claim.manual)  # Spellings share theirs.
    contested = tuple(sorted(address for address, claim_count in claim_counts.items() if claim_count > 1))
    used.update(contested)
    for service, instances in result.items():
        virtual, direct = (
            tuple(item for item in addresses if item in claims[service] and item not in used)
            for addresses in (instances.virtual, instances.direct)
        )
        manual = tuple(item for item in rivals[service].manual if claim_counts[item] == 1)
        result[service] = msgspec.structs.replace(instances, virtual=tuple(sorted((*virtual, *manual))), direct=direct)
    return result, contested


def _crosses_namespaces(rivals: Mapping[VirtualService, Claim]) -> bool:
    """Return whether services of several namespaces or clusters claim the same address."""
    claimed = {(address, x.peer, x.namespace) for x, claim in rivals.items() for address in claim.addresses}
    return len(claimed) > len({address for address, _, _ in claimed})


def _settle_handovers(services: dict[VirtualService, Instances]) -> dict[VirtualService, Instances]:
    """Leave the address of a Pod whose main service has changed to the first service of the handover that claims it."""
    direct = {service: set(instances.direct) for service, instances in services.items()}
    for address, members in (handover for instances in services.values() for handover in instances.pods.handovers):
        candidates = dict.fromkeys(VirtualService(member.name, member.namespace) for member in members)
        owners = [service for service in candidates if address in direct.get(service, ())]
        for service in owners[1:]:
            direct[service].remove(address)
    return {
        service: msgspec.structs.replace(instances, direct=tuple(x for x in instances.direct if x in direct[service]))
        for service, instances in services.items()
    }


def _without_reused_addresses(services: dict[VirtualService, Instances]) -> dict[VirtualService, Instances]:
    """Leave an instance's own address to the latest registration of its namespace: earlier ones may be left over."""
    latest: dict[tuple[Stored, str], int] = {}
    for service, instances in services.items():
        for address, index in instances.direct_indexes if instances.direct else ():
            latest[service.namespace, address] = max(index, latest.get((service.namespace, address), 0))
    result = {}
    for service, instances in services.items():
        indexes = dict(instances.direct_indexes)
        reused = {address for address, index in indexes.items() if index < latest.get((service.namespace, address), 0)}
        result[service] = msgspec.structs.replace(
            instances, direct=tuple(x for x in instances.direct if x not in reused)
        )
    return result


def _with_one_service_per_pod(services: dict[VirtualService, Instances]) -> dict[VirtualService, Instances]:
    """Leave the address of a Pod with several services to one that has all ports of the others.

    Without such a service the address stays contested, since a call to an unknown port would reach the default one.
    """
    result = dict(services)
    covered: dict[tuple[str, str, str], frozenset[int]] = {}
    of_pods = [item for item in services.items() if item[1].direct and item[1].pod_ports]
    for service, instances in sorted(of_pods, key=lambda item: -len(item[1].pod_ports)):
        direct = []
        for address in instances.direct:
            pod = service.peer, service.namespace, address
            if not instances.pod_ports.issubset(covered.get(pod, ())):
                covered[pod] = instances.pod_ports
                direct.append(address)
        result[service] = msgspec.structs.replace(instances, direct=tuple(direct))
    return result
