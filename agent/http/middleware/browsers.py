"""Rejects requests that other sites' pages send through a user's browser.

Any page can make the browser send requests to an agent that the browser can reach. Two cases are detected; neither
matches command-line tools, scripts or API clients:

- *Cross-origin requests*. Browsers mark them with `Sec-Fetch-Site` if the agent's address is local or secure, and with
  `Origin` otherwise.
- *DNS rebinding*: the page's own host name starts resolving to the agent, so the browser treats both as one origin.
  This needs a name that the attacker controls, and plain HTTP, as the agent has no certificate for that name. Browsers
  send no `Sec-Fetch-Site` in this case, but always send `Accept-Language`, which a page cannot omit. Other HTTP clients
  do not send it, except for Node's `fetch`, which also adds `Sec-Fetch-Mode`; a page cannot set that header.
"""

import ipaddress
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path
from urllib.parse import urlsplit

RESOLVER = Path("/etc/resolv.conf")


def search_domains(text: str) -> list[str]:
    """Return the search domains in a resolver's configuration."""
    domains: list[str] = []
    for line in text.splitlines():
        word, *names = line.split()[:32] or [""]
        if word in ("search", "domain"):
            domains = [name.strip(".").lower() for name in names if "." in name.strip(".")]
    return domains


def host_of(header: str) -> str:
    """Return the host name in a `Host` header, without port, in lower case."""
    try:
        return (urlsplit(f"//{header.strip()}").hostname or "").rstrip(".")
    except ValueError:
        return header.strip().lower()


class CrossSiteGuard:
    """Detects requests from other sites. `domains` are the agent's own domains, `names` its other allowed names.

    In `names`, one that begins with a dot matches all its subdomains, and `*` matches all names. `allowed_origins` is
    the `Access-Control-Allow-Origin` of responses: the origins that the operator allows.
    """

    def __init__(self, domains: Iterable[str], names: Iterable[str] = (), allowed_origins: str = "") -> None:
        lowered = [name.lower().rstrip(".") for name in names]
        self._names = {name for name in lowered if not name.startswith(".")}
        self._suffixes = (
            *(".localhost", *(name for name in lowered if name.startswith("."))),
            *(f".{name.strip('.').lower()}" for name in domains if name.strip(".")),
        )
        self._allowed_origin = allowed_origins.strip()

    def refusal(self, method: str, headers: Mapping[str, str]) -> str:
        """Return why a request is rejected, or "" if it is allowed."""
        site, origin = headers.get("Sec-Fetch-Site"), headers.get("Origin")
        if site is None:
            if (origin is None and "Accept-Language" not in headers) or "Sec-Fetch-Mode" in headers:
                return ""
            name = host_of(headers.get("Host", ""))
            if not self._is_known_host(name):
                return (
                    f"A browser addressed this agent as {name[:253]}, which may be a DNS rebinding attack. If that is "
                    "the agent's name, add it to http_config.allowed_hosts, or use HTTPS or its address."
                )
            if origin is None or self._is_same_origin(method, origin, headers):
                return ""
        elif site in ("same-origin", "none"):
            return ""
        elif method == "GET" and headers.get("Sec-Fetch-Mode") == "navigate":
            return ""  # A link: the other page cannot read the response.
        if self._allowed_origin and self._allowed_origin in ("*", origin):
            return ""
        return (
            "This is a cross-site request from a browser. To allow it, set Access-Control-Allow-Origin in "
            "http_config.response_headers."
        )

    @staticmethod
    def _is_same_origin(method: str, origin: str, headers: Mapping[str, str]) -> bool:
        """Return whether the agent's own page sent the request, possibly through a proxy with a different name.

        For these methods, and for custom headers, a cross-origin page would need a successful CORS preflight.
        """
        if method in ("PUT", "DELETE") or "X-Requested-With" in headers:
            return True
        return origin.partition("://")[2].lower() == headers.get("Host", "").lower()

    def _is_known_host(self, name: str) -> bool:
        if "." not in name or name in self._names or "*" in self._names or name.endswith(self._suffixes):
            return True  # Names without a dot and IPv6 addresses cannot be rebound.
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return True


def other_sites(domains: Iterable[str], names: Iterable[str], response_headers: Mapping[str, str]) -> CrossSiteGuard:
    """Return the detector for an agent on this machine."""
    try:
        search_list = search_domains(RESOLVER.read_text(errors="replace"))
    except OSError:
        search_list = []
    allowed_origins = next((v for k, v in response_headers.items() if k.lower() == "access-control-allow-origin"), "")
    return CrossSiteGuard(domains, [*names, *names_of_host(socket.gethostname(), search_list)], allowed_origins)


def names_of_host(name: str, searched: Iterable[str]) -> list[str]:
    """Return the names of a host, given its search domains.

    Other names in these domains are not trusted: a network's domain may contain third-party hosts and sites.
    """
    return [name, *(f"{name.partition('.')[0]}.{domain}" for domain in searched)]
