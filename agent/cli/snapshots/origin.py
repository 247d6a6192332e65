"""Reads from an archive which cluster it is of."""

from typing import BinaryIO, NamedTuple, cast

import msgpack

from model.codec.wire import WireError, from_wire
from model.commands import CommandType
from model.generations import FIRST, STATE_KEY
from model.go.json import JsonError, decode_json
from model.invitations import BACKUP_PREFIX, ENCRYPTED_BACKUPS, SECRETS_KEY, backup_accessor, group_by_host
from model.membership import SEGMENT_KEY
from model.structs.acl import ACLToken
from model.structs.cluster import BackupSettings, ClusterSecrets, StoredGeneration
from model.structs.messages.peering_messages import PEERING
from server.fsm import read_records
from server.snapshot_archive import ArchiveError, read_archive


class Origin(NamedTuple):
    """The cluster of a snapshot: the ID in its mesh's trust domain, and its tokens' secrets.

    `hosts` has the datacenter of each invited host, `segments` those of the nodes, and `peers` the peerings' names.
    """

    cluster_id: str
    datacenter: str
    hosts: dict[str, str]
    tokens: set[str]
    secrets: ClusterSecrets | None
    generation: int
    segments: set[str]
    peers: list[str]
    backups: list[str]
    """A description of each host's backups."""


def read_origin(source: BinaryIO) -> Origin:
    """Verify an archive, and return its origin. Raises ArchiveError."""
    cluster_id, datacenter, tokens, secrets = "", "", [], None
    generation, segments, peers, backups = FIRST, set(), [], {}
    with read_archive(source)[1] as state:
        try:
            for kind, value in read_records(cast(BinaryIO, state))[1]:
                if kind == CommandType.REGISTER and not value.get("PeerName"):
                    datacenter = datacenter or str(value.get("Datacenter") or "")
                    segments.add(str((value.get("NodeMeta") or {}).get(SEGMENT_KEY) or ""))
                elif kind == CommandType.PEERING:
                    peers.append(PEERING.decode_raw_string(value).name)
                elif kind == CommandType.SYSTEM_METADATA and value.get("Key") == STATE_KEY:
                    generation = decode_json(StoredGeneration, value["Value"].encode(), unknown="ignore").number
                elif kind == CommandType.SYSTEM_METADATA and value["Key"].startswith(BACKUP_PREFIX):
                    row = decode_json(BackupSettings, value["Value"].encode(), unknown="ignore")
                    backups[row.node] = f"to {', '.join(row.stores or ())}{', encrypted' * bool(row.recipients)}"
                elif kind == CommandType.CA_CONFIG:
                    cluster_id = str(value.get("ClusterID") or "")
                elif kind == CommandType.ACL_TOKEN:
                    tokens.append(from_wire(ACLToken, value))
                elif kind == CommandType.SYSTEM_METADATA and value.get("Key") == SECRETS_KEY:
                    secrets = decode_json(ClusterSecrets, value["Value"].encode(), unknown="ignore")
        except (ValueError, WireError, JsonError, AttributeError, KeyError, msgpack.UnpackException) as error:
            raise ArchiveError(f"its state cannot be read: {error}") from None
    datacenter = secrets.datacenter if secrets else datacenter
    agents = (group[-1] for group in group_by_host(tokens).values())
    hosts = {item.node_name: item.datacenter for token in agents for item in token.node_identities or ()}
    by_accessor = {token.accessor_id: token for token in tokens}
    for node in (node for node, place in hosts.items() if place == datacenter and backup_accessor(node) in by_accessor):
        is_encrypted = by_accessor[backup_accessor(node)].description.startswith(ENCRYPTED_BACKUPS)
        backups.setdefault(node, f"{'encrypted, ' * is_encrypted}with settings that are not in the snapshot")
    described = [f"on {node} ({text})" for node, text in sorted(backups.items())]
    secret_ids = {token.secret_id for token in tokens}
    return Origin(cluster_id, datacenter, hosts, secret_ids, secrets, generation, segments - {""}, peers, described)
