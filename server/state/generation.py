"""The row with a datacenter's generation, and what a copy keeps about its original until it is promoted."""

import hashlib

from model.generations import FIRST, STATE_KEY, Generation
from model.go.json import decode_json, encode_json
from model.store.watches import Watch
from model.structs.cluster import StoredGeneration
from model.structs.operator import SystemMetadataEntry
from server.state.store import Store


def read_generation(store: Store, watch: Watch | None = None) -> StoredGeneration:
    """Return the row; that of the first generation if there is none."""
    value = store.metadata.value(STATE_KEY, watch)
    return decode_json(StoredGeneration, value.encode(), unknown="ignore") if value else StoredGeneration(FIRST)


def to_generation(row: StoredGeneration) -> Generation:
    return Generation(row.number, row.is_copy)


def to_entry(row: StoredGeneration) -> SystemMetadataEntry:
    return SystemMetadataEntry(key=STATE_KEY, value=encode_json(row).decode())


def digest_secret(secret: str) -> str:
    """Return what recognizes a random secret without revealing it."""
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()[:32]


def is_held(store: Store, secret: str, watch: Watch | None = None) -> bool:
    """Return whether this is a copy, and a secret of a peering is its original's."""
    return digest_secret(secret) in (read_generation(store, watch).held_secrets or ())
