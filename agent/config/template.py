"""Templates for addresses, in the language of go-sockaddr: `{{ GetPrivateInterfaces | attr "address" }}`.

The list of addresses is a parameter, so nothing here queries the host. The language is that of `model.go.template`,
without control structures.
"""

import ipaddress
import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from agent.config.interfaces import InterfaceAddress
from agent.config.reserved_networks import RFCS, is_in_networks
from model.go.regexp import RegexpError, compile_regexp
from model.go.template import Dialect, TemplateError, format_scalar, render_template

MAX_TEMPLATE = 4096
"""The maximum length of a string with templates."""
_TYPES = {"ip": (4, 6), "ipv4": (4,), "ipv6": (6,), "unix": ()}


Addresses = list[InterfaceAddress]


def is_template(text: str) -> bool:
    """Return whether a string contains double braces."""
    return "{{" in text


def render(text: str, interfaces: Sequence[InterfaceAddress]) -> str:
    """Return the string with each template replaced by its result. Raises TemplateError."""
    if len(text) > MAX_TEMPLATE:
        raise TemplateError(f"the template has {len(text)} characters; the limit is {MAX_TEMPLATE}")
    functions = {name: partial(_call_function, name, interfaces) for name in FUNCTIONS}
    return render_template(
        text, list(interfaces), Dialect({**functions, "printf": _printf}, _format_result, has_blocks=False)
    )


def _format_result(value: Any) -> str:
    if isinstance(value, list):
        raise TemplateError(
            'the template results in a list of addresses: end it with attr "address" or join "address" " "'
        )
    return format_scalar(value)


# Functions


def _call_function(name: str, interfaces: Sequence[InterfaceAddress], *arguments: Any) -> Any:
    """Call a function of the template language. Raises TemplateError."""
    kinds, function, needs_interfaces = FUNCTIONS[name]
    if len(arguments) != len(kinds):
        raise TemplateError(f"wrong number of args for {name}: want {len(kinds)} got {len(arguments)}")
    converted = []
    for kind, value in zip(kinds, arguments, strict=True):
        if kind is int and isinstance(value, str) and re.fullmatch(r"[+-]?\d{1,9}", value):
            value = int(value)
        if isinstance(value, InterfaceAddress) and kind is list:
            value = [value]
        if not isinstance(value, kind):
            expected = {str: "a text", int: "a number", list: "a list of addresses"}[kind]
            raise TemplateError(f"{name}: expected {expected}, got {_describe(value)}")
        converted.append(value)
    return function(*converted, interfaces) if needs_interfaces else function(*converted)


def _describe(value: Any) -> str:
    return "a list of addresses" if isinstance(value, list) else repr(value)


def _private_addresses(interfaces: Sequence[InterfaceAddress], order: str = "default,type,size") -> Addresses:
    return sort_addresses(order, [address for address in interfaces if address.is_private])


def _public_addresses(interfaces: Sequence[InterfaceAddress], order: str = "default,type,size") -> Addresses:
    return sort_addresses(order, [address for address in interfaces if address.is_public])


def _format_first(matches: Addresses) -> str:
    return str(matches[0].ip) if matches else ""


def _format_all(matches: Addresses) -> str:
    return " ".join(str(address.ip) for address in matches)


def _interface_addresses(name: str, interfaces: Sequence[InterfaceAddress]) -> Addresses:
    """Return the addresses of the interface with this name, or else of those that match it as a regular expression."""
    exact = [address for address in interfaces if address.name == name]
    return sort_addresses("type,size", exact or _include("name", name, list(interfaces)))


def _interface_ip(name: str, interfaces: Sequence[InterfaceAddress]) -> str:
    return _format_first(_include("flags", "forwardable", _interface_addresses(name, interfaces)))


def _interface_ips(name: str, interfaces: Sequence[InterfaceAddress]) -> str:
    addresses = _interface_addresses(name, interfaces)
    return _format_all(_include("flags", "forwardable", addresses) or addresses)


def _printf(*arguments: Any) -> str:
    text, *values = map(_format_result, arguments or ("",))
    parts = re.split("%[sdv]", text)
    if len(parts) != len(values) + 1 or "%" in "".join(parts):
        raise TemplateError("printf: the format needs one %s, %d or %v for each value, and can have no other verbs")
    return "".join(part + value for part, value in zip(parts, [*values, ""], strict=True))


_SORT_KEYS: dict[str, Callable[[InterfaceAddress], Any]] = {
    "address": lambda one: (one.ip.version, int(one.ip)),
    "default": lambda one: not one.default,
    "name": lambda one: one.name,
    "port": lambda one: 0,
    "private": lambda one: not one.is_private,
    "size": lambda one: -one.at.network.num_addresses,
    "type": lambda one: one.ip.version,
}


def sort_addresses(criteria: str, unsorted: Addresses) -> Addresses:
    """Sort a list by criteria such as "default,-type,address"; the first takes precedence."""
    result = list(unsorted)
    for criterion in reversed(criteria.split(",")):
        criterion = criterion.strip().lower()
        name = criterion.removeprefix("+").removeprefix("-")
        if name not in _SORT_KEYS:
            raise TemplateError(f'sort: unsupported sort type "{criterion}"')
        result.sort(key=_SORT_KEYS[name], reverse=criterion.startswith("-"))
    return result


def _create_selector(kind: str, text: str) -> Callable[[InterfaceAddress], bool]:
    """Return the predicate of an `include` or `exclude`."""
    kind = kind.lower()
    words = [word.strip() for word in text.split("|")]
    if kind in ("address", "name"):
        try:
            pattern = compile_regexp(text)
        except RegexpError as error:
            raise TemplateError(f'include "{kind}": {error}') from None
        if kind == "name":
            return lambda address: pattern.matches(address.name)
        return lambda address: pattern.matches(str(address.ip)) or pattern.matches(str(address.at))
    if kind in ("flag", "flags"):
        required_flags = {word.lower() for word in words}
        if unsupported := sorted(required_flags - FLAGS):
            raise TemplateError(f'include "{kind}": unsupported flag "{unsupported[0]}"')
        return lambda address: required_flags <= address.flags
    if kind == "network":
        try:
            networks = tuple(ipaddress.ip_network(word, strict=False) for word in words)
        except ValueError as error:
            raise TemplateError(f'include "network": {error}') from None
        return lambda address: is_in_networks(address.ip, networks)
    if kind in ("rfc", "rfcs"):
        if unknown := [word for word in words if not word.isdigit() or int(word) not in RFCS]:
            raise TemplateError(f'include "{kind}": unsupported RFC "{unknown[0]}"')
        return lambda address: any(is_in_networks(address.ip, RFCS[int(word)]) for word in words)
    if kind == "size":
        if not re.fullmatch(r"/?\d{1,3}", text):
            raise TemplateError(f'include "size": "{text}" is not a prefix length')
        return lambda address: address.at.network.prefixlen == int(text.lstrip("/"))
    if kind == "type":
        if unknown := [word for word in words if word.lower() not in _TYPES]:
            raise TemplateError(f'include "type": unsupported type "{unknown[0]}"')
        return lambda address: any(address.ip.version in _TYPES[word.lower()] for word in words)
    if kind == "port":
        return lambda address: text == "0"
    raise TemplateError(f'include: unsupported selector "{kind}"')


FLAGS = frozenset(
    (
        *("broadcast", "down", "forwardable", "global unicast", "interface-local multicast", "link-local multicast"),
        *("link-local unicast", "loopback", "multicast", "point-to-point", "unspecified", "up"),
    )
)
"""The flags that `include "flags"` supports."""


def _include(kind: str, text: str, candidates: Addresses) -> Addresses:
    selected = _create_selector(kind, text)
    if kind.lower() in ("network", "rfc", "rfcs") and "|" in text:  # The first alternative is preferred.
        return list(dict.fromkeys(address for word in text.split("|") for address in _include(kind, word, candidates)))
    return [address for address in candidates if selected(address)]


def _exclude(kind: str, text: str, candidates: Addresses) -> Addresses:
    selected = _create_selector(kind, text)
    return [address for address in candidates if not selected(address)]


def _unique(kind: str, candidates: Addresses) -> Addresses:
    keys: dict[str, Callable[[InterfaceAddress], Any]] = {
        "address": lambda address: address.ip,
        "name": lambda address: address.name,
    }
    if kind not in keys:
        raise TemplateError(f'unique: unsupported argument "{kind}": it must be address or name')
    return list({keys[kind](address): address for address in reversed(candidates)}.values())[::-1]


def _limit(count: int, candidates: Addresses) -> Addresses:
    if count < 0:
        raise TemplateError("limit: the number must not be negative")
    return candidates[:count]


def _offset(count: int, candidates: Addresses) -> Addresses:
    if abs(count) > len(candidates):
        raise TemplateError(f"offset: unable to seek past the end of {len(candidates)} addresses")
    return candidates[count:]


def _math(operation: str, text: str, candidates: Addresses) -> Addresses:
    if operation in ("address", "network"):
        if not re.fullmatch(r"[+-]\d{1,40}", text):
            raise TemplateError(f'math "{operation}": "{text}" is not a signed number')
        return [_shift_address(address, operation, int(text)) for address in candidates]
    if operation == "mask":
        if not re.fullmatch(r"\d{1,3}", text):
            raise TemplateError(f'math "mask": "{text}" is not a prefix length')
        return [_mask_address(address, int(text)) for address in candidates]
    raise TemplateError(f'math: unsupported operation "{operation}"')


def _shift_address(address: InterfaceAddress, operation: str, offset: int) -> InterfaceAddress:
    network = address.at.network
    if operation == "address":
        number = int(address.ip) + offset
        number %= 1 << address.ip.max_prefixlen
    else:
        number = int(network.network_address) + offset % network.num_addresses
    return address._replace(at=type(address.at)((number, network.prefixlen)))


def _mask_address(address: InterfaceAddress, bits: int) -> InterfaceAddress:
    if bits > address.ip.max_prefixlen:
        raise TemplateError(f'math "mask": {bits} is longer than an address')
    base = type(address.at)((int(address.ip), bits)).network.network_address
    return address._replace(at=type(address.at)((int(base), min(bits, address.at.network.prefixlen))))


def format_attribute(name: str, address: InterfaceAddress) -> str:
    """Return an attribute of an address as a string."""
    return str(_ATTRIBUTES[name.lower()](address))


def _usable_address(address: InterfaceAddress, is_last: bool) -> str:
    network = address.at.network
    inner = network.version == 4 and network.num_addresses > 2
    if is_last:
        return str(network.broadcast_address - (1 if inner else 0))
    return str(network.network_address + (1 if inner else 0))


def _only_version(version: int, value: Callable[[InterfaceAddress], Any]) -> Callable[[InterfaceAddress], Any]:
    return lambda address: value(address) if address.ip.version == version else ""


_ATTRIBUTES: dict[str, Callable[[InterfaceAddress], Any]] = {
    "string": lambda one: one.ip if one.at.network.prefixlen == one.ip.max_prefixlen else one.at,
    "type": lambda one: f"IPv{one.ip.version}",
    "address": lambda one: one.ip,
    "binary": lambda one: f"{int(one.ip):0{one.ip.max_prefixlen}b}",
    "first_usable": lambda one: _usable_address(one, False),
    "hex": lambda one: one.ip.packed.hex(),
    "host": lambda one: one.ip,
    "last_usable": lambda one: _usable_address(one, True),
    "mask_bits": lambda one: one.at.network.prefixlen,
    "netmask": lambda one: one.at.netmask,
    "network": lambda one: one.at.network.network_address,
    "octets": lambda one: " ".join(str(octet) for octet in one.ip.packed),
    "port": lambda one: 0,
    "size": lambda one: one.at.network.num_addresses,
    "broadcast": _only_version(4, lambda one: one.at.network.broadcast_address),
    "uint32": _only_version(4, lambda one: int(one.ip)),
    "uint128": _only_version(6, lambda one: int(one.ip)),
    "name": lambda one: one.name,
    "flags": lambda one: "|".join(sorted(one.interface_flags)),
}


def _attr(name: str, candidates: Addresses) -> str:
    if name.lower() not in _ATTRIBUTES:
        raise TemplateError(f'attr: unsupported attribute "{name}"')
    return format_attribute(name, candidates[0]) if candidates else ""


def _join(name: str, separator: str, candidates: Addresses) -> str:
    if name.lower() not in _ATTRIBUTES:
        raise TemplateError(f'join: unsupported attribute "{name}"')
    return separator.join(format_attribute(name, address) for address in candidates)


FUNCTIONS: dict[str, tuple[tuple[type, ...], Callable[..., Any], bool]] = {
    "GetAllInterfaces": ((), list, True),
    "GetDefaultInterfaces": ((), lambda interfaces: [one for one in interfaces if one.default], True),
    "GetPrivateInterfaces": ((), _private_addresses, True),
    "GetPublicInterfaces": ((), _public_addresses, True),
    "GetPrivateIP": ((), lambda interfaces: _format_first(_private_addresses(interfaces)), True),
    "GetPrivateIPs": ((), lambda interfaces: _format_all(_private_addresses(interfaces, "type,size")), True),
    "GetPublicIP": ((), lambda interfaces: _format_first(_public_addresses(interfaces)), True),
    "GetPublicIPs": ((), lambda interfaces: _format_all(_public_addresses(interfaces, "type,size")), True),
    "GetInterfaceIP": ((str,), _interface_ip, True),
    "GetInterfaceIPs": ((str,), _interface_ips, True),
    "sort": ((str, list), sort_addresses, False),
    "include": ((str, str, list), _include, False),
    "exclude": ((str, str, list), _exclude, False),
    "unique": ((str, list), _unique, False),
    "limit": ((int, list), _limit, False),
    "offset": ((int, list), _offset, False),
    "math": ((str, str, list), _math, False),
    "attr": ((str, list), _attr, False),
    "Attr": ((str, list), _attr, False),
    "join": ((str, str, list), _join, False),
}
"""The functions of templates: the types of their arguments (a piped one is the last), the function, and whether they
also get the host's addresses."""
