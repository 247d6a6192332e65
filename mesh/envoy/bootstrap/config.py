"""The bootstrap configuration of an Envoy: its agent, the tags of its metrics, and its few static listeners.

The names of tags, clusters and listeners are the ones that Consul's dashboards and scripts expect. Needs no protobuf.
"""

import ipaddress
import json
import os
import re
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from mesh import telemetry_socket
from mesh.envoy.bootstrap import consul_tags, metric_tags, traffic_sink
from mesh.envoy.bootstrap.token_filter import TokenChannel, compose_filters
from mesh.envoy.log_format import admin_log, file_log
from mesh.envoy.versions import CLOSE_DELAY, CONNECTION_MONITOR, INTERNAL_RESETS, RECONNECT_BACKOFF, Release
from mesh.naming import AGENT_CLUSTER
from model.go.booleans import parse_boolean
from model.go.template import Dialect, TemplateError, format_scalar, render_template
from model.namespaces import DEFAULT_PARTITION, Stored, spelled

TEMPLATE_SETTING = "envoy_bootstrap_json_tpl"
"""A Go template that replaces the whole configuration."""
SHORT_TAGS_SETTING = "envoy_short_stats_tags"
"""Leaves metrics only the tags in `metric_tags.SHORT_SET`."""
FIRST_CALLS_SETTING = "envoy_load_on_first_call"
"""Makes a transparent proxy load each service when it is first dialed; see `mesh.envoy.first_calls`."""
_TYPE = "type.googleapis.com/envoy."
WHOLE_HOST = "whole_host"
"""The key in `node.metadata` of an Envoy that is the proxy of all services of its host."""
POD = "lictor_pod"
"""The key in `node.metadata` by which a Pod's Envoy finds its registrations, even without the one of its ID."""
ADMIN_ADDRESS = "admin_address"
"""The key in `node.metadata` with `HOST:PORT` of the admin interface, for `mesh.envoy.admin_guard`."""
SIDECAR_FOR = "sidecar_for"
"""The key in `node.metadata` with the ID of a sidecar's service, by which commands find its Envoy."""
HAS_INTERNAL_LISTENERS = "lictor_internal_listeners"
"""The key in `node.metadata` of an Envoy whose listeners may be split; see `mesh.envoy.inspection`."""
LOADS_ON_FIRST_CALL = "lictor_load_on_first_call"
"""The key in `node.metadata` of an Envoy that was started with `FIRST_CALLS_SETTING`."""
ADMIN_PORT, METRICS_LISTENER = "lictor_admin_port", "lictor_metrics"
"""The keys in `node.metadata` by which an agent finds the metrics; see `agent.proxies.monitoring.envoy_metrics`."""
KEEPALIVE = {"interval": "13s", "interval_jitter": {"value": 15}, "timeout": "12s"}
"""Envoy's pings: it leaves a silent agent after 27 seconds at most. Each costs the agent CPU time."""
_AVOID_SILENT_AGENTS = {
    "split_external_local_origin_errors": True,
    "consecutive_local_origin_failure": 1,
    "enforcing_consecutive_5xx": 0,
    "enforcing_success_rate": 0,
    "enforcing_local_origin_success_rate": 0,
    "max_ejection_percent": 100,
    "max_ejection_time": "60s",
}
"""Outlier detection, so that the next stream does not go to the same silent agent. If all fail, Envoy tries all."""


class BootstrapError(ValueError):
    """An invalid setting; the message names it."""


class Address(NamedTuple):
    """An IP address or name and a port, or the path of a Unix socket with port 0."""

    host: str
    port: int

    @property
    def is_ip(self) -> bool:
        """Whether the host is an IP address."""
        try:
            ipaddress.ip_address(self.host)
        except ValueError:
            return False
        return True

    @property
    def is_host_name(self) -> bool:
        """Whether the host has to be resolved."""
        return bool(self.port) and not self.is_ip

    def to_message(self) -> dict[str, Any]:
        """Return the address as Envoy's JSON."""
        if not self.port and not self.is_ip:
            return {"pipe": {"path": self.host}}
        return {"socket_address": {"address": self.host, "port_value": self.port}}


DEFAULT_ADMIN = Address("127.0.0.1", 19000)
"""The default admin address, as in Consul's launchers."""


def parse_admin_address(text: str) -> Address:
    """Return the address in the metadata `ADMIN_ADDRESS`; the default if it has none."""
    match = re.fullmatch(r"(.+):([0-9]{1,5})", text)
    return Address(match[1], int(match[2])) if match else DEFAULT_ADMIN


class Bootstrap(NamedTuple):
    """The options of a bootstrap configuration. `settings` are those of the proxy, central defaults included."""

    proxy_id: str
    service: str
    datacenter: str
    agent: Address
    """The agent; a host name is resolved periodically."""
    admin: Address
    settings: Mapping[str, Any] = {}
    token: str = ""
    source: str = ""
    """The service's name in metrics; "" means `service`."""
    more_agents: tuple[Address, ...] = ()
    """Other agents that can serve the proxy."""
    node: str = ""
    """The node that a proxy without an agent belongs to."""
    whole_host: bool = False
    """Whether it is the proxy of all services of this host."""
    is_api_gateway: bool = False
    holds_keys: bool = False
    """Whether it is a gateway that holds other services' keys."""
    agent_ca: str | None = None
    """The agent's CA certificates (PEM); None if it does not use TLS."""
    admin_log: str = "/dev/null"
    """The log of requests to the admin interface, unless the proxy's `access_logs` are enabled."""
    access_logs: Mapping[str, Any] = {}
    ready: Address | None = None
    """The address of the /ready listener for load balancers."""
    old_tags: bool = True
    for_others: bool = False
    """Whether the document is for other tools rather than for the Envoy that is started with it."""
    metrics_backend: int = 0
    """Port of a process that merges the service's metrics with Envoy's; 0 is Envoy itself."""
    metrics_path: str = "/metrics"
    service_metrics: Address | None = None
    """The address of the service's own metrics, which Envoy appends to its own."""
    service_metrics_path: str = "/metrics"
    metrics_tls: tuple[str, str, str, str] | None = None
    """Files for the metrics' listener: CA file, CA directory, certificate, key."""
    namespace: Stored = ""
    hosts_namespaces: bool = False
    """Whether the services of its host may be in several namespaces."""
    pod: str = ""
    """For the sidecar of a Pod, its `mesh.services.labels.pod_key`."""
    sidecar_for: str = ""
    """The ID of a sidecar's service."""
    release: Release | None = None
    """That of the Envoy, if it is known."""
    traffic_key: str = ""
    """A new secret if the Envoy is to count traffic; see `mesh.envoy.bootstrap.traffic_sink`."""
    token_channel: TokenChannel | None = None
    """Set if the token may be replaced while Envoy runs."""


def compose_bootstrap(options: Bootstrap) -> dict[str, Any]:
    """Compose the whole document. Raises BootstrapError."""
    document = _compose_default(options)
    template = str(options.settings.get(TEMPLATE_SETTING) or "")
    if not template:
        if options.traffic_key:
            traffic_sink.add_sink(document, options.traffic_key)
        return document
    try:
        written = render_template(template, _template_fields(options, document), Dialect({}, _format_field))
    except TemplateError as error:
        raise BootstrapError(f"{TEMPLATE_SETTING}: {error}") from None
    return _parse_object({TEMPLATE_SETTING: written}, TEMPLATE_SETTING)


def _format_field(value: Any) -> str:
    """Write a field as Go does; a list with at most one object is then valid JSON."""
    return f"[{' '.join(value)}]" if isinstance(value, list) else format_scalar(value)


def _template_fields(options: Bootstrap, document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of custom templates by Consul's names; some are parts of the default document as JSON."""

    def join_json(rows: Iterable[Mapping[str, Any]]) -> str:
        return ",\n".join(map(json.dumps, rows))

    agent = {
        "AgentAddress": options.agent.host if options.agent.port else "",
        "AgentPort": str(options.agent.port or ""),
        "AgentTLS": options.agent_ca is not None,
        "AgentSocket": "" if options.agent.port else options.agent.host,
    }
    resources = document["static_resources"]
    ca_file, ca_path, certificate, key = options.metrics_tls or ("", "", "", "")
    return {
        **agent,
        "GRPC": agent,
        "ProxyCluster": options.service,
        "ProxyID": options.proxy_id,
        "NodeName": options.node,
        "ProxySourceService": options.source or options.service,
        "AgentCAPEM": json.dumps(options.agent_ca or "")[1:-1],
        "AdminAccessLogConfig": [json.dumps(item) for item in _admin_logs(options)],
        "AdminAccessLogPath": options.admin_log,
        "AdminBindAddress": options.admin.host,
        "AdminBindPort": str(options.admin.port),
        "LocalAgentClusterName": AGENT_CLUSTER,
        "Token": options.token,
        "StaticClustersJSON": join_json(resources["clusters"][1:]),  # The first is the agent's.
        "StaticListenersJSON": join_json(resources.get("listeners", ())),
        "StaticSecretsJSON": "",
        "StatsSinksJSON": join_json(document.get("stats_sinks", ())),
        "StatsConfigJSON": json.dumps(document["stats_config"]),
        "StatsFlushInterval": document.get("stats_flush_interval", ""),
        "TracingConfigJSON": json.dumps(document["tracing"]) if "tracing" in document else "",
        "Namespace": options.namespace,
        "Partition": "",
        "Datacenter": options.datacenter,
        "PrometheusBackendPort": str(options.metrics_backend or ""),
        "PrometheusScrapePath": options.metrics_path,
        "PrometheusCAFile": ca_file,
        "PrometheusCAPath": ca_path,
        "PrometheusCertFile": certificate,
        "PrometheusKeyFile": key,
    }


def _admin_logs(options: Bootstrap) -> list[dict[str, Any]]:
    try:
        log = admin_log(options.access_logs)
    except ValueError as error:
        raise BootstrapError(f"AccessLogs.JSONFormat: not valid JSON: {error}") from None
    return [log] if log is not None else []


def _admin_log_settings(options: Bootstrap) -> dict[str, Any]:
    if logs := _admin_logs(options):
        return {"access_log": logs}
    if options.for_others:  # Other tools may expect this field; Envoy warns about it.
        return {"access_log_path": options.admin_log}
    return {"access_log": [file_log(options.admin_log)]} if options.admin_log != os.devnull else {}


def _compose_default(bootstrap: Bootstrap) -> dict[str, Any]:
    settings = bootstrap.settings
    clusters = [_agent_cluster(bootstrap), *_parse_objects(settings, "envoy_extra_static_clusters_json")]
    listeners = _metrics_listeners(bootstrap)
    merged = bool(bootstrap.metrics_backend and settings.get("envoy_prometheus_bind_addr"))
    if merged:
        backend = Address("127.0.0.1", bootstrap.metrics_backend)
        clusters.append(_cluster("prometheus_backend", backend, "5s", **_http_options(bootstrap, 1)))
    if len(listeners) > merged and all(cluster.get("name") != "self_admin" for cluster in clusters):
        clusters.append(_cluster("self_admin", bootstrap.admin, "5s", **_http_options(bootstrap, 1)))
    if bootstrap.service_metrics is not None and settings.get("envoy_prometheus_bind_addr"):
        clusters.append(_cluster("service_metrics", bootstrap.service_metrics, "5s", **_http_options(bootstrap, 1)))
    listeners = _parse_objects(settings, "envoy_extra_static_listeners_json") + listeners
    sinks = _stats_sinks(settings)
    # In whole-host mode each proxy has its own path to the collector, and the shared Envoy has none.
    directory = "" if bootstrap.whole_host else str(settings.get(telemetry_socket.SETTING) or "")
    if directory:
        endpoint = {
            "address": Address(
                telemetry_socket.socket_path(directory, bootstrap.proxy_id, bootstrap.namespace), 0
            ).to_message()
        }
        assignment = {"clusterName": _COLLECTOR, "endpoints": [{"lbEndpoints": [{"endpoint": endpoint}]}]}
        options = {"type": "STATIC", **_http_options(bootstrap, 2)}
        clusters.append({"name": _COLLECTOR, **options, "loadAssignment": assignment})
        sinks.append(_collector_sink())
    resources: dict[str, Any] = {"clusters": clusters}
    if listeners:
        resources["listeners"] = listeners
    metadata: dict[str, str] = {"namespace": spelled(bootstrap.namespace), "partition": DEFAULT_PARTITION}
    if bootstrap.node:
        metadata["node_name"] = bootstrap.node
    if bootstrap.pod:
        metadata[POD] = bootstrap.pod
    if bootstrap.sidecar_for and not bootstrap.for_others:
        metadata[SIDECAR_FOR] = bootstrap.sidecar_for
    if not bootstrap.for_others:
        metadata |= _announce_metrics(bootstrap)
    if bootstrap.whole_host:
        metadata[WHOLE_HOST] = "true"
    elif _parse_flag(settings, FIRST_CALLS_SETTING):
        metadata[LOADS_ON_FIRST_CALL] = "true"
    if (bootstrap.whole_host or bootstrap.holds_keys) and bootstrap.admin != DEFAULT_ADMIN:
        if not bootstrap.admin.port:
            raise BootstrapError("-admin-bind: this proxy needs a fixed port, so that the agent can protect it")
        metadata[ADMIN_ADDRESS] = f"{bootstrap.admin.host}:{bootstrap.admin.port}"
    document: dict[str, Any] = {
        "admin": _admin_log_settings(bootstrap) | {"address": bootstrap.admin.to_message()},
        "node": {"cluster": bootstrap.service, "id": bootstrap.proxy_id, "metadata": metadata},
        "layered_runtime": {
            "layers": [{"name": "base", "static_layer": {"re2.max_program_size.error_level": 1048576}}]
        },
        "static_resources": resources,
    }
    if bootstrap.release is not None:
        _declare_no_connection_limit(document, bootstrap.release)
    needs_inspection = bootstrap.release is not None and bootstrap.release >= CLOSE_DELAY
    if bootstrap.pod or bootstrap.whole_host or bootstrap.is_api_gateway or needs_inspection:
        enable_internal_listeners(document, bootstrap.release)
    if sinks:
        document["stats_sinks"] = sinks
    if settings.get("envoy_stats_config_json"):
        document["stats_config"] = _parse_object(settings, "envoy_stats_config_json")
    else:
        document["stats_config"] = {"stats_tags": _stats_tags(bootstrap), "use_all_default_tags": True}
    if settings.get("envoy_stats_flush_interval"):
        document["stats_flush_interval"] = str(settings["envoy_stats_flush_interval"])
    elif directory and len(sinks) == 1:  # The interval applies to all sinks.
        document["stats_flush_interval"] = "60s"
    tracing = _parse_object(settings, "envoy_tracing_json")
    if tracing:
        document["tracing"] = tracing
    document["dynamic_resources"] = _dynamic_resources(bootstrap)
    return document


def _declare_no_connection_limit(document: dict[str, Any], release: Release) -> None:
    """Set a global limit of connections that is never reached; without any, Envoy warns at every start."""
    limit = (1 << 31) - 1
    if release < CONNECTION_MONITOR:
        document["layered_runtime"]["layers"][0]["static_layer"]["overload.global_downstream_max_connections"] = limit
        return
    config = {
        "@type": f"{_TYPE}extensions.resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig",
        "max_active_downstream_connections": limit,
    }
    monitor = {"name": "envoy.resource_monitors.global_downstream_max_connections", "typed_config": config}
    document["overload_manager"] = {"resource_monitors": [monitor]}


def enable_internal_listeners(document: dict[str, Any], release: Release | None) -> None:
    """For `mesh.envoy.detection`, `mesh.envoy.inner_tls` and `mesh.envoy.inspection`.

    Their connections must not end with a reset, which drops the last response.
    """
    config = {"@type": f"{_TYPE}extensions.bootstrap.internal_listener.v3.InternalListener"}
    document["bootstrap_extensions"] = [{"name": "envoy.bootstrap.internal_listener", "typed_config": config}]
    document["node"].setdefault("metadata", {})[HAS_INTERNAL_LISTENERS] = "true"
    if release is None or release >= INTERNAL_RESETS:
        runtime = document["layered_runtime"]["layers"][0]["static_layer"]
        runtime["envoy.reloadable_features.enable_send_rst_on_user_space_socket"] = False


def _dynamic_resources(options: Bootstrap) -> dict[str, Any]:
    token, release = options.token, options.release
    source = {"ads": {}, "initial_fetch_timeout": "0s", "resource_api_version": "V3"}
    client: dict[str, Any] = {"cluster_name": AGENT_CLUSTER}
    if release is not None and release >= RECONNECT_BACKOFF:  # A denial may be waiting when the agent returns.
        client["retry_policy"] = {"retry_back_off": {"base_interval": "0.5s", "max_interval": "3s"}}
    services = {"initial_metadata": [{"key": "x-consul-token", "value": token}], "envoy_grpc": client}
    ads: dict[str, Any] = {"api_type": "DELTA_GRPC", "transport_api_version": "V3", "grpc_services": services}
    if not options.for_others:
        ads["set_node_on_first_message_only"] = True  # It lists Envoy's extensions, in 60 kB.
    return {"lds_config": source, "cds_config": dict(source), "ads_config": ads}


def _cluster(
    name: str, address: Address, timeout: str, others: tuple[Address, ...] = (), **options: Any
) -> dict[str, Any]:
    addresses = (address, *others)
    endpoint = {"lbEndpoints": [{"endpoint": {"address": item.to_message()}} for item in addresses]}
    if any(item.is_host_name for item in addresses):
        options |= {"type": "STRICT_DNS", "dns_lookup_family": "V4_PREFERRED"}
    return {
        "name": name,
        "ignore_health_on_host_removal": False,
        "connect_timeout": timeout,
        "type": "STATIC",
        **options,
        "loadAssignment": {"clusterName": name, "endpoints": [endpoint]},
    }


def _http_options(bootstrap: Bootstrap, version: int, is_agent: bool = False) -> dict[str, Any]:
    """Return a cluster's HTTP options.

    Documents for other tools have the fields that Consul writes, which are deprecated in Envoy.
    """
    field = "http2_protocol_options" if version == 2 else "http_protocol_options"
    if bootstrap.for_others:
        return {field: {}}
    name = "extensions.upstreams.http.v3.HttpProtocolOptions"
    options = {field: {"connection_keepalive": KEEPALIVE} if is_agent else {}}
    message: dict[str, Any] = {"@type": f"{_TYPE}{name}", "explicit_http_config": options}
    if is_agent and bootstrap.token_channel is not None:
        message["http_filters"] = compose_filters(bootstrap.token_channel)
    return {"typed_extension_protocol_options": {f"envoy.{name}": message}}


def _agent_cluster(options: Bootstrap) -> dict[str, Any]:
    fields = _http_options(options, 2, is_agent=True)
    if not options.for_others and (options.more_agents or options.agent.is_host_name):
        fields["outlier_detection"] = _AVOID_SILENT_AGENTS
    if options.agent_ca is None:
        return _cluster(AGENT_CLUSTER, options.agent, "1s", options.more_agents, **fields)
    context: dict[str, Any] = {"validation_context": {"trusted_ca": {"inline_string": options.agent_ca}}}
    if not options.for_others:  # As a client, Envoy stops at TLS 1.2 by default, and the agent may require 1.3.
        context["tls_params"] = {"tls_maximum_protocol_version": "TLSv1_3"}
    tls = {"@type": f"{_TYPE}extensions.transport_sockets.tls.v3.UpstreamTlsContext", "common_tls_context": context}
    socket = {"name": "tls", "typed_config": tls}
    return _cluster(AGENT_CLUSTER, options.agent, "1s", options.more_agents, transport_socket=socket, **fields)


def _announce_metrics(options: Bootstrap) -> dict[str, str]:
    metadata, key = {ADMIN_PORT: str(options.admin.port)}, "envoy_prometheus_bind_addr"
    if options.settings.get(key) and options.metrics_tls is None:
        metadata[METRICS_LISTENER] = f"{bind_address(key, str(options.settings[key])).port}{options.metrics_path}"
    return metadata


def _metrics_listeners(options: Bootstrap) -> list[dict[str, Any]]:
    """Return the listeners for Envoy's metrics and state: each exposes one path of its admin interface."""
    listeners = []
    for key, name, match, target in (
        ("envoy_prometheus_bind_addr", "envoy_prometheus_metrics", {"path": options.metrics_path}, "/stats/prometheus"),
        ("envoy_stats_bind_addr", "envoy_metrics", {"prefix": "/stats"}, "/stats"),
    ):
        if options.settings.get(key):
            address = bind_address(key, str(options.settings[key]))
            prometheus = key == "envoy_prometheus_bind_addr"
            cluster = "prometheus_backend" if prometheus and options.metrics_backend else "self_admin"
            listener = _listener(name, address, match, target, cluster)
            if prometheus and not options.for_others:
                _add_script(listener, _ISTIO_SCRIPT)
            if prometheus and options.traffic_key and cluster == "self_admin":
                _add_script(listener, traffic_sink.HIDING_SCRIPT)
            if prometheus and options.service_metrics is not None:
                _add_script(listener, _APPEND_SCRIPT.replace("PATH", json.dumps(options.service_metrics_path)))
            if prometheus and options.metrics_tls is not None:
                listener["filter_chains"][0]["transport_socket"] = _metrics_tls(*options.metrics_tls)
            listeners.append(listener)
    ready = options.ready
    if ready is None and options.settings.get("envoy_ready_bind_addr"):
        ready = bind_address("envoy_ready_bind_addr", str(options.settings["envoy_ready_bind_addr"]))
    if ready is not None:
        listeners.append(_listener("envoy_ready", ready, {"path": "/ready"}, "/ready", "self_admin"))
    return listeners


def _listener(name: str, address: Address, match: dict[str, str], target: str, cluster: str) -> dict[str, Any]:
    routes = [
        {"match": match, "route": {"cluster": cluster, "prefix_rewrite": target}},
        {"match": {"prefix": "/"}, "direct_response": {"status": 404}},
    ]
    router = {"@type": f"{_TYPE}extensions.filters.http.router.v3.Router"}
    manager = {
        "@type": f"{_TYPE}extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "codec_type": "HTTP1",
        "route_config": {
            "name": "self_admin_route",
            "virtual_hosts": [{"name": "self_admin", "domains": ["*"], "routes": routes}],
        },
        "http_filters": [{"name": "envoy.filters.http.router", "typedConfig": router}],
    }
    network = {"name": "envoy.filters.network.http_connection_manager", "typedConfig": manager}
    return {"name": f"{name}_listener", "address": address.to_message(), "filter_chains": [{"filters": [network]}]}


_APPEND_SCRIPT = """
function envoy_on_response(answer)
  if answer:headers():get(":status") ~= "200" then return end
  local body = answer:body()
  local own = body:getBytes(0, body:length())
  local question = {[":method"] = "GET", [":path"] = PATH, [":authority"] = "localhost"}
  local headers, text = answer:httpCall("service_metrics", question, "", 5000)
  if headers[":status"] ~= "200" or text == nil then return end
  answer:headers():remove("content-length")
  answer:body():setBytes(own .. text)
end
"""
"""Appends the service's metrics to Envoy's: Prometheus scrapes only one endpoint per Pod."""
_ISTIO_SCRIPT = r"""
local function label(name) return name ~= "grpc_response_status" and name .. '="unknown"' end
local function series(line) return "\nistio_" .. line:gsub('%f[%w_]([%w_]+)=""', label) end
function envoy_on_request(request) request:headers():remove("accept") end
function envoy_on_response(response)
  local body = response:body()
  local text = body and body:getBytes(0, body:length()) or ""
  if not text:find("\nenvoy_istio_", 1, true) then return end
  response:headers():remove("content-length")
  text = text:gsub("# TYPE envoy_istio_", "# TYPE istio_"):gsub("\nenvoy_istio_([^\n]*)", series)
  body:setBytes(text)
end
"""
"""Spells the series of lictor/istio-metrics as Istio does. Without `Accept`, Envoy responds in the text format."""
MAX_METRICS_BYTES = 64 << 20
"""Maximum size of a response with metrics; a proxy of many clusters has several megabytes."""


def _add_script(listener: dict[str, Any], code: str) -> None:
    """Let a script change the listener's responses, after those that it has already."""
    lua = {
        "@type": f"{_TYPE}extensions.filters.http.lua.v3.Lua",
        "default_source_code": {"inline_string": code},
    }
    manager = listener["filter_chains"][0]["filters"][0]["typedConfig"]
    manager["http_filters"].insert(0, {"name": "envoy.filters.http.lua", "typedConfig": lua})
    listener["per_connection_buffer_limit_bytes"] = MAX_METRICS_BYTES


def _metrics_tls(ca_file: str, ca_path: str, certificate: str, key: str) -> dict[str, Any]:
    validation = {"trusted_ca": {"filename": ca_file}} if ca_file else {"watched_directory": {"path": ca_path}}
    context = {
        "tls_certificates": [{"certificate_chain": {"filename": certificate}, "private_key": {"filename": key}}],
        "validation_context": validation,
    }
    tls = {"@type": f"{_TYPE}extensions.transport_sockets.tls.v3.DownstreamTlsContext", "common_tls_context": context}
    return {"name": "tls", "typedConfig": tls}


def bind_address(key: str, text: str, min_port: int = 1) -> Address:
    """Parse an `address:port` to listen on. Raises BootstrapError that names the key."""
    host, _, port = text.rpartition(":")
    host = host.strip("[]")
    if not host or not port.isdecimal() or not min_port <= int(port[:6]) < 65536:
        raise BootstrapError(f"{key}: must be address:port, not {text!r}")
    return Address(host, int(port))


# Metrics

_SINKS = (
    ("envoy_statsd_url", "envoy.stat_sinks.statsd", "StatsdSink"),
    ("envoy_dogstatsd_url", "envoy.stat_sinks.dog_statsd", "DogStatsdSink"),
)


def _stats_sinks(settings: Mapping[str, Any]) -> list[dict[str, Any]]:
    sinks = []
    for key, name, kind in _SINKS:
        if settings.get(key):
            address = _sink_address(key, _expand_variables(str(settings[key])))
            config = {"@type": f"{_TYPE}config.metrics.v3.{kind}", "address": address.to_message()}
            sinks.append({"name": name, "typedConfig": config})
    return sinks + _parse_objects(settings, "envoy_extra_stats_sinks_json")


def _expand_variables(text: str) -> str:
    """Fill in environment variables; the name of one that is the whole text may have any characters."""
    return (os.environ.get(text[1:]) if text.startswith("$") else "") or os.path.expandvars(text)


_COLLECTOR = "consul_telemetry_collector_loopback"


def _collector_sink() -> dict[str, Any]:
    config = {
        "@type": f"{_TYPE}config.metrics.v3.MetricsServiceConfig",
        "transport_api_version": "V3",
        "grpc_service": {"envoy_grpc": {"cluster_name": _COLLECTOR}},
        "emit_tags_as_labels": True,
    }
    return {"name": "envoy.stat_sinks.metrics_service", "typed_config": config}


def _sink_address(key: str, text: str) -> Address:
    try:
        parts = urlsplit(text)
        if parts.scheme == "unix" and parts.path:
            return Address(unquote(parts.path), 0)
        if parts.scheme == "udp" and parts.hostname:
            host = "127.0.0.1" if parts.hostname == "localhost" else parts.hostname
            return Address(str(ipaddress.ip_address(host)), parts.port or 8125)
    except ValueError:
        pass
    raise BootstrapError(f"{key}: must be udp://ADDRESS:PORT or unix://PATH, not {text!r}")


def _stats_tags(options: Bootstrap) -> list[dict[str, str]]:
    """Return the tags in `envoy_stats_tags`, and the built-in ones that they do not replace."""
    texts = options.settings.get("envoy_stats_tags") or []
    custom = {}
    for text in texts if isinstance(texts, list | tuple) else [texts]:
        name, equals, value = str(text).partition("=")
        if name:
            custom[name.lower()] = value if equals else "1"
    built_in = [tag for tag in _consul_tags(options) if tag["tag_name"] not in custom]
    return [{"tag_name": name, "fixed_value": value} for name, value in custom.items()] + built_in


_PASSTHROUGH = "(?:passthrough~)?"


def _consul_tags(options: Bootstrap) -> list[dict[str, str]]:
    owner = metric_tags.OWNER if options.whole_host else ""
    tags = consul_tags.cluster_tags if options.for_others and not owner else partial(metric_tags.cluster_tags, owner)
    legacy_tags = tags() if options.old_tags else {}
    expressions = {
        **{f"consul.destination.{name}": regex for name, regex in tags(_PASSTHROUGH).items()},
        **{f"consul.upstream.{name}": regex for name, regex in metric_tags.upstream_tags(owner).items()},
        **{f"consul.{name}": regex for name, regex in legacy_tags.items() if name not in ("partition", "peer")},
    }
    if is_short := _parse_flag(options.settings, SHORT_TAGS_SETTING):
        # One of the legacy tags would remove the prefix.
        short = metric_tags.cluster_tags(owner, _PASSTHROUGH, removes_prefix=options.old_tags)
        expressions |= {f"consul.destination.{name}": regex for name, regex in short.items()}
        expressions = {name: expressions[name] for name in metric_tags.SHORT_SET}
    source = {
        "service": options.source or options.service,
        "namespace": spelled(options.namespace),
        "partition": DEFAULT_PARTITION,
    }
    fixed = {f"consul.source.{name}": value for name, value in (*source.items(), ("datacenter", options.datacenter))}
    if options.whole_host:
        del fixed["consul.source.service"]
        expressions["consul.source.service"] = (
            metric_tags.SOURCE_NAME if options.hosts_namespaces else metric_tags.SOURCE
        )
        if options.hosts_namespaces:
            del fixed["consul.source.namespace"]
            expressions["consul.source.namespace"] = metric_tags.SOURCE_NAMESPACE
    else:
        fixed = {"local_cluster": options.service, **fixed}
    regex_tags = []
    for name, expression in expressions.items():
        variants = metric_tags.split_by_first_word(expression) if is_short else [expression]
        regex_tags += [{"regex": regex, "tag_name": name} for regex in variants]
    return regex_tags + [{"tag_name": name, "fixed_value": value} for name, value in fixed.items()]


# Values of settings


def _parse_flag(settings: Mapping[str, Any], key: str) -> bool:
    """A wrong value is ignored, so that it keeps no proxy from starting. `lictor check` reports it."""
    return bool(parse_boolean(str(settings.get(key))))


def _parse_objects(settings: Mapping[str, Any], key: str) -> list[dict[str, Any]]:
    """Parse objects separated by commas, without brackets around them."""
    text = str(settings.get(key) or "")
    objects = _parse_json(key, f"[{text.strip().rstrip(',')}]")
    if not isinstance(objects, list) or not all(isinstance(item, dict) for item in objects):
        raise BootstrapError(f"{key}: must be JSON objects separated by commas")
    return objects


def _parse_object(settings: Mapping[str, Any], key: str) -> dict[str, Any]:
    text = str(settings.get(key) or "{}")
    value = _parse_json(key, text)
    if not isinstance(value, dict | None):
        raise BootstrapError(f"{key}: must be a JSON object")
    return value or {}


def _parse_json(key: str, text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise BootstrapError(f"{key}: not valid JSON: {error}") from None
