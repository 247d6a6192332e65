"""The addresses of this host's network interfaces, for templates in the configuration."""

import contextlib
import ipaddress
import socket
from pathlib import Path
from typing import NamedTuple

from agent.config.reserved_networks import Address, is_forwardable, is_private

Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface
_UP_IN_TABLE = 1
_ZERO_V6 = "0" * 32


class InterfaceAddress(NamedTuple):
    """An address with its network, the interface that has it, and the interface's flags."""

    name: str
    at: Interface
    interface_flags: frozenset[str] = frozenset(("up",))
    """A subset of "up", "broadcast", "loopback", "point-to-point", "multicast"."""
    default: bool = False
    """Whether the interface has the default route."""

    @property
    def ip(self) -> Address:
        """The address without its network."""
        return self.at.ip

    @property
    def is_private(self) -> bool:
        """Whether the address is private and forwardable, and the interface up."""
        return is_private(self.ip) and "up" in self.flags

    @property
    def is_public(self) -> bool:
        """Whether the address is forwardable and not private, and the interface up."""
        return is_forwardable(self.ip) and not is_private(self.ip) and "up" in self.flags

    @property
    def flags(self) -> frozenset[str]:
        """The flags of the interface and of the address, with the names for `include "flags"`."""
        ip = self.ip
        result = set(self.interface_flags)
        if "up" not in result:
            result.add("down")
        if is_forwardable(ip):
            result.add("forwardable")
        if ip.is_loopback:
            result.add("loopback")
        if ip.is_unspecified:
            result.add("unspecified")
        if ip.is_multicast:
            result.add("multicast")
            link, local = (
                (ip in _LINK_MULTICAST, False)
                if isinstance(ip, ipaddress.IPv4Address)
                else (ip.packed[1] & 15 == 2, ip.packed[1] & 15 == 1)
            )
            result.update(["link-local multicast"] * link + ["interface-local multicast"] * local)
        elif ip.is_link_local:
            result.add("link-local unicast")
        elif not (ip.is_loopback or ip.is_unspecified) and str(ip) != "255.255.255.255":
            result.add("global unicast")
        return frozenset(result)


_LINK_MULTICAST = ipaddress.ip_network("224.0.0.0/24")


def list_host_addresses() -> list[InterfaceAddress]:
    """Return all addresses of this host, in the order of their interfaces."""
    import psutil  # Imported here as few configurations need it, and the import is slow.

    stats = psutil.net_if_stats()
    defaults = _find_default_interfaces()
    addresses_of_host = []
    for name, addresses in psutil.net_if_addrs().items():
        state = stats.get(name)
        reported = set(getattr(state, "flags", "").replace("pointopoint", "point-to-point").split(","))
        flags = frozenset(reported & {"broadcast", "loopback", "point-to-point", "multicast"})
        if state is not None and state.isup:
            flags |= {"up"}
        for entry in addresses:
            if entry.family not in (socket.AF_INET, socket.AF_INET6):
                continue
            text = entry.address.partition("%")[0]
            with contextlib.suppress(ValueError):
                mask = _mask_bits(entry.netmask, 32 if entry.family == socket.AF_INET else 128)
                addresses_of_host.append(
                    InterfaceAddress(name, ipaddress.ip_interface(f"{text}/{mask}"), flags, name in defaults)
                )
    return addresses_of_host


def _mask_bits(netmask: str | None, full: int) -> int:
    """Return the prefix length of a netmask; a missing netmask means a single host."""
    if not netmask:
        return full
    return int(ipaddress.ip_address(netmask)).bit_count()


def _find_default_interfaces() -> set[str]:
    """Return the interfaces with a default route."""
    names = set()
    for line in _read_lines("/proc/net/route")[1:]:
        columns = line.split()
        if (
            len(columns) > 7
            and columns[1] == "00000000"
            and columns[7] == "00000000"
            and int(columns[3], 16) & _UP_IN_TABLE
        ):
            names.add(columns[0])
    for line in _read_lines("/proc/net/ipv6_route"):
        columns = line.split()
        if len(columns) == 10 and columns[0] == _ZERO_V6 and columns[1] == "00" and columns[9] != "lo":
            names.add(columns[9])
    return names


def _read_lines(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except OSError:
        return []
