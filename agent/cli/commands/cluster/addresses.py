"""Chooses the address at which the other hosts reach this one."""

import ipaddress
from collections.abc import Iterable

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.config.addresses import ANY, find_source_address, parse_address
from agent.config.interfaces import InterfaceAddress, list_host_addresses
from agent.config.reserved_networks import is_private
from agent.config.settings import ConfigError

_LOCAL_BRIDGES = ("docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr", "incusbr", "vboxnet", "vmnet")
_CLUSTER_DEVICES = ("flannel", "cilium", "cali", "tunl", "vxlan.calico", "kube-", "nodelocaldns")
"""Interfaces of container runtimes, hypervisors and Kubernetes, by the beginnings of their names."""


def read_address(flags: Flags, name: str) -> str:
    """Return the address in a flag; "" if it is not set. Raises CommandError."""
    try:
        address = parse_address(f"-{name}", flags[name]) if flags[name] else ""
    except ConfigError as error:
        raise CommandError(str(error)) from None
    if address in ANY:
        raise CommandError(f"-{name}: specify the address at which the other hosts reach this one")
    return address


def choose_first_address(addresses: Iterable[InterfaceAddress]) -> str:
    """Return the address of a first server: its only private one, else that of the default route; IPv4 before IPv6.

    Raises CommandError if there is a choice.
    """
    usable = _select_usable(addresses)
    version = min((item.ip.version for item in usable), default=4)
    usable = [item for item in usable if item.ip.version == version]
    candidates = sorted({str(item.ip) for item in [item for item in usable if item.is_private] or usable})
    if len(candidates) <= 1:
        return next(iter(candidates), "127.0.0.1")
    # The source address of IPv6 is often a temporary one.
    if version == 4 and not any(item.is_private for item in usable) and find_source_address() in candidates:
        return find_source_address()
    raise CommandError(
        f"This host has several addresses ({', '.join(candidates)}). Choose the one at which the other hosts reach "
        f"it, such as -bind={candidates[0]}"
    )


def follow_address(address: str, addresses: Iterable[InterfaceAddress] | None = None) -> str:
    """Return an address if the host still has it, else its only successor; "" if there is none, or a choice.

    A public address never succeeds a private one: the private network may just be down.
    """
    old, current = ipaddress.ip_address(address), list(list_host_addresses() if addresses is None else addresses)
    if old.is_loopback or old.is_unspecified or any(item.ip == old for item in current):
        return address
    usable = {item.ip for item in _select_usable(current) if item.ip.version == old.version}
    candidates = [ip for ip in usable if is_private(ip) == is_private(old)]
    return str(candidates[0]) if len(candidates) == 1 else ""


def _select_usable(addresses: Iterable[InterfaceAddress]) -> list[InterfaceAddress]:
    return [
        item
        for item in addresses
        if {"up", "global unicast"} <= item.flags
        and (item.default or not item.name.startswith((*_LOCAL_BRIDGES, *_CLUSTER_DEVICES)))
    ]
