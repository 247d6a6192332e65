"""The `limits` and `unix_sockets` stanzas."""

import grp
import pwd
import re

from agent.config.settings import ConfigError, Limits, UnixSockets
from agent.config.settings_reader import SettingsReader


def read_limits(read: SettingsReader) -> Limits:
    """Read the limits of connections and handshakes. Raises ConfigError naming the key."""
    default = Limits()
    return Limits(
        http_max_conns_per_client=read.number("http_max_conns_per_client", default.http_max_conns_per_client),
        https_handshake_timeout=max(0.0, read.seconds("https_handshake_timeout")) or default.https_handshake_timeout,
        rpc_client_timeout=max(0.0, read.seconds("rpc_client_timeout", default.rpc_client_timeout)),
        rpc_handshake_timeout=max(0.0, read.seconds("rpc_handshake_timeout", default.rpc_handshake_timeout)),
        rpc_max_conns_per_client=read.number("rpc_max_conns_per_client", default.rpc_max_conns_per_client),
    )


def read_unix_sockets(read: SettingsReader) -> UnixSockets:
    """Read owner and mode of Unix sockets. Raises ConfigError naming the key."""
    mode = read.string("mode")
    if mode and not re.fullmatch(r"0?[0-7]{1,4}", mode):
        raise ConfigError(f"unix_sockets.mode: {mode!r} is not an octal file mode such as 0700")
    return UnixSockets(
        user=_resolve_id("user", read.string("user")),
        group=_resolve_id("group", read.string("group")),
        mode=int(mode, 8) if mode else None,
    )


def _resolve_id(key: str, text: str) -> int | None:
    """Return a numeric user or group ID, from a number or a name of this host; None leaves it unchanged."""
    if text in ("", "-1"):
        return None
    if text.isascii() and text.isdigit() and len(text) <= 10:
        return int(text)
    try:
        return pwd.getpwnam(text).pw_uid if key == "user" else grp.getgrnam(text).gr_gid
    except KeyError:
        raise ConfigError(f"unix_sockets.{key}: this host has no {key} {text!r}") from None
