"""Custom Envoy configuration in JSON, which replaces lictor's."""

import importlib
import json
import pkgutil
from functools import cache
from typing import Any

from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.listener.v3 import listener_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2 as http_rbac_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2 as network_rbac_pb2
from google.protobuf import any_pb2, descriptor_pool, json_format
from xds.type.v3 import typed_struct_pb2

from mesh.envoy.http.jwt import jwt_filter
from mesh.envoy.http.normalization import set_normalization
from mesh.envoy.messages import Message, named_config, pack
from mesh.envoy.policies.access import access_rules
from mesh.envoy.policies.handshake import admitted_identities
from mesh.envoy.tls import client_socket, server_socket
from mesh.policies.authorization import Authorization
from mesh.requests import Normalization
from mesh.snapshot.parts import Cluster, Listener, TcpProxy

_TYPES = "type.googleapis.com/"
_EXTENSION_TYPES = f"{_TYPES}envoy.extensions."
_TYPED_STRUCT = _TYPES + typed_struct_pb2.TypedStruct.DESCRIPTOR.full_name
_HTTP = http_connection_manager_pb2.HttpConnectionManager


class CustomError(ValueError):
    """Invalid custom configuration; the message is the reason."""


def parse_message(text: str, kind: type[Any], allows_unknown_extensions: bool = False) -> Message:
    """Parse a message from its JSON, which may be wrapped with its type. Raises CustomError."""
    try:
        document = json.loads(text)
        if not isinstance(document, dict):
            raise CustomError(f"expected an object, not {type(document).__name__}")
        _load_types(document)
        if allows_unknown_extensions:
            document = {key: _wrap_unknown_extensions(value) for key, value in document.items()}
        if "@type" not in document:
            return json_format.ParseDict(document, kind())
        wrapped = json_format.ParseDict(document, any_pb2.Any())
        message = kind()
        if not wrapped.Unpack(message):
            raise CustomError(f"expected {kind.DESCRIPTOR.full_name}, not {wrapped.TypeName()}")
        return message
    except (json.JSONDecodeError, json_format.ParseError, RecursionError) as error:
        raise CustomError(str(error)) from None


def _load_types(node: object) -> None:
    """Load the modules of all types that a document names: protobuf needs them to parse it."""
    if isinstance(node, dict):
        kind = node.get("@type")
        if isinstance(kind, str) and kind.startswith(_TYPES):
            _load_package(kind.removeprefix(_TYPES).rpartition(".")[0])
        for value in node.values():
            _load_types(value)
    elif isinstance(node, list):
        for value in node:
            _load_types(value)


def _wrap_unknown_extensions(node: object) -> object:
    """Leave it to Envoy to parse the extensions without generated modules, such as those of its contrib builds."""
    if isinstance(node, list):
        return [_wrap_unknown_extensions(value) for value in node]
    if not isinstance(node, dict):
        return node
    if _is_unknown_extension(node.get("@type")):
        fields = {key: value for key, value in node.items() if key != "@type"}
        return {"@type": _TYPED_STRUCT, "type_url": node["@type"], "value": fields}
    return {key: _wrap_unknown_extensions(value) for key, value in node.items()}


def _is_unknown_extension(kind: object) -> bool:
    if not isinstance(kind, str) or not kind.startswith(_EXTENSION_TYPES):
        return False
    try:
        descriptor_pool.Default().FindMessageTypeByName(kind.removeprefix(_TYPES))
    except KeyError:
        return True
    return False


@cache
def _load_package(package: str) -> None:
    """Load the generated modules of a protobuf package, or those of the enclosing message for a nested type."""
    if package.partition(".")[0] not in ("envoy", "xds", "udpa") or not all(map(str.isidentifier, package.split("."))):
        return
    try:
        directory_module = importlib.import_module(package)
    except ImportError:
        _load_package(package.rpartition(".")[0])
        return
    for module in pkgutil.iter_modules(directory_module.__path__):
        if module.name.endswith("_pb2"):
            importlib.import_module(f"{package}.{module.name}")


def custom_cluster(cluster: Cluster) -> Message:
    """Translate a custom cluster, with our name and the mesh's TLS. Raises CustomError."""
    message = parse_message(cluster.custom, cluster_pb2.Cluster)
    message.name = cluster.name
    if cluster.tls is not None:
        message.transport_socket.CopyFrom(type(message.transport_socket)(**client_socket(cluster.tls)))
    return message


def custom_listener(listener: Listener) -> Message:
    """Translate a custom listener. One for calls from the mesh gets its TLS and intentions. Raises CustomError."""
    default_chain = listener.chains[0]
    message = parse_message(listener.custom, listener_pb2.Listener, allows_unknown_extensions=True)
    if default_chain.tls is None:
        return message
    authorization = custom_authorization(listener)
    fallback = [message.default_filter_chain] if message.HasField("default_filter_chain") else []
    for chain in (*message.filter_chains, *fallback):
        has_manager = any(filter_.typed_config.Is(_HTTP.DESCRIPTOR) for filter_ in chain.filters)
        reads_http = has_manager and not listener.authorizes_connections
        callers = admitted_identities(authorization) if authorization is not None and not reads_http else ()
        chain.transport_socket.CopyFrom(type(chain.transport_socket)(**server_socket(default_chain.tls, callers)))
        if authorization is not None:
            _insert_authorization(chain, authorization, reads_http, listener.normalization)
    return message


def custom_authorization(listener: Listener) -> Authorization | None:
    """Return the intentions that a custom listener enforces itself, as it has no route table of ours."""
    proxy = listener.chains[0].proxy if listener.custom and listener.chains else None
    return proxy.authorization if isinstance(proxy, TcpProxy) else None


def _insert_authorization(
    chain: Message, authorization: Authorization, reads_http: bool, normalization: Normalization
) -> None:
    """Insert the intentions before all other filters."""
    rules = access_rules(authorization, http=reads_http)
    if not reads_http:
        first = network_rbac_pb2.RBAC(rules=rules, stat_prefix="connect_authz")
        remaining = list(chain.filters)
        del chain.filters[:]
        chain.filters.add(**named_config("envoy.filters.network.rbac", first))
        chain.filters.extend(remaining)
        return
    for filter_ in chain.filters:
        manager = _HTTP()
        if filter_.typed_config.Unpack(manager):
            filters = list(manager.http_filters)
            del manager.http_filters[:]
            set_normalization(manager, normalization)
            if authorization.providers:
                manager.http_filters.add(**jwt_filter())
            manager.http_filters.add(**named_config("envoy.filters.http.rbac", http_rbac_pb2.RBAC(rules=rules)))
            manager.http_filters.extend(filters)
            filter_.typed_config.CopyFrom(pack(manager))
