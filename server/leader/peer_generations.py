"""Keeps a peer's original out once its rebuilt cluster has connected: both have the secret of the peering."""

from model.commands import CommandType
from model.generations import FIRST
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from rpc.grpc.status import CallError, Code
from server.query.context import Context
from server.query.writes import propose
from server.state.generation import digest_secret

PREFIX = "lictor-peer-generation/"


def find_own_number(context: Context) -> int:
    """Return the generation that this cluster presents to peers; 0 for none."""
    own = context.generations.own
    return own.number if own is not None else 0


async def follow_peer_generation(context: Context, peering_id: str, secret: str, number: int) -> None:
    """Record the generation that a peer presents. Raises CallError for an earlier one, and RaftError.

    The record holds only for one secret, so that an operator can establish the peering with any cluster again.
    """
    known_secret, _, known = context.fsm.store.metadata.value(PREFIX + peering_id).partition(" ")
    latest = int(known) if known_secret == digest_secret(secret) else FIRST
    if 0 < number < latest:
        raise CallError(Code.UNAVAILABLE, "a cluster that was rebuilt from a snapshot has taken this one's place")
    if number > latest:
        entry = SystemMetadataEntry(key=PREFIX + peering_id, value=f"{digest_secret(secret)} {number}")
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
