"""Keeps the namespaces that mirror those of Kubernetes, with their IDs, through a restore.

An archive may lack such a namespace, or have it with another ID: servers that have lost their data get it again from
the controller. Either would count as its deletion, and its proxies would lose all listeners.
"""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from mesh.services.labels import KUBERNETES_NAMESPACE
from model.acl.namespace_rules import management_policy
from model.namespaces import stored
from model.structs.namespace import Namespace, NamespaceRequest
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


def add_missing(archived: Store, current: Sequence[Namespace], index: int, create_id: Callable[[], str]) -> bool:
    """Add the `current` namespaces that an archive with this `index` lacks, empty; returns whether there are any.

    An archive without namespaces stays so: enabling them may change what its rules allow.
    """
    namespaces = archived.namespaces
    missing = [row for row in current if row.name not in namespaces.rows] if namespaces.enabled else []
    for row in missing:
        policy = management_policy(create_id(), stored(row.name))
        # The archive may lack the policies and roles that are the namespace's defaults.
        namespaces.apply(index, NamespaceRequest(op="upsert", row=replace(row, acls=None), policy=policy))
    archived.journal.commit()
    return bool(missing)


def _find_source(row: Namespace) -> str:
    return (row.meta or {}).get(KUBERNETES_NAMESPACE, "")
