"""SPIFFE identities as Consul writes them into certificates.

spiffe://<trust domain>/ns/<namespace>/dc/<datacenter>/svc/<service>
spiffe://<trust domain>/agent/client/dc/<datacenter>/id/<node>
spiffe://<trust domain>/agent/server/dc/<datacenter>
spiffe://<trust domain>/gateway/mesh/dc/<datacenter>
spiffe://<trust domain>                                       the CA itself
"""

import functools
import re
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

MAX_URI = 2048


class SpiffeError(ValueError):
    """A URI without a supported identity."""


@functools.lru_cache(16_384)
def _quote_part(part: str, safe: str = "/") -> str:
    """Return a name as a part of a path; bytes that are not UTF-8 stay as they are."""
    return quote(part, safe=safe, errors="surrogateescape")


def quote_name(name: str) -> str:
    """Return a service's name as it appears in its identity."""
    return _quote_part(name, "")


class ServiceIdentity(NamedTuple):
    """A service in a datacenter of a trust domain."""

    trust_domain: str
    namespace: str
    datacenter: str
    service: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        namespace, datacenter, service = (_quote_part(part, "") for part in self[1:])
        return f"spiffe://{self.trust_domain}/ns/{namespace}/dc/{datacenter}/svc/{service}"


class AgentIdentity(NamedTuple):
    """A client agent."""

    trust_domain: str
    datacenter: str
    node: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return (
            f"spiffe://{self.trust_domain}/agent/client/dc/{_quote_part(self.datacenter)}/id/{_quote_part(self.node)}"
        )


class GatewayIdentity(NamedTuple):
    """The mesh gateways of a datacenter, as seen by peers."""

    trust_domain: str
    datacenter: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return f"spiffe://{self.trust_domain}/gateway/mesh/dc/{_quote_part(self.datacenter)}"


class ServerIdentity(NamedTuple):
    """The servers of a datacenter, as seen by peers."""

    trust_domain: str
    datacenter: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return f"spiffe://{self.trust_domain}/agent/server/dc/{_quote_part(self.datacenter)}"


class CaIdentity(NamedTuple):
    """The CA of a trust domain."""

    trust_domain: str

    @property
    def uri(self) -> str:
        """The identity as it appears in a certificate."""
        return f"spiffe://{self.trust_domain}"


Identity = ServiceIdentity | AgentIdentity | GatewayIdentity | ServerIdentity | CaIdentity

_SERVICE = re.compile(r"(?:/ap/[^/]+)?/ns/([^/]+)/dc/([^/]+)/svc/([^/]+)")
_AGENT = re.compile(r"(?:/ap/[^/]+)?/agent/client/dc/([^/]+)/id/([^/]+)")


_GATEWAY = re.compile(r"/gateway/mesh/dc/([^/]+)")
_SERVER = re.compile(r"/agent/server/dc/([^/]+)")


def parse(uri: str) -> Identity:
    """Return the identity that a URI names. Raises SpiffeError."""
    if len(uri) > MAX_URI:
        raise SpiffeError("SPIFFE ID is too long")
    try:
        parts = urlsplit(uri)
    except ValueError as error:
        raise SpiffeError(f"SPIFFE ID is not a URI: {error}") from None
    if parts.scheme != "spiffe":
        raise SpiffeError("SPIFFE ID must have 'spiffe' scheme")
    domain = parts.netloc.lower()
    if not domain or parts.query or parts.fragment:
        raise SpiffeError(f"SPIFFE ID is not in the expected format: {uri}")
    if parts.path in ("", "/"):
        return CaIdentity(domain)
    if match := _SERVICE.fullmatch(parts.path):
        return ServiceIdentity(domain, *(unquote(part, errors="surrogateescape") for part in match.groups()))
    if match := _AGENT.fullmatch(parts.path):
        return AgentIdentity(domain, *(unquote(part, errors="surrogateescape") for part in match.groups()))
    for pattern, kind in ((_GATEWAY, GatewayIdentity), (_SERVER, ServerIdentity)):
        if match := pattern.fullmatch(parts.path):
            return kind(domain, unquote(match[1], errors="surrogateescape"))
    raise SpiffeError(f"SPIFFE ID is not in the expected format: {uri}")


def peered_sni(service: str, peer: str, trust_domain: str) -> str:
    """Return the server name that a peer uses for a service of this cluster; `peer` is our name for it."""
    return f"{service}.default.default.{peer}.external.{trust_domain}"


def service_sni(service: str, datacenter: str, trust_domain: str, namespace: str = "default", subset: str = "") -> str:
    """Return the server name for calls to a service."""
    name = f"{subset}.{service}" if subset else service
    return f"{name}.{namespace}.{datacenter}.internal.{trust_domain}"


def destination_sni(service: str, address: str, datacenter: str, trust_domain: str) -> str:
    """Return the server name of an address outside the mesh that a service stands for."""
    return service_sni(service, datacenter, trust_domain, subset=address.replace(".", "-").replace(":", "-"))


def servers_name(datacenter: str, domain: str) -> str:
    """Return the name that the servers of a datacenter have in common; each has its own one below it."""
    return f"server.{datacenter}.{domain}"


def peering_server_name(datacenter: str, trust_domain: str) -> str:
    """Return the name that peers use for the servers of a cluster."""
    return f"server.{datacenter}.peering.{trust_domain}"
