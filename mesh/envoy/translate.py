"""Translates a snapshot into Envoy's resources. Equal parts are translated once for all proxies."""

import functools
import logging
import threading
import weakref
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from mesh import naming
from mesh.envoy import close_delay, gates, inspection, pod_directory
from mesh.envoy.admin_guard import guard_cluster, guard_endpoints
from mesh.envoy.bootstrap.config import Address
from mesh.envoy.clusters import assignment_message, cluster_message
from mesh.envoy.custom import custom_authorization, custom_cluster, custom_listener
from mesh.envoy.datagrams import udp_listener_message
from mesh.envoy.downgrade import downgrade
from mesh.envoy.extensions import istio_metrics, tracing
from mesh.envoy.extensions.apply import (
    Assignment,
    add_caller_metadata,
    adds_access_logs,
    apply_combined,
    apply_extensions,
    endpoint_extensions,
    extension_clusters,
    select_by_version,
    select_for_parts,
)
from mesh.envoy.extensions.plugins import plugin_resources, select_request_plugins
from mesh.envoy.extensions.telemetry import find_tracing
from mesh.envoy.extensions.upstreams import extend_cluster, extend_routes
from mesh.envoy.http.jwt import (
    CLAIM_HEADERS,
    CLAIM_ROUTES,
    accept_loose_keys,
    jwt_authentication,
    key_clusters,
    limit_clock_skew,
    refuse_all_requests,
    route_by_claims,
)
from mesh.envoy.http.jwt import FILTER as JWT_FILTER
from mesh.envoy.http.normalization import refuse_unnormalized
from mesh.envoy.http.routes import refusing_table_message, route_table_message
from mesh.envoy.inner_tls import relay_listener_message
from mesh.envoy.key_exchange import cluster_with_groups, listener_with_groups
from mesh.envoy.listeners import listener_message, log_unmatched, tracing_problem
from mesh.envoy.messages import Message, encode_resource, extension_config
from mesh.envoy.name_servers import name_server_message
from mesh.envoy.resource import (
    CLUSTER,
    ENDPOINTS,
    FILTER,
    LISTENER,
    ORDER,
    ROUTES,
    SECRET,
    Resource,
    Resources,
    with_resources,
)
from mesh.envoy.retention.admissions import RELAY, Admission, ListenerLayout, describe_admissions
from mesh.envoy.retention.chains import mark_revocations, prepare_chains
from mesh.envoy.tls import SYSTEM_ROOTS, list_secrets, trusts_system_roots
from mesh.envoy.traffic import add_counting
from mesh.envoy.versions import Release, describe_requirement, parse_release
from mesh.extensions.rules import COMBINED, ISTIO_METRICS
from mesh.policies.conditions import SOURCE_IP
from mesh.requests import Normalization
from mesh.snapshot.parts import (
    Cluster,
    Endpoint,
    Extension,
    HttpProxy,
    Listener,
    NameServer,
    RouteTable,
    Snapshot,
    Telemetry,
    UdpListener,
)
from mesh.snapshot.revocations import Revocations, list_revocations
from mesh.taps import TapFilter
from model.budget import BUDGET, charge
from model.kinds import ServiceKind

log = logging.getLogger("lictor.mesh.envoy")

CACHE_SIZE = 16_384
"""Maximum number of cached resources of each kind; a cluster takes about 1 KB, 100 endpoints 3 KB."""


def translate_snapshot(
    snapshot: Snapshot,
    problem: Callable[[str], None] = log.warning,
    envoy_version: str = "",
    taps: tuple[TapFilter, ...] = (),
    admin: Address | None = None,
    counts_traffic: bool = False,
) -> Resources:
    """Return all resources of an Envoy for a snapshot, with logs of the live requests in `taps`.

    Parts that cannot be translated, such as invalid custom configuration or features that the Envoy is too old for, are
    left out, and `problem` is called with the reason. Such a route table is replaced by one that rejects all requests.
    `admin` is the Envoy's admin interface, if it must not connect to that.
    """
    charge(50 * (len(snapshot.clusters) + len(snapshot.listeners) + len(snapshot.routes)))
    charge(sum(len(server.names) for server in snapshot.name_servers))
    selected = select_by_version(snapshot.extensions, envoy_version)
    extensions = tuple(item for item in selected if item.name not in COMBINED)
    combined = tuple(item for item in selected if item.name in COMBINED)
    for_clusters, for_routes = select_for_parts(extensions)
    release = parse_release(envoy_version)
    names_spans = find_tracing(combined, "outbound") is not None
    result: dict[str, list[Resource]] = {kind: [] for kind in ORDER}

    def add(kind: str, name: str, make: Callable[[], Resource]) -> bool:
        try:
            resource = make()
        except ValueError as error:  # Also from protobuf, for numbers out of range.
            problem(f"{name} {'refuses all requests' if kind == ROUTES else 'is left out'}: {error}")
            return False
        result[kind].append(resource)
        for text in resource.problems:
            problem(f"{text}: {name} is configured without it")
        return True

    def make_cluster(cluster: Cluster) -> Resource:
        if trusts_system_roots(cluster) and not has_system_roots:
            raise ValueError("the agent's host has no bundle of certificate authorities")
        location = istio_metrics.locate_cluster(cluster, telemetry.workload) if telemetry.workload else None
        tls, cluster = cluster.tls, cluster_with_groups(cluster, envoy_version)
        own = tuple(item for item in revocations if tls is not None and tls.mesh and item[0] == tls.peer)
        return _translate_cluster(cluster, for_clusters, envoy_version, location, own, names_spans)

    def make_listener(listener: Listener, half: inspection.Half | None) -> Resource:
        counted_kind = snapshot.kind if counts_traffic else None
        admissions = describe_admissions(listener, tables_by_name, clusters_by_name, revocations)
        listener = listener_with_groups(listener, envoy_version)
        envoy = release, counted_kind, close_delay.is_supported(envoy_version), half
        if naming.is_detection(listener.name):  # Logs and the other extensions are in the chains that lead to it.
            for_requests = select_request_plugins(combined)
            return _translate_listener(listener, admissions, Telemetry(), (), for_requests, *envoy)
        return _translate_listener(listener, admissions, telemetry, extensions, combined, *envoy)

    tables_by_name = {table.name: table for table in snapshot.routes}
    clusters_by_name = {cluster.name: cluster for cluster in snapshot.clusters}
    telemetry, revocations = snapshot.telemetry, list_revocations(snapshot.trust)
    if telemetry.workload is not None and release < istio_metrics.RELEASE:
        problem(describe_requirement(f"the extension {ISTIO_METRICS}", istio_metrics.RELEASE))
        telemetry = msgspec.structs.replace(telemetry, workload=None)
    if telemetry.tracing and (reason := tracing_problem(telemetry.tracing)):
        problem(f"envoy_listener_tracing_json is ignored: {reason}")
        telemetry = msgspec.structs.replace(telemetry, tracing="")
    authorizations = [table.authorization for table in snapshot.routes if table.authorization is not None]
    authorizations += [item for item in map(custom_authorization, snapshot.listeners) if item and item.providers]
    providers = {item for authorization in authorizations for item in authorization.providers}
    providers.update(*(table.providers for table in snapshot.routes))
    order = [name for authorization in authorizations for name in authorization.provider_order]
    issuers = sorted(
        providers, key=lambda item: (order.index(item.name) if item.name in order else len(order), item.name)
    )
    has_logs = telemetry.access_log is not None or any(map(adds_access_logs, selected))
    listeners, relay_clusters = inspection.split_listeners(snapshot.listeners, envoy_version, has_logs, problem)
    clusters = (*snapshot.clusters, *extension_clusters(selected), *key_clusters(issuers), *relay_clusters)
    if admin is not None:
        clusters = tuple(guard_cluster(cluster, admin, problem) for cluster in clusters)
    # Keys are not cached.
    result[SECRET] = [encode_resource(secret.name, secret) for secret in list_secrets(snapshot, clusters)]
    has_system_roots = any(secret.name == SYSTEM_ROOTS for secret in result[SECRET])
    for cluster in clusters:
        add(CLUSTER, f"cluster {cluster.name}", functools.partial(make_cluster, cluster))
    left_out = set[str]()
    for listener, half in listeners:
        if listener.name in left_out and not listener.chains:
            continue  # It would only relay to a missing listener, and its port would look healthy.
        if not add(LISTENER, f"listener {listener.name}", functools.partial(make_listener, listener, half)):
            left_out.add(naming.front_listener(listener.name))
    for cluster in (item for item in clusters if item.relays_to):
        add(LISTENER, f"listener {cluster.name}", functools.partial(_translate_relay_listener, cluster))
    for server in snapshot.name_servers:
        add(LISTENER, f"DNS server {server.name}", functools.partial(_translate_name_server, server))
    for udp in snapshot.udp_listeners:
        add(LISTENER, f"listener {udp.name}", functools.partial(_translate_udp_listener, udp, telemetry, release))
    proxies = (chain.proxy for listener in snapshot.listeners for chain in listener.chains)
    normalizations = {proxy.routes: proxy.normalization for proxy in proxies if isinstance(proxy, HttpProxy)}
    for table in snapshot.routes:
        normalization = normalizations.get(table.name, Normalization())
        make_table = functools.partial(_translate_route_table, table, normalization, for_routes, taps, envoy_version)
        if not add(ROUTES, f"route table {table.name}", make_table):
            # Envoy ignores the removal of a table, and would keep its earlier rules.
            result[ROUTES].append(encode_resource(table.name, refusing_table_message(table.name)))
    by_route = snapshot.kind == ServiceKind.API_GATEWAY
    if authorizations or (by_route and snapshot.routes):
        everywhere = {name for item in authorizations for name in item.policy_providers}
        config = jwt_authentication(issuers, by_route, any(item.validates for item in authorizations), everywhere)
        exact = {name for item in authorizations for name in item.exact_providers}
        limit_clock_skew(config, exact)
        accept_loose_keys(config, issuers, exact)
        if by_route and any(_matches_claims(table) for table in snapshot.routes):
            if release >= CLAIM_ROUTES:
                route_by_claims(config)
            else:
                problem(f"{describe_requirement('routing by claims', CLAIM_ROUTES)}: such routes match no request")
        if release < CLAIM_HEADERS and any(item.claim_to_headers for item in config.providers.values()):
            problem(f"{describe_requirement('passing claims in headers', CLAIM_HEADERS)}: all requests are refused")
            refuse_all_requests(config)
        jwt_resource = encode_resource(JWT_FILTER, extension_config(JWT_FILTER, config))
        result[FILTER].append(jwt_resource._replace(comes_last=not issuers))
    result[FILTER] += plugin_resources(combined, snapshot, release)
    by_name = {kind: {item.name: item for item in ones} for kind, ones in result.items()}
    return update_endpoints(by_name, snapshot, problem, envoy_version, admin)


def _matches_claims(table: RouteTable) -> bool:
    return any(header.provider for host in table.hosts for route in host.routes for header in route.match.headers)


def differs_only_in_endpoints(previous: Snapshot, snapshot: Snapshot) -> bool:
    """Return whether two snapshots differ only in endpoints, as after most changes of a cluster."""
    return msgspec.structs.replace(snapshot, endpoints=previous.endpoints) == previous


def update_endpoints(
    current: Resources,
    snapshot: Snapshot,
    problem: Callable[[str], None] = log.warning,
    envoy_version: str = "",
    admin: Address | None = None,
) -> Resources:
    """Return the current resources with the endpoints of a snapshot; a cluster that was left out needs none."""
    endpoints = {
        cluster.name: translate_endpoints(snapshot, cluster, problem, envoy_version, admin)
        for cluster in snapshot.clusters
        if cluster.name in snapshot.endpoints and cluster.name in current[CLUSTER] and cluster.discovery == "endpoints"
    }
    return {**current, ENDPOINTS: endpoints, FILTER: with_resources(current[FILTER], list_pod_tables(snapshot))}


def translate_endpoints(
    snapshot: Snapshot, cluster: Cluster, problem: Callable[[str], None], envoy_version: str, admin: Address | None
) -> Resource:
    """Return the endpoints of one of a snapshot's clusters."""
    endpoints, has_labels = snapshot.endpoints[cluster.name], snapshot.telemetry.workload is not None
    charge(5 + len(endpoints))
    if admin is not None:
        endpoints = guard_endpoints(cluster, endpoints, admin, problem)
    if not (extensions := endpoint_extensions(select_by_version(snapshot.extensions, envoy_version))):
        return _translate_endpoints(cluster.name, endpoints, has_labels)
    try:
        return _translate_extended_endpoints(cluster, endpoints, extensions, has_labels)
    except ValueError as error:
        problem(f"endpoints of {cluster.name} are left out: {error}")
        return _translate_endpoints(cluster.name, ())  # Otherwise the cluster never becomes ready.


def list_pod_tables(snapshot: Snapshot) -> Mapping[str, Resource]:
    """Return the filters by which a snapshot's listeners find Pods, if they do."""
    if not (finding := [listener for listener in snapshot.listeners if listener.finds_pods]):
        return {}
    charge(sum(len(listener.chains) for listener in finding))
    pods = (chain.pods for listener in finding for chain in listener.chains if chain.pods)
    return pod_directory.list_tables(tuple({name: snapshot.endpoints.get(name, ()) for name in pods}.items()))


@functools.lru_cache(CACHE_SIZE)
def _translate_cluster(
    cluster: Cluster,
    extensions: tuple[Extension, ...],
    envoy_version: str,
    location: str | None,
    revocations: Revocations,
    names_spans: bool,
) -> Resource:
    """Translate a cluster. `location` is that in Istio's metrics; None if the proxy has none."""
    message = custom_cluster(cluster) if cluster.custom else cluster_message(cluster)
    if location is not None:
        istio_metrics.label_cluster(message, cluster, location)
    if names_spans:
        tracing.name_cluster(message, cluster)
    apply_extensions(message, cluster, extensions)
    if message.HasField("load_assignment"):
        apply_extensions(message.load_assignment, Assignment(cluster), endpoint_extensions(extensions))
    extend_cluster(message, cluster, envoy_version)
    mark_revocations(message, revocations)
    return _encode(cluster.name, message, parse_release(envoy_version))._replace(
        comes_last=cluster.discovery == "failover" and not cluster.custom
    )


@functools.lru_cache(CACHE_SIZE)
def _translate_endpoints(cluster: str, endpoints: tuple[Endpoint, ...], has_labels: bool = False) -> Resource:
    return encode_resource(cluster, _assignment(cluster, endpoints, has_labels))


def _assignment(cluster: str, endpoints: tuple[Endpoint, ...], has_labels: bool) -> Message:
    message = assignment_message(cluster, endpoints)
    if has_labels:
        istio_metrics.label_endpoints(message, endpoints)
    return message


@functools.lru_cache(CACHE_SIZE)
def _translate_extended_endpoints(
    cluster: Cluster, endpoints: tuple[Endpoint, ...], extensions: tuple[Extension, ...], has_labels: bool
) -> Resource:
    message = _assignment(cluster.name, endpoints, has_labels)
    apply_extensions(message, Assignment(cluster), extensions)
    return encode_resource(cluster.name, message)


def _translate_listener(listener: Listener, *details: Any) -> Resource:
    """Translate a listener, see `_encode_listener`. A large one is cached only while something has its layout."""
    if len(listener.chains) <= _MANY_CHAINS or listener.custom:
        return _encode_small_listener(listener, *details)
    key = listener, *details
    if (resource := _find_large_listener(key)) is not None:
        return resource
    charge(BUDGET + 1)  # The event loop must not wait for the lock.
    with _ENCODING:  # Another thread may be busy with the same.
        resource = _find_large_listener(key) or _encode_listener(listener, *details)
        assert resource.layout is not None
        reference = weakref.ref(resource.layout, lambda _: _LARGE_LISTENERS.pop(key, None))
        _LARGE_LISTENERS[key] = reference, resource._replace(layout=None)
    return resource


def _find_large_listener(key: object) -> Resource | None:
    known = _LARGE_LISTENERS.get(key)
    return known[1]._replace(layout=layout) if known is not None and (layout := known[0]()) is not None else None


def _encode_listener(
    listener: Listener,
    admissions: tuple[Admission, ...],
    telemetry: Telemetry,
    extensions: tuple[Extension, ...],
    combined: tuple[Extension, ...],
    release: Release,
    counted_kind: str | None,
    can_delay_closes: bool,
    half: inspection.Half | None,
) -> Resource:
    """Translate a listener. `counted_kind` is the kind of its proxy, if that counts traffic."""
    message = custom_listener(listener) if listener.custom else listener_message(listener, telemetry)
    message.name = listener.name
    add_caller_metadata(message, listener, telemetry, extensions)
    apply_extensions(message, listener, extensions)
    apply_combined(message, listener, telemetry, combined, release)
    is_counted = counted_kind is not None and add_counting(message, listener, counted_kind)
    if listener.custom:
        for chain in message.filter_chains:
            mark_revocations(chain, admissions[0].revocations)
        return _encode(listener.name, message, release)._replace(decides_access=listener.chains[0].tls is not None)
    problems = close_delay.add_close_delay(message, listener, can_delay_closes)
    if half is not None and half.role == "front":
        listener = inspection.make_front(message, listener, half, is_counted)
        admissions = (RELAY,) * len(half.relays) + admissions
    elif half is not None:
        inspection.make_inspecting(message, listener, half)
    if listener.holds_calls:
        listener, admissions = gates.add_holding_chain(message, listener, telemetry.access_log), (RELAY, *admissions)
    if is_callee := naming.find_callee_key(listener.name) is not None:
        gates.delay_closing_chains(message)
    layout = prepare_chains(message, listener, admissions, release, is_counted)
    log_unmatched(message, listener, telemetry)
    if is_callee:
        gates.delay_unmatched(message)
    resource = _encode(listener.name, message, release)
    return resource._replace(layout=layout, problems=(*resource.problems, *problems))


_encode_small_listener = functools.lru_cache(CACHE_SIZE)(_encode_listener)
_LARGE_LISTENERS: dict[object, tuple[weakref.ref[ListenerLayout], Resource]] = {}
_ENCODING = threading.Lock()
_MANY_CHAINS = 20


def _translate_udp_listener(listener: UdpListener, telemetry: Telemetry, release: Release) -> Resource:
    return _encode(listener.name, udp_listener_message(listener, telemetry), release)


def _translate_relay_listener(cluster: Cluster) -> Resource:
    return encode_resource(cluster.name, relay_listener_message(cluster))


def _translate_name_server(server: NameServer) -> Resource:
    return encode_resource(server.name, name_server_message(server))


@functools.lru_cache(CACHE_SIZE)
def _translate_route_table(
    table: RouteTable,
    normalization: Normalization,
    extensions: tuple[Extension, ...],
    taps: tuple[TapFilter, ...],
    envoy_version: str,
) -> Resource:
    message = route_table_message(table, taps)
    apply_extensions(message, table, extensions)
    extend_routes(message, table, envoy_version)
    if table.providers or (table.authorization is not None and table.authorization.matches_paths):
        refuse_unnormalized(message, normalization)
    if table.authorization and table.authorization.has_condition(SOURCE_IP) and inspection.is_used(envoy_version):
        inspection.match_relayed_sources(message)  # Already before a listener is split, which may be sent first.
    return _encode(table.name, message, parse_release(envoy_version))


def _encode(name: str, message: Message, release: Release) -> Resource:
    """Encode a resource for a release of Envoy. Raises ValueError if that release is too old for it."""
    problems = downgrade(message, release)
    return encode_resource(name, message)._replace(problems=problems)
