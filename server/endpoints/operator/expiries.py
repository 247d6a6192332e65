"""Internal: the certificates in the state that expire."""

from model.kinds import EntryKind
from model.namespaces import Stored
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.trust import ExpiryKind, IndexedExpiries
from server.endpoints.mesh.entry_rights import can_read
from server.expiries import list_expiries
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read


@read("Internal.Expiries")
def list_visible(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedExpiries:
    """Return those that the token may read. The mesh's CA is public, and only its changes end a blocking query."""
    authz, store = authorizer(context, args), context.fsm.store

    def may_read(kind: ExpiryKind, name: str, namespace: Stored) -> bool:
        if kind is ExpiryKind.PEER_ROOTS:
            return authz.allowed("peering", "read")
        entry_kind = EntryKind.TRUST_DOMAIN if kind is ExpiryKind.TRUST_DOMAIN_ROOTS else EntryKind.INLINE_CERTIFICATE
        return can_read(authz.within(namespace), entry_kind, name, namespace)

    credentials = context.ca.list_expiries() if authz.allowed("operator", "read") else []
    expiries = [*list_expiries(store, may_read), *credentials]
    return IndexedExpiries(expiries=expiries, index=store.connect_ca.list_roots(watch)[1])
