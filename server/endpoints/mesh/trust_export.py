"""ConnectCA: exports the mesh's keys, with which servers that have lost their data continue the same mesh."""

from typing import TypeVar

import msgspec

from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CAConfiguration, CAConsulProviderState, CARoot
from model.structs.trust import IndexedTrustExport, TrustExport, encode_trust
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read
from server.spiffe.rows import JWT_KEYS
from server.state.revocations import JWT_KEYS_KEY, ROOTS_KEY

Row = TypeVar("Row", CAConfiguration, CAConsulProviderState, CARoot)


@read("ConnectCA.ExportTrust")
def export_trust(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedTrustExport:
    """Return the text for `connect.initial_trust_file`. It has private keys, so it needs the right of snapshots."""
    authorizer(context, args).require("acl", "write")
    store = context.fsm.store
    ca = store.connect_ca
    roots, index = ca.list_roots(watch)
    keys = [key for key in (JWT_KEYS, JWT_KEYS_KEY, ROOTS_KEY) if store.metadata.value(key, watch)]
    if ca.config is None or ca.active_root() is None:
        return IndexedTrustExport(index=index)
    rows = list(filter(None, map(store.metadata.rows.get, keys)))
    state = ca.signing_state()
    trust = TrustExport(
        config=_without_indexes(ca.config),
        roots=[_without_indexes(root) for root in sorted(roots, key=lambda root: root.id)],
        signing_state=_without_indexes(state) if state is not None else None,
        metadata={row.key: row.value for row in rows},
    )
    index = max(index, ca.config.modify_index, *(row.modify_index for row in rows))
    return IndexedTrustExport(text=encode_trust(trust), index=index)


def _without_indexes(row: Row) -> Row:
    return msgspec.structs.replace(row, create_index=0, modify_index=0)
