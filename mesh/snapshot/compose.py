"""Composes the snapshot of a proxy of any kind from its registration and the results of queries.

One function finds the dependencies and combines their results, so a new input is one `draft.require(…)` where it is
needed, and nothing else has to change.
"""

import json
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from mesh.extensions.rules import ISTIO_METRICS
from mesh.proxy_code import KEY_HOLDING_KINDS, code_of_entry, code_of_proxy, is_marked
from mesh.snapshot.api_gateway import compose_api_gateway
from mesh.snapshot.calls.finish import finish_calls
from mesh.snapshot.calls.requests import require_calls
from mesh.snapshot.calls.shared_parts import SharedCalls, TransparentSnapshot
from mesh.snapshot.collisions import remove_collisions
from mesh.snapshot.dependencies import Dependency, Identity, Roots
from mesh.snapshot.draft import Draft, Registration, Results, find_results
from mesh.snapshot.endpoints import workload_labels
from mesh.snapshot.extensions import add_extensions
from mesh.snapshot.gateways import compose_mesh_gateway, compose_terminating_gateway
from mesh.snapshot.idle_extensions import report_idle_extensions
from mesh.snapshot.ingress import compose_ingress
from mesh.snapshot.parts import AccessLog, Leaf, Listener, Snapshot, Telemetry, TrustBundle, WorkloadLabels
from mesh.snapshot.peer_paths import PeerPaths
from mesh.snapshot.plugins import add_modules
from mesh.snapshot.pod.further import merge_further_services
from mesh.snapshot.policies.chains import add_policy_filters
from mesh.snapshot.policies.gateways import add_gateway_policies
from mesh.snapshot.service_steering import steer_by_node
from mesh.snapshot.sidecar import add_telemetry_listener, compose_sidecar
from model.kinds import CONNECT_PROXY, ServiceKind
from model.structs.catalog import AccessLogsConfig

_COMPOSERS: dict[str, Callable[[Draft, str], None]] = {
    CONNECT_PROXY: compose_sidecar,
    ServiceKind.INGRESS_GATEWAY: compose_ingress,
    ServiceKind.API_GATEWAY: compose_api_gateway,
    ServiceKind.MESH_GATEWAY: compose_mesh_gateway,
    ServiceKind.TERMINATING_GATEWAY: compose_terminating_gateway,
}
"""The functions that fill a draft for each kind of proxy, given the trust domain."""


class OwnPart(NamedTuple):
    """The composition of all but a proxy's shared parts, and the results that it has read."""

    registration: Registration
    snapshot: Snapshot | None
    dependencies: frozenset[Dependency[Any]]
    results: tuple[object, ...]
    wanted_calls: SharedCalls | None
    peer_paths: PeerPaths


class Composition(NamedTuple):
    """The snapshot, None while a result is missing, and its dependencies.

    More results may add dependencies: a chain names targets, whose instances are queried next.
    """

    snapshot: Snapshot | None
    dependencies: frozenset[Dependency[Any]]
    own: OwnPart | None = None
    """That of a transparent proxy, which stays the same when it may call another service."""
    peer_paths: PeerPaths = PeerPaths()


def compose(registration: Registration, results: Results, earlier: OwnPart | None = None) -> Composition:
    """Compose the snapshot of a proxy whose kind is one of `PROXY_KINDS`. `earlier` only saves time."""
    own = earlier
    if own is None or own.registration != registration or own.results != find_results(results, own.dependencies):
        own = _compose_own(registration, results)
    if own.wanted_calls is None:
        return Composition(own.snapshot, own.dependencies, peer_paths=own.peer_paths)
    draft = Draft(registration, results)
    draft.missing = own.snapshot is None
    calls = require_calls(draft, own.wanted_calls)
    steered = list(steer_by_node(draft, calls.summary.by_node)) if calls is not None else []
    if own.snapshot is None or calls is None or draft.missing:
        return Composition(None, own.dependencies.union(draft.dependencies), own)
    roots, *peers = own.snapshot.trust
    bundles = {**{bundle.peer: bundle for bundle in peers}, **calls.summary.peers}
    fields: dict[str, Any] = msgspec.structs.asdict(own.snapshot) | {
        "trust": (roots, *(bundle for _, bundle in sorted(bundles.items()))),
        "problems": tuple(dict.fromkeys((*own.snapshot.problems, *draft.problems, *calls.summary.problems))),
    }
    if steered := [item for item in steered if own.snapshot.find_cluster(item[0].name) is None]:
        known = {cluster.name: endpoints for cluster, endpoints in steered if endpoints is not None}
        fields["clusters"] = (*own.snapshot.clusters, *(cluster for cluster, _ in steered))
        fields["endpoints"] = own.snapshot.endpoints | known
    snapshot = TransparentSnapshot(**fields, calls=calls)
    return Composition(snapshot, own.dependencies.union(draft.dependencies), own, own.peer_paths)


def _compose_own(registration: Registration, results: Results) -> OwnPart:
    draft = Draft(registration, results)
    service = registration.service
    name = service.proxy.destination_service_name if service.kind == CONNECT_PROXY else service.service
    roots = draft.require(Roots(draft.datacenter))
    trust_domain = roots.trust_domain if roots is not None else ""
    _COMPOSERS[service.kind](draft, trust_domain)
    add_telemetry_listener(draft, trust_domain)
    add_extensions(draft, trust_domain, draft)
    merge_further_services(draft, trust_domain)
    add_modules(draft)
    finish_calls(draft)
    add_gateway_policies(draft, trust_domain)
    add_policy_filters(draft)
    remove_collisions(draft)
    report_idle_extensions(draft)
    leaf = draft.require(Identity(name, tuple(sorted(draft.dns_names)), namespace=draft.namespace))
    snapshot = None if draft.missing or roots is None or leaf is None else _build_snapshot(draft, name, roots, leaf)
    dependencies = frozenset(draft.dependencies)
    paths = PeerPaths(frozenset(draft.current_paths), frozenset(draft.kept_paths))
    return OwnPart(registration, snapshot, dependencies, find_results(results, dependencies), draft.wanted_calls, paths)


def _build_snapshot(draft: Draft, name: str, roots: TrustBundle, leaf: Leaf) -> Snapshot:
    service = draft.service
    logs = _access_log(draft, service.proxy.access_logs)
    listeners = [item for item in draft.listeners if item.chains or item.default is not None]
    listeners = list(map(_with_server_names, _with_dual_stack(listeners)))
    return Snapshot(
        proxy_id=service.id,
        kind=service.kind,
        service=name,
        datacenter=draft.datacenter,
        trust_domain=roots.trust_domain,
        leaf=leaf,
        trust=(roots, *(bundle for _, bundle in sorted(draft.peers.items()))),
        listeners=tuple(listeners),
        routes=tuple(draft.routes.values()),
        clusters=tuple(draft.clusters.values()),
        endpoints=draft.endpoints,
        certificates=tuple(draft.certificates.values()),
        extensions=tuple(draft.extensions),
        telemetry=Telemetry(logs, draft.settings.string("envoy_listener_tracing_json"), _own_labels(draft, leaf)),
        udp_listeners=tuple(draft.udp_listeners),
        problems=tuple(draft.problems),
        has_unprivileged_code=any(map(_has_unprivileged_code, (draft, *draft.further))),
        namespace=draft.namespace,
        modules=draft.modules,
        missing_modules=draft.missing_modules,
        awaits_modules=draft.awaits_modules,
        counts_traffic=draft.settings.flag("traffic_stats", default=True),
        further_services=tuple(item.service.destination for item in draft.further),
        further_ids=tuple(item.service.id for item in draft.further),
    )


def _has_unprivileged_code(draft: Draft) -> bool:
    proxy = draft.service.proxy
    policies = () if draft.service.kind in KEY_HOLDING_KINDS else draft.policies  # Those leave such code out.
    return (is_marked(proxy.config) and bool(code_of_proxy(proxy))) or any(
        is_marked(policy.meta) and code_of_entry(policy) for policy in policies
    )


def _own_labels(draft: Draft, leaf: Leaf) -> WorkloadLabels | None:
    """Return the proxy's labels only if they are needed: without them, proxies share more of their resources."""
    if all(extension.name != ISTIO_METRICS for extension in draft.extensions):
        return None
    labels = workload_labels(draft.service)
    return msgspec.structs.replace(labels, principal=labels.principal or leaf.uri)


def _with_dual_stack(listeners: list[Listener]) -> list[Listener]:
    """Let the listeners at `::` accept IPv4, too, unless another one does that at their port."""
    ipv4_ports = {listener.port for listener in listeners if ":" not in listener.address}
    return [
        msgspec.structs.replace(listener, is_dual_stack=True)
        if listener.address == "::" and listener.port not in ipv4_ports
        else listener
        for listener in listeners
    ]


def _with_server_names(listener: Listener) -> Listener:
    has_tls = any(chain.tls is not None for chain in listener.chains)
    return msgspec.structs.replace(listener, reads_server_names=True) if has_tls else listener


def _access_log(draft: Draft, config: AccessLogsConfig) -> AccessLog | None:
    if not config.enabled:
        return None
    if config.type not in ("", "stdout", "stderr", "file"):
        draft.add_problem(f"the proxy's configuration: unknown access log type {config.type!r}, using stdout")
    fields = config.json_format
    if fields and not _is_json_object(fields):
        draft.add_problem("the proxy's configuration: AccessLogs.JSONFormat is not a JSON object, using the default")
        fields = ""
    return AccessLog(config.type or "stdout", config.path, fields, config.text_format, not config.disable_listener_logs)


def _is_json_object(text: str) -> bool:
    try:
        return isinstance(json.loads(text), dict)
    except (ValueError, RecursionError):
        return False
