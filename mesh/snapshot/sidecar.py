"""The snapshot of a service's own proxy: for the calls to the service, and for those that it makes."""

import json

import msgspec

from mesh import telemetry_socket
from mesh.policies.selection import PERMISSIVE
from mesh.services.central_defaults import TRANSPARENT
from mesh.snapshot.calls.requests import describe_calls
from mesh.snapshot.draft import Draft
from mesh.snapshot.exposed_paths import add_exposed_paths
from mesh.snapshot.inbound import add_public_listener
from mesh.snapshot.pod.listener import add_pod_listener
from mesh.snapshot.upstreams import Upstreams
from model.structs.catalog import Upstream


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
    if any(listener.custom for listener in draft.listeners):
        _add_custom_names(draft)
    if mode == TRANSPARENT:
        draft.wanted_calls = describe_calls(draft, trust_domain)


def _add_custom_names(draft: Draft) -> None:
    """Add each custom cluster under the name in its JSON too, by which a custom listener refers to it."""
    for cluster in [item for item in draft.clusters.values() if item.custom]:
        try:
            name = json.loads(cluster.custom)["name"]
        except (ValueError, KeyError, TypeError, RecursionError):
            continue  # The translation reports invalid JSON.
        if name and isinstance(name, str):
            draft.add_cluster(msgspec.structs.replace(cluster, name=name), draft.endpoints.get(cluster.name))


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
