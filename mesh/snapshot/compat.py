"""The document that carries a built-in proxy's snapshot, in a form that every release understands.

A proxy keeps running while its agent is upgraded, and a new proxy may start next to an old agent. So fields are only
added, and never change their meaning. The first release had different fields: those for its proxies are included next
to the snapshot, and its agents' documents are converted to snapshots.

Proxies up to 0.6 compare only the names of their callers, and would take `staging/web` for `web`. Once namespaces are
enabled, or a workload policy applies, they get no snapshot that admits a caller.
"""

from typing import Any

import msgspec

from mesh import naming
from mesh.naming import LOCAL_CLUSTER, PUBLIC_LISTENER
from mesh.policies.authorization import Authorization, Rule
from mesh.policies.summaries import may_deny
from mesh.requests import Part, WeightedCluster
from mesh.snapshot.parts import (
    ClientTls,
    Cluster,
    Endpoint,
    FilterChain,
    Listener,
    ServerTls,
    Snapshot,
    TcpProxy,
    TrustBundle,
)
from model.kinds import CONNECT_PROXY

CHECKS_NAMESPACES = "checks-namespaces"
"""The query parameter by which a proxy states that it checks the namespaces of its callers, and workload policies."""
CLOSED_PORTS, CLOSE_PORTS_HEADER = "closed-ports", "X-Lictor-Close-Ports"
"""The inbound ports that a proxy keeps closed for its outdated rules: as it says in a query, and as it is told."""
OLDER_PROXIES_QUERY = "lictor:older-proxies"
"""The gossip query to which an agent responds with the IDs of its proxies that do not, one a line."""


class PublicListener(Part, frozen=True, omit_defaults=False):
    """The listeners of a first-release proxy and of its service: a port or a Unix socket."""

    bind_address: str
    bind_port: int
    local_address: str
    local_port: int
    local_socket: str = ""
    connect_timeout: float = 5.0


class SourceRule(Part, frozen=True):
    """An intention: whether a service, or `*` for all, may call; the first that matches decides."""

    source: str
    allow: bool


class Upstream(Part, frozen=True, omit_defaults=False):
    """A service that the first release's proxy forwards calls to."""

    name: str
    bind_address: str
    bind_port: int
    sni: str
    identities: tuple[str, ...]
    endpoints: tuple[Endpoint, ...] = ()
    connect_timeout: float = 5.0


class Document(Snapshot, frozen=True, omit_defaults=False, kw_only=True):
    """A snapshot, and the fields that the first release's proxies read instead.

    In a document from a first-release agent, `kind` and `trust` are empty.
    """

    kind: str = ""
    trust: tuple[TrustBundle, ...] = ()
    roots: tuple[str, ...] = ()
    public: PublicListener | None = None
    rules: tuple[SourceRule, ...] = ()
    default_allow: bool = False
    upstreams: tuple[Upstream, ...] = ()
    version: str = ""
    namespace: str | msgspec.UnsetType = msgspec.UNSET  # type: ignore[assignment]  # Omitted for `default`.


def compose_document(snapshot: Snapshot, version: str) -> Document:
    """Compose the document of a snapshot; `version` changes whenever anything else does."""
    inbound = next(
        (listener for listener in snapshot.listeners if listener.direction == "inbound" and _is_tcp(listener)), None
    )
    authorization = _tcp_proxy(inbound).authorization if inbound is not None else None
    return Document(
        **_snapshot_fields(snapshot),
        roots=snapshot.trust[0].roots,
        public=_public_listener(snapshot, inbound) if inbound is not None and authorization is not None else None,
        # Peers cannot call a proxy that trusts only this cluster's CAs.
        rules=tuple(
            SourceRule(rule.source_name, rule.action == "allow" and not rule.permissions and not rule.jwt)
            for rule in (authorization.rules if authorization is not None else ())
            if not rule.source_peer
        ),
        default_allow=authorization is not None and authorization.default_allow,
        upstreams=tuple(
            _compose_upstream(snapshot, listener)
            for listener in snapshot.listeners
            if listener.direction == "outbound" and listener.port and not listener.redirected and _is_tcp(listener)
        ),
        version=version,
    )


def parse_snapshot(body: bytes) -> Snapshot:
    """Parse the snapshot in an agent's document. Raises msgspec.DecodeError for an invalid one."""
    document = msgspec.json.decode(body, type=Document)
    if document.kind:
        return Snapshot(**_snapshot_fields(document))
    if not document.roots:
        raise msgspec.ValidationError("Object missing required field `kind`")
    return _convert_first_release(document)


def _snapshot_fields(snapshot: Snapshot) -> dict[str, Any]:
    fields = {name: getattr(snapshot, name) for name in Snapshot.__struct_fields__}
    if not snapshot.namespace:
        del fields["namespace"]
    return fields


def needs_namespace_checks(snapshot: Snapshot) -> bool:
    """Return whether a snapshot admits callers that may be in several namespaces, or has workload policies."""
    return any(
        isinstance(chain.proxy, TcpProxy)
        and chain.proxy.authorization is not None
        and (chain.proxy.authorization.has_namespaces or may_deny(chain.proxy.authorization.policies))
        for listener in snapshot.listeners
        for chain in listener.chains
    )


def deny_all_callers(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot whose intentions deny every caller, which also ends the open connections."""

    def deny(chain: FilterChain) -> FilterChain:
        if not isinstance(chain.proxy, TcpProxy) or chain.proxy.authorization is None:
            return chain
        authorization = msgspec.structs.replace(
            chain.proxy.authorization, rules=(), default_allow=False, policies=(), audit_rules=None
        )
        return msgspec.structs.replace(chain, proxy=msgspec.structs.replace(chain.proxy, authorization=authorization))

    listeners = (msgspec.structs.replace(item, chains=tuple(map(deny, item.chains))) for item in snapshot.listeners)
    return msgspec.structs.replace(snapshot, listeners=tuple(listeners))


def _is_tcp(listener: Listener) -> bool:
    return bool(listener.chains) and isinstance(listener.chains[0].proxy, TcpProxy)


def _tcp_proxy(listener: Listener) -> TcpProxy:
    proxy = listener.chains[0].proxy
    assert isinstance(proxy, TcpProxy)
    return proxy


def _public_listener(snapshot: Snapshot, listener: Listener) -> PublicListener | None:
    names = {share.cluster for share in _tcp_proxy(listener).clusters}
    for cluster in snapshot.clusters:
        if cluster.name in names and cluster.endpoints:
            local = cluster.endpoints[0]
            local_address = (local.address, local.port, "") if local.port else ("127.0.0.1", 0, local.address)
            return PublicListener(listener.address, listener.port, *local_address, cluster.connect_timeout)
    return None


def _compose_upstream(snapshot: Snapshot, listener: Listener) -> Upstream:
    """Return an upstream; all its TCP connections go to one cluster, or to its failover clusters."""
    clusters = {item.name: item for item in snapshot.clusters}
    names = [item.cluster for item in _tcp_proxy(listener).clusters]
    cluster = _find_healthy(snapshot, clusters, names[0]) if names else None
    tls = cluster.tls if cluster is not None else None
    is_supported = cluster is not None and tls is not None and tls.mesh and not tls.peer
    return Upstream(
        name=listener.upstream or listener.name,
        bind_address=listener.address,
        bind_port=listener.port,
        sni=tls.server_name if tls is not None else "",
        identities=tls.identities if tls is not None else (),
        endpoints=_endpoints(snapshot, cluster) if cluster is not None and is_supported else (),
        connect_timeout=cluster.connect_timeout if cluster is not None else 5.0,
    )


def _find_healthy(snapshot: Snapshot, clusters: dict[str, Cluster], name: str) -> Cluster | None:
    """Return a cluster, or the first one with instances of a failover cluster."""
    cluster = clusters.get(name)
    if cluster is None or not cluster.failover:
        return cluster
    others = [
        healthy
        for candidate in cluster.failover
        if (healthy := _find_healthy(snapshot, clusters, candidate)) is not None
    ]
    return next((candidate for candidate in others if _endpoints(snapshot, candidate)), others[0] if others else None)


def _endpoints(snapshot: Snapshot, cluster: Cluster) -> tuple[Endpoint, ...]:
    """Return the instances that get traffic while all are healthy."""
    endpoints = cluster.endpoints or snapshot.endpoints.get(cluster.name, ())
    first = min((endpoint.priority for endpoint in endpoints), default=0)
    return tuple(endpoint for endpoint in endpoints if endpoint.priority == first)


def _convert_first_release(document: Document) -> Snapshot:
    """Convert the document of an agent of the first release into a snapshot."""
    listeners, clusters = [], []
    if document.public is not None:
        public = document.public
        local_address = (public.local_socket, 0) if public.local_socket else (public.local_address, public.local_port)
        clusters.append(
            Cluster(
                LOCAL_CLUSTER,
                document.service,
                "static",
                (Endpoint(*local_address),),
                connect_timeout=public.connect_timeout,
            )
        )
        rules = tuple(Rule(item.source, action="allow" if item.allow else "deny") for item in document.rules)
        authorization = Authorization(document.service, document.trust_domain, rules, document.default_allow)
        listeners.append(
            _listener(PUBLIC_LISTENER, public.bind_address, public.bind_port, LOCAL_CLUSTER, authorization)
        )
    for item in document.upstreams:
        clusters.append(
            Cluster(
                f"{item.name}:{item.bind_port}",
                item.name,
                tls=ClientTls(item.sni, item.identities),
                connect_timeout=item.connect_timeout,
            )
        )
        listeners.append(_listener(item.name, item.bind_address, item.bind_port, clusters[-1].name))
    return Snapshot(
        proxy_id=document.proxy_id,
        kind=CONNECT_PROXY,
        service=document.service,
        datacenter=document.datacenter,
        trust_domain=document.trust_domain,
        leaf=document.leaf,
        trust=(TrustBundle(document.trust_domain, document.roots),),
        listeners=tuple(listeners),
        clusters=tuple(clusters),
        endpoints={f"{item.name}:{item.bind_port}": item.endpoints for item in document.upstreams},
    )


def _listener(name: str, address: str, port: int, cluster: str, authorization: Authorization | None = None) -> Listener:
    """Return a listener that leads to one cluster; `authorization` is for calls from the mesh."""
    proxy = TcpProxy((WeightedCluster(cluster),), authorization=authorization)
    inbound = authorization is not None
    return Listener(
        naming.listener_name(name, address, port),
        address,
        port,
        "inbound" if inbound else "outbound",
        (FilterChain(proxy, name, ServerTls() if inbound else None),),
        upstream="" if inbound else name,
    )
