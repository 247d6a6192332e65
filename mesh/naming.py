"""Every name in the mesh: SPIFFE IDs, server names (SNI), and the names of a proxy's resources and statistics.

They are spelled as Consul spells them, since its agents, peers, dashboards and scripts expect that. No other module
formats or takes apart such a name.

    spiffe://<trust domain>/ns/<namespace>/dc/<datacenter>/svc/<service>
    spiffe://<trust domain>/agent/client/dc/<datacenter>/id/<node>
    spiffe://<trust domain>/agent/server/dc/<datacenter>
    spiffe://<trust domain>/gateway/mesh/dc/<datacenter>
    spiffe://<trust domain>                                       the CA itself
    [<subset>.]<service>.<namespace>.<datacenter>.internal.<trust domain>
    <service>.<namespace>.<partition>.<peer>.external.<trust domain>
"""

import functools
import hashlib
import re
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from model.namespaces import DEFAULT_NAMESPACE, DEFAULT_PARTITION, Spelled, Stored, spelled, stored
from model.structs.catalog import ServiceRef

TOP_LEVEL_DOMAIN = "consul"
"""The last label of every trust domain, whatever the agents' DNS domain is."""
ACCOUNT_DOMAIN = "cluster.local"
"""The trust domain in the identities of service accounts, as in Istio."""


def qualified_name(service: ServiceRef) -> str:
    """Return a service's name with its namespace and partition, as most names below contain it."""
    return f"{service.name}.{spelled(service.namespace)}.{DEFAULT_PARTITION}"


def service_label(name: str, namespace: str) -> str:
    """Return a name of a service, instance or entry that is unique among all namespaces: `PARTITION/NAMESPACE/NAME`.

    In `default` it is the name itself, unless that looks like the label of another namespace's.
    """
    if stored(namespace) or (name.startswith(f"{DEFAULT_PARTITION}/") and name.count("/") > 1):
        return f"{DEFAULT_PARTITION}/{spelled(namespace)}/{name}"
    return name


def split_label(label: str) -> tuple[str, Stored]:
    """Return the name and the stored namespace of a `service_label`."""
    partition, *rest = label.split("/", 2)
    return (rest[1], stored(rest[0])) if partition == DEFAULT_PARTITION and len(rest) == 2 else (label, "")


def trust_domain_of(cluster_id: str, domain: str = TOP_LEVEL_DOMAIN) -> str:
    """Return a cluster's trust domain, in lower case as certificates have it."""
    return f"{cluster_id}.{domain}".lower()


# SPIFFE IDs

MAX_URI = 2048


class SpiffeError(ValueError):
    """A URI without a supported identity."""


@functools.lru_cache(16_384)
def _quote_part(part: str, safe: str = "/") -> str:
    """Return a name as a part of a path; bytes that are not UTF-8 stay as they are."""
    return quote(part, safe=safe, errors="surrogateescape")


def list_spellings(name: str) -> list[str]:
    """Return the forms of a service's name in its identity. Certificates from Consul escape fewer characters."""
    return sorted({_quote_part(name, ""), _quote_part(name, "$&+,:;=@")})


class ServiceIdentity(NamedTuple):
    """A service in a datacenter of a trust domain."""

    trust_domain: str
    namespace: Spelled
    datacenter: str
    service: str

    @property
    def service_ref(self) -> ServiceRef:
        """The service that it identifies."""
        return ServiceRef(self.service, stored(self.namespace))

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        namespace, datacenter, service = (_quote_part(part, "") for part in self[1:])
        return f"spiffe://{self.trust_domain}/ns/{namespace}/dc/{datacenter}/svc/{service}"


class AgentIdentity(NamedTuple):
    """A client agent."""

    trust_domain: str
    datacenter: str
    node: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return (
            f"spiffe://{self.trust_domain}/agent/client/dc/{_quote_part(self.datacenter)}/id/{_quote_part(self.node)}"
        )


class GatewayIdentity(NamedTuple):
    """The mesh gateways of a datacenter, as seen by peers."""

    trust_domain: str
    datacenter: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return f"spiffe://{self.trust_domain}/gateway/mesh/dc/{_quote_part(self.datacenter)}"


class ServerIdentity(NamedTuple):
    """The servers of a datacenter, as seen by peers."""

    trust_domain: str
    datacenter: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return f"spiffe://{self.trust_domain}/agent/server/dc/{_quote_part(self.datacenter)}"


class CaIdentity(NamedTuple):
    """The CA of a trust domain."""

    trust_domain: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return f"spiffe://{self.trust_domain}"


Identity = ServiceIdentity | AgentIdentity | GatewayIdentity | ServerIdentity | CaIdentity

_PARTITION = rf"(?:/ap/{DEFAULT_PARTITION})?"
"""Every cluster has only this partition: an identity in another is none of ours."""
_SERVICE = re.compile(rf"{_PARTITION}/ns/([^/]+)/dc/([^/]+)/svc/([^/]+)")
_AGENT = re.compile(rf"{_PARTITION}/agent/client/dc/([^/]+)/id/([^/]+)")
_GATEWAY = re.compile(r"/gateway/mesh/dc/([^/]+)")
_SERVER = re.compile(r"/agent/server/dc/([^/]+)")
_MALFORMED = re.compile(r"^ |[\x00-\x1f\x7f]|%(?![0-9A-Fa-f]{2})")
"""What `urlsplit` would drop and `unquote` would tolerate, so that another text would pass for an identity."""


def parse_identity(uri: str) -> Identity:
    """Return the identity that a URI names. Raises SpiffeError."""
    if len(uri) > MAX_URI:
        raise SpiffeError("SPIFFE ID is too long")
    if _MALFORMED.search(uri):
        raise SpiffeError("SPIFFE ID is not a URI: it has a leading space, a control character or an invalid escape")
    try:
        parts = urlsplit(uri)
    except ValueError as error:
        raise SpiffeError(f"SPIFFE ID is not a URI: {error}") from None
    if parts.scheme != "spiffe":
        raise SpiffeError("SPIFFE ID must have 'spiffe' scheme")
    domain = parts.netloc.lower()
    if not domain or parts.query or parts.fragment:
        raise SpiffeError(f"SPIFFE ID is not in the expected format: {uri}")
    if parts.path in ("", "/"):
        return CaIdentity(domain)
    if match := _SERVICE.fullmatch(parts.path):
        namespace, datacenter, service = (unquote(part, errors="surrogateescape") for part in match.groups())
        return ServiceIdentity(domain, spelled(namespace), datacenter, service)
    if match := _AGENT.fullmatch(parts.path):
        return AgentIdentity(domain, *(unquote(part, errors="surrogateescape") for part in match.groups()))
    for pattern, kind in ((_GATEWAY, GatewayIdentity), (_SERVER, ServerIdentity)):
        if match := pattern.fullmatch(parts.path):
            return kind(domain, unquote(match[1], errors="surrogateescape"))
    raise SpiffeError(f"SPIFFE ID is not in the expected format: {uri}")


_TRUST_DOMAIN = re.compile(r"[a-z0-9._-]{1,255}")
_STANDARD_ID = re.compile(rf"spiffe://({_TRUST_DOMAIN.pattern})((?:/(?!\.\.?(?:/|$))[\w.-]+)*)", re.ASCII)


def is_trust_domain(name: str) -> bool:
    """Return whether SPIFFE's standard allows a name."""
    return bool(_TRUST_DOMAIN.fullmatch(name))


def split_spiffe_id(uri: str) -> tuple[str, str]:
    """Return the trust domain and the path of any ID that SPIFFE's standard allows; both are "" for other text."""
    match = _STANDARD_ID.fullmatch(uri) if len(uri) <= MAX_URI else None
    return (match[1], match[2]) if match else ("", "")


def to_principal(uri: str) -> str:
    """Return a SPIFFE ID, or a pattern of them, as policies have it."""
    return uri.removeprefix("spiffe://") or uri


def federated_peer(trust_domain: str) -> str:
    """Return what stands for a federated trust domain where callers are told apart by their peers' names."""
    return CaIdentity(trust_domain).uri


def is_federated(peer: str) -> bool:
    """Return whether a name is a `federated_peer`, which that of a real peer cannot be."""
    return peer.startswith("spiffe://")


def service_uri(service: ServiceRef, datacenter: str, trust_domain: str) -> str:
    """Return the SPIFFE ID of a service."""
    return ServiceIdentity(trust_domain, spelled(service.namespace), datacenter, service.name).uri


def account_uri(namespace: str, account: str) -> str:
    """Return the identity of a Kubernetes service account, which a Pod's certificates have after their service's."""
    return f"spiffe://{ACCOUNT_DOMAIN}/ns/{namespace}/sa/{account}"


def kubernetes_host(service: str, namespace: str) -> str:
    """Return the DNS name of a Kubernetes Service."""
    return f"{service}.{namespace}.svc.cluster.local"


def token_account_uri(account: str) -> str:
    """Return the `account_uri` of a token's account, which is `NAMESPACE/NAME`; "" if it has none."""
    namespace, _, name = account.partition("/")
    return account and account_uri(namespace, name)


def primary_uri(uris: Sequence[str]) -> str:
    """Return the identity among the URIs of a certificate: the only one, or the one before an account's; else ""."""
    has_account = len(uris) == 2 and uris[1].startswith(f"spiffe://{ACCOUNT_DOMAIN}/ns/")
    return uris[0] if len(uris) == 1 or has_account else ""


def account_in(uris: Sequence[str]) -> str:
    """Return the account among the URIs of a certificate as `NAMESPACE/NAME`; "" if it has none."""
    match = re.fullmatch(account_uri("([^/]+)", "([^/]+)"), uris[-1]) if uris else None
    return "/".join(match.groups()) if match else ""


# Patterns

ANY_IDENTITY_GLOB = "spiffe://*"
ANY_SEGMENT = "[^/]+"
"""A regular expression for any one part of a SPIFFE ID."""
CALLER_PATTERN = r".*URI=spiffe://([^/]+)(?:/ap/([^/]+))?/ns/([^/]+)/dc/([^/]+)/svc/([^/;,]+).*"
"""Finds a service's SPIFFE ID in the header `x-forwarded-client-cert`; its groups are `CALLER_PARTS`."""
CALLER_PARTS = ("trust-domain", "partition", "namespace", "datacenter", "service")
RELAYED_CALLER_HEADER = "lictor-relayed-caller"
"""Names the peer's service for which a mesh gateway makes a request."""
RELAYED_CALLER = 'Hash=%DOWNSTREAM_PEER_FINGERPRINT_256%;Cert="%DOWNSTREAM_PEER_CERT%";URI=%DOWNSTREAM_PEER_URI_SAN%'
"""Its value, in the form of `x-forwarded-client-cert`. No text that a peer's CA can choose precedes the names."""
NAMESPACE_PATTERN = f"(?:{DEFAULT_NAMESPACE}|[^.]+)"
"""A regular expression for the namespace in the name of a cluster; matching a fixed word is cheap."""
LABEL_PREFIX_PATTERN = f"{DEFAULT_PARTITION}/{{}}/"
"""The part of a `service_label` before the name; format it with a regular expression for the namespace."""


def account_pattern(trust_domain: str, namespace: str, account: str) -> str:
    """Return a regular expression for the identities of service accounts, given those for their parts."""
    return uri_pattern(f"{trust_domain}/ns/{namespace}/sa/{account}")


def uri_pattern(principal: str) -> str:
    """Return a regular expression for SPIFFE IDs, given one for what follows the scheme."""
    return f"spiffe://{principal}"


def namespace_pattern(namespace: str) -> str:
    """Return a regular expression for all identities of some namespaces, in any trust domain."""
    return uri_pattern(f".*/ns/{namespace}/.*")


def name_pattern(service: str) -> str:
    """Return a regular expression for exactly this name in a SPIFFE ID."""
    patterns = [re.escape(spelling) for spelling in list_spellings(service)]
    return patterns[0] if len(patterns) == 1 else f"(?:{'|'.join(patterns)})"


def service_pattern(trust_domain: str, names: str, namespaces: str = DEFAULT_NAMESPACE) -> str:
    """Return a regular expression for the SPIFFE IDs of services in any datacenter, given those for their parts."""
    return f"spiffe://{re.escape(trust_domain)}/ns/{namespaces}/dc/{ANY_SEGMENT}/svc/{names}"


def service_prefix(trust_domain: str, namespace: str | None) -> str:
    """Return what the SPIFFE IDs of a namespace's services begin with; None stands for any."""
    place = "" if namespace is None else f"{_quote_part(namespace, '')}/dc/"
    return f"spiffe://{trust_domain}/ns/{place}"


def service_suffixes(name: str) -> list[str]:
    """Return what the SPIFFE ID of a service may end with."""
    return [f"/svc/{spelling}" for spelling in list_spellings(name)]


def namesake_pattern(service: str) -> str:
    """Return a regular expression for the services with this name in any trust domain, namespace and datacenter."""
    return f"spiffe://{ANY_SEGMENT}/ns/{ANY_SEGMENT}/dc/{ANY_SEGMENT}/svc/{name_pattern(service)}"


def trust_domain_prefix(trust_domain: str) -> str:
    """Return what all identities of a trust domain begin with."""
    return f"spiffe://{trust_domain}/"


def gateway_prefix(trust_domain: str) -> str:
    """Return what the identities of a trust domain's mesh gateways begin with."""
    return GatewayIdentity(trust_domain, "").uri


def relayed_caller_pattern(identities: str) -> str:
    """Return a regular expression for `RELAYED_CALLER`, given one for the name by which the caller was verified."""
    return f"[^;]*;[^;]*;URI=(?:{identities})(?:,spiffe://.*)?"


def trust_domain_pattern(trust_domain: str) -> str:
    """Return a regular expression for all identities of a trust domain, including those of agents and gateways."""
    return f"spiffe://{re.escape(trust_domain)}/.*"


# Server names


def datacenter_sni(datacenter: str, trust_domain: str) -> str:
    """Return the suffix of the server names of all services in a datacenter."""
    return f"{datacenter}.internal.{trust_domain}"


def service_sni(service: ServiceRef, datacenter: str, trust_domain: str, subset: str = "") -> str:
    """Return the server name for calls to a service, which is also the name of its cluster."""
    return _in_subset(f"{service.name}.{spelled(service.namespace)}.{datacenter_sni(datacenter, trust_domain)}", subset)


def _in_subset(name: str, subset: str) -> str:
    return f"{subset}.{name}" if subset else name


def destination_sni(service: ServiceRef, address: str, datacenter: str, trust_domain: str) -> str:
    """Return the server name of an address outside the mesh that a service stands for."""
    return service_sni(service, datacenter, trust_domain, address.replace(".", "-").replace(":", "-"))


def peered_sni(service: ServiceRef, peer: str, trust_domain: str) -> str:
    """Return the server name that a peer uses for a service of this cluster; `peer` is our name for it."""
    return qualified_name(service) + peered_sni_suffix(peer, trust_domain)


def peered_sni_suffix(peer: str, trust_domain: str) -> str:
    """Return the end of all server names that a peer uses for services of this cluster."""
    return f".{peer}.external.{trust_domain}"


def is_peered_sni(server_name: str, trust_domain: str) -> bool:
    """Return whether a server name is that of a service which the cluster with this trust domain exports."""
    return server_name.endswith(f".external.{trust_domain}")


def peer_in_sni(server_name: str) -> str | None:
    """Return the `peer` of a name from `peered_sni`; None if it has too few labels."""
    labels = server_name.rpartition(".external.")[0].split(".")
    return labels[-1] if len(labels) > 3 else None


def servers_name(datacenter: str, domain: str = TOP_LEVEL_DOMAIN) -> str:
    """Return the name that the servers of a datacenter have in common."""
    return f"server.{datacenter}.{domain}"


def server_node_name(node: str, datacenter: str, domain: str) -> str:
    """Return the name by which mesh gateways route to one server."""
    return f"{node}.{servers_name(datacenter, domain)}"


def peering_server_name(datacenter: str, trust_domain: str) -> str:
    """Return the name that peers use for the servers of a cluster."""
    return servers_name(datacenter, f"peering.{trust_domain}")


# DNS names


def gateway_wildcards(label: str, datacenter: str, domain: str, namespace: Stored) -> tuple[str, ...]:
    """Return the DNS names of a namespace's services behind the gateways with a label, "ingress" or "api-gateway"."""
    if not namespace:
        return f"*.{label}.{domain}", f"*.{label}.{datacenter}.{domain}"
    return tuple(f"*.{label}.{namespace}.{rest}{domain}" for rest in ("ns.", f"ns.{datacenter}.dc.", f"{datacenter}."))


def ingress_host(service: ServiceRef) -> str:
    """Return the wildcard host of a service at an ingress gateway whose entry lists no hosts for it."""
    return f"{service.name}.ingress.{service.namespace}.*" if service.namespace else f"{service.name}.ingress.*"


def virtual_dns_name(service: ServiceRef, datacenter: str, domain: str) -> str:
    """Return the fully qualified DNS name of a service's virtual address."""
    return f"{service.name}.virtual.{spelled(service.namespace)}.ns.{DEFAULT_PARTITION}.ap.{datacenter}.dc.{domain}"


# Discovery chains


def chain_node_name(service: ServiceRef, port: str | None) -> str:
    """Return the name of a router or splitter; `port` is None unless it leads to another port than its chain's."""
    return qualified_name(service) + _port_suffix(port)


def target_id(service: ServiceRef, subset: str, datacenter: str, peer: str, port: str | None) -> str:
    """Return the ID of a target, which is also the name of its resolver; `port` is as in `chain_node_name`."""
    location = f"external.{peer}" if peer else datacenter
    return f"{_in_subset(qualified_name(service), subset)}.{location}{_port_suffix(port)}"


def _port_suffix(port: str | None) -> str:
    return "" if port is None else f":{port}"


# Clusters

AGENT_CLUSTER = "local_agent"
"""Leads from an Envoy to its agent."""
LOCAL_CLUSTER = "local_app"
"""Leads from a sidecar to its own service."""
PASSTHROUGH_CLUSTER = "original-destination"
"""Leads from a transparent proxy to whatever address outside the mesh the service has dialed."""
PASSTHROUGH_HTTP_CLUSTER = "original-destination-http"
"""The same for requests, which keep their version of HTTP."""
OTHER_PORTS_CLUSTER = f"{LOCAL_CLUSTER}@other-ports"
"""Leads from a Pod's sidecar to the port that a caller without TLS has dialed."""
DIALED_PORTS_CLUSTER = f"{OTHER_PORTS_CLUSTER}-dialed"
"""The same for requests, behind an internal listener."""
NO_CLUSTER = "nowhere"
"""Stands for the cluster of a missing service: the response to such requests is 500."""


def local_cluster_name(port: str) -> str:
    """Return the cluster for a named port of a sidecar's own service; `port` is "" for the default one."""
    return f"{LOCAL_CLUSTER}_{port}" if port else LOCAL_CLUSTER


def inbound_suffix(service: ServiceRef) -> str:
    """Return what follows the port in the names of a service's clusters and route tables, if a Pod has several."""
    return f"@{service.name}@{spelled(service.namespace)}"


def local_cluster_port(cluster: str) -> str | None:
    """Return the `port` of a name from `local_cluster_name`; None for any other cluster."""
    if cluster == LOCAL_CLUSTER:
        return ""
    return cluster.removeprefix(f"{LOCAL_CLUSTER}_") if cluster.startswith(f"{LOCAL_CLUSTER}_") else None


def peer_cluster(service: ServiceRef, peer: str, trust_domain: str) -> str:
    """Return the cluster for a service that a peer exports to this cluster."""
    return f"{service.name}.{spelled(service.namespace)}.{peer}.external.{trust_domain}"


def query_cluster_alias(query: str, datacenter: str, trust_domain: str) -> str:
    """Return Consul's name for the cluster of a prepared query."""
    return f"{query}.default.{datacenter}.query.{trust_domain}"


def cluster_variant(cluster: str, *variants: str) -> str:
    """Return the name of a cluster's copy with other settings, such as a port; empty `variants` are ignored."""
    variant = "-".join(filter(None, variants))
    return f"{variant}~{cluster}" if variant else cluster


def split_cluster_name(cluster: str, service: ServiceRef) -> tuple[str, str, str]:
    """Return the subset, the datacenter and the peer in the name of a service's cluster; "" for what it lacks."""
    match = re.fullmatch(r"(?:.*~)?(.*)\.([^.]+)\.(internal|external)\.[^.]+\.[^.]+", cluster)
    if match is None:
        return "", "", ""
    if match[3] == "external":
        return "", "", match[2]
    subset = match[1].removesuffix(f".{service.name}.{spelled(service.namespace)}")
    is_subset = subset != match[1] and "." not in subset and "passthrough~" not in cluster
    return subset if is_subset else "", match[2], ""


def failover_cluster(cluster: str) -> str:
    """Return the name that a cluster has as one of several failover targets."""
    return cluster_variant(cluster, "failover-target")


def relay_cluster(cluster: str) -> str:
    """Return the cluster that a mesh gateway calls with its own identity.

    Envoy has server names in lower case, so the capital keeps connections that are passed on unread from choosing it.
    """
    return cluster_variant(cluster, "Relay")


def outside_cluster(cluster: str) -> str:
    """Return the cluster that calls a service's instances themselves instead of their proxies."""
    return cluster_variant(cluster, "outside")


def dialed_cluster(cluster: str, port: int) -> str:
    """Return the cluster for the calls to an external host that were dialed at a port number."""
    return cluster_variant(cluster, f"dialed-{port}")


def udp_cluster(name: str) -> str:
    """Return the cluster that carries datagrams for another cluster, or for the route of a gateway."""
    return cluster_variant(name, "udp")


def direct_cluster(server_name: str, port: str) -> str:
    """Return the cluster for calls to single instances by their own addresses; `port` is "" for the default one."""
    return cluster_variant(f"{port}.{server_name}" if port else server_name, "passthrough")


def pod_cluster(server_name: str) -> str:
    """Return the cluster for calls to the addresses of a service's Pods, at any port."""
    return cluster_variant(server_name, "pods")


def destination_cluster(server_name: str) -> str:
    """Return the cluster for a name from `destination_sni`."""
    return f"destination.{server_name}"


def dialed_tls_cluster(service: ServiceRef, port: int) -> str:
    """Return the cluster that opens TLS to the dialed address of another namespace's external host."""
    return f"{PASSTHROUGH_CLUSTER}-tls:{service_label(service.name, service.namespace)}:{port}"


def local_authorizer_cluster(address: str, port: int, protocol: str) -> str:
    """Return the name of the cluster of an authorization service on the proxy's host."""
    return f"local_authorizer_{protocol}_{address.replace(':', '-')}_{port}"


def exposed_cluster(port: int) -> str:
    return f"exposed_cluster_{port}"


def container_port_cluster(number: int) -> str:
    return f"{OTHER_PORTS_CLUSTER}-{number}"


def detection(target: str) -> str:
    """Return the name of an internal listener that recognizes HTTP, and of the cluster that leads to it.

    The `target` is a local cluster, whose routes then have that name, too, or the table from `destination_routes`.
    """
    return f"{_DETECTION}{target}"


def is_detection(name: str) -> bool:
    return name.startswith((detection(LOCAL_CLUSTER), detection(_DESTINATIONS)))


def inspecting_listener(front: str) -> str:
    """Return the name of the internal listener that reads the first bytes for another; see `mesh.envoy.inspection`."""
    return f"{front}{_INSPECTION}"


def front_listener(name: str) -> str:
    """Return the `front` of a name from `inspecting_listener`, and any other name as it is."""
    return name.removesuffix(_INSPECTION)


def inspection_cluster(front: str) -> str:
    """Return the name of the cluster that leads to an `inspecting_listener`."""
    return f"{INSPECTION_STATS}_{hashlib.blake2b(front.encode(), digest_size=6).hexdigest()}"


def is_inspection_cluster(name: str) -> bool:
    """Return whether a name, which may be from `owned_name`, is that of an `inspection_cluster`."""
    return bool(re.fullmatch(rf"(.*~)?{INSPECTION_STATS}_[0-9a-f]{{12}}", name))


def is_behind_listener(name: str) -> bool:
    """Return whether another listener leads to this one, whose name may be from `owned_name`."""
    return is_detection(name) or is_detection(name.partition("~")[2]) or name.endswith(_INSPECTION)


def callee_name(key: str) -> str:
    """Return the name of an internal listener in `mesh.envoy.first_calls`, and of the cluster that leads to it."""
    return f"{CALLEE_STATS}_{key}"


def find_callee_key(name: str) -> str | None:
    """Return the `key` of a name from `callee_name`; None for any other name."""
    match = _CALLEE.fullmatch(name)
    return match[1] if match else None


def is_outbound_detection(name: str) -> bool:
    return name.startswith(detection(_DESTINATIONS))


def inner_tls_cluster(digest: str) -> str:
    """Return the name of a gateway's cluster for TLS inside the mesh's own, and of its internal listener."""
    return f"inner_tls_{digest}"


def probe_cluster(is_tls: bool) -> str:
    return "probes_tls" if is_tls else "probes"


def jwks_cluster(provider: str) -> str:
    return f"jwks_cluster_{provider}"


# Listeners and route tables

PUBLIC_LISTENER = "public_listener"
PERMISSIVE_LISTENER = "permissive_public_listener"
OUTBOUND_LISTENER = "outbound_listener"
PREPARED_QUERY = "prepared_query"
INSPECTION_STATS = "inspection"
CALLEE_STATS = "callee"
_CALLEE = re.compile(rf"{CALLEE_STATS}_([0-9a-f]{{12}})")
_INSPECTION = "#inspection"
_DETECTION = "detection_"
_DESTINATIONS = "destinations:"
_EXPOSED_PATH = "exposed_path"
_OWN_PREFIXES = (
    PUBLIC_LISTENER,
    OUTBOUND_LISTENER,
    _EXPOSED_PATH,
    detection(LOCAL_CLUSTER),
    detection(_DESTINATIONS.rstrip(":")),
)
"""The beginnings by which a proxy's own listeners and route tables are recognized."""
_UPSTREAM_MARK = "upstream~"
"""Precedes the label of an upstream whose name could be taken for one of those."""


def listener_name(label: str, address: str, port: int | None) -> str:
    """Return the name of a listener; `port` is None for a Unix socket."""
    return f"{label}:{address}" if port is None else f"{label}:{address}:{port}"


def listener_label(listener: str) -> str:
    """Return the `label` of a name from `listener_name`."""
    prefix = f"{PREPARED_QUERY}:" if is_query_listener(listener) else ""
    return prefix + listener.removeprefix(prefix).partition(":")[0].removeprefix(_UPSTREAM_MARK)


def is_query_listener(listener: str) -> bool:
    return listener.startswith(f"{PREPARED_QUERY}:")


def udp_listener_name(tcp_listener: str) -> str:
    return f"{tcp_listener}/udp"


def upstream_label(name: str, is_query: bool, port: str, peer: str, datacenter: str, dialed: int = 0) -> str:
    """Return the label of an upstream's listener, which is also the name of its route table.

    `name` is a prepared query's, or from `service_label`.
    """
    if is_query:
        name = f"{PREPARED_QUERY}:{name}"
    elif name.startswith(_OWN_PREFIXES) or name == FORBIDDEN_ROUTES:
        name = _UPSTREAM_MARK + name
    parameters = ("port", port.lower()), ("peer", peer), ("dc", datacenter), ("dialed", dialed)
    query = "&".join(f"{key}={value}" for key, value in parameters if value)
    return f"{name}?{query}" if query else name


def upstream_in_label(label: str) -> str:
    """Return a name from `upstream_label` without its parameters."""
    return label.partition("?")[0].removeprefix(_UPSTREAM_MARK)


def public_routes(port: str) -> str:
    """Return the route table for calls to a named port of a sidecar's service; `port` is "" for the default one."""
    return f"{PUBLIC_LISTENER}.{port}" if port else PUBLIC_LISTENER


def plain_routes(secure_routes: str) -> str:
    """Return the counterpart of a table from `public_routes` for callers without TLS."""
    return public_routes(f"plain~{secure_routes}")


def is_public_routes(table: str) -> bool:
    return table.partition(".")[0] == PUBLIC_LISTENER


def exposed_listener(path: str, address: str, port: int) -> str:
    return listener_name(f"{_EXPOSED_PATH}_{_path_label(path)}", address, port)


def exposed_routes(path: str, port: int) -> str:
    return f"{_EXPOSED_PATH}_filter_{_path_label(path)}_{port}"


def is_exposed_routes(table: str) -> bool:
    return table.startswith(_EXPOSED_PATH)


def _path_label(path: str) -> str:
    return "".join(letter if letter.isalnum() else "_" for letter in path.strip("/"))


def destination_routes(port: int) -> str:
    """Return the route table for HTTP calls to addresses outside the mesh."""
    return f"{_DESTINATIONS}{port}"


def gateway_routes(port: int, listener: str | None = None) -> str:
    """Return the route table of a gateway's port, or of one of the listeners that share it."""
    return str(port) if listener is None else f"{port}/{listener}"


# Statistics prefixes

LOCAL_GATEWAY_STATS = "mesh_gateway_local"
UNLINKED_STATS = "terminating_gateway.default"
"""Counts connections to a terminating gateway that name none of its services."""
UNKNOWN_STATS = "unknown"
"""Counts connections to an address that several services claim."""
POD_ADDRESS_STATS = "pod_address"
"""Counts calls from the mesh to a Pod's own address."""
DETECTED_STATS = "detected"
BARRED_STATS = "barred"
FORBIDDEN_ROUTES = "forbidden"
"""Counts connections to the address of a service that the caller may not call."""
HOLDING_STATS = "first_call"
"""Counts the connections of a proxy that loads services when they are first dialed."""


def outbound_stats(name: str) -> str:
    """Return the prefix for calls through a cluster or a route table that belongs to no one service."""
    return f"upstream.{name}"


def upstream_stats(service: ServiceRef, datacenter: str) -> str:
    return outbound_stats(f"{qualified_name(service)}.{datacenter}")


def peered_upstream_stats(service: ServiceRef, peer: str) -> str:
    return f"upstream_peered.{service.name}.{spelled(service.namespace)}.{peer}"


def unknown_port_stats(service: ServiceRef) -> str:
    """Return the prefix for calls to a named port whose chain is not known yet."""
    return f"{UNKNOWN_STATS}.{service_label(service.name, service.namespace)}"


def service_in_stats(prefix: str) -> str:
    """Return the `service_label` in a prefix for outbound calls, or the whole prefix if it names no service."""
    kind, *parts = prefix.split(".")
    after_name = 2 if kind.endswith("_peered") else 3
    if len(parts) > after_name:
        return service_label(parts[0], parts[-after_name])
    return parts[0] if parts and parts[0] else prefix


def ingress_stats(port: int, is_udp: bool = False) -> str:
    return f"ingress_upstream_udp_{port}" if is_udp else f"ingress_upstream_{port}"


def relay_stats(service: ServiceRef) -> str:
    return f"mesh_gateway_local_peering.{qualified_name(service)}"


def remote_gateway_stats(datacenter: str) -> str:
    return f"mesh_gateway_remote.{datacenter}"


def tunnel_stats(prefix: str) -> str:
    """Return the prefix for the datagrams that arrive beside the connections with `prefix`."""
    return f"{prefix}_udp"


def name_server_stats(name: str) -> str:
    return f"consul_{name}"


# One Envoy for several proxies


_HANDOVER_FILTER = "lictor.handover."
_PLUGIN_FILTER = "lictor.plugin."
_MODULE_FILTER = f"{_PLUGIN_FILTER}module."


def plugin_filter(arguments_hash: str, is_pulled: bool) -> str:
    """Return the name of a plugin's filter and its configuration; `is_pulled`: that contains the module."""
    return f"{_MODULE_FILTER if is_pulled else _PLUGIN_FILTER}{arguments_hash}"


def is_plugin_filter(name: str) -> bool:
    """Return whether a name is from `plugin_filter`, with or without an owner."""
    return name.rpartition("~")[2].startswith(_PLUGIN_FILTER)


def handover_filter(chain: str) -> str:
    """Return the name of the filter that moves requests away from a filter chain once that is retired."""
    return _HANDOVER_FILTER + chain


def is_handover_filter(name: str) -> bool:
    """Return whether a name is from `handover_filter`, with or without an owner."""
    return name.rpartition("~")[2].startswith(_HANDOVER_FILTER)


def is_module_filter(name: str) -> bool:
    """Return whether a filter's configuration contains a module; all proxies of one Envoy share it."""
    return name.startswith(_MODULE_FILTER) and "~" not in name


def owner_name(proxy_id: str) -> str:
    """Return the `service_label` of a proxy's ID in a form that metric tags can separate from the rest of a name."""
    return re.sub(r"[.~:]", "_", proxy_id)


def owned_name(owner: str, name: str) -> str:
    """Return the name of one proxy's resource in an Envoy that hosts several; `owner` is from `owner_name`."""
    return f"{owner}~{name}"


def owner_of(name: str) -> str:
    """Return the `owner` of a name from `owned_name`."""
    return name.partition("~")[0]
