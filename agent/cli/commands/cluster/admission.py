"""The admission of a new host: reads its invitation, checks it, and uses it."""

import base64
import contextlib
import os
import secrets
import socket
import sys
import time
import uuid
from pathlib import Path

import msgspec

from agent.cli.commands.cluster.addresses import read_address
from agent.cli.commands.cluster.config_file import Settings
from agent.cli.commands.cluster.handshake import check_gossip_ports, find_server
from agent.cli.commands.cluster.host import Host, hold_ports
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.host.data_dir import find_configured_id
from model.errors import HostUnreachable, RpcError
from model.generations import Generation, parse_generation
from model.invitations import MAX_TEXT, NODE_NAME, NODE_NAME_RULE, SERVER, InvitationText, parse_invitation
from model.membership import NEEDS_NEWER_SERVERS
from model.parsers.config_json import decode_text
from model.structs.cluster import JoinRequest, JoinResponse, SharedSettings

INVITATION_VARIABLE = "LICTOR_INVITATION"
_PROPOSAL = (
    ".\nIf that is not possible, join without gossip, which needs only one outgoing connection: "
    "lictor cluster join -no-gossip INVITATION"
)


class Admission:
    """An admission that is expected to succeed: nothing is changed, here or on the servers, until `complete`."""

    def __init__(
        self,
        host: Host,
        flags: Flags,
        invitation: InvitationText,
        new_datacenter: str = "",
        restored: SharedSettings | None = None,
    ) -> None:
        """Verify a server, and test the name and the ports. `restored` is from a snapshot. Raises CommandError."""
        node = choose_name(flags)
        self._server = server = find_server(invitation)
        self.settings = settings = Settings(
            node=node,
            address=read_address(flags, "bind") or server.find_source_address(),
            is_server=invitation.role == SERVER,
            datacenter=new_datacenter or server.authority.datacenter,
            gossip_key=create_gossip_key(),  # A stand-in until the host is admitted.
            agent_secret=str(uuid.uuid4()),
            has_gossip=not flags.values.get("no-gossip"),
            domain=server.authority.domain,
            servers=() if new_datacenter else (server.address,),
            server_port=int(server.address.rpartition(":")[2]),
            advertise_addr=read_address(flags, "advertise"),
            primary_datacenter=server.authority.primary_datacenter,
            replication_secret=str(uuid.uuid4()),
            shared=restored or SharedSettings(),
        )
        self.config = config = host.preview(settings)
        ports = [config.ports.serf_lan] * (settings.has_gossip and not new_datacenter)
        ports += [config.ports.server] * config.server
        self.request = JoinRequest(
            datacenter=server.authority.datacenter,
            invitation_id=invitation.id,
            invitation_secret=invitation.secret,
            role=invitation.role,
            node=node,
            address=config.advertise_addr,
            ports=ports + [config.ports.serf_wan] * (config.server and settings.is_secondary),
            agent_secret=settings.agent_secret,
            user_secret=str(uuid.uuid4()),
            node_id=find_configured_id(config),
            new_datacenter=new_datacenter,
            replication_secret=settings.replication_secret,
            no_gossip=not settings.has_gossip,
            knows_segments=True,
        )
        self._addresses = tuple(dict.fromkeys((server.address, *invitation.addresses)))
        proposal = "" if config.server else _PROPOSAL
        with hold_ports(config):
            try:
                reply = server.join(msgspec.structs.replace(self.request, dry_run=True))
            except (RpcError, OSError) as error:
                advice = proposal * isinstance(error, HostUnreachable)
                raise CommandError(f"Cannot join: {_describe(error)}{advice}") from None
        if self.request.no_gossip and not reply.no_gossip:  # An older leader would send the gossip key.
            raise CommandError(f"Cannot join: {NEEDS_NEWER_SERVERS}")
        if reply.segment or reply.no_gossip or reply.settings:
            shared = reply.settings or SharedSettings()
            # A server may have other ports than the rest, and its own have been tested.
            shared = msgspec.structs.replace(shared, ports=None)
            self.settings = settings._replace(segment=reply.segment, has_gossip=not reply.no_gossip, shared=shared)
            self.config = host.preview(self.settings)
        if new_datacenter and not (settings.is_secondary and reply.primary_servers):
            raise CommandError("Cannot join: the primary datacenter must be running, with lictor 0.8 or later")
        pool = () if new_datacenter or reply.no_gossip else reply.servers or ()
        check_gossip_ports([*pool, *(reply.primary_servers or ())], proposal)

    def complete(self) -> JoinResponse:
        """Use the invitation. A failed call may have had an effect, and is completed by repeating it."""
        for attempts_left in (2, 1, 0):
            try:
                reply = self._server.join(self.request)
            except (RpcError, OSError) as error:
                problem = _describe(error)
                time.sleep(min(1, attempts_left))
                continue
            # Without gossip, only the invitation's addresses are known to work: they may be a load balancer's.
            servers = tuple(reply.servers or ()) if self.settings.has_gossip else self._addresses
            self.settings = self.settings._replace(
                gossip_key=reply.gossip_key,
                servers=() if self.request.new_datacenter else servers,
                primary_servers=tuple(reply.primary_servers or ()),
                generations=_read_generations(reply),
            )
            return reply
        raise CommandError(f"Cannot join: {problem}\nNothing was written here. {self.advise_removal()}")

    def advise_removal(self) -> str:
        """Return how to free the name after a failure."""
        return f"If the next attempt finds the name taken, run `lictor cluster remove {self.request.node}` on a server."


def _read_generations(reply: JoinResponse) -> dict[str, Generation]:
    parsed = {name: parse_generation(text) for name, text in (reply.generations or {}).items()}
    return {name: generation for name, generation in parsed.items() if generation is not None}


def _describe(error: Exception) -> str:
    return str(error).replace("rpc error making call: ", "").removeprefix("Permission denied: ")


def read_invitation(flags: Flags, may_use_variable: bool = True) -> InvitationText | None:
    """Return the invitation of a command, if it has one. Raises CommandError, OSError."""
    file = flags["invitation-file"]
    if len(flags.arguments) + bool(file) > 1:
        raise CommandError("Specify one invitation: as an argument, or with -invitation-file")
    text = flags.arguments[0] if flags.arguments else os.environ.get(INVITATION_VARIABLE, "") * may_use_variable
    try:
        if file:
            with contextlib.nullcontext(sys.stdin.buffer) if file == "-" else Path(file).open("rb") as source:
                text = decode_text(source.read(2 * MAX_TEXT + 4))
        # Environment files may keep the quotes.
        return parse_invitation(text.strip().strip("'\"")) if text or file else None
    except ValueError as error:
        reason = "it is not text" if isinstance(error, UnicodeError) else error
        raise CommandError(f"Invalid invitation: {reason}. Copy all of what `lictor cluster invite` prints") from None


def create_gossip_key() -> str:
    """Return a new key, in base64."""
    return base64.b64encode(secrets.token_bytes(32)).decode()


def choose_name(flags: Flags) -> str:
    """Return the name of a new host. Raises CommandError."""
    name: str = flags["node"] or socket.gethostname().partition(".")[0].lower()
    if not NODE_NAME.fullmatch(name):
        raise CommandError(f"{name!r} cannot be the name of a node. Choose one with -node: {NODE_NAME_RULE}")
    return name
