"""`provider=…` in `retry_join`: queries a cloud for the machines to join, as go-discover does for Consul.

The settings are pairs `key=value` separated by spaces; a value with a space or `=` must be quoted.
"""

import importlib
import logging
import os
import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from http_client.clouds.errors import CloudError

log = logging.getLogger("lictor.agent")


class Provider(NamedTuple):
    """A cloud: the module whose `find(settings, environment)` queries it, and its valid settings."""

    module: str
    settings: frozenset[str]


PROVIDERS = {
    "aws": Provider(
        "aws",
        frozenset(
            (
                *("region", "tag_key", "tag_value", "addr_type", "access_key_id", "secret_access_key"),
                *("session_token", "service", "ecs_cluster", "ecs_family", "endpoint"),
            )
        ),
    ),
    "azure": Provider(
        "azure",
        frozenset(
            (
                *("tenant_id", "client_id", "subscription_id", "secret_access_key", "environment"),
                *("tag_name", "tag_value", "resource_group", "vm_scale_set"),
            )
        ),
    ),
    "gce": Provider("gce", frozenset(("project_name", "tag_value", "zone_pattern", "credentials_file"))),
    "k8s": Provider(
        "kubernetes", frozenset(("kubeconfig", "namespace", "label_selector", "field_selector", "host_network"))
    ),
}
_PAIR = re.compile(
    r"""\s*(?P<key>[^\s="']+)\s*=\s*(?:"(?P<double>(?:[^"\\]|\\.)*)"|'(?P<single>[^']*)'|(?P<plain>[^\s="'][^\s=]*))(?=\s|$)"""
)


def is_provider_query(text: str) -> bool:
    """Return whether an entry of `retry_join` is a query to a cloud provider."""
    return re.search(r"(^|\s)provider\s*=", text) is not None


def parse_query(text: str) -> dict[str, str]:
    """Parse the settings of a query. Raises CloudError naming the invalid part."""
    settings: dict[str, str] = {}
    position = 0
    while position < len(text.rstrip()):
        pair = _PAIR.match(text, position)
        if pair is None:
            excerpt = text[position:].strip().partition("=")[0][:40]  # The value may be a secret.
            raise CloudError(f'cannot read {excerpt!r}: it must be key=value or key="a value"')
        if pair["key"] in settings:
            raise CloudError(f"{pair['key']}: duplicate key")
        double = re.sub(r"\\(.)", r"\1", pair["double"]) if pair["double"] is not None else None
        settings[pair["key"]] = next(value for value in (double, pair["single"], pair["plain"]) if value is not None)
        position = pair.end()
    provider = PROVIDERS.get(settings.get("provider", ""))
    if provider is None:
        raise CloudError(
            f"unknown provider {settings.get('provider', '')!r}: valid providers are {', '.join(PROVIDERS)}"
        )
    return settings


def find_addresses(text: str, environment: Mapping[str, str] | None = None) -> list[str]:
    """Return the addresses of the selected machines, some with a port. Blocking. Raises CloudError."""
    settings = parse_query(text)
    if unknown := sorted(settings.keys() - PROVIDERS[settings["provider"]].settings - {"provider"}):
        log.warning(
            "ignoring unknown settings of retry_join: provider=%s settings=%s", settings["provider"], ", ".join(unknown)
        )
    module = importlib.import_module(f"agent.clouds.{PROVIDERS[settings['provider']].module}")
    find: Callable[[Mapping[str, str], Mapping[str, str]], list[str]] = module.find
    return list(dict.fromkeys(find(settings, os.environ if environment is None else environment)))
