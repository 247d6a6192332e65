"""Envoy's hot restart: a new Envoy takes over from the running one of the same proxy.

The two find each other by a number, the *base ID*, which is derived from their common settings. The new one gets the
listening sockets of the old one, which then finishes its requests and exits.
"""

import hashlib
import os
import re
import signal
from collections.abc import Sequence
from pathlib import Path

from agent.cli.commands.connect.envoy_admin import ADDRESSES, fetch_server_info
from mesh.envoy.bootstrap.config import Address

SHARED_MEMORY = "/dev/shm"
"""The shared memory of Envoys, required for hot restarts."""
DRAIN_SECONDS = 5
"""Seconds over which the old Envoy drains its client connections.

It is also the time after which a connection ends that is no longer allowed; see `mesh.envoy.retention`.
"""
PARENT_SHUTDOWN_SECONDS = 15
"""Seconds after which the old Envoy exits in any case."""
_UNIX_SOCKETS = Path("/proc/net/unix")
_PARENT_SOCKET = re.compile(r"@envoy_domain_socket_parent_(\d+)\d@*$", re.MULTILINE)
"""The socket at which an Envoy awaits its successor: the base ID, one digit for the epoch, and padding."""
_SHELL = "/bin/sh"
_PARENT_SCRIPT = """\
"$@" & envoy=$!
trap '' HUP
for name in TERM INT QUIT USR1; do trap "kill -s $name $envoy" $name; done
while wait $envoy; code=$?; kill -0 $envoy 2>/dev/null; do :; done
exit $code"""
"""Runs its arguments, passes signals on, and exits with their exit code."""


def restart_options(proxy_id: str, admin: Address) -> list[str]:
    """Return the options with which Envoy takes over from a running one, if there is one."""
    if not os.access(SHARED_MEMORY, os.W_OK):
        return ["--disable-hot-restart"]
    options = ["--base-id", _base_id(proxy_id, admin), "--restart-epoch", str(next_epoch(proxy_id, admin))]
    return [*options, "--parent-shutdown-time-s", str(PARENT_SHUTDOWN_SECONDS)]


def drain_options(words: Sequence[str]) -> list[str]:
    """Return the options for draining that the user's `words` lack."""
    # By default, Envoy asks only some callers to reconnect, and cuts the requests of the others in the end.
    options = {"--drain-time-s": str(DRAIN_SECONDS), "--drain-strategy": "immediate"}
    return [word for item in options.items() if not any(own.startswith(item[0]) for own in words) for word in item]


def _base_id(proxy_id: str, admin: Address) -> str:
    # The user is included, because users cannot open each other's shared memory.
    identity = f"{os.getuid()} {proxy_id} {admin.host} {admin.port}"
    return str(int.from_bytes(hashlib.sha256(identity.encode()).digest()[:3]) + 1)


def next_epoch(proxy_id: str, admin: Address) -> int:
    """Return the number of consecutive hot restarts, including this one; 0 if there is no Envoy to take over from."""
    running = fetch_server_info(admin).get("command_line_options")
    if not isinstance(running, dict) or running.get("base_id") != _base_id(proxy_id, admin):
        return 0
    epoch = running.get("restart_epoch", 0)
    return epoch + 1 if isinstance(epoch, int) else 0


def is_running(proxy_id: str) -> bool:
    """Return whether this user runs an Envoy for a proxy, also one whose admin interface a failed successor closed."""
    try:
        base_ids = set(_PARENT_SOCKET.findall(_UNIX_SOCKETS.read_text(errors="replace")))
    except OSError:
        return False
    return any(_base_id(proxy_id, address) in base_ids for address in ADDRESSES)


def parent_command(options: list[str]) -> list[str]:
    """Return the words to put before Envoy's command so that it outlives the shell that started it; [] if none.

    With hot restart, Envoy has the kernel end it when its parent exits. So in the background it gets a parent of its
    own. Elsewhere, as under systemd, it keeps the command's process ID.
    """
    if "--disable-hot-restart" in options or not _is_in_background() or not os.access(_SHELL, os.X_OK):
        return []
    return [_SHELL, "-c", _PARENT_SCRIPT, "lictor-envoy"]


def _is_in_background() -> bool:
    """Return whether this process was started by nohup, by `&` in a script, or by `&` on a terminal."""
    if signal.SIG_IGN in (signal.getsignal(signal.SIGHUP), signal.getsignal(signal.SIGINT)):
        return True
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) != os.getpgrp()
    except OSError:
        return False
