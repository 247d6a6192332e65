"""Applies the extensions of a proxy to its resources.

The type of an extension's arguments selects a function that changes the finished message of a cluster, a listener or a
route table. The part from which the message was translated determines whether the extension applies.
"""

import functools
import json
import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec
from envoy.extensions.filters.http.aws_lambda.v3 import aws_lambda_pb2
from envoy.extensions.filters.http.header_to_metadata.v3 import header_to_metadata_pb2
from envoy.extensions.filters.http.lua.v3 import lua_pb2
from envoy.extensions.filters.http.wasm.v3 import wasm_pb2 as http_wasm_pb2
from envoy.extensions.filters.network.wasm.v3 import wasm_pb2 as network_wasm_pb2
from envoy.extensions.transport_sockets.tls.v3 import tls_pb2
from envoy.extensions.wasm.v3 import wasm_pb2
from google.protobuf import json_format, wrappers_pb2

from mesh import naming
from mesh.envoy.clusters import assignment_message
from mesh.envoy.custom import CustomError
from mesh.envoy.extensions import (
    ext_authz,
    istio_metrics,
    linkerd_identity,
    otel_access_log,
    plugins,
    telemetry,
)
from mesh.envoy.extensions.external_services import retry_policy
from mesh.envoy.extensions.filters import (
    ROUTER,
    TCP_PROXY,
    add_http_filter,
    add_network_filter,
    change_http_managers,
    position_before,
)
from mesh.envoy.extensions.overrides import apply_patch
from mesh.envoy.extensions.own import (
    add_cors_filter,
    add_fault,
    add_rate_limit,
    set_cors_policy,
)
from mesh.envoy.messages import Message, duration, named_config, pack
from mesh.envoy.versions import Release
from mesh.extensions import own
from mesh.extensions.access_logging import AccessLogging
from mesh.extensions.authorization import ExtAuthz
from mesh.extensions.base import Arguments, BackOff, RetryPolicy
from mesh.extensions.builtin import ASSIGNMENT, Lambda, Lua, PropertyOverride, Wasm, WasmRemote
from mesh.extensions.rules import COMBINED, ISTIO_METRICS, KINDS, LINKERD_IDENTITY, TELEMETRY, TRACING, version_matches
from mesh.extensions.telemetry import ZIPKIN
from mesh.extensions.telemetry import Telemetry as TelemetryArguments
from mesh.naming import CALLER_PARTS, CALLER_PATTERN, LOCAL_CLUSTER, PUBLIC_LISTENER
from mesh.snapshot.parts import (
    AccessLog,
    Cluster,
    Endpoint,
    Extension,
    FilterChain,
    HttpProxy,
    Listener,
    RouteTable,
    TcpProxy,
    Telemetry,
)
from model.go.durations import SECOND
from model.go.weak_decode import WeakError, decode_ignoring_unknown
from model.namespaces import resolve

log = logging.getLogger("lictor.mesh.envoy")


class Assignment(NamedTuple):
    """The endpoints of a cluster."""

    cluster: Cluster

    @property
    def name(self) -> str:
        """The name of the cluster."""
        return self.cluster.name


Part = Assignment | Cluster | Listener | RouteTable
Effect = Callable[[Message, Part, Any, Extension], None]


def select_by_version(extensions: Sequence[Extension], envoy_version: str) -> tuple[Extension, ...]:
    """Return the extensions for a version of Envoy; "" for an unknown one."""
    return tuple(
        extension
        for extension in extensions
        if not envoy_version or version_matches(extension.envoy_version, envoy_version)
    )


def select_for_parts(extensions: Sequence[Extension]) -> tuple[tuple[Extension, ...], tuple[Extension, ...]]:
    """Return the extensions that may change clusters, and those for route tables."""
    for_clusters = tuple(item for item in extensions if KINDS[item.name] in (Lambda, PropertyOverride))
    return for_clusters, tuple(item for item in extensions if KINDS[item.name] in (own.Cors, Lambda, PropertyOverride))


@functools.lru_cache(4096)
def select_for_calls(extensions: tuple[Extension, ...]) -> tuple[Extension, ...]:
    """Return those that may change the parts for a proxy's own calls, with its name and namespace only where used."""
    selected = tuple(
        item if KINDS[item.name] is PropertyOverride else msgspec.structs.replace(item, namespace=None)
        for item in filter(_may_change_calls, extensions)
    )
    if any(map(_has_tracer_with_name, selected)):
        return selected
    return tuple(_without_name(item) if item.name in (TELEMETRY, TRACING) else item for item in selected)


def _decode(extension: Extension) -> Arguments | None:
    try:
        return decode_ignoring_unknown(KINDS[extension.name], json.loads(extension.arguments))
    except WeakError:
        return None


@functools.lru_cache(4096)
def adds_access_logs(extension: Extension) -> bool:
    """Return whether an extension may log calls."""
    if KINDS[extension.name] is not TelemetryArguments:
        return KINDS[extension.name] is AccessLogging
    arguments = _decode(extension)
    return isinstance(arguments, TelemetryArguments) and bool(arguments.access_logs)


def _may_change_calls(extension: Extension) -> bool:
    match _decode(extension):
        case own.Cors() | own.Fault() | own.RateLimit() | own.LinkerdIdentity():
            return False
        case ExtAuthz(direction=side) | AccessLogging(direction=side) | Lua(listener=side) | Wasm(listener_type=side):
            return side != "inbound" and not extension.parts
    return not extension.parts or extension.name in COMBINED


def _has_tracer_with_name(extension: Extension) -> bool:
    arguments = _decode(extension)
    if isinstance(arguments, TelemetryArguments):
        providers = (item for rule in arguments.tracing or () for item in (rule.provider, rule.default_provider))
        return any(item is not None and item.type != ZIPKIN for item in providers)
    return isinstance(arguments, own.Tracing) and bool(arguments.open_telemetry)


def _without_name(extension: Extension) -> Extension:
    settings = {key: value for key, value in json.loads(extension.arguments).items() if key != "ServiceName"}
    return msgspec.structs.replace(extension, arguments=json.dumps(settings, sort_keys=True))


def apply_extensions(message: Message, part: Part, extensions: Sequence[Extension]) -> None:
    """Apply extensions to the message of a part.

    One that cannot be applied is left out; if it is required, CustomError is raised, as the part must not be used
    without it.
    """
    for extension in extensions:
        try:
            arguments = decode_ignoring_unknown(KINDS[extension.name], json.loads(extension.arguments))
            effect = _EFFECTS[type(arguments)]
            if extension.parts and isinstance(part, Listener):
                _apply_to_chains(message, part, effect, arguments, extension)
            elif not extension.parts or part.name in extension.parts:
                effect(message, part, arguments, extension)
        except (WeakError, json_format.ParseError, TypeError, ValueError, AttributeError) as error:
            reason = f"the extension {extension.name} cannot be applied: {error}"
            if extension.required:
                raise CustomError(reason) from None
            log.warning("%s: %s", part.name, reason)


def add_caller_metadata(
    message: Message, listener: Listener, settings: Telemetry, extensions: Sequence[Extension]
) -> None:
    """Store the caller's identity in the metadata of requests, if an extension, a log or a span may read it."""
    log = settings.access_log or AccessLog()
    formats = settings.tracing + log.json_format + log.text_format
    has_reader = any(KINDS[item.name] in (AccessLogging, ExtAuthz, Lua, Wasm) for item in extensions)
    if _direction(listener) != "inbound" or not (has_reader or ext_authz.CALLER_METADATA in formats):
        return
    rules = [
        {
            "header": "x-forwarded-client-cert",
            "on_header_present": {
                "metadata_namespace": ext_authz.CALLER_METADATA,
                "key": key,
                "type": "STRING",
                "regex_value_rewrite": {"pattern": {"regex": CALLER_PATTERN}, "substitution": rf"\{number}"},
            },
        }
        for number, key in enumerate(CALLER_PARTS, 1)
    ]
    config = header_to_metadata_pb2.Config(request_rules=rules)
    add_http_filter(message, named_config("envoy.filters.http.header_to_metadata", config), position_before(ROUTER))


def apply_combined(
    message: Message, part: Listener, settings: Telemetry, extensions: Sequence[Extension], release: Release
) -> None:
    """Apply the extensions in `COMBINED` to a listener. Raises ValueError if it must not be used."""
    if extensions and (direction := _reporting_direction(part)):
        plugins.add_plugins(message, direction, extensions, release)
        telemetry.add_telemetry(message, direction, extensions, not settings.hides_environment, release)
        metrics = tuple(extension for extension in extensions if extension.name == ISTIO_METRICS)
        if metrics and settings.workload is not None:
            istio_metrics.add_metrics(message, direction, settings.workload, metrics)
    identity = next((extension for extension in extensions if extension.name == LINKERD_IDENTITY), None)
    if identity is not None and part.direction == "inbound":  # Also at exposed paths.
        arguments = decode_ignoring_unknown(own.LinkerdIdentity, json.loads(identity.arguments))
        linkerd_identity.add_identity_header(message, arguments)


def _reporting_direction(listener: Listener) -> str:
    """Like `_direction`, but a terminating gateway reports as a caller, as the other gateways do."""
    if naming.is_detection(listener.name):
        return listener.direction
    is_terminating = listener.direction == "inbound" and not naming.is_exposed_routes(listener.name)
    return _direction(listener) or ("outbound" if is_terminating else "")


def _apply_to_chains(
    message: Message, listener: Listener, effect: Effect, arguments: Any, extension: Extension
) -> None:
    """Apply an extension only to the chains of a listener that lead to its `parts`."""
    if listener.custom:
        return
    chosen = [number for number, chain in enumerate(listener.chains) if _destination(chain) in extension.parts]
    if chosen:
        excerpt = type(message)(filter_chains=[message.filter_chains[number] for number in chosen])
        chains = tuple(listener.chains[number] for number in chosen)
        effect(excerpt, msgspec.structs.replace(listener, chains=chains), arguments, extension)
        for number, changed in zip(chosen, excerpt.filter_chains, strict=True):
            message.filter_chains[number].CopyFrom(changed)


def _destination(chain: FilterChain) -> str:
    """Return the route table or the first cluster of a chain."""
    proxy = chain.proxy
    if isinstance(proxy, TcpProxy):
        return proxy.clusters[0].cluster if proxy.clusters else ""
    return proxy.routes if isinstance(proxy, HttpProxy) else proxy.cluster


def endpoint_extensions(extensions: Sequence[Extension]) -> tuple[Extension, ...]:
    """Return the extensions that may change endpoints."""
    return tuple(
        extension
        for extension in extensions
        if f'"{ASSIGNMENT}"' in extension.arguments and extension.name not in COMBINED
    )


def extension_clusters(extensions: Sequence[Extension]) -> Iterator[Cluster]:
    """Yield the clusters that extensions need besides those of the proxy."""
    yield from dict.fromkeys((*plugins.plugin_clusters(extensions), *telemetry.collector_clusters(extensions)))
    for extension in extensions:
        if extension.name == "builtin/ext-authz":
            arguments = decode_ignoring_unknown(ExtAuthz, json.loads(extension.arguments))
            if arguments.target.uri and not extension.cluster:
                yield ext_authz.authorizer_cluster(arguments)
        elif extension.name == "builtin/otel-access-logging":
            logging_arguments = decode_ignoring_unknown(AccessLogging, json.loads(extension.arguments))
            if logging_arguments.target.uri:
                yield otel_access_log.collector_cluster(logging_arguments)


def _direction(part: Part) -> str:
    """Return whether a part is for inbound calls, for outbound calls, or neither ("")."""
    if isinstance(part, Assignment):
        part = part.cluster
    if isinstance(part, Listener):
        return part.direction if part.name.startswith(PUBLIC_LISTENER) or part.direction == "outbound" else ""
    if isinstance(part, RouteTable):
        if naming.is_exposed_routes(part.name) or naming.is_detection(part.name):
            return ""
        return "inbound" if naming.is_public_routes(part.name) else "outbound"
    is_outbound = part.tls is not None or part.name == naming.PASSTHROUGH_CLUSTER
    return "outbound" if is_outbound else "inbound" if part.name.startswith(LOCAL_CLUSTER) else ""


def _called_service(part: Part) -> str:
    """Return the label of the called service of an outbound part."""
    if isinstance(part, Assignment):
        part = part.cluster
    if isinstance(part, Listener):
        return part.upstream
    return naming.upstream_in_label(part.name) if isinstance(part, RouteTable) else part.service_label


# Lua


def _apply_lua(message: Message, part: Part, arguments: Lua, extension: Extension) -> None:
    if not isinstance(part, Listener) or _direction(part) != arguments.listener:
        return
    script = lua_pb2.Lua(default_source_code={"inline_string": arguments.script})
    add_http_filter(message, named_config("envoy.filters.http.lua", script), position_before(ROUTER))


# WebAssembly


def _apply_wasm(message: Message, part: Part, arguments: Wasm, extension: Extension) -> None:
    if not isinstance(part, Listener) or _direction(part) != arguments.listener_type:
        return
    plugin = _plugin(arguments, extension.cluster)
    if arguments.protocol == "http":
        filter_ = named_config("envoy.filters.http.wasm", http_wasm_pb2.Wasm(config=plugin))
        add_http_filter(message, filter_, position_before(ROUTER))
    else:
        filter_ = named_config("envoy.filters.network.wasm", network_wasm_pb2.Wasm(config=plugin))
        add_network_filter(message, filter_, position_before(TCP_PROXY))


def _plugin(arguments: Wasm, cluster: str) -> Message:
    plugin = arguments.plugin_config
    vm, environment = plugin.vm_config, plugin.vm_config.environment_variables
    code: dict[str, Any]
    if vm.code.local is not None and vm.code.local.filename:
        code = {"local": {"filename": vm.code.local.filename}}
    else:
        code = {"remote": _remote_code(vm.code.remote or WasmRemote(), cluster)}
    message = wasm_pb2.PluginConfig(
        name=plugin.name,
        root_id=plugin.root_id,
        vm_config={
            "vm_id": vm.vm_id,
            "runtime": f"envoy.wasm.runtime.{vm.runtime or 'v8'}",
            "code": code,
            "environment_variables": {
                "host_env_keys": environment.host_env_keys or (),
                "key_values": environment.key_values or {},
            },
        },
    )
    if vm.configuration:
        message.vm_config.configuration.CopyFrom(pack(wrappers_pb2.StringValue(value=vm.configuration)))
    if plugin.configuration:
        message.configuration.CopyFrom(pack(wrappers_pb2.StringValue(value=plugin.configuration)))
    for capability in plugin.capability_restriction_configuration.allowed_capabilities or {}:
        message.capability_restriction_config.allowed_capabilities[capability].SetInParent()
    return message


def _remote_code(remote: WasmRemote, cluster: str) -> dict[str, Any]:
    if not cluster:
        raise ValueError(f'"{remote.http_uri.service.name}" is not among the upstreams of the proxy')
    timeout = duration((max(remote.http_uri.decode_timeout(), 0) or SECOND) / SECOND)
    code: dict[str, Any] = {
        "http_uri": {"uri": remote.http_uri.uri, "cluster": cluster, "timeout": timeout},
        "sha256": remote.sha256,
    }
    retry = remote.retry_policy
    if retry.num_retries > 0 or retry.back_off != BackOff():
        code["retry_policy"] = retry_policy(RetryPolicy(max(retry.num_retries, 1), retry.back_off))
    return code


# AWS Lambda


def _apply_lambda(message: Message, part: Part, arguments: Lambda, extension: Extension) -> None:
    is_for_part = _direction(part) == "outbound" and _called_service(part) == extension.upstream
    if not is_for_part and not extension.parts:  # Those of a terminating gateway.
        return
    if isinstance(part, Listener):
        modes = aws_lambda_pb2.Config.InvocationMode
        config = aws_lambda_pb2.Config(
            arn=arguments.arn,
            payload_passthrough=arguments.payload_passthrough,
            invocation_mode=modes.ASYNCHRONOUS if arguments.invocation_mode == "asynchronous" else modes.SYNCHRONOUS,
        )
        add_http_filter(message, named_config("envoy.filters.http.aws_lambda", config), position_before(ROUTER))
        # With a port in the host, AWS rejects the signature.
        change_http_managers(message, lambda manager: setattr(manager, "strip_any_host_port", True))
    elif isinstance(part, RouteTable):
        for route in (route for host in message.virtual_hosts for route in host.routes if route.HasField("route")):
            route.route.ClearField("auto_host_rewrite")  # The host is signed before it would change.
    elif isinstance(part, Cluster):
        region = [*arguments.arn.split(":"), "", "", "", ""][3]
        host = Endpoint(f"lambda.{region}.amazonaws.com", 443)
        socket = named_config("tls", tls_pb2.UpstreamTlsContext(sni="*.amazonaws.com"))
        message.ClearField("eds_cluster_config")
        message.type = message.LOGICAL_DNS
        message.dns_lookup_family = message.V4_PREFERRED
        message.load_assignment.CopyFrom(assignment_message(part.name, (host,)))
        message.transport_socket.CopyFrom(type(message.transport_socket)(**socket))
        message.metadata.filter_metadata["com.amazonaws.lambda"]["egress_gateway"] = True


# Single fields

_RESOURCE_TYPES = {Assignment: ASSIGNMENT, Cluster: "cluster", Listener: "listener", RouteTable: "route"}


def _apply_override(message: Message, part: Part, arguments: PropertyOverride, extension: Extension) -> None:
    for patch in arguments.patches or ():
        resource_filter = patch.resource_filter
        if resource_filter.resource_type != _RESOURCE_TYPES[
            type(part)
        ] or resource_filter.traffic_direction != _direction(part):
            continue
        context = extension.namespace
        names = [
            naming.service_label(service.name, "" if context is None else resolve(service.namespace, context))
            for service in resource_filter.services or ()
        ]
        if not names or (_called_service(part) or None) in names:  # A part without a service matches no name.
            apply_patch(patch, message)


def _apply_ext_authz(message: Message, part: Part, arguments: ExtAuthz, extension: Extension) -> None:
    if isinstance(part, Listener) and _direction(part) == arguments.direction:
        ext_authz.add_filters(message, arguments, extension.cluster)


def _apply_access_logging(message: Message, part: Part, arguments: AccessLogging, extension: Extension) -> None:
    if isinstance(part, Listener) and _direction(part) == arguments.direction:
        otel_access_log.add_access_log(message, arguments, extension.cluster)


def _apply_cors(message: Message, part: Part, arguments: own.Cors, extension: Extension) -> None:
    if isinstance(part, Listener) and _direction(part) == "inbound":
        add_cors_filter(message)
    elif isinstance(part, RouteTable) and _direction(part) == "inbound":
        set_cors_policy(message, arguments)


def _inbound_effect(change: Callable[[Message, Any], None]) -> Effect:
    """Return an effect on the listener for calls to the proxy's own service."""

    def effect(message: Message, part: Part, arguments: Arguments, extension: Extension) -> None:
        if isinstance(part, Listener) and _direction(part) == "inbound":
            change(message, arguments)

    return effect


_EFFECTS: dict[type[Arguments], Effect] = {
    Lua: _apply_lua,
    Wasm: _apply_wasm,
    Lambda: _apply_lambda,
    PropertyOverride: _apply_override,
    ExtAuthz: _apply_ext_authz,
    AccessLogging: _apply_access_logging,
    own.Fault: _inbound_effect(add_fault),
    own.RateLimit: _inbound_effect(add_rate_limit),
    own.Cors: _apply_cors,
}
