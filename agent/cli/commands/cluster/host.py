"""The directories and files of a host that `lictor cluster` sets up."""

import contextlib
import os
import pwd
import shutil
import socket
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from agent.cli.commands.cluster.config_file import (
    SHARED_FILES,
    SHARED_HEADER,
    Settings,
    change_file,
    compose_file,
    compose_shared_files,
)
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output_files import write_files
from agent.cli.stored_token import ADDRESS_FILE, TOKEN_FILE, StoredToken, find_user_directory
from agent.cluster.generation_file import FILE as GENERATIONS
from agent.cluster.generation_file import encode_generations
from agent.config.load import read_files
from agent.config.settings import Config, ConfigError
from agent.config.sources import merge_sources, read_sources
from gossip.serf.key_queries import decode_key
from model.durable_files import make_directory
from model.generations import Generation
from model.go.errors import format_address, go_text
from server.raft.errors import CorruptLog
from server.raft.storage.directory import raft_directory

SYSTEM_CONFIG_DIR, SYSTEM_DATA_DIR = Path("/etc/lictor.d"), Path("/var/lib/lictor")
_PREVIOUS = "previous"
_IGNORED_DATA = frozenset({"lost+found", "lock", "logs", _PREVIOUS})


class Host:
    """A configuration directory and a data directory: the system's for root, and the user's for others."""

    def __init__(self, flags: Flags) -> None:
        """Raises CommandError."""
        if (user_directory := find_user_directory()) is None:
            raise CommandError("HOME is not set: it is needed to store the token")
        self._user_directory = user_directory
        if os.geteuid() == 0:
            config_dir, data_dir = SYSTEM_CONFIG_DIR, SYSTEM_DATA_DIR
        else:
            state = os.environ.get("XDG_STATE_HOME", "")
            config_dir = user_directory / "agent.d"
            data_dir = Path(state if os.path.isabs(state) else Path.home() / ".local/state", "lictor")
        self.config_dir = Path(os.path.abspath(flags.values.get("config-dir") or config_dir))
        self.data_dir = Path(os.path.abspath(flags.values.get("data-dir") or data_dir))
        self.config_file = self.config_dir / "cluster.hcl"
        self.init_file = self.config_dir / "cluster-init.hcl"
        """Exists only while `init` is unfinished."""
        self.ca_file = self.config_dir / "cluster-tls" / "ca.pem"
        self.ca_key_file = self.ca_file.with_name("ca-key.pem")
        self.backup_dir = self.config_dir / "cluster-backup"
        """The configuration of the snapshot agent; exists only if `cluster backup` has set one up."""

    def is_set_up(self) -> bool:
        return os.path.exists(self.config_file)

    def has_data(self) -> bool:
        return self.data_dir.is_dir() and bool(set(os.listdir(self.data_dir)) - _IGNORED_DATA)

    def has_raft_state(self) -> bool:
        """Return whether this host has been a server of a cluster, and still has that data."""
        if not (raft_directory(self.data_dir) / "log").is_dir():
            return False
        if any((raft_directory(self.data_dir) / "snapshots").glob("*")):
            return True
        from server.raft.storage.recovery import inspect_directory  # Clients do not need Raft's modules.

        try:
            return inspect_directory(self.data_dir).last_index > 0
        except (CorruptLog, OSError):
            return True

    def read_config(self) -> Config:
        """Return the configuration of a host that is set up, and use its data directory. Raises CommandError."""
        config = _read_config([("dir", str(self.config_dir))])
        self.data_dir = Path(config.data_dir)
        return config

    def compose(self, settings: Settings) -> str:
        """Return the text of the configuration file."""
        return compose_file(settings, self.data_dir, self.ca_file, self.ca_key_file)

    def change_config(self, values: Mapping[str, object]) -> Config:
        """Change top-level settings in the configuration file; returns the result. Raises CommandError, OSError."""
        text, owner = self.config_file.read_text(), self.config_file.stat()
        write_files({self.config_file: change_file(text, values).encode()})
        os.chown(self.config_file, owner.st_uid, owner.st_gid)
        config = self.read_config()
        for key, value in values.items():
            if key == "encrypt":
                if config.gossip.lan.key != decode_key(str(value)):
                    raise CommandError(f"Another file in {self.config_dir} sets encrypt: remove it there")
            elif isinstance(value, str) and value and getattr(config, key) != value:
                raise CommandError(f"Another file in {self.config_dir} sets {key}: change it to {value} there")
        return config

    def preview(self, settings: Settings) -> Config:
        """Return the configuration that the agent would have. Raises CommandError if other files undo the settings."""
        with tempfile.TemporaryDirectory() as directory:
            draft = Path(directory, self.config_file.name)
            draft.write_text(self.compose(settings))
            others = self._list_other_files()
            for path, text in self._compose_shared_files(settings).items():
                others.append(Path(directory, path.name))
                others[-1].write_text(text)
            alone = _list_essentials(_read_config([("file", str(draft))]))
            config = _read_config([("file", str(path)) for path in sorted((*others, draft), key=lambda p: p.name)])
        if changed := [key for key, value in _list_essentials(config).items() if value != alone[key]]:
            raise CommandError(
                f"Other files in {self.config_dir} would override {', '.join(changed)}. Remove these settings from "
                "them, or use another -config-dir"
            )
        find_http_address(config)
        return config

    def _list_other_files(self) -> list[Path]:
        paths = (path for suffix in ("hcl", "json") for path in self.config_dir.glob(f"*.{suffix}"))
        return [path for path in paths if path != self.config_file]

    def _compose_shared_files(self, settings: Settings) -> dict[Path, str]:
        """Return the files with the other servers' segments and ports, unless this host has its own."""
        try:
            sources = read_sources([("file", str(path)) for path in self._list_other_files()], "").parsed
        except ConfigError as error:
            raise CommandError(f"The agent's configuration is invalid: {error}") from None
        texts = compose_shared_files(settings.shared, merge_sources(sources).values)
        return {self.config_dir / name: text for name, text in texts.items() if not (self.config_dir / name).exists()}

    def check_unused(self) -> None:
        """Raise CommandError unless the data directory is new, and all directories can be written."""
        for flag, path in (("-config-dir", self.config_dir), ("-data-dir", self.data_dir), ("", self._user_directory)):
            existing = next(parent for parent in (path, *path.parents) if os.path.exists(parent))
            if not existing.is_dir() or not os.access(existing, os.W_OK | os.X_OK):
                cure = f"Use sudo, or another {flag}" if flag else "Set XDG_CONFIG_HOME to another directory"
                raise CommandError(f"Cannot write to {existing}. {cure}")
        if self.has_data():
            raise CommandError(
                f"{self.data_dir} is not empty: it may belong to another cluster. Stop the agent that uses it and move "
                "it away, or use another -data-dir"
            )
        if any(path.is_relative_to(self.data_dir) for path in (self.config_dir, self._user_directory)):
            raise CommandError(f"-data-dir: {self.data_dir} must not contain the configuration or the stored token")

    def write(self, settings: Settings, authorities: str, key: str, account: str, is_first: bool = False) -> None:
        """Write all files or none, readable only for this user and the agent's `account`. Raises OSError."""
        files = {self.ca_file: authorities}
        if key:
            files[self.ca_key_file] = key
        if is_first:
            files[self.init_file] = "# Removed by `lictor cluster init` when it has finished.\nbootstrap = true\n"
        files |= self._compose_shared_files(settings)
        files[self.config_file] = self.compose(settings)  # Last: it marks the host as set up.
        owner = pwd.getpwnam(account) if account else None
        shutil.rmtree(self.backup_dir, ignore_errors=True)  # Its token is of an earlier cluster.
        make_directory(self.data_dir, 0o750 if owner else 0o700)
        make_directory(self.ca_file.parent)
        write_files({path: text.encode() for path, text in files.items()}, 0o600)
        if settings.generations:
            self.store_generations(settings.generations, account)
        if owner is not None:
            os.chown(self.data_dir, owner.pw_uid, owner.pw_gid)
            for path in (self.config_dir, self.ca_file.parent, *files):
                os.chown(path, -1, owner.pw_gid)
                path.chmod(0o750 if path.is_dir() else 0o640)

    def store_generations(self, generations: Mapping[str, Generation], account: str) -> None:
        """Write the generations for the agent, which runs as `account`. Raises OSError."""
        owner = pwd.getpwnam(account) if account else None
        if not self.data_dir.is_dir():
            make_directory(self.data_dir, 0o750 if owner else 0o700)
            if owner is not None:
                os.chown(self.data_dir, owner.pw_uid, owner.pw_gid)
        write_files({self.data_dir / GENERATIONS: encode_generations(generations)}, 0o644)

    def _list_shared_files(self) -> list[Path]:
        """Return the files with the other servers' settings, unless the operator has replaced them."""
        paths = (self.config_dir / name for name in SHARED_FILES)
        return [path for path in paths if path.exists() and path.read_bytes().startswith(SHARED_HEADER.encode())]

    def erase(self) -> None:
        """Remove what an unfinished `init` has written; the data directory was empty before."""
        for path in self.data_dir.iterdir() if self.data_dir.is_dir() else ():
            if path.name in ("lost+found", _PREVIOUS):
                continue
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
        for path in (self.config_file, *self._list_shared_files(), self.ca_key_file, self.ca_file, self.init_file):
            path.unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            self.ca_file.parent.rmdir()

    def set_aside(self) -> Path:
        """Move all that belongs to the host's identity into a new directory, which is returned. Raises OSError."""
        make_directory(self.data_dir / _PREVIOUS, 0o700)
        directory = Path(tempfile.mkdtemp(prefix=time.strftime("%Y-%m-%d-"), dir=self.data_dir / _PREVIOUS))
        data = [path for path in self.data_dir.iterdir() if path.name not in _IGNORED_DATA]
        for path in filter(
            Path.exists, (*data, self.backup_dir, *self._list_shared_files(), self.config_file, self.ca_file.parent)
        ):
            shutil.move(path, directory)
        return directory

    def read_node_id(self) -> str:
        """Return the ID of the host's node; "" before its agent has started."""
        path = self.data_dir / "node-id"
        return path.read_text(errors="replace").strip() if path.exists() else ""

    @property
    def token_file(self) -> Path:
        return self._user_directory / TOKEN_FILE

    def store_token(self, token: StoredToken) -> Path:
        """Store a token for this user, and for the one who ran sudo; returns the latter's file. Raises OSError."""
        path = _write_token(self._user_directory, token)
        if os.geteuid() == 0 and (user_id := os.environ.get("SUDO_UID", "0")).isdigit() and int(user_id):
            try:
                user = pwd.getpwuid(int(user_id))
                with _acting_as(user):  # The user controls the path, and could point it anywhere.
                    return _write_token(Path(user.pw_dir, ".config", "lictor"), token)
            except (OSError, KeyError) as error:
                print(f"The token is stored only for root: {go_text(error)}")
        return path


def find_http_address(config: Config) -> str:
    """Return the URL of the agent's API on this host. Raises CommandError."""
    if config.ports.http <= 0:
        raise CommandError("ports.http: `lictor cluster` needs a fixed HTTP port; turn it off afterwards")
    host = config.http_addrs[0]
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    return host if host.startswith("unix://") else f"http://{format_address(host, config.ports.http)}"


@contextlib.contextmanager
def hold_ports(config: Config) -> Iterator[None]:
    """Listen on the agent's TCP ports, so that a server can test them. Raises CommandError if one is not available."""
    ports = config.ports
    cluster_ports = (ports.serf_lan, ports.server, ports.serf_wan) if config.server else (ports.serf_lan,)
    places = [(config.bind_addr, port) for port in (*cluster_ports * config.gossip.is_enabled, ports.metrics)]
    places += [(segment.bind, segment.port) for segment in config.gossip.segments]
    for hosts, port in (
        (config.http_addrs, ports.http),
        (config.dns_addrs, ports.dns),
        (config.grpc_addrs, ports.grpc),
        (config.grpc_tls_addrs, ports.grpc_tls),
    ):
        places += [(host, port) for host in hosts if not host.startswith("unix://")]
    with contextlib.ExitStack() as stack:
        for host, port in places:
            if port <= 0:
                continue
            try:
                family = socket.AF_INET6 if ":" in host else socket.AF_INET
                stack.enter_context(socket.create_server((host, port), family=family))
            except OSError as error:
                reason = os.strerror(error.errno or 0).lower()
                cure = "Stop the program that uses it, such as another agent"
                if "in use" not in reason:
                    cure = f"Check -bind. If the other hosts reach this one through NAT, use -advertise={host} instead"
                raise CommandError(f"Cannot listen on {format_address(host, port)}: {reason}. {cure}") from None
        yield


def _read_config(sources: list[tuple[str, str]]) -> Config:
    try:
        return read_files(sources, "")[0]
    except ConfigError as error:
        raise CommandError(f"The agent's configuration is invalid: {error}") from None


def _list_essentials(config: Config) -> dict[str, object]:
    """Return the settings on which the host's identity and security depend, by key."""
    rpc = config.tls.internal_rpc
    return {
        **{key: getattr(config, key) for key in ("node_name", "datacenter", "domain", "server", "data_dir")},
        **{key: getattr(config, key) for key in ("bind_addr", "bootstrap", "bootstrap_expect")},
        "primary_datacenter": config.primary_datacenter or config.datacenter,
        "encrypt": (config.gossip.lan.key, config.gossip.lan.verify_incoming, config.gossip.lan.verify_outgoing),
        "gossip": config.gossip.is_enabled,
        "segment": config.gossip.segment,
        "acl": (config.acl.enabled, config.acl.default_policy, config.acl.tokens.agent),
        "tls": (rpc.ca_file, rpc.ca_key_file, rpc.cert_file, rpc.verify_incoming, rpc.verify_outgoing),
        "verify_server_hostname": config.tls.verify_server_hostname,
        "auto_encrypt": (config.auto_encrypt.tls, config.auto_encrypt.allow_tls),
        "connect.enabled": config.connect_enabled,
    }


def _write_token(directory: Path, token: StoredToken) -> Path:
    """Write a token's files. Another token is kept beside it, as it may be the only one of another cluster."""
    path = directory / TOKEN_FILE
    make_directory(directory, 0o700)
    files = {path: f"{token.secret}\n".encode(), directory / ADDRESS_FILE: f"{token.address}\n".encode()}
    if path.exists() and (previous := path.read_bytes()) != files[path]:
        number = 1
        while (backup := path.with_suffix(f".{number}")).exists():
            number += 1
        files[backup] = previous
        print(f"The previously stored token is kept as {backup}")
    write_files(files, 0o600)
    return path


@contextlib.contextmanager
def _acting_as(user: pwd.struct_passwd) -> Iterator[None]:
    group, groups = os.getegid(), os.getgroups()
    try:
        os.setgroups([])
        os.setegid(user.pw_gid)
        os.seteuid(user.pw_uid)
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)
