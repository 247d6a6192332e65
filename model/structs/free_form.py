"""Compares the values of any type in a `Config` or in `Arguments`, where `==` takes 0 for false and 1 for true."""

from typing import Any

from model.structs.catalog import ConnectProxyConfig, NodeService
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry


def has_same_booleans(first: object, second: object) -> bool:
    """Return whether two services or entries that are otherwise equal have their booleans in the same places."""
    return all(map(_is_same_type, _list_free_forms(first), _list_free_forms(second)))


def _list_free_forms(row: object) -> list[dict[str, Any] | None]:
    if isinstance(row, NodeService):
        return _list_free_forms(row.proxy) + [upstream.config for upstream in row.proxy.upstreams or ()]
    if not isinstance(row, ConnectProxyConfig | ProxyConfigEntry | ServiceConfigEntry):
        return []
    arguments = [extension.arguments for extension in row.envoy_extensions or ()]
    return arguments if isinstance(row, ServiceConfigEntry) else [row.config, *arguments]


def _is_same_type(first: Any, second: Any) -> bool:
    if isinstance(first, dict):
        return all(_is_same_type(value, second[key]) for key, value in first.items())
    if isinstance(first, list | tuple):
        return all(map(_is_same_type, first, second))
    return isinstance(first, bool) == isinstance(second, bool)
