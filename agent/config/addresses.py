"""Addresses in the configuration: literal ones, and templates that select addresses of this host."""

import functools
import ipaddress
import socket

from agent.clouds.auto_join import is_provider_query, parse_query
from agent.config import interfaces
from agent.config.interfaces import InterfaceAddress
from agent.config.settings import ConfigError
from agent.config.template import is_template, render
from http_client.clouds.errors import CloudError
from model.go.errors import format_address
from model.go.template import TemplateError

ANY = ("0.0.0.0", "::")


@functools.lru_cache(1)
def _host_addresses() -> tuple[InterfaceAddress, ...]:
    return tuple(interfaces.list_host_addresses())


def render_template(key: str, text: str) -> str:
    """Return a string with its templates replaced. Raises ConfigError."""
    if not is_template(text):
        return text
    try:
        return render(text, _host_addresses())
    except TemplateError as error:
        raise ConfigError(f"{key}: unable to parse address template {text!r}: {error}") from None


def is_ip_address(text: str) -> bool:
    """Return whether a string is an IPv4 or IPv6 address."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def parse_address(key: str, text: str) -> str:
    """Parse one address; a template must result in exactly one. Raises ConfigError."""
    words = render_template(key, text).split()
    if is_template(text) and not words:
        raise ConfigError(f"{key}: no addresses found, please configure one with {key!r}: {text!r} gives none")
    if is_template(text) and len(words) > 1:
        raise ConfigError(f"{key}: multiple addresses found, please configure one: {' '.join(words)}")
    try:
        address = ipaddress.ip_address((words[0] if len(words) == 1 else text).strip("[]"))
    except ValueError:
        raise ConfigError(f"{key}: failed to parse address {text!r}: it is not an IP address") from None
    if isinstance(address, ipaddress.IPv6Address) and not key.endswith("_ipv6"):
        address = address.ipv4_mapped or address
    return str(address)


def parse_optional_address(key: str, text: str) -> str:
    """Parse one address; returns "" for an empty string or template result. Raises ConfigError."""
    return parse_address(key, text) if render_template(key, text).strip() else ""


def parse_addresses(key: str, text: str, default: list[str]) -> list[str]:
    """Parse addresses and `unix://` paths, separated by spaces, without duplicates. Raises ConfigError."""
    words = render_template(key, text).split()
    if not words:
        if text.strip() and key == "client_addr":  # The others fall back to that.
            raise ConfigError(f"{key}: no addresses found: {text!r} gives none")
        return default
    return list(dict.fromkeys(word if word.startswith("unix://") else parse_address(key, word) for word in words))


def parse_join_addresses(key: str, texts: list[str]) -> list[str]:
    """Parse addresses or names to join; templates are replaced by all of their results. Raises ConfigError.

    `provider=...` is kept as it is: clouds are queried at each attempt to join.
    """
    join_addresses = []
    for text in texts:
        if not text.strip():
            continue  # The result of an empty template.
        if is_provider_query(text):
            try:
                parse_query(text)
            except CloudError as error:
                raise ConfigError(f"{key}: {error}") from None
            join_addresses.append(text.strip())
            continue
        words = [text] if not is_template(text) else render_template(key, text).split()
        for word in words:
            problem = _check_join_address(word)
            if problem:
                raise ConfigError(f"{key}: {word!r} {problem}")
            join_addresses.append(word.strip())
    return join_addresses


def _check_join_address(text: str) -> str:
    """Return why a string is not an address to join; "" if it may be one."""
    if "=" in text:
        return "is not an address: lictor does not run commands to discover agents"
    if not text.strip() or len(text) > 255 or any(character.isspace() for character in text.strip()):
        return "is neither an address nor a name"
    return ""


def resolve_recursor(text: str) -> str:
    """Return a DNS server as an IP address with an optional port. Blocks to look up a name. Raises ConfigError."""
    host, port = text, "53"
    if text.startswith("["):
        host, _, port = text[1:].partition("]")
        port = port.removeprefix(":") or "53"
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    if not (text and port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise ConfigError(f"recursors: {text!r} has no valid port", exit_code=2)
    if is_ip_address(host):
        return host if text.endswith("]") else text
    try:
        results = socket.getaddrinfo(host or "127.0.0.1", None, type=socket.SOCK_DGRAM)
    except (OSError, ValueError):
        raise ConfigError(f"recursors: {text!r} is neither an IP address nor a known host", exit_code=2) from None
    *_, address = min(results, key=lambda result: result[0] != socket.AF_INET)
    return format_address(str(address[0]), int(port))


def choose_by_family(bind: str, *addresses: str) -> str:
    """Return the first of some optional addresses whose family a listener at `bind` can serve, or ""."""
    usable = (address for address in addresses if bind in ANY or (":" in address) == (":" in bind))
    return next(filter(None, usable), "")


def find_advertise_address(bind: str) -> str:
    """Return the address to advertise when `bind` is 0.0.0.0 or ::. Raises ConfigError.

    That is the only private IPv4 address or the only public IPv6 address, as in Consul. Without one, it is the source
    address of outgoing connections; without a default route, the only address of the other kind, or else the loopback.
    """
    version = 6 if bind == "::" else 4
    addresses = [address for address in _host_addresses() if address.ip.version == version]
    private = {str(address.ip) for address in addresses if address.is_private}
    public = {str(address.ip) for address in addresses if address.is_public}
    preferred, other = ("private", private), ("public", public)
    if version == 6:
        preferred, other = other, preferred
    if only := _only_address(version, *preferred):
        return only
    source = find_source_address(version)
    return (ipaddress.ip_address(source).is_loopback and _only_address(version, *other)) or source


def _only_address(version: int, kind: str, candidates: set[str]) -> str:
    """Return the only candidate, or "" if there is none. Raises ConfigError if there are several."""
    if len(candidates) > 1:
        first, *_ = ordered = sorted(candidates)
        raise ConfigError(
            f"Multiple {kind} IPv{version} addresses found ({', '.join(ordered)}). "
            f"Please configure one with 'bind' and/or 'advertise', such as -bind={first}"
        )
    return next(iter(candidates), "")


def find_source_address(version: int = 4) -> str:
    """Return the source address of outgoing connections (without sending anything)."""
    family, target, loopback = (
        (socket.AF_INET6, "2001:db8::1", "::1") if version == 6 else (socket.AF_INET, "192.0.2.1", "127.0.0.1")
    )
    probe = socket.socket(family, socket.SOCK_DGRAM)
    try:
        probe.connect((target, 9))
        return str(probe.getsockname()[0])
    except OSError:
        return loopback
    finally:
        probe.close()
