"""The rows that hold back the tokens of auth methods; see `docs/decisions/kubernetes-recovery.md`.

An auth method of `default` has a row once a controller has asked for that. A restore puts all such methods on hold.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from model.names import AclName
from model.namespaces import resolve
from model.store.watches import Watch
from model.structs.acl import ACLToken
from model.structs.operator import SystemMetadataEntry

if TYPE_CHECKING:  # Client agents resolve tokens, too, and have no state.
    from server.state.store import Store

PREFIX = "lictor/login-holds/"
RELEASED = "released"
"""The value of a row without a hold; any other value is the ID of one."""


def hold_key(method: str) -> str:
    """Return the key of an auth method's row."""
    return PREFIX + AclName(method)


def find_hold(store: "Store", method: str, watch: Watch | None = None) -> str:
    """Return the ID of an auth method's hold, or ""."""
    value = store.metadata.value(hold_key(method), watch)
    return "" if value == RELEASED else value


def is_held(store: "Store", token: ACLToken) -> bool:
    """Return whether a token comes from an auth method that is on hold."""
    if not token.auth_method or resolve(token.auth_method_namespace, token.namespace):
        return False
    return bool(find_hold(store, token.auth_method))


def list_keys(store: "Store") -> list[str]:
    """Return the keys of all rows."""
    return [row.key for row in store.metadata.rows.with_prefix(PREFIX)]


def hold_all(archived: "Store", current_keys: Iterable[str], hold_id: str) -> bool:
    """Put the auth methods of an archive's rows and of the cluster's on hold; returns whether there are any."""
    keys = {*current_keys, *list_keys(archived)}
    for key in sorted(keys):
        archived.metadata.rows.put(SystemMetadataEntry(key=key, value=hold_id))
    archived.journal.commit()
    return bool(keys)
