"""The filters that carry a dialed port in the server name; see `mesh.services.pod_addresses`."""

from typing import Any

from envoy.extensions.filters.network.set_filter_state.v3 import set_filter_state_pb2

from mesh.envoy.messages import named_config

FILTER = "lictor.dialed_port"
_DESTINATION = "envoy.network.transport_socket.original_dst_address"
PORT_PATTERN = "[1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]"
"""Matches each port in one spelling only: with another, such as `080`, a caller would get past the port's own chain."""


def sending_filter() -> dict[str, Any]:
    """Return the caller's filter."""
    return _set_state("envoy.network.upstream_server_name", "%DOWNSTREAM_LOCAL_PORT%")


def receiving_filter(address: str, passes_listener: bool) -> dict[str, Any]:
    """Return the filter that leads a connection to the requested port at an IP address.

    `passes_listener`: whether the connection passes an internal listener on its way.
    """
    host = f"[{address}]" if ":" in address else address
    return _set_state(_DESTINATION, f"{host}:%REQUESTED_SERVER_NAME%", passes_listener)


def dialed_address_filter() -> dict[str, Any]:
    """Return the filter that leads a connection through an internal listener to the address that was dialed."""
    return _set_state(_DESTINATION, "%DOWNSTREAM_LOCAL_ADDRESS%", is_shared=True)


def _set_state(key: str, text: str, is_shared: bool = False) -> dict[str, Any]:
    value: dict[str, Any] = {"object_key": key, "format_string": {"text_format_source": {"inline_string": text}}}
    if is_shared:
        value["shared_with_upstream"] = "ONCE"
    return named_config(FILTER, set_filter_state_pb2.Config(on_new_connection=[value]))
