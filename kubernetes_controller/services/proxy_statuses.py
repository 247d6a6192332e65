"""Reads whether proxies are up to date, from servers that can tell."""

from typing import Any

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from http_client.api.proxy_statuses import PATH


async def fetch_statuses(cluster: AsyncApiClient, params: dict[str, Any]) -> dict[str, Any]:
    """Return the list of proxies; an empty one if the servers are older than lictor 0.9. Raises ApiError."""
    try:
        listing = await cluster.get(PATH, **params)
    except ApiError as error:
        if error.status != 501:
            raise
        listing = None
    return listing or {"Proxies": [], "Index": 0}
