"""The snapshot of a service's own proxy: for the calls to the service, and for those that it makes."""

from typing import Any

from msgspec.structs import replace

from mesh import telemetry_socket
from mesh.policies.selection import PERMISSIVE
from mesh.redirection import OUTBOUND_PORT
from mesh.services.central_defaults import TRANSPARENT, UPSTREAM_ROUTERS
from mesh.services.labels import DEFAULTS, KUBERNETES_NAMESPACE, metadata_key
from mesh.services.pod_addresses import POD_ADDRESS, has_pod_address
from mesh.snapshot.calls.callers import CallerFact, OwnNamespace
from mesh.snapshot.calls.shared_parts import CallerProfile, Hashed, SharedCalls
from mesh.snapshot.dependencies import AllowedUpstreams, Dependency, IntentionDestinations, IntentionUpstreams
from mesh.snapshot.draft import Draft
from mesh.snapshot.egress.scope import effective_egress, narrow_upstreams
from mesh.snapshot.exposed_paths import add_exposed_paths
from mesh.snapshot.inbound import add_public_listener
from mesh.snapshot.pod.listener import add_pod_listener
from mesh.snapshot.upstreams import Upstreams
from model.structs.catalog import Upstream

_CALLING_KEYS = ("envoy_dns_discovery_type", "local_idle_timeout_ms", "max_request_headers_kb", "xds_fetch_timeout_ms")
"""The settings of a proxy that the parts for its calls depend on."""


def compose_sidecar(draft: Draft, trust_domain: str) -> None:
    """Fill a draft for a connect-proxy."""
    if (mode := draft.service.proxy.mode) not in ("", "direct", TRANSPARENT):
        draft.add_problem(f"the proxy's configuration: unknown Mode {mode!r}, using direct")
    if (tls := draft.service.proxy.mutual_tls_mode) not in ("", "strict", PERMISSIVE):
        draft.add_problem(f"the proxy's configuration: unknown MutualTLSMode {tls!r}, using strict")
    if draft.registration.pod is not None:
        add_pod_listener(draft, draft.registration.pod, trust_domain)
    else:
        add_public_listener(draft, trust_domain)
    add_exposed_paths(draft)
    explicit = [item for item in draft.upstreams if item.destination_name != "*"]
    upstreams = Upstreams(draft, trust_domain)
    for upstream in explicit:
        upstreams.add_listener(upstream)
    if mode == TRANSPARENT:
        _require_calls(draft, trust_domain)


def add_telemetry_listener(draft: Draft, trust_domain: str) -> None:
    """Add the listener by which an Envoy of any kind calls the collector of its metrics, if that is configured."""
    directory = draft.settings.string(telemetry_socket.SETTING)
    if not directory or not draft.registration.reads_http:
        return
    if problem := telemetry_socket.directory_problem(directory):
        draft.add_problem(f"the proxy's configuration: {problem}")
        return
    pod = draft.registration.pod
    proxy_id, namespace = pod.first if pod is not None else (draft.service.id, draft.namespace)
    upstream = Upstream(
        destination_name=telemetry_socket.COLLECTOR,
        local_bind_socket_path=telemetry_socket.socket_path(directory, proxy_id, namespace),
        config={"protocol": "grpc"},
    )
    Upstreams(draft, trust_domain).add_listener(upstream)


def _require_calls(draft: Draft, trust_domain: str) -> None:
    """Give a draft the shared parts for the calls that are redirected to its proxy."""
    name, namespace = draft.service.proxy.destination_service_name, draft.namespace
    allowed = draft.require(IntentionUpstreams(name, draft.datacenter, namespace=namespace)) or AllowedUpstreams()
    outside = draft.require(IntentionDestinations(name, draft.datacenter, namespace=namespace)) or AllowedUpstreams()
    egress = effective_egress(draft.policies)
    if draft.missing:  # With other fields, the parts would be composed in vain.
        return
    unbound = {
        "local_bind_address": "",
        "local_bind_port": 0,
        "local_bind_socket_mode": "",
        "local_bind_socket_path": "",
    }
    wanted = SharedCalls(
        _describe_caller(draft, trust_domain),
        Hashed([replace(item, **unbound) for item in draft.upstreams]),
        Hashed(egress),
        narrow_upstreams(allowed, tuple(egress.hosts or ()), namespace if egress.hosts else ""),
        outside.services,
        frozenset([(OwnNamespace(), namespace)]),
    )
    while (calls := draft.require(wanted)) is not None and calls.summary.questions:
        answers = [(question, _answer(draft, question)) for question in calls.summary.questions]
        if draft.missing:
            return
        wanted = replace(wanted, answers=wanted.answers.union(answers))
    if calls is not None:
        draft.calls = calls
        draft.peers.update(calls.summary.peers)
        draft.problems += (problem for problem in calls.summary.problems if problem not in draft.problems)


def _answer(draft: Draft, question: Dependency[Any]) -> Any:
    if isinstance(question, CallerFact):
        return draft.ask(question)
    draft.require(question)
    return draft.results.get(question)


def _describe_caller(draft: Draft, trust_domain: str) -> CallerProfile:
    registration, service = draft.registration, draft.service
    config = draft.settings.select(_CALLING_KEYS)
    if routers := (service.proxy.config or {}).get(UPSTREAM_ROUTERS):
        config[UPSTREAM_ROUTERS] = routers
    if has_pod_address(service):
        config[POD_ADDRESS] = {}
    return CallerProfile(
        draft.datacenter,
        trust_domain,
        registration.reads_http,
        registration.consul_version,
        registration.has_ipv6,
        registration.recursors,
        service.proxy.transparent_proxy.outbound_listener_port or OUTBOUND_PORT,
        tuple(key for key in (KUBERNETES_NAMESPACE, metadata_key(DEFAULTS)) if key in (service.meta or ())),
        Hashed(config),
    )
