"""A host that is set up: `cluster start` and `stop`, and what `init` and `join` do when they are repeated."""

import contextlib
import time
from pathlib import Path

import msgspec

from agent.cli.commands.cluster.addresses import follow_address, read_address
from agent.cli.commands.cluster.handshake import query_status
from agent.cli.commands.cluster.host import Host
from agent.cli.commands.cluster.local_agent import LocalAgent, explain_interrupt
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.clouds.auto_join import is_provider_query
from agent.cluster.known_servers import FILE as KNOWN_SERVERS
from agent.cluster.known_servers import add_known_servers
from agent.config.settings import Config
from agent.security.auto_encrypt import find_rpc_address
from http_client.api.protocol import ApiError
from model.invitations import CLIENT, SERVER, InvitationText
from model.structs.cluster import ClusterAuthority, HostStatus, HostStatusRequest

STALE_ATTACHMENT = 10.0
"""Seconds within which the servers notice that an agent without gossip has lost power."""


class NotAdmitted(CommandError):
    """The host has the files of a member, but needs an invitation: it was removed, or is a copy of another."""

    def __init__(self, reason: str, config: Config, flags: str = "") -> None:
        server = " -server" * config.server
        super().__init__(
            f"{reason}. Run `lictor cluster invite{server}` on a server, and here: "
            f"lictor cluster join{server} {flags}INVITATION"
        )
        self.reason = reason


def start(flags: Flags) -> int:
    """Start this host's agent, and wait until it responds."""
    agent = open_agent(flags)
    _start(agent, flags, _require_admission(agent, flags))
    api = agent.connect("")
    if agent.foreground is None:
        # A client opens its ports once a server has issued its certificate. A server must not wait for a quorum here.
        agent.wait_for("opened its ports", lambda: api.request("GET", "/").status > 0)
        print("The agent is running.")
    return agent.wait_in_foreground()


def stop(flags: Flags) -> int:
    """Stop this host's agent."""
    was_running = open_agent(flags).stop()
    print(f"The agent {'has stopped' if was_running else 'is not running'}. `lictor cluster start` starts it.")
    return 0


def open_agent(flags: Flags, arguments: int = 0) -> LocalAgent:
    """Return the agent of a host that is set up. Raises CommandError."""
    limit_arguments(flags, arguments)
    agent = LocalAgent(flags)
    agent.require_config()
    if agent.host.init_file.exists():
        raise CommandError("`lictor cluster init` has not finished: run it again")
    return agent


def resume(agent: LocalAgent, flags: Flags, is_server: bool, invitation: InvitationText | None = None) -> bool:
    """Make sure that the agent runs, and is a member; returns whether that took a change.

    Raises NotAdmitted, or CommandError if the flags ask for another host.
    """
    host, config = agent.host, agent.require_config()
    state = f"{config.node_name} is already set up as a {SERVER if config.server else CLIENT} in {host.config_dir}"

    def refuse_differences(wanted: dict[str, tuple[object, str]], is_other_role: bool = False) -> None:
        differences = [f", with -{name}={has}" for name, (given, has) in wanted.items() if given and given != has]
        if differences or is_other_role:
            raise CommandError(
                f"{state}{''.join(differences)}. Nothing was changed; see docs/cluster.md to replace a host"
            )

    refuse_differences({"data-dir": (flags["data-dir"] and str(Host(flags).data_dir), config.data_dir)})
    status = _require_admission(agent, flags, invitation.addresses if invitation else ())
    refuse_differences(
        {"node": (flags["node"], config.node_name), "datacenter": (flags.values.get("datacenter"), config.datacenter)},
        config.server != is_server,
    )
    if flags.values.get("no-gossip") and config.gossip.is_enabled:
        raise CommandError(f"{state}, with gossip. Nothing was changed; see docs/networks.md to move a host")
    if config.server and not config.retry_join and not host.has_data():
        raise CommandError(
            f"{state}, but its data in {host.data_dir} is gone. Remove {host.config_file}, and then join the "
            "remaining servers, or run `lictor cluster init -restore=SNAPSHOT`"
        )
    was_running = agent.supervisor.is_running()
    is_changed = _start(agent, flags, status)
    if agent.foreground is None:  # Otherwise it must not depend on the other hosts.
        with explain_interrupt():
            agent.wait_until_registered(agent.connect(config.acl.tokens.agent))
    if is_changed:
        print(f"{state}, and its agent was started with the new addresses.")
    elif was_running:
        print(f"{state}, and its agent is running. Nothing was changed.")
    else:
        print(f"{state}, and its agent was started. Nothing was changed in its configuration.")
    return is_changed or not was_running


def _require_admission(agent: LocalAgent, flags: Flags, more_servers: tuple[str, ...] = ()) -> HostStatus | None:
    """Return what the servers know of this host; None if they do not respond. Raises NotAdmitted.

    The result has `servers` only if none of the known ones has responded.
    """
    config = agent.require_config()
    if not config.acl.tokens.agent or not config.tls.internal_rpc.ca_file:
        return None
    # The original of a copied server may be the only one.
    known = [*add_known_servers(config, agent.host.data_dir).retry_join, *[config.advertise_addr] * config.server]
    authority = ClusterAuthority(
        certificate=Path(config.tls.internal_rpc.ca_file).read_text(),
        datacenter=config.datacenter,
        domain=config.domain.rstrip("."),
    )
    bind, advertise = _choose_addresses(config, flags)
    args = HostStatusRequest(
        datacenter=config.datacenter,
        node=config.node_name,
        node_id=agent.host.read_node_id(),
        address=advertise or bind,
        agent_secret=config.acl.tokens.agent,
        segment=config.gossip.segment,
        no_gossip=not config.gossip.is_enabled,
    )
    invited = query_status(more_servers, authority, args)
    addresses = [find_rpc_address(config, item) for item in known if not is_provider_query(item)]
    status, deadline = query_status(addresses, authority, args), time.monotonic() + STALE_ATTACHMENT
    may_have_rebooted = args.no_gossip and not agent.supervisor.is_running()
    while may_have_rebooted and status and status.original and time.monotonic() < deadline:
        time.sleep(0.5)
        status = query_status(addresses, authority, args) or status
    if invited and status and status.servers and set(status.servers).isdisjoint(invited.servers or ()):
        # This host would connect their pools, and the original's servers would stop.
        raise CommandError(
            f"The invitation is of a restored copy of this host's cluster, but that is still running at "
            f"{', '.join(status.servers)}. Nothing was changed. If this is no rehearsal, stop those servers first"
        )
    if invited and args.no_gossip:  # The servers' own addresses may be out of reach.
        invited = msgspec.structs.replace(invited, servers=list(more_servers))
    # Addresses that work need no replacement, even if they are spelled differently.
    status = msgspec.structs.replace(status, servers=None) if status else invited
    if status is not None and not status.is_admitted:
        raise NotAdmitted(f"{config.node_name} was removed from the cluster, or is newer than its snapshot", config)
    if status is not None and status.original and not _is_own_agent(agent, status.original):
        reason = f"This host is a copy of {config.node_name}, which is running at {status.original}"
        raise NotAdmitted(reason, config, "-node=NEW_NAME ")
    return status


def _is_own_agent(agent: LocalAgent, address: str) -> bool:
    """Return whether this host's agent is running at an address, from which a flag may be moving it."""
    config = agent.require_config()
    if not config.gossip.is_enabled:
        return agent.supervisor.is_running() and not _is_refused_as_copy(agent)
    is_bound = follow_address(config.bind_addr) == config.bind_addr
    return address == config.advertise_addr and is_bound and agent.supervisor.is_running()


def _is_refused_as_copy(agent: LocalAgent) -> bool:
    with contextlib.suppress(ApiError, OSError):
        stats = agent.connect(agent.host.token_file.read_text().strip()).get("/v1/agent/self")["Stats"]
        return bool(stats.get("attachment", {}).get("duplicate") == "true")
    return False


def _choose_addresses(config: Config, flags: Flags) -> tuple[str, str]:
    """Return the address to listen on ("" if unknown), and the one to advertise if that is another."""
    bind = read_address(flags, "bind") or follow_address(config.bind_addr)
    advertise = config.advertise_addr if config.advertise_addr != config.bind_addr else ""
    return bind, read_address(flags, "advertise") or advertise


def _start(agent: LocalAgent, flags: Flags, status: HostStatus | None) -> bool:
    """Start the agent, with the current addresses of this host and the servers; returns whether they are new."""
    config = agent.require_config()
    bind, advertise = _choose_addresses(config, flags)
    if not bind or follow_address(bind) != bind:
        raise CommandError(
            f"This host does not have the address {bind or config.bind_addr}. If its network is down, bring that up. "
            "Otherwise run: lictor cluster start -bind=ADDRESS"
        )
    changes: dict[str, object] = {}
    if bind != config.bind_addr:
        changes["bind_addr"] = bind
    if advertise and advertise != config.advertise_addr:
        changes["advertise_addr"] = advertise
    known = add_known_servers(config, agent.host.data_dir).retry_join
    if status is not None and status.servers and not config.server and set(status.servers).isdisjoint(known):
        changes["retry_join"] = status.servers
    if changes:
        agent.stop()
        agent.config = agent.host.change_config(changes)
        if "retry_join" in changes:  # The agent would try these first, one after the other.
            (agent.host.data_dir / KNOWN_SERVERS).unlink(missing_ok=True)
        for key, value in changes.items():
            print(f"Changed {key} in {agent.host.config_file} to {value}.")
    agent.start()
    return bool(changes)
