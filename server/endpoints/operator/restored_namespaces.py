"""Keeps the IDs of the namespaces that mirror those of Kubernetes through a restore.

Servers that have lost their data get these namespaces again from the controller, with new IDs. If a restore brought the
earlier IDs back, the namespaces would count as deleted, and their proxies would lose all listeners.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from mesh.services.labels import KUBERNETES_NAMESPACE
from model.structs.namespace import Namespace
from server.state.store import Store


def list_mirrored(store: Store) -> list[Namespace]:
    """Return the namespaces that stand for one of Kubernetes."""
    return [row for row in store.namespaces.rows.rows() if _find_source(row) and row.deleted_at is None]


def keep_ids(archived: Store, current: Sequence[Namespace]) -> bool:
    """Give the namespaces of an archive the IDs of the `current` ones; returns whether any has changed."""
    has_changed = False
    for row in current:
        earlier = archived.namespaces.rows.get(row.name)
        if earlier is not None and earlier.id != row.id and _find_source(earlier) == _find_source(row):
            archived.namespaces.rows.put(replace(earlier, id=row.id))
            has_changed = True
    archived.journal.commit()
    return has_changed


def _find_source(row: Namespace) -> str:
    return (row.meta or {}).get(KUBERNETES_NAMESPACE, "")
