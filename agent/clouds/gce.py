"""Finds Google Compute Engine instances by network tag."""

from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote, urlencode

from http_client.clouds.api_requests import request_json
from http_client.clouds.errors import CloudError
from http_client.clouds.google_account import find_project, request_token
from model.go.regexp import RegexpError, compile_regexp

API = "https://compute.googleapis.com/compute/v1/"
"""The environment variable CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE overrides it, as for gcloud."""
COMPUTE_SCOPE = "https://www.googleapis.com/auth/compute.readonly"
FIELDS = "nextPageToken,items/*/instances(tags/items,networkInterfaces/networkIP)"
"""The requested fields: the metadata of one instance can be half a megabyte."""
MAX_PAGES = 100


def find(settings: Mapping[str, str], env: Mapping[str, str]) -> list[str]:
    """Return the private addresses of running instances. Raises CloudError."""
    tag = settings.get("tag_value")
    if not tag:
        raise CloudError("tag_value is required")
    try:
        zones = compile_regexp(f"^(?:{settings.get('zone_pattern') or '.*'})$")
    except RegexpError as error:
        raise CloudError(f"zone_pattern: {error}") from None
    project = settings.get("project_name") or find_project(env)
    headers = {"Authorization": f"Bearer {request_token(COMPUTE_SCOPE, env, settings.get('credentials_file', ''))}"}
    api = (env.get("CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE") or API).rstrip("/")
    addresses = []
    for zone, instance in _list_instances(f"{api}/projects/{quote(project, safe='')}/aggregated/instances", headers):
        if tag in ((instance.get("tags") or {}).get("items") or ()) and zones.matches(zone.removeprefix("zones/")):
            interfaces = instance.get("networkInterfaces") or [{}]
            addresses.append(str(interfaces[0].get("networkIP") or ""))
    return [address for address in addresses if address]


def _list_instances(url: str, headers: Mapping[str, str]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Return all running instances of a project, each with its zone."""
    query = {"filter": "status=RUNNING", "fields": FIELDS, "returnPartialSuccess": "true"}
    for _ in range(MAX_PAGES):
        response = request_json(f"{url}?{urlencode(query)}", headers)
        for zone, group in (response.get("items") or {}).items():
            yield from ((zone, instance) for instance in group.get("instances") or ())
        if not response.get("nextPageToken"):
            return
        query["pageToken"] = str(response["nextPageToken"])
