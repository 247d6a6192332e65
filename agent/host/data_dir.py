"""The data directory: it is locked while an agent runs, and stores the node's identity."""

import fcntl
import json
import logging
import os
import re
import time
import uuid
from pathlib import Path

from agent.config.settings import Config, ConfigError
from agent.host.data_format import require_known_format
from model.durable_files import make_directory, write_atomically
from model.go.errors import go_text
from server.raft.storage.directory import raft_directory

log = logging.getLogger("lictor.agent")

_TRUNCATED_ID = re.compile("[0-9a-f-]{0,35}")
"""A node ID that may be truncated after a power failure."""
METADATA = "server_metadata.json"
LAST_SEEN_INTERVAL = 3600.0
"""Seconds between two updates of a server's last-seen timestamp."""


class DataDir:
    """The directory of one agent, locked until it is released; `path` is None for an agent without storage."""

    def __init__(self, config: Config) -> None:
        """Lock the directory, and check that it belongs to this node. Raises ConfigError."""
        self.path = Path(config.data_dir) if config.data_dir and not config.dev else None
        self._lock = _lock_directory(self.path) if self.path is not None else -1
        try:
            if self.path is not None:
                require_known_format(self.path)
            if self.path is not None and config.server:
                problem = check_offline_time(self.path, config.server_rejoin_age_max)
                if problem:
                    raise ConfigError(problem)
            initial_id = find_configured_id(config)
            self.node_id = (
                resolve_node_id(self.path, config.node_id, initial_id)
                if self.path is not None
                else initial_id or str(uuid.uuid4())
            )
            """The node's UUID, stable as long as the directory exists."""
        except BaseException:
            self.release()
            raise

    def release(self) -> None:
        """Release the lock."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1


def _lock_directory(path: Path) -> int:
    """Lock a directory; returns the lock's file descriptor. Raises ConfigError."""
    lock = -1
    try:
        make_directory(path)
        lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if lock >= 0:
            os.close(lock)
        if isinstance(error, BlockingIOError):
            raise ConfigError(f"data_dir {path} is in use by another agent") from None
        cure = ""
        if isinstance(error, PermissionError):
            cure = (
                f". Give it to the agent's user (sudo install -d -o {os.getuid()} {path}), "
                "or choose another directory, such as -data-dir=$HOME/.local/state/lictor"
            )
        raise ConfigError(f"data_dir {path}: {go_text(error)}{cure}") from None
    return lock


def find_configured_id(config: Config) -> str:
    """Return the node ID that a configuration gives to a new node; "" if it is random."""
    return config.node_id or (derive_host_id() if config.host_node_id else "")


def resolve_node_id(directory: Path, configured_id: str, initial_id: str = "") -> str:
    """Store and return the node ID: the configured one, else the stored one, else `initial_id` or a random one.

    Raises ConfigError if the directory's Raft state belongs to another node, or OSError.
    """
    path = directory / "node-id"
    try:
        stored = path.read_text("utf-8", "replace").strip("\0 \t\r\n").lower()
    except FileNotFoundError:
        stored = None
    if stored and not _TRUNCATED_ID.fullmatch(stored):
        if configured_id and stored != configured_id:
            if (owner := _read_raft_id(directory)) not in ("", configured_id):
                raise ConfigError(f"data_dir {directory} belongs to node {owner}, not to {configured_id}")
            log.warning("node_id replaces the stored ID: stored=%s node_id=%s", stored[:64], configured_id)
            write_atomically(path, configured_id.encode(), 0o644)
            return configured_id
        try:
            return str(uuid.UUID(stored))
        except ValueError:
            raise ConfigError(f"{path} does not hold a node ID: {stored[:64]!r}") from None
    raft_id = _read_raft_id(directory)
    identifier = raft_id or configured_id or initial_id or str(uuid.uuid4())
    if stored is not None:
        source = "that of its Raft state" if raft_id else "the configured one" if configured_id else "a new one"
        log.warning("%s is empty or incomplete: the node's ID is %s, %s", path, identifier, source)
    write_atomically(path, identifier.encode(), 0o644)
    return identifier


def _read_raft_id(directory: Path) -> str:
    """Return the ID in the Raft state, if there is one."""
    if not (raft := raft_directory(directory)).exists():
        return ""
    from server.raft.storage.recovery import read_server_id  # Client agents do not load Raft's modules.

    return read_server_id(raft)


def derive_host_id() -> str:
    """Return a node ID derived from the machine's ID, the same at every start; "" without a machine ID."""
    for path in ("/etc/machine-id", "/var/lib/dbus/machine-id", "/sys/class/dmi/id/product_uuid"):
        try:
            text = Path(path).read_text().strip()
        except OSError:
            continue
        if text:
            return str(uuid.uuid5(uuid.NAMESPACE_OID, f"lictor node {text.lower()}"))
    return ""


def update_last_seen(directory: Path) -> None:
    """Store the time as the server's last-seen timestamp. Raises OSError."""
    write_atomically(directory / METADATA, json.dumps({"last_seen_unix": int(time.time())}).encode())


def check_offline_time(directory: Path, limit: float) -> str:
    """Return why a server must not rejoin after more than `limit` seconds offline; "" if it may."""
    path = directory / METADATA
    try:
        last_seen = float(json.loads(path.read_bytes())["last_seen_unix"])
        formatted = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(last_seen))
    except FileNotFoundError:
        return ""
    except (OSError, ValueError, KeyError, TypeError, OverflowError) as error:
        log.warning("cannot check how long this server was offline: file=%s error=%s", path, error)
        return ""
    if time.time() - last_seen <= limit:
        return ""
    now = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
    return (
        "refusing to rejoin cluster because server has been offline for more than the configured server_rejoin_age_max "
        f"({limit / 3600:g}h): it was last alive at {formatted}, and this host's clock says {now}. If "
        "the clock is wrong, "
        "set it and start again. To come back with its data, raise server_rejoin_age_max for this start, or remove "
        f"{path}: that loses nothing. Only a server that the others have since replaced should start with an empty "
        "data directory"
    )
