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


class ClusterSecrets(Wire, frozen=True):
    """What the first server of a datacenter needs besides the state. The CAs and their key are PEM."""

    datacenter: str = ""
    primary_datacenter: str = ""
    domain: str = ""
    gossip_key: str = ""
    authorities: str = ""
    authority_key: str = ""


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

    `primary_servers` are addresses in the WAN pool, for a server of a secondary datacenter.
    """

    servers: list[str] | None = None
    services: list[str] | None = None
    gossip_key: str = ""
    authorities: str = ""
    authority_key: str = ""
    primary_servers: list[str] | None = None
    segment: Annotated[str, OMIT, WIRE_OMIT] = ""
    no_gossip: Annotated[bool, OMIT, WIRE_OMIT] = False


class HostStatusRequest(Wire, frozen=True):
    """Arguments of `Cluster.HostStatus`: what a host has in its files, and the address that it has now."""

    datacenter: str = ""
    node: str = ""
    node_id: str = ""
    address: str = ""
    agent_secret: str = ""
    segment: Annotated[str, OMIT, WIRE_OMIT] = ""
    no_gossip: Annotated[bool, OMIT, WIRE_OMIT] = False


class HostStatus(Wire, frozen=True):
    """What the cluster knows of a host. `original` is the address of another running agent with its name."""

    is_admitted: bool = False
    original: str = ""
    servers: list[str] | None = None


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
