"""Matches hosts against the listeners and routes of a gateway, including wildcards.

`*.example.com` stands for every name below example.com, however deep, but not for example.com itself.
"""

import re
from collections.abc import Iterable, Sequence

ANY = "*"
"""Every host."""
_PORT = re.compile(r":[0-9]+$")
_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_NAME = re.compile(rf"{_LABEL}(\.{_LABEL})*\.?")


def is_gateway_host(text: str) -> bool:
    """Return whether a string is a host name as entries may spell it: in any case, with `_`, or with a final dot."""
    return _NAME.fullmatch(text) is not None


def without_port(host: str) -> str:
    """Return the host of `HOST` or `HOST:PORT`."""
    return _PORT.sub("", host)


def covers(general: str, host: str) -> bool:
    """Return whether a host pattern covers another one."""
    if general in (ANY, host):
        return True
    return general.startswith("*.") and host != ANY and host.removeprefix(ANY).endswith(general[1:])


def common_hosts(listener: str, route: Sequence[str]) -> list[str]:
    """Return the hosts of a route that apply at a listener; a route without any inherits the listener's."""
    matches = [host if covers(listener, host) else listener if covers(host, listener) else "" for host in route]
    return [host for host in dict.fromkeys(matches) if host] if route else [listener]


def most_specific_listener(host: str, listeners: Iterable[str]) -> str:
    """Return the most specific listener on a port that covers a host; "" for none."""
    covering = (name for name in listeners if covers(name, host))
    return max(covering, key=lambda name: (not name.startswith(ANY), len(name)), default="")
