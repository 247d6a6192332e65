"""nftables rules that redirect a host's connections to a transparent proxy. Pure: settings in, one script out.

The script is one transaction: it either replaces all earlier rules, or nothing changes.
"""

import ipaddress
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple

TABLE = "lictor_redirect"
OUTBOUND_PORT = 15001
_TRACKING = "lictor_tracking"
START_TRACKING = f"table inet {_TRACKING} {{\n  chain unused {{\n    ct state new\n  }}\n}}\n"
"""Turns on connection tracking, so that connections made between `LIST_SOCKETS` and the redirection continue, too."""
LIST_SOCKETS = ("cat", "/proc/net/tcp", "/proc/net/tcp6")
"""The command that lists the TCP sockets of its network namespace. Without IPv6, it fails after the first file."""
REMOVE_TABLE = "".join(f"add table inet {name}\ndelete table inet {name}\n" for name in (TABLE, _TRACKING))
"""Undoes every redirection; adding first makes it work where there is none."""


_TIME_WAIT, _LISTEN = "06", "0A"
_FAST_OPEN = 34
"""The TCP option with which a first packet can carry data."""
_LOOPBACK = ("127.0.0.0/8", "::1")
_CONSUL_CHAIN_PREFIXES = ("CONSUL_PROXY_", "CONSUL_DNS_REDIRECT")
"""Prefixes of the chains that Consul's command creates with iptables."""


class Redirection(NamedTuple):
    """The settings of a redirection: the connections that go through the proxy, and the exceptions.

    The proxy's own connections are recognized by its user ID. It covers IPv4 and IPv6 alike: connections over an
    uncovered family would bypass the proxy.
    """

    proxy_user: str
    inbound_port: int
    outbound_port: int
    skip_inbound_ports: frozenset[int] = frozenset()
    skip_outbound_ports: frozenset[int] = frozenset()
    skip_networks: frozenset[str] = frozenset()
    skip_users: frozenset[str] = frozenset()
    dns_address: str = ""
    """The server that gets all DNS queries, except those of the proxy and of `skip_users`."""
    dns_port: int = 53
    """The server's port. Every user reaches it at port 53 of its address, which is 127.0.0.1 by default."""
    tcp_probes: frozenset[tuple[int, int]] = frozenset()
    """Pairs of ports. Connecting to the first succeeds if a program listens at the second, but no data passes."""


def compose_script(redirection: Redirection, sockets: str = "") -> str:
    """Compose the input of `nft -f` that replaces earlier rules; see `compose_table`."""
    return REMOVE_TABLE + compose_table(redirection, sockets)


def compose_table(redirection: Redirection, sockets: str = "") -> str:
    """Compose the table of rules. Raises ValueError for an invalid address.

    `sockets` is the output of `LIST_SOCKETS`: these connections continue without the proxy.
    """
    networks = sorted(_match_network(parse_network(address)) for address in {*_LOOPBACK, *redirection.skip_networks})
    connections = _parse_connections(sockets)
    server = ipaddress.ip_address(redirection.dns_address or "127.0.0.1")
    target = f"ip6 to [{server}]" if server.version == 6 else f"ip to {server}"
    dns_rules = [f"{kind} dport 53 dnat {target}:{redirection.dns_port}" for kind in ("udp", "tcp")]
    outgoing = []
    if redirection.dns_port != 53:
        outgoing += [f"{_match_network(parse_network(str(server)))} {rule}" for rule in dns_rules]
    outgoing += [f"meta skuid {{ {', '.join(sorted({redirection.proxy_user, *redirection.skip_users}))} }} return"]
    outgoing += _skip_connections(connections, local="s", remote="d")
    if redirection.dns_address:
        outgoing += dns_rules
    outgoing += [f"{network} return" for network in networks]
    outgoing += _skip_ports(redirection.skip_outbound_ports)
    outgoing.append(f"meta l4proto tcp redirect to :{redirection.outbound_port}")
    incoming = [
        *_skip_connections(connections, local="d", remote="s"),
        *(f"tcp dport {port} redirect to :{target}" for port, target in sorted(redirection.tcp_probes)),
        *_skip_ports(redirection.skip_inbound_ports),
        f"meta l4proto tcp redirect to :{redirection.inbound_port}",
    ]
    lines = [
        f"table inet {TABLE} {{",
        *_chain("outgoing", "nat hook output priority -100", outgoing),
        *_chain("incoming", "nat hook prerouting priority -100", incoming),
        *_limit_probes(dict(redirection.tcp_probes)),
        "}",
    ]
    return "\n".join(lines) + "\n"


def parse_network(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    """Parse an address or a CIDR block. Raises ValueError."""
    if "%" in text:  # `ipaddress` accepts any text as a zone, and prints it again.
        raise ValueError(f"{text[:64]!r} must not have a zone")
    return ipaddress.ip_network(text, strict=False)


def parse_probe(text: str) -> tuple[int, int]:
    """Parse one of the `tcp_probes`, written as `20300:8080`. Raises ValueError."""
    match = re.fullmatch(r"([1-9][0-9]{0,4}):([1-9][0-9]{0,4})", text)
    if match is None or max(map(int, match.groups())) > 65535:
        raise ValueError(f"{text[:64]!r} is not a pair of ports such as 20300:8080")
    return int(match[1]), int(match[2])


def _parse_connections(sockets: str) -> dict[str, set[str]]:
    """Return the open connections by family, as elements of a set: local address and port, then the remote ones."""
    connections: dict[str, set[str]] = {}
    for number, local, remote, state, *_ in map(str.split, sockets.splitlines()):
        if number.endswith(":") and state not in (_TIME_WAIT, _LISTEN):
            (address, port), (peer, peer_port) = _parse_endpoint(local), _parse_endpoint(remote)
            family = "ip6" if address.version == 6 else "ip"
            connections.setdefault(family, set()).add(f"{address} . {port} . {peer} . {peer_port}")
    return connections


def _parse_endpoint(text: str) -> tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, int]:
    digits, _, port = text.partition(":")
    words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
    address = ipaddress.ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))
    return getattr(address, "ipv4_mapped", None) or address, int(port, 16)


def _skip_connections(connections: Mapping[str, set[str]], local: str, remote: str) -> Iterator[str]:
    """Yield the rules for open connections, which look new to a kernel that has not tracked them, and would stall.

    Skipping every packet without SYN would be simpler. But a redirected connection whose tracking has expired would
    then send plain text past the proxy, and a stray packet could create an entry by which a SYN gets past it.
    """
    for family, elements in sorted(connections.items()):
        key = " . ".join(f"{family} {side}addr . tcp {side}port" for side in (local, remote))
        yield f"tcp flags & syn == 0 {key} {{ {', '.join(sorted(elements))} }} return"


def _match_network(network: ipaddress.IPv4Network | ipaddress.IPv6Network) -> str:
    return f"{'ip6' if network.version == 6 else 'ip'} daddr {network}"


def _skip_ports(ports: Iterable[int]) -> list[str]:
    runs = ([port for _, port in run] for _, run in groupby(enumerate(sorted(ports)), lambda pair: pair[1] - pair[0]))
    numbers = ", ".join(f"{run[0]}-{run[-1]}" if run[1:] else str(run[0]) for run in runs)
    return [f"tcp dport {{ {numbers} }} return"] if numbers else []


def _limit_probes(ports: Mapping[int, int]) -> Iterable[str]:
    """Return the chain that lets only the first packet of a TCP probe pass, so the program never sees a connection.

    The caller's acknowledgement is dropped and not refused, as it could take that for a failure to connect. Invalid
    packets are not redirected, so one that is sent to the program's own port could complete the handshake.
    """
    numbers, targets = (", ".join(map(str, sorted(set(items)))) for items in (ports, ports.values()))
    probe = f"meta l4proto tcp ct direction original ct status dnat ct original proto-dst {{ {numbers} }}"
    rules = (
        f'iifname != "lo" ct state invalid tcp dport {{ {targets} }} drop',
        f"{probe} tcp flags & rst != 0 accept",
        f"{probe} tcp flags & fin != 0 reject with tcp reset",
        f"{probe} tcp flags & (syn | ack) != syn drop",
        f"{probe} tcp option {_FAST_OPEN} exists drop",
    )
    return _chain("probes", "filter hook input priority 0", rules) if ports else ()


def _chain(name: str, kind: str, rules: Iterable[str]) -> Iterable[str]:
    yield f"  chain {name} {{"
    yield f"    type {kind};"
    yield from (f"    {rule}" for rule in rules)
    yield "  }"


# Cleaning up after Consul


def compose_consul_removal(listed: Sequence[Mapping[str, Any]]) -> str:
    """Compose the input of `nft -f` that removes Consul's chains from tables; "" when there are none.

    `listed` is the output of `nft -j list table`: the objects below "nftables".
    """
    chains = [
        item["chain"] for item in listed if "chain" in item and item["chain"]["name"].startswith(_CONSUL_CHAIN_PREFIXES)
    ]
    rules = [item["rule"] for item in listed if "rule" in item]
    jumps = [item for item in rules if any(_jumps_to_consul(part) for part in item.get("expr", ()))]
    lines = [f"delete rule {_table_name(item)} {item['chain']} handle {item['handle']}" for item in jumps]
    lines += [f"flush chain {_table_name(item)} {item['name']}" for item in chains]
    lines += [f"delete chain {_table_name(item)} {item['name']}" for item in chains]
    return "".join(f"{line}\n" for line in lines)


def _table_name(item: Mapping[str, Any]) -> str:
    return f"{item['family']} {item['table']}"


def _jumps_to_consul(part: Mapping[str, Any]) -> bool:
    step = part.get("jump") or part.get("goto") or {}
    return str(step.get("target", "")).startswith(_CONSUL_CHAIN_PREFIXES)


def compose_legacy_removal(saved: str) -> str:
    """Like `compose_consul_removal`, for tables that nftables does not see.

    The input is that of `iptables-legacy-save`, the output for `iptables-legacy-restore`.
    """
    lines = saved.splitlines()
    chains = [
        line[1:].split()[0] for line in lines if line.startswith(tuple(f":{name}" for name in _CONSUL_CHAIN_PREFIXES))
    ]
    if not chains:
        return ""
    jumps = [
        f"-D{line[2:]}"
        for line in lines
        if line.startswith("-A") and line.split()[1] not in chains and set(line.split()) & set(chains)
    ]
    steps = [*(f"-F {name}" for name in chains), *jumps, *(f"-X {name}" for name in chains)]
    return "\n".join(["*nat", *steps, "COMMIT", ""])
