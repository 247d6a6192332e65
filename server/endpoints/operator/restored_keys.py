"""Keeps a restore from bringing back the roots and JWT keys that were revoked after the snapshot."""

from typing import NamedTuple

from model.structs.connect import CAConfiguration, CAConsulProviderState, CARoot
from model.structs.operator import SystemMetadataEntry
from server.spiffe.rows import JWT_KEYS
from server.state.connect_ca import PROVIDER, ROOTS, SERIAL
from server.state.revocations import JWT_KEYS_KEY, ROOTS_KEY, read_revocation
from server.state.store import Store


class CurrentKeys(NamedTuple):
    """The keys of a cluster. Those of a secondary datacenter are copies, which are never older than a snapshot's."""

    is_secondary: bool
    config: CAConfiguration | None
    roots: list[CARoot]
    provider_states: list[CAConsulProviderState]
    indexes: dict[str, int]
    metadata: dict[str, SystemMetadataEntry | None]
    revoked_at: dict[str, int]


def capture_keys(store: Store, is_secondary: bool) -> CurrentKeys:
    """Return the keys of the state that a restore is about to replace."""
    ca = store.connect_ca
    return CurrentKeys(
        is_secondary,
        ca.config,
        ca.roots.rows(),
        ca.provider_states.rows(),
        {name: store.indexes.get(name) for name in (ROOTS, PROVIDER, SERIAL)},
        {key: store.metadata.rows.get(key) for key in (ROOTS_KEY, JWT_KEYS_KEY, JWT_KEYS)},
        {key: read_revocation(store, key).requested_at for key in (ROOTS_KEY, JWT_KEYS_KEY)},
    )


def keep_keys(store: Store, current: CurrentKeys) -> bool:
    """Put the current keys into the store of an archive that lacks a revocation; returns whether it has changed."""
    archived = store.connect_ca.config
    if current.config is None or archived is None or archived.cluster_id != current.config.cluster_id:
        return False
    keeps_roots, keeps_jwt_keys = (
        current.is_secondary or read_revocation(store, key).requested_at < current.revoked_at[key]
        for key in (ROOTS_KEY, JWT_KEYS_KEY)
    )
    if keeps_roots and current.roots:
        _keep_roots(store, current)
        if not current.is_secondary:  # The archive's settings may contain a revoked key.
            store.connect_ca.configs.put(current.config)
    kept = [ROOTS_KEY] * keeps_roots + [JWT_KEYS_KEY, JWT_KEYS] * keeps_jwt_keys
    for row in filter(None, map(current.metadata.get, kept)):
        store.metadata.rows.put(row)
    store.journal.commit()
    return bool(kept)


def _keep_roots(store: Store, current: CurrentKeys) -> None:
    ca = store.connect_ca
    for root in ca.roots.rows():
        ca.roots.delete(root.id)
    for state in ca.provider_states.rows():
        ca.provider_states.delete(state.id)
    for root in current.roots:
        ca.roots.put(root)
    for state in current.provider_states:
        ca.provider_states.put(state)
    for name, index in current.indexes.items():
        store.indexes.raise_to(index, name)
