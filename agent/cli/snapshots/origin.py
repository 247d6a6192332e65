"""Reads from an archive which cluster it is of."""

from typing import BinaryIO, NamedTuple, cast

import msgpack

from model.codec.wire import WireError, from_wire
from model.commands import CommandType
from model.generations import FIRST, STATE_KEY
from model.go.json import JsonError, decode_json
from model.invitations import SECRETS_KEY, group_by_host
from model.membership import SEGMENT_KEY
from model.structs.acl import ACLToken
from model.structs.cluster import ClusterSecrets, StoredGeneration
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


def read_origin(source: BinaryIO) -> Origin:
    """Verify an archive, and return its origin. Raises ArchiveError."""
    cluster_id, datacenter, tokens, secrets = "", "", [], None
    generation, segments, peers = FIRST, set(), []
    with read_archive(source)[1] as state:
        try:
            for kind, value in read_records(cast(BinaryIO, state))[1]:
                if kind == CommandType.REGISTER and not value.get("PeerName"):
                    datacenter = datacenter or str(value.get("Datacenter") or "")
                    segments.add(str((value.get("NodeMeta") or {}).get(SEGMENT_KEY) or ""))
                elif kind == CommandType.PEERING:
                    peers.append(str(value.get("Name") or ""))
                elif kind == CommandType.SYSTEM_METADATA and value.get("Key") == STATE_KEY:
                    generation = decode_json(StoredGeneration, value["Value"].encode(), unknown="ignore").number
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
    return Origin(
        cluster_id,
        datacenter,
        hosts,
        {token.secret_id for token in tokens},
        secrets,
        generation,
        segments - {""},
        peers,
    )
