"""The extension ext-authz: filters that call an external authorization service."""

from collections.abc import Iterable
from typing import Any

from envoy.extensions.filters.http.ext_authz.v3 import ext_authz_pb2 as http_pb2
from envoy.extensions.filters.network.ext_authz.v3 import ext_authz_pb2 as network_pb2

from mesh.envoy.extensions.external_services import (
    call_timeout,
    choose_cluster,
    grpc_service,
    header_values,
    local_cluster,
)
from mesh.envoy.extensions.filters import (
    TCP_PROXY,
    add_http_filter,
    add_network_filter,
    change_http_managers,
    position_at,
    position_before,
)
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.messages import Message, named_config
from mesh.extensions.authorization import ExtAuthz, ExtAuthzConfig, HttpService, Pattern, Target
from mesh.snapshot.parts import AppProtocol, Cluster

CALLER_METADATA = "consul"
"""The namespace of the dynamic metadata with the parts of a caller's identity."""


def authorizer_cluster(arguments: ExtAuthz) -> Cluster:
    """Return the cluster of an authorization service on the proxy's host."""
    protocol: AppProtocol = "grpc" if arguments.config.grpc_service is not None else "http"
    return local_cluster(arguments.local_cluster, arguments.target, protocol)


def add_filters(listener: Message, arguments: ExtAuthz, cluster: str) -> None:
    """Add the filters to a listener; `cluster` is that of the authorization service, if it is in the mesh."""
    cluster = choose_cluster(arguments.target, cluster, arguments.local_cluster)
    config = arguments.config
    options = arguments.insert_options
    position = position_at(options.location or "Last", options.filter_name)
    message = http_filter(config, cluster)
    message.metadata_context_namespaces.append(CALLER_METADATA)
    has_requests = add_http_filter(listener, named_config("envoy.filters.http.ext_authz", message), position)
    if not options.location and _may_change_requests(config):
        change_http_managers(listener, _repeat_access_control)
    if config.grpc_service is not None:
        filter_ = named_config("envoy.filters.network.ext_authz", network_filter(config, cluster))
        add_network_filter(listener, filter_, position if options.location else position_before(TCP_PROXY))
    elif not has_requests and arguments.direction == "inbound":
        raise ValueError("an HttpService cannot authorize TCP connections")


def _may_change_requests(config: ExtAuthzConfig) -> bool:
    if config.http_service is None:
        return True
    response = config.http_service.authorization_response
    return bool(response.allowed_upstream_headers or response.allowed_upstream_headers_to_append)


def _repeat_access_control(manager: Message) -> None:
    """Check requests again before the router: intentions may rely on a header that the service overwrites."""
    if access_control := next((item for item in manager.http_filters if item.name == RBAC), None):
        manager.http_filters.insert(len(manager.http_filters) - 1, access_control)


def network_filter(config: ExtAuthzConfig, cluster: str) -> Message:
    """Return the filter for connections, which needs a service with gRPC."""
    assert config.grpc_service is not None
    return network_pb2.ExtAuthz(
        stat_prefix=config.stat_prefix or "response",
        grpc_service=grpc_service(config.grpc_service, cluster),
        transport_api_version="V3",
        include_peer_certificate=config.include_peer_certificate,
    )


def http_filter(config: ExtAuthzConfig, cluster: str) -> Message:
    """Return the filter for requests."""
    message = http_pb2.ExtAuthz(
        transport_api_version="V3",
        stat_prefix=config.stat_prefix or "response",
        clear_route_cache=config.clear_route_cache,
        include_peer_certificate=config.include_peer_certificate,
        metadata_context_namespaces=config.metadata_context_namespaces,
        bootstrap_metadata_labels_key=config.bootstrap_metadata_labels_key,
    )
    if config.status_on_error:
        message.status_on_error.code = config.status_on_error
    body = config.with_request_body
    if body is not None and body.max_request_bytes:  # Envoy rejects a limit of 0.
        message.with_request_body.max_request_bytes = body.max_request_bytes
        message.with_request_body.allow_partial_message = body.allow_partial_message
        message.with_request_body.pack_as_bytes = body.pack_as_bytes
    if config.http_service is not None:
        service = config.http_service
        message.http_service.CopyFrom(_http_service(service, cluster))
        patterns = _patterns(service.authorization_request.allowed_headers)
        if patterns:
            message.allowed_headers.patterns.extend(type(message.allowed_headers)(patterns=patterns).patterns)
    elif config.grpc_service is not None:
        message.grpc_service.CopyFrom(type(message.grpc_service)(**grpc_service(config.grpc_service, cluster)))
    return message


def _http_service(service: HttpService, cluster: str) -> Message:
    target = service.target or Target()
    response = service.authorization_response
    matchers = {
        "allowed_upstream_headers": response.allowed_upstream_headers,
        "allowed_upstream_headers_to_append": response.allowed_upstream_headers_to_append,
        "allowed_client_headers": response.allowed_client_headers,
        "allowed_client_headers_on_success": response.allowed_client_headers_on_success,
        "dynamic_metadata_from_headers": response.dynamic_metadata_from_headers,
    }
    return http_pb2.HttpService(
        server_uri={
            "uri": target.uri or f"http://{target.service.name}",
            "cluster": cluster,
            "timeout": call_timeout(target),
        },
        path_prefix=service.path_prefix,
        authorization_request={"headers_to_add": header_values(service.authorization_request.headers_to_add)},
        authorization_response={
            name: {"patterns": _patterns(matcher)} for name, matcher in matchers.items() if matcher
        },
    )


def _patterns(patterns: Iterable[Pattern] | None) -> list[dict[str, Any]]:
    result = []
    for item in patterns or ():
        texts = {"contains": item.contains, "exact": item.exact, "prefix": item.prefix, "suffix": item.suffix}
        pattern: dict[str, Any] = {kind: text for kind, text in texts.items() if text}
        if item.safe_regex:
            pattern["safe_regex"] = {"regex": item.safe_regex}
        elif item.ignore_case:
            pattern["ignore_case"] = True
        result.append(pattern)
    return result
