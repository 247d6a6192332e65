"""Peerings, trust bundles and secrets as Protocol Buffers messages: in snapshots, in Consul's log and over gRPC."""

from typing import NamedTuple

from model.codec.protobuf import OMIT_EMPTY, Inline, Message, enumeration
from model.structs.peering import (
    ACTIVE,
    DELETING,
    ESTABLISHING,
    FAILING,
    PENDING,
    TERMINATED,
    Peering,
    PeeringSecrets,
    PeeringTrustBundle,
    RemoteInfo,
)


class SecretsStep(NamedTuple):
    """A change of a peering's secrets in Consul's log. One step sets one secret, or the two of an exchange."""

    peering_id: str = ""
    generated: str = ""
    """The secret of a new token."""
    exchanged: str = ""
    """The secret of the token that is exchanged for `pending`."""
    pending: str = ""
    promoted: str = ""
    """The pending stream secret, at its first use."""
    established: str = ""
    """A stream secret that the peer issued."""


class ConsulWrite(NamedTuple):
    """A command in Consul's log that writes a peering, a step of its secrets, or both."""

    peering: Peering | None = None
    secrets: SecretsStep | None = None


class ConsulBundleWrite(NamedTuple):
    """A command in Consul's log that writes a trust bundle."""

    bundle: PeeringTrustBundle | None = None


REMOTE = Message(RemoteInfo, partition=1, datacenter=2)
PEERING = Message(
    Peering,
    id=1,
    name=2,
    partition=3,
    meta=5,
    state=(6, enumeration("", PENDING, ESTABLISHING, ACTIVE, FAILING, DELETING, TERMINATED)),
    peer_id=7,
    peer_ca_pems=8,
    peer_server_name=9,
    peer_server_addresses=10,
    create_index=11,
    modify_index=12,
    remote=(17, REMOTE.extend(OMIT_EMPTY)),
    manual_server_addresses=18,
)
BUNDLE = Message(
    PeeringTrustBundle,
    trust_domain=1,
    peer_name=2,
    partition=3,
    root_pems=4,
    exported_partition=5,
    create_index=6,
    modify_index=7,
    revocations=1000,  # Not in Consul's message.
)
SECRETS = Message(
    PeeringSecrets,
    peering_id=1,
    token=(2, Inline(OMIT_EMPTY, establishment=1)),
    stream=(3, Inline(OMIT_EMPTY, active=1, pending=2)),
)
SECRETS_STEP = Message(
    SecretsStep,
    peering_id=1,
    generate=(2, Inline(OMIT_EMPTY, generated=1)),
    exchange=(3, Inline(OMIT_EMPTY, exchanged=1, pending=2)),
    promote=(4, Inline(OMIT_EMPTY, promoted=1)),
    establish=(5, Inline(OMIT_EMPTY, established=1)),
)
WRITE = Message(ConsulWrite, peering=(1, PEERING), secrets=(2, SECRETS_STEP))
BUNDLE_WRITE = Message(ConsulBundleWrite, bundle=(1, BUNDLE))
# The commands that only name a peer.
BY_ID = Message(Peering, id=1)
BY_NAME = Message(Peering, name=1)
