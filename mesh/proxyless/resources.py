"""The result of a translation, and the messages that servers and targets have in common."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from envoy.extensions.filters.http.router.v3 import router_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2

from mesh.envoy.messages import Message, named_config
from mesh.proxyless.bootstrap import provider_name
from model.go.regexp import compile_regexp

TLS_SOCKET = "envoy.transport_sockets.tls"
ResourceKey = tuple[str, str]
"""A type URL and a name."""


class ListenerResources(NamedTuple):
    """A listener and all that it leads to, encoded, and what they lack of their snapshot.

    A client that rejects a resource gets its fallback. So does one that has none yet, where there is only a fallback.
    """

    resources: Mapping[ResourceKey, bytes]
    fallbacks: Mapping[ResourceKey, bytes]
    problems: tuple[str, ...]


def encode(message: Message) -> bytes:
    """Equal messages have equal encodings."""
    return bytes(message.SerializeToString(deterministic=True))


def connection_manager(*filters: dict[str, Any], **routes: Any) -> Message:
    """Return the handler of requests; its filters end with the router."""
    router = named_config("envoy.filters.http.router", router_pb2.Router())
    return http_connection_manager_pb2.HttpConnectionManager(http_filters=[*filters, router], **routes)


def tls_context(peer: str = "", identities: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return the settings for mutual TLS with the roots of a peer or our own; a server must have one of some names."""
    return {  # One provider for both: Java's library can miss renewals with two.
        "tls_certificate_provider_instance": {"instance_name": provider_name(peer)},
        "validation_context": {
            "ca_certificate_provider_instance": {"instance_name": provider_name(peer)},
            "match_subject_alt_names": [{"exact": identity} for identity in identities],
        },
    }


def group_expressions(matcher: Mapping[str, Any]) -> dict[str, Any]:
    """Return a matcher with each expression in a group: Node's library anchors `a|b` as `^a|b$`."""
    return {
        key: f"(?:{value})" if key == "regex" else group_expressions(value) if isinstance(value, dict) else value
        for key, value in matcher.items()
    }


def matches_absent(header: Mapping[str, Any]) -> bool:
    """Return whether Envoy's inverted matcher of a value holds without the header, for which it takes an empty one."""
    regex = header["string_match"].get("safe_regex", {}).get("regex")
    return not (regex and compile_regexp(f"^(?:{regex})$").matches(""))


def is_hidden_header(name: str) -> bool:
    """Return whether a header, in lower case, is one that gRPC's libraries do not all match as it was sent."""
    return name.startswith((":", "grpc-")) or name.endswith("-bin") or name in ("content-type", "te", "host")
