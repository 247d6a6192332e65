"""How a transparent proxy asks for its `SharedCalls`."""

from typing import Any

from msgspec.structs import replace

from mesh.redirection import OUTBOUND_PORT
from mesh.services.central_defaults import UPSTREAM_ROUTERS
from mesh.services.labels import DEFAULTS, KUBERNETES_NAMESPACE, metadata_key
from mesh.services.pod_addresses import POD_ADDRESS, has_pod_address
from mesh.services.upstream_settings import ALL_UPSTREAMS
from mesh.snapshot.calls.allowed import AllowedUpstreams, ClassUpstreams, IntentionDestinations, IntentionUpstreams
from mesh.snapshot.calls.callers import CallerFact, OwnNamespace
from mesh.snapshot.calls.shared_parts import CallerProfile, Calls, Hashed, SharedCalls, intern
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft
from mesh.snapshot.egress.scope import effective_egress, narrow_upstreams
from model.structs.catalog import Upstream

_CALLING_KEYS = ("envoy_dns_discovery_type", "local_idle_timeout_ms", "max_request_headers_kb", "xds_fetch_timeout_ms")
"""The settings of a proxy that the parts for its calls depend on."""


def describe_calls(draft: Draft, trust_domain: str) -> SharedCalls:
    """Return the dependency of a proxy, still without the services that it may call."""
    unbound = [
        replace(item, local_bind_address="", local_bind_port=0, local_bind_socket_mode="", local_bind_socket_path="")
        for item in draft.upstreams
    ]
    gateway = draft.service.proxy.mesh_gateway
    if gateway.mode and not any(item.destination_name == ALL_UPSTREAMS for item in unbound):
        unbound.append(Upstream(destination_name=ALL_UPSTREAMS, mesh_gateway=gateway))  # It has no central settings.
    return SharedCalls(
        _describe_caller(draft, trust_domain),
        Hashed(unbound),
        Hashed(effective_egress(draft.policies)),
        # In `default` it saves a round. Other namespaces share their parts until those ask.
        answers=frozenset() if draft.namespace else frozenset([(OwnNamespace(), draft.namespace)]),
    )


def require_calls(draft: Draft, wanted: SharedCalls) -> Calls | None:
    """Return the shared parts for the result of `describe_calls`; None while anything is missing in the draft."""
    name, namespace = draft.service.proxy.destination_service_name, draft.namespace
    allowed = _require_allowed(draft)
    outside = draft.require(IntentionDestinations(name, draft.datacenter, namespace=namespace)) or AllowedUpstreams()
    hosts = tuple(wanted.egress.value.hosts or ())
    allowed = narrow_upstreams(allowed, hosts, namespace if hosts else "")
    wanted = replace(wanted, allowed=allowed, destinations=outside.services)
    while not draft.missing:  # With other fields, the parts would be composed in vain.
        if (calls := draft.require(intern(wanted))) is None or not calls.summary.questions:
            return calls
        answers = ((question, _answer(draft, question)) for question in calls.summary.questions)
        wanted = replace(wanted, answers=wanted.answers.union(answers))
    return None


def _require_allowed(draft: Draft) -> AllowedUpstreams:
    """Return what a draft's proxy may call; nothing while that is unknown."""
    name, datacenter, namespace = draft.service.proxy.destination_service_name, draft.datacenter, draft.namespace
    own = draft.require(IntentionUpstreams(name, datacenter, namespace=namespace)) or AllowedUpstreams()
    if own.caller_class is None:
        return own
    of_class = ClassUpstreams(datacenter, own.caller_class, namespace=namespace)
    shared = draft.request(of_class)
    if of_class not in draft.results:
        draft.missing = True
        return AllowedUpstreams()
    if shared is not None and shared.reads_catalog:
        return shared
    without_class = IntentionUpstreams(name, datacenter, accepts_class=False, namespace=namespace)
    return draft.require(without_class) or AllowedUpstreams()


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
