"""How a transparent proxy asks for its `SharedCalls`."""

from typing import Any

from msgspec.structs import replace

from mesh.redirection import OUTBOUND_PORT
from mesh.services.central_defaults import UPSTREAM_ROUTERS
from mesh.services.labels import DEFAULTS, KUBERNETES_NAMESPACE, metadata_key
from mesh.services.pod_addresses import POD_ADDRESS, has_pod_address
from mesh.services.upstream_settings import ALL_UPSTREAMS
from mesh.snapshot.calls.allowed_upstreams import AllowedUpstreams, IntentionDestinations, IntentionUpstreams
from mesh.snapshot.calls.callers import CallerFact, OwnNamespace
from mesh.snapshot.calls.shared_parts import CallerProfile, Calls, Hashed, SharedCalls, intern
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft
from mesh.snapshot.egress.scope import effective_egress, narrow_upstreams
from model.namespaces import Stored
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


def require_calls(draft: Draft, wanted: SharedCalls, accepts_class: bool = True) -> Calls | None:
    """Return the shared parts for the result of `describe_calls`; None while anything is missing in the draft."""
    name, datacenter, namespace = draft.service.proxy.destination_service_name, draft.datacenter, draft.namespace
    allowed = draft.require(IntentionUpstreams(name, datacenter, accepts_class, namespace=namespace))
    outside = draft.require(IntentionDestinations(name, datacenter, namespace=namespace)) or AllowedUpstreams()
    asked = with_allowed(replace(wanted, destinations=outside.services), allowed or AllowedUpstreams(), namespace)
    while not draft.missing:  # With other fields, the parts would be composed in vain.
        calls = draft.require(intern(asked))
        if calls is not None and calls.summary.lacks_class:
            return require_calls(draft, wanted, accepts_class=False)
        if calls is None or not calls.summary.questions:
            return calls
        answers = ((question, _answer(draft, question)) for question in calls.summary.questions)
        asked = replace(asked, answers=asked.answers.union(answers))
    return None


def with_allowed(wanted: SharedCalls, allowed: AllowedUpstreams, namespace: Stored) -> SharedCalls:
    """Return the dependency of callers in a namespace that may call some services, or have a class."""
    if allowed.caller_class is not None:
        return replace(wanted, allowed=allowed, namespace=namespace)
    hosts = tuple(wanted.egress.value.hosts or ())
    return replace(wanted, allowed=narrow_upstreams(allowed, hosts, namespace if hosts else ""), namespace="")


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
