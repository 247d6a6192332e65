"""The balancer's maps and links. They are pinned in a directory, and so outlive its process."""

import errno
import fcntl
import os
import platform
import re
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from agent.balancer import bpf
from agent.balancer.programs import SOCKET_STORAGE_SIZE, compose_programs
from agent.balancer.tables import KEY_SIZE, VALUE_SIZE, Table

MAX_SERVICES = 4096
_SERVICES, _SOCKETS = "lictor-services-1", "lictor-sockets-1"
"""The names of the pinned maps. A release whose programs cannot read an earlier layout must change its number."""
_LINK = re.compile(r"lictor-link-(?P<cgroup>\d+)-\d+")
_SO_NETNS_COOKIE = 71
_ROOM = 16
"""Rows that a new map has room for, beyond a quarter more than its table."""


class KernelError(Exception):
    """The kernel, the account or a directory does not allow balancing; the text is one sentence for the operator."""


def check_support(directory: Path) -> None:
    """Load the programs without attaching them, and check where they would be pinned. Raises KernelError, OSError."""
    try:
        with _closing(_create_services()) as services, _closing(_create_sockets()) as sockets, ExitStack() as stack:
            _load_programs(services, sockets, stack)
    except OSError as error:
        if error.errno == errno.EPERM:
            raise KernelError(
                "this account may not load eBPF programs: it needs root, or CAP_BPF and CAP_NET_ADMIN"
            ) from None
        raise KernelError(
            f"{platform.system()} {platform.release()} cannot run the balancer's programs ({error.strerror}): "
            "they need Linux 6.1 or newer with CONFIG_CGROUP_BPF, on x86-64 or arm64"
        ) from None
    if not _is_on(directory if directory.exists() else directory.parent, bpf.BPF_FS):
        raise KernelError(f"{directory} is not in a BPF file system: mount one with `mount -t bpf bpf DIRECTORY`")


@dataclass
class _TableMap:
    """A map that holds a table, apart from the `stale` rows."""

    descriptor: int
    capacity: int
    table: Table
    stale: set[bytes]

    def catch_up(self) -> None:
        rows = self.table.rows
        for key in self.stale:
            if key not in rows:
                with suppress(FileNotFoundError):  # It came and went.
                    bpf.delete(self.descriptor, key)
        bpf.put_rows(self.descriptor, {key: rows[key] for key in self.stale if key in rows})
        self.stale = set()


class Kernel:
    """The tables of services, by their virtual IPv4 addresses, and the links to cgroups. Methods raise OSError."""

    def __init__(self, directory: Path, cgroups: Sequence[Path], stack: ExitStack) -> None:
        """Take over the pinned state, or create it, and own it until `stack` closes. Raises KernelError."""
        check_support(directory)
        for cgroup in cgroups:
            if not _is_on(cgroup, bpf.CGROUP2_FS):
                raise KernelError(f"{cgroup} is not a directory of cgroup v2: `findmnt -t cgroup2` shows their root")
        directory.mkdir(0o700, exist_ok=True)
        stack.enter_context(_lock(directory))
        self._directory = directory
        self._cgroups = cgroups
        self._attached: set[int] = set()
        self._services = stack.enter_context(_closing(_open_map(directory / _SERVICES, _create_services)))
        with _closing(_open_map(directory / _SOCKETS, _create_sockets)) as sockets:
            self._programs = _load_programs(self._services, sockets, stack)
        self._maps: dict[str, list[_TableMap]] = {}
        """Up to two for each address. Programs read the last, so changes go to the other, and then the two swap."""
        stack.callback(self._close_maps)
        self._threads = stack.enter_context(ThreadPoolExecutor(32))

    def attach(self) -> list[Path]:
        """Attach to the cgroups, including re-created ones, and detach from all others. Returns the missing ones."""
        attached, missing = set(), []
        for path in self._cgroups:
            try:
                with _closing(os.open(path, os.O_RDONLY | os.O_DIRECTORY)) as cgroup:
                    cgroup_id = os.fstat(cgroup).st_ino
                    if cgroup_id not in self._attached:
                        self._link(cgroup, cgroup_id)
                    attached.add(cgroup_id)
            except FileNotFoundError:
                missing.append(path)
        self._attached = attached
        _remove_links(self._directory, attached)
        return missing

    def _link(self, cgroup: int, cgroup_id: int) -> None:
        for attach_type, program in self._programs.items():
            path = self._directory / f"lictor-link-{cgroup_id}-{attach_type}"
            if path.exists():
                with _closing(bpf.open_pinned(path)) as link:
                    try:
                        bpf.update_link(link, program)
                        continue
                    except OSError as error:
                        if error.errno != errno.ENOLINK:  # Detached, but still pinned.
                            raise
                path.unlink()
            with _closing(bpf.create_link(program, cgroup, attach_type)) as link:
                bpf.pin(link, path)

    def list_addresses(self) -> list[str]:
        return [socket.inet_ntoa(key) for key in bpf.list_keys(self._services, 4)]

    def update(self, tables: Mapping[str, Table | None]) -> None:
        """Replace tables, each atomically; None removes one. Threads let all share one wait for the kernel."""
        list(self._threads.map(self._replace, tables, tables.values()))

    def _replace(self, address: str, table: Table | None) -> None:
        maps = self._maps.setdefault(address, [])
        for item in list(maps):
            if item.table is not table or not item.capacity // 4 - _ROOM <= len(item.table.rows) <= item.capacity:
                maps.remove(item)
                os.close(item.descriptor)  # The kernel keeps it for as long as programs read it.
        if table is None:
            del self._maps[address]
            bpf.delete(self._services, socket.inet_aton(address))
            return
        for item in maps:
            item.stale |= table.changed
        table.changed = set()
        if len(maps) < 2:
            capacity = len(table.rows) * 5 // 4 + _ROOM
            maps.insert(0, _TableMap(bpf.create_hash(KEY_SIZE, VALUE_SIZE, capacity), capacity, table, set(table.rows)))
        maps[0].catch_up()
        bpf.put_map(self._services, socket.inet_aton(address), maps[0].descriptor)  # Waits for the other's readers.
        maps.reverse()

    def _close_maps(self) -> None:
        for maps in self._maps.values():
            for item in maps:
                os.close(item.descriptor)


def remove_state(directory: Path) -> bool:
    """Remove what a balancer has pinned, and no other file; False if there is nothing. Raises KernelError, OSError."""
    try:
        (directory / _SERVICES).stat()  # `exists` may take a denied access for a missing file.
    except FileNotFoundError:
        return False
    with _lock(directory):
        _remove_links(directory, set())
        for name in (_SOCKETS, _SERVICES):
            (directory / name).unlink(missing_ok=True)
        with suppress(OSError):  # It has other files, or is a mount point.
            directory.rmdir()
    return True


def is_abandoned(directory: Path) -> bool:
    """Return whether there is pinned state that no process keeps current. Raises OSError."""
    if not (directory / _SERVICES).exists():
        return False
    with _closing(os.open(directory, os.O_RDONLY)) as descriptor:
        return _try_lock(descriptor)


def _remove_links(directory: Path, kept_cgroups: set[int]) -> None:
    for path in list(directory.iterdir()):
        if (match := _LINK.fullmatch(path.name)) and int(match["cgroup"]) not in kept_cgroups:
            with _closing(bpf.open_pinned(path)) as link:
                bpf.detach_link(link)  # Unpinning alone detaches some time later.
            path.unlink()


@contextmanager
def _lock(directory: Path) -> Iterator[None]:
    with _closing(os.open(directory, os.O_RDONLY | os.O_DIRECTORY)) as descriptor:
        status = os.fstat(descriptor)
        if status.st_uid != os.geteuid() or status.st_mode & 0o022:
            raise KernelError(f"{directory} must belong to this account, and be writable by no other")
        if not _try_lock(descriptor):
            raise KernelError(f"a balancer is running with {directory}: stop it first")
        yield


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _is_on(directory: Path, file_system: int) -> bool:
    return directory.is_dir() and bpf.file_system_of(directory) == file_system


def _open_map(path: Path, create: Callable[[], int]) -> int:
    if not path.exists():
        with _closing(create()) as table:
            bpf.pin(table, path)
    return bpf.open_pinned(path)


def _create_services() -> int:
    with _closing(bpf.create_hash(KEY_SIZE, VALUE_SIZE, 1)) as template:
        return bpf.create_hash_of_maps(4, 2 * MAX_SERVICES, template)  # With room for an earlier run's.


def _create_sockets() -> int:
    return bpf.create_socket_storage(SOCKET_STORAGE_SIZE)


def _load_programs(services: int, sockets: int, stack: ExitStack) -> dict[int, int]:
    with socket.socket() as probe:
        network = int.from_bytes(probe.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8), "little")
    return {
        attach_type: stack.enter_context(_closing(bpf.load_program(code, attach_type)))
        for attach_type, code in compose_programs(services, sockets, network).items()
    }
