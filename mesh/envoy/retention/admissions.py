"""What each filter chain admits, and whether its successor admits all of that. Needs no protobuf."""

import functools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from mesh.entries.external_hosts import parse_network
from mesh.envoy.system_roots import CERTIFICATE
from mesh.naming import LOCAL_GATEWAY_STATS, PASSTHROUGH_CLUSTER, POD_ADDRESS_STATS, outbound_stats, owned_name
from mesh.policies.authorization import Authorization
from mesh.policies.revocation import describe_issuer, may_revoke
from mesh.policies.token_keys import TokenKey, is_key_withdrawn, list_token_keys
from mesh.requests import Normalization, Part, RequestMatch, Route
from mesh.services.pod_addresses import ANY_PORT
from mesh.snapshot.parts import Cluster, FilterChain, HttpProxy, Listener, RouteTable, TcpProxy, UdpTunnel
from mesh.snapshot.pod.guards import find_dialed_port
from mesh.snapshot.revocations import Revocations, find_revoked, list_verifiers

_CLOSED = "closed"
_OPEN = Authorization("", "", plain=True)


class AcceptedToken(Part, frozen=True):
    """The tokens of an issuer that have all of some claims, and one of some audiences if there are any."""

    issuer: str
    audiences: tuple[str, ...]
    claims: tuple[tuple[tuple[str, ...], str], ...]

    def includes(self, other: "AcceptedToken") -> bool:
        """Return whether some other tokens are all among these."""
        is_addressed = not self.audiences or (bool(other.audiences) and set(other.audiences) <= set(self.audiences))
        return self.issuer == other.issuer and is_addressed and set(self.claims) <= set(other.claims)


class RouteAccess(Part, frozen=True):
    """The tokens that a gateway's route to a cluster accepts; an open route has None, and no match."""

    cluster: str
    domain: str
    match: RequestMatch = RequestMatch()
    tokens: tuple[AcceptedToken, ...] | None = None


class Admission(Part, frozen=True):
    """The conditions under which a chain has accepted its connections and streams."""

    purposes: tuple[str, ...]
    """What it is for. Its successor has one of them, too, or else the first possible of the `fallbacks`."""
    is_http: bool = False
    authorization: Authorization | None = None
    guards: tuple[str, ...] = ()
    """Other conditions, which can only be compared: one that is new may refuse any call."""
    client_roots: tuple[str, ...] = ()
    """The CAs outside the mesh of which callers need a certificate, if any."""
    destinations: tuple[str, ...] = ()
    """The addresses or hosts outside the mesh that it is limited to, if any."""
    routes: tuple[RouteAccess, ...] = ()
    fallbacks: tuple[str, ...] = ()
    is_delegated: bool = False
    """Whether it leads to another proxy, which decides."""
    route_table: str = ""
    """The table that has its rules for requests, without the prefix of an owner."""
    relayed_names: tuple[str, ...] = ()
    """See `FilterChain`."""
    applies_rules: bool = False
    """Whether it has the filters for the rules in its table. An ingress gateway has them only while it has policies."""
    normalization: Normalization = Normalization()
    """What happens to a request before those rules see it."""
    token_keys: tuple[TokenKey, ...] = ()
    """These matter only for new requests; see `withdraws_keys`."""
    revocations: Revocations = ()
    """Of all clusters whose roots verify its connections."""
    excepted_ports: tuple[int, ...] | None = None
    """If it is for all ports of a Pod, those that have their own chains, and to which it has no connections."""
    guarded_ports: tuple[int, ...] = ()
    """Those of the `excepted_ports` at which an extension decides that does not see its calls."""

    @property
    def is_for_handover(self) -> bool:
        """Whether it leads to Pods that may have the identity of another service."""
        return self.is_delegated and sum(purpose.startswith("spiffe://") for purpose in self.purposes) > 1


RELAY = Admission(("relay",), is_delegated=True)
"""That of a relay in `mesh.envoy.inspection`. It always stays: the listener behind it ends denied connections."""


class ListenerLayout(Part, frozen=True, weakref=True, gc=True):
    """What is needed to compare a translated listener with its next version."""

    settings: str
    """A digest of all but its chains. If that changes, Envoy closes all connections."""
    role: str
    """What stays the same when it moves to another port."""
    port: int
    chains: tuple[tuple[str, Admission], ...]
    can_retire: bool
    is_counted: bool
    """Whether Envoy reports which of its chains have open connections."""
    owner: str = ""
    """Its proxy, in an Envoy that has several."""

    @property
    def decides_access(self) -> bool:
        """Whether some chain does not leave the decision to another proxy."""
        return not all(admission.is_delegated for _, admission in self.chains)

    @property
    def route_tables(self) -> set[str]:
        """The names, as Envoy has them, of the tables with its rules for requests."""
        return {self.name_for_envoy(admission.route_table) for _, admission in self.chains if admission.route_table}

    def name_for_envoy(self, name: str) -> str:
        """Return the name of a resource of its proxy, with the prefix of the owner."""
        return owned_name(self.owner, name) if self.owner else name


def describe_admissions(
    listener: Listener, tables: Mapping[str, RouteTable], clusters: Mapping[str, Cluster], revocations: Revocations
) -> tuple[Admission, ...]:
    """Return the admissions of a listener's chains, the default one last, without the guards among their filters."""
    chains = (*listener.chains, *filter(None, (listener.default,)))
    is_outbound = listener.direction == "outbound" and (listener.redirected or listener.upstream)
    takes_any_port = any(chain.server_names == (ANY_PORT,) for chain in chains)
    admissions, counts = [], dict(revocations)
    for chain in chains:
        item = (
            _describe_outbound(chain, tables, clusters) if is_outbound else _describe_inbound(listener, chain, tables)
        )
        own = tuple((peer, counts.get(peer, 0)) for peer in list_verifiers(listener, chain, clusters))
        item = _add_excepted_ports(msgspec.structs.replace(item, revocations=own), listener, chain)
        admissions.append(_add_pod_fallbacks(item, chain, clusters) if takes_any_port else item)
    return tuple(admissions)


def _add_pod_fallbacks(admission: Admission, chain: FilterChain, clusters: Mapping[str, Cluster]) -> Admission:
    """Let a service's TCP connections stay when the Pod leaves it, if their callers could dial the Pod's address."""
    proxy = chain.proxy
    if chain.tls is None or admission.fallbacks or not isinstance(proxy, TcpProxy) or not proxy.clusters:
        return admission
    cluster = clusters.get(proxy.clusters[0].cluster)
    if cluster is None or cluster.discovery != "static" or not cluster.endpoints:
        return admission
    fallbacks = tuple(f"{POD_ADDRESS_STATS} tls {name}" for name in (cluster.endpoints[0].port, ANY_PORT))
    return msgspec.structs.replace(admission, fallbacks=fallbacks)


def _add_excepted_ports(admission: Admission, listener: Listener, chain: FilterChain) -> Admission:
    if listener.direction != "inbound" or find_dialed_port(chain) != 0:
        return admission
    siblings = (other for other in listener.chains if (other.tls is None) == (chain.tls is None))
    numbered = {port: other for other in siblings if (port := find_dialed_port(other))}
    guarded = tuple(port for port, other in sorted(numbered.items()) if other.has_own_guards)
    return msgspec.structs.replace(admission, excepted_ports=tuple(sorted(numbered)), guarded_ports=guarded)


@functools.lru_cache(4096)
def _list_purposes(chain: FilterChain) -> tuple[str, ...]:
    port = "tls" if chain.tls is not None else str(chain.port)  # Those with TLS get a port when plain ones are added.
    prefix = " ".join((chain.stat_prefix, port, *chain.protocols[:1]))
    named = tuple(f"{prefix} {name}" for name in chain.server_names)
    # In a Pod, another service may take the calls without a name.
    if chain.tls is not None and chain.tls.mutual and chain.stat_prefix != POD_ADDRESS_STATS:
        return *named, f"{prefix} as {chain.tls.certificate}"
    return named or (prefix,)


def _describe_outbound(
    chain: FilterChain, tables: Mapping[str, RouteTable], clusters: Mapping[str, Cluster]
) -> Admission:
    proxy, purposes, destinations = chain.proxy, _list_purposes(chain), chain.addresses
    if isinstance(proxy, HttpProxy):
        destinations = tuple(domain for host in _table_of(proxy, tables).hosts for domain in host.domains)
        is_external = destinations != ("*",)
    elif isinstance(proxy, TcpProxy) and proxy.clusters:
        cluster = clusters.get(proxy.clusters[0].cluster)
        is_external = cluster is not None and not (cluster.tls and cluster.tls.mesh) and not cluster.failover
        if proxy.sends_port and cluster is not None and cluster.tls is not None:
            # In a handover, these include the identity of the service to which a Pod's address passes.
            purposes = *cluster.tls.identities, *purposes
    else:
        return Admission(purposes, guards=(_CLOSED,), is_delegated=True)
    if not is_external:
        return Admission(purposes, isinstance(proxy, HttpProxy), is_delegated=True)
    fallbacks = []
    if chain.port and isinstance(proxy, TcpProxy) and not (chain.addresses and chain.server_names):
        # Another external host may take over what callers dial.
        dialed = chain.addresses or chain.server_names or ("",)
        purposes = *(f"to {chain.port} {item}" for item in dialed), *purposes
        wildcards = _list_wildcards(chain.server_names[0]) if len(chain.server_names) == 1 else ()
        fallbacks = [f"to {chain.port} {name}" for name in (*wildcards, "")]
    return Admission(
        purposes,
        isinstance(proxy, HttpProxy),
        destinations=() if "*" in destinations else destinations,
        fallbacks=(*fallbacks, f"{outbound_stats(PASSTHROUGH_CLUSTER)} 0"),
        route_table=proxy.routes if isinstance(proxy, HttpProxy) else "",
    )


def _list_wildcards(host: str) -> Iterator[str]:
    """Yield the wildcards that include a host name, the narrowest first."""
    while host := host.partition(".")[2]:
        yield f"*.{host}"


def _describe_inbound(listener: Listener, chain: FilterChain, tables: Mapping[str, RouteTable]) -> Admission:
    proxy, tls, purposes, guards = chain.proxy, chain.tls, _list_purposes(chain), []
    fallbacks: tuple[str, ...] = ()
    pem = tls.client_roots if tls is not None and not tls.any_client else ""
    roots = tuple(CERTIFICATE.findall(pem))
    if "-----" in (rest := CERTIFICATE.sub("", pem)):  # Such as a revocation list.
        guards.append(rest.strip())
    if chain.server_names == (ANY_PORT,):  # A port that gets stricter rules leaves it, and its connections must end.
        numbered = (other for other in listener.chains if other.stat_prefix == POD_ADDRESS_STATS)
        guards += (f"port {other.server_names[0]}" for other in numbered if _restricts(other, chain, tables))
    elif chain.stat_prefix == POD_ADDRESS_STATS:
        fallbacks = (f"{POD_ADDRESS_STATS} tls {ANY_PORT}",)
    elif chain.relayed_names or chain.stat_prefix == LOCAL_GATEWAY_STATS:  # A mesh gateway passes all others on.
        fallbacks = (f"{LOCAL_GATEWAY_STATS} 0",)
    elif listener.redirected and tls is None and chain.port:  # A Pod has a chain for all other ports.
        fallbacks = (f"{chain.stat_prefix} 0",)
    elif listener.redirected and tls is None and not chain.plain_only:
        numbered = (other for other in listener.chains if other.port)
        guards += (f"port {other.port}" for other in numbered if _restricts_plain(other, tables))
    if isinstance(proxy, HttpProxy):
        table, routes = _table_of(proxy, tables), tuple[RouteAccess, ...]()
        if listener.direction == "outbound":  # A gateway's hosts move between its chains as certificates come and go.
            purposes, routes = (*purposes, f"{table.name} {tls is None}"), _list_route_access(table)
        providers = table.authorization.providers if table.authorization is not None else ()
        return Admission(
            purposes,
            True,
            table.authorization,
            tuple(guards),
            roots,
            routes=routes,
            fallbacks=fallbacks,
            route_table=table.name,
            relayed_names=chain.relayed_names,
            applies_rules=proxy.authorized or proxy.tokens,
            normalization=proxy.normalization,
            token_keys=list_token_keys((*providers, *table.providers)),
        )
    if chain.leads_to_plugins:
        guards.append("plugins")
    if isinstance(proxy, UdpTunnel):
        guards.append(f"failing {proxy.is_failing}")
    elif not (proxy.clusters or proxy.by_server_name):
        guards.append(_CLOSED)
    elif listener.direction == "outbound":  # A gateway's route may gain or lose services.
        names = chain.server_names or ("",)
        purposes += tuple(f"{share.cluster} {tls is None} {name}" for share in proxy.clusters for name in names)
    return Admission(
        purposes,
        False,
        proxy.authorization,
        tuple(guards),
        roots,
        fallbacks=fallbacks,
        relayed_names=chain.relayed_names,
    )


def _table_of(proxy: HttpProxy, tables: Mapping[str, RouteTable]) -> RouteTable:
    return tables.get(proxy.routes) or RouteTable(proxy.routes, ())


def _restricts(chain: FilterChain, general: FilterChain, tables: Mapping[str, RouteTable]) -> bool:
    """Return whether the chain of one port may refuse a connection that the `general` one for TCP has admitted."""
    other = general.proxy
    assert isinstance(other, TcpProxy)
    proxy = chain.proxy
    later = _table_of(proxy, tables).authorization if isinstance(proxy, HttpProxy) else proxy.authorization
    return later is not None and may_revoke(other.authorization or _OPEN, False, later, isinstance(proxy, HttpProxy))


def _restricts_plain(chain: FilterChain, tables: Mapping[str, RouteTable]) -> bool:
    proxy = chain.proxy
    if chain.tls is not None:
        return False
    if isinstance(proxy, HttpProxy):
        return may_revoke(_OPEN, False, _table_of(proxy, tables).authorization or _OPEN, True)
    return proxy.authorization is not None or not (isinstance(proxy, TcpProxy) and proxy.clusters)


@functools.lru_cache(64)
def _list_route_access(table: RouteTable) -> tuple[RouteAccess, ...]:
    issuers = {item.name: describe_issuer(item) for item in table.providers if item.definition}

    def describe(route: Route, cluster: str, domain: str) -> RouteAccess:
        if not route.tokens:
            return RouteAccess(cluster, domain)
        known = (item for item in route.tokens if item.provider in issuers)
        tokens = tuple(AcceptedToken(*issuers[item.provider], item.claims) for item in known)
        return RouteAccess(cluster, domain, route.match, tokens)

    return tuple(
        dict.fromkeys(
            describe(route, share.cluster, domain)
            for host in table.hosts
            for domain in host.domains
            for route in host.routes
            for share in route.clusters
        )
    )


def find_allowed(chains: Iterable[tuple[str, Admission]], layout: ListenerLayout) -> tuple[dict[str, Admission], bool]:
    """Return the chains whose connections are all still allowed, with the admissions of their successors.

    Also returns whether any other may have connections that must end.
    """
    by_name, by_purpose = dict(layout.chains), dict[str, list[Admission]]()
    for admission in by_name.values():
        for purpose in admission.purposes:
            by_purpose.setdefault(purpose, []).append(admission)
    allowed, has_revoked = {}, False
    for chain, admission in chains:
        if admission in (by_name.get(chain), RELAY):
            allowed[chain] = admission
            continue
        others = filter(None, map(by_purpose.get, (*admission.purposes, *admission.fallbacks)))
        successors = [by_name[chain]] if chain in by_name else next(others, [])
        admitting = [item for item in successors if admits_all(admission, item)]
        if admitting:
            allowed[chain] = min(admitting, key=lambda item: item.is_http != admission.is_http)
        elif not admission.is_delegated:
            has_revoked = True
    return allowed, has_revoked


def withdraws_keys(earlier: ListenerLayout, later: ListenerLayout) -> bool:
    """Return whether a listener accepts tokens that are signed with a key which its successor lacks."""

    def collect(layout: ListenerLayout) -> set[TokenKey]:
        return {key for _, admission in layout.chains for key in admission.token_keys}

    return is_key_withdrawn(collect(earlier), collect(later))


def admits_all(earlier: Admission, later: Admission) -> bool:
    """Return whether every call that one chain has admitted would certainly pass another."""
    if earlier == later:
        return True
    if not set(later.guards) <= set(earlier.guards) or _needs_other_tokens(earlier, later):
        return False
    if earlier.excepted_ports is not None and not set(later.guarded_ports) <= set(earlier.excepted_ports):
        return False
    if find_revoked(earlier.revocations, later.revocations):
        return False
    if earlier.is_http and not set(earlier.relayed_names) <= set(later.relayed_names):
        return False
    if later.client_roots and not (earlier.client_roots and set(earlier.client_roots) <= set(later.client_roots)):
        return False
    if later.destinations and not (earlier.destinations and _covers(later.destinations, earlier.destinations)):
        return False
    return later.authorization is None or not may_revoke(
        earlier.authorization or _OPEN, earlier.is_http, later.authorization, later.is_http
    )


def _covers(wide: Sequence[str], narrow: Sequence[str]) -> bool:
    """Return whether some hosts and addresses are all among others, or within their wildcards and blocks."""
    known = set(wide)
    others = (item for item in narrow if item not in known and known.isdisjoint(_list_wildcards(item)))
    blocks = [block for item in wide if "/" in item and (block := parse_network(item))]
    return all(
        item and any(item.network_address in block and item.prefixlen >= block.prefixlen for block in blocks)
        for item in map(parse_network, others)
    )


def _needs_other_tokens(earlier: Admission, later: Admission) -> bool:
    """Return whether a new or changed route needs a token that an earlier one for its host and cluster did not."""
    accepted = defaultdict[tuple[object, ...], set[AcceptedToken | None]](set)
    for route in earlier.routes:
        tokens = (None,) if route.tokens is None else route.tokens
        accepted[route.cluster, route.domain, route.match].update(tokens)
        for domain in ("", "*" if "*" in route.domain else route.domain):  # "" stands for all.
            accepted[route.cluster, domain].update(tokens)
    for route in set(later.routes).difference(earlier.routes):
        if route.tokens is None:
            continue
        domains = ("",) if "*" in route.domain else (route.domain, "*")
        # A route that is new may take its requests from any other.
        own = route.cluster, route.domain, route.match
        keys = [own] if own in accepted else [(route.cluster, domain) for domain in domains]
        if not all(_accepts_all(route.tokens, accepted[key]) for key in keys):
            return True
    return False


def _accepts_all(tokens: Sequence[AcceptedToken], presented: Iterable[AcceptedToken | None]) -> bool:
    return all(item is not None and any(token.includes(item) for token in tokens) for item in presented)
