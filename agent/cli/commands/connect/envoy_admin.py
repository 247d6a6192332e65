"""The admin interfaces of this host's Envoys: reserves a port for a new one, and finds those that are running.

Envoys are asked directly, so this works while the agent is down.
"""

import errno
import json
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from agent.cli.commands.connect.envoy_grpc import resolve_address
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError
from mesh.envoy.bootstrap.config import DEFAULT_ADMIN, SIDECAR_FOR, Address, bind_address
from model.go.errors import format_address

ADDRESSES = tuple(DEFAULT_ADMIN._replace(port=DEFAULT_ADMIN.port + offset) for offset in range(256))
"""The admin addresses of Envoys without -admin-bind; as many as an agent has ports for sidecars by default."""
_RANGE = f"{ADDRESSES[0].port} to {ADDRESSES[-1].port}"
TIMEOUT = 5.0


def parse_admin_bind(text: str) -> Address:
    """Parse the value of -admin-bind; port 0 means any. Raises BootstrapError, CommandError."""
    host, port = bind_address("-admin-bind", text, min_port=0)
    return Address("127.0.0.1" if host == "localhost" else resolve_address(host, "admin bind"), port)


def choose_port(admin: Address) -> Address:
    """Return the address with a free port. Envoy could choose one, but its listeners for metrics must know it."""
    with socket.socket(socket.AF_INET6 if ":" in admin.host else socket.AF_INET) as listener:
        listener.bind(admin)
        return admin._replace(port=listener.getsockname()[1])


def format_admin(admin: Address) -> str:
    """Return the `host:port` at which this host reaches an admin interface."""
    return format_address({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(admin.host, admin.host), admin.port)


def is_listening(address: Address) -> bool:
    """Return whether a process of this host listens at an address, or at one that overlaps it."""
    with socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind(address)
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def reserve_address() -> Address:
    """Return the first free admin address, reserved until this process, or the Envoy that replaces it, exits.

    Envoy takes a moment to listen, during which another command would find the same port free. So the UDP port of the
    same number serves as a lock: like the TCP port, it is shared by all users of a network namespace.
    Raises CommandError.
    """
    for address in ADDRESSES:
        with socket.socket(type=socket.SOCK_DGRAM) as lock, socket.socket() as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                lock.bind(address)
                listener.bind(address)
            except OSError:
                continue
            os.set_inheritable(lock.detach(), True)
            return address
    raise CommandError(f"No port from {_RANGE} is free for Envoy's admin interface: set -admin-bind")


def fetch_server_info(admin: Address) -> dict[str, Any]:
    """Return the server info of the Envoy with this admin interface; {} if there is none."""
    try:
        with send(Request("GET", f"http://{format_admin(admin)}/server_info"), TIMEOUT) as response:
            info = json.loads(response.read(1 << 20))
        return info if isinstance(info, dict) else {}
    except (ExchangeError, ValueError, RecursionError):
        return {}


def list_envoys() -> dict[Address, dict[str, Any]]:
    """Return the `node` of every Envoy at one of `ADDRESSES`; each has `metadata`."""
    with ThreadPoolExecutor(16) as pool:
        nodes = [info.get("node") for info in pool.map(fetch_server_info, ADDRESSES)]
    return {
        address: node
        for address, node in zip(ADDRESSES, nodes, strict=True)
        if isinstance(node, dict) and isinstance(node.get("metadata"), dict)
    }


def find_admin(flags: Flags, address_flag: str, default: str = "") -> str:
    """Return the admin address that a command is about: the flag's, that of -sidecar-for, or else the default.

    Raises CommandError.
    """
    service_id = flags["sidecar-for"]
    if flags[address_flag] or not service_id:
        return str(flags[address_flag] or default or format_admin(DEFAULT_ADMIN))
    namespace = flags["namespace"] or os.environ.get("CONSUL_NAMESPACE", "")
    matches = [
        format_admin(address)
        for address, node in list_envoys().items()
        if _is_sidecar_for(node, service_id) and namespace in ("", node["metadata"].get("namespace"))
    ]
    if not matches:
        raise CommandError(
            f"No Envoy for {service_id} has its admin interface at a port from {_RANGE}. "
            f"If it is running with another address, set -{address_flag}"
        )
    if len(matches) > 1:
        raise CommandError(
            f"Several Envoys are running for {service_id}, at {', '.join(matches)}: set -namespace or -{address_flag}"
        )
    return matches[0]


def _is_sidecar_for(node: dict[str, Any], service_id: str) -> bool:
    """Return whether a node is a service's sidecar; one with another bootstrap configuration, by its usual ID."""
    named = node["metadata"].get(SIDECAR_FOR) or str(node.get("id")).removesuffix("-sidecar-proxy")
    return str(named).lower() == service_id.lower()
