"""Envoy's hot restart: a new Envoy takes over from the running one of the same proxy.

The two find each other by a number, the *base ID*, which is derived from their common settings. The new one gets the
listening sockets of the old one, which then finishes its requests and exits.
"""

import hashlib
import json
import os
from typing import Any

from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError
from mesh.envoy.bootstrap.config import Address
from model.go.errors import format_address

SHARED_MEMORY = "/dev/shm"
"""The shared memory of Envoys, required for hot restarts."""
DRAIN_SECONDS = 5
"""Seconds over which the old Envoy drains its client connections.

This also applies when a listener changes: open connections must not keep the old rules for Envoy's default of ten
minutes.
"""
PARENT_SHUTDOWN_SECONDS = 15
"""Seconds after which the old Envoy exits in any case."""


def restart_options(proxy_id: str, admin: Address) -> list[str]:
    """Return the options with which Envoy takes over from a running one, if there is one."""
    drain = ["--drain-time-s", str(DRAIN_SECONDS)]
    if not os.access(SHARED_MEMORY, os.W_OK):
        return ["--disable-hot-restart", *drain]
    # The user is included, because users cannot open each other's shared memory.
    identity = f"{os.getuid()} {proxy_id} {admin.host} {admin.port}"
    base = int.from_bytes(hashlib.sha256(identity.encode()).digest()[:3]) + 1
    options = ["--base-id", str(base), "--restart-epoch", str(_next_epoch(base, admin))]
    return [*options, *drain, "--parent-shutdown-time-s", str(PARENT_SHUTDOWN_SECONDS)]


def _next_epoch(base: int, admin: Address) -> int:
    """Return the restart epoch: the number of consecutive hot restarts, including this one."""
    running = _fetch_server_info(admin).get("command_line_options")
    if not isinstance(running, dict) or running.get("base_id") != str(base):
        return 0
    epoch = running.get("restart_epoch", 0)
    return epoch + 1 if isinstance(epoch, int) else 0


def _fetch_server_info(admin: Address) -> dict[str, Any]:
    """Return the server info of the Envoy with this admin interface; {} if there is none."""
    if not admin.port:
        return {}
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(admin.host, admin.host)
    try:
        with send(Request("GET", f"http://{format_address(host, admin.port)}/server_info"), 5) as response:
            info = json.loads(response.read(1 << 20))
        return info if isinstance(info, dict) else {}
    except (ExchangeError, ValueError):
        return {}
