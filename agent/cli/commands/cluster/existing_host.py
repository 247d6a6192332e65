"""A host that is set up: `cluster start` and `stop`, and what `init` and `join` do when they are repeated."""

import contextlib

from agent.cli.commands.cluster.addresses import follow_address, read_address
from agent.cli.commands.cluster.host import Host
from agent.cli.commands.cluster.host_status import NotAdmitted, Standing, find_standing
from agent.cli.commands.cluster.local_agent import LocalAgent, explain_interrupt
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cluster.generation_file import load_generations
from agent.cluster.known_servers import FILE as KNOWN_SERVERS
from agent.cluster.known_servers import add_known_servers
from agent.config.settings import Config
from http_client.api.protocol import ApiError
from model.generations import Generation
from model.invitations import CLIENT, SERVER, InvitationText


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
    standing = _require_admission(agent, flags, invitation)
    refuse_differences(
        {"node": (flags["node"], config.node_name), "datacenter": (flags.values.get("datacenter"), config.datacenter)},
        config.server != is_server,
    )
    if flags.values.get("no-gossip") and config.gossip.is_enabled:
        raise CommandError(f"{state}, with gossip. Nothing was changed; see docs/networks.md to move a host")
    was_running = agent.supervisor.is_running()
    is_changed = _start(agent, flags, standing)
    if agent.foreground is None:  # Otherwise it must not depend on the other hosts.
        with explain_interrupt():
            agent.wait_until_registered(agent.connect(config.acl.tokens.agent))
    if is_changed:
        print(f"{state}, and its agent was started with these changes.")
    elif was_running:
        print(f"{state}, and its agent is running. Nothing was changed.")
    else:
        print(f"{state}, and its agent was started. Nothing was changed in its configuration.")
    return is_changed or not was_running


def _require_admission(agent: LocalAgent, flags: Flags, invitation: InvitationText | None = None) -> Standing | None:
    """Return what the servers know of this host; None if they do not respond. Raises NotAdmitted, CommandError."""
    config = agent.require_config()
    bind, advertise = _choose_addresses(config, flags)
    standing = find_standing(agent, advertise or bind, invitation)
    if standing is not None and (original := standing.status.original) and not _is_own_agent(agent, original):
        reason = f"This host is a copy of {config.node_name}, which is running at {original}"
        raise NotAdmitted(reason, config, "-node=NEW_NAME ")
    return standing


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


def _start(agent: LocalAgent, flags: Flags, standing: Standing | None) -> bool:
    """Start the agent, with the current addresses, gossip key and generation; returns whether one is new."""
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
    if standing is not None and standing.servers and set(standing.servers).isdisjoint(known):
        changes["retry_join"] = standing.servers
    if config.server and not known and "retry_join" not in changes and not agent.host.has_raft_state():
        raise CommandError(
            f"The data of {config.node_name} in {agent.host.data_dir} is gone, and it knows no other server. If some "
            "are running: lictor cluster join -server INVITATION. Otherwise: lictor cluster init -restore=SNAPSHOT"
        )
    key = standing.status.gossip_key if standing is not None else ""
    generation = standing.generation if standing is not None else None
    if changes or key or generation:
        agent.stop()
        _apply_changes(agent, changes, key, generation)
    agent.start()
    return bool(changes or key or generation)


def _apply_changes(agent: LocalAgent, changes: dict[str, object], key: str, generation: Generation | None) -> None:
    """Change the files of a stopped agent. Whichever step is interrupted, the next command repeats it."""
    host, config = agent.host, agent.require_config()
    if changes or key:
        agent.config = host.change_config(changes | ({"encrypt": key} if key else {}))
    if "retry_join" in changes:  # The agent would try these first, one after the other.
        (host.data_dir / KNOWN_SERVERS).unlink(missing_ok=True)
    for name, value in changes.items():
        print(f"Changed {name} in {host.config_file} to {value}.")
    if key:
        for path in (config.gossip.wan.keyring_file, config.gossip.lan.keyring_file):
            if path is not None:
                path.unlink(missing_ok=True)
        print(f"Changed the gossip key in {host.config_file} to the cluster's.")
    if generation is not None:
        known = load_generations(config, host.data_dir).by_datacenter
        host.store_generations(known | {config.datacenter.lower(): generation}, agent.supervisor.find_account())
        print(f"This host belongs to {generation.describe()}.")
