"""Normalizes requests before rules match their paths."""

from envoy.config.core.v3 import protocol_pb2
from envoy.config.route.v3 import route_components_pb2

from mesh.envoy.messages import Message
from mesh.requests import Normalization

_DOT_SEGMENT = r"/(?:\.|%2e){1,2}(?:/|$)"
_ESCAPED_UNRESERVED = "%(?:2[de]|3[0-9]|[46][1-9a-f]|[57][0-9a]|5f|7e)"
_KEEP_ESCAPED_SLASH_ACTIONS = ("", "IMPLEMENTATION_SPECIFIC_DEFAULT", "KEEP_UNCHANGED")
"""The actions that leave escaped slashes in a path."""


def set_normalization(manager: Message, normalization: Normalization) -> None:
    """Make a connection manager normalize requests; a custom one keeps its stricter settings."""
    if normalization.paths:
        manager.normalize_path.value = True
    manager.merge_slashes |= normalization.merge_slashes
    actions = manager.PathWithEscapedSlashesAction
    if (
        normalization.escaped_slashes
        and actions.Name(manager.path_with_escaped_slashes_action) in _KEEP_ESCAPED_SLASH_ACTIONS
    ):
        manager.path_with_escaped_slashes_action = actions.Value(normalization.escaped_slashes)
    options = manager.common_http_protocol_options
    if normalization.underscores and not options.headers_with_underscores_action:
        actions = protocol_pb2.HttpProtocolOptions.HeadersWithUnderscoresAction
        options.headers_with_underscores_action = actions.Value(normalization.underscores)


def refuse_unnormalized(table: Message, normalization: Normalization) -> None:
    """Make a route table reject the paths that a normalization would have changed.

    Its rules apply at once to connections that were accepted before their listener normalized anything.
    """
    patterns = [_DOT_SEGMENT, _ESCAPED_UNRESERVED, r"\\"] if normalization.paths else []
    patterns += ["//"] if normalization.merge_slashes else []
    patterns += ["%2f", "%5c"] if normalization.escaped_slashes not in _KEEP_ESCAPED_SLASH_ACTIONS else []
    if not patterns:
        return
    match = {"safe_regex": {"regex": f"(?i).*(?:{'|'.join(patterns)}).*"}}
    for host in table.virtual_hosts:
        host.routes.insert(0, route_components_pb2.Route(match=match, direct_response={"status": 400}))
