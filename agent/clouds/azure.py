"""Finds Azure network interfaces by tag, or those of a scale set."""

import logging
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote, urlsplit

from http_client.clouds.api_requests import request_json
from http_client.clouds.azure_account import request_token, select_cloud
from http_client.clouds.errors import CloudError

log = logging.getLogger("lictor.agent")

MAX_PAGES = 100


def find(settings: Mapping[str, str], env: Mapping[str, str]) -> list[str]:
    """Return the private addresses of network interfaces. Raises CloudError."""
    subscription = settings.get("subscription_id") or env.get("ARM_SUBSCRIPTION_ID") or env.get("AZURE_SUBSCRIPTION_ID")
    if not subscription:
        raise CloudError("subscription_id or ARM_SUBSCRIPTION_ID is required")
    tag, value = settings.get("tag_name"), settings.get("tag_value")
    group, scale_set = settings.get("resource_group"), settings.get("vm_scale_set")
    if bool(tag and value) == bool(group and scale_set):
        raise CloudError("either tag_name and tag_value or resource_group and vm_scale_set are required")
    cloud = select_cloud(settings.get("environment", ""), env)
    url = f"{cloud.manager.rstrip('/')}/subscriptions/{quote(subscription, safe='')}"
    if scale_set:
        url += f"/resourceGroups/{quote(str(group), safe='')}/providers/Microsoft.Compute/virtualMachineScaleSets"
        url += f"/{quote(scale_set, safe='')}/networkInterfaces?api-version=2018-10-01"
    else:
        url += "/providers/Microsoft.Network/networkInterfaces?api-version=2018-10-01"
    headers = {"Authorization": f"Bearer {request_token(cloud, cloud.manager, settings, env)}"}
    return [
        address
        for interface in _list_interfaces(url, headers)
        if scale_set or (interface.get("tags") or {}).get(tag) == value
        for address in _extract_addresses(interface)
    ]


def _extract_addresses(interface: Mapping[str, Any]) -> Iterator[str]:
    for configuration in (interface.get("properties") or {}).get("ipConfigurations") or ():
        address = (configuration.get("properties") or {}).get("privateIPAddress")
        if isinstance(address, str) and address:
            yield address


def _list_interfaces(url: str, headers: Mapping[str, str]) -> Iterator[dict[str, Any]]:
    origin = _parse_origin(url)
    for _ in range(MAX_PAGES):
        response = request_json(url, headers)
        yield from (interface for interface in response.get("value") or () if isinstance(interface, dict))
        url = str(response.get("nextLink") or "")
        if not url:
            return
        if _parse_origin(url) != origin:
            log.warning(
                "Azure's list continues at another host, which is not sent the token: url=%s", url.partition("?")[0]
            )
            return


def _parse_origin(url: str) -> tuple[str, str | None, int]:
    """Return scheme, host and port of a URL. Raises CloudError."""
    try:
        parts = urlsplit(url)
        return parts.scheme, parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)
    except ValueError:
        raise CloudError("Azure's response names a next page that is not a URL") from None
