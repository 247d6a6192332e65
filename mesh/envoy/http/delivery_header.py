"""The header with which a proxy signals that a request did not reach the service, so that the caller may retry it.

Its value names the service. So if a program forwards another service's response, its own callers ignore the header,
even if the proxies around it do not remove it.
"""

from typing import Any
from urllib.parse import quote

HEADER = "x-lictor-undelivered"


def mark_undelivered(service: str) -> dict[str, Any]:
    """Return the mapper of local replies that adds the header if no connection to the service could be made."""
    header = {"key": HEADER, "value": _encode(service)}
    return {"filter": {"response_flag_filter": {"flags": ["UF"]}}, "headers_to_add": [{"header": header}]}


def match_undelivered(service: str) -> dict[str, Any]:
    """Return the matcher of such responses."""
    return {"name": HEADER, "string_match": {"exact": _encode(service)}}


def _encode(service: str) -> str:
    """Encode a name for use in a header, without the character that starts Envoy's variables."""
    return quote(service, safe="").replace("%", "=")
