"""nftables rules that redirect a host's connections to a transparent proxy. Pure: settings in, one script out.

The script is one transaction: it either replaces all earlier rules, or nothing changes.
"""

import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

TABLE = "lictor_redirect"
REMOVE_TABLE = f"add table inet {TABLE}\ndelete table inet {TABLE}\n"
"""Undoes every redirection; adding first makes it work where there is none."""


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
    dns_port: int = 53


def compose_script(redirection: Redirection) -> str:
    """Compose the input of `nft -f`. Raises ValueError for an invalid address."""
    networks = sorted(
        _match_network(ipaddress.ip_network(address, strict=False))
        for address in {*_LOOPBACK, *redirection.skip_networks}
    )
    outgoing = [f"meta skuid {{ {', '.join(sorted({redirection.proxy_user, *redirection.skip_users}))} }} return"]
    if redirection.dns_address:
        server = ipaddress.ip_address(redirection.dns_address)
        target = f"ip6 to [{server}]" if server.version == 6 else f"ip to {server}"
        outgoing += [f"{kind} dport 53 dnat {target}:{redirection.dns_port}" for kind in ("udp", "tcp")]
    outgoing += [f"{network} return" for network in networks]
    outgoing += _skip_ports(redirection.skip_outbound_ports)
    outgoing.append(f"meta l4proto tcp redirect to :{redirection.outbound_port}")
    incoming = [
        *_skip_ports(redirection.skip_inbound_ports),
        f"meta l4proto tcp redirect to :{redirection.inbound_port}",
    ]
    lines = [
        REMOVE_TABLE + f"table inet {TABLE} {{",
        *_chain("outgoing", "output", outgoing),
        *_chain("incoming", "prerouting", incoming),
        "}",
    ]
    return "\n".join(lines) + "\n"


def _match_network(network: ipaddress.IPv4Network | ipaddress.IPv6Network) -> str:
    return f"{'ip6' if network.version == 6 else 'ip'} daddr {network}"


def _skip_ports(ports: Iterable[int]) -> list[str]:
    numbers = ", ".join(map(str, sorted(ports)))
    return [f"tcp dport {{ {numbers} }} return"] if numbers else []


def _chain(name: str, hook: str, rules: Iterable[str]) -> Iterable[str]:
    yield f"  chain {name} {{"
    yield f"    type nat hook {hook} priority -100;"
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
