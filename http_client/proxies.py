"""Chooses the proxy for a URL from the environment, by the rules of golang.org/x/net/http/httpproxy. Pure."""

import functools
import ipaddress
import os
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

_LOCAL_HOSTS = ("localhost", "metadata", "metadata.google.internal")
"""Names of the machine itself and of its cloud's metadata service."""
_LOCAL_NETWORK = ipaddress.ip_network("fd00:ec2::/32")
"""The IPv6 network of AWS's metadata service; over IPv4 it is link-local, as in all clouds."""

_PORTS = {"http": 80, "https": 443, "socks5": 1080, "socks5h": 1080}

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


class ProxyError(ValueError):
    """The environment has an invalid proxy."""


class Proxy(NamedTuple):
    """A proxy and its credentials. `secure`: it is reached with TLS."""

    secure: bool
    host: str
    port: int
    user: str = ""
    password: str = ""
    is_socks: bool = False


class _NoProxyRule(NamedTuple):
    """One entry of NO_PROXY: a network, or a domain suffix; `port` "" matches any port."""

    network: ipaddress.IPv4Network | ipaddress.IPv6Network | None
    name: str
    port: str

    def matches(self, host: str, port: int, address: Address | None) -> bool:
        if self.port and self.port != str(port):
            return False
        if self.network is not None:
            return address is not None and address in self.network
        if self.name == "*":
            return True
        return host.endswith(self.name) if self.name.startswith(".") else f".{host}".endswith(f".{self.name}")


def find_proxy(scheme: str, host: str, port: int, environment: Mapping[str, str] = os.environ) -> Proxy | None:
    """Return the proxy for a host; None for a direct connection. Raises ProxyError."""
    names = ("HTTPS_PROXY", "https_proxy") if scheme == "https" else ("HTTP_PROXY", "http_proxy")
    proxy_url = environment.get(names[0]) or environment.get(names[1])
    if not proxy_url or (scheme == "http" and environment.get("REQUEST_METHOD")):  # A CGI's `Proxy:` header.
        return None
    no_proxy = environment.get("NO_PROXY") or environment.get("no_proxy") or ""
    return None if _bypasses_proxy(host.lower(), port, no_proxy) else _parse_proxy(proxy_url)


def is_local(host: str) -> bool:
    """Return whether a host is this machine or its cloud's metadata service, which no proxy can reach."""
    address = _parse_address(host)
    if address is None:
        return host.lower().rstrip(".") in _LOCAL_HOSTS
    return address.is_loopback or address.is_link_local or address in _LOCAL_NETWORK


def is_address(host: str) -> bool:
    """Return whether a host is an IP address rather than a name."""
    return _parse_address(host) is not None


def _bypasses_proxy(host: str, port: int, no_proxy: str) -> bool:
    address = _parse_address(host)
    return is_local(host) or any(rule.matches(host, port, address) for rule in _parse_no_proxy(no_proxy))


@functools.lru_cache(maxsize=1024)
def _parse_address(host: str) -> Address | None:
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


@functools.lru_cache(maxsize=16)
def _parse_no_proxy(no_proxy: str) -> tuple[_NoProxyRule, ...]:
    return tuple(rule for entry in no_proxy.split(",") if (rule := _parse_rule(entry.strip().lower())) is not None)


def _parse_rule(text: str) -> _NoProxyRule | None:
    if text == "*":
        return _NoProxyRule(None, "*", "")
    if "/" in text:
        try:
            return _NoProxyRule(_parse_network(text), "", "")
        except ValueError:
            pass
    host, port = text, ""
    if text.startswith("[") and "]:" in text:
        host, _, port = text[1:].partition("]:")
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    address = _parse_address(host)
    if address is not None:
        return _NoProxyRule(ipaddress.ip_network(address), "", port)
    host = host.removeprefix("*") if host.startswith("*.") else host
    return _NoProxyRule(None, ascii_host(host), port) if host else None


def _parse_network(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    """Parse a network; an IPv4 one may be written as mapped IPv6. Raises ValueError."""
    network = ipaddress.ip_network(text, strict=False)
    mapped = getattr(network.network_address, "ipv4_mapped", None)
    if mapped is None or network.prefixlen < 96:
        return network
    return ipaddress.ip_network((mapped, network.prefixlen - 96))


def ascii_host(host: str) -> str:
    """Return a host name in its ASCII form. Raises ValueError for invalid names."""
    if host.isascii():
        return host
    from yarl import URL  # Imported late: commands have to start fast, and few names need it.

    return URL.build(scheme="http", host=host).raw_host or host


@functools.lru_cache(maxsize=16)
def _parse_proxy(text: str) -> Proxy:
    """Parse the proxy in a variable; without a scheme it is http. Raises ProxyError."""
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        port, host = parts.port, parts.hostname
    except ValueError:
        port, host = None, None
        parts = urlsplit("")
    if not host:
        raise ProxyError("the environment names a proxy that is not a URL")
    if parts.scheme not in _PORTS:
        raise ProxyError(f"the environment names a proxy whose scheme is not supported: {parts.scheme}")
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    is_socks = parts.scheme.startswith("socks5")
    return Proxy(parts.scheme == "https", host, port or _PORTS[parts.scheme], user, password, is_socks)
