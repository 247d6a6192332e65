"""`cluster init` and `cluster join`."""

import contextlib
import ipaddress
import sys
import time
import uuid
from collections.abc import Callable
from typing import Any

from agent.cli.commands.cluster.addresses import choose_first_address, read_address
from agent.cli.commands.cluster.admission import (
    INVITATION_VARIABLE,
    Admission,
    choose_name,
    create_gossip_key,
    read_invitation,
)
from agent.cli.commands.cluster.config_file import Settings
from agent.cli.commands.cluster.existing_host import resume
from agent.cli.commands.cluster.host import Host, find_http_address, hold_ports
from agent.cli.commands.cluster.host_status import NotAdmitted, find_standing
from agent.cli.commands.cluster.invitations import check_services, format_join_command, request_invitation
from agent.cli.commands.cluster.local_agent import LocalAgent, defer_interrupts, explain_interrupt
from agent.cli.commands.cluster.restore import Backup, open_backup
from agent.cli.commands.cluster.supervisors import choose_supervisors
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import print_json
from agent.cli.stored_token import StoredToken
from agent.cli.terminal import printable
from agent.cluster.generation_file import load_generations
from agent.config.interfaces import list_host_addresses
from agent.config.settings import Config
from agent.config.shared_settings import find_missing
from agent.security.server_certificate import CLOCK_SKEW
from http_client.api.blocking import ApiClient
from mesh.identity.agent_ca import create_authority
from model.generations import FIRST, PROMOTE, Generation, create_generation
from model.go.errors import go_text
from model.go.json import to_json
from model.invitations import CLIENT, SERVER, InvitationText, agent_token, fingerprint
from model.structs.cluster import ClusterSecrets
from rpc.contexts import client_context

AUTHORITY_DAYS = 36_500
Result = dict[str, Any]
"""The fields for -format=json that only the command knows."""


def init(flags: Flags) -> int:
    """Make this host the first server of a new cluster, or of a further datacenter."""
    check_services(flags["service"])
    if (host := Host(flags)).init_file.exists():
        print("Removing what an unfinished `lictor cluster init` has left.", file=sys.stderr)
        if host.is_set_up():
            host.read_config()
            choose_supervisors(host)[0].stop()
            host.erase()
        host.init_file.unlink(missing_ok=True)
    return _run(_init, flags)


def join(flags: Flags) -> int:
    """Make this host a server or a client of the cluster in an invitation."""
    return _run(_join, flags)


def _run(set_up: Callable[[LocalAgent, Flags], Result], flags: Flags) -> int:
    with contextlib.redirect_stdout(sys.stderr if flags["format"] == "json" else sys.stdout):
        agent = LocalAgent(flags)
        result = set_up(agent, flags)
    if flags["format"] == "json":
        config = agent.require_config()
        facts = {
            "Node": config.node_name,
            "Role": SERVER if config.server else CLIENT,
            "Datacenter": config.datacenter,
            "Address": config.advertise_addr,
            "ConfigDir": str(agent.host.config_dir),
            "TokenFile": str(agent.host.token_file),
        }
        print_json({**facts, **result})
    return agent.wait_in_foreground()


def _init(agent: LocalAgent, flags: Flags) -> Result:
    host, invitation = agent.host, read_invitation(flags, may_use_variable=False)
    if host.is_set_up() and not flags["restore"]:
        is_changed = resume(agent, flags, is_server=True)
        print("Invite more hosts with `lictor cluster invite`.")
        return {"Changed": is_changed}
    if host.is_set_up():
        _require_lost_cluster(agent, flags["restore"])
    else:
        host.check_unused()
    with open_backup(flags) as backup:
        invitations = _create_first_server(agent, flags, invitation, backup)
    config = agent.require_config()
    if ipaddress.ip_address(config.advertise_addr).is_loopback:
        print("Other hosts cannot reach this address. To change it: lictor cluster start -bind=ADDRESS")
    if invitations:
        for_servers, for_clients = map(format_join_command, invitations)
        print(f"\nTo add a server (three or five in all survive failures), run this on its host:\n\n    {for_servers}")
        print(f"\nTo add a client:\n\n    {for_clients}")
        print("\nKeep both secret. They are valid for 24 hours; `lictor cluster invite` creates others.")
    else:
        print(f"Invite more hosts with `lictor cluster invite{' -replace' * bool(backup)}`.")
    command = "lictor cluster backup" + " -encrypt-to=KEY" * bool(flags["identity-file"])
    print(
        f"\nNext, run `{command}`, and keep its snapshots away from these hosts. If all hosts are lost, a\n"
        "snapshot (with its key, if you encrypt it) is all that `lictor cluster init -restore` needs."
    )
    return {"Changed": True, "Invitations": {item["Role"].capitalize(): item["Text"] for item in invitations}}


def _require_lost_cluster(agent: LocalAgent, snapshot: str) -> None:
    """Raise CommandError unless a host that is set up has nothing to lose by a restore."""
    host, config = agent.host, agent.require_config()
    state = f"This host is already set up in {host.config_dir}, and nothing was restored"
    try:
        is_running = find_standing(agent, config.advertise_addr) is not None
    except NotAdmitted:
        is_running = False
    generation = load_generations(config, host.data_dir).own
    if is_running and generation is not None and generation.is_copy:
        raise CommandError(
            f"This host already runs {generation.describe()}, and nothing was changed.\n"
            f"If the original is lost, and this is no rehearsal, run: {PROMOTE}\n"
            f"To replace the data of the copy, run: lictor snapshot restore {snapshot}"
        )
    if is_running:
        raise CommandError(f"{state}. To replace the data of its cluster, run: lictor snapshot restore {snapshot}")
    if host.has_raft_state():
        raise CommandError(
            f"{state}. Its data may be newer than the snapshot: try `lictor cluster start`, and without a quorum "
            f"`lictor operator raft recover`. To give that data up, run `lictor cluster stop`, move {host.data_dir} "
            "away, and run this again"
        )


def _create_first_server(
    agent: LocalAgent, flags: Flags, invitation: InvitationText | None, backup: Backup | None
) -> list[dict[str, Any]]:
    """Set up the host completely or not at all; returns invitations for servers and for clients."""
    host, admission = agent.host, None
    datacenter = backup.choose_datacenter(flags, invitation) if backup else flags["datacenter"]
    if invitation is None:
        settings, secrets = _prepare_primary(flags, datacenter or "dc1", backup.secrets if backup else None)
        if backup:  # With a gossip key of its own, no member of the original can mistake it for one of theirs.
            generations = {settings.datacenter: create_generation(backup.generation, is_copy=True)}
            settings = settings._replace(
                gossip_key=create_gossip_key(), generations=generations, shared=backup.settings
            )
        config, secret = host.preview(settings), str(uuid.uuid4())
        agent.stop()
        with hold_ports(config):
            authorities, key = secrets.authorities, secrets.authority_key
    elif invitation.role != SERVER or not datacenter:
        raise CommandError(
            "With an invitation, `init` adds a datacenter: that takes one for servers, and -datacenter=NAME. To add "
            "this host to an existing datacenter, use `lictor cluster join`"
        )
    else:
        agent.stop()
        admission = Admission(host, flags, invitation, datacenter, backup.settings if backup else None)
        reply = admission.complete()
        settings, config, secret = admission.settings, admission.config, admission.request.user_secret
        authorities, key = reply.authorities, reply.authority_key
        if (former := settings.generations.get(datacenter.lower())) is not None or backup:
            # The primary datacenter has confirmed that the former servers are gone.
            previous = max(former.number if former else FIRST, backup.generation if backup else FIRST)
            generations = {**settings.generations, datacenter.lower(): create_generation(previous, is_copy=False)}
            settings = settings._replace(generations=generations)
    if host.is_set_up():
        print(f"The earlier configuration and registrations of this host are in {host.set_aside()}.")
    agent.config = config
    api = agent.connect(secret)
    try:
        host.write(settings, authorities, key, agent.supervisor.find_account(), is_first=True)
        with defer_interrupts():
            agent.start()
        agent.wait_for("elected itself", lambda: bool(api.with_token("").get("/v1/status/leader")))
        if admission is None:
            api.with_token("").put("/v1/acl/bootstrap", {"BootstrapSecret": secret})
            api.put("/v1/acl/token", to_json(agent_token(config.node_name, config.datacenter, settings.agent_secret)))
        else:
            agent.wait_for("received the tokens", lambda: bool(api.get("/v1/acl/replication")["ReplicatedTokenIndex"]))
        _register(agent, api)
        if backup:
            backup.restore(agent, secret)
            _register(agent, api)
        invitations = []
        if agent.foreground is None:  # Otherwise the output is a log.
            for role, services in ((SERVER, []), (CLIENT, flags["service"])):
                invitations.append(request_invitation(api, role, services, replace=bool(backup)))
        with defer_interrupts():
            token_file = host.store_token(StoredToken(secret, find_http_address(config)))
            host.init_file.unlink()
    except BaseException:
        if host.init_file.exists() or not host.is_set_up():
            with defer_interrupts():
                agent.stop()
                host.erase()
                advice = admission.advise_removal() if admission else ""
                print(f"No cluster was created, and nothing is left. Run the command again. {advice}", file=sys.stderr)
        raise
    what = f"the datacenter {datacenter}" if admission else "the restored cluster" if backup else "a new cluster"
    print(f"{config.node_name} is the first server of {what}, at {config.advertise_addr}.")
    print(f"Its configuration is in {host.config_dir}, and your management token in {token_file}.")
    print(agent.supervisor.describe())
    if backup:
        print(backup.describe(config, host.config_dir, is_copy=admission is None))
    return invitations


def _prepare_primary(flags: Flags, datacenter: str, secrets: ClusterSecrets | None) -> tuple[Settings, ClusterSecrets]:
    """Return the settings of a cluster's first server, and its secrets: new ones, unless a snapshot has them."""
    if secrets is None:
        authority = create_authority(time.time() - 2 * CLOCK_SKEW, AUTHORITY_DAYS, common_name="lictor agent CA")
        secrets = ClusterSecrets(
            domain="consul",
            gossip_key=create_gossip_key(),
            authorities=authority.certificate,
            authority_key=authority.key,
        )
    settings = Settings(
        node=choose_name(flags),
        address=read_address(flags, "bind") or choose_first_address(list_host_addresses()),
        is_server=True,
        datacenter=datacenter,
        gossip_key=secrets.gossip_key,
        agent_secret=str(uuid.uuid4()),
        domain=secrets.domain,
        generations={datacenter: Generation()},
        advertise_addr=read_address(flags, "advertise"),
    )
    return settings, secrets


def _register(agent: LocalAgent, api: ApiClient) -> None:
    # A reload repeats at once what was refused without the token.
    agent.wait_for("accepted its token", lambda: api.put("/v1/agent/reload") is None)
    agent.wait_until_registered(api)


def _join(agent: LocalAgent, flags: Flags) -> Result:
    host, invitation, is_server = agent.host, read_invitation(flags), bool(flags["server"])
    if invitation is not None and (invitation.role == SERVER) != is_server:
        cure = "Create one with `lictor cluster invite -server`" if is_server else "Add -server"
        raise CommandError(f"This invitation is for a {invitation.role}. {cure}")
    if is_server and flags["no-gossip"]:
        raise CommandError("-no-gossip is for clients: servers must reach each other")
    if (config := agent.config) is None:
        host.check_unused()
    elif invitation is not None and not _has_authority(config, invitation):
        raise CommandError(
            "This host belongs to another cluster. To leave that, and delete its data here, run: "
            f"lictor cluster stop && rm -r {host.config_file} {config.data_dir}"
        )
    else:
        try:
            return {"Changed": resume(agent, flags, is_server, invitation)}
        except NotAdmitted as error:
            if invitation is None:
                raise
            if config.server and agent.supervisor.is_running():  # It may still have a vote.
                raise CommandError(f"{error.reason}. Run `lictor cluster stop`, and then this command again") from None
            print(f"{error.reason}, so it joins as a new host.")
            agent.stop()
    if invitation is None:
        raise CommandError(
            f"Specify an invitation: as an argument, with -invitation-file, or in {INVITATION_VARIABLE}. "
            "`lictor cluster invite` on a server creates one"
        )
    try:
        admission = Admission(host, flags, invitation)
    except KeyboardInterrupt:
        print("Interrupted. Nothing was changed.", file=sys.stderr)
        raise
    _admit(agent, admission)
    return {"Changed": True}


def _admit(agent: LocalAgent, admission: Admission) -> None:
    """Use the invitation, write the files, and wait until the agent is a member."""
    host, config, account = agent.host, admission.config, agent.supervisor.find_account()
    token = StoredToken(admission.request.user_secret, find_http_address(config))
    with explain_interrupt(), defer_interrupts():
        reply = admission.complete()
        try:
            if host.is_set_up():
                print(f"Its earlier configuration, data and registrations are in {host.set_aside()}.")
                print("Stop the Envoys that are still running here: without their tokens, they miss later denials.")
            token_file = host.store_token(token)
            host.write(admission.settings, reply.authorities, reply.authority_key, account)
        except OSError as error:
            raise CommandError(f"Cannot write the files: {go_text(error)}. {admission.advise_removal()}") from None
        agent.config = config
        agent.start()
    with explain_interrupt():
        api = agent.connect(token.secret)
        agent.wait_until_registered(api)
        if config.server and not config.read_replica:
            agent.wait_for("become a voter", lambda: _is_voter(config.node_name, api))
    role = admission.request.role + " without gossip" * (not config.gossip.is_enabled)
    role += config.gossip.segment and f" in the segment {config.gossip.segment}"
    print(f"{config.node_name} has joined the cluster as a {role}, at {config.advertise_addr}.")
    print(f"Its configuration is in {host.config_dir}, and your {'management ' * config.server}token in {token_file}.")
    print(agent.supervisor.describe())
    if missing := find_missing(admission.settings.shared, config, host.config_dir):
        print(f"Warning: the leader also has {printable(', '.join(missing))}. Add what you need beside cluster.hcl.")
    if not config.server:
        allowed = f"may run the services {', '.join(reply.services)}" if reply.services else "may not run services yet"
        print(f"This host {allowed}. To allow one, run on a server: lictor cluster allow {config.node_name} SERVICE")


def _has_authority(config: Config, invitation: InvitationText) -> bool:
    context = client_context()
    context.load_verify_locations(config.tls.internal_rpc.ca_file)
    return invitation.fingerprint in map(fingerprint, context.get_ca_certs(binary_form=True))


def _is_voter(node: str, api: ApiClient) -> bool:
    servers = api.get("/v1/operator/raft/configuration")["Servers"]
    return any(server["Node"] == node and server["Voter"] for server in servers)
