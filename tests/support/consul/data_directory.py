"""Data directories as a stopped Consul server leaves them, made without Consul: BoltDB files, segments, snapshots."""

from __future__ import annotations

import base64
import json
import lzma
import struct
from pathlib import Path

import msgpack

from server.raft.hashicorp.bolt import _fnv
from server.raft.hashicorp.log_entries import LogEntry
from server.raft.hashicorp.segments import _crc32c

PAGE = 4096
NODE = "aaaaaaaa-0000-0000-0000-000000000001"
OTHERS = {
    "aaaaaaaa-0000-0000-0000-000000000002": "10.0.0.2:8300",
    "aaaaaaaa-0000-0000-0000-000000000003": "10.0.0.3:8300",
}


def _tree_page(number: int, flags: int, elements: list[tuple[bytes, bytes]], is_bucket: bool = False) -> bytes:
    """A page and those that follow it: of a leaf (2), or of a branch (1) whose values are numbers of pages."""
    head, body = b"", b""
    for place, (key, value) in enumerate(elements):
        position = 16 * (len(elements) - place) + len(body)
        if flags == 2:
            head += struct.pack("<IIII", int(is_bucket), position, len(key), len(value))
            body += key + value
        else:
            head += struct.pack("<IIQ", position, len(key), int.from_bytes(value, "little"))
            body += key
    pages = max(1, -(-(16 + len(head) + len(body)) // PAGE))
    return (struct.pack("<QHHI", number, flags, len(elements), pages - 1) + head + body).ljust(pages * PAGE, b"\0")


def bolt_file(buckets: dict[bytes, dict[bytes, bytes]], per_leaf: int = 10, transaction: int = 5) -> bytes:
    """A BoltDB file with these buckets; an empty or small one lies inside its parent, as in Bolt."""
    pages: list[bytes] = []

    def add(flags: int, elements: list[tuple[bytes, bytes]], is_bucket: bool = False) -> int:
        number = 3 + sum(len(page) // PAGE for page in pages)
        pages.append(_tree_page(number, flags, elements, is_bucket))
        return number

    top = []
    for name, items in sorted(buckets.items()):
        rows = sorted(items.items())
        if len(rows) < 2:
            small = _tree_page(0, 2, rows)[: 16 + 16 * len(rows) + sum(len(key) + len(value) for key, value in rows)]
            top.append((name, struct.pack("<QQ", 0, 0) + small))
            continue
        level = [(rows[at][0], add(2, rows[at : at + per_leaf])) for at in range(0, len(rows), per_leaf)]
        while len(level) > 1:
            level = [
                (part[0][0], add(1, [(key, page.to_bytes(8, "little")) for key, page in part]))
                for part in (level[at : at + 4] for at in range(0, len(level), 4))
            ]
        top.append((name, struct.pack("<QQ", level[0][1], 0)))
    root = add(2, top, is_bucket=True)
    return _meta(0, root, transaction) + _meta(1, 99, transaction - 1) + _tree_page(2, 16, []) + b"".join(pages)


def _meta(number: int, root: int, transaction: int) -> bytes:
    meta = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, PAGE, 0, root, 0, 2, 999, transaction)
    return (struct.pack("<QHHI", number, 4, 0, 0) + meta + struct.pack("<Q", _fnv(meta))).ljust(PAGE, b"\0")


def segment_file(base: int, number: int, writes: list[list[LogEntry]], size: int = 1 << 16) -> bytes:
    """A segment of Consul's write-ahead log: the entries of each write, then the checksum that ends it."""
    data = struct.pack("<I3xBQQQ", 0x58EB6B0D, 0, base, number, 1)
    for entries in writes:
        written = b""
        for entry in entries:
            sized = b"".join(_varint(len(part)) + part for part in (entry.data, entry.extensions))
            payload = b"".join(map(_varint, (entry.index, entry.term, entry.kind))) + sized + b"\x01" + bytes(14)
            written += struct.pack("<B3xI", 1, len(payload)) + payload + bytes(-len(payload) % 8)
        data += written + struct.pack("<B3xI", 3, _crc32c(written))
    return data.ljust(size, b"\0")


def _varint(number: int) -> bytes:
    found = b""
    while number > 127:
        found += bytes((number & 127 | 128,))
        number >>= 7
    return found + bytes((number,))


def members(addresses: dict[str, str]) -> bytes:
    """The data of a configuration in Consul's log."""
    servers = [{"Suffrage": 0, "ID": name, "Address": address} for name, address in addresses.items()]
    return bytes(msgpack.packb({"Servers": servers}, use_bin_type=False))


def put(index: int, term: int, key: str, value: bytes) -> LogEntry:
    """An entry that writes a key."""
    row = {"Key": key, "Value": value, "Flags": 0, "LockIndex": 0, "Session": "", "CreateIndex": 0, "ModifyIndex": 0}
    request = {"Datacenter": "dc1", "Op": "set", "DirEnt": row, "Token": ""}
    return LogEntry(index, term, 0, b"\x02" + msgpack.packb(request, use_bin_type=False))


def record(entry: LogEntry) -> bytes:
    """An entry as `raft.db` stores it."""
    fields = {"Index": entry.index, "Term": entry.term, "Type": entry.kind, "Data": entry.data or None}
    more = {"Extensions": entry.extensions or None, "AppendedAt": b"\x01" + bytes(14)}
    return bytes(msgpack.packb({**fields, **more}, use_bin_type=False))


def write_server(
    data_dir: Path,
    entries: list[LogEntry],
    *,
    term: int = 2,
    voted_for: str = "",
    wal: bool = False,
) -> None:
    """Write a server's data directory with a log."""
    raft = data_dir / "raft"
    order = "little" if wal else "big"
    kept = {b"CurrentTerm": term.to_bytes(8, order), b"LastVoteTerm": term.to_bytes(8, order)}
    kept[b"LastVoteCand"] = voted_for.encode()
    (data_dir / "serf").mkdir(parents=True, exist_ok=True)
    (data_dir / "node-id").write_text(NODE)
    (data_dir / "serf" / "remote.snapshot").write_text("alive: one.dc1 10.0.0.1:8302\nclock: 3\n")
    if wal:
        (raft / "wal").mkdir(parents=True, exist_ok=True)
        base = entries[0].index
        (raft / "wal" / f"{base:020d}-{7:016x}.wal").write_bytes(segment_file(base, 7, [[entry] for entry in entries]))
        listed = {
            "ID": 7,
            "BaseIndex": base,
            "MinIndex": base,
            "MaxIndex": 0,
            "Codec": 1,
            "SealTime": "0001-01-01T00:00:00Z",
        }
        meta = {b"m": json.dumps({"NextSegmentID": 8, "Segments": [listed]}).encode()}
        (raft / "wal" / "wal-meta.db").write_bytes(bolt_file({b"stable": kept, b"wal-meta": meta}))
        return
    raft.mkdir(parents=True, exist_ok=True)
    rows = {entry.index.to_bytes(8, "big"): record(entry) for entry in entries}
    (raft / "raft.db").write_bytes(bolt_file({b"conf": kept, b"logs": rows}))


def write_snapshot(data_dir: Path, index: int, term: int, addresses: dict[str, str], state: bytes) -> Path:
    """Write a snapshot beside the log; returns its folder."""
    folder = data_dir / "raft" / "snapshots" / f"{term}-{index}-1797542402914"
    folder.mkdir(parents=True)
    packed = lzma.compress(state, lzma.FORMAT_XZ, lzma.CHECK_CRC64)
    end = len(packed) - 12 - 4 * (int.from_bytes(packed[-8:-4], "little") + 1)
    servers = [{"Suffrage": 0, "ID": name, "Address": address} for name, address in addresses.items()]
    about = {"Version": 1, "ID": folder.name, "Index": index, "Term": term, "Configuration": {"Servers": servers}}
    more = {"ConfigurationIndex": 1, "Size": len(state), "CRC": base64.b64encode(packed[end - 8 : end][::-1]).decode()}
    (folder / "meta.json").write_text(json.dumps({**about, **more}))
    (folder / "state.bin").write_bytes(state)
    return folder
