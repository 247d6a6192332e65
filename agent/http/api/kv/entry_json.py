"""The JSON of a list of keys, byte for byte that of `encode_json`.

After a change, most keys of a list are as before, so the JSON of blocks of keys is kept. A block is used again only for
equal entries: nothing has to invalidate it, and all tokens can share it.
"""

from bisect import bisect_right
from operator import attrgetter

import msgspec
from msgspec import UNSET, UnsetType

from model.budget import charge
from model.go.json import encode_converted, encode_json
from model.namespaces import DEFAULT_NAMESPACE, DEFAULT_PARTITION, NAMESPACES_IN_JSON
from model.store.clock_cache import ClockCache
from model.structs.kv import DirEntry

BLOCK_LENGTH = 64
"""Entries in a new block. A block keeps its range of keys while it has between half and twice as many."""
MAX_BYTES = 16 << 20
_KEY = attrgetter("key")


class _Block(msgspec.Struct):
    """Entries that follow each other, and their JSON without brackets."""

    entries: list[DirEntry]
    has_namespaces: bool
    json: bytes
    size: int = 0
    used: bool = False

    def close(self) -> None:
        """Do nothing: a dropped block holds no resources."""


ENTRY_BLOCKS: ClockCache[_Block] = ClockCache(MAX_BYTES)
"""By the namespace and the key of their first entry."""


class _ShownEntry(msgspec.Struct, rename="pascal", gc=False):
    """A `DirEntry` as responses show it."""

    flags: int
    key: str
    lock_index: int
    session: str | UnsetType
    value: bytes | None
    create_index: int
    modify_index: int
    expiration_time: str | UnsetType
    namespace: str | UnsetType
    partition: str | UnsetType


def encode_entries(entries: list[DirEntry], pretty: bool) -> bytes:
    """Encode the body of a response with entries."""
    charge(len(entries))
    if pretty or len(entries) < BLOCK_LENGTH:
        return _encode(entries, pretty)
    parts: list[bytes] = []
    start = 0
    while start < len(entries):
        block = _find_block(entries, start)
        parts += b"," if start else b"[", block.json
        start += len(block.entries)
    return b"".join((*parts, b"]"))


def _find_block(entries: list[DirEntry], start: int) -> _Block:
    """Return the block that begins at a position. It ends where it did before, so that later blocks do not move."""
    name = f"{entries[start].namespace}/{entries[start].key}".encode("utf-8", "surrogatepass")
    block, end = ENTRY_BLOCKS.entries.get(name), start
    if block is not None:
        end = bisect_right(entries, block.entries[-1].key, start, min(len(entries), start + 2 * BLOCK_LENGTH), key=_KEY)
    if end - start < BLOCK_LENGTH // 2:
        end = start + BLOCK_LENGTH
    own_entries, has_namespaces = entries[start:end], bool(NAMESPACES_IN_JSON.get())
    if block is not None and block.entries == own_entries and block.has_namespaces == has_namespaces:
        block.used = True
        return block
    block = _Block(own_entries, has_namespaces, _encode(own_entries, False)[1:-1])
    if ENTRY_BLOCKS.should_cache(name):
        ENTRY_BLOCKS.put(name, block, 3 * len(block.json))  # It may be all that keeps its entries.
    return block


def _encode(entries: list[DirEntry], pretty: bool) -> bytes:
    """Encode entries without a dictionary and a call for each."""
    default_namespace, default_partition = (
        (DEFAULT_NAMESPACE, DEFAULT_PARTITION) if NAMESPACES_IN_JSON.get() else (UNSET, UNSET)
    )
    shown = [
        _ShownEntry(
            entry.flags,
            entry.key,
            entry.lock_index,
            entry.session or UNSET,
            entry.value,
            entry.create_index,
            entry.modify_index,
            UNSET if entry.expiration_time is None else entry.expiration_time.rfc3339(),
            entry.namespace or default_namespace,
            DEFAULT_PARTITION if entry.namespace else default_partition,
        )
        for entry in entries
    ]
    try:
        return encode_converted(shown, pretty)
    except UnicodeEncodeError:
        return encode_json(entries, pretty)
