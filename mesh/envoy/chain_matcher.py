"""Chooses the filter chain of a connection by name, so that a listener can also have chains that are never chosen.

The order of conditions is Envoy's own, except that a transparent proxy looks at the original address first, and then at
the port. In Envoy a chain with a port hides all chains without one, so every service would need a chain for every port
number of any other.
"""

import ipaddress
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

from envoy.extensions.matching.common_inputs.network.v3 import network_inputs_pb2
from envoy.extensions.matching.input_matchers.ip.v3 import ip_pb2
from google.protobuf import wrappers_pb2
from xds.type.matcher.v3 import matcher_pb2

from mesh import naming
from mesh.envoy import pod_directory
from mesh.envoy.messages import Message, named_config
from mesh.envoy.pod_addresses import PORT_PATTERN
from mesh.envoy.pod_directory import service_key
from mesh.services.pod_addresses import ANY_PORT
from mesh.snapshot.parts import FilterChain, Listener

_ADDRESS_INPUT = named_config("ip", network_inputs_pb2.DestinationIPInput())
_PORT_INPUT = named_config("port", network_inputs_pb2.DestinationPortInput())
_SERVER_NAME_INPUT = named_config("sni", network_inputs_pb2.ServerNameInput())
_TRANSPORT_INPUT = named_config("transport", network_inputs_pb2.TransportProtocolInput())
_PROTOCOLS_INPUT = named_config("alpn", network_inputs_pb2.ApplicationProtocolInput())
_SOURCE_INPUT = named_config("source", network_inputs_pb2.SourceIPInput())
_POD_INPUT = named_config(pod_directory.SERVICE, network_inputs_pb2.FilterStateInput(key=pod_directory.SERVICE))
_PORT_NUMBER = {"safe_regex": {"google_re2": {}, "regex": PORT_PATTERN}}
_IS_IN_TABLES = {"input": _POD_INPUT, "value_match": {"safe_regex": {"google_re2": {}, "regex": ".+"}}}
_OnMatch = dict[str, Any]
_Named = tuple[FilterChain, str]


class _Level(NamedTuple):
    """One kind of condition: the values that a chain has for it, and the matcher for the choices by value."""

    values: Callable[[FilterChain], Sequence[str]]
    branch: Callable[[Mapping[str, _OnMatch], _OnMatch], _OnMatch]


def chain_matcher(listener: Listener, names: Sequence[str]) -> Message:
    """Return the matcher for the chains of a listener with these names; a further name is that of the default one."""
    chains = list(zip(listener.chains, names, strict=False))
    default = _choose(names[-1] if len(names) > len(chains) else "none")
    if naming.find_callee_key(listener.name):
        choice = _select_callee(chains, default)
    elif listener.holds_calls:
        choice = _select_holding(chains[0], chains[1:], default)
    elif listener.is_transparent:
        choice = _select_transparent(chains, default)
    else:
        choice = _select(chains, _LEVELS, default)
    return matcher_pb2.Matcher(**choice.get("matcher", {"on_no_match": choice}))


def _select(chains: Sequence[_Named], levels: Sequence[_Level], default: _OnMatch) -> _OnMatch:
    """At each level, only the chains with the best match remain, or else those without such a condition."""
    if not chains or not levels:
        return _choose(chains[0][1]) if chains else default
    groups: dict[str, list[_Named]] = defaultdict(list)
    for item in chains:
        for value in levels[0].values(item[0]) or ("",):
            groups[value].append(item)
    choices = {value: _select(group, levels[1:], default) for value, group in groups.items()}
    otherwise = choices.pop("", default)
    return levels[0].branch(choices, otherwise)


def _select_transparent(chains: Sequence[_Named], default: _OnMatch) -> _OnMatch:
    """The chains for Pods precede all others."""
    pods = {service_key(chain.pods): _at_all_ports(chain, name, default) for chain, name in chains if chain.pods}
    others = [item for item in chains if not item[0].pods]
    return _by_value(_POD_INPUT, pods, _select_by_address(others, default, default))


def _select_holding(holding: _Named, chains: Sequence[_Named], default: _OnMatch) -> _OnMatch:
    """Every address in the tables is for the `holding` chain, unless another has its name there."""
    held, by_key = _choose(holding[1]), defaultdict[str, list[_Named]](list)
    for chain, name in chains:
        if chain.pods:
            by_key[service_key(chain.pods)].append((chain, name))
    listed = {key: _select(group, (_PORT,), held) for key, group in by_key.items()}
    others = _select_by_address([item for item in chains if not item[0].pods], default, default)
    return _by_value(_POD_INPUT, listed, _first_of([(_IS_IN_TABLES, held)], others))


def _select_callee(chains: Sequence[_Named], default: _OnMatch) -> _OnMatch:
    """The default chain is only for the ports that a chain leaves to it, since the tables may be outdated."""
    first, name = chains[0]
    if first.pods:
        return _at_all_ports(first, name, default)
    return _select_by_address(chains, default, _choose("none"))


def _select_by_address(chains: Sequence[_Named], default: _OnMatch, unknown: _OnMatch) -> _OnMatch:
    """Addresses that have a chain without a port take every connection to them."""
    services = {chain.addresses: _at_all_ports(chain, name, default) for chain, name in chains if not chain.port}
    with_port: dict[tuple[str, ...], list[_Named]] = defaultdict(list)
    for chain, name in chains:
        if chain.port:
            with_port[chain.addresses if chain.addresses in services else ()].append((chain, name))
    choices = {}
    for addresses, choice in services.items():
        choices.update(dict.fromkeys(addresses, _select(with_port[addresses], (_PORT, _SERVER_NAME), choice)))
    return _ADDRESS.branch(choices, _select(with_port[()], (_PORT, _ADDRESS, _SERVER_NAME), unknown))


def _at_all_ports(chain: FilterChain, name: str, default: _OnMatch) -> _OnMatch:
    return _PORT.branch(dict.fromkeys(map(str, chain.other_ports), default), _choose(name))


def cidr_range(text: str) -> dict[str, Any]:
    """Translate an address or a CIDR block."""
    prefix, slash, length = text.partition("/")
    bits = int(length) if slash else 128 if ":" in prefix else 32
    return {"address_prefix": prefix, "prefix_len": {"value": bits}}


@lru_cache(4096)
def _choose(name: str) -> _OnMatch:
    return {"action": named_config(name, wrappers_pb2.StringValue(value=name))}


def _by_value(source: dict[str, Any], choices: Mapping[str, _OnMatch], otherwise: _OnMatch) -> _OnMatch:
    tree = {"input": source, "exact_match_map": {"map": choices}}
    return {"matcher": {"matcher_tree": tree, "on_no_match": otherwise}} if choices else otherwise


def _first_of(choices: Sequence[tuple[dict[str, Any], _OnMatch]], otherwise: _OnMatch) -> _OnMatch:
    matchers = [{"predicate": {"single_predicate": condition}, "on_match": choice} for condition, choice in choices]
    return {"matcher": {"matcher_list": {"matchers": matchers}, "on_no_match": otherwise}} if choices else otherwise


def _by_address(source: dict[str, Any], choices: Mapping[str, _OnMatch], otherwise: _OnMatch) -> _OnMatch:
    """Choose by the longest prefix. Envoy has a tree for that, but logs a warning for each of its branches."""
    single = {str(ipaddress.ip_address(x)) if ":" in x else x: choice for x, choice in choices.items() if "/" not in x}
    blocks = []
    for text in sorted((text for text in choices if "/" in text), key=lambda text: -int(text.partition("/")[2])):
        within = named_config("ip", ip_pb2.Ip(cidr_ranges=[cidr_range(text)], stat_prefix="destination_blocks"))
        blocks.append(({"input": source, "custom_match": within}, choices[text]))
    return _by_value(source, single, _first_of(blocks, otherwise))


def _by_server_name(choices: Mapping[str, _OnMatch], otherwise: _OnMatch) -> _OnMatch:
    """Envoy has the requested name in lower case."""
    wildcards = sorted((name for name in choices if name.startswith("*")), key=len, reverse=True)
    suffixes = [({"input": _SERVER_NAME_INPUT, "value_match": {"suffix": x[1:]}}, choices[x]) for x in wildcards]
    if ANY_PORT in choices:
        suffixes.append(({"input": _SERVER_NAME_INPUT, "value_match": _PORT_NUMBER}, choices[ANY_PORT]))
    exact = {name: choice for name, choice in choices.items() if not name.startswith("*") and name != ANY_PORT}
    return _by_value(_SERVER_NAME_INPUT, exact, _first_of(suffixes, otherwise))


def _by_protocol(choices: Mapping[str, _OnMatch], otherwise: _OnMatch) -> _OnMatch:
    """Envoy has the offered protocols as `'one','another'`."""
    offered = [({"input": _PROTOCOLS_INPUT, "value_match": {"contains": f"'{x}'"}}, choices[x]) for x in choices]
    return _first_of(offered, otherwise)


NO_CHAIN = matcher_pb2.Matcher(on_no_match=_choose("none"))
"""The matcher that closes every connection."""
_PORT = _Level(lambda chain: [str(chain.port)] if chain.port else [], partial(_by_value, _PORT_INPUT))
_ADDRESS = _Level(lambda chain: chain.addresses, partial(_by_address, _ADDRESS_INPUT))
_SERVER_NAME = _Level(lambda chain: [name.lower() for name in chain.server_names], _by_server_name)
_LEVELS = (
    _PORT,
    _ADDRESS,
    _SERVER_NAME,
    _Level(lambda chain: ["raw_buffer"] if chain.plain_only else [], partial(_by_value, _TRANSPORT_INPUT)),
    _Level(lambda chain: chain.protocols, _by_protocol),
    _Level(lambda chain: chain.sources, partial(_by_address, _SOURCE_INPUT)),
)
