"""The rows that record revocations, so that a later leader completes them and a restore does not undo them."""

import msgspec

from model.store.watches import Watch
from server.state.store import Store

ROOTS_KEY, JWT_KEYS_KEY = "lictor-revoked-roots", "lictor-revoked-jwt-keys"


class Revocation(msgspec.Struct, frozen=True):
    """The latest revocation of a kind of keys. `requested_at` is in Unix nanoseconds, `deadline` in Unix seconds.

    `datacenters` must confirm it. They are stored because a server that restarts forgets those that are silent.
    """

    requested_at: int = 0
    root_ids: tuple[str, ...] = ()
    deadline: int = 0
    is_confirmed: bool = True
    datacenters: tuple[str, ...] = ()


def read_revocation(store: Store, key: str, watch: Watch | None = None) -> Revocation:
    """Return a row; an empty one if nothing was ever revoked."""
    return msgspec.json.decode(store.metadata.value(key, watch) or "{}", type=Revocation)


def encode_revocation(row: Revocation) -> str:
    return msgspec.json.encode(row).decode()
