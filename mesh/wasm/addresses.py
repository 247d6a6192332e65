"""The servers that a pull may send requests to. An address of "" is unknown, because a proxy connects to it."""

import ipaddress
from typing import NamedTuple

from mesh.wasm.errors import PullError

_METADATA = frozenset(map(ipaddress.ip_address, ("100.100.100.200", "168.63.129.16", "fd00:ec2::254", "fd20:ce::254")))
"""The services of Alibaba, Azure, AWS and Google for their instances that are not at link-local addresses."""


def _parse(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def is_private(text: str) -> bool:
    """Return whether a text is an IP address that is not routed on the internet."""
    address = _parse(text)
    return address is not None and not address.is_global


def is_local_host(host: str) -> bool:
    """Return whether a URL's host is in a private network by its spelling, such as `registry.ops.svc.cluster.local`."""
    return host.rpartition(".")[2] in ("local", "localhost") or is_private(host)


class Peers(NamedTuple):
    """The addresses that one request may go to: never those of a cloud's metadata service.

    With `only` it is that one, and with `private` True or False they are private or public ones.
    """

    only: str = ""
    private: bool | None = None

    def check(self, text: str) -> None:
        """Raise PullError for an address that the request must not go to."""
        address = _parse(text)
        if address is not None and (address.is_link_local or address in _METADATA):
            raise PullError("it leads to a link-local address or a cloud's metadata service")
        if self.only and text != self.only:
            raise PullError("the registry has no TLS, and its address has changed")
        if self.private and not is_private(text):
            raise PullError("the registry does not respond with TLS, so it needs a private address or a digest")
        if self.private is False and is_private(text):
            raise PullError("the registry is public, but its token service is at a private address")
