"""The bpf() system call, for little-endian Linux. Numbers and layouts are those of <linux/bpf.h>.

Objects are file descriptors, which the caller closes. All functions raise OSError.
"""

import ctypes
import errno
import os
import platform
import struct
import sys
from collections.abc import Mapping
from pathlib import Path

BPF_FS, CGROUP2_FS = 0xCAFE4A11, 0x63677270

_MAP_CREATE, _MAP_UPDATE, _MAP_DELETE, _MAP_NEXT_KEY, _PROG_LOAD, _OBJ_PIN, _OBJ_GET = 0, 2, 3, 4, 5, 6, 7
_BTF_LOAD, _MAP_UPDATE_BATCH, _LINK_CREATE, _LINK_UPDATE, _LINK_DETACH = 18, 26, 28, 29, 34
_HASH, _HASH_OF_MAPS, _SK_STORAGE = 1, 13, 24
_NO_PREALLOC = 1
_CGROUP_SOCK_ADDR = 18
_NAME = b"lictor"
_SYSCALL = {("linux", "x86_64"): 321, ("linux", "aarch64"): 280}.get((sys.platform, platform.machine()))
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _call(command: int, layout: str, *fields: int | bytes | ctypes.Array[ctypes.c_char]) -> int:
    """Make the call with a union bpf_attr of these fields; a buffer stands for its address."""
    if _SYSCALL is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    values = (ctypes.addressof(field) if isinstance(field, ctypes.Array) else field for field in fields)
    attributes = ctypes.create_string_buffer(struct.pack(layout, *values), 160)
    return _check(_libc.syscall(ctypes.c_long(_SYSCALL), command, attributes, len(attributes)))


_buffer = ctypes.create_string_buffer


def file_system_of(path: Path) -> int:
    """Return the magic number of the file system that a path is on."""
    statfs = _buffer(4096)
    _check(_libc.statfs(os.fsencode(path), statfs))
    return int.from_bytes(statfs.raw[:4], "little")


def create_hash(key_size: int, value_size: int, max_entries: int) -> int:
    """Return an empty hash map."""
    return _call(_MAP_CREATE, "7I16s", _HASH, key_size, value_size, max_entries, 0, 0, 0, _NAME)


def put_rows(table: int, rows: Mapping[bytes, bytes]) -> None:
    """Set values in a hash map. A program that reads it meanwhile may see a mix of two values."""
    keys, values = _buffer(b"".join(rows)), _buffer(b"".join(rows.values()))
    _call(_MAP_UPDATE_BATCH, "4Q2I", 0, 0, keys, values, len(rows), table)


def create_hash_of_maps(key_size: int, max_entries: int, template: int) -> int:
    """Return a map whose values are maps like `template`. A replaced value stays intact while programs read it."""
    return _call(_MAP_CREATE, "7I16s", _HASH_OF_MAPS, key_size, 4, max_entries, _NO_PREALLOC, template, 0, _NAME)


def create_socket_storage(size: int) -> int:
    """Return a map with `size` bytes for each socket, which are freed with it."""
    # This kind of map requires type information (BTF): type 1 is `int`, and type 2 an array of them.
    types = struct.pack("4I", 1, 1 << 24, 4, 1 << 24 | 32) + struct.pack("6I", 0, 3 << 24, 0, 1, 1, size // 4)
    names = b"\0int\0"
    data = struct.pack("HBB5I", 0xEB9F, 1, 0, 24, 0, len(types), len(types), len(names)) + types + names
    btf = _call(_BTF_LOAD, "QQI", _buffer(data), 0, len(data))
    try:
        return _call(_MAP_CREATE, "7I16s4I", _SK_STORAGE, 4, size, 0, _NO_PREALLOC, 0, 0, _NAME, 0, btf, 1, 2)
    finally:
        os.close(btf)


def put_map(table: int, key: bytes, value: int) -> None:
    """Set a value in a map of maps. It applies at once, but the call then waits for an RCU grace period."""
    _call(_MAP_UPDATE, "IQQ", table, _buffer(key), _buffer(struct.pack("I", value)))


def delete(table: int, key: bytes) -> None:
    _call(_MAP_DELETE, "IQ", table, _buffer(key))


def list_keys(table: int, key_size: int) -> list[bytes]:
    key, keys = _buffer(key_size), list[bytes]()
    while True:
        try:
            _call(_MAP_NEXT_KEY, "IQQ", table, key if keys else 0, key)
        except FileNotFoundError:
            return keys
        keys.append(key.raw)


def load_program(code: bytes, attach_type: int) -> int:
    """Return a verified program for the socket addresses of a cgroup."""
    program = _CGROUP_SOCK_ADDR, len(code) // 8, _buffer(code), _buffer(b"Apache-2.0")
    return _call(_PROG_LOAD, "IIQQ24x16sII", *program, _NAME, 0, attach_type)


def create_link(program: int, cgroup: int, attach_type: int) -> int:
    """Attach a program beside any others, for as long as the returned link is open or pinned."""
    return _call(_LINK_CREATE, "3I", program, cgroup, attach_type)


def update_link(link: int, program: int) -> None:
    """Replace the program of a link atomically."""
    _call(_LINK_UPDATE, "2I", link, program)


def detach_link(link: int) -> None:
    _call(_LINK_DETACH, "I", link)


def pin(descriptor: int, path: Path) -> None:
    _call(_OBJ_PIN, "QI", _buffer(os.fsencode(path)), descriptor)


def open_pinned(path: Path) -> int:
    return _call(_OBJ_GET, "Q", _buffer(os.fsencode(path)))
