"""The rows of deleted peerings that this cluster has dialled. Each is kept until its peer has been told."""

import msgspec

from model.store import topics
from model.store.watches import Watch
from server.state.store import Store

PREFIX = "lictor-deleted-peering/"


class PeeringDeletion(msgspec.Struct, frozen=True):
    """What it takes to reach a peer once more. `deleted_at` is in Unix seconds."""

    name: str
    peer_id: str
    server_name: str
    addresses: tuple[str, ...]
    roots: tuple[str, ...]
    secret: str
    deleted_at: int

    def __repr__(self) -> str:
        return f"PeeringDeletion({self.name!r})"


def list_deletions(store: Store, watch: Watch | None = None) -> dict[str, PeeringDeletion]:
    """Return the rows by their keys."""
    if watch is not None:
        watch.track(topics.METADATA)
    rows = store.metadata.rows.with_prefix(PREFIX)
    return {row.key: msgspec.json.decode(row.value, type=PeeringDeletion) for row in rows}
