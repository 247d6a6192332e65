"""The JSON of a list of keys, byte for byte that of `encode_json`, without a dictionary and a call for each key."""

import msgspec
from msgspec import UNSET, UnsetType

from model.budget import charge
from model.go.json import encode_converted, encode_json
from model.namespaces import DEFAULT_NAMESPACE, DEFAULT_PARTITION, NAMESPACES_IN_JSON
from model.structs.kv import DirEntry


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
