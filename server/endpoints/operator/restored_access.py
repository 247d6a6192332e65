"""What a restore keeps of the state that it replaces, so that it locks out neither the operator nor the hosts."""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from model.acl.hashes import token_hash
from model.acl.identities import ANONYMOUS_ID, GLOBAL_MANAGEMENT_ID
from model.generations import FIRST, STATE_KEY
from model.go.json import decode_json
from model.invitations import BACKUP_PREFIX, SECRETS_KEY, group_by_host, is_management
from model.membership import SEGMENT_KEY
from model.structs.acl import ACLLink, ACLPolicy, ACLToken
from model.structs.cluster import ClusterSecrets, FormerCluster, StoredGeneration
from model.structs.operator import SystemMetadataEntry
from server.acl.resolver import FORMER_SECRET_KEY, MANAGEMENT_SECRET_KEY
from server.endpoints.acl import invitations, removals
from server.query.context import Context
from server.snapshot_archive import ArchiveMeta
from server.state.generation import digest_secret, read_generation, to_entry
from server.state.store import Store


class Membership(NamedTuple):
    """The hosts of a cluster that admits them by invitation: `metadata` has its invitations, tombstones and backups."""

    cluster_id: str
    server_ids: frozenset[str]
    tokens: Iterable[ACLToken]
    host_policy: ACLPolicy | None
    metadata: list[SystemMetadataEntry]
    generation: StoredGeneration
    gossip_key: bytes
    own_peering_secrets: frozenset[str]
    """The digests of those that a copy has got by itself."""


def capture_membership(context: Context) -> Membership | None:
    """Return the current hosts; None for a cluster without invitations."""
    if context.join_offer is None:
        return None
    store, generation = context.fsm.store, read_generation(context.fsm.store)
    return Membership(
        _find_cluster_id(store),
        frozenset(server.id for server in context.raft.servers),
        store.acl.tokens.snapshot(),
        store.acl.policy_by_name(invitations.HOST_POLICY)[0],
        [
            row
            for prefix in (invitations.PREFIX, removals.PREFIX, BACKUP_PREFIX)
            for row in store.metadata.rows.with_prefix(prefix)
        ],
        generation,
        context.join_offer.gossip_key(),
        frozenset(_digest_peering_secrets(store)).difference(generation.held_secrets or ()),
    )


def keep_access(
    store: Store, meta: ArchiveMeta, caller: ACLToken | None, membership: Membership | None, management_secret: str
) -> bool:
    """Change the store of an archive, before it is restored; returns whether it may differ from the archive now."""
    is_changed = _keep_generation(store, meta, membership)
    if store.metadata.rows.delete(SECRETS_KEY) is not None or membership is not None:
        is_changed = True
    if _keep_management_secret(store, management_secret):
        is_changed = True
    if membership is not None:
        _keep_membership(store, meta, membership)
    if caller is not None and caller.accessor_id != ANONYMOUS_ID and not store.acl.token_by_secret(caller.secret_id):
        # Its policies are not in the archive. With acl:write, it could create a management token anyway.
        links = [ACLLink(id=GLOBAL_MANAGEMENT_ID)]
        _put_token(store, msgspec.structs.replace(caller, policies=links, roles=None, auth_method=""))
        is_changed = True
    store.journal.commit()
    return is_changed


def _keep_generation(store: Store, meta: ArchiveMeta, membership: Membership | None) -> bool:
    """Replace the archive's generation with the cluster's; returns whether the archive had one."""
    archived = read_generation(store)
    had_row = store.metadata.rows.delete(STATE_KEY) is not None
    if membership is None or membership.generation.number == FIRST:
        return had_row
    row = membership.generation
    if row.is_copy:
        held = sorted(_digest_peering_secrets(store) - membership.own_peering_secrets)
        former = row.former or _describe_original(store, meta, archived, membership.gossip_key)
        row = msgspec.structs.replace(row, former=former, held_secrets=held)
    store.metadata.rows.put(to_entry(row))
    return had_row


def _describe_original(store: Store, meta: ArchiveMeta, archived: StoredGeneration, own_key: bytes) -> FormerCluster:
    """Return what a copy needs for its promotion. If the archive is of a copy, that is about the same original."""
    value = store.metadata.value(SECRETS_KEY)
    secrets = decode_json(ClusterSecrets, value.encode(), unknown="ignore") if value else ClusterSecrets()
    segments = {(node.meta or {}).get(SEGMENT_KEY, "") for node in store.catalog.nodes}
    former = archived.former or FormerCluster(
        gossip_key=secrets.gossip_key,
        clients=secrets.clients,
        wan_servers=secrets.wan_servers,
        segments=sorted(segments - {""}),
    )
    servers = sorted({*(former.servers or ()), *(server.address for server in meta.servers)})
    return msgspec.structs.replace(former, servers=servers, temporary_key_digest=digest_secret(own_key.hex()))


def _digest_peering_secrets(store: Store) -> set[str]:
    rows = store.peerings.secrets
    return {digest_secret(secret) for row in rows for secret in (row.establishment, row.pending, row.active) if secret}


def _keep_management_secret(store: Store, secret: str) -> bool:
    """Keep the servers' current secret, so that no expired one is valid again; returns whether the archive differed."""
    had_former = store.metadata.rows.delete(FORMER_SECRET_KEY) is not None
    if store.metadata.value(MANAGEMENT_SECRET_KEY) == secret:
        return had_former
    if secret:
        store.metadata.rows.put(SystemMetadataEntry(key=MANAGEMENT_SECRET_KEY, value=secret))
    else:
        store.metadata.rows.delete(MANAGEMENT_SECRET_KEY)
    return True


def _keep_membership(store: Store, meta: ArchiveMeta, membership: Membership) -> None:
    tokens = list(membership.tokens)
    hosts, archived_hosts = group_by_host(tokens), group_by_host(store.acl.tokens)
    kept = [token for group in hosts.values() for token in group]
    store.metadata.rows.delete_prefix(invitations.PREFIX)
    if _find_cluster_id(store) != membership.cluster_id:
        # The other cluster's clients may have survived it, and keep their tokens. Its servers must not return.
        archived_hosts = {name: group for name, group in archived_hosts.items() if name in hosts}
        kept += [token for token in tokens if is_management(token) and not token.auth_method]
        for server in meta.servers:
            if server.id not in membership.server_ids:
                store.metadata.rows.put(SystemMetadataEntry(key=removals.id_key(server.id), value=server.address))
    else:
        store.metadata.rows.delete_prefix(BACKUP_PREFIX)
    for token in (token for group in archived_hosts.values() for token in group):
        store.acl.tokens.delete(token.accessor_id)
    for row in membership.metadata:
        store.metadata.rows.put(row)
    renamed = {}
    if (policy := membership.host_policy) is not None:
        if (archived := store.acl.policy_by_name(policy.name)[0]) is None:
            store.acl.policies.put(policy)
        else:
            renamed[policy.id] = ACLLink(id=archived.id, name=archived.name)
    for token in kept:
        links = [renamed.get(link.id, link) for link in token.policies or ()]
        _put_token(store, msgspec.structs.replace(token, policies=links or None))


def _put_token(store: Store, token: ACLToken) -> None:
    if (namesake := store.acl.token_by_secret(token.secret_id)) is not None:
        store.acl.tokens.delete(namesake.accessor_id)
    store.acl.tokens.put(msgspec.structs.replace(token, hash=token_hash(token)))


def _find_cluster_id(store: Store) -> str:
    config = store.connect_ca.config
    return config.cluster_id if config is not None else ""
