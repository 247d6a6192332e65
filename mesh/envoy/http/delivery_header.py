"""The header by which a proxy tells its caller that a request has not reached the service, so that it may be repeated.

Its value names the service. A program that passes on the response of another service thus passes on nothing that its
own callers act on, also where the proxies around it do not remove the header.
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
    """Return a name as a header may have it, and without the sign that begins Envoy's variables."""
    return quote(service, safe="").replace("%", "=")
