"""The calls behind `lictor cluster`: invitations, and the admission of hosts. Consul has none of these."""

from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Duration, Wire
from model.go.time import GoTime
from model.structs.base import Meta


class Invitation(Wire, frozen=True):
    """An invitation without its secret. `max_uses` 0 is unlimited; clients may run the `services`.

    With `replace`, a host may take the name and the services of one that is no longer a member. Its clients join
    the network `segment`; with `no_gossip`, they never get the gossip key.
    """

    id: str = ""
    role: str = ""
    services: list[str] | None = None
    expiration_time: GoTime = GoTime()
    max_uses: int = 0
    uses: int = 0
    replace: bool = False
    segment: Annotated[str, OMIT, WIRE_OMIT] = ""
    no_gossip: Annotated[bool, OMIT, WIRE_OMIT] = False


class InvitationRequest(Wire, frozen=True):
    """Arguments of `Cluster.Invite`."""

    role: str = ""
    services: list[str] | None = None
    ttl: Duration = 0
    max_uses: int = 0
    replace: bool = False
    segment: Annotated[str, OMIT, WIRE_OMIT] = ""
    no_gossip: Annotated[bool, OMIT, WIRE_OMIT] = False
    datacenter: Annotated[str, HIDDEN] = ""
    token: Annotated[str, HIDDEN] = ""


class CreatedInvitation(Invitation, frozen=True):
    """A new invitation, with the text that contains its secret."""

    text: str = ""


class IndexedInvitations(Meta, frozen=True):
    """The reply of `Cluster.ListInvitations`."""

    invitations: list[Invitation] | None = None


class RevokeInvitationRequest(Wire, frozen=True):
    """Arguments of `Cluster.Revoke`."""

    datacenter: str = ""
    id: str = ""
    token: str = ""


class ClusterAuthority(Wire, frozen=True):
    """The reply of `Cluster.Authority`: the agents' CA (PEM), and the parts of the servers' name."""

    certificate: str = ""
    datacenter: str = ""
    domain: str = ""
    primary_datacenter: str = ""


class SharedSettings(Wire, frozen=True):
    """The settings of a server on which other hosts depend, as far as they hold on any host.

    `segments` and `ports` have the ports by name. `bound_segments` are those with addresses of their own, and
    `keys` the names of all other settings that are set, without their values.
    """

    segments: dict[str, int] | None = None
    ports: dict[str, int] | None = None
    bound_segments: list[str] | None = None
    keys: list[str] | None = None


class ClusterSecrets(Wire, frozen=True):
    """What the first server of a datacenter needs besides the state. The CAs and their key are PEM.

    `clients` has the gossip addresses of some clients of each segment, and `wan_servers` those of other datacenters.
    """

    datacenter: str = ""
    primary_datacenter: str = ""
    domain: str = ""
    gossip_key: str = ""
    authorities: str = ""
    authority_key: str = ""
    settings: SharedSettings | None = None
    clients: dict[str, list[str]] | None = None
    wan_servers: list[str] | None = None


class FormerCluster(Wire, frozen=True):
    """What a copy knows of its original. `servers` are RPC addresses; see `ClusterSecrets` for the others."""

    gossip_key: str = ""
    temporary_key_digest: str = ""
    """Recognizes the gossip key with which the copy has started."""
    servers: list[str] | None = None
    clients: dict[str, list[str]] | None = None
    wan_servers: list[str] | None = None
    segments: list[str] | None = None


class StoredGeneration(Wire, frozen=True):
    """A `model.generations.Generation`. A copy also has the digests of the peerings' secrets that it must not use."""

    number: int = 0
    is_copy: bool = False
    former: FormerCluster | None = None
    held_secrets: list[str] | None = None


class PromoteRequest(Wire, frozen=True):
    """Arguments of `Cluster.Promote`.

    `force`: although servers of the original respond. `renew`: replace even a copy that was promoted later.
    """

    force: bool = False
    renew: bool = False
    datacenter: Annotated[str, HIDDEN] = ""
    token: Annotated[str, HIDDEN] = ""


class PromoteResponse(Wire, frozen=True):
    """`is_changed` is false if this was no copy; without `has_former_key`, no host that gossips can follow."""

    is_changed: bool = False
    has_former_key: bool = False


class BackupSettings(Wire, frozen=True):
    """How a host saves snapshots, without any credentials. `directory` is set unless a file names its `stores`.

    The servers fill in `node` and `generation`. `marker` is that of the directory.
    """

    node: str = ""
    generation: int = 0
    stores: list[str] | None = None
    directory: str = ""
    marker: str = ""
    interval: str = ""
    retain: int = 0
    recipients: list[str] | None = None


class BackupRequest(Wire, frozen=True):
    """Arguments of `Cluster.SetBackup`; without `settings`, the node's are deleted.

    Only a change that `is_proven` also ends settings from before a rebuild: any other may be taken back.
    """

    datacenter: str = ""
    node: str = ""
    settings: BackupSettings | None = None
    is_proven: bool = False
    token: str = ""


class ClusterStatus(Wire, frozen=True):
    """A datacenter's generation and backups. `missing_segments` are those that only the original of a copy had."""

    datacenter: str = ""
    trust_domain: str = ""
    generation: int = 0
    is_copy: bool = False
    missing_segments: list[str] | None = None
    backups: list[BackupSettings] | None = None


class IndexedClusterStatus(Meta, frozen=True):
    """The reply of `Cluster.Status`."""

    status: ClusterStatus = ClusterStatus()


class JoinRequest(Wire, frozen=True):
    """Arguments of `Cluster.Join`.

    The host chooses the secrets of its tokens, so that it alone can repeat a call whose reply was lost. With `dry_run`
    nothing is changed; the leader then connects to the `ports` at `address`. `node_id` is set only if the host's
    configuration fixes it. With `new_datacenter`, the host is the first server of that one.
    """

    datacenter: str = ""
    invitation_id: str = ""
    invitation_secret: str = ""
    role: str = ""
    node: str = ""
    address: str = ""
    ports: list[int] | None = None
    agent_secret: str = ""
    user_secret: str = ""
    dry_run: bool = False
    node_id: str = ""
    new_datacenter: str = ""
    replication_secret: str = ""
    no_gossip: Annotated[bool, WIRE_OMIT] = False
    knows_segments: Annotated[bool, WIRE_OMIT] = False


class JoinResponse(Wire, frozen=True):
    """What a host needs to join. `servers` are for `retry_join`; only servers get `authority_key`.

    `primary_servers` are addresses in the WAN pool, for a server of a secondary datacenter. `generations` are those of
    the datacenters that the server knows, and `settings` are for a further server of its own.
    """

    servers: list[str] | None = None
    services: list[str] | None = None
    gossip_key: str = ""
    authorities: str = ""
    authority_key: str = ""
    primary_servers: list[str] | None = None
    segment: Annotated[str, OMIT, WIRE_OMIT] = ""
    no_gossip: Annotated[bool, OMIT, WIRE_OMIT] = False
    generations: Annotated[dict[str, str] | None, OMIT, WIRE_OMIT] = None
    settings: Annotated[SharedSettings | None, OMIT, WIRE_OMIT] = None


class HostStatusRequest(Wire, frozen=True):
    """Arguments of `Cluster.HostStatus`: what a host has in its files, and the address that it has now.

    `key_proofs` are for its gossip keys, the primary one first, and `authority_proof` for the CA's key, which only
    servers have; see `model.invitations.prove_secret`. The invitation is set for `cluster join`.
    """

    datacenter: str = ""
    node: str = ""
    node_id: str = ""
    address: str = ""
    agent_secret: str = ""
    segment: Annotated[str, OMIT, WIRE_OMIT] = ""
    no_gossip: Annotated[bool, OMIT, WIRE_OMIT] = False
    knows_generations: Annotated[bool, WIRE_OMIT] = False
    key_proofs: Annotated[list[str] | None, WIRE_OMIT] = None
    authority_proof: Annotated[str, WIRE_OMIT] = ""
    invitation_id: Annotated[str, WIRE_OMIT] = ""
    invitation_secret: Annotated[str, WIRE_OMIT] = ""


class HostStatus(Wire, frozen=True):
    """What the cluster knows of a host. `original` is the address of another running agent with its name.

    Without gossip it `may_have_original` while that agent may be on its way to another server. A host with a stale key
    gets `gossip_key` if it is a server, or has a usable invitation; `invitation_problem` says why one is not. `problem`
    is why the host cannot work here at all.
    """

    is_admitted: bool = False
    original: str = ""
    servers: list[str] | None = None
    generation: Annotated[str, WIRE_OMIT] = ""
    may_have_original: Annotated[bool, WIRE_OMIT] = False
    is_in_raft: Annotated[bool, WIRE_OMIT] = False
    has_stale_key: Annotated[bool, WIRE_OMIT] = False
    gossip_key: Annotated[str, WIRE_OMIT] = ""
    invitation_problem: Annotated[str, WIRE_OMIT] = ""
    problem: Annotated[str, WIRE_OMIT] = ""


class SidecarTokenRequest(Wire, frozen=True):
    """Arguments of `Cluster.SidecarToken`."""

    datacenter: str = ""
    node: str = ""
    service: str = ""
    token: str = ""


class RemovalRequest(Wire, frozen=True):
    """Arguments of `Cluster.RecordRemoval` and, with `node_id`, of `Cluster.IsRemoved`."""

    datacenter: str = ""
    node: str = ""
    node_id: str = ""
    token: str = ""
    knows_generations: Annotated[bool, WIRE_OMIT] = False
