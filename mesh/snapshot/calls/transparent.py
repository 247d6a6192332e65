"""Composes `SharedCalls`: the listener for redirected connections, and all that it leads to."""

from collections import Counter
from collections.abc import Iterable, Mapping, Set
from itertools import chain as concatenate
from typing import Any, NamedTuple

from msgspec.structs import astuple, replace

from mesh import naming
from mesh.naming import BARRED_STATS, OUTBOUND_LISTENER, UNKNOWN_STATS
from mesh.services.pod_addresses import has_pod_address
from mesh.snapshot.calls.addresses import compose_address_chains, select_ip_version
from mesh.snapshot.calls.callers import IsAmong, OwnNamespace
from mesh.snapshot.calls.claims import Claim, VirtualService, assign_addresses, find_claim
from mesh.snapshot.calls.finish import finish_calls
from mesh.snapshot.calls.sections import Section, compose_section
from mesh.snapshot.calls.shared_parts import CalledService, CallerProfile, Calls, Outline, SharedCalls, Summary
from mesh.snapshot.dependencies import Dependency, EnabledFeatures, Endpoints, ImportedServices, Instances
from mesh.snapshot.draft import Draft, Registration, Results, destination_of
from mesh.snapshot.egress.chains import EgressChains, passthrough_chain
from mesh.snapshot.egress.registry import list_open_addresses
from mesh.snapshot.egress.scope import EgressFilter
from mesh.snapshot.endpoints import is_ip_address
from mesh.snapshot.name_servers import list_name_servers
from mesh.snapshot.parts import Cluster, Endpoint, FilterChain, Listener, NameServer, RouteTable, TcpProxy
from mesh.snapshot.policies.forbidden import forbidden_chains
from model.budget import charge
from model.feature_gates import LOCALIZED_DNS
from model.kinds import CONNECT_PROXY
from model.namespaces import ANY_NAMESPACE
from model.structs.catalog import ConnectProxyConfig, NodeService, Upstream

Chains = tuple[FilterChain, ...]


class CallsComposition(NamedTuple):
    """The calls, None while a result is missing; the queries that they depend on; and what the next one reuses."""

    calls: Calls | None = None
    dependencies: frozenset[Dependency[Any]] = frozenset()
    general: Set[Dependency[Any]] = frozenset()
    """The dependencies that are not only those of some sections."""
    claims: Mapping[VirtualService, Section[Claim]] = {}
    claim_counts: Mapping[str, int] = {}
    """By address."""
    rivals: Mapping[VirtualService, Instances] = {}
    """The instances of the services whose addresses others claim, too, after `assign_addresses`."""
    contested: tuple[str, ...] = ()
    sections: Mapping[VirtualService, Section[CalledService]] = {}


def compose_calls(
    wanted: SharedCalls,
    results: Results,
    earlier: CallsComposition = CallsComposition(),
    changed: Set[Dependency[Any]] | None = None,
) -> CallsComposition:
    """Compose the calls from the results of queries that are the same for all of their proxies.

    `changed` are those whose results differ since `earlier`, if that is known. Both only save time.
    """
    composer = _CallsComposer(wanted, {**results, **dict(wanted.answers)}, earlier)
    return (changed is not None and composer.update_endpoints(changed)) or composer.compose()


def _stand_in(profile: CallerProfile) -> Registration:
    """Return the registration of no proxy in particular. For all else, a composition has to `Draft.ask`."""
    proxy = ConnectProxyConfig(config=profile.config.value)
    return Registration(
        NodeService(kind=CONNECT_PROXY, meta=dict.fromkeys(profile.meta_keys, ""), proxy=proxy),
        "",
        profile.datacenter,
        reads_http=profile.reads_http,
        consul_version=profile.consul_version,
    )


class _CallsComposer:
    """One composition. Its draft has the parts that belong to no single service."""

    def __init__(self, wanted: SharedCalls, results: Results, earlier: CallsComposition) -> None:
        self._wanted, self._profile, self._earlier = wanted, wanted.profile, earlier
        self._draft = draft = Draft(_stand_in(wanted.profile), results, is_shared=True)
        self._defaults = next((item for item in wanted.upstreams.value if item.destination_name == "*"), Upstream())
        draft.upstreams = [item for item in wanted.upstreams.value if item.destination_name != "*"]
        local = [(_virtual_service(x), x) for x in draft.upstreams if _may_have_virtual_address(x, draft.datacenter)]
        # An override only has settings for a service that the proxy may call anyway.
        self._named = {service for service, item in local if not item.centrally_configured}
        self._explicit = {service: item for service, item in local if not item.destination_port}

    def compose(self) -> CallsComposition:
        """Compose everything, from the sections that are still valid."""
        charge(20 * len(self._wanted.allowed.services))
        draft = self._draft
        scope = EgressFilter(self._wanted.egress.value, draft.is_own, draft.is_home, draft.mesh)
        if scope.is_overruled:
            draft.add_problem("the outbound policy allow-any has no effect, as the mesh has MeshDestinationsOnly")
        claims = {service: self._compose_claim(service) for service in self._list_services(scope)}
        counts = Counter(concatenate.from_iterable(claim.value.addresses for claim in claims.values()))
        repeated = {address for address, count in counts.items() if count > 1}
        rivals, contested = assign_addresses(
            draft, {service: x.value for service, x in claims.items() if not repeated.isdisjoint(x.value.addresses)}
        )
        services = {service: claim.value.uncontested for service, claim in claims.items()} | rivals
        sections = {service: self._compose_chains(service, instances) for service, instances in services.items()}
        chains = tuple(concatenate.from_iterable(section.value.chains for section in sections.values()))
        listeners = self._compose_listeners(scope, chains, contested, {item.default_port for item in services.values()})
        name_servers = self._list_name_servers(services)

        parts: list[Section[Any]] = [*claims.values(), *sections.values()]
        needed = draft.dependencies.union(*(part.dependencies for part in parts))
        personal = frozenset(item for item in needed if not item.is_common(draft.datacenter))
        dependencies, questions = frozenset(needed - personal), personal.difference(dict(self._wanted.answers))
        if questions:
            calls = Calls(Summary(questions)) if dependencies <= draft.results.keys() else None
        elif draft.missing or any(part.is_missing for part in parts):
            calls = None
        else:
            declared = (service for service in sections if self._is_declared(service, scope))
            outline = Outline(
                listeners,
                name_servers=name_servers,
                services=tuple(section.value for section in sections.values()),
                declared=tuple(sections[service].value for service in declared),
                general_clusters=tuple(draft.clusters),
                general_routes=tuple(draft.routes),
            )
            calls = self._assemble(parts, outline)
        calls = calls and _keep_unchanged(calls, self._earlier.calls)
        return CallsComposition(calls, dependencies, draft.dependencies, claims, counts, rivals, contested, sections)

    def update_endpoints(self, changed: Set[Dependency[Any]]) -> CallsComposition | None:
        """Return the composition after a change of only some endpoints, as most are; None after any other."""
        earlier = self._earlier
        if earlier.calls is None or not changed.isdisjoint(earlier.general):
            return None
        charge(len(earlier.claims) / 2)
        claims, counts, sections = dict(earlier.claims), Counter[str](), dict(earlier.sections)
        touched = {service for service, part in sections.items() if not changed.isdisjoint(part.dependencies)}
        for service in [service for service, part in claims.items() if not changed.isdisjoint(part.dependencies)]:
            before, claim = claims[service], self._compose_claim(service)
            if not claim.has_same_outline(before) or _describe(claim.value) != _describe(before.value):
                return None
            added = claim.value.addresses - before.value.addresses
            if any(address in earlier.claim_counts or address in counts for address in added):
                return None
            counts.update(added)
            counts.subtract(before.value.addresses - claim.value.addresses)
            claims[service] = claim
            touched.add(service)
        rivals = earlier.rivals
        if not touched.isdisjoint(rivals):
            if OwnNamespace() in earlier.calls.summary.questions:  # It may no longer be needed.
                return None
            charge(15 * len(rivals))
            rivals, contested = assign_addresses(self._draft, {item: claims[item].value for item in rivals})
            if contested != earlier.contested or any(x.virtual != rivals[k].virtual for k, x in earlier.rivals.items()):
                return None
            touched.update(service for service, item in rivals.items() if item != earlier.rivals[service])
        names = set[str]()
        for service in touched:
            section = self._compose_chains(service, rivals.get(service) or claims[service].value.uncontested)
            if not section.has_same_outline(sections[service]) or section.value != sections[service].value:
                return None
            names.update(name for name, x in section.endpoints.items() if x != sections[service].endpoints[name])
            sections[service] = section
        calls = earlier.calls
        if names and not calls.summary.questions:
            concerned = [part.endpoints for part in sections.values() if not names.isdisjoint(part.endpoints)]
            merged = _merge_endpoints(concerned)
            calls = replace(calls, endpoints=calls.endpoints | {name: merged[name] for name in names})
        claim_counts = _add_counts(earlier.claim_counts, counts)
        return earlier._replace(calls=calls, claims=claims, claim_counts=claim_counts, rivals=rivals, sections=sections)

    def _list_services(self, scope: EgressFilter) -> list[VirtualService]:
        local = (VirtualService(item.name, item.namespace) for item in self._wanted.allowed.services)
        imported = (
            VirtualService(item.name, item.namespace, peer)
            for item, peer in self._draft.require(ImportedServices(self._draft.datacenter)) or ()
            if scope.includes_service(item.namespace, item.name)
        )
        return sorted({*local, *filter(self._peer_allows_calls, imported), *self._named})

    def _is_declared(self, service: VirtualService, scope: EgressFilter) -> bool:
        return service in self._named or scope.names_service(service.namespace, service.service)

    def _peer_allows_calls(self, service: VirtualService) -> bool:
        """Return whether a peer allows calls to one of its services, as far as it reports that."""
        draft = self._draft
        dependency = Endpoints(service.service, draft.datacenter, peer=service.peer, namespace=service.namespace)
        by_namespace = dict(draft.instances(dependency).callers)
        callers = by_namespace.get(draft.namespace, by_namespace.get(ANY_NAMESPACE))
        return callers is None or draft.ask(IsAmong(callers))

    def _compose_claim(self, service: VirtualService) -> Section[Claim]:
        is_named = service in self._named
        key, earlier = (find_claim, self._profile, service, is_named), self._earlier.claims.get(service)
        return compose_section(self._draft, key, earlier, find_claim, service, is_named)

    def _compose_chains(self, service: VirtualService, instances: Instances) -> Section[CalledService]:
        upstream = self._explicit.get(service) or replace(
            self._defaults,
            destination_name=service.service,
            destination_namespace=service.namespace,
            destination_peer=service.peer,
        )
        key, earlier = (_compose_service, self._profile, service), self._earlier.sections.get(service)
        return compose_section(self._draft, key, earlier, _compose_service, self._profile, upstream, instances)

    def _compose_listeners(
        self, scope: EgressFilter, mesh_chains: Chains, contested: tuple[str, ...], default_ports: Set[int]
    ) -> tuple[Listener, ...]:
        """Return the listeners with the chains of the services, and those for all other destinations."""
        draft, allowed, chains = self._draft, self._wanted.allowed, list[FilterChain]()
        if contested:  # No service at all, rather than the wrong one.
            draft.add_problem(f"several services have the address {contested[0]}, so calls to it fail")
            chains.append(FilterChain(TcpProxy(()), UNKNOWN_STATS, addresses=contested))
        used = {address for chain in (*chains, *mesh_chains) for address in chain.addresses}
        mesh_ports = {chain.port for chain in (*chains, *mesh_chains)} | default_ports
        chains += forbidden_chains(draft, [item for item in allowed.forbidden if item not in used])
        used.update(*(chain.addresses for chain in chains))
        barred = tuple(item for item in allowed.barred if item not in used and is_ip_address(item))
        used.update(barred)
        if listed := list_open_addresses(draft, scope, used.union(allowed.forbidden)):
            chains.append(replace(passthrough_chain(draft), addresses=listed))
            used.update(listed)
        egress = EgressChains(draft, self._profile.trust_domain, scope, used)
        outside = egress.compose(self._wanted.destinations, mesh_ports)
        passthrough = passthrough_chain(draft) if scope.passes_through else None
        if barred and (outside or passthrough is not None):
            chains.append(FilterChain(TcpProxy(()), BARRED_STATS, addresses=barred))
        listener = _finish_listener(draft, (*chains, *outside), passthrough)
        first = 1 if contested else 0
        port = self._profile.listener_port
        per_version = tuple(
            replace(
                listener,
                name=naming.listener_name(OUTBOUND_LISTENER, host, port),
                address=host.strip("[]"),
                port=port,
                chains=(*listener.chains[:first], *select_ip_version(mesh_chains, version), *listener.chains[first:]),
            )
            for version, host in ((4, "127.0.0.1"), (6, "[::1]"))
            if (version == 4 or self._profile.has_ipv6) and (mesh_chains or listener.chains or passthrough is not None)
        )
        return (*per_version, *draft.listeners[1:])

    def _list_name_servers(self, services: Mapping[VirtualService, Instances]) -> tuple[NameServer, ...]:
        """Return DNS servers for the virtual addresses, if the proxies' services may need them."""
        draft, recursors = self._draft, self._profile.recursors
        if recursors is None or LOCALIZED_DNS not in (draft.require(EnabledFeatures(draft.datacenter)) or ()):
            return ()
        of_peers = {service._replace(peer="") for service in services if service.peer}
        addresses = {
            service.ref: tuple(address for address in instances.given if address in instances.virtual)
            for service, instances in services.items()
            if not service.peer
            and service not in of_peers  # Their DNS names collide; only the servers can resolve them.
        }
        return tuple(list_name_servers(addresses, draft.datacenter, recursors))

    def _assemble(self, sections: list[Section[Any]], outline: Outline) -> Calls:
        """Merge all parts into an outline that still lacks them. Of clusters with the same name, the first wins."""
        parts: list[Section[Any] | Draft] = [*sections, self._draft]
        clusters, routes, first_clusters = dict[str, Cluster](), dict[str, RouteTable](), dict[str, str]()
        for part in parts:
            for name, cluster in part.clusters.items():
                clusters.setdefault(name, cluster)
                first_clusters.setdefault(cluster.service_label, name)
            routes.update(part.routes)
        summary = Summary(
            peers={name: bundle for part in parts for name, bundle in part.peers.items()},
            problems=tuple(dict.fromkeys(problem for part in parts for problem in part.problems)),
            clusters=first_clusters,
            by_node=tuple(cluster for cluster in clusters.values() if cluster.by_node is not None),
        )
        endpoints = _merge_endpoints(part.endpoints for part in parts)
        return Calls(summary, replace(outline, routes=routes, clusters=clusters), endpoints)


def _compose_service(draft: Draft, profile: CallerProfile, upstream: Upstream, instances: Instances) -> CalledService:
    chains = compose_address_chains(draft, profile.trust_domain, upstream, instances)
    listener, service = _finish_listener(draft, tuple(chains)), _virtual_service(upstream)
    name = naming.upstream_label(naming.service_label(service.service, service.namespace), False, "", service.peer, "")
    return CalledService(name, listener.chains, tuple(draft.clusters), tuple(draft.routes))


def _finish_listener(draft: Draft, chains: Chains, default: FilterChain | None = None) -> Listener:
    """Finish the calls of a draft, and return the listener for its chains, which has no name and no address yet.

    That listener becomes the draft's first. Any others are internal ones.
    """
    finds_pods = has_pod_address(draft.service)
    draft.listeners.insert(0, Listener("", "", 0, "outbound", chains, default, redirected=True, finds_pods=finds_pods))
    finish_calls(draft)
    return draft.listeners[0]


def _describe(claim: Claim) -> tuple[object, ...]:
    """Return what the parts outside a service's section depend on."""
    return claim.uncontested.virtual, claim.instances.given, claim.instances.default_port


def _merge_endpoints(parts: Iterable[Mapping[str, tuple[Endpoint, ...]]]) -> dict[str, tuple[Endpoint, ...]]:
    merged: dict[str, tuple[Endpoint, ...]] = {}
    for part in parts:
        for name, endpoints in part.items():
            if not endpoints or name not in merged:  # A failover leaves out those that are a last resort.
                merged[name] = endpoints
    return merged


def _add_counts(counts: Mapping[str, int], changes: Mapping[str, int]) -> Mapping[str, int]:
    if not changes:
        return counts
    result = dict(counts)
    for key, change in changes.items():
        if count := result.pop(key, 0) + change:
            result[key] = count
    return result


def _keep_unchanged(calls: Calls, earlier: Calls | None) -> Calls:
    """Return calls with the earlier objects for what has not changed."""
    if earlier is None:
        return calls
    kept = Calls(
        earlier.summary if calls.summary == earlier.summary else calls.summary,
        earlier.outline if astuple(calls.outline) == astuple(earlier.outline) else calls.outline,
        earlier.endpoints if calls.endpoints == earlier.endpoints else calls.endpoints,
    )
    return earlier if astuple(kept) == astuple(earlier) else kept


def _virtual_service(upstream: Upstream) -> VirtualService:
    return VirtualService(upstream.destination_name, destination_of(upstream).namespace, upstream.destination_peer)


def _may_have_virtual_address(upstream: Upstream, datacenter: str) -> bool:
    """Return whether an upstream may have a virtual address here: other datacenters assign their own."""
    return upstream.destination_type != naming.PREPARED_QUERY and (
        bool(upstream.destination_peer) or upstream.datacenter in ("", datacenter)
    )
