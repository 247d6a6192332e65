"""Chooses the filter chain of a redirected connection by its original address first, and then by its port.

Envoy's own order is the reverse: a chain with a port hides all chains without one, so every service would need a chain
for every port number of any other.
"""

import ipaddress
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from envoy.extensions.matching.common_inputs.network.v3 import network_inputs_pb2
from envoy.extensions.matching.input_matchers.ip.v3 import ip_pb2
from google.protobuf import wrappers_pb2
from xds.type.matcher.v3 import matcher_pb2

from mesh.envoy.messages import Message, named_config
from mesh.snapshot.parts import FilterChain

_ADDRESS = named_config("ip", network_inputs_pb2.DestinationIPInput())
_PORT = named_config("port", network_inputs_pb2.DestinationPortInput())
_SERVER_NAME = named_config("sni", network_inputs_pb2.ServerNameInput())
_OnMatch = dict[str, Any]


def chain_name(chain: FilterChain) -> str:
    """Return a name that is unique in a redirected listener, and stays while other chains come and go."""
    server_name = f"?sni={chain.server_names[0]}" if chain.server_names else ""
    return f"{(*chain.addresses, '*')[0]}:{chain.port or '*'}{server_name}"


def chain_matcher(chains: Sequence[FilterChain]) -> Message:
    """Return the matcher of a redirected listener.

    Addresses that have a chain without a port take every connection to them. For other addresses, the chains of the
    port are tried: those with addresses, those with server names, and the one without either.
    """
    defaults = {chain.addresses: _choose(chain) for chain in chains if not chain.port}
    at_address: dict[tuple[str, ...], dict[int, list[FilterChain]]] = defaultdict(lambda: defaultdict(list))
    at_port: dict[int, list[FilterChain]] = defaultdict(list)
    for chain in chains:
        if chain.port and chain.addresses in defaults:
            at_address[chain.addresses][chain.port].append(chain)
        elif chain.port:
            at_port[chain.port].append(chain)
    services = {
        addresses: _by_port({port: _by_server_name(x, default) for port, x in at_address[addresses].items()}, default)
        for addresses, default in defaults.items()
    }
    others = _by_port({port: _within_port(items) for port, items in at_port.items()}, {})
    return matcher_pb2.Matcher(**_by_address(services, others)["matcher"])


def cidr_range(text: str) -> dict[str, Any]:
    """Translate an address or a CIDR block."""
    prefix, slash, length = text.partition("/")
    bits = int(length) if slash else 128 if ":" in prefix else 32
    return {"address_prefix": prefix, "prefix_len": {"value": bits}}


def _choose(chain: FilterChain) -> _OnMatch:
    name = chain_name(chain)
    return {"action": named_config(name, wrappers_pb2.StringValue(value=name))}


def _nest(matcher: dict[str, Any], otherwise: _OnMatch) -> _OnMatch:
    return {"matcher": {**matcher, "on_no_match": otherwise} if otherwise else matcher}


def _by_value(source: dict[str, Any], choices: Mapping[str, _OnMatch], otherwise: _OnMatch) -> _OnMatch:
    tree = {"input": source, "exact_match_map": {"map": choices}}
    return _nest({"matcher_tree": tree}, otherwise) if choices else otherwise


def _first_of(choices: Sequence[tuple[dict[str, Any], _OnMatch]], otherwise: _OnMatch) -> _OnMatch:
    matchers = [{"predicate": {"single_predicate": condition}, "on_match": choice} for condition, choice in choices]
    return _nest({"matcher_list": {"matchers": matchers}}, otherwise) if choices else otherwise


def _by_port(choices: Mapping[int, _OnMatch], otherwise: _OnMatch) -> _OnMatch:
    return _by_value(_PORT, {str(port): choice for port, choice in choices.items()}, otherwise)


def _by_address(choices: Mapping[tuple[str, ...], _OnMatch], otherwise: _OnMatch) -> _OnMatch:
    """Choose by the longest prefix. Envoy has a tree for that, but logs a warning for each of its branches."""
    pairs = [(text, choice) for addresses, choice in choices.items() for text in addresses]
    single = {str(ipaddress.ip_address(text)) if ":" in text else text: item for text, item in pairs if "/" not in text}
    blocks = []
    for text, choice in sorted((pair for pair in pairs if "/" in pair[0]), key=lambda pair: -_prefix_length(pair[0])):
        within = named_config("ip", ip_pb2.Ip(cidr_ranges=[cidr_range(text)], stat_prefix="destination_blocks"))
        blocks.append(({"input": _ADDRESS, "custom_match": within}, choice))
    return _by_value(_ADDRESS, single, _first_of(blocks, otherwise))


def _prefix_length(block: str) -> int:
    return int(block.partition("/")[2])


def _within_port(chains: Sequence[FilterChain]) -> _OnMatch:
    choice = _by_server_name([chain for chain in chains if not chain.addresses], {})
    return _by_address({chain.addresses: _choose(chain) for chain in chains if chain.addresses}, choice)


def _by_server_name(chains: Sequence[FilterChain], otherwise: _OnMatch) -> _OnMatch:
    choice = next((_choose(chain) for chain in chains if not chain.server_names), otherwise)
    names = {name: chain for chain in chains for name in chain.server_names}
    by_name = []
    for name in sorted(names, key=lambda name: (name.startswith("*"), -len(name))):
        text = {"suffix": name[1:]} if name.startswith("*") else {"exact": name}
        by_name.append(({"input": _SERVER_NAME, "value_match": {**text, "ignore_case": True}}, _choose(names[name])))
    return _first_of(by_name, choice)
