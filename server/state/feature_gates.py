"""Reads the feature gates of a datacenter.

The operators' settings are one row of the system metadata, which every release has in its log and snapshots. Only
the gate of namespaces is not in that row: it shows whether they are enabled, whatever has enabled them.
"""

import json
from collections.abc import Iterable
from typing import Final

from model.feature_gates import FEATURES, NAMESPACES
from model.store.watches import Watch
from model.structs.operator import SystemMetadataEntry
from server.state.store import Store

POLICY: Final = "lictor-feature-gates"
"""The key of the row: a JSON object from names to reasons, such as `operator-disabled`."""
NEW_DEFAULTS: Final = "lictor-feature-defaults"
"""The key of the row that lists the features that are enabled by default only in this datacenter."""


def is_enabled(store: Store, name: str, watch: Watch | None = None) -> bool:
    """Return whether a feature is enabled."""
    return find_reason(store, name, watch).endswith("enabled")


def find_reason(store: Store, name: str, watch: Watch | None = None) -> str:
    """Return who has set a gate, and how, such as `operator-disabled`."""
    if name == NAMESPACES:
        store.namespaces.get("", watch)
        return "operator-enabled" if store.namespaces.enabled else "default-disabled"
    default = "default-enabled" if is_default(store, name, watch) else "default-disabled"
    return load_policy(store, watch).get(name) or default


def is_default(store: Store, name: str, watch: Watch | None = None) -> bool:
    """Return whether a feature is enabled here unless an operator has set it."""
    return FEATURES[name].is_default or name in (store.metadata.value(NEW_DEFAULTS, watch) or "").split()


def compose_defaults(store: Store, names: Iterable[str]) -> SystemMetadataEntry:
    """Return the row that enables further features by default in this datacenter."""
    earlier = (store.metadata.value(NEW_DEFAULTS) or "").split()
    return SystemMetadataEntry(key=NEW_DEFAULTS, value=" ".join(dict.fromkeys((*earlier, *names))))


def gates_index(store: Store) -> int:
    """Return the index at which an operator has last set a gate; 0 if none has."""
    row = store.metadata.rows.get(POLICY)
    return row.modify_index if row is not None else 0


def load_policy(store: Store, watch: Watch | None = None) -> dict[str, str]:
    """Return the reasons of the gates that operators have set, by name."""
    policy: dict[str, str] = json.loads(store.metadata.value(POLICY, watch) or "{}")
    return policy
