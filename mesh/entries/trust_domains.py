"""Validates `trust-domain` entries."""

from urllib.parse import urlsplit

import msgspec

from mesh import naming
from mesh.entries.jwt_providers import is_http_url
from mesh.spiffe.bundles import BundleError, parse_roots
from model.errors import RpcError
from model.kinds import EntryKind
from model.structs.config_entries import TrustDomainConfigEntry

MAX_URL = 2048


def normalize_trust_domain(entry: TrustDomainConfigEntry) -> TrustDomainConfigEntry:
    """Return the stored form of an entry. Raises RpcError."""
    if not naming.is_trust_domain(entry.name):
        raise RpcError("Name: a trust domain has up to 255 lower-case letters, digits and .-_, such as corp.example")
    if entry.name == naming.ACCOUNT_DOMAIN:
        raise RpcError(f"Name: {entry.name} is the trust domain of this mesh's Kubernetes accounts")
    if entry.url:
        _check_endpoint(entry)
    elif not entry.roots:
        raise RpcError("a trust domain needs the URL of its bundle endpoint, or Roots")
    elif entry.endpoint_id or entry.ca_cert:
        raise RpcError("URL: is needed for EndpointID and CACert")
    ca_cert = "".join(_parse("CACert", [entry.ca_cert])) if entry.ca_cert else ""
    roots = _parse("Roots", entry.roots) if entry.roots else None
    return msgspec.structs.replace(entry, kind=EntryKind.TRUST_DOMAIN, roots=roots, ca_cert=ca_cert)


def _check_endpoint(entry: TrustDomainConfigEntry) -> None:
    url = entry.url
    is_plain_text = len(url) <= MAX_URL and url.isprintable() and " " not in url
    if not (is_plain_text and url.startswith("https://") and is_http_url(url)) or "@" in urlsplit(url).netloc:
        raise RpcError("URL: must be an https:// address, without a user or a password")
    if not entry.endpoint_id:
        if entry.roots:
            raise RpcError("Roots: with a URL they need EndpointID; CACert is for a server with a host name")
        return
    trust_domain, path = naming.split_spiffe_id(entry.endpoint_id)
    if trust_domain != entry.name or not path:
        raise RpcError(f"EndpointID: must be a SPIFFE ID that begins with {naming.trust_domain_prefix(entry.name)}")
    if not entry.roots or entry.ca_cert:
        raise RpcError("EndpointID: needs Roots, which verify the endpoint the first time, and no CACert")


def _parse(field: str, texts: list[str]) -> list[str]:
    try:
        return parse_roots(texts)
    except BundleError as error:
        raise RpcError(f"{field}: {error}") from None
