"""Asks the servers how a host that is set up stands with them: admitted, removed, copied, or left behind."""

import contextlib
import sys
import time
from pathlib import Path
from typing import NamedTuple

from agent.cli.commands.cluster.handshake import query_statuses
from agent.cli.commands.cluster.local_agent import LocalAgent
from agent.cli.errors import CommandError
from agent.clouds.auto_join import is_provider_query
from agent.cluster.generation_file import load_generations
from agent.cluster.known_servers import add_known_servers
from agent.config.settings import Config
from agent.security.auto_encrypt import find_rpc_address
from gossip import keyring_file
from gossip.keyring import KeyringError
from model.generations import PROMOTE, Generation, parse_generation
from model.invitations import InvitationText, prove_secret
from model.structs.cluster import ClusterAuthority, HostStatus, HostStatusRequest

STALE_ATTACHMENT = 10.0
"""Seconds within which the servers notice that an agent without gossip has lost power."""


class NeedsInvitation(CommandError):
    """The host cannot go on without `cluster join` and a new invitation."""

    def __init__(self, reason: str, config: Config, flags: str = "") -> None:
        server = " -server" * config.server
        super().__init__(
            f"{reason}. Run `lictor cluster invite{server}` on a server, and here: "
            f"lictor cluster join{server} {flags}INVITATION"
        )
        self.reason = reason


class NotAdmitted(NeedsInvitation):
    """The host has the files of a member, but can only join as a new one: it was removed, or is a copy of another."""


class Standing(NamedTuple):
    """The reply of the cluster that a host is to belong to.

    `servers` is set if the host's own addresses of them do not work, and `generation` if it differs from the host's.
    """

    status: HostStatus
    servers: list[str] | None = None
    generation: Generation | None = None


def find_standing(agent: LocalAgent, address: str, invitation: InvitationText | None = None) -> Standing | None:
    """Return how a host at `address` stands; None if no cluster that it may follow responds. Raises CommandError."""
    config = agent.require_config()
    if not config.acl.tokens.agent or not config.tls.internal_rpc.ca_file:
        return None
    generation = load_generations(config, agent.host.data_dir).own
    if generation is None and agent.host.has_raft_state():
        generation = Generation()
    args = _compose_request(agent, address, invitation)
    authority = ClusterAuthority(
        certificate=Path(config.tls.internal_rpc.ca_file).read_text(),
        datacenter=config.datacenter,
        domain=config.domain.rstrip("."),
    )
    # The original of a copied server may be the only one.
    known = [*add_known_servers(config, agent.host.data_dir).retry_join, *[config.advertise_addr] * config.server]
    addresses = [find_rpc_address(config, item) for item in known if not is_provider_query(item)]
    replies = query_statuses(addresses, authority, args)
    own, deadline = _select_own(replies, generation), time.monotonic() + STALE_ATTACHMENT
    may_have_rebooted = args.no_gossip and not agent.supervisor.is_running()
    while may_have_rebooted and own and (own.original or own.may_have_original) and time.monotonic() < deadline:
        time.sleep(0.5)
        own = _select_own(query_statuses(addresses, authority, args), generation) or own
    invited_replies = query_statuses(invitation.addresses, authority, args) if invitation else []
    invited = _select_own(invited_replies, generation) or next(iter(invited_replies), None)
    if own is not None:
        if invited is not None:
            _require_same_cluster(own, invited)
        return _judge(agent, own, None, generation)
    if invitation is not None and invited is not None:
        # Without gossip, the servers' own addresses may be out of reach.
        servers = list(invitation.addresses) if args.no_gossip else invited.servers
        if invited.invitation_problem and _select_own([invited], generation) is None:
            raise CommandError(f"Cannot join: {invited.invitation_problem}")
        return _judge(agent, invited, servers, generation)
    for reply in replies:
        other = parse_generation(reply.generation)
        if other is not None and not other.is_copy and other.succeeds(generation or Generation()):
            return _judge(agent, reply, None, generation)
        if other is not None and other.is_copy:
            print(
                f"Only {other.describe()} responds, and this host does not follow it. If its own cluster is lost, run "
                f"`{PROMOTE}` there, or `lictor cluster join` here with an invitation from there.",
                file=sys.stderr,
            )
            break
    return None


def _compose_request(agent: LocalAgent, address: str, invitation: InvitationText | None) -> HostStatusRequest:
    config = agent.require_config()
    secret, key_file, authority_proof = config.acl.tokens.agent, config.tls.internal_rpc.ca_key_file, ""
    if key_file:
        authority_proof = prove_secret(Path(key_file).read_bytes().strip(), secret)
    return HostStatusRequest(
        datacenter=config.datacenter,
        node=config.node_name,
        node_id=agent.host.read_node_id(),
        address=address,
        agent_secret=secret,
        segment=config.gossip.segment,
        no_gossip=not config.gossip.is_enabled,
        knows_generations=True,
        key_proofs=[prove_secret(key, secret) for key in _read_gossip_keys(config)],
        authority_proof=authority_proof,
        invitation_id=invitation.id if invitation else "",
        invitation_secret=invitation.secret if invitation else "",
    )


def _read_gossip_keys(config: Config) -> list[bytes]:
    """Return the keys that the agent has, or would start with."""
    options = config.gossip.lan
    if options.keyring_file is not None:
        with contextlib.suppress(KeyringError):  # There is none yet, or it is damaged.
            return keyring_file.load(options.keyring_file)
    return [options.key] if options.key else []


def _select_own(replies: list[HostStatus], generation: Generation | None) -> HostStatus | None:
    """Return the first reply of the host's own generation, or else of servers before 0.9, which name none."""
    named = [(reply, theirs) for reply in replies if (theirs := parse_generation(reply.generation)) is not None]
    for reply, theirs in named:
        if generation is not None and theirs.number == generation.number:
            return reply
        if generation is None and not theirs.is_copy:  # A server that has lost its data.
            return reply
    if generation is None and (
        admitting := [reply for reply, _ in named if reply.is_admitted and not reply.has_stale_key]
    ):
        return admitting[0]  # Its configuration has the copy's own key.
    return next((reply for reply in replies if not reply.generation), None)


def _require_same_cluster(own: HostStatus, invited: HostStatus) -> None:
    """Raise CommandError if an invitation would take a host out of a cluster that is running."""
    numbers = {generation.number for reply in (own, invited) if (generation := parse_generation(reply.generation))}
    if own.servers and (len(numbers) > 1 or set(own.servers).isdisjoint(invited.servers or ())):
        raise CommandError(
            f"The invitation is of another copy of this host's cluster, but its own is still running at "
            f"{', '.join(own.servers)}. Nothing was changed. If this is no rehearsal, stop those servers first"
        )


def _judge(agent: LocalAgent, status: HostStatus, servers: list[str] | None, own: Generation | None) -> Standing:
    """Raise CommandError unless the host can be a member of the cluster that has replied."""
    config, theirs = agent.require_config(), parse_generation(status.generation)
    is_other = theirs is not None and own is not None and theirs.number != own.number
    if theirs is not None and is_other and config.server and not status.is_in_raft:
        raise NotAdmitted(f"The cluster of {config.node_name} was replaced by {theirs.describe()}", config)
    if not status.is_admitted:
        raise NotAdmitted(f"{config.node_name} was removed from the cluster, or is newer than its snapshot", config)
    if status.problem:
        raise CommandError(f"{config.node_name} cannot join: {status.problem}. Nothing was changed")
    if status.has_stale_key and not status.gossip_key and not status.original:
        raise NeedsInvitation(f"The cluster has another gossip key than {config.node_name}", config)
    return Standing(status, servers, theirs if is_other or own is None else None)
